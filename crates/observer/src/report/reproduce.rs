//! The last sections of the report: how to reproduce the run, and the definitions of its terms.

use maud::html;

use super::page::Section;
use crate::compare::display_setting;
use crate::measures::Measure;
use crate::summary::RunSummary;

pub(super) fn command(summary: &RunSummary) -> Section {
    // Show scalar settings directly, and collapse nested ones.
    let fields =
        summary.configuration.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    let (nested, flat): (Vec<_>, Vec<_>) = fields.partition(|(_, value)| value.is_object());
    let body = html! {
        pre { code { (summary.command) } }
        details {
            summary { "Settings" }
            dl.settings {
                @for (name, value) in flat {
                    div { dt { (name.replace('_', " ")) } dd { (display_setting(value)) } }
                }
            }
        }
        @for (name, value) in nested {
            details { summary { "Settings: " (name) } pre { code { (format!("{value:#}")) } } }
        }
    };
    Section::new("Reproducing the run", body)
}

pub(super) fn definitions() -> Section {
    let body = html! {
        p {
            "A request counts in the phase in which it was sent. The intervals of several seeds allow for the variation \
             between the seeds. The intervals of one seed cover only the randomness of its requests."
        }
        details {
            summary { "The measures" }
            dl.terms {
                @for measure in Measure::ALL {
                    dt { (measure.label()) " " code { (measure) } }
                    dd { (measure.description()) }
                }
            }
        }
    };
    Section::new("Definitions", body)
}
