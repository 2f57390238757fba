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
             returned neither that write nor a version that supersedes it. A missing sibling counts."
        }
        dt { "Confidence intervals" }
        dd {
            "The interval of an overall stale rate allows for correlated reads, by a block bootstrap over \
             keys and time. The other intervals assume independent requests, so they can understate the \
             uncertainty. No interval includes the variation between seeds."
        }
        dt { "Age of a read" }
        dd { "The time from the acknowledgment of the oldest missed write to the read. A fresh read has the age 0." }
        dt { "Fresh after" }
        dd {
            "The time after a write's acknowledgment at which the monotone fit reaches the given share of \
             fresh reads."
        }
        dt { "Unknown outcome" }
        dd {
            "The request timed out, or failed after it was sent. Unlike a rejected write, a write with an unknown \
             outcome may have been applied."
        }
    };
    Section::new("Definitions", html! { dl.terms { (terms) } })
}
