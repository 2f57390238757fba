//! The store: a node's local replica, with its key states, replica clocks, Merkle trees and identity.
//!
//! The store does no networking. The caller passes in the data that peers sent, and sends them the data that
//! the store returns.

mod actor_lineage;
mod cache;
mod change_log;
mod checkpoint;
mod clocks;
mod corruption;
mod deleted_buckets;
mod exchange;
mod expired_values;
mod expiry;
mod group_map;
mod hints;
mod history_limit;
mod identity;
mod index;
mod inspect;
mod leaf_scan;
mod lww;
mod merkle_forest;
mod metadata;
mod nonblocking;
mod opening;
mod ownership;
mod page;
mod purged_deletes;
mod recent_dots;
mod reclamation;
mod recovery;
mod registers;
mod replica;
mod scan;
mod scrub;
mod sizes;
mod state_bytes;
mod stored_layout;
mod time_index;
mod tombstone_gc;
mod typed;
mod unsynced_writes;
mod vote_losses;
mod write;

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
pub use change_log::{ArchiveScan, ArchivedChanges, ChangeLogOffset, ChangeLogs};
pub use checkpoint::CheckpointCursor;
use chinwag_merkle::{EntryHash, ReplicaGroup};
pub use deleted_buckets::BucketPurge;
pub use exchange::{ExchangeSnapshot, OfferResponse, StateExchange, StateExchangeError};
pub use hints::{HintBacklog, StoreHintError, StoredHint};
pub use identity::StoreIdentity;
pub use index::{IndexPage, IndexedKey};
pub use inspect::{ColumnFamilySize, InspectedRecord, Inspection, InspectionFault, inspect};
pub use leaf_scan::EntryScan;
use nonblocking::AttemptInterceptor;
pub use nonblocking::ReadAttempts;
pub use opening::{StoreOpenError, StoreOptions};
pub use ownership::DroppedPage;
pub use page::{IncomingState, MergedKey};
pub use reclamation::{ExpiredPage, ExpiredVersions};
pub use recovery::LossRecovery;
pub use registers::{RegisterAbsence, RegisterBatch, RegisterPage, RegisterPresence, RegisterStore};
use replica::{LoadedState, StoreState};
pub use scan::{PartitionPage, StatePage};
pub use scrub::ScrubStats;
pub use sizes::{DataSize, StoredSizes};
pub use state_bytes::StateBytes;
pub use stored_layout::StoredLayout;
pub use time_index::KeyCounts;
pub use tombstone_gc::{NodeGeneration, PurgeResult};
pub use vote_losses::VoteIntegrity;

use crate::engine::{
    AdmissionError, CloseError, Commit, Engine, EngineStatistics, ErasureStatus, InterceptedEngine,
    ReadError, WriteBatch,
};
use crate::key::StoreKey;
use crate::version::{
    Actor, ClientContext, Content, Dependencies, Dot, DotSet, HlcTimestamp, KeyState, LwwTime, NewSiblings,
    NewVersion, ReplicaClocks, WrittenAt,
};

/// An idle store does not shrink a key cache of at most this many bytes.
const IDLE_CACHE_BYTES_MAX: u64 = 1 << 20;
/// Deletes leave the disk reserve divided by this number, so that the engine can still free their space.
const DELETE_RESERVE_DIVISOR: u64 = 8;
/// The most bytes of the key cache that one call releases.
const RELEASE_STEP_BYTES: u64 = 16 << 20;

/// A node's local replica, stored in an [`Engine`].
///
/// All methods are synchronous and short. A method that writes returns a [`Commit`]. The change is visible to
/// every later call immediately, and durable when the commit resolves; only then may it be acknowledged. A
/// commit need not be awaited before the next call. A read waits for the disk, unless it runs within [`ReadAttempts`].
///
/// Dropping a store without [`close`](Self::close) is equivalent to a crash: the durable state is consistent. Unless
/// the engine syncs every write, the next start then finds all replica groups [incomplete](Self::synced_epoch).
#[derive(Debug)]
pub struct Store {
    engine: Arc<dyn Engine>,
    inner: Mutex<StoreState>,
}

