//! The report section on the course of a run: the plots over time, and the scenario's steps.

use chinwag_history::history::ScenarioEvent;
use chinwag_history::text::milliseconds;
use maud::{Html, html};

use super::page::{Section, group_digits, non_empty, titled_figure};
use super::timeline::Timeline;
use super::{MAX_LISTED, Series, and_more};
use crate::summary::RunSummary;

pub(super) fn timeline_section(summary: &RunSummary) -> Option<Section> {
    let figures = Timeline::new([summary].into_iter()).figures(&Series::by_level(summary));
    let body = html! { (figures) (divergence(summary)) (steps(summary)) };
    non_empty(body).map(|body| Section::new("Over time", body))
}

/// Renders the scenario's steps as a collapsed list.
pub(super) fn steps(summary: &RunSummary) -> Html {
    let list = html! {
        ol.steps { @for event in summary.events.iter().take(MAX_LISTED) { (step(event)) } }
        (and_more(summary.events.len()))
    };
    html! { @if !summary.events.is_empty() { details { summary { "The steps of the scenario" } (list) } } }
}

fn step(event: &ScenarioEvent) -> Html {
    let at = milliseconds(Some(event.at as f64 / 1e6));
    html! { li { span.at { (at) } " " span.phase { (event.phase) } " " (event.description) } }
}

/// Renders the plot of divergent keys over time, if any were found.
fn divergence(summary: &RunSummary) -> Html {
    if summary.divergence.samples.iter().all(|sample| sample.differing == 0) {
        return Html::default();
    }
    let caption = format!(
        " have replicas with different versions, among {} sampled keys. A crashed node counts with the \
         data that it had at the crash.",
        group_digits(summary.divergence.keys)
    );
    titled_figure("Divergent keys", &caption, Timeline::new([summary].into_iter()).divergence(summary))
}
