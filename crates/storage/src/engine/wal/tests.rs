//! Tests of WAL encoding and recovery, including torn, corrupt and missing batches.

use std::ops::Range;
use std::os::unix::fs::FileExt;

use chinwag_safety::SafetyRule;
use proptest::collection::vec;
use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::engine::device::{SystemDevice, write_padding};
use crate::engine::losses::KeyRange;

fn batch(number: u64) -> WriteBatch {
    let mut batch = WriteBatch::default();
    batch.put(ColumnFamily::Keys, format!("key {number}"), vec![b'v'; 100]);
    batch.put(ColumnFamily::Keys, "last", number.to_string());
    batch.remove(ColumnFamily::Hints, format!("key {}", number - 1));
    batch
}

/// The WAL encoding of the batches with these numbers.
fn encode_batches(numbers: impl IntoIterator<Item = u64>) -> Vec<u8> {
    let mut batches = WalBuffer::default();
    numbers.into_iter().for_each(|number| batches.append(number, &batch(number)));
    concat_pieces(&batches)
}

fn concat_pieces(batches: &WalBuffer) -> Vec<u8> {
    Vec::from_iter(batches.pieces()).concat()
}

/// Recovers segments with these bytes, numbered from 1, beside SSTables that have the first `flushed`
/// batches. There is no sync log.
fn recover_segments(files: &[&[u8]], flushed: u64) -> RecoveredWal {
    let directory = TempDir::new().unwrap();
    let directories = WalDirectories::within(directory.path());
    fs::create_dir(&directories.wal).unwrap();
    for (segment, bytes) in (1..).zip(files) {
        fs::write(path_of(&directories.wal, segment), bytes).unwrap();
    }
    recover(&SystemDevice, &directories, FlushedState { last_batch: flushed, ..FlushedState::default() })
        .unwrap()
}

impl RecoveredWal {
    /// The number of gaps that recovery reported in the sequence of batches.
    fn gaps(&self) -> usize {
        self.losses.corruptions.iter().filter(|corruption| corruption.contains("has lost batch")).count()
    }
}

fn last(recovery: &RecoveredWal) -> Option<Option<Bytes>> {
    recovery.memtable.get(ColumnFamily::Keys, b"last")
}

#[test]
fn batches_are_replayed_in_order() {
    let recovery = recover_segments(&[&encode_batches(1..=3), &encode_batches(4..=5), b""], 0);
    assert_eq!((recovery.last_batch, recovery.segment, recovery.gaps()), (5, 3, 0));
    assert_eq!(last(&recovery), Some(Some("5".into())));
    assert_eq!(recovery.memtable.get(ColumnFamily::Keys, b"key 2"), Some(Some(vec![b'v'; 100].into())));
    assert_eq!(recovery.memtable.get(ColumnFamily::Hints, b"key 4"), Some(None), "a removal");
    assert_eq!(recovery.memtable.get(ColumnFamily::Hints, b"key 5"), None);
}

#[test]
fn flushed_batches_are_skipped_even_if_corrupt() {
    let mut bytes = encode_batches(1..=6);
    bytes[20] ^= 1;
    let recovery = recover_segments(&[&bytes], 4);
    assert_eq!(
        (recovery.last_batch, recovery.gaps(), recovery.memtable.get(ColumnFamily::Keys, b"key 4")),
        (6, 0, None)
    );
    let recovery = recover_segments(&[&encode_batches(1..=2), &encode_batches(3..=4)], 4);
    assert_eq!((recovery.last_batch, recovery.gaps(), recovery.memtable.len()), (4, 0, 0));
}

#[test]
fn torn_tail_is_discarded() {
    let whole = encode_batches(1..=2).len();
    let bytes = encode_batches(1..=3);
    for end in whole..bytes.len() {
        for (zeros, padding) in [(0, 0), (50, 0), (0, 200), (50, 200)] {
            let torn = [&bytes[..end], &vec![0; zeros]].concat();
            let recovery = recover_segments(&[&[&torn[..], &vec![PADDING; padding]].concat()], 0);
            assert_eq!((recovery.last_batch, recovery.gaps()), (2, 0), "{end} bytes and {zeros} zeros");
            assert_eq!(last(&recovery), Some(Some("2".into())));
            assert_eq!(recovery.losses.is_tail_uncertain, torn.len() > whole);
        }
    }
}

#[test]
fn gap_between_batches_is_reported() {
    for (files, last) in [
        (&[encode_batches([1, 2, 4, 5])][..], 5),
        (&[encode_batches(1..=2), encode_batches(4..=5)], 5),
        (&[encode_batches(3..=4)], 4),
        (&[[encode_batches(1..=2), vec![7; 200], encode_batches(4..=5)].concat()], 5),
    ] {
        let files: Vec<&[u8]> = files.iter().map(|file| &file[..]).collect();
        let recovery = recover_segments(&files, 0);
        assert_eq!((recovery.last_batch, recovery.gaps()), (last, 1));
    }
}