/// The result of a put that this store coordinated.
#[derive(Debug)]
pub struct StorePutResult {
    /// The dot of the new version.
    pub dot: Dot,
    /// The timestamp of the new version, in a last-writer-wins bucket.
    pub timestamp: Option<HlcTimestamp>,
    /// The client's new causal context: the new version, and what it has replaced. This is not the state's
    /// context, which also contains siblings that the client has not seen.
    pub context: ClientContext,
    /// The key's full state after the put, to be sent to the other replicas.
    pub state: Arc<KeyState>,
    /// Resolves when the put is durable on this node.
    pub commit: Commit,
    /// True if the put repeated an earlier attempt with the same idempotency key, and created no version. `dot` is
    /// then that of the earlier attempt, or of the version that has replaced it.
    pub is_repeated: bool,
}

/// The result of merging another replica's state of a key into this store.
#[derive(Debug)]
pub struct StoreMergeResult {
    /// How the key's state changed.
    pub change: KeyStateChange,
    /// The key's full state after the merge. It has no siblings if this store no longer has a record of the
    /// key.
    pub state: Arc<KeyState>,
    /// The dots that were found with two different contents; see [`MergeReport`](crate::MergeReport).
    pub reused_dots: Vec<Dot>,
    /// The HLC timestamp of the incoming version, if the version was new to this store and its timestamp is
    /// too far in the future. Unless another version superseded it immediately, the version is stored until
    /// the key's next write.
    pub future_timestamp: Option<HlcTimestamp>,
    /// Resolves when all of `state` is durable on this node, including the parts that were stored before.
    pub commit: Commit,
}

/// How a merge changed a key's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStateChange {
    /// The state is unchanged.
    None,
    /// The siblings are unchanged, but the causal context grew.
    ContextOnly,
    /// The versions are the same, but expired ones have lost their values.
    ValuesFreed,
    /// Only versions that readers do not see were removed: tombstones and expired values.
    TombstonesRemoved,
    /// A version was added, or a visible value was removed.
    Versions,
}

/// Counts of unusual events since the store was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreCounters {
    /// Corrupt records and files that were found. The other replicas repair the records that were lost with
    /// them.
    pub corrupt_records: u64,
    /// Dots that were found with two different contents, which is evidence that a data directory was used
    /// twice. No data was lost, but an operator should investigate.
    pub reused_dots: u64,
    /// New actors that were generated because this store had lost some of its own writes.
    pub actor_renewals: u64,
    /// LWW versions that were rewritten because a version from a clock that was too far ahead would have
    /// superseded them.
    pub lww_rewrites: u64,
}

/// The activity of a store's caches and engine since the store was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreStatistics {
    /// The reads and writes that have found their key in the key cache.
    pub key_cache_hits: u64,
    /// The reads and writes that have looked for their key in the engine.
    pub key_cache_misses: u64,
    /// The activity of the engine.
    pub engine: EngineStatistics,
}

/// The reason why a write was rejected. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The stored state could not be read. See [`ReadError`].
    #[error(transparent)]
    Read(ReadError),
    /// The engine accepts no writes now. See [`AdmissionError`].
    #[error(transparent)]
    Rejected(#[from] AdmissionError),
    /// The version's HLC timestamp seems to be too far in the future. The node compares cluster time with its
    /// peers again before it concludes that; retry the write.
    #[error(
        "the write's timestamp appears to be in the future; this node is checking its own clock against its peers"
    )]
    TimeUnconfirmed,
}

impl From<ReadError> for WriteError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Rejected(admission_error) => Self::Rejected(admission_error),
            ReadError::Corrupt { .. }
            | ReadError::Salvaging { .. }
            | ReadError::Io { .. }
            | ReadError::WouldBlock => Self::Read(error),
        }
    }
}

