//! The measures of an experiment, and the one table that holds their figures for each seed and each phase.
//!
//! A run reduces its history to [`SeedSamples`]. The samples of one configuration's seeds give a [`ResultTable`], from which
//! `run`, `sweep`, `advise` and `compare`, the reports and all exports take their figures.
//!
//! ```
//! use chinwag_observer::experiment::RunOptions;
//! use chinwag_observer::measures::{Measure, ResultTable};
//! use chinwag_observer::spec::ExperimentFile;
//!
//! let text = "duration = '1s'\nlinks.latency = '50ms'\nworkload = { rate = 100, records = 2 }";
//! let spec = ExperimentFile::parse("far.toml", text)?.resolve(&[])?;
//! let mut seeds = Vec::new();
//! for seed in 1..=2 {
//!     seeds.push(spec.experiment(seed)?.simulate(RunOptions::default())?.samples());
//! }
//! let stale = ResultTable::from_iter(seeds).figure(Measure::Stale);
//! assert!(stale.low < stale.value && stale.value < stale.high);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod figure;
mod samples;
mod table;
mod text;

use chinwag_history::metrics::LossCause;
pub use figure::{Figure, Figures};
pub use samples::{PeriodSamples, SeedSamples};
use serde::{Deserialize, Serialize};
use strum::VariantArray as _;
pub use table::{ResultRow, ResultTable, RunFigures, SeedResults};
pub use text::measure_tables;

/// A quantity that an experiment measures. Its [`description`](Self::description) defines it.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::Display,
    strum::IntoStaticStr,
    strum::VariantArray,
)]
#[serde(into = "&'static str", try_from = "String")]
#[strum(serialize_all = "snake_case")]
#[expect(missing_docs, reason = "`definition` describes each variant")]
pub enum Measure {
    Stale,
    DeletedReads,
    SiblingReads,
    LocalReads,
    Lost,
    LostToDisk,
    LostToClockSkew,
    LostToConcurrentWrite,
    LostToStaleRead,
    LostToUnknownCause,
    Failed,
    FailedReads,
    FailedWrites,
    Unsent,
    AgeP99Ms,
    StalestMs,
    FreshAfterMs,
    RecoveryMs,
    MeanMs,
    ReadMeanMs,
    ReadP50Ms,
    ReadP99Ms,
    #[strum(serialize = "read_p99_9_ms")]
    ReadP999Ms,
    WriteMeanMs,
    WriteP50Ms,
    WriteP99Ms,
    #[strum(serialize = "write_p99_9_ms")]
    WriteP999Ms,
    ReadServiceP50Ms,
    ReadServiceP99Ms,
    WriteServiceP50Ms,
    WriteServiceP99Ms,
    MessagesPerRequest,
    BytesPerRequest,
    Utilization,
}

/// The text is not the name of a measure.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown measure `{0}`")]
pub struct ParseMeasureError(String);

/// The unit of a measure's figures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// A fraction, usually from 0 to 1.
    Ratio,
    /// Milliseconds.
    Milliseconds,
    /// A count for each request.
    PerRequest,
}

/// A set of times that a run records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum TimeSeries {
    Ages,
    Reads,
    Writes,
    ReadService,
    WriteService,
}

/// The way in which a measure's figure follows from the samples.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Statistic {
    /// The fraction of some trials that were hits.
    Rate,
    /// The mean of the times of these series.
    Mean(&'static [TimeSeries]),
    /// A quantile of a series, in thousandths.
    Quantile(TimeSeries, u16),
    /// The highest value that was recorded.
    Maximum(Unit),
    /// A total, divided by the number of requests.
    PerRequest,
    /// A point of the t-visibility curve.
    Visibility,
}

impl Measure {
    /// All measures, in the order in which tables list them.
    pub const ALL: &[Self] = Self::VARIANTS;

    /// The measures that divide [`Lost`](Self::Lost) by cause.
    pub(crate) const LOSS_CAUSES: [(LossCause, Self); 5] = [
        (LossCause::Disk, Self::LostToDisk),
        (LossCause::ClockSkew, Self::LostToClockSkew),
        (LossCause::ConcurrentWrite, Self::LostToConcurrentWrite),
        (LossCause::StaleRead, Self::LostToStaleRead),
        (LossCause::Unknown, Self::LostToUnknownCause),
    ];

