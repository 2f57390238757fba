//! Owns which dots a tree's clock has learned lately, and from which cut on each counts. Refuses to know the time.

use crate::version::{Causal, Dot};
use chinwag_merkle::{Cut, down_to_cut};

/// The dots of each stretch between two cuts, with the time at which it begins. They are a few runs, however much is written.
#[derive(Debug, Default)]
pub(super) struct Young {
    /// That which nearly all writes are of.
    last: (u64, Causal),
    earlier: Vec<(u64, Causal)>,
}

impl Young {
    pub(super) fn note(&mut self, written_at: u64, (first, last): (Dot, u64)) {
        self.stretch(down_to_cut(written_at)).insert_run(first.actor, first.seq, last);
    }

    /// The dots that do not count at a cut.
    pub(super) fn at(&self, cut: Cut) -> Causal {
        let mut young = Causal::EMPTY;
        for (_, dots) in self.earlier.iter().chain([&self.last]).filter(|it| !cut.counts(it.0)) {
            young.unite(dots);
        }
        young
    }

    /// A time that counts at the same cuts as the youngest dot; 0 if there is none.
    pub(super) const fn latest(&self) -> u64 {
        self.last.0
    }

    pub(super) fn forget(&mut self, is_settled: impl Fn(u64) -> bool) {
        self.earlier.retain(|it| !is_settled(it.0));
        if is_settled(self.last.0) {
            self.last = Default::default();
        }
    }

    fn stretch(&mut self, begins: u64) -> &mut Causal {
        if begins > self.last.0 {
            self.earlier.push(std::mem::replace(&mut self.last, (begins, Causal::EMPTY)));
        }
        if begins == self.last.0 {
            return &mut self.last.1;
        }
        let place = self.earlier.iter().rposition(|it| it.0 == begins).unwrap_or_else(|| {
            self.earlier.push((begins, Causal::EMPTY));
            self.earlier.len() - 1
        });
        &mut self.earlier[place].1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::Actor;
    use chinwag_merkle::CUT_MILLIS;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_cut_hides_the_dots_noted_for_it_or_later(times in prop::collection::vec(0..6 * CUT_MILLIS, 0..30), settled in 0..8_u64) {
            let (mut young, floor) = (Young::default(), settled * CUT_MILLIS);
            let dots = (1..).map(|seq| Dot::new(Actor(7), seq)).zip(times);
            dots.clone().for_each(|(dot, at)| young.note(at, (dot, dot.seq)));
            young.forget(|at| at < floor);
            for from in (0..8).map(|it| it * CUT_MILLIS) {
                let hidden = dots.clone().filter(|(_, at)| *at >= from.max(floor)).map(|(dot, _)| dot);
                prop_assert_eq!(young.at(Cut::at(from, 0)), hidden.collect::<Causal>());
            }
            let latest = dots.map(|(_, at)| at - at % CUT_MILLIS).filter(|at| *at >= floor).max();
            prop_assert_eq!(young.latest(), latest.unwrap_or(0));
        }
    }
}
