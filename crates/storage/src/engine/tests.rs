//! Tests of the `Engine` contract on every engine, and of failures that are specific to a data directory.

use std::assert_matches;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;

use tempfile::TempDir;

use super::*;

/// Storage that keeps an engine's data across closing and reopening.
trait Medium {
    fn open(&self) -> Arc<dyn Engine>;
}

struct MemoryMedium(RefCell<Arc<MemoryEngine>>);

impl Medium for MemoryMedium {
    fn open(&self) -> Arc<dyn Engine> {
        let engine = Arc::new(self.0.borrow().reopen());
        self.0.replace(Arc::clone(&engine));
        engine
    }
}

struct DiskMedium(TempDir, DiskOptions);

impl Medium for DiskMedium {
    fn open(&self) -> Arc<dyn Engine> {
        Arc::new(DiskEngine::open(self.0.path(), self.1).unwrap())
    }
}

/// An empty medium for each kind of engine and durability.
fn media() -> Vec<Box<dyn Medium>> {
    let disk = |durability| {
        DiskMedium(TempDir::new().unwrap(), DiskOptions { durability, ..DiskOptions::default() })
    };
    vec![
        Box::new(MemoryMedium(RefCell::default())),
        Box::new(disk(Durability::Buffered)),
        Box::new(disk(Durability::Interval(Duration::from_millis(5)))),
        Box::new(disk(Durability::Fsync)),
    ]
}

fn batch(changes: &[(ColumnFamily, &'static str, Option<&'static str>)]) -> WriteBatch {
    let mut batch = WriteBatch::default();
    for &(family, key, record) in changes {
        match record {
            Some(record) => batch.put(family, key, record),
            None => batch.remove(family, key),
        }
    }
    batch
}

fn scan(engine: &dyn Engine, from: &str, to: Option<&str>, limit: usize) -> String {
    let page = engine.scan(ColumnFamily::Keys, from.as_bytes(), to.map(str::as_bytes), limit).unwrap();
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    page.iter()
        .map(|(key, record)| format!("{}{} ", text(key), text(record)))
        .collect::<String>()
        .trim_end()
        .to_owned()
}

#[test]
fn batch_is_visible_immediately_and_after_restart() {
    for medium in media() {
        let engine = medium.open();
        let commit = engine.commit(batch(&[
            (ColumnFamily::Keys, "k", Some("1")),
            (ColumnFamily::Hints, "k", Some("2")),
            (ColumnFamily::Clocks, "k", Some("3")),
            (ColumnFamily::Meta, "k", Some("4")),
            (ColumnFamily::LeafDigests, "k", Some("5")),
            (ColumnFamily::DirtyLeaves, "k", Some("6")),
            (ColumnFamily::Registers, "k", Some("7")),
            (ColumnFamily::RegisterTombstones, "k", Some("8")),
            (ColumnFamily::Index, "k", Some("9")),
            (ColumnFamily::ChangeLog, "k", Some("10")),
        ]));
        let all = |engine: &dyn Engine| ColumnFamily::ALL.map(|family| engine.get(family, b"k").unwrap());
        let expected =
            ["1", "2", "3", "4", "5", "6", "7", "8", "9", "10"].map(|record| Some(Bytes::from(record)));
        assert_eq!(all(&*engine), expected, "before the commit resolved");
        commit.wait().unwrap();
        assert_eq!(all(&*engine), expected, "after the commit resolved");
        assert_eq!(engine.get(ColumnFamily::Keys, b"kk").unwrap(), None);
        drop(engine);
        assert_eq!(all(&*medium.open()), expected, "after a restart");
    }
}

#[test]
fn batches_take_effect_in_the_order_of_submission() {
    for medium in media() {
        let engine = medium.open();
        let mut commits = Vec::new();
        for round in 0..300u32 {
            let mut batch = WriteBatch::default();
            batch.put(ColumnFamily::Keys, "last", round.to_string());
            batch.put(ColumnFamily::Keys, format!("at{}", round % 7), round.to_string());
            batch.remove(ColumnFamily::Keys, format!("at{}", (round + 1) % 7));
            commits.push(engine.commit(batch));
            assert_eq!(engine.get(ColumnFamily::Keys, b"last").unwrap(), Some(round.to_string().into()));
        }
        let expected = "at0294 at1295 at2296 at3297 at4298 at5299 last299";
        assert_eq!(scan(&*engine, "", None, 99), expected);
        engine.commit(WriteBatch::default()).wait().expect("a barrier");
        for mut commit in commits {
            let mut context = std::task::Context::from_waker(std::task::Waker::noop());
            let polled = std::pin::Pin::new(&mut commit).poll(&mut context);
            assert_eq!(polled, std::task::Poll::Ready(Ok(())), "a barrier waits for all before it");
        }
        assert_eq!(scan(&*engine, "", None, 99), expected);
        drop(engine);
        assert_eq!(scan(&*medium.open(), "", None, 99), expected);
    }
}

