//! Formats plain text in aligned columns. Performs no I/O.

use chinwag_text::terminal;
pub(crate) use comfy_table::CellAlignment as Align;
use comfy_table::Table;
use comfy_table::presets::NOTHING;

/// The number of spaces between two columns.
const GAP: u16 = 2;

/// Formats a table with one line for `headings` and one per row. Each column is as wide as its widest cell.
pub(crate) fn table(headings: &[(&str, Align)], rows: &[Vec<String>]) -> String {
    let (header, aligns): (Vec<String>, Vec<Align>) =
        headings.iter().map(|&(heading, align)| (heading.to_owned(), align)).unzip();
    render(&aligns, &[&[header], rows].concat())
}

/// Formats name-value pairs in two columns, one pair per line.
pub(crate) fn fields<N: AsRef<str>>(fields: &[(N, String)]) -> String {
    let rows: Vec<_> =
        fields.iter().map(|(name, text)| vec![name.as_ref().to_owned(), text.clone()]).collect();
    render(&[Align::Left, Align::Left], &rows)
}

fn render(aligns: &[Align], rows: &[Vec<String>]) -> String {
    // comfy-table wraps a cell after 65,535 characters, and a stored value may be longer. Values are in a
    // left-aligned last column, which needs no padding and is appended to the finished lines.
    let padded = aligns.strip_suffix(&[Align::Left]).unwrap_or(aligns);
    let mut table = Table::new();
    table
        .load_style(NOTHING)
        .add_rows(rows.iter().map(|row| row.iter().take(padded.len()).map(|cell| terminal::inline(cell))));
    for (column, &align) in table.column_iter_mut().zip(padded) {
        column.set_padding((0, GAP)).set_cell_alignment(align);
    }
    let mut text = String::new();
    for (mut line, row) in table.lines().zip(rows) {
        line.extend(row.get(padded.len()).map(|cell| terminal::inline(cell)));
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_text() {
        let rows = [["a".to_owned(), "1200".to_owned()], ["größe".to_owned(), "7".to_owned()]];
        let text = table(&[("name", Align::Left), ("count", Align::Right)], &rows.map(Vec::from));
        assert_eq!(text, "name   count\na       1200\ngröße      7\n");
    }

    #[test]
    fn cell_cannot_forge_a_row() {
        assert_eq!(fields(&[("a\nb", "c\nd".to_owned())]), "a\\nb  c\\nd\n");
    }

    #[test]
    fn very_long_value_is_formatted() {
        let long = "x".repeat(70_000);
        assert_eq!(fields(&[("value", long.clone())]), format!("value  {long}\n"));
    }

    #[test]
    fn lines_end_without_spaces() {
        let text = fields(&[("value", "tea".to_owned()), ("context", String::new())]);
        assert_eq!(text, "value    tea\ncontext\n");
    }
}
