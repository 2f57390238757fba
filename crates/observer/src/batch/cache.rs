//! The cache of simulation results, with one file per run: `BUILD/CONFIGURATION-SEED`.
//!
//! The cache needs no locks. Files appear atomically, and processes that simulate the same run write the same
//! bytes. A failure of the cache costs time, but never fails a batch.

use std::path::{Path, PathBuf};

use crate::measures::SeedSamples;
use crate::results::files::{ResultFileError, build_id, fingerprint, read_checksummed, write_checksummed};
use crate::sweep::TrialConfiguration;

/// Identifies a configuration in the cache.
pub(super) struct CacheKey(String);

impl CacheKey {
    pub(super) fn of(configuration: &TrialConfiguration) -> Self {
        Self(fingerprint(&configuration.cache_key().to_string()))
    }
}

/// The cached results of the running build, which is identified by the hash of the executable. Several
/// processes can share a cache, and its directory can be deleted at any time.
#[derive(Debug)]
pub struct RunCache {
    directory: PathBuf,
    is_writable: bool,
}

impl RunCache {
    /// Opens the cache in the directory `root`, which is created when the first result is stored.
    ///
    /// # Errors
    /// [`ResultFileError::Executable`] if the build cannot be identified.
    pub fn open(root: impl AsRef<Path>) -> Result<Self, ResultFileError> {
        Ok(Self { directory: root.as_ref().join(build_id()?), is_writable: true })
    }

    /// Returns the results of a run, or `None` if its entry is absent, unreadable or corrupt.
    pub(super) fn get(&self, key: &CacheKey, seed: u64) -> Option<SeedSamples> {
        serde_json::from_str(&read_checksummed(&self.path(key, seed)).ok()?).ok()
    }

    /// Stores the results of a run. After the first error, the cache is read-only and this method does nothing.
    pub(super) fn insert(
        &mut self,
        key: &CacheKey,
        seed: u64,
        run: &SeedSamples,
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
