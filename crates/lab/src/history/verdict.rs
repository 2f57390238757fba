//! The properties of a history that `expect`, `goal` and `history` name, and the checker's verdict on each.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_history::check::{Anomaly, CheckMetric, CheckSettings, UndecidedReason, check};
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{DataModel, History, Operation, OperationKind};
use chinwag_history::metrics::StalenessChecker;

use super::{LabHistory, RecordedRequest, is_rejected};
use crate::text::{quote, table};

/// A property of a whole history. `Stale` holds if the checker finds an anomaly, and the others if it finds none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HistoryProperty(CheckMetric);

/// A property or its negation.
#[derive(Debug)]
pub(crate) struct HistoryCondition {
    pub(crate) property: HistoryProperty,
    pub(crate) is_negated: bool,
    pub(crate) filter: RequestFilter,
}

/// Selects the requests of one client, for one key, or both. An empty filter selects all requests.
#[derive(Debug, Default)]
pub(crate) struct RequestFilter {
    pub(crate) client: Option<String>,
    pub(crate) key: Option<String>,
}

impl RequestFilter {
    pub(crate) const fn is_empty(&self) -> bool {
        self.client.is_none() && self.key.is_none()
    }

    pub(crate) fn selects(&self, client: &str, key: &str) -> bool {
        self.client.as_ref().is_none_or(|it| it == client) && self.key.as_ref().is_none_or(|it| it == key)
    }
}

/// The result of looking for one kind of anomaly.
pub(super) enum Verdict {
    /// The first anomaly.
    Anomaly(Anomaly),
    NoAnomaly,
    /// The checker has found no anomaly, but could not check everything, for this reason.
    Undecided(String),
}

impl HistoryProperty {
    pub(crate) const ALL: [Self; 7] = [
        Self(CheckMetric::Stale),
        Self(CheckMetric::Linearizability),
        Self(CheckMetric::ReadYourWrites),
        Self(CheckMetric::MonotonicReads),
        Self(CheckMetric::MonotonicWrites),
        Self(CheckMetric::WritesFollowReads),
        Self(CheckMetric::Causal),
    ];

    pub(crate) fn name(self) -> &'static str {
        if self.0 == CheckMetric::Linearizability { "linearizable" } else { self.0.name() }
    }

    pub(crate) fn find(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|property| property.name() == name)
    }

    /// Returns true if a violation cannot be attributed to the get of one client.
    pub(crate) fn spans_clients(self) -> bool {
        self.0 == CheckMetric::Linearizability
    }

    /// Returns true if a violation can involve several keys.
    fn spans_keys(self) -> bool {
        matches!(self.0, CheckMetric::MonotonicWrites | CheckMetric::WritesFollowReads | CheckMetric::Causal)
    }
}

impl Verdict {
    /// Describes the verdict in one line.
    pub(super) fn summary(&self, property: HistoryProperty) -> String {
        let name = property.name();
        let (violated, satisfied) = match property.0 {
            CheckMetric::Stale => ("a read was stale".to_owned(), "no read was stale".to_owned()),
            CheckMetric::Linearizability | CheckMetric::Causal => {
                (format!("the history is not {name}"), format!("the history is {name}"))
            }
            _ => (format!("{name} is violated"), format!("{name} holds")),
        };
        match self {
            Self::Anomaly(anomaly) => format!("{violated}: {}", anomaly.description),
            Self::NoAnomaly => satisfied,
            Self::Undecided(reason) => format!("`{name}` is undecided: {reason}"),
        }
    }
}

impl LabHistory {
    /// Returns whether `condition` is known to hold, and the verdict with the requests that prove it.
    pub(crate) fn evaluate(
        &self,
        &HistoryCondition { property, is_negated, ref filter }: &HistoryCondition,
    ) -> (bool, String) {
        let wants_anomaly = (property.0 == CheckMetric::Stale) != is_negated;
        let verdict = self.verdict(property, filter);
        let scope = if filter.is_empty() { "" } else { "among the selected requests, " };
        let summary = format!("{scope}{}", verdict.summary(property));
        match verdict {
            Verdict::Anomaly(mut anomaly) => {
                anomaly.operations.sort_unstable();
                let rows = anomaly.operations.iter().map(|&id| self.request(id)).map(RecordedRequest::row);
                (
                    wants_anomaly,
                    format!("{summary}\n{}{}", textwrap::indent(&table(rows), "  "), self.repetition_note()),
                )
            }
            Verdict::NoAnomaly => (!wants_anomaly, summary),
            Verdict::Undecided(_) => (false, summary),
        }
    }

