//! The engine and the store on a simulated disk: every record is either right or reported as possibly lost.

use std::assert_matches;

use super::*;
use crate::engine::sstables::intact_blocks;
use crate::engine::{AdmissionError, Durability, EngineHealth, KeyRange, LossReport, WriteBatch};
use crate::{
    BucketId, Content, DotSet, RegisterBatch, RegisterKey, ReplicaGroup, Store, StoreKey, StoreOptions,
    TreeKey, VoteIntegrity, inspect,
};
use bytes::Bytes;
use chinwag_safety::SafetyRule;
use std::num::NonZeroUsize;
use tempfile::TempDir;

const DAMAGE: [CorruptionKind; 4] =
    [CorruptionKind::FlipBit, CorruptionKind::ZeroPage, CorruptionKind::Truncate, CorruptionKind::Delete];
const FILES: [FileKind; 4] = [FileKind::Wal, FileKind::SyncLog, FileKind::SsTable, FileKind::Manifest];

/// The acknowledged record of each key, or `None` after an acknowledged removal.
type Model = BTreeMap<(ColumnFamily, Bytes), Option<Bytes>>;

fn options() -> DiskOptions {
    DiskOptions {
        durability: Durability::Fsync,
        memtable_bytes: NonZeroUsize::new(24 << 10),
        ..DiskOptions::default()
    }
}

fn start(disk: &SimulatedDisk) -> Arc<dyn Engine> {
    let (engine, workers) = disk.open(&options()).unwrap();
    tokio::spawn(workers);
    engine
}

/// Overwrites and removes random keys of all column families, through several flushes and a compaction.
async fn fill(engine: &dyn Engine, rng: &mut StdRng, model: &mut Model, batches: usize) {
    for _ in 0..batches {
        let family = ColumnFamily::ALL[rng.random_range(0..ColumnFamily::ALL.len())];
        let key = Bytes::from(format!("note/own/{:02}", rng.random_range(0..40)));
        let record = rng.random_bool(0.9).then(|| Bytes::from_iter((0..300).map(|_| rng.random::<u8>())));
        let mut batch = WriteBatch::default();
        match &record {
            Some(record) => batch.put(family, &key, record.clone()),
            None => batch.remove(family, &key),
        }
        engine.commit(batch).await.unwrap();
        model.insert((family, key), record);
    }
}

/// Reads all of `model`, salvaging as needed. Panics if a record is wrong and not reported. Returns the
/// report.
fn verify(engine: &dyn Engine, model: &Model, label: &str) -> LossReport {
    let mut losses = engine.take_losses();
    for ((family, key), expected) in model {
        let found = engine.get(*family, key).or_else(|_corrupt| {
            engine.salvage()?;
            losses = engine.take_losses();
            engine.get(*family, key)
        });
        let found = found.unwrap_or_else(|error| panic!("{label}: {error}"));
        let is_rolled_back =
            losses.are_keys_rolled_back && matches!(family, ColumnFamily::Keys | ColumnFamily::Clocks);
        let is_reported = is_rolled_back || losses.ranges_of(*family).any(|range| range.contains(key));
        assert!(
            found == *expected || is_reported,
            "{label}: {family:?} {key:?} is silently wrong; {losses:?}"
        );
    }
    losses
}

