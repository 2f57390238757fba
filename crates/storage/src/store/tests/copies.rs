//! Tests that a copy of a replica group costs the same for each key at any size, and that each step is bounded.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::*;
use crate::engine::{EngineInterceptor, EngineRead, InterceptedEngine, ReadKind};

const SIZES: [u64; 2] = if cfg!(feature = "long") { [1000, 100_000] } else { [500, 5000] };

/// Counts what a store asks of its engine.
#[derive(Debug, Default)]
struct EngineCounts {
    scans: AtomicUsize,
    written_bytes: AtomicUsize,
    largest_batch: AtomicUsize,
}

impl EngineInterceptor for EngineCounts {
    fn commit(&self, inner: &dyn Engine, batch: WriteBatch) -> Commit {
        let bytes = batch.changes().map(|(_, key, record)| key.len() + record.map_or(0, Bytes::len)).sum();
        self.written_bytes.fetch_add(bytes, Relaxed);
        self.largest_batch.fetch_max(batch.changes().count(), Relaxed);
        inner.commit(batch)
    }

    fn check_read(&self, _inner: &dyn Engine, read: EngineRead<&[u8]>) -> Result<(), ReadError> {
        self.scans.fetch_add(usize::from(matches!(read.kind(), ReadKind::Scan)), Relaxed);
        Ok(())
    }
}

/// A copy of the first replica group, whose keys were all overwritten once.
struct GroupCopy {
    sender: Store,
    directory: TestDirectory,
    receiver: Store,
    counts: Arc<EngineCounts>,
    exchange: StateExchange,
    after: Option<StoreKey>,
}

fn open_counted(directory: &TestDirectory, counts: &Arc<EngineCounts>) -> Store {
    let engine = InterceptedEngine { inner: directory.engine(), interceptor: counts.clone() };
    Store::open(Arc::new(engine), &options()).unwrap()
}

fn begin_exchange(sender: &Store, receiver: &Store) -> StateExchange {
    let snapshot = receiver.exchange_snapshot(group(0), Cutoff::NONE).unwrap();
    StateExchange::new(&snapshot, sender.clock(group(0)), DotSet::EMPTY)
}

impl GroupCopy {
    fn new(keys: u64) -> Self {
        let sender = other_store(1);
        for number in 0..keys {
            let position = u128::from(number.wrapping_mul(0x9e37_79b9_7f4a_7c15)) << 62;
            let key = StoreKey::new(BucketId::DEFAULT, position, "key");
            let first = put(&sender, &key, None, "first");
            put(&sender, &key, first.state.context(), "second");
        }
        let directory = TestDirectory::memory();
        let counts = Arc::default();
        let receiver = open_counted(&directory, &counts);
        Self {
            exchange: begin_exchange(&sender, &receiver),
            sender,
            directory,
            receiver,
            counts,
            after: None,
        }
    }

    /// Copies pages until the receiver has at least `keys` keys.
    fn advance_to(&mut self, keys: u64) {
        while self.receiver.len() < keys {
            let page = self.sender.states_of(group(0), self.after.as_ref(), 128).unwrap();
            let mut states = IncomingState::page(page.states);
            states.iter_mut().for_each(|incoming| incoming.encode(&options().tree_key));
            let mut rest = &states[..];
            while !rest.is_empty() {
                rest = &rest[self.exchange.merge_page(&self.receiver, rest, false).unwrap().len()..];
            }
            self.after = page.next;
        }
    }
}

#[test]
fn copy_reads_once_for_each_page_and_a_write_beside_it_stays_small() {
    let costs = SIZES.map(|keys| {
        let mut copy = GroupCopy::new(keys);
        copy.counts.scans.store(0, Relaxed);
        copy.advance_to(keys / 2);
        let [(key, state)] = &copy.receiver.scan(None, 1).unwrap().states[..] else { unreachable!() };
        let overwrite = put(&copy.sender, key, state.context(), "third");
        let before = copy.counts.written_bytes.load(Relaxed);
        copy.receiver.merge(key, &overwrite.state).unwrap();
        let written = copy.counts.written_bytes.load(Relaxed) - before;

        copy.advance_to(keys);
        assert!(copy.counts.scans.load(Relaxed) as u64 <= keys / 128 + 3, "{:?}", copy.counts);
        copy.exchange.finish(&copy.receiver, true).unwrap().wait().unwrap();
        assert_eq!(copy.receiver.root(group(0), Cutoff::NONE), copy.sender.root(group(0), Cutoff::NONE));
        assert_eq!(copy.receiver.mismatched_groups().unwrap(), []);
        written
    });
    assert!(costs[1] <= costs[0] * 3 / 2, "{costs:?}");
}

