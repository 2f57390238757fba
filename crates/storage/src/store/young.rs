//! Owns which dots a tree's clock has learned lately, and from which cut on each counts. Refuses to know the time.

use crate::version::{Causal, Dot};
use chinwag_merkle::{CUT_MILLIS, Cut};

/// The dots of each stretch between two cuts, with the time at which it begins. They are a few runs, however much is written.
#[derive(Debug, Default)]
pub(super) struct Young(Vec<(u64, Causal)>);

impl Young {
    pub(super) fn note(&mut self, written_at: u64, (first, last): (Dot, u64)) {
        let begins = written_at - written_at % CUT_MILLIS;
        let place = self.0.iter().rposition(|it| it.0 == begins).unwrap_or_else(|| {
            self.0.push((begins, Causal::EMPTY));
            self.0.len() - 1
        });
        self.0[place].1.insert_run(first.actor, first.seq, last);
    }

    /// The dots that do not count at a cut.
    pub(super) fn at(&self, cut: Cut) -> Causal {
        let mut young = Causal::EMPTY;
        for (_, dots) in self.0.iter().filter(|it| !cut.counts(it.0)) {
            young.unite(dots);
        }
        young
    }

    /// A time that counts at the same cuts as the youngest dot; 0 if there is none.
    pub(super) fn latest(&self) -> u64 {
        self.0.iter().map(|it| it.0).max().unwrap_or(0)
    }

    pub(super) fn forget(&mut self, is_settled: impl Fn(u64) -> bool) {
        self.0.retain(|it| !is_settled(it.0));
    }
}
