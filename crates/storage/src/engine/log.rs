//! Owns the log: what stands in it outlives the process. Refuses to know what the bytes mean, and to judge a directory by more
//! than what is missing in it.
//!
//! The log is a row of batches, cut into files: `7.log` is followed by `8.log`. A batch is (integers little-endian)
//!
//! ```text
//! | length u32 | checksum u64 | number u64 | change | change | ... |     length of what follows the checksum
//!                                                                       checksum = XXH3-64 of the same
//! change   | table u8 | key length u32 | record length u32 | key | record |
//!          | table u8 + 128 | key length u32 | key |                      what removes a record
//! ```
//!
//! Batches are numbered without gaps, through all files and lives of a directory, so what is missing shows:
//!
//! - **A torn end**: so ends the newest file when the process is killed or the power fails. It is cut off. What is left is
//!   what the directory once held, only earlier, clocks and all: others may bring the rest again.
//! - **A gap**: some batches rotted, or a file is gone, and later ones are there. These are kept. Records stand for themselves,
//!   so none is wrong, but clocks may now cover versions that are lost: [`Recovered::gaps`] says so.
//!
//! Files go once all that is in them was added to the tables, which note the number of the last batch they have.

use super::recent::Recent;
use super::{Batch, Table};
use bytes::Bytes;
use chinwag_sorted::SortedMap;
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

const EXTENSION: &str = "log";
/// Bytes before the number.
const HEADER_BYTES: usize = size_of::<u32>() + size_of::<u64>();
/// Set in the byte that names the table of a change that removes a record.
const REMOVAL: u8 = 1 << 7;
/// A longer record is not copied, and written by itself.
const COPIED_BYTES_MAX: usize = 64 << 10;

/// The end of the log, open to be written to.
#[derive(Debug)]
pub(super) struct Log {
    directory: PathBuf,
    file: File,
    /// The number of the file.
    segment: u64,
    bytes: u64,
    /// Whether the files before it are known to be synced.
    are_earlier_synced: bool,
}

/// What a log holds that the tables lack.
#[derive(Debug, Default)]
pub(super) struct Recovered {
    pub(super) recent: Recent,
    /// The number of the last batch in tables and log.
    pub(super) last: u64,
    /// The number of the last file.
    pub(super) segment: u64,
    /// How often batches are missing between others.
    pub(super) gaps: u64,
    /// The newest file, and where in it what is whole ends, if anything follows.
    torn: Option<(PathBuf, usize)>,
}

impl Log {
    /// Begins a file.
    pub(super) fn begin(directory: &Path, segment: u64) -> io::Result<Self> {
        let file = OpenOptions::new().append(true).create_new(true).open(path_of(directory, segment))?;
        File::open(directory)?.sync_all()?;
        Ok(Self { directory: directory.to_owned(), file, segment, bytes: 0, are_earlier_synced: false })
    }

    /// Goes on in the next file.
    pub(super) fn next(&mut self) -> io::Result<()> {
        *self = Self::begin(&self.directory, self.segment + 1)?;
        Ok(())
    }

    /// Writes batches. They survive the process, and not yet a loss of power.
    pub(super) fn write(&mut self, batches: &Batches) -> io::Result<()> {
        if is_deleted(&self.file)? {
            return Err(io::Error::new(
                ErrorKind::NotFound,
                "the data directory was deleted under the member",
            ));
        }
        self.bytes += batches.len() as u64;
        batches.pieces().try_for_each(|piece| self.file.write_all(piece))
    }

    /// Makes all that was written survive a loss of power, also what is in earlier files, or was written by an earlier process.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        if !self.are_earlier_synced {
            for (_, path) in files_of(&self.directory)?.range(..self.segment) {
                match File::open(path) {
                    // The tables have it by now.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    file => file?.sync_data()?,
                }
            }
            self.are_earlier_synced = true;
        }
        self.file.sync_data()
    }

    /// How long the file is.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) const fn segment(&self) -> u64 {
        self.segment
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }
}

fn is_deleted(file: &File) -> io::Result<bool> {
    // Once Linux has been asked for a file's times, it takes the trouble to update them at the next write.
    #[cfg(target_os = "linux")]
    if let Ok(it) =
        rustix::fs::statx(file, c"", rustix::fs::AtFlags::EMPTY_PATH, rustix::fs::StatxFlags::NLINK)
    {
        return Ok(it.stx_nlink == 0);
    }
    Ok(file.metadata()?.nlink() == 0)
}

