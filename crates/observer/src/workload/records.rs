//! The growing record set of a workload with inserts. Which records exist is known only when an operation is
//! sent, so a plan defers the choice of key until then.

use std::collections::BTreeSet;

use super::keys::WorkloadKeys;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use parking_lot::Mutex;

/// The key of a planned operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlannedKey {
    /// The key with this name.
    Named(String),
    /// One of the records that exist when the operation is sent. The number seeds the choice.
    Existing(u64),
    /// A new record, with the next free number at the time the operation is sent.
    New,
}

/// The records of one run. As in YCSB, a record exists once its insert and all earlier inserts have finished.
/// Failed inserts count too, because otherwise one failure would hide all later records.
#[derive(Debug)]
pub(crate) struct RecordSet(Mutex<RecordSetState>);

#[derive(Debug)]
struct RecordSetState {
    /// The records that exist.
    keys: WorkloadKeys,
    /// The number of the next record to insert.
    next: usize,
    /// The finished inserts that follow an unfinished one.
    finished: BTreeSet<usize>,
}

impl RecordSet {
    /// Creates a set with the records `keys`, expecting about `inserts` more.
    pub(super) fn new(mut keys: WorkloadKeys, inserts: u64) -> Self {
        keys.expect_inserts(inserts);
        Self(Mutex::new(RecordSetState { next: keys.count(), keys, finished: BTreeSet::new() }))
    }

    /// Resolves a planned key to a name. For an insert, also returns the new record's number, for
    /// [`finish_insert`](Self::finish_insert).
    pub(super) fn choose(&self, planned: PlannedKey) -> (String, Option<usize>) {
        match planned {
            PlannedKey::Named(key) => (key, None),
            PlannedKey::Existing(draw) => {
                (self.0.lock().keys.choose(&mut StdRng::seed_from_u64(draw)).to_owned(), None)
            }
            PlannedKey::New => {
                let mut state = self.0.lock();
                let number = state.next;
                state.next += 1;
                (state.keys.name(number), Some(number))
            }
        }
    }

    /// Records that the insert with this number has finished, whether or not it succeeded.
    pub(crate) fn finish_insert(&self, number: usize) {
        let mut state = self.0.lock();
        state.finished.insert(number);
        while state.finished.first() == Some(&state.keys.count()) {
            state.finished.pop_first();
            state.keys.grow();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::KeyDistribution;
    use super::*;

    fn records(distribution: KeyDistribution) -> RecordSet {
        RecordSet::new(WorkloadKeys::records("key", 10, distribution).unwrap(), 100)
    }

    /// Returns the numbers of the records chosen in a thousand draws.
    fn chosen(records: &RecordSet) -> BTreeSet<usize> {
        let number = |key: String| key.trim_start_matches("key").parse().unwrap();
        (0..1000).map(|draw| number(records.choose(PlannedKey::Existing(draw)).0)).collect()
    }

    #[test]
    fn record_is_chosen_only_after_all_earlier_inserts_finish() {
        for distribution in [KeyDistribution::Latest, KeyDistribution::Exponential, KeyDistribution::Zipfian]
        {
            let records = records(distribution);
            let inserts = [(); 3].map(|()| records.choose(PlannedKey::New));
            assert_eq!(inserts[2], ("key12".to_owned(), Some(12)));
            assert!(chosen(&records).last() < Some(&10), "{distribution:?}");
            records.finish_insert(11);
            assert!(chosen(&records).last() < Some(&10), "the one before it may not be there");
            records.finish_insert(10);
            assert_eq!(chosen(&records).last(), Some(&11), "{distribution:?}");
        }
    }

    #[test]
    fn other_distributions_ignore_inserted_records() {
        for distribution in [
            KeyDistribution::Uniform,
            KeyDistribution::Hotspot,
            KeyDistribution::Sequential,
            KeyDistribution::Zipf { theta: 0.99, seed: 1 },
        ] {
            let records = records(distribution);
            records.finish_insert(records.choose(PlannedKey::New).1.unwrap());
            assert!(chosen(&records).into_iter().eq(0..10), "{distribution:?}");
        }
    }
}
