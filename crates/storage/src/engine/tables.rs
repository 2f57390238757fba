//! Owns the sorted tables: what the log grows too long for. They are one tree of `lsm-tree`, which leaves the log to
//! its user. Refuses to take anything but a whole stretch of the log, so that what the tables hold is always what
//! the directory once held.
//!
//! A key in the tree begins with the number of its table. Beside the records stands the number of the last batch that
//! was added.

use super::damage;
use super::recent::Recent;
use super::{ReadError, Table};
use crate::format;
use bytes::Bytes;
use lsm_tree::compaction::Leveled;
use lsm_tree::config::{CompressionPolicy, PinningPolicy};
use lsm_tree::{
    AbstractTree, AnyTree, Cache, CompressionType, Config, Guard, IterGuardImpl, SeqNo, SequenceNumberCounter,
};
use std::fmt;
use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

/// Bytes of each file that a compaction writes. Small files keep what it writes before it may delete, and so the reserve,
/// small.
const FILE_BYTES: u64 = 16 << 20;
/// So many additions are merged at once into what is there. A merge writes all that it touches, which with keys that are hashed is a whole
/// level: the rarer, the less a write costs, and the more files a read has to ask.
const ADDITIONS_MERGED: u8 = 16;
/// The same on a disk that has less than [`ROOMY_BYTES`] free: such a merge fits into the reserve.
const ADDITIONS_MERGED_TIGHT: u8 = 4;
/// Several times what the larger merge writes before it may delete.
const ROOMY_BYTES: u64 = 4 << 30;
/// Nobody reads an earlier state. With the next number in its place, the files that a merge replaces stay until the next merge.
const NO_SNAPSHOT: SeqNo = SeqNo::MAX;
/// Where the number of the last batch stands, beyond all tables.
const LAST_BATCH: &[u8] = &[u8::MAX];

/// Tables in a directory of their own.
pub(super) struct Tables {
    tree: AnyTree,
}

impl Tables {
    /// Opens the tables in `path`, making them if there are none, with so many bytes of memory for what was read last.
    pub(super) fn open(path: &Path, cache_bytes: u64) -> Result<Self, lsm_tree::Error> {
        let (seqno, visible) = (SequenceNumberCounter::default(), SequenceNumberCounter::default());
        let compression = CompressionPolicy::all(CompressionType::Lz4);
        let tree = Config::new(path, seqno.clone(), visible.clone())
            .use_cache(Arc::new(Cache::with_capacity_bytes(cache_bytes)))
            .data_block_compression_policy(compression)
            // Otherwise a get that misses the cache reads a file's whole filter and index.
            .filter_block_partitioning_policy(PinningPolicy::all(true))
            .index_block_partitioning_policy(PinningPolicy::all(true))
            .open()?;
        let next = tree.get_highest_seqno().map_or(1, |highest| highest + 1);
        seqno.fetch_max(next);
        visible.fetch_max(next);
        Ok(Self { tree })
    }

    /// The number of the last batch that was added; `None` if these tables are new.
    pub(super) fn last_batch(&self) -> Result<Option<u64>, ReadError> {
        let number =
            self.tree.get(LAST_BATCH, SeqNo::MAX).map_err(|error| read_error(Table::Meta, &error))?;
        Ok(number.and_then(|number| number.as_ref().try_into().ok()).map(u64::from_le_bytes))
    }

    pub(super) fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let record = self.tree.get(place(table, key), SeqNo::MAX);
        Ok(record.map_err(|error| read_error(table, &error))?.map(Bytes::from))
    }

    /// The records from `from` on and below `to`.
    pub(super) fn range(&self, table: Table, from: &[u8], to: Option<&[u8]>) -> Stored<'_> {
        let to = to.map_or_else(|| vec![table.number() + 1], |to| place(table, to));
        let next = Bytes::copy_from_slice(from);
        let records = self.iterate(table, &next, &to);
        Stored { tables: self, table, records, next, to, damage: None }
    }

    fn iterate(&self, table: Table, from: &[u8], to: &[u8]) -> Records {
        let from = place(table, from);
        let upper = if *to < *from { &from[..] } else { to };
        self.tree.range::<&[u8], _>((Bound::Included(&from[..]), Bound::Excluded(upper)), SeqNo::MAX, None)
    }

    /// Adds what the log said last on every key, up to the batch with this number, at once or not at all. It survives a loss of
    /// power.
    pub(super) fn add(&self, recent: &Recent, last_batch: u64) -> Result<(), lsm_tree::Error> {
        self.fill(recent.all(), last_batch)
    }

    /// Adds records, and removals of some, which come in the order of tables and keys.
    pub(super) fn fill(
        &self,
        records: impl IntoIterator<Item = (Table, impl AsRef<[u8]>, Option<Bytes>)>,
        last_batch: u64,
    ) -> Result<(), lsm_tree::Error> {
        let mut added = self.tree.ingestion()?;
        for (table, key, record) in records {
            match record {
                Some(record) => added.write(place(table, key.as_ref()), record)?,
                None => added.write_tombstone(place(table, key.as_ref()))?,
            }
        }
        added.write(LAST_BATCH, last_batch.to_le_bytes())?;
        added.finish()
    }

    /// Merges files until there is nothing to merge, or `go_on` says no. So many bytes of the disk are `free`.
    pub(super) fn compact(&self, free: u64, go_on: impl Fn() -> bool) -> Result<(), lsm_tree::Error> {
        let additions = if free < ROOMY_BYTES { ADDITIONS_MERGED_TIGHT } else { ADDITIONS_MERGED };
        let strategy =
            Arc::new(Leveled::default().with_table_target_size(FILE_BYTES).with_l0_threshold(additions));
        let files = || (0..7).map(|level| self.tree.level_table_count(level)).collect::<Vec<_>>();
        loop {
            let before = (files(), self.tree.disk_space());
            self.tree.compact(strategy.clone(), NO_SNAPSHOT)?;
            if !go_on() || before == (files(), self.tree.disk_space()) {
                return Ok(());
            }
        }
    }

    /// Merges all files into new ones without what was removed or overwritten. Meanwhile both are on disk.
    pub(super) fn rewrite(&self) -> Result<(), lsm_tree::Error> {
        self.tree.major_compact(FILE_BYTES, NO_SNAPSHOT)
    }

    /// How long the files are together.
    pub(super) fn bytes(&self) -> u64 {
        self.tree.disk_space()
    }

    /// About how many records there are, overwritten and removed ones included.
    pub(super) fn len_about(&self) -> usize {
        self.tree.approximate_len()
    }
}