/// A client must not be able to inject writes by storing a value that looks like WAL frames.
#[test]
fn frames_inside_a_corrupt_value_are_not_replayed() {
    let mut forged = WriteBatch::default();
    forged.put(ColumnFamily::Keys, "last", "forged");
    let mut value = WalBuffer::default();
    [2, 3, 900].into_iter().for_each(|number| value.append(number, &forged));
    let mut batch = WriteBatch::default();
    let mut fifth = WalBuffer::default();
    batch.put(ColumnFamily::Keys, "a log", concat_pieces(&value));
    fifth.append(5, &batch);
    let mut bytes = [encode_batches(1..=4), concat_pieces(&fifth)].concat();
    let corrupt_offset = bytes.len() - 10;
    let end = bytes.len();
    bytes.extend(encode_batches([6]));
    bytes[corrupt_offset] ^= 1;
    let recovery = recover_segments(&[&bytes], 0);
    assert_eq!((recovery.last_batch, recovery.gaps(), last(&recovery)), (6, 1, Some(Some("6".into()))));
    let recovery = recover_segments(&[&bytes[..end]], 0);
    assert_eq!((recovery.last_batch, recovery.gaps()), (4, 0));
}

/// A disk that pads on every file system, and does not wait for syncs.
#[derive(Debug)]
struct InPlaceDevice;

impl Device for InPlaceDevice {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        SystemDevice.read(path)
    }

    fn append(&self, file: &File, path: &Path, bytes: &[u8]) -> io::Result<()> {
        SystemDevice.append(file, path, bytes)
    }

    fn pad(&self, file: &File, _path: &Path, range: Range<u64>) -> io::Result<()> {
        write_padding(file, range)
    }

    fn allocate(&self, file: &File, path: &Path, range: Range<u64>) -> io::Result<()> {
        SystemDevice.allocate(file, path, range)
    }

    fn sync(&self, _file: &File, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self, _directory: &Path) -> Option<u64> {
        None
    }
}

/// A WAL with a sync log, in which each batch is one change.
struct TestWal {
    directory: TempDir,
    wal: Wal,
}

impl TestWal {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let directories = WalDirectories::within(directory.path());
        let wal = Wal::begin(Arc::new(InPlaceDevice), directories, 1, 0, Metadata::new()).unwrap();
        Self { directory, wal }
    }

    fn write(&mut self, family: ColumnFamily, key: &str, record: &'static str) -> &mut Self {
        let mut batch = WriteBatch::default();
        batch.put(family, key, record);
        self.append(&batch)
    }

    fn append(&mut self, batch: &WriteBatch) -> &mut Self {
        let mut batches = WalBuffer::default();
        batches.append(self.wal.written + 1, batch);
        assert!(self.wal.allocate(&batches));
        self.wal.append(&batches).unwrap();
        self
    }

    fn file_bytes(&self) -> u64 {
        self.wal.segment.wal.file.metadata().unwrap().len()
    }

    fn remove(&mut self, family: ColumnFamily, key: &str) -> &mut Self {
        let mut batch = WriteBatch::default();
        batch.remove(family, key);
        self.append(&batch)
    }

    fn sync(&mut self) -> &mut Self {
        self.wal.sync().unwrap();
        self
    }

    /// Flips a bit of the last occurrence of `text` in the WAL.
    fn flip(&mut self, text: &str) -> &mut Self {
        let path = &self.wal.segment.wal.path;
        let mut bytes = fs::read(path).unwrap();
        let at = bytes.windows(text.len()).rposition(|window| window == text.as_bytes()).unwrap();
        bytes[at] ^= 1;
        fs::write(path, bytes).unwrap();
        self
    }

    fn recover(&self) -> RecoveredWal {
        recover(&SystemDevice, &WalDirectories::within(self.directory.path()), FlushedState::default())
            .unwrap()
    }
}

fn lost_votes(recovery: &RecoveredWal) -> Vec<KeyRange> {
    recovery.losses.ranges_of(ColumnFamily::Registers).cloned().collect()
}

#[test]
fn a_corrupt_last_batch_is_noticed_after_a_clean_shutdown() {
    let mut votes = TestWal::new();
    votes.write(ColumnFamily::Registers, "x", "old").write(ColumnFamily::Registers, "y", "other").sync();
    votes.write(ColumnFamily::Registers, "x", "fresh").sync().wal.close().unwrap();
    assert!(votes.recover().losses.is_empty());
    let recovery = votes.flip("fresh").recover();
    assert_eq!(lost_votes(&recovery), [KeyRange::single(b"x")]);
    assert_eq!((recovery.gaps(), recovery.losses.is_tail_uncertain, recovery.last_batch), (1, false, 3));
    assert_eq!(lost_votes(&SafetyRule::DetectLostTail.with_disabled(|| votes.recover())), []);
}

