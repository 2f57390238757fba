//! The operations through which the write-ahead log (WAL) reaches its disk. A simulation replaces them to
//! inject faults.

use std::fmt::Debug;
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::wal::PADDING;

/// The disk under the WAL and the sync log.
pub(super) trait Device: Send + Sync + Debug {
    /// Reads a whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// Writes `bytes` after the previous append to `file`, which was opened at `path`. The bytes survive the process,
    /// but not a power loss.
    fn append(&self, file: &File, path: &Path, bytes: &[u8]) -> io::Result<()>;

    /// Fills the bytes `range` of `file`, which was opened at `path`, with [`PADDING`] for later appends to overwrite.
    /// May do nothing if that would not make their syncs cheaper.
    fn pad(&self, file: &File, path: &Path, range: Range<u64>) -> io::Result<()>;

    /// Allocates disk space for the bytes `range` of `file`, which was opened at `path`, without changing the
    /// file's length. Fails with [`io::ErrorKind::Unsupported`] if the file system cannot do that.
    fn allocate(&self, file: &File, path: &Path, range: Range<u64>) -> io::Result<()>;

    /// Makes the contents of `file`, which was opened at `path`, survive a power loss.
    fn sync(&self, file: &File, path: &Path) -> io::Result<()>;

    /// The free space of the file system that holds `directory`, in bytes. `None` if the system does not
    /// report it.
    fn free_bytes(&self, directory: &Path) -> Option<u64>;

    /// Returns the name that `path` has in error messages, which a node may send to its peers.
    fn reported_path<'a>(&self, path: &'a Path) -> &'a Path {
        path
    }
}

/// The operating system's disk.
#[derive(Debug)]
pub(super) struct SystemDevice;

impl Device for SystemDevice {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn append(&self, mut file: &File, _path: &Path, bytes: &[u8]) -> io::Result<()> {
        file.write_all(bytes)
    }

    fn pad(&self, file: &File, _path: &Path, range: Range<u64>) -> io::Result<()> {
        if overwrites_in_place(file) { write_padding(file, range) } else { Ok(()) }
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, file: &File, _path: &Path, range: Range<u64>) -> io::Result<()> {
        let flags = rustix::fs::FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(file, flags, range.start, range.end - range.start)?)
    }

    #[cfg(not(target_os = "linux"))]
    fn allocate(&self, _file: &File, _path: &Path, _range: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&self, file: &File, _path: &Path) -> io::Result<()> {
        file.sync_data()
    }

    fn free_bytes(&self, directory: &Path) -> Option<u64> {
        match rustix::fs::statvfs(directory) {
            Ok(disk) => Some(disk.f_bavail.saturating_mul(disk.f_frsize)),
            Err(error) => {
                tracing::debug!(path = %directory.display(), %error, "cannot read the disk's free space");
                None
            }
        }
    }
}

/// Fills the bytes `range` of `file` with [`PADDING`], without moving the file's position.
pub(super) fn write_padding(file: &File, range: Range<u64>) -> io::Result<()> {
    let length = usize::try_from(range.end - range.start).map_err(io::Error::other)?;
    file.write_all_at(&vec![PADDING; length], range.start)
}

/// False on a copy-on-write file system, where padding saves no flush, and uses up the space that was allocated for appends.
#[cfg(target_os = "linux")]
fn overwrites_in_place(file: &File) -> bool {
    const BTRFS: u32 = 0x9123_683E;
    const ZFS: u32 = 0x2FC1_2FC1;
    rustix::fs::fstatfs(file).is_ok_and(|system| !matches!(u32::try_from(system.f_type), Ok(BTRFS | ZFS)))
}

#[cfg(not(target_os = "linux"))]
fn overwrites_in_place(_file: &File) -> bool {
    false
}
