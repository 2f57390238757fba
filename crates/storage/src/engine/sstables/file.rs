//! Reads one SSTable file block by block, without its index, and rewrites it without its corrupt blocks.
//!
//! This is the only module that depends on the file format of `lsm-tree` 3: a sequence of checksummed data
//! blocks in key order, then index, filter and metadata blocks, then a table of contents and a footer.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use chinwag_safety::without_rule;
use lsm_tree::coding::Decode;
use lsm_tree::file::MAGIC_BYTES;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, DataBlock, Writer};
use lsm_tree::{CompressionType, InternalValue, Slice};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use super::DATABASE;
use crate::engine::ColumnFamily;
use crate::engine::files::{if_present, make_private};
use crate::engine::losses::KeyRange;
use crate::format;

/// The compression of all data blocks.
pub(super) const COMPRESSION: CompressionType = CompressionType::Lz4;
/// The size of one read of consecutive blocks.
const READ_BYTES: usize = 64 << 10;
/// The footer: magic bytes, two format bytes, and the checksum, offset and length of the table of contents.
const FOOTER_BYTES: usize = 38;
const FOOTER_MAGIC: &[u8] = b"SFA!";
/// A table of contents has a few short entries.
const CONTENTS_BYTES_MAX: usize = 1024;

/// The facts about an SSTable file that salvage needs when the file itself is damaged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileSummary {
    /// The file's name, as a number.
    pub(super) id: u64,
    /// XXH3-128 of the whole file.
    pub(super) checksum: u128,
    pub(super) first_key: Bytes,
    pub(super) last_key: Bytes,
    /// For each column family that has records in the file, the range of those records.
    pub(super) extents: Vec<KeyRange>,
}

/// An intact data block.
#[derive(Debug)]
pub(in crate::engine) struct IntactBlock {
    /// The block's bytes within its file.
    pub(in crate::engine) span: Range<usize>,
    /// The block's records and tombstones, in key order.
    pub(in crate::engine) entries: Vec<InternalValue>,
}

impl FileSummary {
    /// Describes a file that the library has just written or opened.
    pub(super) fn of(file: &lsm_tree::Table) -> Self {
        let extent = |family: ColumnFamily| {
            let bounds = Slice::from([family.number()])..Slice::from([family.number() + 1]);
            match (file.range(bounds.clone()).next()?, file.range(bounds).next_back()?) {
                (Ok(first), Ok(last)) => {
                    Some(KeyRange::new(&first.key.user_key, Some(&format::successor(&last.key.user_key))))
                }
                (Err(_), _) | (_, Err(_)) => Some(KeyRange::prefixed(&[family.number()])),
            }
        };
        Self {
            id: file.id(),
            checksum: file.checksum().into_u128(),
            first_key: Bytes::copy_from_slice(file.metadata.key_range.min()),
            last_key: Bytes::copy_from_slice(file.metadata.key_range.max()),
            extents: ColumnFamily::ALL.into_iter().filter_map(extent).collect(),
        }
    }

    pub(super) fn keys(&self) -> KeyRange {
        KeyRange { from: self.first_key.clone(), to: Some(format::successor(&self.last_key)) }
    }

    /// True if the file at `path` exists and has its original contents.
    pub(super) fn matches(&self, path: &Path) -> io::Result<bool> {
        let Some(mut file) = if_present(File::open(path))? else { return Ok(false) };
        let mut hasher = Xxh3Default::new();
        io::copy(&mut file, &mut hasher)?;
        Ok(hasher.digest128() == self.checksum)
    }

    /// Copies the intact records of the file at `corrupt`, which may be missing, to a new file at `target`.
    /// Returns the summary of the new file, and the key ranges of the blocks that were left out.
    pub(super) fn salvage(&self, corrupt: &Path, target: &Path) -> lsm_tree::Result<(Self, Vec<KeyRange>)> {
        let bytes = if_present(fs::read(corrupt))?.unwrap_or_default();
        let mut lost = Vec::new();
        let mut entries = Vec::new();
        let mut remaining = self.keys();
        let mut position = 0;
        for block in intact_blocks(&bytes) {
            let (Some(first), Some(last)) = (block.entries.first(), block.entries.last()) else { continue };
            // A stored value may itself contain blocks. Their keys are out of order.
            if !remaining.contains(&first.key.user_key) || !remaining.contains(&last.key.user_key) {
                continue;
            }
            if block.span.start != position {
                lost.push(KeyRange::new(&remaining.from, Some(&first.key.user_key)));
            }
            position = block.span.end;
            remaining.from = format::successor(&last.key.user_key);
            entries.extend(block.entries);
        }
        without_rule!(SalvageRegisters, {
            let registers = [ColumnFamily::Registers as u8, ColumnFamily::RegisterTombstones as u8];
            entries.retain(|entry| !registers.contains(&entry.key.user_key[0]));
        });
        lost.extend(remaining.intersection(&KeyRange::ALL));
        if entries.is_empty() {
            // The manifest requires a file, and the library writes no empty one. No real key is as long as
            // this one.
            let key = [&self.first_key[..], &[0; format::KEY_BYTES_BOUND]].concat();
            entries.push(InternalValue::new_tombstone(&key[..key.len().min(usize::from(u16::MAX))], 0));
        }
        let lost =
            lost.iter().flat_map(|range| self.extents.iter().filter_map(|extent| range.intersection(extent)));
        Ok((self.rewrite(target, entries.into_iter().map(Ok))?, lost.collect()))
    }

