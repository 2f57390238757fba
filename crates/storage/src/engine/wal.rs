//! The write-ahead log (WAL): the batches that were written since the last memtable flush.
//!
//! The WAL is a sequence of batches, divided into segment files: `7.log` is followed by `8.log`. Each batch
//! is one frame (integers are little-endian):
//!
//! ```text
//! | length u32 | checksum u64 | number u64 | change | change | ... |     length of what follows the checksum
//!                                                                       checksum = XXH3-64 of the same
//! change   | table u8 | key length u32 | record length u32 | key | record |
//!          | table u8 + 128 | key length u32 | key |                      removes a record
//! ```
//!
//! Batches are numbered without gaps, across all segments and restarts, so a missing batch is noticed. The
//! [`sync_log`] tells [`recovery`] whether that batch had been synced. A segment is removed once the SSTables
//! have all its batches.
//!
//! A sync that changes a file's length, or writes a block for the first time, also commits the file system's
//! journal, which costs a second flush of the device. Such a sync therefore adds *padding* after the last frame,
//! and the following batches overwrite that padding. The padding is not zeros, because zeros are what a power loss
//! or a failing disk leaves of a batch. A segment is never reused, so its padding holds no old value.

mod recovery;
mod sync_log;

pub(super) use recovery::{FlushedState, RecoveredWal, recover};

use super::device::Device;
use super::files::{create_private_directory, if_present, private_file, sync_directory};
use super::{ColumnFamily, Metadata, WriteBatch};
use bytes::Bytes;
use chinwag_safety::without_rule;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use sync_log::{SyncLogEntry, TrackedChange};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

const EXTENSION: &str = "log";
/// The length of a frame's header, which precedes the batch number.
const HEADER_BYTES: usize = size_of::<u32>() + size_of::<u64>();
/// The flag in a change's column family byte that marks a deletion.
const DELETION_FLAG: u8 = 1 << 7;
/// A record longer than this is not copied into the write buffer, but written from its own allocation.
const COPIED_BYTES_MAX: usize = 64 << 10;
/// Each file has between one and two times this many bytes allocated beyond its end. Metadata can therefore
/// still be written after another program has filled the disk.
const HEADROOM_BYTES: u64 = 1 << 20;
/// The byte with which a segment is padded. Version 0.5.0 takes padding for a torn batch, unless the engine was closed.
pub(super) const PADDING: u8 = 0xA5;
/// The length of new padding. A sync of more bytes adds none, because another such sync would not fit into it.
const PADDING_BYTES: u64 = 256 << 10;
/// An upper bound on the bytes of one `Synced` and one `Closed` entry of the sync log, without any changes.
const SYNC_ENTRIES_BYTES_MAX: usize = 128;

/// The directories of the WAL and of its sync log.
#[derive(Debug, Clone)]
pub(super) struct WalDirectories {
    pub(super) wal: PathBuf,
    pub(super) sync_log: PathBuf,
}

impl WalDirectories {
    /// The directories within the data directory `root`.
    pub(super) fn within(root: &Path) -> Self {
        Self { wal: root.join("log"), sync_log: root.join("sync") }
    }

    /// Removes the segments up to `segment`, whose batches are all in the SSTables.
    pub(super) fn remove_through(&self, segment: u64) -> io::Result<()> {
        // A sync log file without its segment would mean that the segment was lost.
        for directory in [&self.sync_log, &self.wal] {
            for (_, path) in files_of(directory)?.range(..=segment) {
                fs::remove_file(path)?;
            }
            sync_directory(directory)?;
        }
        Ok(())
    }

    /// Links the segments up to `segment` into the directory `target`, where an operator can inspect them.
    pub(super) fn preserve_through(&self, segment: u64, target: &Path) -> io::Result<()> {
        create_private_directory(target)?;
        files_of(&self.wal)?
            .range(..=segment)
            .try_for_each(|(&segment, path)| fs::hard_link(path, path_of(target, segment)))
    }
}

