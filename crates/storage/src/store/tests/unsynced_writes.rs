//! Tests of the stops after which a store doubts that it has all its acknowledged writes.

use std::time::Duration;

use super::*;
use crate::engine::Durability::{self, Buffered, Fsync, Interval};
use crate::engine::{ColumnFamily, SimulatedDisk, WriteBatch};
use crate::format::metadata_key;

const SETTINGS: [Durability; 3] = [Fsync, Buffered, Interval(Duration::from_secs(60))];
const GROUP: ReplicaGroup = ReplicaGroup { partition: 0, class: 3 };

struct Machine {
    disk: SimulatedDisk,
    _directory: TempDir,
}

impl Machine {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { disk: SimulatedDisk::new(directory.path(), 1), _directory: directory }
    }

    fn start(&self, durability: Durability) -> Store {
        let (engine, workers) =
            self.disk.open(&DiskOptions { durability, ..DiskOptions::default() }).unwrap();
        tokio::spawn(workers);
        Store::open(engine, &options()).unwrap()
    }

    /// Starts a complete replica, which acknowledges a write.
    async fn run(&self, durability: Durability) -> Store {
        let store = self.start(durability);
        store.set_synced_epoch(&[(GROUP, Some(1))]).unwrap();
        store.barrier().await.unwrap();
        store.put(&key("a"), None, value("acknowledged"), 0).unwrap().commit.await.unwrap();
        store
    }
}

#[tokio::test(start_paused = true)]
async fn power_loss_without_a_trace_makes_only_a_store_without_fsync_incomplete() {
    for before in SETTINGS {
        for after in SETTINGS {
            let machine = Machine::new();
            machine.run(before).await;
            machine.disk.lose_all_unsynced().unwrap();
            let store = machine.start(after);
            let state = (store.get(&key("a")).unwrap().is_some(), store.synced_epoch(GROUP).is_some());
            assert_eq!(state, (before == Fsync, before == Fsync), "{before:?}, then {after:?}");
            assert!(!store.registers().is_damaged(GROUP));
            assert_eq!(store.counters().corrupt_records, 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn clean_shutdown_causes_no_doubt() {
    for durability in SETTINGS {
        let machine = Machine::new();
        // After a crash the sizes are estimates, and do not show the clean shutdown.
        machine.run(durability).await;
        machine.run(durability).await.close().unwrap();
        machine.disk.lose_all_unsynced().unwrap();
        assert_eq!(machine.start(durability).synced_epoch(GROUP), Some(1), "{durability:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn doubt_outlasts_a_clean_shutdown_and_an_earlier_proof_does_not_count() {
    let machine = Machine::new();
    machine.run(Fsync).await.close().unwrap();
    machine.run(Buffered).await;
    machine.start(Fsync).close().unwrap();
    assert_eq!(machine.start(Fsync).synced_epoch(GROUP), None);
}

#[tokio::test(start_paused = true)]
async fn directory_of_release_0_5_is_trusted_only_after_a_clean_shutdown() {
    for is_clean in [true, false] {
        let machine = Machine::new();
        let store = machine.run(Fsync).await;
        let mut batch = WriteBatch::default();
        batch.remove(ColumnFamily::Meta, metadata_key("own/synced-generation"));
        store.engine.commit(batch).await.unwrap();
        if is_clean {
            store.close().unwrap();
        }
        assert_eq!(machine.start(Fsync).synced_epoch(GROUP).is_some(), is_clean);
    }
}

#[tokio::test(start_paused = true)]
async fn sync_makes_earlier_writes_survive_a_power_loss() {
    let machine = Machine::new();
    machine.run(Buffered).await.sync().await.unwrap();
    machine.disk.lose_all_unsynced().unwrap();
    assert!(machine.start(Buffered).get(&key("a")).unwrap().is_some());
}
