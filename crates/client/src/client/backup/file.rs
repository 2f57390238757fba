//! The file format of cluster backups. A backup is written and read in one pass, so it can go through a pipe.
//!
//! ```text
//! "chinwag cluster backup 6\n" | header | keys | keys | ... | end
//!
//! chunk    | length u32 BE | checksum u64 BE | body: `length` bytes, postcard of `BackupChunk` |
//! checksum = XXH3-64 of the body, seeded with the checksum of the previous chunk, or with 0
//! ```
//!
//! The chained checksums also detect chunks that are missing, reordered or from another backup. They do not
//! protect against deliberate changes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};

use chinwag_protocol::Consistency;
use chinwag_protocol::auth::AccessPolicy;
use chinwag_protocol::bulk::{Bucket, BucketCatalog, CatalogFormat1, ExportPage, ExportedKey};
use chinwag_protocol::codec::MESSAGE_BYTES_MAX;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::BackupFileError;

const MAGIC: &[u8] = b"chinwag cluster backup 6\n";
/// The prefix that all versions of this format share.
const MAGIC_PREFIX: &[u8] = b"chinwag cluster backup ";
/// The prefix of the single-node backups that earlier versions wrote.
const NODE_MAGIC_PREFIX: &[u8] = b"chinwag backup ";
/// The maximum length of a chunk's body.
const CHUNK_BYTES_MAX: usize = 4 * MESSAGE_BYTES_MAX;

/// The part of a backup that precedes the keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupHeader {
    /// The version of chinwag that wrote the backup.
    pub version: String,
    /// The consistency level at which the keys were read.
    pub consistency: Consistency,
    /// The cluster's buckets, and the time at which the backup began.
    #[serde(with = "CatalogFormat1")]
    pub catalog: BucketCatalog,
    /// The roles and credentials, or the reason why the backup lacks them.
    pub access_policy: Result<AccessPolicy, String>,
}

/// The amount of data that was read from one bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketContents {
    /// The number of keys that have a value.
    pub keys: u64,
    /// The size of the keys and their encoded versions, including retained deletes, in bytes.
    pub bytes: u64,
    /// The partitions that are missing entirely or in part, each with the reason.
    pub missing: BTreeMap<u16, String>,
    /// The partitions that were read from enough replicas for the consistency level, but not from all.
    pub degraded: BTreeSet<u16>,
}

impl BucketContents {
    pub(super) fn record(&mut self, partition: u16, page: &ExportPage) {
        self.keys += page.keys.iter().filter(|key| key.has_value()).count() as u64;
        self.bytes += page.keys.iter().map(|key| key.bytes() as u64).sum::<u64>();
        if let Some(reason) = &page.shortfall {
            let reasons = self.missing.entry(partition).or_insert_with(|| reason.clone());
            if !reasons.contains(reason) {
                *reasons = format!("{reasons}; {reason}");
            }
        }
        self.degraded.extend(page.is_degraded.then_some(partition));
    }
}

/// The description of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupManifest {
    /// The backup's origin and buckets.
    pub header: BackupHeader,
    /// The contents of each bucket of the header, in the same order.
    pub(super) contents: Vec<BucketContents>,
}

impl BackupManifest {
    /// Returns the settings and the contents of each bucket, sorted by name.
    pub fn buckets(&self) -> impl Iterator<Item = (&Bucket, &BucketContents)> {
        self.header.catalog.buckets.iter().zip(&self.contents)
    }

    /// Returns true if the backup has all partitions of all buckets, and the roles and credentials. A backup at
    /// level `one` need not have the latter, because a sole survivor cannot confirm that its copy is current.
    pub fn is_complete(&self) -> bool {
        (self.header.access_policy.is_ok() || self.header.consistency == Consistency::One)
            && self.contents.iter().all(|contents| contents.missing.is_empty())
    }

    /// Returns the description of only the bucket `name`, without roles and credentials.
    #[must_use]
    pub fn only(mut self, name: &str) -> Self {
        let selected = self.buckets().filter(|(bucket, _)| bucket.name == name);
        (self.header.catalog.buckets, self.contents) =
            selected.map(|(bucket, contents)| (bucket.clone(), contents.clone())).unzip();
        self.header.access_policy = Ok(AccessPolicy::default());
        self
    }
}

/// One page of keys.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct KeyChunk {
    /// An index into the buckets of the header.
    pub(super) bucket: usize,
    pub(super) partition: u16,
    pub(super) keys: Vec<ExportedKey>,
}

#[derive(Debug, Serialize, Deserialize)]
enum BackupChunk {
    Header(BackupHeader),
    Keys(KeyChunk),
    End(Vec<BucketContents>),
}

impl BackupChunk {
    fn encode(&self) -> io::Result<Vec<u8>> {
        postcard::to_vec(self).map_err(io::Error::other)
    }

    fn decode(body: &[u8]) -> Result<Self, BackupFileError> {
        postcard::from_bytes(body).map_err(|_unknown_encoding| BackupFileError::Version)
    }
}

pub(super) struct ClusterBackupWriter<W> {
    out: W,
    checksum: u64,
}

impl<W: Write> ClusterBackupWriter<W> {
    pub(super) fn new(mut out: W, header: &BackupHeader) -> io::Result<Self> {
        out.write_all(MAGIC)?;
        let mut writer = Self { out, checksum: 0 };
        writer.write(&BackupChunk::Header(header.clone()))?;
        Ok(writer)
    }