/// The WAL, open for appending.
#[derive(Debug)]
pub(super) struct Wal {
    device: Arc<dyn Device>,
    directories: WalDirectories,
    segment: Segment,
    /// The number of the last batch that was written.
    written: u64,
    /// The number of the last batch that was synced.
    synced: u64,
    /// The tracked changes of the batches in between, each with its batch's number.
    unsynced_changes: Vec<(u64, TrackedChange)>,
    /// True if the segments before the current one are known to be synced.
    are_earlier_synced: bool,
}

/// The two files of the newest segment.
#[derive(Debug)]
struct Segment {
    number: u64,
    wal: AppendFile,
    sync_log: AppendFile,
}

#[derive(Debug)]
struct AppendFile {
    file: File,
    path: PathBuf,
    /// The length of the frames.
    bytes: u64,
    /// The length of the frames at the last sync.
    synced_bytes: u64,
    /// The offset at which the latest padding ends.
    padded_bytes: u64,
    /// The length up to which the file has disk space.
    allocated_bytes: u64,
}

impl AppendFile {
    fn create(directory: &Path, segment: u64) -> io::Result<Self> {
        let path = path_of(directory, segment);
        let file = private_file().create_new(true).open(&path)?;
        sync_directory(directory)?;
        Ok(Self { file, path, bytes: 0, synced_bytes: 0, padded_bytes: 0, allocated_bytes: 0 })
    }

    /// Renews the headroom if necessary. Returns true if the file has disk space for `bytes` more bytes.
    fn allocate(&mut self, device: &dyn Device, bytes: usize) -> bool {
        without_rule!(AllocateBeforeAppend, return true);
        let needed = self.bytes + bytes as u64;
        if self.allocated_bytes < needed + HEADROOM_BYTES {
            let wanted = needed + 2 * HEADROOM_BYTES;
            match device
                .allocate(&self.file, &self.path, self.allocated_bytes..wanted)
                .map_err(|it| it.kind())
            {
                Err(ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {}
                // If the file system cannot allocate in advance, the append itself reports any problem.
                Ok(()) | Err(_) => self.allocated_bytes = wanted,
            }
        }
        needed <= self.allocated_bytes
    }

    fn append(&mut self, device: &dyn Device, bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        device.append(&self.file, &self.path, bytes)
    }

    /// Syncs the file. Adds padding first if the frames have outgrown it, but only within the allocated space.
    fn pad_and_sync(&mut self, device: &dyn Device) -> io::Result<()> {
        let unsynced_bytes = self.bytes - std::mem::replace(&mut self.synced_bytes, self.bytes);
        let padding = self.bytes..self.allocated_bytes.min(self.bytes + PADDING_BYTES);
        if self.bytes > self.padded_bytes && unsynced_bytes <= PADDING_BYTES && !padding.is_empty() {
            self.padded_bytes = padding.end;
            match device.pad(&self.file, &self.path, padding) {
                // The file system could not allocate in advance. The batches do not need the padding.
                Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {}
                padded => padded?,
            }
        }
        device.sync(&self.file, &self.path)
    }
}

impl Segment {
    fn create(directories: &WalDirectories, number: u64) -> io::Result<Self> {
        let wal = AppendFile::create(&directories.wal, number)?;
        let sync_log = AppendFile::create(&directories.sync_log, number)?;
        Ok(Self { number, wal, sync_log })
    }
}

impl Wal {
    /// Starts the segment `segment`. The SSTables have all batches up to `last`, and `metadata` is the result
    /// of those.
    pub(super) fn begin(
        device: Arc<dyn Device>,
        directories: WalDirectories,
        segment: u64,
        last: u64,
        metadata: Metadata,
    ) -> io::Result<Self> {
        create_private_directory(&directories.wal)?;
        create_private_directory(&directories.sync_log)?;
        directories.wal.parent().map_or(Ok(()), sync_directory)?;
        let mut wal = Self {
            device,
            segment: Segment::create(&directories, segment)?,
            directories,
            written: last,
            synced: last,
            unsynced_changes: Vec::new(),
            are_earlier_synced: true,
        };
        wal.start_segment(metadata)?;
        Ok(wal)
    }

