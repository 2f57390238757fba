//! Tests of typed keys on three replicas. Each safety rule has a schedule that fails without the rule.

mod expiry;
mod properties;

use super::*;
use crate::engine::{ColumnFamily, WriteBatch};
use crate::version::{EntryName, StateDelta, TypedKey};
use Command::{Add, Delete, Expire, Increment, IncrementField, Remove, RemoveField, Set, SetField};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Command {
    Set(&'static str, Option<u64>),
    Increment(i64),
    Add(&'static str),
    Remove(&'static str),
    SetField(&'static str, &'static str),
    IncrementField(&'static str, i64),
    RemoveField(&'static str),
    Expire(Option<u64>),
    Delete,
}

impl Command {
    /// Applies the command, unless it would mix types.
    fn apply(self, key: &mut TypedKey) {
        let name = match self {
            Delete => return key.clear(),
            Expire(_) if !key.exists() => return,
            Expire(time_ms) => return key.set_expiry(time_ms),
            Set(text, time_ms) => {
                key.clear();
                key.set_expiry(time_ms);
                return key.insert(EntryName::String, text.into());
            }
            Increment(_) => EntryName::String,
            Add(member) | Remove(member) => EntryName::Member(member.into()),
            SetField(field, _) | IncrementField(field, _) | RemoveField(field) => {
                EntryName::Field(field.into())
            }
        };
        if key.iter().any(|(other, _)| std::mem::discriminant(other) != std::mem::discriminant(&name)) {
            return;
        }
        match self {
            Increment(amount) | IncrementField(_, amount) => key.increment(name, amount),
            Add(_) => key.insert(name, Bytes::new()),
            SetField(_, text) => key.insert(name, text.into()),
            _ => drop(key.remove(&name)),
        }
    }
}

/// Three replicas of one key.
struct Replicas {
    stores: [Store; 3],
    now_ms: u64,
    setback_ms: u64,
    /// The seed with which a store was last opened.
    seed: u64,
}

impl Replicas {
    /// Creates replicas that have all seen `commands`.
    fn after(commands: &[Command]) -> Self {
        let replicas = Self { stores: [1, 2, 3].map(other_store), now_ms: 1, setback_ms: 0, seed: 3 };
        for &command in commands {
            replicas.run(A, command);
        }
        replicas.converge();
        replicas
    }

    fn run(&self, replica: usize, command: Command) -> StorePutResult {
        let written = self.stores[replica].put_typed(&key("k"), self.now_ms, self.setback_ms, |key, _| {
            command.apply(key);
            Ok::<_, Infallible>(Bytes::new())
        });
        written.unwrap().unwrap()
    }

    fn state(&self, replica: usize) -> Arc<KeyState> {
        self.stores[replica].get(&key("k")).unwrap().unwrap_or_default()
    }

    fn deliver(&self, state: &KeyState, to: usize) {
        self.stores[to].merge(&key("k"), state).unwrap();
    }

    /// Has the effect of a complete anti-entropy exchange.
    fn exchange(&self, one: usize, other: usize) {
        let directions = [(one, other), (other, one)];
        let offers = directions.map(|(from, to)| (to, self.state(from), self.stores[from].clock(group(0))));
        for (to, state, clock) in offers {
            self.stores[to].lock().merge(&key("k"), &state, &clock).unwrap();
            merge_peer_clock(&self.stores[to], group(0), &clock);
        }
    }

    fn converge(&self) {
        for (one, other) in [(A, B), (B, C), (C, A), (A, B)] {
            self.exchange(one, other);
        }
    }

    fn purge(&self, replica: usize) {
        let store = &self.stores[replica];
        for (offset, peer) in (1..).zip(tombstone_gc::PEERS) {
            store.record_peer_clock(group(0), peer, &self.stores[(replica + offset) % 3].clock(group(0)));
        }
        store.purge(group(0), &tombstone_gc::PEERS, self.now_ms, |_| true).unwrap();
        for versions in store.expired_versions(group(0), &tombstone_gc::PEERS, 9, self.now_ms).unwrap().keys {
            if self.stores.iter().all(|peer| peer.confirms_expiry(&versions, self.now_ms).unwrap()) {
                store.reclaim_expired(&versions, &tombstone_gc::PEERS, self.now_ms, |_| true).unwrap();
            }
        }
    }

    /// Runs two rounds of exchanges and purges, because the first purge may only write a tombstone.
    fn converge_and_purge(&self) {
        for _ in 0..2 {
            self.converge();
            [A, B, C].into_iter().for_each(|replica| self.purge(replica));
        }
    }

    fn copy_disk(&self, replica: usize) -> Arc<MemoryEngine> {
        let mut batch = WriteBatch::default();
        for family in ColumnFamily::ALL {
            for (raw_key, record) in self.stores[replica].engine.scan(family, b"", None, usize::MAX).unwrap()
            {
                batch.put(family, raw_key, record);
            }
        }
        let copy = Arc::new(MemoryEngine::new());
        copy.commit(batch).wait().unwrap();
        copy
    }

    fn restart(&mut self, replica: usize, disk: Arc<MemoryEngine>) {
        self.seed += 1;
        self.stores[replica] = Store::open(disk, &StoreOptions { seed: self.seed, ..options() }).unwrap();
        rebuild_all_leaves(&self.stores[replica]);
    }

    /// Shuts a replica down cleanly and starts it again. Returns a copy of its disk from in between.
    fn restart_cleanly(&mut self, replica: usize) -> Arc<MemoryEngine> {
        self.stores[replica].lock().close_lineage();
        let copy = self.copy_disk(replica);
        self.restart(replica, self.copy_disk(replica));
        copy
    }

    fn fold(&self, replica: usize) {
        let peer_clocks = [1, 2].map(|offset| self.stores[(replica + offset) % 3].clock(group(0)));
        for key in self.stores[replica].confirm_lineage(group(0), &peer_clocks) {
            self.stores[replica].compact_typed(&key, self.now_ms).unwrap();
        }
    }

    fn stored_bytes(&self, replica: usize) -> usize {
        postcard::to_vec(&self.state(replica)).unwrap().len()
    }

    /// The value on one replica, as the name and the value of each entry without a separator.
    fn value(&self, replica: usize) -> Vec<String> {
        let key = TypedKey::at(&self.state(replica), self.now_ms);
        key.iter()
            .map(|(name, value)| format!("{}{}", name.bytes().escape_ascii(), value.escape_ascii()))
            .collect()
    }
}

/// Runs `before` on all replicas, and then each of `apart` at its time on one isolated replica. Returns the
/// merged value at the time 30.
fn merged(before: &[Command], apart: &[(u64, usize, Command)]) -> Vec<String> {
    let mut replicas = Replicas::after(before);
    for &(now_ms, replica, command) in apart {
        replicas.now_ms = now_ms;
        replicas.run(replica, command);
    }
    replicas.converge();
    replicas.now_ms = 30;
    replicas.value(C)
}

#[track_caller]
fn assert_needs(rule: SafetyRule, expected: &[&str], schedule: impl Fn() -> Vec<String>) {
    assert_eq!(schedule(), expected);
    assert_ne!(rule.with_disabled(schedule), expected, "nothing goes wrong without {rule:?}");
}

#[test]
fn an_add_wins_over_a_concurrent_removal() {
    assert_needs(SafetyRule::AddAlwaysWrites, &["x"], || {
        merged(&[Add("x")], &[(5, A, Add("x")), (6, B, Remove("x"))])
    });
}

#[test]
fn a_removal_observes_the_result_of_its_read() {
    assert_needs(SafetyRule::ReadBeforeTypedWrite, &[], || {
        let replicas = Replicas::after(&[]);
        let read = replicas.run(A, Add("x")).state;
        replicas.stores[B].merge_read(&key("k"), &read, &read).unwrap();
        replicas.run(B, Remove("x"));
        replicas.converge();
        replicas.value(C)
    });
}

#[test]
fn a_restored_coordinator_learns_of_a_purged_delete_from_its_read() {
    let mut replicas = Replicas::after(&[Set("100", None)]);
    let backup = replicas.copy_disk(A);
    replicas.run(B, Delete);
    replicas.converge();
    replicas.purge(B);
    replicas.restart(A, backup);
    let mut visible = KeyState::clone(&replicas.state(A));
    visible.merge(&replicas.stores[B].read(&key("k")).unwrap());
    replicas.stores[A].merge_read(&key("k"), &replicas.state(A), &visible).unwrap();
    replicas.run(A, Increment(1));
    assert_eq!(replicas.value(A), ["1"]);
}

#[test]
fn a_session_can_wait_for_a_removal() {
    assert_needs(SafetyRule::RemovalHasDot, &["y"], || {
        let replicas = Replicas::after(&[Add("x"), Add("y")]);
        let read = replicas.run(A, Remove("x")).state;
        let dependencies = read.siblings().iter().map(|sibling| sibling.dot).collect();
        let may_serve = replicas.stores[B].clock(group(0)).includes(&dependencies);
        replicas.value(if may_serve { B } else { A })
    });
}

#[test]
fn a_reset_discards_concurrent_increments() {
    assert_needs(SafetyRule::SubtotalNeedsBase, &["0"], || {
        merged(&[Increment(100)], &[(5, A, Increment(1)), (6, B, Set("0", None))])
    });
}

#[test]
fn concurrent_increments_count_once_each() {
    assert_needs(SafetyRule::ReplaceOwnSubtotalOnly, &["111"], || {
        merged(&[Increment(1)], &[(5, B, Increment(10)), (6, C, Increment(100))])
    });
}

#[test]
fn a_restored_node_does_not_continue_its_old_subtotal() {
    assert_needs(SafetyRule::ReplaceOwnSubtotalOnly, &["111"], || {
        let mut replicas = Replicas::after(&[Increment(1)]);
        let backup = replicas.copy_disk(A);
        replicas.deliver(&replicas.run(A, Increment(10)).state, B);
        replicas.restart(A, backup);
        replicas.run(A, Increment(100));
        replicas.converge();
        replicas.value(C)
    });
}

#[test]
fn a_change_of_expiry_does_not_undo_a_concurrent_delete() {
    assert_needs(SafetyRule::ExpiryWritesNoValue, &[], || {
        merged(&[Set("7", Some(50))], &[(5, A, Delete), (6, B, Expire(Some(90)))])
    });
}

/// The table in `docs/concepts/data-types.md`.
#[test]
fn concurrent_changes_merge_as_documented() {
    let cases: [(&[Command], _, _, &[&str]); 12] = [
        (&[], Set("a", None), Set("b", None), &["b"]),
        (&[], Set("a", None), Set("b", Some(10)), &[]),
        (&[Set("a", None)], Set("b", None), Delete, &["b"]),
        (&[], Increment(1), Increment(1), &["2"]),
        (&[], Set("5", None), Increment(1), &["6"]),
        (&[Set("100", None)], Delete, Increment(1), &[]),
        (&[Add("x")], Add("y"), Delete, &["y"]),
        (&[SetField("q", "1")], IncrementField("q", 1), IncrementField("q", 1), &["q3"]),
        (&[SetField("q", "1")], RemoveField("q"), IncrementField("q", 1), &[]),
        (&[], Set("a", None), Add("x"), &["x"]),
        (&[Add("x")], Expire(Some(40)), Expire(Some(10)), &["x"]),
        (&[Add("x")], Expire(Some(10)), Add("y"), &[]),
    ];
    for (before, earlier, later, expected) in cases {
        assert_eq!(merged(before, &[(5, A, earlier), (6, B, later)]), expected, "{earlier:?} and {later:?}");
    }
}

#[test]
fn an_expiry_applies_to_entries_from_a_clock_that_was_ahead() {
    assert_eq!(merged(&[], &[(20, A, Add("x")), (5, A, Expire(Some(10)))]), [""; 0]);
}

#[cfg(feature = "long")]
#[test]
fn the_size_of_a_counter_does_not_depend_on_its_increments() {
    let replicas = Replicas::after(&[Set("0", None)]);
    let [small, large] = [100, 99_900].map(|increments| {
        for index in 0..increments {
            replicas.run(index % 3, Increment(1));
        }
        replicas.converge();
        replicas.stored_bytes(A)
    });
    println!("{small} bytes after 100 increments, {large} bytes after 100,000");
    assert_eq!(replicas.value(A), ["100000"]);
    assert!(large <= 2 * small);
}

#[test]
fn clean_restarts_add_no_subtotals() {
    let mut replicas = Replicas::after(&[Increment(1)]);
    for _ in 0..60 {
        replicas.restart_cleanly(A);
        replicas.run(A, Increment(1));
        replicas.converge();
        replicas.fold(A);
        assert_eq!(replicas.state(A).subtotal_actors().count(), 1);
    }
    assert_eq!(replicas.value(A), ["61"]);
}

#[test]
fn a_directory_and_its_restored_copy_do_not_both_fold_a_subtotal() {
    for (rule, is_connected) in
        [(SafetyRule::FoldOnlyAsSoleSuccessor, true), (SafetyRule::AnnounceBeforeFold, false)]
    {
        assert_needs(rule, &["111"], || {
            let mut replicas = Replicas::after(&[Increment(1)]);
            let copy = replicas.restart_cleanly(A);
            replicas.run(A, Increment(10));
            if is_connected {
                replicas.converge();
            }
            replicas.fold(A);
            let hint = replicas.state(A);
            replicas.restart(A, copy);
            replicas.run(A, Increment(100));
            replicas.converge();
            replicas.fold(A);
            replicas.deliver(&hint, A);
            replicas.value(A)
        });
    }
}

#[test]
fn concurrent_overwrites_leave_no_losing_values() {
    let large = "x".repeat(10_000).leak();
    let mut replicas = Replicas::after(&[]);
    for field in ["a", "b", "c", "d", "e"] {
        replicas.run(A, SetField(field, large));
        replicas.now_ms += 1;
        replicas.run(B, SetField(field, "small"));
        replicas.converge();
        assert!(replicas.stored_bytes(C) < 2 * large.len(), "only the last conflict may remain");
    }
}

#[test]
fn a_delta_carries_all_elements_of_one_write() {
    let store = memory_store();
    let [before, after] = [0..200, 200..203].map(|members| {
        let written = store.put_typed(&key("k"), NOW_MS, 0, |key, _| {
            members.for_each(|member| key.insert(EntryName::Member(vec![member].into()), Bytes::new()));
            Ok::<_, Infallible>(Bytes::new())
        });
        written.unwrap().unwrap()
    });
    let delta: StateDelta = after.state.delta(after.dot).unwrap();
    assert!(postcard::to_vec(&delta).unwrap().len() < 200);
    assert_eq!(delta.reconstruct(&before.state).as_ref(), Some(&*after.state));
    assert_eq!(&store.clock(group(0)), after.state.context());
}

#[test]
fn backup_keeps_the_winner_and_the_expiry_of_writes_around_a_correction_without_any_future_time() {
    let mut replicas = Replicas::after(&[]);
    replicas.now_ms = 9000;
    replicas.run(A, SetField("field", "earlier"));
    replicas.run(A, Expire(Some(20_000)));
    (replicas.now_ms, replicas.setback_ms) = (2000, 8000);
    replicas.run(B, SetField("field", "later"));
    replicas.run(B, SetField("other", "value"));
    replicas.run(B, Expire(Some(20_000)));
    replicas.converge();
    let stored = replicas.state(C);
    let saved = stored.for_backup(3000);
    for state in [&*stored, &saved] {
        let value = TypedKey::at(state, 3000);
        assert_eq!(value.get(&EntryName::Field("field".into())).unwrap(), "later");
        assert_eq!((value.iter().len(), value.expires_at_ms()), (2, Some(20_000)));
    }
    assert!(saved.siblings().iter().all(|it| matches!(it.written, WrittenAt::Wall(..=3000))), "{saved:?}");
}
