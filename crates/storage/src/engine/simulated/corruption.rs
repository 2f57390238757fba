//! Corruption of the files of a simulated disk, and the records that it destroys.

use super::{PAGE_BYTES, SimulatedDisk};
use crate::engine::ColumnFamily;
use crate::engine::files::if_present;
use crate::engine::losses::KeyRange;
use crate::engine::sstables::{CATALOG, DATABASE, intact_blocks, split_by_family};
use crate::engine::wal::{WalDirectories, frames, unpadded_len};
use crate::format;
use bytes::Bytes;
use lsm_tree::file::{CURRENT_VERSION_FILE, TABLES_FOLDER};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::PathBuf;

/// The number of random places that are tried before [`SimulatedDisk::damage`] gives up.
const ATTEMPTS: usize = 64;
/// The share of damage that is placed in the last [`TAIL_BYTES`] of a file. The end holds the newest WAL
/// record or the footer of an SSTable, which uniformly placed damage would rarely hit.
const TAIL_SHARE: f64 = 0.3;
const TAIL_BYTES: usize = 256;

/// A way to corrupt one file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CorruptionKind {
    /// One bit is inverted.
    FlipBit,
    /// One aligned page of 4 KiB is overwritten with zeros.
    ZeroPage,
    /// The file loses its end.
    Truncate,
    /// The file is removed.
    Delete,
}

/// A class of files in a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// A segment of the write-ahead log.
    Wal,
    /// A file of the sync log.
    SyncLog,
    /// An SSTable.
    SsTable,
    /// The SSTable manifest, the file that names it, or the catalog that has its second copy.
    Manifest,
}

/// The replicated records that corruption has destroyed, on one disk or on several.
#[derive(Debug, Clone, Default)]
pub struct CorruptedRecords {
    /// The keys whose states or hints are destroyed.
    keys: BTreeSet<Bytes>,
    /// The ranges of the register column family in which votes may be destroyed.
    registers: Vec<KeyRange>,
}

impl CorruptedRecords {
    /// Adds the records of `other`.
    pub fn extend(&mut self, other: &Self) {
        self.keys.extend(other.keys.iter().cloned());
        self.registers.extend_from_slice(&other.registers);
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.keys.intersection(&other.keys).next().is_some()
            || self.registers.iter().any(|own| other.registers.iter().any(|theirs| own.overlaps(theirs)))
    }

    fn add(&mut self, family: ColumnFamily, key: &[u8]) {
        match family {
            ColumnFamily::Keys => drop(self.keys.insert(Bytes::copy_from_slice(key))),
            ColumnFamily::Hints => {
                let hint = format::parse_hint_key(&Bytes::copy_from_slice(key));
                self.keys.extend(hint.map(|(_, key)| format::state_key(&key)));
            }
            ColumnFamily::Registers => self.registers.push(KeyRange::single(key)),
            // No other replica has the same record.
            ColumnFamily::Clocks
            | ColumnFamily::Meta
            | ColumnFamily::LeafDigests
            | ColumnFamily::DirtyLeaves
            | ColumnFamily::RegisterTombstones
            | ColumnFamily::Index
            | ColumnFamily::ChangeLog => {}
        }
    }

    /// The records in the bytes `span` of a WAL segment.
    fn of_wal(file: &[u8], span: &Range<usize>) -> Self {
        let mut records = Self::default();
        let mut start = 0;
        for frame in frames(file) {
            if std::mem::replace(&mut start, frame.end) < span.end && span.start < frame.end {
                frame.changes().for_each(|(family, key, _)| records.add(family, key));
            }
        }
        records
    }

    /// The records in the bytes `span` of an SSTable. A lost block may have held any register between its
    /// neighbours.
    fn of_sstable(file: &[u8], span: &Range<usize>) -> Self {
        let mut records = Self::default();
        let blocks: Vec<_> = intact_blocks(file).collect();
        for (index, block) in blocks.iter().enumerate() {
            if block.span.start >= span.end || span.start >= block.span.end {
                continue;
            }
            for (family, key) in block.entries.iter().filter_map(|entry| entry.key.user_key.split_first()) {
                ColumnFamily::ALL.get(usize::from(*family)).inspect(|&&family| records.add(family, key));
            }
            let before = index.checked_sub(1).and_then(|index| blocks[index].entries.last());
            let after = blocks.get(index + 1).and_then(|block| block.entries.first());
            let from = before.or_else(|| block.entries.first()).map(|entry| &entry.key.user_key[..]);
            let between = KeyRange::new(from.unwrap_or_default(), after.map(|entry| &entry.key.user_key[..]));
            let registers = split_by_family(&between).filter(|range| range.family == ColumnFamily::Registers);
            records.registers.extend(registers.map(|range| range.keys));
        }
        records
    }
}

