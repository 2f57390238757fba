//! HTML building blocks that all reports share: the document with its style sheet, sections, figures and
//! tables. A `String` is always plain text, which `maud` escapes. Only [`Html`] holds HTML.

use chinwag_protocol::THEME_CSS;
use maud::{DOCTYPE, Html, Output, ToHtml, html};

use super::chart::scripts;

const STYLE: &str = include_str!("style.css");

/// The content security policy, which makes the browser reject any request by the page.
const POLICY: &str = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'";

/// A self-contained page with a table of contents.
pub(super) struct Page<'a> {
    /// The kind of report, which is shown in the header.
    pub(super) kind: &'a str,
    pub(super) title: &'a str,
    /// The line below the title.
    pub(super) facts: String,
    /// The main result, which precedes the sections and is not listed in the table of contents.
    pub(super) headline: Option<Html>,
    pub(super) sections: Vec<Section>,
    /// The program that writes the page, with its version.
    pub(super) program: &'a str,
    pub(super) footer: Html,
}

impl ToHtml for Page<'_> {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    meta http-equiv="Content-Security-Policy" content=(POLICY);
                    title { (self.title) ": " (self.kind.to_lowercase()) }
                    style { @for sheet in [THEME_CSS, STYLE] { (Html::from_already_escaped_const(sheet)) } }
                }
                body {
                    header { p.brand { "chinwag " span { (self.kind.to_lowercase()) } } }
                    h1 { (self.title) }
                    p.facts { (self.facts) }
                    nav aria-label="Contents" {
                        ul {
                            @for section in &self.sections {
                                li { a href={ "#" (section.id()) } { (section.title) } }
                            }
                        }
                    }
                    noscript { p { "The charts on this page need JavaScript." } }
                    main {
                        @if let Some(headline) = &self.headline { section.card { (headline) } }
                        @for section in &self.sections { (section) }
                    }
                    footer { p { "Written by " (self.program) ". " (self.footer) } }
                    (scripts())
                }
            }
        });
    }
}

/// A part of a page that has a heading and an entry in the table of contents.
pub(super) struct Section {
    pub(super) title: String,
    pub(super) body: Html,
    /// Whether the section is highlighted because it reports a problem.
    pub(super) is_warning: bool,
}

impl Section {
    pub(super) fn new(title: &str, body: Html) -> Self {
        Self { title: title.to_owned(), body, is_warning: false }
    }

    /// Returns the URL fragment that links to the heading.
    fn id(&self) -> String {
        self.title.to_lowercase().replace(|character: char| !character.is_alphanumeric(), "-")
    }
}

impl ToHtml for Section {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! {
            section.card.broken[self.is_warning] {
                h2 id=(self.id()) { (self.title) }
                (self.body)
            }
        });
    }
}

/// Returns `html`, or `None` if it is empty.
pub(super) fn non_empty(html: Html) -> Option<Html> {
    Some(html.into_string()).filter(|text| !text.is_empty()).map(Html::from_already_escaped)
}

/// Renders a figure with its caption above it, or nothing if there is no content.
pub(super) fn figure(caption: impl ToHtml, content: Html) -> Html {
    html! { @if let Some(content) = non_empty(content) { figure { figcaption { (caption) } (content) } } }
}

/// Renders a figure whose caption begins with `subject` in bold type, and continues with `rest`.
pub(super) fn titled_figure(subject: &str, rest: &str, content: Html) -> Html {
    figure(html! { b { (subject) } (rest) }, content)
}

/// Renders a table whose first column names the rows, under the header `first_header`.
pub(super) fn table(
    first_header: &str,
    headers: &[impl ToHtml],
    rows: impl IntoIterator<Item = (impl ToHtml, Vec<impl ToHtml>)>,
) -> Html {
    html! {
        div.scroll {
            table {
                thead {
                    tr {
                        th scope="col" { (first_header) }
                        @for header in headers { th scope="col" { (header) } }
                    }
                }
                tbody {
                    @for (name, cells) in rows {
                        tr { th scope="row" { (name) } @for cell in cells { td { (cell) } } }
                    }
                }
            }
        }
    }
}

/// Gives a cell of the plain-text table typographic symbols and non-breaking spaces.
pub(super) fn typeset(cell: &str) -> String {
    match cell.parse() {
        Ok(number) => group_digits(number),
        Err(_not_whole) if cell == "-" => "–".to_owned(),
        Err(_not_whole) => cell
            .replace(" - ", "\u{2060}–\u{2060}")
            .replace(">= ", "≥ ")
            .replace("<= ", "≤ ")
            .replace(' ', "\u{a0}"),
    }
}

/// Formats a number with thousands separators.
pub(super) fn group_digits(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push('\u{202f}');
        }
        text.push(digit);
    }
    text
}
