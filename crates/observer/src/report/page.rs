//! HTML building blocks that all reports share: the document with its style sheet, escaping, figures and
//! tables.

use super::chart::scripts;

const STYLE: &str = include_str!("style.css");

/// The content security policy, which makes the browser reject any request by the page.
const POLICY: &str = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'";

/// Renders a self-contained page. `title`, `facts` and `program` are plain text; `sections` and `footer` are
/// HTML. Every `<h2>` of `sections` is listed in the table of contents.
pub(super) fn page(
    kind: &str,
    title: &str,
    facts: &str,
    sections: &str,
    program: &str,
    footer: &str,
) -> String {
    let title = escape(title);
    let facts = escape(facts);
    let program = escape(program);
    let (contents, sections) = link_headings(sections);
    let scripts = scripts();
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\"/>\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\"/>\n\
         <meta name=\"color-scheme\" content=\"light dark\"/>\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"{POLICY}\"/>\n\
         <title>{title}: {}</title>\n<style>\n{STYLE}</style>\n</head>\n<body>\n\
         <header>\n<p class=\"kind\">{kind}</p>\n<h1>{title}</h1>\n<p class=\"facts\">{facts}</p>\n</header>\n\
         <nav aria-label=\"Contents\">\n<ul>\n{contents}</ul>\n</nav>\n\
         <noscript><p>The charts on this page need JavaScript.</p></noscript>\n\
         <main>\n{sections}</main>\n<footer><p>Written by {program}. {footer}</p></footer>\n{scripts}</body>\n</html>\n",
        kind.to_lowercase(),
    )
}

/// Gives each `<h2>` an id. Returns list items that link to the headings, and the changed sections.
fn link_headings(sections: &str) -> (String, String) {
    let mut parts = sections.split("<h2>");
    let mut linked = parts.next().unwrap_or_default().to_owned();
    let mut contents = String::new();
    for part in parts {
        let title = part.split("</h2>").next().unwrap_or_default();
        let id = title.to_lowercase().replace(|character: char| !character.is_alphanumeric(), "-");
        contents += &format!("<li><a href=\"#{id}\">{title}</a></li>\n");
        linked += &format!("<h2 id=\"{id}\">{part}");
    }
    (contents, linked)
}

/// Renders a section. `title` is plain text, and `body` is HTML.
pub(super) fn section(title: &str, body: &str) -> String {
    format!("<section>\n<h2>{}</h2>\n{body}</section>\n", escape(title))
}

/// Renders a figure with its caption above it. All three arguments are HTML.
pub(super) fn figure(caption: &str, legend: &str, svg: &str) -> String {
    format!("<figure>\n<figcaption>{caption}</figcaption>\n{legend}{svg}</figure>\n")
}

/// Renders a table whose first column names the rows, under the header `first_header`. Names and cells are
/// HTML.
pub(super) fn table(
    first_header: &str,
    headers: &[&str],
    rows: impl Iterator<Item = (String, Vec<String>)>,
) -> String {
    let headers: String = headers.iter().map(|header| format!("<th scope=\"col\">{header}</th>")).collect();
    let rows = rows.map(|(name, cells)| {
        let cells: String = cells.iter().map(|cell| format!("<td>{cell}</td>")).collect();
        format!("<tr><th scope=\"row\">{name}</th>{cells}</tr>\n")
    });
    format!(
        "<div class=\"scroll\">\n<table class=\"plain\">\n<thead><tr><th scope=\"col\">{first_header}</th>{headers}</tr></thead>\n\
         <tbody>\n{}</tbody>\n</table>\n</div>\n",
        rows.collect::<String>()
    )
}

/// Renders highlighted numbers, each with a label. Both are HTML.
pub(super) fn cards(cards: impl Iterator<Item = (String, String)>) -> String {
    let cards = cards.map(|(number, label)| format!("<div><dt>{label}</dt><dd>{number}</dd></div>\n"));
    format!("<dl class=\"cards\">\n{}</dl>\n", cards.collect::<String>())
}

/// Escapes text for use in HTML elements and quoted attributes.
pub(super) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            _ => escaped.push(character),
        }
    }
    escaped
}

/// Converts a cell of the plain-text table to HTML, with typographic symbols and non-breaking spaces.
pub(super) fn typeset(cell: &str) -> String {
    match cell.parse() {
        Ok(number) => group_digits(number),
        Err(_not_whole) if cell == "-" => "–".to_owned(),
        Err(_not_whole) => cell
            .replace(" - ", "\u{2060}–\u{2060}")
            .replace(">= ", "≥ ")
            .replace("<= ", "≤ ")
            .replace(' ', "\u{a0}")
            .replace('<', "&lt;"),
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
