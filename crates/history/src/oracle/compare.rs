//! Compares the checker with the reference implementation on one small history.

use std::collections::{BTreeMap, BTreeSet};

use super::definitions::{OracleEvidence, ReferenceChecker};
use crate::check::{CheckMetric, CheckReport, CheckSettings, check};
use crate::compact::CompactHistory;
use crate::history::{DataModel, History, Operation};
use crate::metrics::{KStaleness, ReadVerdict, VisibilitySamples, millis};
use crate::statistics::Rate;

/// Returns, for each metric, whether the checker and the reference implementation agree on the history.
pub(super) fn compare(history: &History, model: DataModel) -> BTreeMap<CheckMetric, bool> {
    let mut compact = CompactHistory::from_history(history);
    compact.has_probes = true;
    let report =
        check(&compact, &CheckSettings { only: Some(CheckMetric::ALL.into()), ..CheckSettings::new(model) });
    let evidence = match model {
        DataModel::Siblings | DataModel::Set | DataModel::List | DataModel::Counter => {
            OracleEvidence::ReturnedOrCovered
        }
        DataModel::Register => OracleEvidence::RealTime,
    };
    let reference = ReferenceChecker::new(&history.operations, evidence);
    let reads: Vec<&Operation> = reference.reads().collect();
    let verdicts: Vec<ReadVerdict> = reads.iter().map(|read| reference.verdict(read)).collect();
    let mut agree = BTreeMap::from([
        (CheckMetric::Stale, stale_agrees(&report, &verdicts)),
        (CheckMetric::KStaleness, k_staleness_agrees(&report, &verdicts)),
        (CheckMetric::Age, ages_agree(&report, &verdicts)),
        (CheckMetric::TVisibility, visibility_agrees(&report, &verdicts)),
        (CheckMetric::BaselineStale, {
            let stale = reads.iter().filter(|read| reference.is_stale_by_baseline(read)).count();
            level_rate_equals(&report, |level| level.baseline_stale, stale, reads.len())
        }),
        (CheckMetric::LostUpdate, lost_updates_agree(&report, &reference, history)),
        (CheckMetric::UnwrittenValue, unwritten_values_agree(&report, &reference, &reads)),
        (CheckMetric::Siblings, siblings_agree(&report, &reads)),
    ]);
    agree.extend(guarantees_agree(&report, &reference, &reads));
    if model == DataModel::Siblings {
        let returned = ReferenceChecker::new(&history.operations, OracleEvidence::Returned);
        let count = |metric| report.anomalies.counts.get(&metric).copied().unwrap_or(0);
        let concurrent: u64 = reads.iter().map(|read| returned.false_siblings(read) as u64).sum();
        let dominated: u64 = reads.iter().map(|read| returned.silently_covered(read) as u64).sum();
        agree.insert(CheckMetric::FalseConcurrency, count(CheckMetric::FalseConcurrency) == concurrent);
        agree.insert(CheckMetric::FalseDominance, count(CheckMetric::FalseDominance) == dominated);
    }
    agree
}

/// Returns true if the selected rate of the history's only consistency level is `count` out of `n`.
fn level_rate_equals(
    report: &CheckReport,
    rate: impl Fn(&crate::check::LevelReport) -> Option<Rate>,
    count: usize,
    n: usize,
) -> bool {
    match report.levels.first().and_then(rate) {
        Some(found) => (found.count, found.n) == (count as u64, n as u64),
        None => n == 0,
    }
}

fn stale_agrees(report: &CheckReport, verdicts: &[ReadVerdict]) -> bool {
    level_rate_equals(
        report,
        |level| level.stale,
        verdicts.iter().filter(|it| it.missing > 0).count(),
        verdicts.len(),
    )
}

fn k_staleness_agrees(report: &CheckReport, verdicts: &[ReadVerdict]) -> bool {
    let Some(level) = report.levels.first() else { return verdicts.is_empty() };
    let mut counts: BTreeMap<u64, u64> = BTreeMap::new();
    for verdict in verdicts {
        *counts.entry(verdict.missing).or_default() += 1;
    }
    level.k_staleness == Some(KStaleness::from_histogram(&counts))
}