    /// Continues in the next segment. `metadata` is the result of all batches written so far.
    pub(super) fn rotate(&mut self, metadata: Metadata) -> io::Result<()> {
        self.segment = Segment::create(&self.directories, self.segment.number + 1)?;
        self.are_earlier_synced = self.synced == self.written;
        self.start_segment(metadata)
    }

    fn start_segment(&mut self, metadata: Metadata) -> io::Result<()> {
        self.record(&SyncLogEntry::Start(metadata))?;
        self.allocate(&WalBuffer::default());
        Ok(())
    }

    /// Allocates the disk space that the append and the sync of `batches` need. Returns false if the disk is
    /// too full.
    pub(super) fn allocate(&mut self, batches: &WalBuffer) -> bool {
        let changes = self.unsynced_changes.iter().chain(&batches.tracked);
        let change_bytes: usize = changes.map(|(_, change)| change.encoded_bytes_max()).sum();
        self.segment.sync_log.allocate(&*self.device, SYNC_ENTRIES_BYTES_MAX + change_bytes)
            && self.segment.wal.allocate(&*self.device, batches.len())
    }

    /// The WAL append: writes batches to the current segment. They then survive a process crash, but not yet
    /// a power loss.
    pub(super) fn append(&mut self, batches: &WalBuffer) -> io::Result<()> {
        if is_deleted(&self.segment.wal.file)? {
            return Err(io::Error::new(
                ErrorKind::NotFound,
                "the data directory was deleted while the node was running",
            ));
        }
        self.written = batches.last_batch;
        self.unsynced_changes.extend_from_slice(&batches.tracked);
        batches.pieces().try_for_each(|piece| self.segment.wal.append(&*self.device, piece))
    }

    /// Makes all batches survive a power loss, including those in earlier segments, and records that in the
    /// sync log.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        if !self.are_earlier_synced {
            for (_, path) in files_of(&self.directories.wal)?.range(..self.segment.number) {
                // A segment that is gone was flushed in the meantime.
                if let Some(file) = if_present(File::open(path))? {
                    self.device.sync(&file, path)?;
                }
            }
            self.are_earlier_synced = true;
        }
        self.segment.wal.pad_and_sync(&*self.device)?;
        let after = std::mem::replace(&mut self.synced, self.written);
        let changes = std::mem::take(&mut self.unsynced_changes);
        self.record(&SyncLogEntry::Synced { after, changes })
    }

    /// Records a clean shutdown. All batches must have been synced.
    pub(super) fn close(&mut self) -> io::Result<()> {
        self.record(&SyncLogEntry::Closed)
    }

    /// Appends an entry to the sync log.
    fn record(&mut self, entry: &SyncLogEntry) -> io::Result<()> {
        let sync_log = &mut self.segment.sync_log;
        let mut frame = [&[0; HEADER_BYTES][..], &self.written.to_le_bytes()].concat();
        postcard::to_extend(entry, &mut frame).map_err(io::Error::other)?;
        let (header, body) = frame.split_at_mut(HEADER_BYTES);
        write_header(header, body.len(), xxh3_64(body));
        sync_log.append(&*self.device, &frame)?;
        if entry.needs_sync() { self.device.sync(&sync_log.file, &sync_log.path) } else { Ok(()) }
    }

    /// The length of the current segment in bytes, without its padding.
    pub(super) const fn bytes(&self) -> u64 {
        self.segment.wal.bytes
    }

    /// The number of the current segment.
    pub(super) const fn segment(&self) -> u64 {
        self.segment.number
    }
}

fn is_deleted(file: &File) -> io::Result<bool> {
    // `statx` asks only for the link count. Once a file's timestamps have been queried, Linux does extra work
    // to update them at the next write.
    #[cfg(target_os = "linux")]
    if let Ok(status) =
        rustix::fs::statx(file, c"", rustix::fs::AtFlags::EMPTY_PATH, rustix::fs::StatxFlags::NLINK)
    {
        return Ok(status.stx_nlink == 0);
    }
    Ok(file.metadata()?.nlink() == 0)
}