fn path_of(directory: &Path, segment: u64) -> PathBuf {
    directory.join(segment.to_string()).with_extension(EXTENSION)
}

/// The files of a log by their numbers.
fn files_of(directory: &Path) -> io::Result<SortedMap<u64, PathBuf>> {
    let mut files = SortedMap::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let number = path.file_stem().and_then(OsStr::to_str).and_then(|stem| stem.parse().ok());
        if let Some(number) = number.filter(|_| path.extension() == Some(OsStr::new(EXTENSION))) {
            files.insert(number, path);
        }
    }
    Ok(files)
}

/// Removes the files up to `segment`; the tables have all that is in them.
pub(super) fn remove_to(directory: &Path, segment: u64) -> io::Result<()> {
    for path in files_of(directory)?.range(..=segment).map(|(_, path)| path) {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// Puts the files up to `segment` aside, for a person to look at.
pub(super) fn set_aside(directory: &Path, segment: u64, aside: &Path) -> io::Result<()> {
    fs::create_dir_all(aside)?;
    for path in files_of(directory)?.range(..=segment).map(|(_, path)| path) {
        fs::rename(path, aside.join(path.file_name().unwrap_or_default()))?;
    }
    Ok(())
}

/// Reads what the tables lack, which have all batches up to `flushed`. Changes nothing.
pub(super) fn recover(directory: &Path, flushed: u64) -> io::Result<Recovered> {
    let mut found = Recovered { last: flushed, ..Recovered::default() };
    let files = match files_of(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => SortedMap::new(),
        files => files?,
    };
    for (segment, path) in files {
        found.segment = segment;
        found.read(&Bytes::from(fs::read(&path)?), path);
    }
    Ok(found)
}

impl Recovered {
    fn read(&mut self, bytes: &Bytes, path: PathBuf) {
        let mut at = 0;
        self.torn = None;
        while at < bytes.len() {
            let next = frame_at(bytes, at).filter(|frame| frame.number <= self.last + 1);
            let Some(frame) = next.or_else(|| self.next_frame(bytes, at)) else {
                self.torn = Some((path, at));
                return;
            };
            at = frame.end;
            if frame.number > self.last {
                self.gaps += u64::from(frame.number > self.last + 1);
                self.last = frame.number;
                read_changes(frame.changes, &mut self.recent);
            }
        }
    }

    /// The first batch from a place on that the tables and the log so far lack. Its number is one that can stand there: other
    /// batches may be part of a value that somebody stored.
    fn next_frame<'a>(&self, bytes: &'a [u8], from: usize) -> Option<Frame<'a>> {
        const SHORTEST: usize = HEADER_BYTES + size_of::<u64>();
        (from..bytes.len()).find_map(|at| {
            let frame = frame_at(bytes, at).filter(|frame| frame.number > self.last)?;
            let between = frame.number - self.last - 1;
            // At the beginning a whole file may be missing before it.
            (at == 0 || between <= ((at - from) / SHORTEST) as u64).then_some(frame)
        })
    }

    /// Cuts off what was not written to its end, so that what is written from now on follows what is whole.
    pub(super) fn cut(&self) -> io::Result<()> {
        let Some((path, end)) = &self.torn else { return Ok(()) };
        tracing::info!(log = %path.display(), end, "cutting off what was not written to its end");
        let file = OpenOptions::new().write(true).open(path)?;
        file.set_len(*end as u64)?;
        file.sync_all()
    }
}

/// Batches that are to be written, as the log has them.
#[derive(Debug, Default)]
pub(super) struct Batches {
    /// All but the long records.
    bytes: Vec<u8>,
    /// Those, each with the place in `bytes` where it belongs.
    long: Vec<(usize, Bytes)>,
    long_bytes: usize,
}

