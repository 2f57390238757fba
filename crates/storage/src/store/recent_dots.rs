//! The dots that a replica clock gained recently, each with the cutoff from which it counts in Merkle tree
//! comparisons.

use crate::version::{Dot, DotSet};
use chinwag_merkle::{Cutoff, round_down_to_cutoff};

/// Recent dots, grouped by the period between two consecutive cutoffs. Each period is stored with its start
/// time, and takes only a few runs regardless of the write rate.
#[derive(Debug, Default)]
pub(super) struct RecentDots {
    /// The newest period, which receives nearly all writes.
    newest: (u64, DotSet),
    earlier: Vec<(u64, DotSet)>,
}

impl RecentDots {
    /// Records that versions were written at a time. `runs` are their dots, and may be empty if the dots are scattered.
    pub(super) fn record(&mut self, written_at_ms: u64, runs: impl IntoIterator<Item = (Dot, u64)>) {
        let dots = self.period_mut(round_down_to_cutoff(written_at_ms));
        for (first, last) in runs {
            dots.insert_run(first.actor, first.seq, last);
        }
    }

    /// The dots that do not count at a cutoff.
    pub(super) fn at(&self, cutoff: Cutoff) -> DotSet {
        let mut excluded = DotSet::EMPTY;
        for (_, dots) in self.earlier.iter().chain([&self.newest]).filter(|period| !cutoff.includes(period.0))
        {
            excluded.union_with(dots);
        }
        excluded
    }

    /// A time that counts at the same cutoffs as the newest version; 0 if no version is recent.
    pub(super) const fn newest_ms(&self) -> u64 {
        self.newest.0
    }

    pub(super) fn prune(&mut self, is_before_window: impl Fn(u64) -> bool) {
        self.earlier.retain(|period| !is_before_window(period.0));
        if is_before_window(self.newest.0) {
            self.newest = Default::default();
        }
    }

    fn period_mut(&mut self, start_ms: u64) -> &mut DotSet {
        if start_ms > self.newest.0 {
            self.earlier.push(std::mem::replace(&mut self.newest, (start_ms, DotSet::EMPTY)));
        }
        if start_ms == self.newest.0 {
            return &mut self.newest.1;
        }
        let index = self.earlier.iter().rposition(|it| it.0 == start_ms).unwrap_or_else(|| {
            self.earlier.push((start_ms, DotSet::EMPTY));
            self.earlier.len() - 1
        });
        &mut self.earlier[index].1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::Actor;
    use chinwag_merkle::CUTOFF_PERIOD_MS;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn cutoff_excludes_the_dots_recorded_at_or_after_it(times in prop::collection::vec(0..6 * CUTOFF_PERIOD_MS, 0..30), settled in 0..8_u64) {
            let mut recent_dots = RecentDots::default();
            let floor = settled * CUTOFF_PERIOD_MS;
            let dots = (1..).map(|seq| Dot::new(Actor(7), seq)).zip(times);
            dots.clone().for_each(|(dot, at)| recent_dots.record(at, [(dot, dot.seq)]));
            recent_dots.prune(|at| at < floor);
            for from in (0..8).map(|it| it * CUTOFF_PERIOD_MS) {
                let hidden = dots.clone().filter(|(_, at)| *at >= from.max(floor)).map(|(dot, _)| dot);
                prop_assert_eq!(recent_dots.at(Cutoff::at(from, 0)), hidden.collect::<DotSet>());
            }
            let latest = dots.map(|(_, at)| at - at % CUTOFF_PERIOD_MS).filter(|at| *at >= floor).max();
            prop_assert_eq!(recent_dots.newest_ms(), latest.unwrap_or(0));
        }
    }
}