fn path_of(directory: &Path, segment: u64) -> PathBuf {
    directory.join(segment.to_string()).with_extension(EXTENSION)
}

/// The files of a log directory by their segment numbers. A missing directory has none.
fn files_of(directory: &Path) -> io::Result<BTreeMap<u64, PathBuf>> {
    let mut files = BTreeMap::new();
    for entry in if_present(fs::read_dir(directory))?.into_iter().flatten() {
        let path = entry?.path();
        let number = path.file_stem().and_then(OsStr::to_str).and_then(|stem| stem.parse().ok());
        if let Some(number) = number.filter(|_| path.extension() == Some(OsStr::new(EXTENSION))) {
            files.insert(number, path);
        }
    }
    Ok(files)
}

/// A buffer of batches that are encoded as WAL frames and wait to be appended.
#[derive(Debug, Default)]
pub(super) struct WalBuffer {
    /// The frames, without their long records.
    bytes: Vec<u8>,
    /// The long records, each with the offset in `bytes` at which it belongs.
    long_records: Vec<(usize, Bytes)>,
    long_bytes: usize,
    /// The number of the last batch.
    last_batch: u64,
    /// The changes that the sync log records, each with its batch's number.
    tracked: Vec<(u64, TrackedChange)>,
}

impl WalBuffer {
    pub(super) fn append(&mut self, number: u64, batch: &WriteBatch) {
        let start = self.bytes.len();
        let first_long = self.long_records.len();
        let before = self.len();
        self.bytes.extend([0; HEADER_BYTES]);
        self.bytes.extend(number.to_le_bytes());
        self.last_batch = number;
        for change in &batch.changes {
            if !(batch.is_metadata_expendable && change.family == ColumnFamily::Meta) {
                self.tracked.extend(TrackedChange::of(change).map(|tracked| (number, tracked)));
            }
            let deletion_flag = if change.record.is_none() { DELETION_FLAG } else { 0 };
            self.bytes.push(change.family.number() | deletion_flag);
            self.bytes.extend(length(change.key.len()));
            self.bytes
                .extend(change.record.as_ref().map(|record| length(record.len())).into_iter().flatten());
            self.bytes.extend_from_slice(&change.key);
            match &change.record {
                Some(record) if record.len() > COPIED_BYTES_MAX => {
                    self.long_records.push((self.bytes.len(), record.clone()));
                    self.long_bytes += record.len();
                }
                record => self.bytes.extend_from_slice(record.as_deref().unwrap_or_default()),
            }
        }
        let body = start + HEADER_BYTES;
        let checksum = if self.long_records.len() == first_long {
            xxh3_64(&self.bytes[body..])
        } else {
            let mut hasher = Xxh3Default::new();
            self.pieces_from(body, first_long).for_each(|piece| hasher.update(piece));
            hasher.digest()
        };
        let body_bytes = self.len() - before - HEADER_BYTES;
        write_header(&mut self.bytes[start..body], body_bytes, checksum);
    }

    /// The byte slices to write, in order. Without long records there is at most one slice.
    pub(super) fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        self.pieces_from(0, 0)
    }

    fn pieces_from(&self, mut start: usize, first_long: usize) -> impl Iterator<Item = &[u8]> {
        let long = self.long_records[first_long..].iter().map(|(offset, record)| (*offset, &record[..]));
        long.chain([(self.bytes.len(), &[][..])])
            .flat_map(move |(offset, record)| {
                [&self.bytes[std::mem::replace(&mut start, offset)..offset], record]
            })
            .filter(|piece| !piece.is_empty())
    }

    /// The total length in bytes.
    pub(super) const fn len(&self) -> usize {
        self.bytes.len() + self.long_bytes
    }

    /// Clears the buffer. Its allocation is kept for reuse unless it is larger than `kept_bytes_max`.
    pub(super) fn cleared(mut self, kept_bytes_max: usize) -> Self {
        if self.bytes.capacity() > kept_bytes_max {
            return Self::default();
        }
        self.bytes.clear();
        Self { bytes: self.bytes, ..Self::default() }
    }
}