impl Batches {
    pub(super) fn append(&mut self, number: u64, batch: &Batch) {
        let (start, first_long, before) = (self.bytes.len(), self.long.len(), self.len());
        self.bytes.extend([0; HEADER_BYTES]);
        self.bytes.extend(number.to_le_bytes());
        for change in &batch.changes {
            let removal = if change.record.is_none() { REMOVAL } else { 0 };
            self.bytes.push(change.table.number() | removal);
            self.bytes.extend(length(change.key.len()));
            self.bytes
                .extend(change.record.as_ref().map(|record| length(record.len())).into_iter().flatten());
            self.bytes.extend_from_slice(&change.key);
            match &change.record {
                Some(record) if record.len() > COPIED_BYTES_MAX => {
                    self.long.push((self.bytes.len(), record.clone()));
                    self.long_bytes += record.len();
                }
                record => self.bytes.extend_from_slice(record.as_deref().unwrap_or_default()),
            }
        }
        let body = start + HEADER_BYTES;
        let checksum = if self.long.len() == first_long {
            xxh3_64(&self.bytes[body..])
        } else {
            let mut hasher = Xxh3Default::new();
            self.pieces_from(body, first_long).for_each(|piece| hasher.update(piece));
            hasher.digest()
        };
        let length = length(self.len() - before - HEADER_BYTES);
        self.bytes[start..][..4].copy_from_slice(&length);
        self.bytes[start + 4..body].copy_from_slice(&checksum.to_le_bytes());
    }

    /// What is to be written, one after the other. Without long records that is one piece at most.
    pub(super) fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        self.pieces_from(0, 0)
    }

    fn pieces_from(&self, mut start: usize, first_long: usize) -> impl Iterator<Item = &[u8]> {
        let long = self.long[first_long..].iter().map(|(place, record)| (*place, &record[..]));
        long.chain([(self.bytes.len(), &[][..])])
            .flat_map(move |(place, record)| {
                [&self.bytes[std::mem::replace(&mut start, place)..place], record]
            })
            .filter(|piece| !piece.is_empty())
    }

    /// How many bytes they are.
    pub(super) const fn len(&self) -> usize {
        self.bytes.len() + self.long_bytes
    }

    /// Drops them. Their memory is kept for the next, unless it is more than so many bytes.
    pub(super) fn emptied(mut self, kept_bytes_max: usize) -> Self {
        if self.bytes.capacity() > kept_bytes_max {
            return Self::default();
        }
        self.bytes.clear();
        Self { bytes: self.bytes, ..Self::default() }
    }
}

fn length(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).expect("a batch is shorter than 4 GiB").to_le_bytes()
}

/// A batch that is whole.
struct Frame<'a> {
    number: u64,
    changes: &'a [u8],
    end: usize,
}

/// The batch that begins at a place, if a whole one does.
fn frame_at(bytes: &[u8], at: usize) -> Option<Frame<'_>> {
    let mut rest = bytes.get(at..)?;
    let length = usize::try_from(u32::from_le_bytes(take(&mut rest)?)).ok()?;
    let checksum = u64::from_le_bytes(take(&mut rest)?);
    let body = rest.get(..length)?;
    let mut changes = body;
    let number = u64::from_le_bytes(take(&mut changes)?);
    let end = at + HEADER_BYTES + length;
    (xxh3_64(body) == checksum).then_some(Frame { number, changes, end })
}

/// Takes up the changes of a batch that is as it was written.
fn read_changes(mut changes: &[u8], recent: &mut Recent) {
    while !changes.is_empty() {
        let Some((table, key, record)) = read_change(&mut changes) else {
            tracing::error!("a batch of the log makes no sense: it was written by another version");
            return;
        };
        recent.set(table, key.into(), record.map(Bytes::copy_from_slice));
    }
}

/// Where a change goes, and the record it puts there; `None` if it removes one.
type Change<'a> = (Table, &'a [u8], Option<&'a [u8]>);

fn read_change<'a>(changes: &mut &'a [u8]) -> Option<Change<'a>> {
    let [table] = take(changes)?;
    let key = u32::from_le_bytes(take(changes)?);
    let record = if table & REMOVAL == 0 { Some(u32::from_le_bytes(take(changes)?)) } else { None };
    let table = Table::ALL.into_iter().find(|it| it.number() == table & !REMOVAL)?;
    let key = take_slice(changes, key)?;
    let record = match record {
        Some(length) => Some(take_slice(changes, length)?),
        None => None,
    };
    Some((table, key, record))
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, left) = rest.split_first_chunk()?;
    *rest = left;
    Some(*taken)
}

fn take_slice<'a>(rest: &mut &'a [u8], length: u32) -> Option<&'a [u8]> {
    let (taken, left) = rest.split_at_checked(usize::try_from(length).ok()?)?;
    *rest = left;
    Some(taken)
}

/// Where the batches of a file end.
#[cfg(test)]
pub(crate) fn ends_of_batches(file: &[u8]) -> Vec<usize> {
    let first = frame_at(file, 0).map(|frame| frame.end);
    std::iter::successors(first, |end| frame_at(file, *end).map(|frame| frame.end)).collect()
}

#[cfg(test)]
mod tests;