    /// Writes `entries`, of which there is at least one, to a new file with this one's id. `path` is directly in
    /// the data directory.
    pub(super) fn rewrite(
        &self,
        path: &Path,
        entries: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
    ) -> lsm_tree::Result<Self> {
        let mut writer = create_private(path, self.id)?
            .use_data_block_compression(COMPRESSION)
            .use_partitioned_index()
            .use_partitioned_filter();
        let mut first_key = None;
        let mut last_key = None;
        for entry in entries {
            let entry = entry?;
            first_key.get_or_insert_with(|| entry.key.user_key.clone());
            last_key = Some(entry.key.user_key.clone());
            writer.write(entry)?;
        }
        let [first_key, last_key] =
            [first_key, last_key].map(|key| Bytes::copy_from_slice(key.as_deref().unwrap_or_default()));
        let (_, checksum) = writer.finish()?.ok_or(lsm_tree::Error::Unrecoverable)?;
        Ok(Self { checksum: checksum.into_u128(), first_key, last_key, ..self.clone() })
    }
}

/// Creates a private file at `path`, which is directly in the data directory. The library takes a file's mode from the umask,
/// so the file begins in the database's directory, which is always private.
fn create_private(path: &Path, id: u64) -> lsm_tree::Result<Writer> {
    let hidden = path.with_file_name(DATABASE).join("empty.new");
    if_present(fs::remove_file(&hidden))?;
    let writer = Writer::new(hidden.clone(), id, 0)?;
    // Some file systems have no modes, of which the node has warned at its start.
    make_private(&hidden).ok();
    fs::rename(hidden, path)?;
    Ok(writer)
}

/// Reads the data blocks of a file in order, past the block cache. Each block comes with its size on disk.
pub(super) fn data_blocks(
    file: &lsm_tree::Table,
) -> io::Result<impl Iterator<Item = lsm_tree::Result<(DataBlock, u64)>>> {
    let mut reader = BufReader::with_capacity(READ_BYTES, File::open(&*file.path)?);
    Ok((0..file.metadata.data_block_count).map(move |_| {
        let block = Block::from_reader(&mut reader, COMPRESSION)?;
        let disk_bytes = Header::serialized_len() as u64 + u64::from(block.header.data_length);
        Ok((DataBlock::new(block), disk_bytes))
    }))
}

/// The intact data blocks among the bytes of a file, in file order.
pub(in crate::engine) fn intact_blocks(bytes: &[u8]) -> impl Iterator<Item = IntactBlock> {
    let mut position = 0;
    std::iter::from_fn(move || {
        loop {
            let start = position
                + bytes.get(position..)?.array_windows().position(|window| *window == MAGIC_BYTES)?;
            let Ok(header) = Header::decode_from(&mut &bytes[start..]) else {
                position = start + 1;
                continue;
            };
            position = (start + Header::serialized_len()).saturating_add(header.data_length as usize);
            if header.block_type == BlockType::Data
                && let Ok(block) = Block::from_reader(&mut bytes.get(start..position)?, COMPRESSION)
            {
                let block = DataBlock::new(block);
                let entries = block.iter().map(|entry| entry.materialize(block.as_slice())).collect();
                return Some(IntactBlock { span: start..position, entries });
            }
        }
    })
}

/// True if the file has a footer that does not match its table of contents. The library must not open such a
/// file, because it may abort the process. A file without a footer, which a crash can leave, gives an
/// ordinary error.
pub(super) fn has_corrupt_footer(path: &Path) -> io::Result<bool> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    let start = length.saturating_sub((CONTENTS_BYTES_MAX + FOOTER_BYTES) as u64);
    let mut tail = vec![0; usize::try_from(length - start).map_err(io::Error::other)?];
    file.read_exact_at(&mut tail, start)?;
    let Some((before, footer)) = tail.split_last_chunk::<FOOTER_BYTES>() else { return Ok(false) };
    let contents_match = || {
        let checksum = u128::from_le_bytes(*footer[6..].first_chunk()?);
        let offset = u64::from_le_bytes(*footer[22..].first_chunk()?);
        let contents = before.get(usize::try_from(offset.checked_sub(start)?).ok()?..)?;
        Some(xxh3_128(contents) == checksum)
    };
    Ok(footer.starts_with(FOOTER_MAGIC) && contents_match() != Some(true))
}