#[tokio::test(start_paused = true)]
async fn any_single_fault_is_repaired_or_reported_and_never_costs_metadata() {
    let mut faults_with_loss = 0;
    for (seed, (damage, file)) in
        (0..64).zip(DAMAGE.iter().flat_map(|damage| FILES.map(|file| (*damage, file))).cycle())
    {
        let label = format!("seed {seed}, {damage:?} in {file:?}");
        let directory = TempDir::new().unwrap();
        let disk = SimulatedDisk::new(directory.path(), seed);
        let mut model = Model::new();
        let engine = start(&disk);
        fill(&*engine, &mut StdRng::seed_from_u64(seed), &mut model, 300).await;
        let is_clean_shutdown = seed / 16 % 2 == 0;
        if is_clean_shutdown {
            engine.close().unwrap();
        }
        disk.damage(damage, file, &CorruptedRecords::default()).unwrap().expect("there is such a file");

        let losses = verify(&*start(&disk), &model, &label);
        assert!(!losses.affects(ColumnFamily::Meta), "{label}");
        assert!(!losses.ranges_of(ColumnFamily::Registers).any(|range| *range == KeyRange::ALL), "{label}");
        assert!(!(is_clean_shutdown && losses.is_tail_uncertain), "{label}");
        if matches!(file, FileKind::SyncLog | FileKind::Manifest) {
            assert_eq!(losses.ranges, [], "{label}: the other copy is intact");
        }
        faults_with_loss += usize::from(!losses.ranges.is_empty());
    }
    assert!(faults_with_loss >= 24, "only {faults_with_loss} faults hit records");
}

#[tokio::test(start_paused = true)]
async fn a_power_loss_or_a_failed_write_loses_no_acknowledged_batch_and_is_not_called_corruption() {
    let mut uncertain_tails = 0;
    for seed in 0..24 {
        let directory = TempDir::new().unwrap();
        let disk = SimulatedDisk::new(directory.path(), seed);
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut model = Model::new();
        for fault in [Some(IoFault::SyncErrors), None, Some(IoFault::WriteErrors), None] {
            let engine = start(&disk);
            let losses = verify(&*engine, &model, &format!("seed {seed}"));
            assert_eq!(losses.corruptions, [""; 0], "seed {seed}");
            uncertain_tails += usize::from(losses.is_tail_uncertain);
            for ((family, key), expected) in &model {
                assert_eq!(engine.get(*family, key).unwrap(), *expected, "seed {seed}");
            }
            engine.forget_losses(&losses);
            fill(&*engine, rng, &mut model, 30).await;
            fault.inspect(|&fault| disk.inject(fault, 2 * STEP_LATENCY));
            for index in 0..20_u8 {
                let mut batch = WriteBatch::default();
                batch.put(ColumnFamily::Keys, [index], vec![index; 1000]);
                drop(engine.commit(batch));
            }
            sleep(STEP_LATENCY * rng.random_range(1..4)).await;
            // After an I/O error the process restarts without a reboot, and the power fails only later.
            if fault.is_some() {
                disk.kill()
            } else {
                disk.lose_power().unwrap()
            }
            sleep(POLL).await;
        }
    }
    assert!(uncertain_tails > 0, "no run stopped between a write and its sync");
}

const GROUP: ReplicaGroup = ReplicaGroup { partition: 0, class: 3 };

fn store_options() -> StoreOptions {
    StoreOptions { partitions: 1, cache_bytes: 0, ..StoreOptions::new(TreeKey::new([7; 16]), 1, 1) }
}

fn register(index: u32) -> RegisterKey {
    RegisterKey::new(GROUP, &StoreKey::new(BucketId(9), 0, format!("register {index:03}")))
}

/// A stopped disk whose one SSTable of data has keys, hints and 60 registers of one replica group.
fn store_with_all_families(directory: &TempDir) -> SimulatedDisk {
    let disk = SimulatedDisk::new(directory.path(), 1);
    let (engine, _workers) = disk.open(&DiskOptions::default()).unwrap();
    let store = Store::open(engine, &store_options()).unwrap();
    store.change_logs().end(BucketId::DEFAULT).unwrap();
    let mut votes = RegisterBatch::default();
    for index in 0..60 {
        let key = StoreKey::new(BucketId::DEFAULT, index.into(), format!("key {index}"));
        let written = store.put(&key, &DotSet::default(), Content::Value(vec![7; 200].into()), 0).unwrap();
        drop(store.store_hint(5, &key, &written.state, 0).unwrap());
        votes.set(&register(index), Some(&vec![7_u8; 300]));
        votes.record_change(
            &register(index),
            crate::RegisterPresence::Absent,
            crate::RegisterPresence::Present { expires_at_ms: None, value_bytes: 0 },
        );
    }
    drop(store.registers().commit(votes).unwrap());
    store.close().unwrap();
    // Opening flushes the WAL.
    drop(disk.open(&DiskOptions::default()).unwrap());
    disk.kill();
    disk
}