#[test]
fn corrupt_batch_after_last_recorded_sync_makes_the_tail_uncertain() {
    let mut votes = TestWal::new();
    votes.write(ColumnFamily::Registers, "x", "old").sync();
    let recovery = votes.write(ColumnFamily::Registers, "x", "fresh").flip("fresh").recover();
    assert!(recovery.losses.is_tail_uncertain);
    assert_eq!((recovery.losses.corruptions.len(), recovery.losses.ranges.len()), (0, 0));
}

#[test]
fn few_syncs_change_the_length_of_a_segment() {
    // Each case has the bytes of a sync, and the most syncs of 128 that may change the length.
    for (bytes, changes_max) in [(100, 1), (10_000, 5)] {
        let mut wal = TestWal::new();
        let mut batch = WriteBatch::default();
        batch.put(ColumnFamily::Keys, "key", vec![PADDING; bytes]);
        let mut lengths = Vec::from_iter((0..128).map(|_| wal.append(&batch).sync().file_bytes()));
        lengths.dedup();
        assert!(lengths.len() <= changes_max, "{bytes} bytes: {lengths:?}");
        let recovery = wal.recover();
        assert!(recovery.last_batch == 128 && recovery.losses.is_empty(), "{:?}", recovery.losses);
    }
}

#[test]
fn only_the_first_metadata_change_extends_the_sync_log() {
    let mut wal = TestWal::new();
    let length = |wal: &TestWal| wal.wal.segment.sync_log.file.metadata().unwrap().len();
    let before = length(wal.write(ColumnFamily::Meta, "note/members", "me").sync());
    wal.write(ColumnFamily::Meta, "note/members", "them").sync().wal.close().unwrap();
    assert_eq!(length(&wal), before);
    assert!(wal.recover().losses.is_empty());
}

#[test]
fn a_large_sync_adds_no_padding() {
    let mut wal = TestWal::new();
    let mut batch = WriteBatch::default();
    batch.put(ColumnFamily::Keys, "key", vec![0; 1 << 20]);
    assert_eq!(wal.append(&batch).sync().file_bytes(), wal.wal.bytes());
}

/// A power loss can take the sync log's record of an acknowledged vote. Only the WAL then shows that the vote is lost.
#[test]
fn zeros_in_place_of_the_last_batch_are_not_taken_for_padding() {
    let mut votes = TestWal::new();
    let start = votes.write(ColumnFamily::Registers, "x", "old").sync().wal.bytes();
    let end = votes.write(ColumnFamily::Registers, "x", "fresh").wal.bytes();
    assert!(votes.recover().losses.is_empty());
    let file = &votes.wal.segment.wal.file;
    file.write_all_at(&vec![0; usize::try_from(end - start).unwrap()], start).unwrap();
    assert!(votes.recover().losses.is_tail_uncertain);
}

#[test]
fn padding_in_place_of_a_synced_batch_is_corruption() {
    let mut votes = TestWal::new();
    let start = votes.write(ColumnFamily::Registers, "x", "old").sync().wal.bytes();
    let end = votes.write(ColumnFamily::Registers, "x", "fresh").sync().wal.bytes();
    write_padding(&votes.wal.segment.wal.file, start..end).unwrap();
    assert_eq!(lost_votes(&votes.recover()), [KeyRange::single(b"x")]);
}

#[test]
fn a_hole_in_unsynced_data_costs_neither_metadata_nor_votes() {
    let mut votes = TestWal::new();
    votes
        .write(ColumnFamily::Meta, "note/own/identity", "acknowledged")
        .write(ColumnFamily::Registers, "x", "vote")
        .sync();
    votes.write(ColumnFamily::Keys, "a", "torn").write(ColumnFamily::Keys, "b", "kept");
    let recovery =
        votes.write(ColumnFamily::Meta, "note/own/identity", "never acknowledged").flip("torn").recover();
    assert_eq!((recovery.losses.corruptions.len(), lost_votes(&recovery)), (0, Vec::new()));
    assert!(recovery.losses.is_tail_uncertain && recovery.losses.affects(ColumnFamily::Clocks));
    assert_eq!(recovery.metadata.get(&b"note/own/identity"[..]), Some(&"acknowledged".into()));
    assert_eq!(recovery.memtable.get(ColumnFamily::Keys, b"b"), Some(Some("kept".into())));
    assert_eq!(
        lost_votes(&SafetyRule::TolerateUnsyncedHoles.with_disabled(|| votes.recover())),
        [KeyRange::ALL]
    );
}

