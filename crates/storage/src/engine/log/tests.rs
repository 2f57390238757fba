//! What is written to a log is read from it, whatever became of it since.

use super::*;
use crate::engine::device::SystemDevice;
use crate::engine::losses::KeyRange;
use proptest::collection::vec;
use proptest::prelude::*;
use tempfile::TempDir;

fn batch(number: u64) -> Batch {
    let mut batch = Batch::default();
    batch.put(Table::Keys, format!("key {number}"), vec![b'v'; 100]);
    batch.put(Table::Keys, "last", number.to_string());
    batch.remove(Table::Hints, format!("key {}", number - 1));
    batch
}

/// The bytes of these batches.
fn written(numbers: impl IntoIterator<Item = u64>) -> Vec<u8> {
    let mut batches = Batches::default();
    numbers.into_iter().for_each(|number| batches.append(number, &batch(number)));
    joined(&batches)
}

fn joined(batches: &Batches) -> Vec<u8> {
    Vec::from_iter(batches.pieces()).concat()
}

/// Recovers segments with these bytes, numbered from 1, beside SSTables that have the first `flushed` batches. There is no
/// sync log, as in a directory of version 0.1.1.
fn recovered(files: &[&[u8]], flushed: u64) -> Recovered {
    let directory = TempDir::new().unwrap();
    let directories = LogDirectories::within(directory.path());
    fs::create_dir(&directories.wal).unwrap();
    for (segment, bytes) in (1..).zip(files) {
        fs::write(path_of(&directories.wal, segment), bytes).unwrap();
    }
    recover(&SystemDevice, &directories, Flushed { last: flushed, ..Flushed::default() }).unwrap()
}

impl Recovered {
    /// How often batches are missing between others.
    fn gaps(&self) -> usize {
        self.losses.corruptions.iter().filter(|corruption| corruption.contains("has lost batch")).count()
    }
}

fn last(found: &Recovered) -> Option<Option<Bytes>> {
    found.recent.get(Table::Keys, b"last")
}

#[test]
fn what_is_written_is_read_in_order() {
    let found = recovered(&[&written(1..=3), &written(4..=5), b""], 0);
    assert_eq!((found.last, found.segment, found.gaps()), (5, 3, 0));
    assert_eq!(last(&found), Some(Some("5".into())));
    assert_eq!(found.recent.get(Table::Keys, b"key 2"), Some(Some(vec![b'v'; 100].into())));
    assert_eq!(found.recent.get(Table::Hints, b"key 4"), Some(None), "a removal");
    assert_eq!(found.recent.get(Table::Hints, b"key 5"), None);
}

#[test]
fn what_the_tables_have_is_passed_over_although_it_rotted() {
    let mut bytes = written(1..=6);
    bytes[20] ^= 1;
    let found = recovered(&[&bytes], 4);
    assert_eq!((found.last, found.gaps(), found.recent.get(Table::Keys, b"key 4")), (6, 0, None));
    let found = recovered(&[&written(1..=2), &written(3..=4)], 4);
    assert_eq!((found.last, found.gaps(), found.recent.len()), (4, 0, 0));
}

#[test]
fn an_end_that_is_torn_anywhere_is_cut_off() {
    let (whole, bytes) = (written(1..=2).len(), written(1..=3));
    for end in whole..bytes.len() {
        for zeros in [0, 50] {
            let torn = [&bytes[..end], &vec![0; zeros]].concat();
            let found = recovered(&[&torn], 0);
            assert_eq!((found.last, found.gaps()), (2, 0), "{end} bytes and {zeros} zeros");
            assert_eq!(last(&found), Some(Some("2".into())));
            assert_eq!(found.losses.is_tail_uncertain, torn.len() > whole);
        }
    }
}

#[test]
fn batches_that_are_missing_between_others_show() {
    for (files, last) in [
        (&[written([1, 2, 4, 5])][..], 5),
        (&[written(1..=2), written(4..=5)], 5),
        (&[written(3..=4)], 4),
        (&[[written(1..=2), vec![7; 200], written(4..=5)].concat()], 5),
    ] {
        let files: Vec<&[u8]> = files.iter().map(|file| &file[..]).collect();
        let found = recovered(&files, 0);
        assert_eq!((found.last, found.gaps()), (last, 1));
    }
}

/// Nobody writes to the store by storing a value that looks like a part of a log.
#[test]
fn what_stands_in_a_damaged_value_is_not_taken_for_batches() {
    let mut forged = Batch::default();
    forged.put(Table::Keys, "last", "forged");
    let mut value = Batches::default();
    [2, 3, 900].into_iter().for_each(|number| value.append(number, &forged));
    let (mut batch, mut fifth) = (Batch::default(), Batches::default());
    batch.put(Table::Keys, "a log", joined(&value));
    fifth.append(5, &batch);
    let mut bytes = [written(1..=4), joined(&fifth)].concat();
    let (damaged, end) = (bytes.len() - 10, bytes.len());
    bytes.extend(written([6]));
    bytes[damaged] ^= 1;
    let found = recovered(&[&bytes], 0);
    assert_eq!((found.last, found.gaps(), last(&found)), (6, 1, Some(Some("6".into()))));
    let found = recovered(&[&bytes[..end]], 0);
    assert_eq!((found.last, found.gaps()), (4, 0));
}

/// A WAL with a sync log, in which each batch is one vote or one metadata change.
struct Votes {
    directory: TempDir,
    log: Log,
}

