//! The results of a soak run.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use chinwag_history::invariants::bounds_only_note;
use serde::{Deserialize, Serialize};

use super::single_run::FailingSeed;
use crate::experiment::SwarmCoverage;
use crate::registers::LinearizabilityResult;

/// The results of a soak run, or of one shard. The report is displayed as the totals and the verdict.
///
/// The report covers the seeds up to the lowest failing one. The seeds that ran beyond that one depend on
/// timing and on sharding, so they are excluded.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SoakReport {
    pub(crate) first_seed: u64,
    /// The finished seeds, by their distance from the first seed.
    pub(crate) records: BTreeMap<u64, SeedRecord>,
    /// True if the run was interrupted before its end.
    pub is_interrupted: bool,
}

/// The result of one seed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct SeedRecord {
    pub(crate) operations: usize,
    pub(crate) virtual_time: Duration,
    pub(crate) linearizability: Option<LinearizabilityResult>,
    pub(crate) bounds_only_counters: u64,
    pub(crate) coverage: Option<SwarmCoverage>,
    pub(crate) failure: Option<FailingSeed>,
}

impl SoakReport {
    /// Adds the results of another shard of the same soak run.
    pub(super) fn merge(&mut self, shard: Self) {
        self.records.extend(shard.records);
    }

    /// Returns the number of seeds that the report covers.
    #[must_use]
    pub fn seed_count(&self) -> usize {
        self.covered().count()
    }

    /// Returns the lowest failing seed, or `None` if no seed failed.
    #[must_use]
    pub fn failure(&self) -> Option<&FailingSeed> {
        self.records.values().find_map(|record| record.failure.as_ref())
    }

    /// Returns the linearizability checker's verdicts over all seeds, if the experiment has registers.
    #[must_use]
    pub fn linearizability(&self) -> Option<LinearizabilityResult> {
        self.covered().filter_map(|record| record.linearizability).reduce(|mut sum, result| {
            sum += result;
            sum
        })
    }

    fn covered(&self) -> impl Iterator<Item = &SeedRecord> {
        let passed = self.records.values().take_while(|record| record.failure.is_none()).count();
        self.records.values().take(passed + 1)
    }
}

impl fmt::Display for SoakReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let totals = format!(
            "{} seeds, {:.1} minutes of virtual time, {} operations (first seed {})",
            self.seed_count(),
            self.covered().map(|record| record.virtual_time).sum::<Duration>().as_secs_f64() / 60.0,
            self.covered().map(|record| record.operations).sum::<usize>(),
            self.first_seed,
        );
        if let Some(failure) = self.failure() {
            return write!(f, "{totals}; a seed failed\n{failure}");
        }
        let verdict = match (self.is_interrupted, self.seed_count()) {
            (true, 0) => "interrupted before any seed had finished",
            (true, _) => "interrupted, with no invariant violations so far",
            (false, _) => "no invariant violations",
        };
        let coverage = self.covered().filter_map(|record| record.coverage.clone()).reduce(|mut sum, more| {
            sum.merge(&more);
            sum
        });
        let mut details = self.linearizability().map(|result| format!("{result}\n")).unwrap_or_default();
        let bounds_only_counters = self.covered().map(|record| record.bounds_only_counters).sum();
        details.extend(bounds_only_note(bounds_only_counters).map(|note| format!("Note: {note}\n")));
        details.extend(coverage.map(|coverage| coverage.to_string()));
        write!(f, "{totals}; {verdict}\n{details}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_shards_count_the_seeds_up_to_the_lowest_failure() {
        let report = |offsets: &[u64]| {
            let record = |&offset: &u64| {
                let failure = [3, 6].contains(&offset).then(|| FailingSeed {
                    seed: offset,
                    violation: String::new(),
                    replay: format!("replay {offset}"),
                    violations: Vec::new(),
                });
                (offset, SeedRecord { operations: 10, failure, ..SeedRecord::default() })
            };
            SoakReport { records: offsets.iter().map(record).collect(), ..SoakReport::default() }
        };
        let mut merged = report(&[0, 2, 4, 6]);
        merged.merge(report(&[1, 3]));
        let text = merged.to_string();
        assert!(text.starts_with("4 seeds") && text.ends_with("replay 3\n"), "{text}");
        assert_eq!(text, report(&[0, 1, 2, 3]).to_string());
        assert_eq!(merged.failure().unwrap().seed, 3);
    }
}