#[test]
fn scan_respects_its_bounds_and_limit() {
    for medium in media() {
        let engine = medium.open();
        let earlier = [("b", "1"), ("d", "1"), ("f", "1"), ("h", "1")];
        let changes = earlier.map(|(key, record)| (ColumnFamily::Keys, key, Some(record)));
        engine.commit(batch(&changes)).wait().unwrap();
        // On top of the stored records: insertions, a deletion, an update, and a key in a neighbouring column
        // family that the scan must not return.
        let commit = engine.commit(batch(&[
            (ColumnFamily::Keys, "c", Some("2")),
            (ColumnFamily::Keys, "d", None),
            (ColumnFamily::Keys, "f", Some("2")),
            (ColumnFamily::Keys, "i", Some("2")),
            (ColumnFamily::Hints, "a", Some("2")),
        ]));
        let check = |engine: &dyn Engine| {
            assert_eq!(scan(engine, "", None, 99), "b1 c2 f2 h1 i2");
            assert_eq!(scan(engine, "c", Some("h"), 99), "c2 f2", "from is within, to is not");
            assert_eq!(scan(engine, "bb", Some("cc"), 99), "c2");
            assert_eq!(scan(engine, "d", Some("e"), 99), "");
            assert_eq!(scan(engine, "z", None, 99), "");
            assert_eq!(scan(engine, "h", Some("b"), 99), "", "to before from");
            for (limit, expected) in ["", "b1", "b1 c2", "b1 c2 f2"].into_iter().enumerate() {
                assert_eq!(scan(engine, "", None, limit), expected);
            }
        };
        check(&*engine);
        commit.wait().unwrap();
        check(&*engine);
    }
}

#[test]
fn scan_ends_with_the_record_that_reaches_its_byte_limit() {
    for medium in media() {
        let engine = medium.open();
        engine.commit(batch(&["a", "c"].map(|key| (ColumnFamily::Keys, key, Some("1234"))))).wait().unwrap();
        engine.close().unwrap();
        // A disk engine now has two of the records in an SSTable, and the others in its memtable.
        let engine = medium.open();
        engine.commit(batch(&["b", "d"].map(|key| (ColumnFamily::Keys, key, Some("1234"))))).wait().unwrap();
        for (bytes, count) in [(1, 1), (4, 1), (5, 2), (12, 3), (16, 4), (17, 4)] {
            let limit = ScanLimit { records: 9, bytes };
            let page = engine.scan_page(ColumnFamily::Keys, b"", None, limit).unwrap();
            assert_eq!((page.records.len(), page.next.is_some()), (count, count < 4));
        }
    }
}

#[test]
fn closed_engine_rejects_reads_and_writes() {
    for medium in media() {
        let engine = medium.open();
        engine.commit(batch(&[(ColumnFamily::Keys, "k", Some("1"))])).wait().unwrap();
        engine.close().unwrap();
        engine.close().expect("closing twice is closing once");
        assert_eq!(engine.admit(), Err(AdmissionError::Closed));
        assert_eq!(
            engine.commit(batch(&[(ColumnFamily::Keys, "k", Some("2"))])).wait(),
            Err(CommitError::Closed)
        );
        assert_eq!(engine.get(ColumnFamily::Keys, b"k"), Err(AdmissionError::Closed.into()));
        assert_eq!(engine.scan(ColumnFamily::Keys, b"", None, 1), Err(AdmissionError::Closed.into()));
        // The data directory is unlocked although a handle to the closed engine still exists.
        assert_eq!(scan(&*medium.open(), "", None, 9), "k1");
        assert_eq!(engine.health(), EngineHealth::Healthy);
    }
}