    pub(super) fn add(&mut self, chunk: KeyChunk) -> io::Result<()> {
        if chunk.keys.is_empty() { Ok(()) } else { self.write(&BackupChunk::Keys(chunk)) }
    }

    pub(super) fn finish(mut self, contents: Vec<BucketContents>) -> io::Result<()> {
        self.write(&BackupChunk::End(contents))?;
        self.out.flush()
    }

    fn write(&mut self, chunk: &BackupChunk) -> io::Result<()> {
        let body = chunk.encode()?;
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        self.checksum = xxh3_64_with_seed(&body, self.checksum);
        self.out.write_all(&length.to_be_bytes())?;
        self.out.write_all(&self.checksum.to_be_bytes())?;
        self.out.write_all(&body)
    }
}

/// Reads a cluster backup, and verifies each chunk before it is used.
#[derive(Debug)]
pub struct ClusterBackupReader<R> {
    chunks: ChunkReader<R>,
    header: BackupHeader,
    /// The number of keys of each bucket that were read so far.
    keys: Vec<u64>,
}

/// The next part of a backup.
pub(super) enum BackupItem {
    Keys(KeyChunk),
    End(BackupManifest),
}

impl<R: Read> ClusterBackupReader<R> {
    /// Reads the header of a backup.
    ///
    /// # Errors
    /// See [`BackupFileError`].
    pub fn new(mut input: R) -> Result<Self, BackupFileError> {
        match &read_up_to(&mut input, MAGIC.len())?[..] {
            MAGIC => {}
            start if MAGIC.starts_with(start) => return Err(BackupFileError::Truncated),
            start if start.starts_with(MAGIC_PREFIX) || start.starts_with(NODE_MAGIC_PREFIX) => {
                return Err(BackupFileError::Version);
            }
            _ => return Err(BackupFileError::NotABackup),
        }
        let offset = MAGIC.len() as u64;
        let mut chunks = ChunkReader { input, checksum: 0, offset };
        let BackupChunk::Header(header) = chunks.read()? else {
            return Err(BackupFileError::Corrupt(offset));
        };
        Ok(Self { chunks, keys: vec![0; header.catalog.buckets.len()], header })
    }

    /// Returns the backup's header.
    pub const fn header(&self) -> &BackupHeader {
        &self.header
    }

    /// Reads the rest of the backup, checks its checksums and key counts, and returns its description. An intact
    /// backup may still be [incomplete](BackupManifest::is_complete).
    ///
    /// # Errors
    /// See [`BackupFileError`].
    pub fn verify(mut self) -> Result<BackupManifest, BackupFileError> {
        loop {
            if let BackupItem::End(manifest) = self.next_item()? {
                return Ok(manifest);
            }
        }
    }

    /// Returns the number of keys of a bucket that were read so far.
    pub(super) fn keys_read(&self, bucket: usize) -> u64 {
        self.keys[bucket]
    }

    /// Reads the next chunk. The bucket index of a returned chunk is valid.
    pub(super) fn next_item(&mut self) -> Result<BackupItem, BackupFileError> {
        let corrupt = BackupFileError::Corrupt(self.chunks.offset);
        match self.chunks.read()? {
            BackupChunk::Keys(chunk) => {
                *self.keys.get_mut(chunk.bucket).ok_or(corrupt)? +=
                    chunk.keys.iter().filter(|key| key.has_value()).count() as u64;
                Ok(BackupItem::Keys(chunk))
            }
            BackupChunk::End(contents) if contents.iter().map(|it| &it.keys).eq(&self.keys) => {
                if !read_up_to(&mut self.chunks.input, 1)?.is_empty() {
                    return Err(BackupFileError::Corrupt(self.chunks.offset));
                }
                Ok(BackupItem::End(BackupManifest { header: self.header.clone(), contents }))
            }
            BackupChunk::Header(_) | BackupChunk::End(_) => Err(corrupt),
        }
    }
}

#[derive(Debug)]
struct ChunkReader<R> {
    input: R,
    /// The checksum of the previous chunk.
    checksum: u64,
    /// The position of the next chunk, in bytes.
    offset: u64,
}

impl<R: Read> ChunkReader<R> {
    fn read(&mut self) -> Result<BackupChunk, BackupFileError> {
        let length = u32::from_be_bytes(self.read_array()?) as usize;
        let checksum = u64::from_be_bytes(self.read_array()?);
        if length > CHUNK_BYTES_MAX {
            return Err(BackupFileError::Corrupt(self.offset));
        }
        let body = read_up_to(&mut self.input, length)?;
        if body.len() < length {
            return Err(BackupFileError::Truncated);
        }
        if xxh3_64_with_seed(&body, self.checksum) != checksum {
            return Err(BackupFileError::Corrupt(self.offset));
        }
        self.checksum = checksum;
        self.offset += (size_of::<u32>() + size_of::<u64>() + length) as u64;
        BackupChunk::decode(&body)
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], BackupFileError> {
        read_up_to(&mut self.input, N)?.try_into().map_err(|_too_short| BackupFileError::Truncated)
    }
}

/// Reads `length` bytes, or fewer at the end of the input.
fn read_up_to(input: &mut impl Read, length: usize) -> Result<Vec<u8>, BackupFileError> {
    let mut bytes = Vec::new();
    input.take(length as u64).read_to_end(&mut bytes).map_err(BackupFileError::Read)?;
    Ok(bytes)
}
