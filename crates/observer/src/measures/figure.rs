//! One figure of a measure, and the confidence intervals over seeds.

use std::collections::BTreeMap;

use chinwag_history::metrics::millis;
use chinwag_history::statistics::{
    MeanEstimate, Proportion, Rate, is_among_timeouts, nearest_rank, pool_over_seeds, rank_spread,
};
use serde::{Deserialize, Serialize};

use super::Measure;
use super::samples::TimeSamples;

/// The figure of each measure that applies to a run or to one of its phases.
pub type Figures = BTreeMap<Measure, Figure>;

/// The value of one measure, in the measure's [unit](Measure::unit).
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Figure {
    /// The value; `None` if there were too few requests.
    pub value: Option<f64>,
    /// The numerator of a rate or of a total for each request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// The number of further requests that may belong to `count`, which the history does not decide.
    pub uncertain: u64,
    /// The denominator, or the number of samples.
    pub n: u64,
    /// The lower bound of the 95 % confidence interval. An interval needs several seeds, and a maximum has none.
    pub low: Option<f64>,
    /// The upper bound of the 95 % confidence interval; `None` also if the samples give no bound.
    pub high: Option<f64>,
    /// True if the true time may be longer, for example because the percentile falls among timeouts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lower_bound: bool,
}

impl From<Proportion> for Figure {
    fn from(Proportion { rate, count, uncertain, n }: Proportion) -> Self {
        Self { value: rate, count: Some(count), uncertain, n, ..Self::default() }
    }
}

impl From<Rate> for Figure {
    fn from(rate: Rate) -> Self {
        let [low, high] = [rate.low, rate.high].map(|bound| rate.rate.and(Some(bound)));
        Self { low, high, ..rate.proportion().into() }
    }
}

impl Figure {
    /// Returns the counts of a rate.
    #[must_use]
    pub fn proportion(&self) -> Proportion {
        Proportion { uncertain: self.uncertain, ..Proportion::new(self.count.unwrap_or(0), self.n) }
    }

    /// Returns a rate with its interval. A single seed gets the interval for independent requests, which may be too narrow.
    #[must_use]
    pub fn rate(&self) -> Rate {
        let independent = Rate::from(self.proportion());
        Rate {
            low: self.low.unwrap_or(independent.low),
            high: self.high.unwrap_or(independent.high),
            ..independent
        }
    }

    /// Returns true if the figure is a rate with a hit, or with a possible one.
    pub(crate) fn has_hits(&self) -> bool {
        self.count > Some(0) || self.uncertain > 0
    }

    /// Pools the rates of one or more seeds.
    pub(super) fn of_rates(seeds: &[Proportion]) -> Self {
        match *seeds {
            [only] => only.into(),
            _ => pool_over_seeds(&Vec::from_iter(seeds.iter().copied().map(Rate::from))).into(),
        }
    }

    /// Divides the sum of the seeds' totals by the sum of their denominators. The interval is Student's, for the linearized
    /// ratio (Cochran, "Sampling Techniques", 1977, section 6.3).
    pub(super) fn of_ratios(seeds: &[(f64, u64)]) -> Self {
        let n = seeds.iter().map(|&(_, n)| n).sum();
        if n == 0 {
            return Self::default();
        }
        let value = seeds.iter().map(|&(total, _)| total).sum::<f64>() / n as f64;
        let mean_n = n as f64 / seeds.len() as f64;
        let errors = Vec::from_iter(seeds.iter().map(|&(total, n)| (total - value * n as f64) / mean_n));
        let has_variance = seeds.iter().filter(|&&(_, n)| n > 0).count() > 1;
        let margin = MeanEstimate::of(&errors).filter(|_| has_variance).map(|it| it.margin.unwrap_or(0.0));
        let [low, high] = [-1.0, 1.0].map(|side| Some((value + side * margin?).max(0.0)));
        Self { value: Some(value), n, low, high, ..Self::default() }
    }

    /// Returns a quantile of the times of `all` seeds, which must be sorted, as must those of each seed.
    ///
    /// The interval is that of the fraction of times above the quantile, mapped back to times (Woodruff, "Confidence Intervals
    /// for Medians and Other Position Measures", 1952).
    pub(super) fn of_quantile(all: &TimeSamples, seeds: &[&TimeSamples], thousandths: u16) -> Self {
        let n = all.times_ns.len() as u64;
        let Some(&time_ns) = nearest_rank(&all.times_ns, thousandths.into()) else {
            return Self { n, ..Self::default() };
        };
        let tail = f64::from(1000 - thousandths) / 1000.0;
        let is_lower_bound = is_among_timeouts(tail, all.censored, n);
        let figure = Self { value: Some(millis(time_ns)), n, is_lower_bound, ..Self::default() };
        if seeds.len() < 2 || thousandths == 1000 {
            return figure;
        }
        let above = seeds.iter().map(|TimeSamples { times_ns, .. }| {
            let within = times_ns.partition_point(|&other| other <= time_ns);
            Rate::new((times_ns.len() - within) as u64, times_ns.len() as u64)
        });
        let Rate { low, high, .. } = pool_over_seeds(&Vec::from_iter(above));
        let margin = ((high - low) / 2.0).max(rank_spread(1.0 - tail, n));
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
        let time_with_tail =
            |tail: f64| all.times_ns.get(((1.0 - tail) * n as f64) as usize).copied().map(millis);
        Self {
            low: time_with_tail(tail + margin),
            high: time_with_tail(tail - margin)
                .filter(|_| !is_among_timeouts(tail - margin, all.censored, n)),
            ..figure
        }
    }
}
