//! The last sections of the report: how to reproduce the run, and the definitions of its terms.

use maud::html;

use super::page::Section;
use crate::compare::display_setting;
use crate::summary::RunSummary;

pub(super) fn command(summary: &RunSummary) -> Section {
    // Show scalar settings directly, and collapse nested ones.
    let fields =
        summary.configuration.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    let (nested, flat): (Vec<_>, Vec<_>) = fields.partition(|(_, value)| value.is_object());
    let body = html! {
        pre { code { (summary.command) } }
        dl.settings {
            @for (name, value) in flat {
                div { dt { (name.replace('_', " ")) } dd { (display_setting(value)) } }
            }
        }
        @for (name, value) in nested {
            details { summary { "Settings: " (name) } pre { code { (format!("{value:#}")) } } }
        }
    };
    Section::new("Reproducing the run", body)
}

pub(super) fn definitions() -> Section {
    let terms = html! {
        dt { "Stale read" }
        dd {
            "A read is stale if it missed a write that was acknowledged before the read was sent: it \
             returned neither that write nor a version that supersedes it. A missing sibling counts. The "
            em { "lenient" }
            " rate counts only reads that missed all of the newest writes. The rate "
            em { "with observed writes" }
            " also counts a read as stale if it missed a write with an unknown outcome that an earlier read \
             had already returned."
        }
        dt { "Confidence intervals" }
        dd {
            "The interval of an overall stale rate allows for correlated reads, by a block bootstrap over \
             keys and time. The other intervals assume independent requests, so they can understate the \
             uncertainty. No interval includes the variation between seeds."
        }
        dt { "Design effect" }
        dd { "How many correlated reads it takes to give as much information as one independent read." }
        dt { "Fresh after" }
        dd {
            "The time after a write's acknowledgment at which the monotone fit reaches the given share of \
             fresh reads."
        }
        dt { "RMSE and noise floor" }
        dd {
            "The RMSE is the root mean square difference between the predicted and measured points. The \
             noise floor is the RMSE that sampling error would cause even if the prediction were exact."
        }
        dt { "Steady" }
        dd {
            "A run is steady if the Mann-Kendall test at the 1 % level finds no trend in median latency or \
             throughput over 20 time windows. A run with faults is rarely steady."
        }
        dt { "Unknown outcome" }
        dd {
            "The request timed out, or failed after it was sent. Unlike a rejected write, a write with an unknown \
             outcome may have been applied."
        }
    };
    Section::new("Definitions", html! { dl.terms { (terms) } })
}