#[test]
fn interrupted_copy_recovers_its_dots_and_its_tree_in_bounded_steps() {
    let keys = SIZES[1];
    let mut copy = GroupCopy::new(keys);
    copy.advance_to(keys / 2);
    copy.receiver.checkpoint().unwrap();
    let (stored, fingerprint) = (copy.receiver.len(), copy.receiver.fingerprint());

    let restarted = open_counted(&copy.directory, &copy.counts);
    while restarted.rebuild_dirty_leaves(1).unwrap() {
        assert!(restarted.lock().leaves.rebuilt_keys() < 1024);
    }
    assert_eq!((restarted.len(), restarted.fingerprint()), (stored, fingerprint));
    assert_eq!(restarted.recovered_clock(group(0)), None);
    let (key, state) = restarted.scan(None, 300).unwrap().states.pop().unwrap();
    let dots = DotSet::from_iter([state.siblings()[0].dot]);
    assert_eq!(restarted.read_with_clock(&key, Some(&dots)).unwrap().2, dots);

    copy.exchange = begin_exchange(&copy.sender, &restarted);
    copy.receiver = restarted;
    copy.advance_to(keys);
    copy.exchange.finish(&copy.receiver, true).unwrap().wait().unwrap();
    assert_eq!(copy.receiver.recovered_clock(group(0)), Some(copy.sender.clock(group(0))));

    copy.counts.largest_batch.store(0, Relaxed);
    copy.receiver.close().unwrap();
    assert!(copy.counts.largest_batch.load(Relaxed) <= 3 * 128, "{:?}", copy.counts);
    assert!(!open_counted(&copy.directory, &copy.counts).has_dirty_leaves());
}

#[test]
fn dots_enter_the_clock_although_a_lost_sender_has_left_gaps_between_them() {
    let mut copy = GroupCopy::new(SIZES[0]);
    copy.advance_to(SIZES[0] / 2);
    let survivor = &copy.receiver;
    assert_eq!(survivor.recovered_clock(group(0)), None);

    let replacement = other_store(2);
    let mut exchanges = [begin_exchange(&replacement, survivor), begin_exchange(survivor, &replacement)];
    let states = survivor.scan(None, usize::MAX).unwrap().states;
    for (key, state) in &states {
        exchanges[1].merge_state(&replacement, key.clone(), state).unwrap();
    }
    let dots = DotSet::from_iter(states.iter().map(|(_, state)| state.siblings()[0].dot));
    for (exchange, store) in exchanges.into_iter().zip([survivor, &replacement]) {
        exchange.finish(store, true).unwrap().wait().unwrap();
        assert_eq!(store.recovered_clock(group(0)).as_ref(), Some(&dots));
    }
}

#[test]
fn exchange_transfers_both_values_of_a_reused_dot_although_it_omits_them() {
    // Two copies of one data directory have written different values under the same dot.
    let stores = ["the value of the original", "the value of the copy"].map(|text| {
        let store = memory_store();
        put(&store, &key("k"), None, text);
        store
    });
    let [one, other] = &stores;
    let mut exchange = begin_exchange(one, other);
    exchange.merge_state(other, key("k"), &one.get(&key("k")).unwrap().unwrap()).unwrap();
    assert_eq!(exchange.check_complete(other), Err(StateExchangeError::OmittedValue));
    assert!(exchange.seen_by_peer().is_empty());
    let (_, response) = exchange.next_response(other, 1).unwrap().unwrap().states.remove(0);
    let merged = one.merge(&key("k"), &response).unwrap().state;

    let mut exchange = begin_exchange(one, other);
    exchange.merge_state(other, key("k"), &merged).unwrap();
    assert_eq!((exchange.check_complete(other), stored(other, &key("k")).len()), (Ok(()), 2));
}
