//! Builds Markdown pages from help texts, which are plain text with code in backticks.

use std::fmt;

/// A page, or a part of one. Each block is preceded by an empty line.
#[derive(Debug, Default)]
pub(super) struct Page(String);

impl Page {
    pub(super) fn new(title: &str) -> Self {
        let mut page = Self::default();
        page.heading(1, title);
        page
    }

    pub(super) fn heading(&mut self, level: usize, title: &str) {
        self.paragraph(&format!("{} {title}", "#".repeat(level)));
    }

    /// Appends a block that is already Markdown.
    pub(super) fn paragraph(&mut self, markdown: &str) {
        self.0 += &format!("\n{}\n", markdown.trim());
    }

    /// Appends a list of items that are already Markdown.
    pub(super) fn list(&mut self, items: impl IntoIterator<Item = String>) {
        self.paragraph(&items.into_iter().map(|item| format!("- {item}\n")).collect::<String>());
    }

    pub(super) fn code(&mut self, language: &str, code: &str) {
        self.paragraph(&format!("```{language}\n{code}\n```"));
    }

    /// Appends the paragraphs of a help text.
    pub(super) fn text(&mut self, text: &str) {
        paragraphs(text).for_each(|paragraph| self.paragraph(&paragraph));
    }

    /// Appends a list item that describes `name` with the given help texts.
    pub(super) fn entry(&mut self, name: &str, texts: &[&str]) {
        let description: Vec<_> = texts.iter().flat_map(|text| paragraphs(text)).collect();
        self.paragraph(&format!("- **`{name}`**\\\n  {}", description.join("\n\n  ")));
    }
}

impl fmt::Display for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Converts each paragraph of a help text to one line of Markdown that ends with a period.
fn paragraphs(text: &str) -> impl Iterator<Item = String> {
    text.split("\n\n").map(str::trim).filter(|paragraph| !paragraph.is_empty()).map(|paragraph| {
        let line = paragraph.replace('\n', " ");
        let line = match line.strip_suffix(']').and_then(|line| line.rsplit_once(" [default")) {
            Some((description, default)) => format!("{description}. Default{default}"),
            None => line,
        };
        // After a split at backticks, every second piece is code.
        let pieces = line.split('`').enumerate().map(|(index, piece)| match index % 2 {
            0 => piece.split(' ').map(format_word).collect::<Vec<_>>().join(" "),
            _ => format!("`{piece}`"),
        });
        pieces.collect::<String>() + if line.ends_with(['.', ':']) { "" } else { "." }
    })
}

/// Formats a flag as code and the path of a manual page as a link, and escapes any other word.
fn format_word(word: &str) -> String {
    let bare = word.trim_start_matches('(').trim_end_matches([')', ',', '.', ';', ':']);
    match bare.strip_prefix("docs/") {
        Some(page) => word.replace(bare, &format!("[{page}](../{page})")),
        None if bare.starts_with("--") => word.replace(bare, &format!("`{bare}`")),
        None => word.replace('<', "\\<").replace('*', "\\*").replace('[', "\\["),
    }
}
