//! Tests with bit flips in SSTable files on a real disk: the store opens, serves the intact records, and
//! accepts the lost ones from other replicas without a restart.

use super::*;
use std::path::PathBuf;

const KEYS: u32 = 3000;

fn spread_key(index: u32) -> StoreKey {
    StoreKey::new(BucketId::DEFAULT, u128::from(index) << 115, format!("key-{index}"))
}

fn open(directory: &TempDir) -> Store {
    let engine = DiskEngine::open(directory.path(), DiskOptions::default()).unwrap();
    let store = Store::open(Arc::new(engine), &StoreOptions { cache_bytes: 0, ..options() }).unwrap();
    rebuild_all_leaves(&store);
    store
}

/// The paths of the SSTable files.
fn sstable_files(directory: &TempDir) -> Vec<PathBuf> {
    let files = std::fs::read_dir(directory.path().join("db/tables")).unwrap();
    let mut files: Vec<_> = files.map(|it| it.unwrap().path()).collect();
    files.sort();
    files
}

/// A data directory whose records are all in SSTables, and another replica with the same keys.
fn flushed() -> (TempDir, Store) {
    let directory = TempDir::new().unwrap();
    let engine = Arc::new(DiskEngine::open(directory.path(), DiskOptions::default()).unwrap());
    let store = Store::open(engine.clone(), &options()).unwrap();
    let other = other_store(1);
    for index in 0..KEYS {
        let written =
            put(&store, &spread_key(index), None, "a value of some length, so that there are blocks");
        other.merge(&spread_key(index), &written.state).unwrap();
        if index % 10 == 0 {
            drop(store.store_hint(5, &spread_key(index), &written.state, 10).unwrap());
        }
    }
    store.close().unwrap();
    drop((store, engine));
    let engine = DiskEngine::open(directory.path(), DiskOptions::default()).unwrap();
    engine.flush();
    drop(engine);
    (directory, other)
}

/// Counts the keys in a scan of the whole store.
fn readable(store: &Store) -> Result<usize, ReadError> {
    let mut page = store.scan(None, usize::MAX)?;
    let mut keys = page.states.len();
    while let Some(last) = page.next {
        page = store.scan(Some(&last), usize::MAX)?;
        keys += page.states.len();
    }
    Ok(keys)
}

#[test]
fn bit_flip_in_any_sstable_is_survived_and_repaired() {
    let (pristine, other) = flushed();
    let files = sstable_files(&pristine);
    let mut lost_keys = 0;
    for file in &files {
        let relative_path = file.strip_prefix(pristine.path()).unwrap();
        let size = std::fs::metadata(file).unwrap().len();
        // The data blocks come first and make up most of a file. The index and the filter follow them.
        for percent in (8..80).step_by(8).chain((88..100).step_by(2)) {
            let at = size * percent / 100;
            let directory = copy_of(&pristine);
            let path = directory.path().join(relative_path);
            let mut bytes = std::fs::read(&path).unwrap();
            bytes[usize::try_from(at).unwrap()] ^= 0x10;
            std::fs::write(&path, bytes).unwrap();
            lost_keys += check_recovery(&directory, &other, &format!("{} at {at}", relative_path.display()));
        }
    }
    assert!(lost_keys > 0, "some bits were those of key states");
}

fn check_recovery(directory: &TempDir, other: &Store, label: &str) -> usize {
    let options = StoreOptions { cache_bytes: 0, ..options() };
    let engine = Arc::new(DiskEngine::open(directory.path(), DiskOptions::default()).unwrap());
    let store = Store::open(engine.clone(), &options).unwrap_or_else(|error| panic!("{label}: {error}"));
    if readable(&store).is_err() {
        engine.salvage().unwrap();
        let recovery = store.recover().unwrap().expect("the salvage has found something");
        recovery.commit.wait().unwrap();
        store.finish_recovery(&recovery.losses);
    }
    rebuild_all_leaves(&store);
    let lost = KEYS as usize - readable(&store).unwrap();
    for index in 0..KEYS {
        let served = store.get(&spread_key(index)).unwrap();
        let expected = other.get(&spread_key(index)).unwrap();
        assert!(served.is_none() || served == expected, "{label}: what is served is what was written");
    }
    assert_eq!(lost > 0, totals(&store) != totals(other), "{label}");
    assert!(lost < 100, "{label}: {lost} keys are more than one block");

    // The store accepts the lost versions again.
    for index in 0..KEYS {
        store.merge(&spread_key(index), &other.get(&spread_key(index)).unwrap().unwrap()).unwrap();
    }
    store.close().unwrap();
    drop((store, engine));
    let store = open(directory);
    assert_eq!(readable(&store), Ok(KEYS as usize), "{label}");
    assert_eq!(totals(&store), totals(other), "{label}");
    lost
}

fn totals(store: &Store) -> Vec<Option<chinwag_merkle::Digest>> {
    (0..4).map(|partition| store.with_leaf_index(group(partition), LeafIndex::total)).collect()
}

fn copy_of(directory: &TempDir) -> TempDir {
    fn copy(from: PathBuf, to: PathBuf) {
        if from.is_dir() {
            std::fs::create_dir_all(&to).unwrap();
            for entry in std::fs::read_dir(from).unwrap() {
                let entry = entry.unwrap();
                copy(entry.path(), to.join(entry.file_name()));
            }
        } else {
            std::fs::copy(from, to).unwrap();
        }
    }
    let copied = TempDir::new().unwrap();
    copy(directory.path().to_owned(), copied.path().to_owned());
    copied
}
