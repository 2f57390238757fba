//! Escaping of CSV fields that a spreadsheet would evaluate as formulas.

use std::borrow::Cow;

/// The characters that begin a formula, in their ASCII and full-width forms, and the apostrophe that marks text.
const PREFIXES: [char; 9] = ['=', '+', '-', '@', '＝', '＋', '－', '＠', '\''];

/// Puts an apostrophe before a field that could be taken for a formula. A number is not changed. A field that begins with
/// an apostrophe gets a second one, so removing one leading apostrophe always restores the text.
#[must_use]
pub fn cell(text: &str) -> Cow<'_, str> {
    let is_number = text.parse().is_ok_and(f64::is_finite);
    if text.trim_start().starts_with(PREFIXES) && !is_number {
        Cow::Owned(format!("'{text}"))
    } else {
        Cow::Borrowed(text)
    }
}

#[cfg(test)]
mod tests {
    use super::cell;

    #[test]
    fn formulas_become_text_and_numbers_stay_numbers() {
        for formula in ["=1+1", "+A1", "-1+1", "@SUM(A1)", "\t=1", " =1", "＝1", "-inf", "'=1"] {
            assert_eq!(cell(formula), format!("'{formula}"));
        }
        for harmless in ["", "cart", "a=1", "-1", "-0.5", "+2", "-1e-7"] {
            assert_eq!(cell(harmless), harmless);
        }
    }
}
