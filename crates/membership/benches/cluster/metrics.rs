//! The metrics that the benchmark reports, and the recorded baselines of other implementations.

use std::fmt;

use crate::estimate::number;

/// One measured quantity, shown as a row of the result table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Metric {
    FirstSuspicion,
    FirstDown,
    AllViewsMedian,
    AllViewsTail,
    NotAll,
    /// Holds the number of nodes that crash simultaneously.
    SeveralMedian(usize),
    SeveralTail(usize),
    JoinMedian,
    JoinTail,
    NewcomersView,
    NewcomersViewMean,
    Boot,
    Rounds,
    Suspicions,
    Deaths,
    Messages,
    Bytes,
    SlowHealthy,
    SlowSlow,
    HoldDeaths,
    HoldRemovals,
    LongHoldDeaths,
    LongHoldRemovals,
}

impl Metric {
    pub(crate) fn label(self) -> String {
        let label = match self {
            Self::FirstSuspicion => "crash: first suspicion, mean s",
            Self::FirstDown => "crash: first down, mean s",
            Self::AllViewsMedian => "crash: down in all views, p50 s",
            Self::AllViewsTail => "crash: down in all views, p99 s",
            Self::NotAll => "crash: not in all views in 180 s, share",
            Self::SeveralMedian(crashed) => return format!("crash of {crashed}: down in all views, p50 s"),
            Self::SeveralTail(crashed) => return format!("crash of {crashed}: down in all views, p99 s"),
            Self::JoinMedian => "join: known by all, p50 s",
            Self::JoinTail => "join: known by all, p99 s",
            Self::NewcomersView => "join: new node's view complete, p50 s",
            Self::NewcomersViewMean => "join: new node's view complete, mean s",
            Self::Boot => "bootstrap: all views complete, mean s",
            Self::Rounds => "leave: gossip rounds to all, p50",
            Self::Suspicions => "steady: false suspicions /node-hour",
            Self::Deaths => "steady: false deaths /node-hour",
            Self::Messages => "steady: messages /s/member",
            Self::Bytes => "steady: payload bytes /s/member",
            Self::SlowHealthy => "slow: deaths of healthy /node-hour",
            Self::SlowSlow => "slow: deaths of slow /node-hour",
            Self::HoldDeaths => "hold 12/60: healthy deaths /node-hour",
            Self::HoldRemovals => "hold 12/60: removals /node-hour",
            Self::LongHoldDeaths => "hold 18/60: healthy deaths /node-hour",
            Self::LongHoldRemovals => "hold 18/60: removals /node-hour",
        };
        label.to_owned()
    }

    /// Returns the number of decimal places to which the baselines were recorded.
    fn digits(self) -> i32 {
        match self {
            Self::Bytes => 0,
            Self::Suspicions
            | Self::Deaths
            | Self::SlowHealthy
            | Self::SlowSlow
            | Self::HoldDeaths
            | Self::HoldRemovals
            | Self::LongHoldDeaths
            | Self::LongHoldRemovals => 3,
            _ => 2,
        }
    }

    /// Rounds `value` to the precision of the recorded baselines.
    pub(crate) fn rounded(self, value: f64) -> f64 {
        let scale = 10_f64.powi(self.digits());
        (value * scale).round() / scale
    }

    /// Returns the metric's fixed limit, if it has one that is independent of other implementations.
    pub(crate) fn goal(self, members: usize) -> Option<f64> {
        match self {
            Self::LongHoldDeaths => Some(0.4),
            Self::LongHoldRemovals => Some(40.0),
            Self::Rounds => Some((members as f64).log2().ceil() + 4.0),
            _ => None,
        }
    }

    /// Returns a factor and another metric of the same cluster, whose product is this metric's limit. Several
    /// simultaneous crashes should be detected almost as fast as one.
    pub(crate) fn relative_goal(self) -> Option<(f64, Self)> {
        match self {
            Self::SeveralMedian(_) => Some((1.5, Self::AllViewsMedian)),
            Self::SeveralTail(_) => Some((1.5, Self::AllViewsTail)),
            _ => None,
        }
    }
}

/// A previously measured result of another implementation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Baseline {
    pub(crate) value: f64,
    /// The number of trials or node-hours.
    pub(crate) sample_size: f64,
}

impl fmt::Display for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{} ({:.0})", number(self.value), self.sample_size))
    }
}

/// A metric, its sample sizes and its values, at loss rates of 0, 5 and 20%. NaN means that nothing was
/// recorded.
type BaselineRow = (Metric, [f64; 3], [f64; 3]);

const NONE: f64 = f64::NAN;
/// The event did not happen within the five simulated minutes.
const NEVER: f64 = f64::INFINITY;

const CRASHES: [f64; 3] = [4_000.0; 3];
const JOINS: [f64; 3] = [4_000.0; 3];
const HOURS: [f64; 3] = [200.0; 3];