fn largest_sstable(disk: &SimulatedDisk) -> PathBuf {
    let files = fs::read_dir(disk.data().join("db/tables")).unwrap().map(|entry| entry.unwrap().path());
    files.max_by_key(|file| file.metadata().unwrap().len()).unwrap()
}

/// Opens the engine of [`store_with_all_families`] after corrupting the first block of keys.
fn open_with_corrupt_block(directory: &TempDir) -> (SimulatedDisk, Arc<dyn Engine>) {
    let disk = store_with_all_families(directory);
    let file = largest_sstable(&disk);
    let mut bytes = fs::read(&file).unwrap();
    let last_byte = intact_blocks(&bytes).next().unwrap().span.end - 1;
    bytes[last_byte] ^= 1;
    fs::write(&file, bytes).unwrap();
    let engine = start(&disk);
    (disk, engine)
}

#[tokio::test(start_paused = true)]
async fn store_opens_although_it_must_read_a_corrupt_block() {
    let opens = || {
        let directory = TempDir::new().unwrap();
        let (_disk, engine) = open_with_corrupt_block(&directory);
        Store::open(engine, &store_options()).is_ok()
    };
    assert!(opens());
    assert!(!SafetyRule::SalvageAtStartup.with_disabled(opens));
}

#[tokio::test(start_paused = true)]
async fn salvage_keeps_the_votes_in_intact_blocks() {
    let votes_after_salvage = || {
        let directory = TempDir::new().unwrap();
        let (_disk, engine) = open_with_corrupt_block(&directory);
        assert!(engine.scan(ColumnFamily::Keys, b"", None, usize::MAX).is_err());
        engine.salvage().unwrap();
        engine.take_losses();
        engine.scan(ColumnFamily::Registers, b"", None, usize::MAX).unwrap().len()
    };
    assert_eq!(votes_after_salvage(), 60);
    assert_eq!(SafetyRule::SalvageRegisters.with_disabled(votes_after_salvage), 0);
}

#[tokio::test(start_paused = true)]
async fn each_block_of_an_sstable_can_be_lost_and_costs_only_its_own_records() {
    let directory = TempDir::new().unwrap();
    let disk = store_with_all_families(&directory);
    disk.snapshot().unwrap();
    let file = largest_sstable(&disk);
    let intact = fs::read(&file).unwrap();
    let blocks: Vec<_> = intact_blocks(&intact).collect();
    assert!(blocks.len() > 10, "{} blocks", blocks.len());
    for (number, block) in blocks.iter().enumerate() {
        disk.roll_back().unwrap();
        let mut bytes = intact.clone();
        bytes[block.span.end - 1] ^= 1;
        fs::write(&file, bytes).unwrap();
        let is_in_block = |family: ColumnFamily, key: &[u8]| {
            block
                .entries
                .iter()
                .any(|entry| entry.key.user_key.split_first() == Some((&family.number(), key)))
        };

        let scratch = TempDir::new().unwrap();
        let checked =
            inspect(&DiskEngine::open_stopped(disk.data(), scratch.path()).unwrap(), |_| {}).unwrap();
        assert_eq!(checked.fault_count, 1, "block {number}: {:?}", checked.faults);

        let store = Store::open(start(&disk), &store_options()).unwrap();
        store.scrub_files(u64::MAX);
        while store.last_corruption().is_none() {
            sleep(POLL).await;
            drop(store.recover().unwrap());
        }
        while store.rebuild_index().unwrap() {}
        assert_eq!(store.identity().directory, checked.identity.unwrap().0, "block {number}");
        let lost: Vec<_> =
            (0..60).map(register).filter(|key| is_in_block(ColumnFamily::Registers, key.as_ref())).collect();
        let kept: Vec<_> = (0..60).map(register).filter(|key| !lost.contains(key)).collect();
        assert_eq!(intact_votes(&store), kept, "block {number}");
        assert_eq!(
            store.list(BucketId(9), b"", b"", 99, 0).unwrap().keys.len(),
            kept.len(),
            "block {number}"
        );
        let keys = store.scan(None, 99).unwrap().states.len();
        let lost_keys =
            block.entries.iter().filter(|entry| entry.key.user_key[0] == ColumnFamily::Keys.number()).count();
        assert_eq!(keys, 60 - lost_keys, "block {number}");
        assert_eq!(
            store.list(BucketId::DEFAULT, b"", b"", 99, 0).unwrap().keys.len(),
            keys,
            "block {number}"
        );
    }
}

