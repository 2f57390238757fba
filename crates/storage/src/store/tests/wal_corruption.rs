//! Tests with bit flips and torn tails in the WAL, after memtable flushes at different times. The store
//! opens, claims no version that it lost, and accepts all lost versions again.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::LazyLock;

use proptest::prelude::*;

use super::*;
use crate::engine::batch_end_offsets;

const KEYS: u32 = 9;
const WRITES: u32 = 60;
/// The number of zero bytes appended to a WAL segment, as a power loss may leave them.
const ZEROS: usize = 9000;

fn key_at(index: u32) -> StoreKey {
    StoreKey::new(BucketId::DEFAULT, u128::from(index % KEYS) << 120, format!("key-{}", index % KEYS))
}

/// An in-memory copy of a data directory's files, which is written out again for each fault.
#[derive(Debug, Clone)]
struct DirectoryImage(BTreeMap<PathBuf, Vec<u8>>);

impl DirectoryImage {
    fn of(directory: &TempDir) -> Self {
        fn walk(path: PathBuf) -> Vec<PathBuf> {
            if path.is_dir() {
                return std::fs::read_dir(path)
                    .unwrap()
                    .flat_map(|entry| walk(entry.unwrap().path()))
                    .collect();
            }
            vec![path]
        }
        let files = walk(directory.path().to_owned()).into_iter();
        Self(
            files
                .map(|file| {
                    let bytes = std::fs::read(&file).unwrap();
                    (file.strip_prefix(directory.path()).unwrap().to_owned(), bytes)
                })
                .collect(),
        )
    }

    fn restore(&self) -> TempDir {
        let directory = TempDir::new().unwrap();
        for (file, bytes) in &self.0 {
            let path = directory.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, bytes).unwrap();
        }
        directory
    }

    fn wal_segment(&mut self, number: u64) -> &mut Vec<u8> {
        self.0.entry(PathBuf::from(format!("log/{number}.log"))).or_default()
    }
}

/// The image of a store that was written batch by batch, and another replica that has all its versions.
struct WalFixture {
    /// The data directory. Its only WAL segment ends with `ZEROS` zero bytes.
    image: DirectoryImage,
    /// A copy of `image` that also has the sync log.
    with_sync_log: DirectoryImage,
    /// The number of that segment. `ends` has the offset at which each of its batches ends.
    file: u64,
    ends: Vec<usize>,
    other: Store,
}

/// The findings that a corrupt WAL causes without a sync log: the lost batches, and the metadata that they
/// may have held.
const FINDINGS: u64 = 2;

impl WalFixture {
    /// Builds the fixture, with a memtable flush after each number of writes in `flushes`.
    fn new(flushes: &[u32]) -> Self {
        let directory = TempDir::new().unwrap();
        let engine = Arc::new(DiskEngine::open(directory.path(), DiskOptions::default()).unwrap());
        let store = Store::open(engine.clone(), &options()).unwrap();
        let other = other_store(1);
        for index in 0..WRITES {
            let key = key_at(index);
            let seen = store.get(&key).unwrap().filter(|_| index % 4 > 0);
            let seen = seen.map_or_else(DotSet::default, |state| state.context().clone());
            let content = if index % 11 == 10 { Content::Tombstone } else { value("of some length") };
            let (writer, reader) = if index % 3 > 0 { (&store, &other) } else { (&other, &store) };
            let written = writer.put(&key, &seen, content, NOW_MS).unwrap();
            written.commit.wait().unwrap();
            reader.merge(&key, &written.state).unwrap().commit.wait().unwrap();
            if flushes.contains(&(index + 1)) {
                engine.flush();
            }
        }
        // The store is not closed, so the last batch is a write and no leaf digest is checkpointed.
        engine.close().unwrap();
        drop((store, engine));
        let mut image = DirectoryImage::of(&directory);
        let file = 1 + flushes.len() as u64;
        let ends = batch_end_offsets(image.wal_segment(file));
        let least = WRITES - flushes.last().unwrap_or(&0);
        assert!(ends.len() >= least as usize, "a batch each");
        let length = *ends.last().unwrap_or(&0);
        image.wal_segment(file).resize(length + ZEROS, 0);
        let with_sync_log = image.clone();
        // The first image has lost its sync log.
        image.0.retain(|file, _| !file.starts_with("sync"));
        Self { image, with_sync_log, file, ends, other }
    }

