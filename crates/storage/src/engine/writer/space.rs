//! The free space monitor: decides when the disk counts as full, and when to check it again. The writer
//! thread makes the checks.

use crate::engine::AdmissionError;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between free space checks, while there are batches to write or the disk is full.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The free space is also checked after this many bytes were written. These bytes and a full write queue must
/// fit into the reserve.
const CHECK_AFTER_BYTES: usize = 8 << 20;
/// Hysteresis: a full disk accepts writes again once its free space exceeds the reserve by the reserve
/// divided by this number. That keeps the disk from flapping between full and not full.
const RESUME_MARGIN_DIVISOR: u64 = 8;

/// The space to keep free on the disk of a data directory.
#[derive(Debug, Clone)]
pub(in crate::engine) struct DiskReserve {
    pub(in crate::engine) directory: Arc<Path>,
    pub(in crate::engine) bytes: u64,
}

#[derive(Debug)]
pub(super) struct FreeSpaceMonitor {
    reserve: DiskReserve,
    full: bool,
    last_check: Instant,
    written: usize,
}

impl FreeSpaceMonitor {
    pub(super) fn new(reserve: DiskReserve) -> Self {
        Self { reserve, full: false, last_check: Instant::now(), written: 0 }
    }

    /// Counts bytes that were written since the last check.
    pub(super) const fn record_write(&mut self, bytes: usize) {
        self.written += bytes;
    }

    /// The time until the next check.
    pub(super) fn due_in(&self) -> Duration {
        if self.written >= CHECK_AFTER_BYTES {
            return Duration::ZERO;
        }
        CHECK_INTERVAL.saturating_sub(self.last_check.elapsed())
    }

    /// Records the result of a check, which is `None` if the system did not report the free space. Returns
    /// the error with which writes are rejected, if the disk is full.
    pub(super) fn record_check(&mut self, free: Option<u64>) -> Option<AdmissionError> {
        self.last_check = Instant::now();
        self.written = 0;
        let DiskReserve { directory, bytes } = &self.reserve;
        let needed = if self.full { bytes.saturating_add(bytes / RESUME_MARGIN_DIVISOR) } else { *bytes };
        // A disk whose free space is unknown accepts writes. If it is full, the write fails.
        let free = free.filter(|free| *free < needed);
        self.full = free.is_some();
        free.map(|free| AdmissionError::NoSpace { directory: Arc::clone(directory), free, needed })
    }
}
