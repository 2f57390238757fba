//! The outline of an SSTable: a small file that says which keys the SSTable has, without its large records.
//!
//! The library learns a key only by loading the key's whole block. With records of 1 MiB in 16 sorted runs, each seek
//! would read 16 MiB. An outline divides its SSTable into *segments*. A segment is either one block with a large
//! record, whose keys and small records the outline repeats, or some consecutive small blocks. The last keys of the
//! segments also serve as a sample of the SSTable.
//!
//! An outline is written together with its SSTable. Reads are correct without it, so an outline that is
//! missing or corrupt is simply written again.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use lsm_tree::table::Writer;
use lsm_tree::table::block::decoder::ParsedItem as _;
use lsm_tree::{InternalValue, Slice, Table, ValueType};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::file::data_blocks;
use super::handles::{FileHandle, FileOpener};
use super::runs::{Entry, EntryValue};
use crate::engine::files::{create_private_directory, if_present};

/// The directory of the outlines within the data directory.
pub(in crate::engine) const OUTLINES: &str = "outlines";
/// A file has at least this many segments, if it has as many blocks.
const SEGMENTS_MIN: u64 = 32;
/// A segment ends with the block that brings it to this many entries.
const SEGMENT_ENTRIES: u64 = 512;
/// The length from which a record is large. A block ends once it has 4 KiB, so a large record is the last entry of
/// its block.
const LARGE_BYTES: usize = 32 << 10;
/// The key under which an outline stores its own name, and whether the SSTable has large records. The key sorts after
/// all others.
const SUMMARY: &[u8] = &[u8::MAX; 2];

/// An open outline. The file is itself an SSTable, which maps the last key of each segment to the [`Segment`].
pub(super) struct Outline {
    file: FileHandle,
    pub(super) has_large_records: bool,
}

/// Consecutive blocks of an SSTable.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Segment {
    #[serde(skip)]
    pub(super) last_key: Bytes,
    /// The length of the last entry's record, or `None` if that entry is a deletion marker.
    pub(super) last_record_bytes: Option<usize>,
    pub(super) disk_bytes: u64,
    pub(super) entry_count: u64,
    /// The entries, if the segment is a block with a large record.
    pub(super) entries: Option<Vec<Entry>>,
}

impl Segment {
    /// Returns true if the segment is too small a part of `table` to be a sample of its own.
    pub(super) fn is_short(&self, table: &Table) -> bool {
        self.entry_count < SEGMENT_ENTRIES && self.disk_bytes < table.metadata.file_size / SEGMENTS_MIN
    }

    /// Adds the size of `other`.
    pub(super) fn extended_by(self, other: &Self) -> Self {
        Self {
            disk_bytes: self.disk_bytes + other.disk_bytes,
            entry_count: self.entry_count + other.entry_count,
            ..self
        }
    }
}

impl Outline {
    pub(super) fn path(root: &Path, table: &Table) -> PathBuf {
        root.join(OUTLINES).join(Self::name(table))
    }

    /// Returns the name of an SSTable's outline. A rewritten SSTable keeps its id, but gets another name here.
    fn name(table: &Table) -> String {
        format!("{}-{}-{}", table.id(), table.metadata.item_count, *table.metadata.created_at)
    }

    pub(super) fn open(opener: &FileOpener, table: &Table) -> lsm_tree::Result<Self> {
        let file = opener.open_outline(Self::path(&opener.root, table), table.checksum())?;
        let last = file.iter().next_back().ok_or(lsm_tree::Error::Unrecoverable)??;
        let (name, has_large_records): (String, bool) = decode(&last)?;
        // The outline of another SSTable would hide keys.
        if name == Self::name(table) {
            Ok(Self { file, has_large_records })
        } else {
            Err(lsm_tree::Error::Unrecoverable)
        }
    }

    /// Reads all of `table`, and writes its outline.
    pub(super) fn write(opener: &FileOpener, table: &Table) -> lsm_tree::Result<Self> {
        let segments = divide(table)?;
        let path = Self::path(&opener.root, table);
        create_private_directory(&opener.root.join(OUTLINES))?;
        if_present(fs::remove_file(&path))?;
        let mut writer = Writer::new(path, table.id(), 0)?;
        for segment in &segments {
            writer.write(encode(&segment.last_key, segment)?)?;
        }
        let has_large_records = segments.iter().any(|segment| segment.entries.is_some());
        writer.write(encode(SUMMARY, &(Self::name(table), has_large_records))?)?;
        writer.finish()?;
        Self::open(opener, table)
    }

    /// Returns the segments that have a key from `from` on.
    pub(super) fn segments(&self, from: &[u8]) -> impl Iterator<Item = lsm_tree::Result<Segment>> {
        self.file.range(Slice::from(from)..Slice::from(SUMMARY)).map(|stored| {
            let stored = stored?;
            let segment = decode(&stored)?;
            Ok(Segment { last_key: stored.key.user_key.into(), ..segment })
        })
    }
}

fn divide(table: &Table) -> lsm_tree::Result<Vec<Segment>> {
    let is_open = |segment: &mut Segment| segment.entries.is_none() && segment.is_short(table);
    let mut segments = Vec::new();
    for block in data_blocks(table)? {
        let (block, disk_bytes) = block?;
        let entries = || block.iter().map(|entry| outline_entry(&entry.materialize(block.as_slice())));
        let Some(last) = entries().next_back() else { continue };
        let is_large = matches!(last.value, EntryValue::Large { .. });
        let earlier = segments.pop_if(|segment| !is_large && is_open(segment)).unwrap_or_default();
        let segment = Segment {
            last_record_bytes: last.record_bytes(),
            last_key: last.key,
            disk_bytes,
            entry_count: block.len() as u64,
            entries: is_large.then(|| entries().collect()),
        };
        segments.push(segment.extended_by(&earlier));
    }
    Ok(segments)
}

/// Copies an entry out of its block, so that the block can be freed. A large record is left out.
fn outline_entry(stored: &InternalValue) -> Entry {
    let value = match stored.value.len() {
        _ if stored.is_tombstone() => EntryValue::Deleted,
        bytes @ LARGE_BYTES.. => EntryValue::Large { bytes },
        _ => EntryValue::Loaded(Bytes::copy_from_slice(&stored.value)),
    };
    Entry { key: Bytes::copy_from_slice(&stored.key.user_key), seqno: stored.key.seqno, value }
}

fn encode(key: &[u8], value: &impl Serialize) -> io::Result<InternalValue> {
    let bytes = postcard::to_vec(value).map_err(io::Error::other)?;
    Ok(InternalValue::from_components(key, bytes, 0, ValueType::Value))
}

fn decode<T: DeserializeOwned>(stored: &InternalValue) -> io::Result<T> {
    postcard::from_bytes(&stored.value)
        .map_err(|_malformed| io::Error::other("an entry of the outline is malformed"))
}
