//! Axes of the sweep page.

use super::plot::{Axis, PlotSize, round_step};

/// The size of a half-page figure, which is drawn in one size only.
pub(super) const HALF_PAGE: PlotSize = PlotSize { width: 420.0, height: 290.0, top: 14.0 };

/// Returns an axis for fractions, from zero to a round value slightly above `highest`.
pub(super) fn fraction_axis(title: &'static str, highest: f64) -> Axis {
    let highest = (highest * 1.1).clamp(0.01, 1.0);
    let step = round_step(highest / 4.0);
    let to = (step * libm::ceil(highest / step)).min(1.0);
    Axis { from: 0.0, to, logarithmic: false, title, label: percent_label }
}

pub(super) fn percent_label(share: f64) -> String {
    number_label(libm::round(share * 1e8) / 1e6)
}

/// Formats a number without trailing zeros.
pub(super) fn number_label(value: f64) -> String {
    format!("{}", libm::round(value * 1e6) / 1e6)
}
