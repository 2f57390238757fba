//! Owns backups: which records go into one, in which order, and the bytes of the file. Refuses to take over a damaged
//! record, and to make anything of a file that is not whole.
//!
//! ```text
//! "chinwag backup 1\n" | chunk | chunk | ... | last chunk
//!
//! chunk   | length u32 BE | checksum u64 BE | body: `length` bytes, postcard of `Chunk` |
//! checksum = XXH3-64( number of the chunk u64 BE, from 0 | body )
//! ```
//!
//! A running member goes on writing while its records are read, page by page. The clocks are read before the key states:
//! a version that arrives in between is in the file and not in its clock, and the opening teaches a clock the versions
//! that are there. The other way round a clock would cover a version that the file lacks, and no replica would give it
//! back. Each key state is whole; that two keys were written one after the other does not show.
//!
//! A directory that is made of a backup is an old copy: its member takes a new actor, as every start does, and its clocks
//! claim no more than the backup holds. If a damaged record was left out, they begin anew: they would claim its versions, this
//! replica would refuse them, and have the others drop theirs.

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

const MAGIC: &[u8] = b"chinwag backup 1\n";
/// What every version's files begin with.
const MAGIC_PREFIX: &[u8] = b"chinwag backup ";
/// Bytes of records after which a page ends.
const PAGE_BYTES: usize = 1 << 20;
/// Records read from the engine at once.
const PAGE_RECORDS: usize = 256;
/// No chunk is longer: a page, and the longest record beyond it.
const CHUNK_BYTES_MAX: usize = 64 << 20;

/// The number of a table in a backup, which is also the order in which tables are read. `None` if a backup leaves it out.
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

/// True if a backup contains the records of `family`.
#[must_use]
pub const fn is_backed_up(family: ColumnFamily) -> bool {
    number_in_backup(family).is_some()
}

fn family_of(number: u8) -> Option<ColumnFamily> {
    ColumnFamily::ALL.into_iter().find(|&family| number_in_backup(family) == Some(number))
}

/// A record as it is stored, and where.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    /// Index of the table in the order in which tables are read.
    family: u8,
    key: Bytes,
    record: Bytes,
}

/// Where a backup goes on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupCursor {
    family: u8,
    from: Bytes,
}

impl BackupCursor {
    /// This cursor with `tag` added. The tag is part of an existing field, because clients of 0.1.1 decode cursors.
    pub(crate) fn with_tag(self, tag: u64) -> Self {
        Self { from: [&tag.to_be_bytes(), &self.from[..]].concat().into(), ..self }
    }

    /// The cursor that [`with_tag`](Self::with_tag) was called on. `None` if the tag was not `tag`.
    pub(crate) fn without_tag(&self, tag: u64) -> Option<Self> {
        let from = self.from.strip_prefix(&tag.to_be_bytes())?;
        Some(Self { family: self.family, from: self.from.slice_ref(from) })
    }
}

/// Some of an engine's records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPage {
    /// Sound ones.
    pub records: Vec<BackupRecord>,
    /// How many were damaged and are left out; whoever knows of other losses may add them.
    pub corrupt: u64,
    /// Where the next page begins; `None` after the last.
    pub next: Option<BackupCursor>,
}

/// What a backup holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    /// Records in it.
    pub records: u64,
    /// Records that were damaged where it was made, and are not in it.
    pub corrupt: u64,
}

#[derive(Debug, Serialize, Deserialize)]
enum Chunk {
    Records(Vec<BackupRecord>),
    /// The last: without it the file is cut short.
    End(BackupSummary),
}

/// Why a backup cannot be read. Nothing was made of it.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The system does not let it be read.
    #[error(transparent)]
    Read(io::Error),
    /// The file is something else.
    #[error("it is no chinwag backup")]
    NotABackup,
    /// Another version of chinwag made it. Restore with that one.
    #[error("it was made by another version of chinwag")]
    Version,
    /// It ends before its end. Use another copy.
    #[error("it is cut short")]
    Truncated,
    /// It is not what was written. Use another copy.
    #[error("it is damaged {chunk} MiB or so from its start")]
    Corrupt {
        /// How many chunks before were sound.
        chunk: u64,
    },
}

/// Why a backup could not be restored. What was begun is left to whoever removes its directory.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The new directory cannot be made.
    #[error(transparent)]
    Open(#[from] EngineOpenError),
    /// The new directory's disk takes no more.
    #[error(transparent)]
    Rejected(#[from] AdmissionError),
    /// Writing failed.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// Writing failed at the end.
    #[error(transparent)]
    Close(#[from] CloseError),
}

/// The page of an engine's records at `cursor`, the first without one.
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

/// Writes a backup.
#[derive(Debug)]
pub struct BackupWriter<W> {
    out: W,
    chunks: u64,
    summary: BackupSummary,
}

impl<W: Write> BackupWriter<W> {
    /// A backup at the start of `out`.
    ///
    /// # Errors
    /// What `out` says.
    pub fn new(mut out: W) -> io::Result<Self> {
        out.write_all(MAGIC)?;
        Ok(Self { out, chunks: 0, summary: BackupSummary::default() })
    }

    /// Adds a page.
    ///
    /// # Errors
    /// What the output says.
    pub fn add(&mut self, page: BackupPage) -> io::Result<()> {
        self.summary.records += page.records.len() as u64;
        self.summary.corrupt += page.corrupt;
        self.write(&Chunk::Records(page.records))
    }

    /// Writes the end, without which the file is refused. Making it durable is the caller's.
    ///
    /// # Errors
    /// What the output says.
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

/// Reads a backup to its end and says what it holds.
///
/// # Errors
/// See [`BackupError`].
pub fn verify_backup(input: impl Read) -> Result<BackupSummary, BackupError> {
    BackupReader::new(input)?.for_each_chunk(|_| Ok::<_, BackupError>(()))
}

/// Makes a store of a backup in `path`, a new or empty directory. The backup should
/// have been verified: what is found to be damaged half-way leaves half a store.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore_backup(input: impl Read, path: &Path) -> Result<BackupSummary, RestoreError> {
    let engine = DiskEngine::open(path, DiskOptions::default())?;
    let mut clocks = WriteBatch::default();
    let summary = BackupReader::new(input)?.for_each_chunk(|records| {
        // A backup may be read faster than the tables take it.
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
                if family == ColumnFamily::Clocks {
                    clocks.remove(family, key.clone());
                }
                batch.put(family, key, record);
            }
        }
        // One at a time: what waits in memory is a chunk.
        Ok::<_, RestoreError>(engine.commit(batch).wait()?)
    })?;
    if summary.corrupt > 0 {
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
        let (mut length, mut stored_checksum) = ([0; 4], [0; 8]);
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