    /// The number of batches in the older segment after `split`.
    fn split_at(&self) -> usize {
        self.ends.len() / 2
    }

    /// Returns the image with its WAL split into two segments, as if the first had filled up.
    fn split(&self) -> DirectoryImage {
        let mut image = self.image.clone();
        let end = self.split_at().checked_sub(1).map_or(0, |last| self.ends[last]);
        let newest = image.wal_segment(self.file).split_off(end);
        image.wal_segment(self.file).resize(end + ZEROS, 0);
        *image.wal_segment(self.file + 1) = newest;
        image
    }

    /// Opens an image, checks its replica clocks, and repairs it from the other replica.
    fn check_recovery(&self, image: &DirectoryImage, label: &str) -> RecoveryOutcome {
        let directory = image.restore();
        let open = || {
            let engine = DiskEngine::open(directory.path(), DiskOptions::default());
            let engine = Arc::new(engine.unwrap_or_else(|error| panic!("{label}: {error}")));
            Store::open(engine, &options()).unwrap_or_else(|error| panic!("{label}: {error}"))
        };
        let store = open();
        let lost = self.check(&store, label);
        let corrupt_records = store.counters().corrupt_records;
        store.close().unwrap();
        drop(store);

        let store = open();
        assert_eq!(self.check(&store, label), lost, "{label}: a second start finds what the first one left");
        assert_eq!(store.counters().corrupt_records, 0, "{label}");
        let clock = all_groups().map(|group_id| store.clock(group_id)).collect();
        for index in 0..KEYS {
            let theirs = self.other.get(&key_at(index)).unwrap().unwrap();
            let merged =
                store.lock().merge(&key_at(index), &theirs, &self.other.clock(group_of(index))).unwrap();
            assert_eq!(merged.state.siblings(), theirs.siblings(), "{label}");
        }
        assert_eq!(store.mismatched_groups().unwrap(), []);
        RecoveryOutcome { lost, corrupt_records, clock }
    }

    /// Returns the number of lost versions. Asserts that no replica clock contains one: such a version would
    /// be rejected here and dropped on other replicas.
    fn check(&self, store: &Store, label: &str) -> usize {
        let mut lost = 0;
        for index in 0..KEYS {
            let ours = store.get(&key_at(index)).unwrap().unwrap_or_default();
            for theirs in self.other.get(&key_at(index)).unwrap().unwrap().siblings() {
                if !ours.has(theirs.dot) {
                    lost += 1;
                    let clock = store.clock(group_of(index));
                    assert!(!clock.contains(theirs.dot), "{label}: {:?} is lost and refused", theirs.dot);
                }
            }
        }
        lost
    }

    fn clock(&self) -> Vec<DotSet> {
        all_groups().map(|group_id| self.other.clock(group_id)).collect()
    }
}

/// The result of the first start after a fault.
struct RecoveryOutcome {
    /// The number of versions that were lost.
    lost: usize,
    corrupt_records: u64,
    /// The replica clock of each group before the repair.
    clock: Vec<DotSet>,
}

fn all_groups() -> impl Iterator<Item = ReplicaGroup> {
    (0..4).map(group)
}

fn group_of(index: u32) -> ReplicaGroup {
    group(u16::try_from((key_at(index).position >> 126) & 3).unwrap())
}

/// One fixture for each flush schedule: never, early, late, twice, and at the end.
static FIXTURES: LazyLock<Vec<WalFixture>> = LazyLock::new(|| {
    let flushes: [&[u32]; 5] = [&[], &[20], &[50], &[20, 40], &[WRITES]];
    flushes.into_iter().map(WalFixture::new).collect()
});