#[test]
fn a_commit_may_be_dropped() {
    for medium in media() {
        let engine = medium.open();
        drop(engine.commit(batch(&[(ColumnFamily::Keys, "k", Some("1"))])));
        engine.commit(batch(&[(ColumnFamily::Keys, "l", Some("2"))])).wait().unwrap();
        assert_eq!(scan(&*engine, "", None, 9), "k1 l2");
    }
}

#[test]
fn a_directory_serves_one_engine_at_a_time() {
    let directory = TempDir::new().unwrap();
    let first = DiskEngine::open(directory.path(), DiskOptions::default()).unwrap();
    let error = DiskEngine::open(directory.path(), DiskOptions::default()).unwrap_err();
    assert_matches!(&error, EngineOpenError::InUse { path } if path == directory.path(), "{error}");
    assert!(error.to_string().contains(&directory.path().display().to_string()), "{error}");
    drop(first);
    DiskEngine::open(directory.path(), DiskOptions::default()).unwrap();
}

#[test]
fn missing_marker_error_explains_the_remedy() {
    let directory = TempDir::new().unwrap();
    let open = || DiskEngine::open(directory.path(), DiskOptions::default()).map(drop);
    open().unwrap();
    let marker = directory.path().join("chinwag-store");
    std::fs::write(&marker, "xx").unwrap();
    assert_matches!(open(), Err(EngineOpenError::MissingMarker { .. }));
    std::fs::remove_file(&marker).unwrap();
    let hint = open().unwrap_err().hint().unwrap();
    std::fs::write(&marker, hint.split('"').nth(1).unwrap()).unwrap();
    open().unwrap();
}

#[test]
fn foreign_directory_is_rejected_unchanged() {
    let directory = TempDir::new().unwrap();
    std::fs::write(directory.path().join("thesis.tex"), "years of work").unwrap();
    let error = DiskEngine::open(directory.path(), DiskOptions::default()).unwrap_err();
    assert_matches!(error, EngineOpenError::NotAStore { .. }, "{error}");
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1, "nothing was added");

    for layout in ["3", "8", "10"] {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join("chinwag-store");
        let marker = format!("chinwag store, layout {layout}\n");
        std::fs::write(&path, &marker).unwrap();
        let error = DiskEngine::open(directory.path(), DiskOptions::default()).unwrap_err();
        assert_matches!(&error, EngineOpenError::Layout { found, .. } if found == layout, "{error}");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), marker);
    }

    let directory = TempDir::new().unwrap();
    std::fs::write(directory.path().join("chinwag-store"), vec![0xff; 999]).unwrap();
    let error = DiskEngine::open(directory.path(), DiskOptions::default()).unwrap_err();
    assert_matches!(error, EngineOpenError::NotAStore { .. }, "{error}");
}

#[test]
fn path_through_a_regular_file_is_an_error() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("file");
    std::fs::write(&file, "").unwrap();
    for path in [file.clone(), file.join("below")] {
        let error = DiskEngine::open(&path, DiskOptions::default()).unwrap_err();
        assert_matches!(error, EngineOpenError::Unusable { .. }, "{error}");
        assert!(error.to_string().contains("file") && !error.to_string().contains("exists"), "{error}");
    }
}

#[test]
fn open_creates_missing_directory_and_resumes_interrupted_first_start() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("a/b");
    drop(DiskEngine::open(&path, DiskOptions::default()).unwrap());
    let path = directory.path().join("c");
    std::fs::create_dir(&path).unwrap();
    std::fs::write(path.join("chinwag-store"), "").unwrap();
    drop(DiskEngine::open(&path, DiskOptions::default()).unwrap());
    drop(DiskEngine::open(&path, DiskOptions::default()).unwrap());
}

/// Incompressible bytes, so that a record fills its own blocks.
fn noise(seed: u32) -> Vec<u8> {
    let next = |state: &u32| Some(state.wrapping_mul(747_796_405).wrapping_add(2_891_336_453));
    std::iter::successors(Some(seed), next).map(|it| it.to_be_bytes()[0]).take(10_000).collect()
}