impl fmt::Debug for Tables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tables").field("files", &self.tree.table_count()).finish_non_exhaustive()
    }
}

/// Where a key of a table is in the tree.
fn place(table: Table, key: &[u8]) -> Vec<u8> {
    [&[table.number()], key].concat()
}

type Records = Box<dyn DoubleEndedIterator<Item = IterGuardImpl> + Send>;

/// The stored records of an interval of a table, past whatever is damaged: such a stretch is one empty record.
pub(super) struct Stored<'a> {
    tables: &'a Tables,
    table: Table,
    records: Records,
    /// Where the next record may be.
    next: Bytes,
    /// Where they end, in the tree.
    to: Vec<u8>,
    /// What was passed, if anything.
    pub(super) damage: Option<ReadError>,
}

impl Stored<'_> {
    fn pass_damage(&mut self, damage: ReadError) -> (Bytes, Bytes) {
        let readable = |place: &[u8]| {
            let first = self.tables.iterate(self.table, place, &self.to).next();
            first.is_none_or(|entry| entry.into_inner().is_ok())
        };
        let (unreadable, next) = damage::past(&self.next, readable);
        tracing::debug!(%damage, from = ?self.next, to = ?unreadable, "records cannot be read");
        self.damage = Some(damage);
        // Nothing is left above a place beyond all others.
        self.next = next.unwrap_or_else(|| Bytes::from_static(&[u8::MAX; 64]));
        self.records = self.tables.iterate(self.table, &self.next, &self.to);
        (unreadable, Bytes::new())
    }
}

impl Iterator for Stored<'_> {
    type Item = Result<(Bytes, Bytes), ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.records.next()?.into_inner() {
            Ok((place, record)) => {
                let key = Bytes::from(place).slice(1..);
                self.next = format::successor(&key);
                Ok((key, Bytes::from(record)))
            }
            Err(error) => match read_error(self.table, &error) {
                damage @ ReadError::Damaged { .. } => Ok(self.pass_damage(damage)),
                error @ (ReadError::Io { .. } | ReadError::Refused(_)) => Err(error),
            },
        })
    }
}

pub(super) fn read_error(table: Table, error: &lsm_tree::Error) -> ReadError {
    let reason = in_words(error);
    match error {
        lsm_tree::Error::Io(_) => ReadError::Io { table, reason },
        _ => ReadError::Damaged { table, reason },
    }
}

/// What the library means, for a person: its own texts are what a debugger would print.
pub(super) fn in_words(error: &lsm_tree::Error) -> String {
    use lsm_tree::Error;
    match error {
        Error::Io(error) => return error.to_string(),
        Error::ChecksumMismatch { .. } => "a block's checksum is wrong",
        Error::Decompress(_) => "a block cannot be unpacked",
        Error::InvalidVersion(_) => "it has an unknown format",
        Error::Unrecoverable => "files of it are missing or damaged",
        other => {
            tracing::debug!(?other, "the tables failed");
            "what is in its files makes no sense"
        }
    }
    .to_owned()
}

/// Whether an I/O error says that a file is missing or cut short, rather than out of reach.
pub(super) fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof | ErrorKind::InvalidData)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_librarys_errors_are_told_in_words() {
        let failing = lsm_tree::Error::Io(io::Error::from(ErrorKind::PermissionDenied));
        assert_eq!(
            read_error(Table::Keys, &failing).to_string(),
            "cannot read table keys: permission denied"
        );
        for error in [lsm_tree::Error::Unrecoverable, lsm_tree::Error::InvalidTrailer] {
            let told = in_words(&error);
            assert!(!told.contains(&format!("{error:?}")), "{told}");
        }
    }

    #[test]
    fn a_rewrite_leaves_no_file_of_what_was_removed() {
        let directory = tempfile::tempdir().unwrap();
        let tables = Tables::open(directory.path(), 1 << 20).unwrap();
        for record in [Some(Bytes::from("record")), None] {
            tables
                .fill((0..1000_u32).map(|it| (Table::Registers, it.to_be_bytes(), record.clone())), 1)
                .unwrap();
        }
        tables.rewrite().unwrap();
        assert_eq!(
            (tables.len_about(), std::fs::read_dir(directory.path().join("tables")).unwrap().count()),
            (1, 1)
        );
    }
}