fn write_header(header: &mut [u8], body_bytes: usize, checksum: u64) {
    let (length_field, checksum_field) = header.split_at_mut(size_of::<u32>());
    length_field.copy_from_slice(&length(body_bytes));
    checksum_field.copy_from_slice(&checksum.to_le_bytes());
}

fn length(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).expect("a batch is shorter than 4 GiB").to_le_bytes()
}

/// An intact frame.
pub(super) struct WalFrame<'a> {
    number: u64,
    /// The bytes after the number.
    payload: &'a [u8],
    /// The offset of the first byte after the frame.
    pub(super) end: usize,
}

impl<'a> WalFrame<'a> {
    /// The changes of the batch in this frame.
    pub(super) fn changes(&self) -> impl Iterator<Item = WalChange<'a>> + use<'a> {
        let mut rest = self.payload;
        std::iter::from_fn(move || read_change(&mut rest))
    }
}

/// The frame that begins at offset `offset`, if an intact one does.
fn frame_at(bytes: &[u8], offset: usize) -> Option<WalFrame<'_>> {
    let mut rest = bytes.get(offset..)?;
    let length = usize::try_from(u32::from_le_bytes(read_array(&mut rest)?)).ok()?;
    let checksum = u64::from_le_bytes(read_array(&mut rest)?);
    let body = rest.get(..length)?;
    let mut payload = body;
    let number = u64::from_le_bytes(read_array(&mut payload)?);
    let end = offset + HEADER_BYTES + length;
    (xxh3_64(body) == checksum).then_some(WalFrame { number, payload, end })
}

/// The first intact frame at or after offset `from` whose offset and number `is_plausible` accepts.
fn next_frame(bytes: &[u8], from: usize, is_plausible: impl Fn(usize, u64) -> bool) -> Option<WalFrame<'_>> {
    (from..bytes.len()).find_map(|offset| {
        // The number is tested first: a checksum at every offset of a corrupt record would take quadratic
        // time.
        let number = u64::from_le_bytes(read_array(&mut bytes.get(offset + HEADER_BYTES..)?)?);
        is_plausible(offset, number).then(|| frame_at(bytes, offset))?
    })
}

/// The length of a segment without its padding. The result is too low if the last frame ends with the same byte.
pub(super) fn unpadded_len(file: &[u8]) -> usize {
    file.iter().rposition(|&byte| byte != PADDING).map_or(0, |last| last + 1)
}

/// The frames of a file, up to the first corrupt one.
pub(super) fn frames(file: &[u8]) -> impl Iterator<Item = WalFrame<'_>> {
    std::iter::successors(frame_at(file, 0), |frame| frame_at(file, frame.end))
}

/// A decoded change: the column family, the key, and the record or `None` for a deletion.
pub(super) type WalChange<'a> = (ColumnFamily, &'a [u8], Option<&'a [u8]>);

fn read_change<'a>(changes: &mut &'a [u8]) -> Option<WalChange<'a>> {
    let [family] = read_array(changes)?;
    let key = u32::from_le_bytes(read_array(changes)?);
    let record =
        if family & DELETION_FLAG == 0 { Some(u32::from_le_bytes(read_array(changes)?)) } else { None };
    let family = ColumnFamily::ALL.into_iter().find(|it| it.number() == family & !DELETION_FLAG)?;
    let key = read_slice(changes, key)?;
    let record = match record {
        Some(length) => Some(read_slice(changes, length)?),
        None => None,
    };
    Some((family, key, record))
}

fn read_array<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (head, tail) = rest.split_first_chunk()?;
    *rest = tail;
    Some(*head)
}

fn read_slice<'a>(rest: &mut &'a [u8], length: u32) -> Option<&'a [u8]> {
    let (head, tail) = rest.split_at_checked(usize::try_from(length).ok()?)?;
    *rest = tail;
    Some(head)
}

/// The offset at which each batch of a WAL segment ends.
#[cfg(test)]
pub(crate) fn batch_end_offsets(file: &[u8]) -> Vec<usize> {
    frames(file).map(|frame| frame.end).collect()
}

#[cfg(test)]
mod tests;
