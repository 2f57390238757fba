//! The cache of simulation results, with one file per run: `BUILD/CONFIGURATION-SEED`.
//!
//! The cache needs no locks. Files appear atomically, and processes that simulate the same run write the same
//! bytes. A failure of the cache costs time, but never fails a command.

use std::path::{Path, PathBuf};

use chinwag_observer::sweep::{RunSamples, TrialConfiguration};

use super::files::{ResultFileError, build_id, fingerprint, read_checksummed, write_checksummed};

/// Identifies a configuration in the cache.
pub(super) struct CacheKey(String);

impl CacheKey {
    pub(super) fn of(configuration: &TrialConfiguration) -> Self {
        Self(fingerprint(&configuration.cache_key().to_string()))
    }
}

/// The cached results of the running build.
pub(super) struct RunCache {
    directory: PathBuf,
    is_writable: bool,
}

impl RunCache {
    pub(super) fn open(root: &Path) -> Result<Self, ResultFileError> {
        Ok(Self { directory: root.join(build_id()?), is_writable: true })
    }

    /// Returns the results of a run, or `None` if its entry is absent, unreadable or corrupt.
    pub(super) fn get(&self, key: &CacheKey, seed: u64) -> Option<RunSamples> {
        read_checksummed(&self.path(key, seed)).ok()
    }

    /// Stores the results of a run. After the first error, the cache is read-only and this method does nothing.
    pub(super) fn insert(
        &mut self,
        key: &CacheKey,
        seed: u64,
        run: &RunSamples,
    ) -> Result<(), ResultFileError> {
        if !self.is_writable {
            return Ok(());
        }
        write_checksummed(&self.path(key, seed), run).inspect_err(|_| self.is_writable = false)
    }

    fn path(&self, CacheKey(key): &CacheKey, seed: u64) -> PathBuf {
        self.directory.join(format!("{key}-{seed}"))
    }
}
