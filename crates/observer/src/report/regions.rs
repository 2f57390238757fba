//! The section of a run or comparison page that shows the results by region.

use super::page::{escape, section, table, typeset};
use crate::regions::RegionTable;

/// Renders the section, or nothing if there are no tables.
pub(super) fn regions_section(title: &str, tables: impl IntoIterator<Item = RegionTable>) -> String {
    let render = |RegionTable { caption, columns, rows }| {
        let columns: Vec<String> = columns.iter().map(|column| escape(column)).collect();
        let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
        let rows =
            rows.iter().map(|(name, cells)| (escape(name), cells.iter().map(|cell| typeset(cell)).collect()));
        format!(
            "<figure>\n<figcaption>{}</figcaption>\n{}</figure>\n",
            escape(caption),
            table("region", &columns, rows)
        )
    };
    let body: String = tables.into_iter().map(render).collect();
    if body.is_empty() { body } else { section(title, &body) }
}
