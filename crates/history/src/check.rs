//! Checks a history: every metric of weak consistency that what clients saw can tell, and by name each operation that should
//! not have come out as it did. It asks nothing of the cluster, and says so where a history does not tell enough.
//!
//! The definitions are those of [`crate::metrics`], with these added. A **register** overwrites whatever was there, so under
//! [`Model::Register`] a read misses a write only if that began after the returned version's write had ended, or after a
//! read that returned it had. A session asks one thing at a time; its operations are in order of the time sent.

use std::collections::BTreeSet;

use crate::history::{Level, Model};
use crate::import::Interpretation;
use crate::ledger::Ledger;
use crate::metrics::millis;
use serde::{Deserialize, Serialize};

mod anomaly;
mod collection;
mod each;
mod elements;
mod imported;
mod key;
mod metric;
mod reads;
mod register;
mod run;
mod sessions;
mod text;
mod transactions;
mod verdict;
mod windows;
mod words;

pub use anomaly::{ANOMALIES_LISTED_MAX, Anomalies, Anomaly};
pub use each::Reads;
pub use elements::Elements;
pub use imported::check_imported;
pub use metric::{Metric, MetricError};
pub use reads::{Ages, KtCell, LevelReport, SiblingReport, Sides};
pub(crate) use register::NoTexts;
pub use register::{Amounts, Linearizable, Registers};
pub use sessions::SESSIONS_MAX;
pub use text::render;
pub use transactions::{Isolation, Phenomenon, check_transactions};
pub use verdict::{Undecided, Verdict};
pub use windows::{Closed, Windows};

/// What to check, and how.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// How values come about.
    pub model: Model,
    /// The metrics wanted; none for all that the model has.
    pub only: Option<BTreeSet<Metric>>,
    /// The most steps to look for a key's linear order.
    pub budget: u64,
    /// The seed of what is drawn for intervals.
    pub seed: u64,
    /// The most anomalies of one name that are listed; all are counted.
    pub listed_max: usize,
    /// What the history does not tell, and cannot be asked therefore.
    pub untold: Untold,
}

/// What a history does not tell. Our own tell all of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Untold {
    /// When things happened: there is only an order.
    pub times: bool,
    /// Which write a read returned, as values were written more than once. What is said of reads then is what is certain,
    /// whichever it was, so that each rate is the least there can be.
    pub writers: bool,
    /// Which writes made what a read returned, as texts were appended to others: only a search says whether that can be.
    pub answers: bool,
    /// When things happened, though clocks are said to be apart: what that would excuse is not known.
    pub clocks: bool,
    /// At which consistency level anything was asked.
    pub levels: bool,
    /// How many operations were left out, as they are none on a key's present value.
    pub operations: u64,
}

impl Settings {
    /// Everything the model has, with up to ten million steps per key.
    #[must_use]
    pub fn new(model: Model) -> Self {
        Self {
            model,
            only: None,
            budget: 10_000_000,
            seed: 1,
            listed_max: ANOMALIES_LISTED_MAX,
            untold: Untold::default(),
        }
    }

    /// Whether this metric is wanted. That a key is not linearizable is no anomaly where siblings are, unless it is asked
    /// for by name.
    #[must_use]
    pub fn wants(&self, metric: Metric) -> bool {
        let by_model = metric != Metric::Linearizability || self.model != Model::Siblings;
        self.can_tell(metric) && self.only.as_ref().map_or(by_model, |only| only.contains(&metric))
    }

    /// Whether the model has this metric, and the history tells what it needs.
    fn can_tell(&self, metric: Metric) -> bool {
        let is_of_model = match self.model {
            Model::Siblings => true,
            Model::Register => !metric.is_of_siblings(),
            Model::Set | Model::List => metric.is_of_collections(),
        };
        is_of_model
            && !(self.untold.times && metric.needs_times())
            && !(self.untold.writers && metric.needs_writers())
            && !(self.untold.answers && metric != Metric::Linearizability)
    }
}

/// Everything a check found.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// How values were taken to come about.
    pub model: Model,
    /// All operations.
    pub operations: u64,
    /// Answered reads.
    pub reads: u64,
    /// Writes that were not refused.
    pub writes: u64,
    /// Operations of unknown outcome; a read among them counts nowhere else.
    pub unknown: u64,
    /// Operations refused.
    pub refused: u64,
    /// Keys.
    pub keys: u64,
    /// Sessions.
    pub sessions: u64,
    /// From the run's start to the last moment in the history, in milliseconds.
    pub duration_ms: f64,
    /// What the history does not tell.
    pub untold: Untold,
    /// How the file was understood, if another tool wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interpretation: Option<Interpretation>,
    /// The reads, by level.
    pub levels: Vec<LevelReport>,
    /// For how long acknowledged writes were missed.
    pub windows: Option<Windows>,
    /// Acknowledged writes that no read after the end of all writing to their key knows, among those of keys that were read
    /// then, the last two times to the same effect.
    pub lost: Option<crate::metrics::Rate>,
    /// What became of the elements of sets and lists.
    pub elements: Option<Elements>,
    /// Keys as registers.
    pub registers: Registers,
    /// Whether causality was looked into: not with more than 4096 sessions.
    pub causality_checked: bool,
    /// What the check comes to.
    pub verdict: Verdict,
    /// What could not be told.
    pub undecided: Vec<Undecided>,
    /// What should not have come out so.
    pub anomalies: Anomalies,
}

impl Report {
    fn new(ledger: &Ledger, settings: &Settings) -> Self {
        let count = |of: fn(&crate::ledger::Entry) -> bool| {
            ledger.entries().iter().filter(|entry| of(entry)).count() as u64
        };
        let sessions: BTreeSet<u32> = ledger.entries().iter().map(|entry| entry.session).collect();
        Self {
            model: settings.model,
            operations: ledger.len() as u64,
            reads: count(|entry| entry.is_answered_read()),
            writes: count(|entry| entry.is_write() && !entry.is_refused()),
            unknown: count(|entry| entry.is_unknown()),
            refused: count(|entry| entry.is_refused()),
            keys: ledger.keys() as u64,
            sessions: sessions.len() as u64,
            duration_ms: millis(ledger.end()),
            untold: settings.untold,
            interpretation: None,
            levels: Vec::new(),
            windows: None,
            lost: None,
            elements: None,
            registers: Registers::default(),
            causality_checked: true,
            verdict: Verdict::default(),
            undecided: Vec::new(),
            anomalies: Anomalies::new(settings.listed_max),
        }
    }

    /// What was found of one level's reads.
    #[must_use]
    pub fn level(&self, level: Level) -> Option<&LevelReport> {
        self.levels.iter().find(|report| report.level == level)
    }
}

/// Checks a history.
#[must_use]
pub fn check(ledger: &Ledger, settings: &Settings) -> Report {
    run::run(ledger, settings, None)
}

#[cfg(test)]
mod tests;