impl SimulatedDisk {
    /// Kills the engine and damages a random file of `kind` at a random place that holds none of the records
    /// in `spare`. Returns the destroyed records, or `None` if no such place was found and nothing was
    /// damaged.
    ///
    /// # Errors
    /// The operating system's error for the temporary files.
    pub fn damage(
        &self,
        damage: CorruptionKind,
        kind: FileKind,
        spare: &CorruptedRecords,
    ) -> io::Result<Option<CorruptedRecords>> {
        self.kill();
        let files = self.files_of(kind)?;
        let rng = &mut self.device.0.lock().rng;
        for _ in 0..ATTEMPTS {
            let Some(path) = files.choose(rng) else { break };
            let mut bytes = fs::read(path)?;
            let length = if kind == FileKind::Wal { unpadded_len(&bytes) } else { bytes.len() };
            let Some(span) = damage.draw_span(length, rng) else { continue };
            let records = match kind {
                // A WAL that ends between two batches after the last sync on record is an undetectable
                // rollback.
                FileKind::Wal
                    if damage == CorruptionKind::Truncate && is_between_frames(&bytes, span.start) =>
                {
                    continue;
                }
                FileKind::Wal => CorruptedRecords::of_wal(&bytes, &span),
                FileKind::SsTable => CorruptedRecords::of_sstable(&bytes, &span),
                FileKind::SyncLog | FileKind::Manifest => CorruptedRecords::default(),
            };
            if records.overlaps(spare) {
                continue;
            }
            tracing::debug!(?damage, path = %path.display(), ?span, "injecting file corruption");
            match damage {
                CorruptionKind::FlipBit => bytes[span.start] ^= 1 << rng.random_range(0..u8::BITS),
                CorruptionKind::ZeroPage => bytes[span].fill(0),
                CorruptionKind::Truncate => bytes.truncate(span.start),
                CorruptionKind::Delete => return fs::remove_file(path).map(|()| Some(records)),
            }
            return fs::write(path, bytes).map(|()| Some(records));
        }
        Ok(None)
    }

    /// The files of one kind, in order of their names.
    fn files_of(&self, kind: FileKind) -> io::Result<Vec<PathBuf>> {
        let data = self.data();
        let WalDirectories { wal, sync_log } = WalDirectories::within(&data);
        let directory = match kind {
            FileKind::Wal => wal,
            FileKind::SyncLog => sync_log,
            FileKind::SsTable => data.join(DATABASE).join(TABLES_FOLDER),
            FileKind::Manifest => {
                let pointer = data.join(DATABASE).join(CURRENT_VERSION_FILE);
                let version = if_present(fs::read(&pointer))?.and_then(|bytes| bytes.first_chunk().copied());
                let manifest = version
                    .map(|version| data.join(DATABASE).join(format!("v{}", u64::from_le_bytes(version))));
                return Ok(manifest
                    .into_iter()
                    .chain([pointer, data.join(CATALOG)])
                    .filter(|path| path.exists())
                    .collect());
            }
        };
        let entries = if_present(fs::read_dir(directory))?.into_iter().flatten();
        let mut files = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        files.sort_unstable();
        Ok(files)
    }
}

impl CorruptionKind {
    /// The bytes that the damage destroys in a file of this length. `None` if the file has no bytes to
    /// destroy.
    fn draw_span(self, length: usize, rng: &mut StdRng) -> Option<Range<usize>> {
        if self == Self::Delete {
            return Some(0..length);
        }
        let first = if rng.random_bool(TAIL_SHARE) { length.saturating_sub(TAIL_BYTES) } else { 0 };
        let offset = (length > 0).then(|| rng.random_range(first..length))?;
        let page = offset - offset % PAGE_BYTES;
        Some(match self {
            Self::FlipBit => offset..offset + 1,
            Self::ZeroPage => page..length.min(page + PAGE_BYTES),
            Self::Truncate | Self::Delete => offset..length,
        })
    }
}

fn is_between_frames(file: &[u8], offset: usize) -> bool {
    offset == 0 || frames(file).any(|frame| frame.end == offset)
}
