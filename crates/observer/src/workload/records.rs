//! Records that are inserted while others are asked for. Which ones are there is known only when an operation is sent, so a
//! plan leaves the choice until then.

use std::collections::BTreeSet;

use super::keys::WorkloadKeys;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use parking_lot::Mutex;

/// The key of a planned operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlannedKey {
    /// This one.
    Named(String),
    /// One of the records that are there when the operation is sent; the number decides which.
    Existing(u64),
    /// A new record: the next one when the operation is sent.
    New,
}

/// The records of one run, as YCSB counts them: those before the first whose insert has not ended. What became of an insert
/// does not matter, or one that failed would hide all that follow.
#[derive(Debug)]
pub(crate) struct RecordSet(Mutex<RecordSetState>);

#[derive(Debug)]
struct RecordSetState {
    /// Those that are there.
    keys: WorkloadKeys,
    /// The number of the next new one.
    next: usize,
    /// Ended inserts that follow one which has not.
    finished: BTreeSet<usize>,
}

impl RecordSet {
    /// The records `keys`, to which about `inserts` will come.
    pub(super) fn new(mut keys: WorkloadKeys, inserts: u64) -> Self {
        keys.expect_inserts(inserts);
        Self(Mutex::new(RecordSetState { next: keys.count(), keys, finished: BTreeSet::new() }))
    }

    /// The name of the key to ask for now, and of a new record its number, for [`finish_insert`](Self::finish_insert).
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

    /// The insert of this number has ended, well or not.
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

    /// What is chosen in a thousand draws, by number.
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