#[test]
fn intact_wal_loses_nothing() {
    for fixture in FIXTURES.iter() {
        for image in [&fixture.image, &fixture.split()] {
            let outcome = fixture.check_recovery(image, "nothing happened");
            assert_eq!((outcome.lost, outcome.corrupt_records), (0, 0));
            assert_eq!(outcome.clock, fixture.clock());
        }
    }
}

/// Each field of a WAL frame, with its offset from the frame's start.
const FIELD_OFFSETS: [(&str, usize); 9] = [
    ("length", 0),
    ("length, highest", 3),
    ("checksum", 4),
    ("number", 12),
    ("number, highest", 19),
    ("table", 20),
    ("key length", 21),
    ("record length", 25),
    ("key", 30),
];

#[test]
fn a_flipped_bit_anywhere_in_a_batch_is_survived() {
    for fixture in FIXTURES.iter().filter(|fixture| !fixture.ends.is_empty()) {
        let split = fixture.split_at();
        let batches = fixture.ends.len();
        for (turn, (field, offset)) in FIELD_OFFSETS.into_iter().enumerate() {
            // The first, a middle and the last batch of each segment.
            let batch = [0, split / 2, split - 1, split, (split + batches) / 2, batches - 1][turn % 6];
            let start = batch.checked_sub(1).map_or(0, |before| fixture.ends[before]);
            let mut image = fixture.split();
            let bit = [0x80, 0x01][turn % 2];
            let first_of_newest = fixture.ends[split - 1];
            match (start + offset).checked_sub(first_of_newest) {
                Some(at) => image.wal_segment(fixture.file + 1)[at] ^= bit,
                None => image.wal_segment(fixture.file)[start + offset] ^= bit,
            }
            let label = format!("{} batches, number {batch}, {field}, bit {bit:#x}", fixture.ends.len());
            let outcome = fixture.check_recovery(&image, &label);
            assert!(outcome.lost <= 2, "{label}: nearly all is kept, {} is lost", outcome.lost);
            let findings = if batch < batches - 1 { FINDINGS } else { 0 };
            assert_eq!(outcome.corrupt_records, findings, "{label}: a torn end is none");
        }
    }
}

/// A replica clock is the only proof of a delete whose tombstone was purged, so it must outlive a corrupt
/// batch.
#[test]
fn a_corrupt_batch_leaves_the_replica_clocks_as_they_were_before_it() {
    let fixture = &FIXTURES[1];
    for (batch, end) in fixture.ends.iter().enumerate().skip(1).step_by(5) {
        let label = format!("batch {batch}");
        let mut flipped = fixture.with_sync_log.clone();
        flipped.wal_segment(fixture.file)[end - 1] ^= 1;
        let mut earlier = fixture.image.clone();
        earlier.wal_segment(fixture.file).truncate(fixture.ends[batch - 1]);
        let clock = fixture.check_recovery(&flipped, &label).clock;
        assert_eq!(clock, fixture.check_recovery(&earlier, &label).clock, "{label}");
        assert!(clock.iter().any(|clock| !clock.is_empty()), "{label}");
    }
}

#[test]
fn a_flipped_bit_after_the_data_loses_nothing() {
    for fixture in FIXTURES.iter() {
        for file in [fixture.file, fixture.file + 1] {
            let mut image = fixture.split();
            let at = image.wal_segment(file).len() - 4000;
            image.wal_segment(file)[at] ^= 0x08;
            let outcome = fixture.check_recovery(&image, &format!("file {file}"));
            assert_eq!((outcome.lost, outcome.corrupt_records), (0, 0));
            assert_eq!(outcome.clock, fixture.clock());
        }
    }
}

