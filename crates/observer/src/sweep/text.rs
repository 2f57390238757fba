//! Plain-text formatting of a sweep's summary.

use std::fmt;

use super::{PairedDifference, QuorumChoice, SettingEffect, SettingValue, SweepSummary};
use crate::metrics::Rate;
use crate::text::{aligned, interval, milliseconds, percent};

/// Formats a table of all choices of N, R and W, and a table for each swept setting.
impl fmt::Display for SweepSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} of {} reads were stale", percent(self.stale.rate), self.stale.n)?;
        if self.choices.len() > 1 {
            let headers =
                ["reads", "stale", "95 % interval", "latency", "no other is better"].map(str::to_owned);
            let rows = self.choices.iter().map(QuorumChoice::row);
            let lines: Vec<_> = [("choice".to_owned(), headers.to_vec())].into_iter().chain(rows).collect();
            write!(f, "\n{}", aligned(&lines))?;
        }
        self.effects.iter().try_for_each(|effect| write!(f, "\n{effect}"))
    }
}

impl fmt::Display for SettingEffect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let headers = ["reads", "stale", "95 % interval", "points more", "95 % interval"].map(str::to_owned);
        let rows = self.values.iter().map(SettingValue::row);
        let lines: Vec<_> = [(self.key.to_owned(), headers.to_vec())].into_iter().chain(rows).collect();
        f.write_str(&aligned(&lines))
    }
}

impl QuorumChoice {
    fn row(&self) -> (String, Vec<String>) {
        let best = if self.is_pareto_optimal { "x" } else { "" };
        let more = [milliseconds(self.round_ms.map(|it| it.mean)), best.to_owned()];
        (self.name.clone(), [cells(&self.stale).as_slice(), &more].concat())
    }
}

impl SettingValue {
    fn row(&self) -> (String, Vec<String>) {
        let more = self.increase.map_or_else(|| [String::new(), String::new()], |it| it.cells());
        (self.value.clone(), [cells(&self.stale).as_slice(), &more].concat())
    }
}

/// Returns the table cells of a rate: the sample size, the percentage and its confidence interval.
pub(crate) fn cells(rate: &Rate) -> [String; 3] {
    [rate.n.to_string(), percent(rate.rate), interval(rate)]
}

impl PairedDifference {
    /// Returns the mean and its confidence interval, in percentage points.
    pub(crate) fn cells(&self) -> [String; 2] {
        let points = |share: f64| format!("{:+.2}", share * 100.0);
        let Self { mean, .. } = self;
        [points(mean.mean), format!("{} - {}", points(mean.low), points(mean.high))]
    }
}
