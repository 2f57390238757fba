//! Tests of reads, outlines and rewrites against a model.

use chinwag_safety::SafetyRule;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::engine::RecordPage;
use crate::engine::scan::join_pages;

const LARGE: usize = 40_000;

fn add(sstables: &SsTables, changes: impl IntoIterator<Item = (u8, Option<Bytes>)>) {
    sstables
        .add_run(changes.into_iter().map(|(key, record)| (ColumnFamily::Keys, [key], record)), 1)
        .unwrap();
}

fn record(byte: u8, length: usize) -> Bytes {
    vec![byte; length].into()
}

/// Reads all records, with one seek for each.
fn read_all(sstables: &SsTables) -> RecordPage {
    let limit = ScanLimit { records: 1, bytes: usize::MAX };
    join_pages(b"", usize::MAX, |from, _| {
        sstables.scan_page(ColumnFamily::Keys, &KeyRange::new(from, None), Vec::new(), limit, None)
    })
    .unwrap()
}

/// Returns true if all reads match a model throughout random flushes, rewrites, compactions and restarts.
fn matches_model(seed: u64) -> bool {
    let mut rng = StdRng::seed_from_u64(seed);
    let directory = tempfile::tempdir().unwrap();
    let open = || SsTables::open(directory.path(), 1 << 20).unwrap();
    let mut sstables = open();
    let mut model = BTreeMap::new();
    let mut may_lack_outlines = false;
    (0..40).all(|step| {
        let ids = sstables.file_ids();
        match rng.random_range(0..10) {
            0 => {
                // The files of older releases may lack their outlines.
                for path in salvage::list_files(&directory.path().join(OUTLINES)).unwrap_or_default() {
                    if rng.random() {
                        fs::remove_file(path).unwrap();
                        may_lack_outlines = true;
                    }
                }
                sstables = open();
            }
            1 => drop(sstables.compact(0).unwrap()),
            2 | 3 => assert!(
                !sstables.write_outline().unwrap() || may_lack_outlines,
                "every file is written with its outline"
            ),
            4..7 if !ids.is_empty() => sstables.drop_garbage(ids[rng.random_range(0..ids.len())]).unwrap(),
            _ => {
                let lengths = [None, None, Some(10), Some(3000), Some(LARGE)];
                let change = |_| {
                    (
                        rng.random_range(0..12),
                        lengths[rng.random_range(0..5)].map(|length| record(step, length)),
                    )
                };
                let changes = BTreeMap::from_iter((0..8).map(change));
                add(&sstables, changes.clone());
                model.extend(changes);
            }
        }
        sstables.salvage_is_needless()
            && model.iter().all(|(&key, record)| sstables.get(ColumnFamily::Keys, &[key]).unwrap() == *record)
            && model
                .iter()
                .filter_map(|(&key, record)| Some((Bytes::from(vec![key]), record.clone()?)))
                .eq(read_all(&sstables))
    })
}

impl SsTables {
    fn salvage_is_needless(&self) -> bool {
        self.file_ids().into_iter().all(|id| self.verify_file(id).is_ok()) && self.take_losses().is_empty()
    }
}

#[test]
fn rewrites_in_any_order_change_no_read() {
    let mut seeds = 0..if cfg!(feature = "long") { 50 } else { 3 };
    assert_eq!(seeds.clone().find(|&seed| !matches_model(seed)), None);
    assert!(!SafetyRule::KeepNeededMarkers.with_disabled(|| seeds.all(matches_model)));
}

#[test]
fn scan_loads_each_large_record_once_and_survives_corrupt_outlines() {
    let directory = tempfile::tempdir().unwrap();
    let sstables = SsTables::open(directory.path(), 0).unwrap();
    // The keys of four runs interleave, and a small record precedes each large one.
    for run in 0..4 {
        add(
            &sstables,
            (0..8).map(|index| (4 * index + run, Some(record(run, if index % 2 == 0 { 1 } else { LARGE })))),
        );
    }
    let expected = read_all(&sstables);
    let loaded_blocks = || {
        let before = sstables.tree().metrics().data_block_load_count();
        assert!(read_all(&sstables) == expected);
        sstables.tree().metrics().data_block_load_count() - before
    };
    let with_outlines = loaded_blocks();
    // Near its end, the scan also reads the small block with each run's batch number.
    assert!((16..16 + 4 * 8).contains(&with_outlines), "{with_outlines}");
    for path in salvage::list_files(&directory.path().join(OUTLINES)).unwrap() {
        fs::write(path, "").unwrap();
    }
    assert!(loaded_blocks() >= 32 * 4);
    while sstables.write_outline().unwrap() {}
    assert_eq!(loaded_blocks(), with_outlines);

    let outlines = salvage::list_files(&directory.path().join(OUTLINES)).unwrap();
    fs::copy(&outlines[0], &outlines[1]).unwrap();
    assert!(
        read_all(&SsTables::open(directory.path(), 0).unwrap()) == expected,
        "a misplaced outline is ignored"
    );
}