    /// Returns whether each successful read was stale, by its id. The verdict is `None` if the checker cannot judge it.
    pub(crate) fn stale_reads(&self) -> BTreeMap<u64, Option<bool>> {
        let reads = self.requests.iter().filter(|request| request.operation.is_answered_read());
        let mut stale = BTreeMap::from_iter(reads.map(|read| (read.operation.id, None)));
        for (_, history) in self.by_model() {
            for (_, operations) in history.by_key() {
                let is_ambiguous = ambiguity(history.header.model, &operations).is_some();
                for verdict in StalenessChecker::new(&history.header.write_order(operations)).verdicts() {
                    stale.insert(
                        verdict.operation,
                        verdict.is_stale.filter(|&is_stale| is_stale || !is_ambiguous),
                    );
                }
            }
        }
        stale
    }

    pub(super) fn verdict(&self, property: HistoryProperty, filter: &RequestFilter) -> Verdict {
        let is_selected = |id: u64| filter.selects(&self.request(id).client, &self.request(id).operation.key);
        let is_selected_read =
            |operation: &Operation| operation.is_answered_read() && is_selected(operation.id);
        let mut histories = self.by_model();
        histories.retain(|(_, history)| history.operations.iter().any(Operation::is_answered_read));
        let written =
            histories.iter().filter(|(_, history)| history.operations.iter().any(Operation::is_write));
        let mut undecided = match written.count() {
            _ if !self.requests.iter().any(|request| is_selected_read(&request.operation)) => {
                Some("no get has succeeded".to_owned())
            }
            2.. if property.spans_keys() => Some("the keys have several data models".to_owned()),
            _ => None,
        };
        if let Some(keys) = self.unjudged_keys(|read| property.spans_keys() || is_selected_read(read)) {
            undecided = Some(format!("the checker cannot judge {keys}; see `help history`"));
        }
        histories.retain(|(_, history)| history.operations.iter().any(is_selected_read));
        for (_, history) in &histories {
            match find_anomaly(history, property.0, is_selected) {
                anomaly @ Verdict::Anomaly(_) => return anomaly,
                Verdict::NoAnomaly => undecided = undecided.or_else(|| find_ambiguity(history)),
                Verdict::Undecided(reason) => undecided = Some(reason),
            }
        }
        undecided.map_or(Verdict::NoAnomaly, Verdict::Undecided)
    }
}

/// Describes a key whose reads could have missed a write without showing it.
fn find_ambiguity(history: &History) -> Option<String> {
    history.by_key().into_iter().find_map(|(key, operations)| {
        let reason = ambiguity(history.header.model, &operations)?;
        Some(format!("a get of {} may hide a missed write, because {reason}", quote(key)))
    })
}

/// Returns the reason why the reads of a counter or a set could have missed a write without showing it.
fn ambiguity(model: DataModel, operations: &[&Operation]) -> Option<&'static str> {
    let mut puts = operations.iter().filter(|it| it.kind == OperationKind::Put && !is_rejected(it));
    let mut members = BTreeSet::new();
    match model {
        _ if !operations.iter().any(|it| it.is_answered_read()) => None,
        DataModel::Counter => {
            puts.any(|put| put.counter_value() <= Some(0)).then_some("its increments can cancel each other")
        }
        DataModel::Set => puts
            .any(|put| !members.insert(&put.value))
            .then_some("one of its members was added more than once"),
        _ => None,
    }
}

/// `is_selected` receives the id of the operation that shows an anomaly.
fn find_anomaly(history: &History, metric: CheckMetric, is_selected: impl Fn(u64) -> bool) -> Verdict {
    let mut settings = CheckSettings::new(history.header.model);
    settings.only = Some([metric].into());
    settings.listed_max = usize::MAX;
    // The descriptions would otherwise have fractions of a millisecond, which only encode the order of events.
    settings.missing.times = true;
    let report = check(&CompactHistory::from_history(history), &settings);
    let is_wanted = |anomaly: &Anomaly| anomaly.operations.first().copied().is_none_or(&is_selected);
    match (report.anomalies.listed.into_iter().find(is_wanted), report.undecided.first()) {
        (Some(anomaly), _) => Verdict::Anomaly(anomaly),
        (None, Some(UndecidedReason::MissingInformation(_))) => {
            Verdict::Undecided("a counter's total does not show which increments a get has read".to_owned())
        }
        (None, Some(reason)) => Verdict::Undecided(reason.to_string()),
        (None, None) => Verdict::NoAnomaly,
    }
}