impl Votes {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let directories = LogDirectories::within(directory.path());
        let log = Log::begin(Arc::new(SystemDevice), directories, 1, 0, Metadata::new()).unwrap();
        Self { directory, log }
    }

    fn write(&mut self, table: Table, key: &str, record: &'static str) -> &mut Self {
        let mut batch = Batch::default();
        batch.put(table, key, record);
        let mut batches = Batches::default();
        batches.append(self.log.written + 1, &batch);
        self.log.write(&batches).unwrap();
        self
    }

    fn sync(&mut self) -> &mut Self {
        self.log.sync().unwrap();
        self
    }

    /// Flips a bit of the last occurrence of `text` in the WAL.
    fn flip(&mut self, text: &str) -> &mut Self {
        let path = &self.log.segment.wal.path;
        let mut bytes = fs::read(path).unwrap();
        let at = bytes.windows(text.len()).rposition(|window| window == text.as_bytes()).unwrap();
        bytes[at] ^= 1;
        fs::write(path, bytes).unwrap();
        self
    }

    fn recover(&self) -> Recovered {
        recover(&SystemDevice, &LogDirectories::within(self.directory.path()), Flushed::default()).unwrap()
    }
}

fn lost_votes(found: &Recovered) -> Vec<KeyRange> {
    found.losses.ranges_of(Table::Registers).cloned().collect()
}

#[test]
fn a_corrupt_last_batch_is_noticed_after_a_clean_shutdown() {
    let mut votes = Votes::new();
    votes.write(Table::Registers, "x", "old").write(Table::Registers, "y", "other").sync();
    votes.write(Table::Registers, "x", "fresh").sync().log.close().unwrap();
    assert!(votes.recover().losses.is_empty());
    let found = votes.flip("fresh").recover();
    assert_eq!(lost_votes(&found), [KeyRange::single(b"x")]);
    assert_eq!((found.gaps(), found.losses.is_tail_uncertain, found.last), (1, false, 3));
}

#[test]
fn a_damaged_batch_after_the_last_sync_on_record_makes_the_tail_uncertain() {
    let mut votes = Votes::new();
    votes.write(Table::Registers, "x", "old").sync();
    let found = votes.write(Table::Registers, "x", "fresh").flip("fresh").recover();
    assert!(found.losses.is_tail_uncertain);
    assert_eq!((found.losses.corruptions.len(), found.losses.ranges.len()), (0, 0));
}

#[test]
fn a_hole_in_unsynced_data_costs_neither_metadata_nor_votes() {
    let mut votes = Votes::new();
    votes.write(Table::Meta, "note/own/identity", "acknowledged").write(Table::Registers, "x", "vote").sync();
    votes.write(Table::Keys, "a", "torn").write(Table::Keys, "b", "kept");
    let found = votes.write(Table::Meta, "note/own/identity", "never acknowledged").flip("torn").recover();
    assert_eq!((found.losses.corruptions.len(), lost_votes(&found)), (0, Vec::new()));
    assert!(found.losses.is_tail_uncertain && found.losses.affects(Table::Clocks));
    assert_eq!(found.metadata.get(&b"note/own/identity"[..]), Some(&"acknowledged".into()));
    assert_eq!(found.recent.get(Table::Keys, b"b"), Some(Some("kept".into())));
}

#[test]
fn the_sync_log_restores_metadata_and_a_later_vote_replaces_a_corrupt_one() {
    let mut votes = Votes::new();
    votes.write(Table::Meta, "note/own/seats", "claim").write(Table::Registers, "x", "first").sync();
    votes.write(Table::Registers, "x", "second").sync();
    let found = votes.flip("claim").flip("first").recover();
    assert_eq!(found.metadata.get(&b"note/own/seats"[..]), Some(&"claim".into()));
    assert_eq!((found.gaps(), lost_votes(&found), found.losses.is_tail_uncertain), (1, Vec::new(), false));
}

#[test]
fn a_corrupt_batch_that_the_sync_log_does_not_describe_loses_all_votes_and_the_identity() {
    let mut votes = Votes::new();
    votes.write(Table::Meta, "note/own/identity", "me").write(Table::Meta, "note/members", "them").sync();
    votes.write(Table::Keys, "a", "rotten").write(Table::Keys, "b", "sound").sync().flip("rotten");
    fs::remove_file(&votes.log.segment.sync_log.path).unwrap();
    let found = votes.recover();
    assert_eq!(lost_votes(&found), [KeyRange::ALL]);
    assert!(found.metadata.keys().eq([&b"note/members"[..]]));
}

proptest! {
    #[test]
    fn long_records_are_not_copied_and_are_read_like_short_ones(
        lengths in vec(vec(prop_oneof![0..9_usize, COPIED_BYTES_MAX..COPIED_BYTES_MAX + 3], 1..4), 1..5),
    ) {
        let (mut batches, mut records) = (Batches::default(), Vec::new());
        for (number, lengths) in (1..).zip(&lengths) {
            let mut batch = Batch::default();
            for (key, &length) in (records.len().to_le_bytes()[0]..).zip(lengths) {
                let record = Bytes::from(vec![key; length]);
                batch.put(Table::Keys, [key], record.clone());
                records.push((key, record));
            }
            batches.append(number, &batch);
        }
        let bytes = joined(&batches);
        let found = recovered(&[&bytes], 0);
        prop_assert_eq!((found.last, found.gaps(), batches.len()), (lengths.len() as u64, 0, bytes.len()));
        for (key, record) in records {
            let is_shared = batches.pieces().any(|it| std::ptr::eq(it, &*record));
            prop_assert_eq!(is_shared, record.len() > COPIED_BYTES_MAX);
            prop_assert!(found.recent.get(Table::Keys, &[key]) == Some(Some(record)));
        }
    }

    #[test]
    fn any_bytes_are_survived(bytes in vec(any::<u8>(), 0..400), from: prop::sample::Index) {
        let mut whole = written(1..=3);
        let at = from.index(whole.len());
        whole.splice(at..whole.len().min(at + bytes.len()), bytes);
        recovered(&[&whole], 0);
    }
}