#[test]
fn a_corrupt_block_is_an_error_until_its_loss_is_reported() {
    let directory = TempDir::new().unwrap();
    let open = || DiskEngine::open(directory.path(), DiskOptions::default());
    let engine = open().unwrap();
    let mut records = WriteBatch::default();
    records.put(ColumnFamily::Keys, "k", noise(1));
    records.put(ColumnFamily::Meta, "k", "1");
    engine.commit(records).wait().unwrap();
    engine.flush();
    drop(engine);
    flip_bit_in_sstable(&directory, &noise(1)[..20]);
    let engine = open().unwrap();
    assert_matches!(
        engine.get(ColumnFamily::Keys, b"k"),
        Err(ReadError::Salvaging { family: ColumnFamily::Keys, .. })
    );
    assert_eq!(engine.get(ColumnFamily::Meta, b"k").unwrap(), Some("1".into()), "the rest can be read");
    engine.salvage().unwrap();
    assert!(engine.has_new_losses());
    assert!(
        engine.scan(ColumnFamily::Keys, b"", None, 9).is_err(),
        "a lost record is not absent until the store knows"
    );
    let losses = engine.take_losses();
    assert_eq!(losses.ranges, [LostRange { family: ColumnFamily::Keys, keys: KeyRange::single(b"k") }]);
    assert_eq!(scan(&engine, "", None, 9), "");
    drop(engine);

    let engine = open().unwrap();
    assert_eq!(engine.take_losses(), losses, "the report survives until it is forgotten");
    engine.forget_losses(&losses);
    drop(engine);
    assert!(open().unwrap().take_losses().is_empty());

    std::fs::write(directory.path().join("db/current"), "").unwrap();
    std::fs::write(directory.path().join("catalog"), "").unwrap();
    let error = open().unwrap_err();
    assert_matches!(
        error,
        EngineOpenError::Corrupt { .. },
        "both copies of the manifest are damaged: {error}"
    );
}

/// A compaction reads its input files completely, and may be the first reader to meet a corrupt block.
#[test]
fn a_corrupt_block_that_stops_a_compaction_is_salvaged() {
    let directory = TempDir::new().unwrap();
    let open = || DiskEngine::open(directory.path(), DiskOptions::default()).unwrap();
    let engine = open();
    let flush = |engine: &DiskEngine, round: u32| {
        let mut batch = WriteBatch::default();
        batch.put(ColumnFamily::Keys, format!("a{round:05}"), noise(round));
        engine.commit(batch).wait().unwrap();
        engine.flush();
    };
    (1..=2).for_each(|round| flush(&engine, round));
    drop(engine);
    flip_bit_in_sstable(&directory, &noise(2)[..20]);

    let engine = open();
    let mut rounds = 3..;
    while !engine.has_new_losses() {
        rounds.by_ref().take(1).for_each(|round| flush(&engine, round));
    }
    engine.commit(batch(&[(ColumnFamily::Meta, "k", Some("1"))])).wait().expect("the member goes on");
    drop(engine);

    let keys =
        open().scan(ColumnFamily::Keys, b"", None, usize::MAX).unwrap().into_iter().map(|(key, _)| key);
    let kept = (1..rounds.start).filter(|&round| round != 2).map(|round| format!("a{round:05}"));
    assert_eq!(keys.collect::<BTreeSet<_>>(), kept.map(Bytes::from).collect());
}

#[test]
fn write_fails_after_the_data_directory_is_deleted() {
    let directory = TempDir::new().unwrap();
    let engine = DiskEngine::open(directory.path(), DiskOptions::default()).unwrap();
    engine.commit(batch(&[(ColumnFamily::Keys, "k", Some("1"))])).wait().unwrap();
    std::fs::remove_dir_all(directory.path()).unwrap();
    let error = engine.commit(batch(&[(ColumnFamily::Keys, "k", Some("2"))])).wait().unwrap_err();
    assert!(error.to_string().contains("deleted"), "{error}");
    assert_matches!(engine.health(), EngineHealth::Poisoned { .. });
}

/// Flips a bit in the record that begins with the bytes `pattern`, in the one SSTable file that contains
/// them.
fn flip_bit_in_sstable(directory: &TempDir, pattern: &[u8]) {
    let files = std::fs::read_dir(directory.path().join("db/tables")).unwrap();
    let mut flipped = 0;
    for file in files.map(|file| file.unwrap().path()) {
        let mut bytes = std::fs::read(&file).unwrap();
        if let Some(at) = bytes.windows(pattern.len()).position(|window| window == pattern) {
            bytes[at + 30] ^= 1;
            std::fs::write(file, bytes).unwrap();
            flipped += 1;
        }
    }
    assert_eq!(flipped, 1);
}
