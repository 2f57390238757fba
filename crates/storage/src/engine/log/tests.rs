//! What is written to a log is read from it, whatever became of it since.

use super::*;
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

/// Reads files with these bytes, numbered from 1, beside tables that have the first `flushed` batches.
fn recovered(files: &[&[u8]], flushed: u64) -> Recovered {
    let directory = TempDir::new().unwrap();
    for (segment, bytes) in (1..).zip(files) {
        fs::write(path_of(directory.path(), segment), bytes).unwrap();
    }
    let found = recover(directory.path(), flushed).unwrap();
    found.cut().unwrap();
    let again = recover(directory.path(), flushed).unwrap();
    assert_eq!((again.last, again.gaps), (found.last, found.gaps));
    assert!(again.torn.is_none(), "it was cut off");
    found
}

fn last(found: &Recovered) -> Option<Option<Bytes>> {
    found.recent.get(Table::Keys, b"last")
}

#[test]
fn what_is_written_is_read_in_order() {
    let found = recovered(&[&written(1..=3), &written(4..=5), b""], 0);
    assert_eq!((found.last, found.segment, found.gaps), (5, 3, 0));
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
    assert_eq!((found.last, found.gaps, found.recent.get(Table::Keys, b"key 4")), (6, 0, None));
    let found = recovered(&[&written(1..=2), &written(3..=4)], 4);
    assert_eq!((found.last, found.gaps, found.recent.len()), (4, 0, 0));
}

#[test]
fn an_end_that_is_torn_anywhere_is_cut_off() {
    let (whole, bytes) = (written(1..=2).len(), written(1..=3));
    for end in whole..bytes.len() {
        for zeros in [0, 50] {
            let torn = [&bytes[..end], &vec![0; zeros]].concat();
            let found = recovered(&[&torn], 0);
            assert_eq!((found.last, found.gaps), (2, 0), "{end} bytes and {zeros} zeros");
            assert_eq!(last(&found), Some(Some("2".into())));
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
        assert_eq!((found.last, found.gaps), (last, 1));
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
    assert_eq!((found.last, found.gaps, last(&found)), (6, 1, Some(Some("6".into()))));
    let found = recovered(&[&bytes[..end]], 0);
    assert_eq!((found.last, found.gaps), (4, 0));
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
        prop_assert_eq!((found.last, found.gaps, batches.len()), (lengths.len() as u64, 0, bytes.len()));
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