/// The registers of [`GROUP`] in the pages that are intact. Panics if such a page skips a register.
fn intact_votes(store: &Store) -> Vec<RegisterKey> {
    let mut intact = Vec::new();
    let mut after: Option<Bytes> = None;
    loop {
        let (page, integrity) = store.registers().votes::<Vec<u8>>(GROUP, after.clone()).unwrap();
        if integrity == VoteIntegrity::Intact {
            let is_in_page = |key: &RegisterKey| {
                after.as_ref().is_none_or(|after| key.0 > after)
                    && page.next.as_ref().is_none_or(|last| key.0 <= last)
            };
            assert!(
                page.records.iter().map(|(key, _)| key.clone()).eq((0..60).map(register).filter(is_in_page))
            );
            intact.extend(page.records.into_iter().map(|(key, _)| key));
        }
        match page.next {
            Some(next) => after = Some(next),
            None => return intact,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn metadata_is_queued_while_the_disk_stalls() {
    let directory = TempDir::new().unwrap();
    let disk = SimulatedDisk::new(directory.path(), 1);
    let store = Store::open(start(&disk), &store_options()).unwrap();
    disk.inject(IoFault::Stall, Duration::from_secs(5));
    drop(store.put_metadata("first", b"1").unwrap());
    while store.admit().is_ok() {
        sleep(POLL).await;
    }
    // The error is sent to peers, so it must not contain the random name of the temporary directory.
    assert_eq!(store.admit(), Err(AdmissionError::Stalled { directory: Path::new("data").into() }));
    store.set_synced_epoch(&[(GROUP, Some(1))]).unwrap();
    store.put_metadata("second", b"2").unwrap().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn writes_beyond_the_allocated_space_wait_until_a_full_disk_has_space() {
    let directory = TempDir::new().unwrap();
    let disk = SimulatedDisk::new(directory.path(), 1);
    let engine = start(&disk);
    let put = |key: &str, bytes| {
        let mut batch = WriteBatch::default();
        batch.put(ColumnFamily::Meta, key, vec![0; bytes]);
        engine.commit(batch)
    };
    let stall_timeout = options().stall_timeout;
    disk.inject(IoFault::Full, 4 * stall_timeout);
    // This record fills the memtable, whose flush would need a new segment.
    timeout(stall_timeout, put("small", 100 << 10)).await.unwrap().unwrap();
    let mut large = std::pin::pin!(put("large", 3 << 20));
    for _ in 0..3 {
        timeout(stall_timeout, &mut large).await.unwrap_err();
        assert_matches!(engine.health(), EngineHealth::NoSpace { .. });
        assert_matches!(engine.admit(), Err(AdmissionError::NoSpace { .. }));
        assert!(engine.get(ColumnFamily::Meta, b"small").unwrap().is_some());
    }
    large.await.unwrap();
    put("later", 1).await.unwrap();
    assert_eq!(engine.admit(), Ok(()));

    disk.inject(IoFault::Full, stall_timeout);
    let abandoned = put("abandoned", 3 << 20);
    engine.close().unwrap_err();
    abandoned.await.unwrap_err();
    sleep(stall_timeout).await;
    assert!(start(&disk).get(ColumnFamily::Meta, b"large").unwrap().is_some());
}