#[test]
fn the_sync_log_restores_metadata_and_a_later_vote_replaces_a_corrupt_one() {
    let mut votes = TestWal::new();
    votes
        .write(ColumnFamily::Meta, "note/own/seats", "claim")
        .write(ColumnFamily::Registers, "x", "first")
        .sync();
    votes.write(ColumnFamily::Registers, "x", "second").sync();
    let recovery = votes.flip("claim").flip("first").recover();
    assert_eq!(recovery.metadata.get(&b"note/own/seats"[..]), Some(&"claim".into()));
    assert_eq!(
        (recovery.gaps(), lost_votes(&recovery), recovery.losses.is_tail_uncertain),
        (1, Vec::new(), false)
    );
}

#[test]
fn a_corrupt_batch_that_the_sync_log_does_not_describe_loses_all_votes_and_the_identity() {
    let mut votes = TestWal::new();
    votes
        .write(ColumnFamily::Meta, "note/own/identity", "me")
        .write(ColumnFamily::Meta, "note/members", "them")
        .sync();
    votes
        .write(ColumnFamily::Keys, "a", "rotten")
        .write(ColumnFamily::Keys, "b", "sound")
        .sync()
        .flip("rotten");
    fs::remove_file(&votes.wal.segment.sync_log.path).unwrap();
    let recovery = votes.recover();
    assert_eq!(lost_votes(&recovery), [KeyRange::ALL]);
    assert!(recovery.metadata.keys().eq([&b"note/members"[..]]));
}

#[test]
fn a_gap_rolls_the_replica_clocks_back_and_keeps_the_tombstones_that_were_purged_after_it() {
    let mut wal = TestWal::new();
    wal.remove(ColumnFamily::Clocks, "reset earlier").write(ColumnFamily::Clocks, "clock", "before");
    wal.write(ColumnFamily::Keys, "a", "flipped").write(ColumnFamily::Clocks, "clock", "after");
    wal.write(ColumnFamily::Keys, "b", "tombstone").remove(ColumnFamily::Keys, "b");
    let recovery = wal.sync().flip("flipped").recover();
    assert!(recovery.losses.are_keys_rolled_back && !recovery.losses.affects(ColumnFamily::Clocks));
    assert_eq!(recovery.memtable.get(ColumnFamily::Clocks, b"clock"), Some(Some("before".into())));
    assert_eq!(recovery.memtable.get(ColumnFamily::Keys, b"b"), Some(Some("tombstone".into())));
}

#[test]
fn the_replica_clocks_are_lost_if_one_was_reset_in_or_after_a_gap() {
    for (damaged, is_synced) in [("earlier", true), ("earlier", false), ("reset", true), ("reset", false)] {
        let mut wal = TestWal::new();
        wal.write(ColumnFamily::Keys, "a", "earlier").remove(ColumnFamily::Clocks, "reset");
        wal.write(ColumnFamily::Keys, "b", "later");
        if is_synced {
            wal.sync();
        }
        let losses = wal.flip(damaged).recover().losses;
        assert!(losses.affects(ColumnFamily::Clocks), "{damaged}, synced: {is_synced}");
        assert!(!losses.are_keys_rolled_back, "{damaged}, synced: {is_synced}");
    }
}

proptest! {
    #[test]
    fn long_records_are_not_copied_and_are_read_like_short_ones(
        lengths in vec(vec(prop_oneof![0..9_usize, COPIED_BYTES_MAX..COPIED_BYTES_MAX + 3], 1..4), 1..5),
    ) {
        let mut batches = WalBuffer::default();
        let mut records = Vec::new();
        for (number, lengths) in (1..).zip(&lengths) {
            let mut batch = WriteBatch::default();
            for (key, &length) in (records.len().to_le_bytes()[0]..).zip(lengths) {
                let record = Bytes::from(vec![key; length]);
                batch.put(ColumnFamily::Keys, [key], record.clone());
                records.push((key, record));
            }
            batches.append(number, &batch);
        }
        let bytes = concat_pieces(&batches);
        let recovery = recover_segments(&[&bytes], 0);
        prop_assert_eq!((recovery.last_batch, recovery.gaps(), batches.len()), (lengths.len() as u64, 0, bytes.len()));
        for (key, record) in records {
            let is_shared = batches.pieces().any(|piece| std::ptr::eq(piece, &*record));
            prop_assert_eq!(is_shared, record.len() > COPIED_BYTES_MAX);
            prop_assert!(recovery.memtable.get(ColumnFamily::Keys, &[key]) == Some(Some(record)));
        }
    }

    #[test]
    fn recovery_survives_arbitrary_bytes(bytes in vec(any::<u8>(), 0..400), from: prop::sample::Index) {
        let mut whole = encode_batches(1..=3);
        let at = from.index(whole.len());
        whole.splice(at..whole.len().min(at + bytes.len()), bytes);
        recover_segments(&[&whole], 0);
    }
}
