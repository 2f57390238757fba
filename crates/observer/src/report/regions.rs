//! The section of a run or comparison page that shows the results by region.

use maud::html;

use super::page::{Section, figure, table, typeset};
use crate::regions::RegionTable;

/// Renders the section, or nothing if there are no tables.
pub(super) fn regions_section(title: &str, tables: impl IntoIterator<Item = RegionTable>) -> Option<Section> {
    let render = |RegionTable { caption, columns, rows }| {
        let rows = rows.iter().map(|(name, cells)| (name, cells.iter().map(|cell| typeset(cell)).collect()));
        figure(caption, table("region", &columns, rows))
    };
    let figures = Vec::from_iter(tables.into_iter().map(render));
    (!figures.is_empty()).then(|| Section::new(title, html! { @for figure in figures { (figure) } }))
}
