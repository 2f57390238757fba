//! Compares the checker with the reference implementation on one small history.

use std::collections::{BTreeMap, BTreeSet};

use super::definitions::{OracleEvidence, ReferenceChecker};
use crate::check::{CheckMetric, CheckReport, CheckSettings, check};
use crate::compact::CompactHistory;
use crate::history::{DataModel, History, Operation};
use crate::metrics::{KStaleness, ReadVerdict, VisibilitySamples, millis};
use crate::statistics::{Rate, supports_quantile};

/// Returns, for each metric, whether the checker and the reference implementation agree on the history.
pub(super) fn compare(history: &History, model: DataModel) -> BTreeMap<CheckMetric, bool> {
    let report = check(&CompactHistory::from_history(history), &CheckSettings::new(model));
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
        (CheckMetric::KtStaleness, kt_agrees(&report, &reference, &reads)),
        (CheckMetric::BaselineStale, {
            let stale = reads.iter().filter(|read| reference.is_stale_by_baseline(read)).count();
            level_rate_equals(
                &report,
                |level| level.baseline_stale.as_ref().map(|it| it.rate),
                stale,
                reads.len(),
            )
        }),
        (CheckMetric::Window, windows_agree(&report, &reference, &history.operations)),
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
    let count = |of: fn(&ReadVerdict) -> bool| verdicts.iter().filter(|verdict| of(verdict)).count();
    let counts = [
        count(|it| it.acknowledged.missing > 0),
        count(|it| it.observed.missing > 0),
        count(|it| it.acknowledged.missed_all_newest),
        count(|it| it.observed.missed_all_newest),
    ];
    let Some(level) = report.levels.first() else { return verdicts.is_empty() };
    let rates = [&level.stale, &level.stale_observed, &level.stale_lenient, &level.stale_lenient_observed];
    let found = rates.into_iter().flatten().map(|it| it.rate.count);
    found.eq(counts.map(|count| count as u64))
}

fn k_staleness_agrees(report: &CheckReport, verdicts: &[ReadVerdict]) -> bool {
    let of = |number: fn(&ReadVerdict) -> u64| {
        let mut counts: BTreeMap<u64, u64> = BTreeMap::new();
        for verdict in verdicts {
            *counts.entry(number(verdict)).or_default() += 1;
        }
        KStaleness::from_histogram(&counts)
    };
    let Some(level) = report.levels.first() else { return verdicts.is_empty() };
    let expected = [
        of(|it| it.acknowledged.missing),
        of(|it| it.observed.missing),
        of(|it| it.acknowledged.chain),
        of(|it| it.observed.chain),
    ];
    let found = [&level.k_staleness, &level.k_staleness_observed, &level.chain, &level.chain_observed];
    found.into_iter().flatten().eq(&expected)
}

fn ages_agree(report: &CheckReport, verdicts: &[ReadVerdict]) -> bool {
    let of = |age: fn(&ReadVerdict) -> Option<u64>| {
        let ages: Vec<u64> = verdicts.iter().filter_map(age).collect();
        (ages.len() as u64, ages.iter().max().map(|&age| millis(age)))
    };
    let Some(level) = report.levels.first() else { return verdicts.is_empty() };
    let expected = [of(|it| it.acknowledged.age_ns), of(|it| it.observed.age_ns)];
    [&level.age, &level.age_observed].into_iter().zip(expected).all(|(found, (n, max_ms))| {
        // The checker's histogram keeps three significant digits.
        let is_close = |(found, exact): (f64, f64)| (found - exact).abs() <= exact / 1000.0;
        found.as_ref().is_some_and(|found| found.n == n && found.max_ms.zip(max_ms).map_or(n == 0, is_close))
    })
}

fn visibility_agrees(report: &CheckReport, verdicts: &[ReadVerdict]) -> bool {
    let Some(level) = report.levels.first() else { return verdicts.is_empty() };
    let [uncontended, contended] = [false, true].map(|contended| {
        let mut samples = VisibilitySamples::default();
        for read in verdicts.iter().filter(|read| read.contended == contended) {
            if let Some(t) = read.since_write_ns {
                samples.add(read.sent_ns, u64::MAX, t, read.acknowledged.missing == 0);
            }
        }
        samples.curve().bins
    });
    level
        .visibility
        .as_ref()
        .is_some_and(|found| found.uncontended.bins == uncontended && found.contended.bins == contended)
}

fn kt_agrees(report: &CheckReport, reference: &ReferenceChecker<'_>, reads: &[&Operation]) -> bool {
    let Some(level) = report.levels.first() else { return reads.is_empty() };
    let cells = level.kt.iter().flatten();
    // The cells for t = 0 count every read that follows k writes.
    let at_once: BTreeMap<usize, Rate> =
        cells.filter(|cell| cell.t_ms == 0.0).map(|cell| (cell.k, cell.missed.rate)).collect();
    (1..=5).all(|k| {
        let of_k: Vec<bool> = reads
            .iter()
            .filter_map(|read| reference.misses_last(read, k))
            .map(|(_, missed)| missed)
            .collect();
        let missed = of_k.iter().filter(|missed| **missed).count() as u64;
        let found = at_once.get(&k).map_or((0, 0), |rate| (rate.count, rate.n));
        found == (missed, of_k.len() as u64)
    })
}

fn windows_agree(report: &CheckReport, reference: &ReferenceChecker<'_>, operations: &[Operation]) -> bool {
    let writes = operations.iter().filter(|op| reference.is_acknowledged(op));
    let mut windows: Vec<(u64, bool)> = writes.clone().map(|write| reference.window(write)).collect();
    windows.sort_unstable();
    let Some(found) = &report.windows else { return false };
    let censored = windows.iter().filter(|(_, censored)| *censored).count() as u64;
    let longest = writes.map(|write| reference.missed_for_ns(write)).max().map_or(0.0, millis);
    // The Kaplan-Meier product over the writes at risk at each length.
    let closed_by = |share: f64| {
        let survival = |until: u64| -> f64 {
            let ends = windows.iter().filter(|(length, censored)| !censored && *length <= until);
            let lengths: BTreeSet<u64> = ends.map(|(length, _)| *length).collect();
            let factor = |length: &u64| {
                let at_risk = windows.iter().filter(|(other, _)| other >= length).count() as f64;
                let ended = windows.iter().filter(|window| **window == (*length, false)).count() as f64;
                1.0 - ended / at_risk
            };
            lengths.iter().map(factor).product()
        };
        let ends = windows.iter().filter(|(_, censored)| !censored).map(|(length, _)| *length);
        ends.into_iter().find(|&length| 1.0 - survival(length) >= share - 1e-12).map(millis)
    };
    (found.writes, found.censored) == (windows.len() as u64, censored)
        && found.longest_ms == longest
        && found.closed.iter().all(|closed| {
            closed.after_ms
                == closed_by(closed.share)
                    .filter(|_| supports_quantile(found.writes - found.censored, closed.share))
        })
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
        let rate = |level: &crate::check::LevelReport| level.guarantees.get(&metric).map(|it| it.rate);
        (metric, level_rate_equals(report, rate, count, violated.len()))
    };
    violations.into_iter().map(agrees).collect()
}
