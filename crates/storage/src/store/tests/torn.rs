//! Bits that flip and ends that tear in the log, with the tables given what there was at different times: the store opens,
//! claims nothing that it lost, and takes it all back.

use super::*;
use crate::engine::ends_of_batches;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::LazyLock;

const KEYS: u32 = 9;
const WRITES: u32 = 60;
/// What a loss of power may leave behind the data.
const ZEROS: usize = 9000;

fn name(index: u32) -> StoreKey {
    StoreKey::new(BucketId::DEFAULT, u128::from(index % KEYS) << 120, format!("key-{}", index % KEYS))
}

/// A directory's files, to be written anew for each mishap.
#[derive(Debug, Clone)]
struct Image(BTreeMap<PathBuf, Vec<u8>>);

impl Image {
    fn of(directory: &TempDir) -> Self {
        fn walk(path: PathBuf) -> Vec<PathBuf> {
            if path.is_dir() {
                return std::fs::read_dir(path).unwrap().flat_map(|it| walk(it.unwrap().path())).collect();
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

    fn log(&mut self, number: u64) -> &mut Vec<u8> {
        self.0.entry(PathBuf::from(format!("log/{number}.log"))).or_default()
    }
}

/// A store that was written to, batch by batch, and another replica that holds all of it.
struct Scene {
    /// The only file of its log ends with a few zeros.
    image: Image,
    /// The number of that file, and where its batches end.
    file: u64,
    ends: Vec<usize>,
    other: Store,
}

/// The findings that a corrupt WAL causes without a sync log: the lost batches, and the metadata that they may have held.
const FINDINGS: u64 = 2;

impl Scene {
    /// Gives the tables what there is after so many writes.
    fn new(flushes: &[u32]) -> Self {
        let directory = TempDir::new().unwrap();
        let engine = Arc::new(DiskEngine::open(directory.path(), DiskOptions::default()).unwrap());
        let store = Store::open(engine.clone(), &options()).unwrap();
        let other = other_store(1);
        for index in 0..WRITES {
            let key = name(index);
            let seen = store.get(&key).unwrap().filter(|_| index % 4 > 0);
            let seen = seen.map_or_else(blind, |state| state.context().clone());
            let content = if index % 11 == 10 { Content::Tombstone } else { value("of some length") };
            let (writer, reader) = if index % 3 > 0 { (&store, &other) } else { (&other, &store) };
            let written = writer.put(&key, &seen, content, NOW).unwrap();
            written.commit.wait().unwrap();
            reader.merge(&key, &written.state).unwrap().commit.wait().unwrap();
            if flushes.contains(&(index + 1)) {
                engine.flush();
            }
        }
        // The store is not closed: the last batch is a write, and no sum is saved.
        engine.close().unwrap();
        drop((store, engine));
        let mut image = Image::of(&directory);
        let file = 1 + flushes.len() as u64;
        let ends = ends_of_batches(image.log(file));
        let least = WRITES - flushes.last().unwrap_or(&0);
        assert!(ends.len() >= least as usize, "a batch each");
        let length = *ends.last().unwrap_or(&0);
        image.log(file).resize(length + ZEROS, 0);
        // As in a directory of version 0.1.1. The tests of `SimulatedDisk` damage directories that have a sync log.
        image.0.retain(|file, _| !file.starts_with("sync"));
        Self { image, file, ends, other }
    }

    /// How many batches are in the older of two files, once the log is split.
    fn split_at(&self) -> usize {
        self.ends.len() / 2
    }

    /// With the log split in an older file and the newest, as if that had been full.
    fn split(&self) -> Image {
        let mut image = self.image.clone();
        let end = self.split_at().checked_sub(1).map_or(0, |last| self.ends[last]);
        let newest = image.log(self.file).split_off(end);
        image.log(self.file).resize(end + ZEROS, 0);
        *image.log(self.file + 1) = newest;
        image
    }

    /// Opens what an image holds, checks what it claims, and has it healed.
    fn survive(&self, image: &Image, about: &str) -> Survived {
        let directory = image.restore();
        let open = || {
            let engine = DiskEngine::open(directory.path(), DiskOptions::default());
            let engine = Arc::new(engine.unwrap_or_else(|error| panic!("{about}: {error}")));
            Store::open(engine, &options()).unwrap_or_else(|error| panic!("{about}: {error}"))
        };
        let store = open();
        let lost = self.check(&store, about);
        let bad_records = store.counters().bad_records;
        store.close().unwrap();
        drop(store);

        let store = open();
        assert_eq!(self.check(&store, about), lost, "{about}: a second start finds what the first one left");
        assert_eq!(store.counters().bad_records, 0, "{about}");
        let clock = all_trees().map(|tree| store.clock(tree)).collect();
        for index in 0..KEYS {
            let theirs = self.other.get(&name(index)).unwrap().unwrap();
            let merged =
                store.lock().merge(&name(index), &theirs, &self.other.clock(tree_of(index))).unwrap();
            assert_eq!(merged.state.siblings(), theirs.siblings(), "{about}");
        }
        assert_eq!(store.wrong_trees().unwrap(), []);
        Survived { lost, bad_records, clock }
    }

    /// No version that is missing may be covered: it would be refused here and dropped elsewhere.
    fn check(&self, store: &Store, about: &str) -> usize {
        let mut lost = 0;
        for index in 0..KEYS {
            let ours = store.get(&name(index)).unwrap().unwrap_or_default();
            for theirs in self.other.get(&name(index)).unwrap().unwrap().siblings() {
                if !ours.has(theirs.dot) {
                    lost += 1;
                    let clock = store.clock(tree_of(index));
                    assert!(!clock.covers(theirs.dot), "{about}: {:?} is lost and refused", theirs.dot);
                }
            }
        }
        lost
    }

    fn clock(&self) -> Vec<Causal> {
        all_trees().map(|tree| self.other.clock(tree)).collect()
    }
}

/// What the first start found.
struct Survived {
    /// How many of the versions that it held.
    lost: usize,
    bad_records: u64,
    /// What every tree's clock covered before it was healed.
    clock: Vec<Causal>,
}

fn all_trees() -> impl Iterator<Item = TreeId> {
    (0..4).map(tree)
}

fn tree_of(index: u32) -> TreeId {
    tree(u16::try_from((name(index).position >> 126) & 3).unwrap())
}

/// When the tables are given what there is: never, early, late, twice, at the end.
static SCENES: LazyLock<Vec<Scene>> = LazyLock::new(|| {
    let flushes: [&[u32]; 5] = [&[], &[20], &[50], &[20, 40], &[WRITES]];
    flushes.into_iter().map(Scene::new).collect()
});

#[test]
fn a_sound_log_loses_nothing() {
    for scene in SCENES.iter() {
        for image in [&scene.image, &scene.split()] {
            let survived = scene.survive(image, "nothing happened");
            assert_eq!((survived.lost, survived.bad_records), (0, 0));
            assert_eq!(survived.clock, scene.clock());
        }
    }
}

/// Each field of a batch, by its place from the batch's start.
const PLACES: [(&str, usize); 9] = [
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
    for scene in SCENES.iter().filter(|scene| !scene.ends.is_empty()) {
        let (split, batches) = (scene.split_at(), scene.ends.len());
        for (turn, (field, place)) in PLACES.into_iter().enumerate() {
            // Of both files the first batch, one in the middle and the last.
            let batch = [0, split / 2, split - 1, split, (split + batches) / 2, batches - 1][turn % 6];
            let start = batch.checked_sub(1).map_or(0, |before| scene.ends[before]);
            let mut image = scene.split();
            let bit = [0x80, 0x01][turn % 2];
            let first_of_newest = scene.ends[split - 1];
            match (start + place).checked_sub(first_of_newest) {
                Some(at) => image.log(scene.file + 1)[at] ^= bit,
                None => image.log(scene.file)[start + place] ^= bit,
            }
            let about = format!("{} batches, number {batch}, {field}, bit {bit:#x}", scene.ends.len());
            let survived = scene.survive(&image, &about);
            assert!(survived.lost <= 2, "{about}: nearly all is kept, {} is lost", survived.lost);
            let findings = if batch < batches - 1 { FINDINGS } else { 0 };
            assert_eq!(survived.bad_records, findings, "{about}: a torn end is none");
        }
    }
}

#[test]
fn a_flipped_bit_after_the_data_loses_nothing() {
    for scene in SCENES.iter() {
        for file in [scene.file, scene.file + 1] {
            let mut image = scene.split();
            let at = image.log(file).len() - 4000;
            image.log(file)[at] ^= 0x08;
            let survived = scene.survive(&image, &format!("file {file}"));
            assert_eq!((survived.lost, survived.bad_records), (0, 0));
            assert_eq!(survived.clock, scene.clock());
        }
    }
}

#[test]
fn a_file_that_is_gone_is_noticed_unless_it_was_the_last() {
    let scene = &SCENES[0];
    for (file, bad_records) in [(scene.file, FINDINGS), (scene.file + 1, 0)] {
        let mut image = scene.split();
        image.0.remove(&PathBuf::from(format!("log/{file}.log")));
        let survived = scene.survive(&image, &format!("without file {file}"));
        assert_eq!(survived.bad_records, bad_records);
        assert!(survived.clock != scene.clock(), "nothing claims what is gone");
    }
    // Without a log and without SSTables, a directory is a new one. This scene has SSTables.
    let scene = &SCENES[1];
    let mut image = scene.image.clone();
    image.0.retain(|file, _| !file.starts_with("log"));
    let survived = scene.survive(&image, "without any");
    assert_eq!(survived.bad_records, FINDINGS);
}

/// Parts of what was not synced reach the disk in any order; what was synced, and what was known by then, stays.
#[test]
fn a_torn_end_costs_what_was_not_synced_and_no_clock() {
    const PARTS: usize = 4;
    let scene = &SCENES[1];
    let (synced, end) = (scene.ends[scene.ends.len() - 2], *scene.ends.last().unwrap());
    let torn = |lost: u32| {
        let mut image = scene.image.clone();
        for (at, byte) in image.log(scene.file)[synced..end].iter_mut().enumerate() {
            let part = at * PARTS / (end - synced);
            *byte = if lost >> part & 1 == 1 { 0 } else { *byte };
        }
        scene.survive(&image, &format!("without parts {lost:#b}"))
    };
    let without = torn((1 << PARTS) - 1);
    for lost in 1..(1 << PARTS) - 1 {
        let survived = torn(lost);
        assert_eq!((survived.lost, survived.bad_records), (without.lost, 0));
        assert_eq!(survived.clock, without.clock);
    }
    let unsynced = scene.clock().iter().zip(&without.clock).filter(|(all, left)| all != left).count();
    assert_eq!((without.lost, unsynced), (1, 1), "one write");
}

/// A directory that forgot its clocks knows again what it holds as soon as it was read.
#[test]
fn forgotten_clocks_are_on_disk_again_once_the_records_were_read() {
    let scene = &SCENES[0];
    let mut image = scene.image.clone();
    image.log(scene.file)[scene.ends[20] + 20] ^= 1;
    let directory = image.restore();
    let engine = || Arc::new(DiskEngine::open(directory.path(), DiskOptions::default()).unwrap());
    let store = Store::open(engine(), &options()).unwrap();
    assert_eq!(store.counters().bad_records, FINDINGS);
    let clocks = |store: &Store| [0, 1, 2, 3].map(|partition| store.clock(tree(partition)));
    let forgotten = clocks(&store);
    mend(&store);
    let learned = clocks(&store);
    assert_ne!(learned, forgotten);
    store.barrier().wait().unwrap();
    drop(store);
    assert_eq!(clocks(&Store::open(engine(), &options()).unwrap()), learned);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn whatever_flips_or_is_missing_is_survived(
        pattern in 0..5usize,
        split: bool,
        mishaps in prop::collection::vec((0..2u64, 0..4u8, any::<prop::sample::Index>(), 0..300usize, any::<u8>()), 1..4),
    ) {
        let scene = &SCENES[pattern];
        let mut image = if split { scene.split() } else { scene.image.clone() };
        for (file, kind, at, length, byte) in &mishaps {
            let bytes = image.log(scene.file + if split { *file } else { 0 });
            let at = at.index(bytes.len().max(1));
            let until = (at + length).min(bytes.len());
            match kind {
                0 => bytes.truncate(at),
                1 => bytes.iter_mut().skip(at).take(1).for_each(|it| *it ^= byte),
                2 => bytes[at..until].fill(0),
                _ => bytes[at..until].fill(*byte),
            }
        }
        scene.survive(&image, &format!("pattern {pattern}, {mishaps:?}"));
    }
}