    /// Returns the name that tables for people use, such as `stale reads`.
    #[must_use]
    pub const fn label(self) -> &'static str {
        self.definition().0
    }

    /// Returns the measure's definition, as a sentence.
    #[must_use]
    pub const fn description(self) -> &'static str {
        self.definition().2
    }

    /// Returns the unit of the measure's figures.
    #[must_use]
    pub const fn unit(self) -> Unit {
        match self.statistic() {
            Statistic::Rate => Unit::Ratio,
            Statistic::Mean(_) | Statistic::Quantile(..) | Statistic::Visibility => Unit::Milliseconds,
            Statistic::Maximum(unit) => unit,
            Statistic::PerRequest => Unit::PerRequest,
        }
    }

    /// Returns true if the measure is the fraction of some requests, which has a count.
    #[must_use]
    pub const fn is_rate(self) -> bool {
        matches!(self.statistic(), Statistic::Rate)
    }

    /// Returns false if the measure describes only a whole run.
    const fn has_phases(self) -> bool {
        !matches!(self, Self::FreshAfterMs | Self::Utilization)
    }

    const fn statistic(self) -> Statistic {
        self.definition().1
    }

    #[rustfmt::skip]
    const fn definition(self) -> (&'static str, Statistic, &'static str) {
        use Statistic::{Maximum, Mean, PerRequest, Quantile, Rate, Visibility};
        use TimeSeries::{Ages, ReadService, Reads, WriteService, Writes};

        match self {
            Self::Stale => ("stale reads", Rate,
                "The successful reads that missed a write which was acknowledged before the read was sent."),
            Self::DeletedReads => ("reads of deleted values", Rate,
                "The successful reads that returned a value whose delete was acknowledged before the read was sent."),
            Self::SiblingReads => ("reads with siblings", Rate,
                "The successful reads that returned several values. Only a store with siblings has this measure."),
            Self::LocalReads => ("local reads", Rate,
                "The successful reads that needed no replica outside the contacted node's region, or without \
                 regions, no other node."),
            Self::Lost => ("lost writes", Rate,
                "The acknowledged writes that disappeared, although no client that had seen them, and no blind put \
                 that began after their acknowledgment, replaced them. Linearizable registers lack this measure."),
            Self::LostToDisk => ("lost with a disk", Rate,
                "The acknowledged writes whose last copy was on a disk that was lost."),
            Self::LostToClockSkew => ("lost to clock skew", Rate,
                "The acknowledged writes with a lower timestamp than a write that had ended before they began."),
            Self::LostToConcurrentWrite => ("lost to a concurrent write", Rate,
                "The acknowledged writes that last-writer-wins replaced with an overlapping write or \
                 read-modify-write."),
            Self::LostToStaleRead => ("lost to a stale read", Rate,
                "The acknowledged writes that a later read-modify-write replaced after its read had missed them."),
            Self::LostToUnknownCause => ("lost for an unknown cause", Rate,
                "The lost writes whose cause the history does not show."),
            Self::Failed => ("failed requests", Rate,
                "The requests that were rejected, or whose outcome is unknown."),
            Self::FailedReads => ("failed reads", Rate, "The reads that were rejected or timed out."),
            Self::FailedWrites => ("failed writes", Rate,
                "The writes that were rejected, or whose outcome is unknown."),
            Self::Unsent => ("unsent requests", Rate,
                "The planned requests that were never sent. No other measure includes them."),
            Self::AgeP99Ms => ("age of reads, p99", Quantile(Ages, 990),
                "The 99th percentile of the time from the acknowledgment of the oldest missed write to the read. \
                 A fresh read has the age 0."),
            Self::StalestMs => ("stalest read", Quantile(Ages, 1000), "The highest age of any read."),
            Self::FreshAfterMs => ("99 % fresh after", Visibility,
                "The time after a write from which 99 % of reads see that write. Only probes measure this time."),
            Self::RecoveryMs => ("replicas agreed again within", Maximum(Unit::Milliseconds),
                "The longest time from the end of a fault until all replicas agreed about the earlier writes. \
                 Replicas also agree about a write that all of them have lost."),
            Self::MeanMs => ("latency, mean", Mean(&[Reads, Writes]),
                "The mean response time of all requests, from the scheduled send time. Every latency includes \
                 timeouts, and excludes rejected requests."),
            Self::ReadMeanMs => ("read latency, mean", Mean(&[Reads]), "The mean response time of reads."),
            Self::ReadP50Ms => ("read latency, median", Quantile(Reads, 500), "The median response time of reads."),
            Self::ReadP99Ms => ("read latency, p99", Quantile(Reads, 990),
                "The 99th percentile of the response time of reads."),
            Self::ReadP999Ms => ("read latency, p99.9", Quantile(Reads, 999),
                "The 99.9th percentile of the response time of reads."),
            Self::WriteMeanMs => ("write latency, mean", Mean(&[Writes]), "The mean response time of writes."),
            Self::WriteP50Ms => ("write latency, median", Quantile(Writes, 500),
                "The median response time of writes."),
            Self::WriteP99Ms => ("write latency, p99", Quantile(Writes, 990),
                "The 99th percentile of the response time of writes."),
            Self::WriteP999Ms => ("write latency, p99.9", Quantile(Writes, 999),
                "The 99.9th percentile of the response time of writes."),
            Self::ReadServiceP50Ms => ("read service time, median", Quantile(ReadService, 500),
                "The median latency of reads from the actual send time."),
            Self::ReadServiceP99Ms => ("read service time, p99", Quantile(ReadService, 990),
                "The 99th percentile of the latency of reads from the actual send time."),
            Self::WriteServiceP50Ms => ("write service time, median", Quantile(WriteService, 500),
                "The median latency of writes from the actual send time."),
            Self::WriteServiceP99Ms => ("write service time, p99", Quantile(WriteService, 990),
                "The 99th percentile of the latency of writes from the actual send time."),
            Self::MessagesPerRequest => ("messages per request", PerRequest,
                "The requests and responses between nodes, for each request of a client."),
            Self::BytesPerRequest => ("bytes per request", PerRequest,
                "The UDP payload between simulated nodes, for each request of a client."),
            Self::Utilization => ("utilization", Maximum(Unit::Ratio),
                "The processor time that the busiest simulated node needed, as a fraction of the duration."),
        }
    }
}

impl std::str::FromStr for Measure {
    type Err = ParseMeasureError;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.iter().find(|&&measure| <&str>::from(measure) == name);
        found.copied().ok_or_else(|| ParseMeasureError(name.to_owned()))
    }
}

impl TryFrom<String> for Measure {
    type Error = ParseMeasureError;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        name.parse()
    }
}