fn ages_agree(report: &CheckReport, verdicts: &[ReadVerdict]) -> bool {
    let Some(level) = report.levels.first() else { return verdicts.is_empty() };
    level.age.unwrap().max_ms == verdicts.iter().map(|read| read.age_ns.unwrap_or(0)).max().map(millis)
}

fn visibility_agrees(report: &CheckReport, verdicts: &[ReadVerdict]) -> bool {
    let Some(level) = report.levels.first() else { return verdicts.is_empty() };
    let mut samples = VisibilitySamples::default();
    verdicts.iter().for_each(|read| samples.add(read, u64::MAX));
    level.visibility.as_ref().is_some_and(|found| found.bins == samples.curve().bins)
}

fn lost_updates_agree(report: &CheckReport, reference: &ReferenceChecker<'_>, history: &History) -> bool {
    let keys: BTreeSet<&str> = history.operations.iter().map(|op| op.key.as_str()).collect();
    let quiescent: Vec<(usize, BTreeSet<u64>)> =
        keys.into_iter().filter_map(|key| reference.lost(key)).collect();
    let acknowledged: usize = quiescent.iter().map(|(acknowledged, _)| acknowledged).sum();
    let lost: BTreeSet<u64> = quiescent.into_iter().flat_map(|(_, lost)| lost).collect();
    let rate = report.lost.map(|rate| (rate.count, rate.n));
    rate == Some((lost.len() as u64, acknowledged as u64))
        && offending_operations(report, CheckMetric::LostUpdate) == lost
}

fn unwritten_values_agree(
    report: &CheckReport,
    reference: &ReferenceChecker<'_>,
    reads: &[&Operation],
) -> bool {
    let returned = reads.iter().filter(|read| reference.returns_unwritten(read));
    offending_operations(report, CheckMetric::UnwrittenValue) == returned.map(|read| read.id).collect()
}

/// Returns the id of the offending operation of each listed anomaly of a metric.
pub(super) fn offending_operations(report: &CheckReport, name: CheckMetric) -> BTreeSet<u64> {
    let of_name = report.anomalies.listed.iter().filter(|anomaly| anomaly.name == name);
    of_name.filter_map(|anomaly| anomaly.operations.first().copied()).collect()
}

fn siblings_agree(report: &CheckReport, reads: &[&Operation]) -> bool {
    let mut expected: Vec<u64> = Vec::new();
    for read in reads {
        let values = read.returned.iter().filter(|version| version.value.is_some()).count().min(16);
        expected.resize(expected.len().max(values + 1), 0);
        expected[values] += 1;
    }
    let Some(level) = report.levels.first() else { return reads.is_empty() };
    level.siblings.as_ref().is_some_and(|siblings| siblings.reads_by_count == expected)
}

fn guarantees_agree(
    report: &CheckReport,
    reference: &ReferenceChecker<'_>,
    reads: &[&Operation],
) -> Vec<(CheckMetric, bool)> {
    let violations: [(CheckMetric, Vec<bool>); 5] = [
        (
            CheckMetric::MonotonicReads,
            reads.iter().filter_map(|read| reference.violates_monotonic_reads(read)).collect(),
        ),
        (
            CheckMetric::ReadYourWrites,
            reads.iter().filter_map(|read| reference.violates_read_your_writes(read)).collect(),
        ),
        (
            CheckMetric::MonotonicWrites,
            reads.iter().map(|read| reference.violates_monotonic_writes(read)).collect(),
        ),
        (
            CheckMetric::WritesFollowReads,
            reads.iter().map(|read| reference.violates_writes_follow_reads(read)).collect(),
        ),
        (CheckMetric::Causal, reads.iter().map(|read| reference.violates_causality(read)).collect()),
    ];
    let agrees = |(metric, violated): (CheckMetric, Vec<bool>)| {
        let count = violated.iter().filter(|is_violated| **is_violated).count();
        let rate = |level: &crate::check::LevelReport| level.guarantees.get(&metric).copied();
        (metric, level_rate_equals(report, rate, count, violated.len()))
    };
    violations.into_iter().map(agrees).collect()
}