impl Store {
    /// Opens the store in `engine`, or creates one if the engine is empty. Loads the replica clocks, the
    /// checkpointed Merkle trees and the hint backlogs. Blocks until the store's new generation is durable.
    ///
    /// # Errors
    /// See [`StoreOpenError`].
    pub fn open(engine: Arc<dyn Engine>, options: &StoreOptions) -> Result<Self, StoreOpenError> {
        let engine: Arc<dyn Engine> =
            Arc::new(InterceptedEngine { inner: engine, interceptor: Arc::new(AttemptInterceptor) });
        let inner = opening::open(&engine, options)?;
        Ok(Self { engine, inner: Mutex::new(inner) })
    }

    /// The identity of the data directory. The actor changes when the store finds that it has lost writes.
    #[must_use]
    pub fn identity(&self) -> StoreIdentity {
        self.lock().identity
    }

    /// The event counts since the store was opened.
    #[must_use]
    pub fn counters(&self) -> StoreCounters {
        self.lock().counters
    }

    /// The activity of the caches and the engine since the store was opened.
    #[must_use]
    pub fn statistics(&self) -> StoreStatistics {
        let StoreState { cache_hits, cache_misses, .. } = *self.lock();
        StoreStatistics {
            key_cache_hits: cache_hits,
            key_cache_misses: cache_misses,
            engine: self.engine.statistics(),
        }
    }

