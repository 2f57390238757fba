//! Backup and restore: which records a backup contains, in which order, and the file format.
//!
//! Corrupt records are left out of a backup, and a truncated or corrupt file is rejected.
//!
//! ```text
//! "chinwag backup 2\n" | chunk | chunk | ... | last chunk
//!
//! chunk   | length u32 BE | checksum u64 BE | body: `length` bytes, postcard of `Chunk` |
//! checksum = XXH3-64( number of the chunk u64 BE, from 0 | body )
//! ```
//!
//! A running node keeps accepting writes while its records are read page by page. The replica clocks are read
//! before the key states. A version that arrives in between is therefore in the file but not in its replica
//! clock, and the restored store adds such versions to the clock when it scans the records. In the opposite
//! order a clock could contain a version that the file lacks, and anti-entropy would never restore that
//! version. Each key state is consistent in itself, but a backup does not preserve the order of writes to
//! different keys.
//!
//! A restored data directory is a stale copy: its node generates a new actor, as at every start, and its
//! replica clocks claim no more than the backup holds. If a corrupt record was left out, the clocks are
//! discarded. Otherwise they would contain the lost versions, so this replica would reject those versions and
//! make the other replicas drop them.

use crate::engine::{AdmissionError, ColumnFamily, ReadError};
use crate::engine::{CloseError, CommitError, DiskEngine, DiskOptions, Engine, EngineOpenError, WriteBatch};
use crate::format;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3Default;

const MAGIC: &[u8] = b"chinwag backup 2\n";
/// The prefix that the backups of all format versions share.
const MAGIC_PREFIX: &[u8] = b"chinwag backup ";
/// The prefix of the backup of a whole cluster, which has another format.
const CLUSTER_MAGIC_PREFIX: &[u8] = b"chinwag cluster ";
/// A page ends once it holds this many bytes of records.
const PAGE_BYTES: usize = 1 << 20;
/// The number of records in one engine scan.
const PAGE_RECORDS: usize = 256;
/// The maximum length of a chunk: one page plus the longest record.
const CHUNK_BYTES_MAX: usize = 64 << 20;

/// The number of a column family in a backup, which also sets the order in which column families are read.
/// `None` if backups leave the column family out.
const fn number_in_backup(family: ColumnFamily) -> Option<u8> {
    match family {
        ColumnFamily::Meta => Some(0),
        ColumnFamily::Clocks => Some(1),
        ColumnFamily::Keys => Some(2),
        ColumnFamily::Hints => Some(3),
        ColumnFamily::Registers => Some(4),
        ColumnFamily::RegisterTombstones => Some(5),
        // The restored node rebuilds these from the keys and the registers.
        ColumnFamily::LeafDigests | ColumnFamily::DirtyLeaves | ColumnFamily::Index => None,
        // A watch cannot continue across a restore.
        ColumnFamily::ChangeLog => None,
    }
}

/// True if a backup contains the records of the column family `family`.
#[must_use]
pub const fn is_backed_up(family: ColumnFamily) -> bool {
    number_in_backup(family).is_some()
}

fn family_of(number: u8) -> Option<ColumnFamily> {
    ColumnFamily::ALL.into_iter().find(|&family| number_in_backup(family) == Some(number))
}

/// A stored record, with its column family and key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    /// The column family's number in the backup.
    family: u8,
    key: Bytes,
    record: Bytes,
}

/// The position at which a backup continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupCursor {
    family: u8,
    from: Bytes,
}

impl BackupCursor {
    /// This cursor with `tag` added. The tag is part of an existing field, because clients of 0.1.1 decode
    /// cursors.
    pub(crate) fn with_tag(self, tag: u64) -> Self {
        Self { from: [&tag.to_be_bytes(), &self.from[..]].concat().into(), ..self }
    }

    /// The cursor that [`with_tag`](Self::with_tag) was called on. `None` if the tag was not `tag`.
    pub(crate) fn without_tag(&self, tag: u64) -> Option<Self> {
        let from = self.from.strip_prefix(&tag.to_be_bytes())?;
        Some(Self { family: self.family, from: self.from.slice_ref(from) })
    }
}

/// One page of an engine's records, as read for a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPage {
    /// The intact records.
    pub records: Vec<BackupRecord>,
    /// The number of corrupt records that were left out. A caller that knows of other losses may add them.
    pub corrupt: u64,
    /// The position of the next page; `None` on the last page.
    pub next: Option<BackupCursor>,
}