#[test]
#[cfg(target_os = "linux")]
fn each_sstable_keeps_one_descriptor_and_its_outline_none() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().canonicalize().unwrap();
    let sstables = SsTables::open(&root, 0).unwrap();
    for run in 0..4 {
        add(&sstables, [run, run + 1].map(|key| (key, Some(record(run, LARGE)))));
    }
    sstables.drop_garbage(0).unwrap();
    assert_eq!(read_all(&sstables).len(), 5);
    let open_in = |directory: &str| {
        let paths = fs::read_dir("/proc/self/fd").unwrap().filter_map(|it| it.ok()?.path().read_link().ok());
        paths.filter(|path| path.starts_with(root.join(directory))).count()
    };
    assert_eq!([DATABASE, OUTLINES].map(open_in), [4, 0]);
    assert!(sstables.runs().iter().flatten().all(|table| table.has_outline()));
}

#[test]
fn crash_at_any_point_of_a_rewrite_loses_and_revives_nothing() {
    // Each case restores the files that the rewrite would not have replaced yet.
    for unwritten in [&[CATALOG][..], &[CATALOG, "db/tables/0"]] {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let sstables = SsTables::open(directory.path(), 0).unwrap();
        add(&sstables, (0..3).map(|key| (key, Some(record(key, LARGE)))));
        add(&sstables, [(0, None), (2, None)]);
        let before = Vec::from_iter(unwritten.iter().map(|name| (path(name), fs::read(path(name)).unwrap())));
        sstables.drop_garbage(0).unwrap();
        assert_eq!(sstables.approximate_len(), 4);
        drop(sstables);
        for (path, bytes) in before.into_iter().chain([(path(REWRITING), vec![0; 9])]) {
            fs::write(path, bytes).unwrap();
        }
        let sstables = SsTables::open(directory.path(), 0).unwrap();
        assert!(read_all(&sstables) == [(record(1, 1), record(1, LARGE))]);
        assert!(sstables.salvage_is_needless() && !path(REWRITING).exists());
    }
}

#[test]
fn library_errors_have_readable_messages() {
    let failing = lsm_tree::Error::Io(io::Error::from(ErrorKind::PermissionDenied));
    assert_eq!(
        read_error(ColumnFamily::Keys, &failing).to_string(),
        "cannot read table keys: permission denied"
    );
    for error in [lsm_tree::Error::Unrecoverable, lsm_tree::Error::InvalidTrailer] {
        let message = describe_error(&error);
        assert!(!message.contains(&format!("{error:?}")), "{message}");
    }
}

#[test]
fn only_an_error_of_the_medium_is_reported_as_corruption() {
    let directory = tempfile::tempdir().unwrap();
    let sstables = SsTables::open(directory.path(), 1 << 20).unwrap();
    for error in [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::ACCESS, Errno::IO] {
        sstables.report_unreadable(1, &error.into());
        assert_eq!(sstables.has_unreported_losses(), error == Errno::IO, "{error}");
        assert_eq!(directory.path().join(LOSSES).exists(), error == Errno::IO, "{error}");
    }
}

#[test]
fn statistics_match_the_files_and_the_reads() {
    let directory = tempfile::tempdir().unwrap();
    let sstables = SsTables::open(directory.path(), 1 << 20).unwrap();
    let bytes_on_disk = || -> u64 {
        let files = fs::read_dir(directory.path().join("db/tables")).unwrap();
        files.map(|file| file.unwrap().metadata().unwrap().len()).sum()
    };
    // The keys of all three runs interleave, and each run has many blocks.
    for run in 0..3_u32 {
        let record =
            |index: u32| (ColumnFamily::Keys, (3 * index + run).to_be_bytes(), Some(vec![0; 500].into()));
        sstables.add_run((0..100).map(record), run.into()).unwrap();
    }
    let flushed = sstables.statistics();
    assert_eq!((flushed.flushes, flushed.compactions, flushed.level0_files), (3, 0, 3));
    assert_eq!(flushed.sstable_bytes, bytes_on_disk());

    // The key is in the oldest run. The filters of the newer runs are in memory, so the get reads one
    // index block, which the catalog has cached, and one data block.
    let get = || {
        let before = sstables.statistics();
        sstables.get(ColumnFamily::Keys, &150_u32.to_be_bytes()).unwrap().unwrap();
        let after = sstables.statistics();
        (
            after.block_cache_hits - before.block_cache_hits,
            after.block_cache_misses - before.block_cache_misses,
        )
    };
    assert_eq!([get(), get()], [(1, 1), (2, 0)]);

    sstables.flush(&Memtable::default(), 3).unwrap();
    sstables.compact(0).unwrap();
    let compacted = sstables.statistics();
    assert_eq!((compacted.compactions, compacted.level0_files), (1, 0));
    assert_eq!(compacted.sstable_bytes, bytes_on_disk());
}

#[test]
fn scan_fails_at_its_deadline_instead_of_returning_a_short_page() {
    let directory = tempfile::tempdir().unwrap();
    let sstables = SsTables::open(directory.path(), 1 << 20).unwrap();
    add(&sstables, [(1, Some(record(1, 10)))]);
    let (keys, limit) = (KeyRange::new(b"", None), ScanLimit { records: 1, bytes: usize::MAX });
    let page = sstables.scan_page(ColumnFamily::Keys, &keys, Vec::new(), limit, Some(Instant::now()));
    assert_eq!(page, Err(ReadError::WouldBlock));
}