    /// The number of keys that have a record, including deleted keys whose tombstones are not yet purged.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.lock().forest.total().count
    }

    /// A hash of the records of all keys: the sum of the root digests of all Merkle trees.
    #[must_use]
    pub fn fingerprint(&self) -> u128 {
        self.lock().forest.total().sum
    }

    /// True if no key has a record.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the stored state of `key`, or `None` if the key has no record. A corrupt record counts as
    /// absent.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn get(&self, key: &StoreKey) -> Result<Option<Arc<KeyState>>, ReadError> {
        Ok(self.lock().load(key)?.state)
    }

    /// Returns the state of `key` for a client's read. Like [`get`](Self::get), but for a key without a
    /// record it returns a state with no siblings whose context is the group's replica clock. A read of a key
    /// whose tombstone was purged therefore still proves the delete, and supersedes the value on a stale
    /// replica.
    ///
    /// Use the result only for responses. Merging it into a record would store the whole replica clock with
    /// the key.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read(&self, key: &StoreKey) -> Result<Arc<KeyState>, ReadError> {
        Ok(self.read_with_hash(key)?.0)
    }

    /// Like [`read`](Self::read), and also returns the record's Merkle entry hash if the key has a record.
    /// Replicas with equal hashes hold the same state.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read_with_hash(&self, key: &StoreKey) -> Result<(Arc<KeyState>, Option<EntryHash>), ReadError> {
        self.lock().state_for_read(key)
    }

    /// Like [`read_with_hash`](Self::read_with_hash), and also returns dots that the replica has seen at the same
    /// instant, against which a session checks its dependencies. Without `dependencies`, these dots are the group's
    /// whole replica clock. Otherwise they are taken from `dependencies`, and from those of the key's siblings.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read_with_clock(
        &self,
        key: &StoreKey,
        dependencies: Option<&DotSet>,
    ) -> Result<(Arc<KeyState>, Option<EntryHash>, DotSet), ReadError> {
        let mut inner = self.lock();
        let (state, entry_hash) = inner.state_for_read(key)?;
        let group = inner.group_of(key);
        let Some(mut wanted) = dependencies.cloned() else {
            return Ok((state, entry_hash, inner.clock(group).clone()));
        };
        for sibling in state.siblings().iter().filter(|sibling| !sibling.dependencies.is_empty()) {
            wanted
                .union_with(&Dependencies::decode(&sibling.dependencies).unwrap_or_default().of_group(group));
        }
        Ok((state, entry_hash, inner.clocks.seen_among(group, &wanted).0))
    }

    /// True if the key's cached record has the hash `entry_hash` and this store holds no hints, so that the
    /// record is all that the node has of the key. Reads and decodes nothing, and so returns false for a key
    /// that is not cached.
    #[must_use]
    pub fn has_only_cached_record(&self, key: &StoreKey, entry_hash: EntryHash) -> bool {
        let mut inner = self.lock();
        let is_hit =
            inner.cache.get(key).is_some_and(|it| it.entry_hash == entry_hash) && inner.backlogs.is_empty();
        inner.cache_hits += u64::from(is_hit);
        is_hit
    }

    /// Coordinates a write: assigns it the next dot of this store's actor, adds it to the key's state, and
    /// drops the siblings that `seen`, the client's causal context, contains. A write without a context (`None`)
    /// drops the key's tombstones. `now_ms` is the wall time in milliseconds since 1970.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn put<'a>(
        &self,
        key: &StoreKey,
        seen: impl Into<Option<&'a DotSet>>,
        version: impl Into<NewVersion>,
        now_ms: u64,
    ) -> Result<StorePutResult, WriteError> {
        let seen = seen.into().cloned().map(ClientContext::from);
        let accept = |_: &_, _: &_| Ok::<_, Infallible>(());
        let Ok(written) =
            self.put_if(key, seen.as_ref(), version.into(), WrittenAt::Wall(now_ms), 0, accept)?;
        Ok(written)
    }

    /// Like [`put`](Self::put), but can add several siblings, and also removes the values that have expired by
    /// `expired_by_ms`. `check` receives the key's current state and the dots that the write would replace. If `check` fails, nothing is written.
    ///
    /// # Errors
    /// See [`WriteError`]. The inner result carries the error of `check`.
    pub fn put_if<E>(
        &self,
        key: &StoreKey,
        seen: Option<&ClientContext>,
        versions: impl Into<NewSiblings>,
        written: WrittenAt,
        expired_by_ms: u64,
        check: impl FnOnce(&KeyState, &DotSet) -> Result<(), E>,
    ) -> Result<Result<StorePutResult, E>, WriteError> {
        let versions = versions.into();
        self.admit_write(versions.first.content == Content::Tombstone)?;
        self.lock().put(key, seen, versions, written, expired_by_ms, check)
    }

    /// Coordinates a write in a last-writer-wins (LWW) bucket: assigns it the next dot of this store's actor
    /// and an HLC timestamp above that of the stored version, and replaces the stored version with it. `now`
    /// has the lowest timestamp that the node's clock allows.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn put_lww(
        &self,
        key: &StoreKey,
        version: impl Into<NewVersion>,
        now: impl Into<LwwTime>,
    ) -> Result<StorePutResult, WriteError> {
        let version: NewVersion = version.into();
        self.admit_write(version.content == Content::Tombstone)?;
        self.lock().put_lww(key, version, now.into())
    }

    /// Merges another replica's state of a key. Versions that this replica has already seen superseded are
    /// ignored.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn merge(&self, key: &StoreKey, state: &KeyState) -> Result<StoreMergeResult, WriteError> {
        self.admit_write(state.is_deleted())?;
        self.lock().merge(key, state, &DotSet::EMPTY)
    }

    /// See [`Engine::durability`].
    #[must_use]
    pub fn durability(&self) -> Option<crate::Durability> {
        self.engine.durability()
    }

    /// See [`Engine::start_erasure`].
    pub fn start_erasure(&self) {
        self.engine.start_erasure();
    }

    /// See [`Engine::erasure_status`].
    #[must_use]
    pub fn erasure_status(&self) -> ErasureStatus {
        self.engine.erasure_status()
    }

    /// Admission control: checks whether the store accepts writes now, without writing anything.
    ///
    /// # Errors
    /// See [`AdmissionError`].
    pub fn admit(&self) -> Result<(), AdmissionError> {
        self.engine.admit()
    }

    /// Like [`admit`](Self::admit), for a write that may be a delete. Deletes can use most of the reserve of a full
    /// disk, because they free space.
    ///
    /// # Errors
    /// See [`AdmissionError`].
    pub fn admit_write(&self, is_delete: bool) -> Result<(), AdmissionError> {
        if is_delete { self.admit_delete() } else { self.admit() }
    }

    fn admit_delete(&self) -> Result<(), AdmissionError> {
        admit_delete(&*self.engine)
    }

    /// Like [`admit`](Self::admit), for changes that free space and may therefore use the reserve of a full
    /// disk.
    fn admit_from_reserve(&self) -> Result<(), AdmissionError> {
        admit_from_reserve(&*self.engine)
    }

    /// Like [`admit`](Self::admit), for metadata. Metadata changes are small and rare, and callers cannot
    /// postpone them, so they are queued even while the disk is full, busy or stalled.
    fn admit_metadata(&self) -> Result<(), AdmissionError> {
        match self.engine.admit() {
            Ok(())
            | Err(AdmissionError::NoSpace { .. } | AdmissionError::Busy | AdmissionError::Stalled { .. }) => {
                Ok(())
            }
            Err(error @ (AdmissionError::Poisoned | AdmissionError::Closed)) => Err(error),
        }
    }

    /// The replica group of a key.
    #[must_use]
    pub fn group_of(&self, key: &StoreKey) -> ReplicaGroup {
        self.lock().group_of(key)
    }

    /// The replica clock of a group: the dots that this replica has seen. Empty if the group is unknown or
    /// nothing was seen in it.
    #[must_use]
    pub fn clock(&self, group: ReplicaGroup) -> DotSet {
        self.lock().clocks.get(group).cloned().unwrap_or_default()
    }

    /// Like [`clock`](Self::clock), but returns `None` while the clock may lack stored versions. That is the
    /// case after a crash, until the dirty Merkle leaves are [rebuilt](Self::rebuild_dirty_leaves), and while the group
    /// [has scattered dots](Self::has_scattered_dots).
    #[must_use]
    pub fn recovered_clock(&self, group: ReplicaGroup) -> Option<DotSet> {
        let inner = self.lock();
        (inner.forest.is_clean(group) && !inner.clocks.has_scattered_dots(group))
            .then(|| inner.clock(group).clone())
    }

    /// True if the replica has seen versions of a group that its replica clock lacks, because the clock would have too
    /// many gaps with them. A complete exchange ends this state, unless more than 16,384 gaps of one actor remain.
    #[must_use]
    pub fn has_scattered_dots(&self, group: ReplicaGroup) -> bool {
        self.lock().clocks.has_scattered_dots(group)
    }

    /// Returns the dots that the replica has seen of the given groups and actors, and whether those dots include
    /// every stored version. They may not after a crash, until the dirty Merkle leaves are
    /// [rebuilt](Self::rebuild_dirty_leaves), and if an actor's dots have more than about a thousand gaps.
    #[must_use]
    pub fn clocks_of(&self, actors: &[(ReplicaGroup, Actor)]) -> (ReplicaClocks, bool) {
        let inner = self.lock();
        let mut clocks = ReplicaClocks::new();
        for &(group, actor) in actors {
            clocks.entry(group).or_default().advance(Dot::new(actor, u64::MAX));
        }
        let mut is_complete = true;
        for (&group, dots) in &mut clocks {
            let (seen, is_all) = inner.clocks.seen_among(group, dots);
            *dots = seen;
            is_complete &= is_all && inner.forest.is_clean(group);
        }
        (clocks, is_complete)
    }

    /// Returns a commit that resolves when all earlier writes to this store are durable.
    pub fn barrier(&self) -> Commit {
        self.engine.commit(WriteBatch::default())
    }

    /// The replica groups in which a key has a record, or may have one, in order.
    #[must_use]
    pub fn groups_with_data(&self) -> Vec<ReplicaGroup> {
        self.lock().forest.groups()
    }

    /// Stores a small metadata record under `name`, replacing any earlier one. The commit resolves when the
    /// record survives a power loss.
    ///
    /// A record whose name begins with `own/` is valid only in this data directory: it is dropped from a
    /// [restored copy](crate::RESTORED_FILE), and if both copies of the metadata are corrupt.
    ///
    /// # Errors
    /// Only if the engine is closed or has failed. A full, busy or stalled disk delays the commit.
    pub fn put_metadata(&self, name: &str, value: &[u8]) -> Result<Commit, WriteError> {
        self.commit_metadata(WriteBatch::default().synced(), name, value)
    }

    /// Like [`put_metadata`](Self::put_metadata), but causes no sync of its own. The record is as durable as a
    /// write of a key.
    ///
    /// # Errors
    /// Only if the engine is closed or has failed.
    pub fn put_metadata_unsynced(&self, name: &str, value: &[u8]) -> Result<Commit, WriteError> {
        self.commit_metadata(WriteBatch::default().with_expendable_metadata(), name, value)
    }

    fn commit_metadata(&self, mut batch: WriteBatch, name: &str, value: &[u8]) -> Result<Commit, WriteError> {
        self.admit_metadata()?;
        metadata::put(&mut batch, name, value);
        Ok(self.engine.commit(batch))
    }

    /// Returns the metadata record stored under `name`, or `None` if it is missing or corrupt.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn metadata(&self, name: &str) -> Result<Option<Bytes>, ReadError> {
        self.lock().metadata(name)
    }

    /// Releases some of the memory that the key cache and the memtable hold for performance. An idle node
    /// calls this repeatedly. One call takes milliseconds.
    pub fn release_memory(&self) {
        let cache = &mut self.lock().cache;
        if cache.bytes() > IDLE_CACHE_BYTES_MAX {
            cache.evict(RELEASE_STEP_BYTES);
        }
        self.engine.release_memory();
    }

    /// Empties the key cache, so that the next access to each key reads the engine.
    pub fn clear_cache(&self) {
        self.lock().cache.evict(u64::MAX);
    }

    /// Shrinks the key cache by `bytes`, at most 16 MiB, until [`grow_cache`](Self::grow_cache) lets it grow
    /// again. Only the memory of states of at least 4 KiB returns to the operating system, so the cache shrinks only while
    /// such states take more than an eighth of its configured size. Returns false if the cache did not shrink.
    pub fn shrink_cache(&self, bytes: u64) -> bool {
        self.lock().cache.shrink_by(bytes.min(RELEASE_STEP_BYTES))
    }

    /// Raises the key cache's capacity by `bytes`, up to [`cache_bytes`](StoreOptions::cache_bytes).
    pub fn grow_cache(&self, bytes: u64) {
        self.lock().cache.grow_by(bytes);
    }

    /// Checkpoints the Merkle trees, so that the next start has nothing to scan, and makes all submitted
    /// writes durable. Closes the engine even if that fails. Blocks.
    ///
    /// # Errors
    /// See [`CloseError`].
    pub fn close(&self) -> Result<(), CloseError> {
        if let Err(error) = self.checkpoint() {
            tracing::debug!(refusal = %error, "failed to checkpoint the Merkle trees; the next start will \
                rescan the changed ranges");
        }
        self.close_sizes();
        self.lock().close_lineage();
        self.close_unsynced_writes();
        self.engine.close()
    }

    fn lock(&self) -> MutexGuard<'_, StoreState> {
        self.inner.lock().expect("the lock is not poisoned")
    }
}

fn admit_delete(engine: &dyn Engine) -> Result<(), AdmissionError> {
    match engine.admit() {
        Err(AdmissionError::NoSpace { free, needed, .. }) if free > needed / DELETE_RESERVE_DIVISOR => Ok(()),
        admitted => admitted,
    }
}

fn admit_from_reserve(engine: &dyn Engine) -> Result<(), AdmissionError> {
    match engine.admit() {
        Err(AdmissionError::NoSpace { .. }) => Ok(()),
        admitted => admitted,
    }
}

impl StoreState {
    fn state_for_read(&mut self, key: &StoreKey) -> Result<(Arc<KeyState>, Option<EntryHash>), ReadError> {
        // The record is loaded first, because finding it corrupt removes its versions from the replica clock.
        let LoadedState { state, entry_hash, .. } = self.load(key)?;
        let without_record = || Arc::new(KeyState::context_only(self.clock(self.group_of(key)).clone()));
        Ok((state.unwrap_or_else(without_record), entry_hash))
    }
}

#[cfg(test)]
mod tests;