impl BackupPage {
    /// The name and the value of each [metadata record](crate::Store::metadata) in the page.
    pub fn metadata(&self) -> impl Iterator<Item = (String, Bytes)> {
        let family = ColumnFamily::Meta;
        let records =
            self.records.iter().filter(move |record| Some(record.family) == number_in_backup(family));
        records.filter_map(move |BackupRecord { key, record, .. }| {
            let name = key.strip_prefix(&format::metadata_key("")[..])?;
            Some((
                String::from_utf8_lossy(name).into_owned(),
                format::decode_record(family, key, record).ok()?,
            ))
        })
    }
}

/// The record counts of a backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    /// The number of records in the backup.
    pub records: u64,
    /// The number of records that were corrupt on the source node, and are missing from the backup.
    pub corrupt: u64,
}

#[derive(Debug, Serialize, Deserialize)]
enum Chunk {
    Records(Vec<BackupRecord>),
    /// The last chunk. A file without it is truncated.
    End(BackupSummary),
}

/// The reason why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The operating system returned a read error.
    #[error(transparent)]
    Read(io::Error),
    /// The file is not a chinwag backup.
    #[error("the file is not a chinwag backup")]
    NotABackup,
    /// The file is the backup of a whole cluster.
    #[error("the file is the backup of a cluster, not of one node\nhint: use `chinwag cluster restore`")]
    ClusterBackup,
    /// Another version of chinwag wrote the backup. Restore it with that version.
    #[error("the backup was created by an incompatible version of chinwag")]
    Version,
    /// The file is truncated. Use another copy.
    #[error("the backup is truncated")]
    Truncated,
    /// The file is corrupt. Use another copy.
    #[error("the backup is corrupt near offset {chunk} MiB")]
    Corrupt {
        /// The number of intact chunks before the corrupt one.
        chunk: u64,
    },
}

