//! Formats plain text in aligned columns. Performs no I/O.

/// The alignment of text within its column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Align {
    Left,
    Right,
}

/// The space between two columns.
const GAP: &str = "  ";

/// Formats a table with one line for `headings` and one per row. Each column is as wide as its widest cell.
pub(crate) fn table(headings: &[(&str, Align)], rows: &[Vec<String>]) -> String {
    let header: Vec<String> = headings.iter().map(|(heading, _)| (*heading).to_owned()).collect();
    let lines: Vec<&[String]> =
        std::iter::once(header.as_slice()).chain(rows.iter().map(Vec::as_slice)).collect();
    let aligns: Vec<Align> = headings.iter().map(|(_, align)| *align).collect();
    align(&aligns, &lines)
}

/// Formats name-value pairs in two columns, one pair per line.
pub(crate) fn fields<N: AsRef<str>>(fields: &[(N, String)]) -> String {
    let lines: Vec<[String; 2]> =
        fields.iter().map(|(name, text)| [name.as_ref().to_owned(), text.clone()]).collect();
    let lines: Vec<&[String]> = lines.iter().map(<[String; 2]>::as_slice).collect();
    align(&[Align::Left, Align::Left], &lines)
}

fn align(aligns: &[Align], lines: &[&[String]]) -> String {
    let width_of = |column: usize| {
        lines.iter().filter_map(|line| line.get(column)).map(|text| text.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..aligns.len()).map(width_of).collect();
    let mut out = String::new();
    for line in lines {
        let mut cells = Vec::with_capacity(line.len());
        for ((text, align), width) in line.iter().zip(aligns).zip(&widths) {
            // Pad manually, because the width in a format string is limited to 16 bits.
            let gap = " ".repeat(width - text.chars().count());
            cells.push(match align {
                Align::Left => format!("{text}{gap}"),
                Align::Right => format!("{gap}{text}"),
            });
        }
        out.push_str(cells.join(GAP).trim_end());
        out.push('\n');
    }
    out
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