#[test]
fn missing_segment_is_reported_unless_it_was_the_last() {
    let fixture = &FIXTURES[0];
    for (file, corrupt_records) in [(fixture.file, FINDINGS), (fixture.file + 1, 0)] {
        let mut image = fixture.split();
        image.0.remove(&PathBuf::from(format!("log/{file}.log")));
        let outcome = fixture.check_recovery(&image, &format!("without file {file}"));
        assert_eq!(outcome.corrupt_records, corrupt_records);
        assert!(outcome.clock != fixture.clock(), "nothing claims what is gone");
    }
    // A directory with neither a WAL nor SSTables counts as new. This fixture has SSTables.
    let fixture = &FIXTURES[1];
    let mut image = fixture.image.clone();
    image.0.retain(|file, _| !file.starts_with("log"));
    let outcome = fixture.check_recovery(&image, "without any");
    assert_eq!(outcome.corrupt_records, FINDINGS);
}

/// Unsynced data reaches the disk in any order. The synced writes, and their dots in the replica clocks,
/// survive.
#[test]
fn torn_tail_loses_only_the_unsynced_write() {
    const PARTS: usize = 4;
    let fixture = &FIXTURES[1];
    let synced = fixture.ends[fixture.ends.len() - 2];
    let end = *fixture.ends.last().unwrap();
    let torn = |lost: u32| {
        let mut image = fixture.image.clone();
        for (at, byte) in image.wal_segment(fixture.file)[synced..end].iter_mut().enumerate() {
            let part = at * PARTS / (end - synced);
            *byte = if lost >> part & 1 == 1 { 0 } else { *byte };
        }
        fixture.check_recovery(&image, &format!("without parts {lost:#b}"))
    };
    let without = torn((1 << PARTS) - 1);
    for lost in 1..(1 << PARTS) - 1 {
        let outcome = torn(lost);
        assert_eq!((outcome.lost, outcome.corrupt_records), (without.lost, 0));
        assert_eq!(outcome.clock, without.clock);
    }
    let unsynced = fixture.clock().iter().zip(&without.clock).filter(|(all, left)| all != left).count();
    assert_eq!((without.lost, unsynced), (1, 1), "one write");
}

/// After its replica clocks were reset, a store regains the dots of its stored versions by scanning the
/// records, and persists them.
#[test]
fn reset_clocks_are_rebuilt_and_stored_after_a_scan() {
    let fixture = &FIXTURES[0];
    let mut image = fixture.image.clone();
    image.wal_segment(fixture.file)[fixture.ends[20] + 20] ^= 1;
    let directory = image.restore();
    let engine = || Arc::new(DiskEngine::open(directory.path(), DiskOptions::default()).unwrap());
    let store = Store::open(engine(), &options()).unwrap();
    assert_eq!(store.counters().corrupt_records, FINDINGS);
    let clocks = |store: &Store| [0, 1, 2, 3].map(|partition| store.clock(group(partition)));
    let forgotten = clocks(&store);
    rebuild_all_leaves(&store);
    let learned = clocks(&store);
    assert_ne!(learned, forgotten);
    store.barrier().wait().unwrap();
    drop(store);
    assert_eq!(clocks(&Store::open(engine(), &options()).unwrap()), learned);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn arbitrary_wal_corruption_is_survived(
        pattern in 0..5usize,
        split: bool,
        faults in prop::collection::vec((0..2u64, 0..4u8, any::<prop::sample::Index>(), 0..300usize, any::<u8>()), 1..4),
    ) {
        let fixture = &FIXTURES[pattern];
        let mut image = if split { fixture.split() } else { fixture.image.clone() };
        for (file, kind, at, length, byte) in &faults {
            let bytes = image.wal_segment(fixture.file + if split { *file } else { 0 });
            let at = at.index(bytes.len().max(1));
            let until = (at + length).min(bytes.len());
            match kind {
                0 => bytes.truncate(at),
                1 => bytes.iter_mut().skip(at).take(1).for_each(|it| *it ^= byte),
                2 => bytes[at..until].fill(0),
                _ => bytes[at..until].fill(*byte),
            }
        }
        fixture.check_recovery(&image, &format!("pattern {pattern}, {faults:?}"));
    }
}
