//! Records that are inserted while others are asked for. Which ones are there is known only when an operation is sent, so a
//! plan leaves the choice until then.

use std::collections::BTreeSet;

use super::keys::Keys;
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
pub(crate) struct Records(Mutex<Growth>);

#[derive(Debug)]
struct Growth {
    /// Those that are there.
    keys: Keys,
    /// The number of the next new one.
    next: usize,
    /// Ended inserts that follow one which has not.
    ended: BTreeSet<usize>,
}

impl Records {
    /// The records `keys`, to which about `inserts` will come.
    pub(super) fn new(mut keys: Keys, inserts: u64) -> Self {
        keys.leave_room(inserts);
        Self(Mutex::new(Growth { next: keys.count(), keys, ended: BTreeSet::new() }))
    }

    /// The name of the key to ask for now, and of a new record its number, for [`end`](Self::end).
    pub(super) fn choose(&self, planned: PlannedKey) -> (String, Option<usize>) {
        match planned {
            PlannedKey::Named(key) => (key, None),
            PlannedKey::Existing(draw) => {
                (self.0.lock().keys.choose(&mut StdRng::seed_from_u64(draw)).to_owned(), None)
            }
            PlannedKey::New => {
                let mut growth = self.0.lock();
                let number = growth.next;
                growth.next += 1;
                (growth.keys.name(number), Some(number))
            }
        }
    }

    /// The insert of this number has ended, well or not.
    pub(crate) fn end(&self, number: usize) {
        let mut growth = self.0.lock();
        growth.ended.insert(number);
        while growth.ended.first() == Some(&growth.keys.count()) {
            growth.ended.pop_first();
            growth.keys.grow();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Spread;
    use super::*;

    fn records(spread: Spread) -> Records {
        Records::new(Keys::records("key", 10, spread).unwrap(), 100)
    }

    /// What is chosen in a thousand draws, by number.
    fn chosen(records: &Records) -> BTreeSet<usize> {
        let number = |key: String| key.trim_start_matches("key").parse().unwrap();
        (0..1000).map(|draw| number(records.choose(PlannedKey::Existing(draw)).0)).collect()
    }

    #[test]
    fn a_record_is_asked_for_once_its_insert_and_all_before_it_have_ended() {
        for spread in [Spread::Latest, Spread::Exponential, Spread::Zipfian] {
            let records = records(spread);
            let news = [(); 3].map(|()| records.choose(PlannedKey::New));
            assert_eq!(news[2], ("key12".to_owned(), Some(12)));
            assert!(chosen(&records).last() < Some(&10), "{spread:?}");
            records.end(11);
            assert!(chosen(&records).last() < Some(&10), "the one before it may not be there");
            records.end(10);
            assert_eq!(chosen(&records).last(), Some(&11), "{spread:?}");
        }
    }

    #[test]
    fn other_choosers_keep_to_the_first_records() {
        for spread in
            [Spread::Uniform, Spread::Hotspot, Spread::Sequential, Spread::Zipf { theta: 0.99, seed: 1 }]
        {
            let records = records(spread);
            records.end(records.choose(PlannedKey::New).1.unwrap());
            assert!(chosen(&records).into_iter().eq(0..10), "{spread:?}");
        }
    }
}