/// The reason why a restore failed. The caller must remove the partly written data directory.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The new data directory cannot be created or opened.
    #[error(transparent)]
    Open(#[from] EngineOpenError),
    /// The engine of the new data directory rejects writes, for example because the disk is full.
    #[error(transparent)]
    Rejected(#[from] AdmissionError),
    /// A write failed.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// Closing the engine failed.
    #[error(transparent)]
    Close(#[from] CloseError),
}

/// Reads the page of `engine`'s records that starts at `cursor`, or the first page if `cursor` is `None`.
///
/// # Errors
/// See [`ReadError`].
pub fn backup_page(engine: &dyn Engine, cursor: Option<&BackupCursor>) -> Result<BackupPage, ReadError> {
    let (mut family_number, mut from) = cursor.map_or((0, Bytes::new()), |it| (it.family, it.from.clone()));
    let mut page = BackupPage { records: Vec::new(), corrupt: 0, next: None };
    let mut bytes = 0;
    while let Some(family) = family_of(family_number) {
        if bytes >= PAGE_BYTES {
            page.next = Some(BackupCursor { family: family_number, from });
            break;
        }
        let records = engine.scan(family, &from, None, PAGE_RECORDS)?;
        match records.last() {
            Some((last, _)) if records.len() == PAGE_RECORDS => from = format::successor(last),
            Some(_) | None => (family_number, from) = (family_number + 1, Bytes::new()),
        }
        let index = number_in_backup(family);
        for (key, record) in records {
            if !format::is_intact(family, &key, &record) {
                page.corrupt += 1;
                continue;
            }
            bytes += key.len() + record.len();
            page.records.extend(index.map(|family| BackupRecord { family, key, record }));
        }
    }
    Ok(page)
}

/// Writes a backup file, page by page.
#[derive(Debug)]
pub struct BackupWriter<W> {
    out: W,
    chunks: u64,
    summary: BackupSummary,
}

impl<W: Write> BackupWriter<W> {
    /// Starts a backup by writing the file header to `out`.
    ///
    /// # Errors
    /// The I/O error of `out`.
    pub fn new(mut out: W) -> io::Result<Self> {
        out.write_all(MAGIC)?;
        Ok(Self { out, chunks: 0, summary: BackupSummary::default() })
    }

    /// Appends a page to the backup.
    ///
    /// # Errors
    /// The I/O error of the output.
    pub fn add(&mut self, page: BackupPage) -> io::Result<()> {
        self.summary.records += page.records.len() as u64;
        self.summary.corrupt += page.corrupt;
        self.write(&Chunk::Records(page.records))
    }

    /// Writes the final chunk, without which the file is rejected as truncated. The caller must sync the
    /// file.
    ///
    /// # Errors
    /// The I/O error of the output.
    pub fn finish(mut self) -> io::Result<(W, BackupSummary)> {
        self.write(&Chunk::End(self.summary))?;
        self.out.flush()?;
        Ok((self.out, self.summary))
    }

    fn write(&mut self, chunk: &Chunk) -> io::Result<()> {
        let body = postcard::to_stdvec(chunk).map_err(io::Error::other)?;
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        self.out.write_all(&length.to_be_bytes())?;
        self.out.write_all(&checksum(self.chunks, &body).to_be_bytes())?;
        self.out.write_all(&body)?;
        self.chunks += 1;
        Ok(())
    }
}

/// Reads a whole backup, verifies its checksums, and returns its record counts.
///
/// # Errors
/// See [`BackupError`].
pub fn verify_backup(input: impl Read) -> Result<BackupSummary, BackupError> {
    BackupReader::new(input)?.for_each_chunk(|_| Ok::<_, BackupError>(()))
}

/// Restores a backup into `path`, a new or empty data directory. Verify the backup first: corruption that is
/// found partway through leaves an incomplete store.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore_backup(input: impl Read, path: &Path) -> Result<BackupSummary, RestoreError> {
    let engine = DiskEngine::open(path, DiskOptions::default())?;
    let mut clocks = WriteBatch::default();
    let summary = BackupReader::new(input)?.for_each_chunk(|records| {
        // Backpressure: the backup may be read faster than the engine can flush memtables.
        let started = Instant::now();
        while engine.admit() == Err(AdmissionError::Busy)
            && started.elapsed() < DiskOptions::default().stall_timeout
        {
            std::thread::park_timeout(Duration::from_millis(10));
        }
        engine.admit()?;
        let mut batch = WriteBatch::default();
        for BackupRecord { family, key, record } in records {
            if let Some(family) = family_of(family) {
                if format::is_local_metadata(family, &key) {
                    continue;
                }
                let target = if family == ColumnFamily::Clocks { &mut clocks } else { &mut batch };
                target.put(family, key, record);
            }
        }
        // Waiting for each commit keeps at most one chunk in the write queue.
        Ok::<_, RestoreError>(engine.commit(batch).wait()?)
    })?;
    // A replica clock must not contain a version that the store lacks. The clocks are therefore written after
    // the keys, and not at all if the backup skipped corrupt records.
    if summary.corrupt == 0 {
        engine.commit(clocks).wait()?;
    }
    engine.close()?;
    Ok(summary)
}

struct BackupReader<R> {
    input: R,
    chunks: u64,
    records: u64,
}

impl<R: Read> BackupReader<R> {
    fn new(mut input: R) -> Result<Self, BackupError> {
        let mut magic = [0; MAGIC.len()];
        read_exact(&mut input, &mut magic)?;
        if magic.starts_with(CLUSTER_MAGIC_PREFIX) {
            return Err(BackupError::ClusterBackup);
        }
        if magic != MAGIC {
            let is_other_version = magic.starts_with(MAGIC_PREFIX);
            return Err(if is_other_version { BackupError::Version } else { BackupError::NotABackup });
        }
        Ok(Self { input, chunks: 0, records: 0 })
    }

    fn for_each_chunk<E: From<BackupError>>(
        mut self,
        mut on_chunk: impl FnMut(Vec<BackupRecord>) -> Result<(), E>,
    ) -> Result<BackupSummary, E> {
        loop {
            match self.read()? {
                Chunk::Records(records) => {
                    self.records += records.len() as u64;
                    on_chunk(records)?;
                }
                Chunk::End(summary) if summary.records == self.records => return Ok(summary),
                Chunk::End(_) => return Err(self.corrupt().into()),
            }
        }
    }

    fn read(&mut self) -> Result<Chunk, BackupError> {
        let mut length = [0; 4];
        let mut stored_checksum = [0; 8];
        read_exact(&mut self.input, &mut length)?;
        read_exact(&mut self.input, &mut stored_checksum)?;
        let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if length > CHUNK_BYTES_MAX {
            return Err(self.corrupt());
        }
        let mut body = vec![0; length];
        read_exact(&mut self.input, &mut body)?;
        if checksum(self.chunks, &body) != u64::from_be_bytes(stored_checksum) {
            return Err(self.corrupt());
        }
        let chunk = postcard::from_bytes(&body).map_err(|_malformed| self.corrupt())?;
        self.chunks += 1;
        Ok(chunk)
    }

    const fn corrupt(&self) -> BackupError {
        BackupError::Corrupt { chunk: self.chunks }
    }
}

fn read_exact(input: &mut impl Read, bytes: &mut [u8]) -> Result<(), BackupError> {
    input.read_exact(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => BackupError::Truncated,
        _ => BackupError::Read(error),
    })
}

fn checksum(chunk: u64, body: &[u8]) -> u64 {
    let mut hasher = Xxh3Default::new();
    hasher.update(&chunk.to_be_bytes());
    hasher.update(body);
    hasher.digest()
}

#[cfg(test)]
mod tests;