/// Results of a model of SWIM with Lifeguard, in a simulator with the same rules. The model uses memberlist's
/// LAN parameters and has no grace period after a confirmation. Its streams carry 22 bytes per member, which
/// would not suffice to build a ring.
const LIFEGUARD_100: &[BaselineRow] = &[
    (Metric::FirstSuspicion, [20_000.0, 4_000.0, 4_000.0], [1.98, 1.91, 1.76]),
    (Metric::FirstDown, [20_000.0, 4_000.0, 4_000.0], [9.98, 9.91, 9.76]),
    (Metric::AllViewsMedian, [20_000.0, 4_000.0, 4_000.0], [10.05, 9.99, 9.90]),
    (Metric::AllViewsTail, [20_000.0, 4_000.0, 4_000.0], [13.84, 13.63, 13.54]),
    (Metric::NotAll, CRASHES, [0.0, 0.0, 0.0]),
    (Metric::JoinMedian, JOINS, [0.56, 0.57, 0.63]),
    (Metric::JoinTail, JOINS, [0.82, 0.84, 2.31]),
    (Metric::NewcomersView, JOINS, [0.05, 0.05, 0.05]),
    (Metric::NewcomersViewMean, JOINS, [0.05, 0.06, 0.09]),
    (Metric::Boot, [50.0; 3], [1.65, 1.96, 3.00]),
    (Metric::Suspicions, HOURS, [0.0, 0.0, 0.0]),
    (Metric::Deaths, HOURS, [0.0, 0.0, 0.0]),
    (Metric::Messages, HOURS, [2.04, 3.31, 6.25]),
    (Metric::Bytes, HOURS, [57.0, 80.0, 313.0]),
    (Metric::SlowHealthy, [180.0; 3], [0.0, 0.011, 0.033]),
    (Metric::SlowSlow, [20.0; 3], [0.0, 0.2, 1.65]),
    (Metric::HoldDeaths, [180.0; 3], [0.056, 0.094, 0.183]),
    (Metric::HoldRemovals, [180.0; 3], [0.122, 0.25, 0.422]),
];

/// Results of the Lifeguard model for 1,000 members.
const LIFEGUARD_1000: &[BaselineRow] = &[
    (Metric::FirstSuspicion, [200.0; 3], [1.85, 1.81, 1.70]),
    (Metric::FirstDown, [200.0; 3], [13.85, 13.81, 13.70]),
    (Metric::AllViewsMedian, [200.0; 3], [14.20, 14.18, 14.13]),
    (Metric::AllViewsTail, [200.0; 3], [16.84, 16.87, 16.92]),
    (Metric::NotAll, [200.0; 3], [0.0, 0.0, 0.0]),
    (Metric::JoinMedian, [100.0; 3], [0.85, 0.87, 0.96]),
    (Metric::JoinTail, [100.0; 3], [1.11, 1.10, 1.20]),
    (Metric::NewcomersView, [100.0, 100.0, 400.0], [0.05, 0.10, 0.15]),
    (Metric::NewcomersViewMean, [100.0, 100.0, 400.0], [0.05, 0.09, 0.15]),
    (Metric::Boot, [3.0; 3], [14.7, 13.1, 74.7]),
    (Metric::Suspicions, [167.0; 3], [NONE, NONE, 0.0]),
    (Metric::Deaths, [167.0; 3], [NONE, NONE, 0.0]),
    (Metric::Messages, [167.0; 3], [2.2, 3.4, 6.4]),
    (Metric::Bytes, [167.0; 3], [195.0, 225.0, 486.0]),
    (Metric::HoldDeaths, [250.0; 3], [NONE, 0.19, NONE]),
    (Metric::HoldRemovals, [250.0; 3], [NONE, 0.2, NONE]),
    (Metric::LongHoldDeaths, [250.0; 3], [NONE, 0.85, NONE]),
    (Metric::LongHoldRemovals, [250.0; 3], [NONE, 29.0, NONE]),
];

/// Results of foca 2.0 for 1,000 members, where it is too slow to simulate on every run. They were recorded
/// in the Lifeguard model's simulator.
const FOCA_1000: &[BaselineRow] = &[
    (Metric::FirstDown, [30.0, 30.0, 3.0], [13.9, 13.9, 13.5]),
    (Metric::AllViewsMedian, [30.0, 30.0, 3.0], [14.6, 14.5, NEVER]),
    (Metric::JoinMedian, [20.0, 20.0, 2.0], [0.9, 0.9, 1.0]),
    (Metric::NewcomersView, [20.0, 20.0, 2.0], [NEVER, NEVER, 80.0]),
    (Metric::Boot, [1.0; 3], [NEVER, 293.0, NONE]),
    (Metric::Suspicions, [17.0; 3], [NONE, NONE, 303.0]),
    (Metric::Deaths, [17.0; 3], [NONE, NONE, 0.3]),
    (Metric::Messages, [17.0; 3], [2.1, 12.7, 20.6]),
    (Metric::Bytes, [17.0; 3], [116.0, 783.0, 24_958.0]),
    (Metric::HoldDeaths, [250.0; 3], [NONE, 0.07, NONE]),
    (Metric::HoldRemovals, [250.0; 3], [NONE, 14.0, NONE]),
    (Metric::LongHoldDeaths, [250.0; 3], [NONE, 28.0, NONE]),
    (Metric::LongHoldRemovals, [250.0; 3], [NONE, 575.0, NONE]),
];

pub(crate) fn lifeguard(members: usize, loss: f64, metric: Metric) -> Option<Baseline> {
    match members {
        100 => find_baseline(LIFEGUARD_100, loss, metric),
        1_000 => find_baseline(LIFEGUARD_1000, loss, metric),
        _ => None,
    }
}

pub(crate) fn foca(members: usize, loss: f64, metric: Metric) -> Option<Baseline> {
    if members == 1_000 { find_baseline(FOCA_1000, loss, metric) } else { None }
}

fn find_baseline(table: &[BaselineRow], loss: f64, metric: Metric) -> Option<Baseline> {
    let column = [0.0, 0.05, 0.2].iter().position(|rate| *rate == loss)?;
    let (_, sample_size, values) = table.iter().find(|(it, ..)| *it == metric)?;
    Some(Baseline { value: values[column], sample_size: sample_size[column] }).filter(|it| !it.value.is_nan())
}
