//! Owns a member's replica: key states, the clocks and trees that follow them, who the directory is. Refuses to know
//! other members; what they sent is handed in, what they need is handed out.

mod cache;
mod change_log;
mod checkpoint;
mod corruption;
mod exchange;
mod expiry;
mod group_map;
mod hints;
mod identity;
mod index;
mod inspect;
mod lww;
mod merkle_forest;
mod opening;
mod ownership;
mod recent_dots;
mod recovery;
mod registers;
mod replica;
mod rule;
mod scan;
mod stored_layout;
mod tombstone_gc;
mod vote_damage;

pub use change_log::{ChangeLogOffset, ChangeLogs};
pub use checkpoint::ScrubStats;
pub use exchange::{ExchangeSnapshot, OfferResponse, StateExchange, StateExchangeError};
pub use hints::{HintBacklog, StoreHintError, StoredHint};
pub use identity::StoreIdentity;
pub use index::IndexPage;
pub use inspect::{ColumnFamilySize, InspectedRecord, Inspection, InspectionFault, inspect};
pub use opening::{StoreOpenError, StoreOptions};
pub use ownership::DroppedPage;
pub use recovery::LossRecovery;
pub use registers::{RegisterBatch, RegisterPage, RegisterStore};
pub use scan::StatePage;
pub use stored_layout::StoredLayout;
pub use tombstone_gc::{NodeGeneration, PurgeResult};
pub use vote_damage::VoteIntegrity;

use crate::backup::{BackupCursor, BackupPage, backup_page};
use crate::engine::{AdmissionError, CloseError, ColumnFamily, Commit, Engine, ReadError, WriteBatch};
use crate::key::StoreKey;
use crate::version::{Actor, Dot, DotSet, HlcTimestamp, KeyState, NewVersion, ReplicaClocks};
use bytes::Bytes;
use chinwag_merkle::{EntryHash, TreeId};
use replica::{LoadedState, StoreState};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard};

/// So many bytes of hot states are not worth giving back.
const IDLE_CACHE_BYTES_MAX: u64 = 1 << 20;
/// So many are given back at a time.
const RELEASE_STEP_BYTES: u64 = 16 << 20;

/// A member's replica on an engine.
///
/// All methods are synchronous and short. What changes something returns a [`Commit`]: the change is visible to every
/// later call at once, and durable when the commit resolves; only then may it be acknowledged to anyone. Commits need
/// not be awaited before the next call.
///
/// A store may be dropped without [`close`](Self::close), as a crash would: what is durable is whole.
#[derive(Debug)]
pub struct Store {
    engine: Arc<dyn Engine>,
    inner: Mutex<StoreState>,
}

/// What a put did.
#[derive(Debug)]
pub struct StorePutResult {
    /// The new version's name.
    pub dot: Dot,
    /// What the client has seen now: what it supplied and exactly its own dot. Not the state's context, which covers
    /// siblings that the client never saw.
    pub context: DotSet,
    /// The whole state after the put: what goes to the other owners.
    pub state: Arc<KeyState>,
    /// Resolves when the put is durable here.
    pub commit: Commit,
}

/// What a merge did.
#[derive(Debug)]
pub struct StoreMergeResult {
    /// What became of the key's state.
    pub change: KeyStateChange,
    /// The whole state after the merge; without siblings if nothing is left of the key here.
    pub state: KeyState,
    /// Dots under which two different contents were met; see [`MergeReport`](crate::MergeReport).
    pub reused_dots: Vec<Dot>,
    /// The stamp of a version that was news here and comes from a clock that was too far ahead. It is held until anything
    /// else is written, if it did not lose its place to another at once.
    pub future_timestamp: Option<HlcTimestamp>,
    /// Resolves when everything in `state` is durable here, also what was here before.
    pub commit: Commit,
}

/// What a merge made of a key's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStateChange {
    /// Nothing: it is what it was.
    None,
    /// The versions are the same; more is known of those that they overwrote.
    ContextOnly,
    /// Versions went that no reader is shown: tombstones, and values that have expired.
    TombstonesRemoved,
    /// Other versions.
    Versions,
}

/// What happened to this store since it was opened, counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreCounters {
    /// Corrupt records and files that were found. The other replicas refill the records that were lost with them.
    pub corrupt_records: u64,
    /// Dots met with two contents: evidence of a directory used twice. Nothing was lost; a person should look.
    pub reused_dots: u64,
    /// Actors drawn because this store had forgotten something it once wrote.
    pub actor_renewals: u64,
    /// Versions written again because one from a clock that was too far ahead would have taken their place.
    pub lww_rewrites: u64,
}

/// Why a change was refused. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// What is there could not be read. See [`ReadError`].
    #[error(transparent)]
    Read(ReadError),
    /// The engine takes no writes now. See [`AdmissionError`].
    #[error(transparent)]
    Rejected(#[from] AdmissionError),
    /// A version's stamp seems to be from too far ahead, and the time is compared once more before that is believed.
    #[error(
        "the version's stamp is ahead of the time, which is being compared with the other members': try again"
    )]
    TimeUnconfirmed,
}

impl From<ReadError> for WriteError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Rejected(admission_error) => Self::Rejected(admission_error),
            ReadError::Corrupt { .. } | ReadError::Salvaging { .. } | ReadError::Io { .. } => {
                Self::Read(error)
            }
        }
    }
}

impl Store {
    /// Opens the replica that `engine` holds, or founds one if it holds none, and reads it whole: clocks, trees and
    /// hint backlogs are rebuilt from the records. Blocks until the opening is durable.
    ///
    /// # Errors
    /// See [`StoreOpenError`].
    pub fn open(engine: Arc<dyn Engine>, options: &StoreOptions) -> Result<Self, StoreOpenError> {
        let inner = opening::open(&engine, options)?;
        Ok(Self { engine, inner: Mutex::new(inner) })
    }

    /// Who this directory is. The actor changes when the store learns that it has forgotten something.
    #[must_use]
    pub fn identity(&self) -> StoreIdentity {
        self.lock().identity
    }

    /// What happened since the store was opened.
    #[must_use]
    pub fn counters(&self) -> StoreCounters {
        self.lock().counters
    }

    /// How many keys have a state, tombstones included.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.lock().forest.total().count
    }

    /// A hash of the records of all keys: the sum of its trees.
    #[must_use]
    pub fn fingerprint(&self) -> u128 {
        self.lock().forest.total().sum
    }

    /// True if no key has a state.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// What this replica knows of a key; `None` if nothing. A damaged record counts as nothing.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn get(&self, key: &StoreKey) -> Result<Option<Arc<KeyState>>, ReadError> {
        Ok(self.lock().load(key)?.state.map(Arc::new))
    }

    /// What a reader of a key is to know. As [`get`](Self::get), but where there is no record the state says what this
    /// replica has seen the end of: it has no siblings, and its context is the partition's clock. So a read of a key whose
    /// tombstone was removed has seen the delete, and outdoes a replica that still holds what was deleted.
    ///
    /// For readers alone: merged into a record, the clock would be kept with every key.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read(&self, key: &StoreKey) -> Result<Arc<KeyState>, ReadError> {
        Ok(self.read_with_hash(key)?.0)
    }

    /// The same with what the key's tree makes of the record, if there is one: replicas for which that is equal hold the same.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read_with_hash(&self, key: &StoreKey) -> Result<(Arc<KeyState>, Option<EntryHash>), ReadError> {
        self.lock().state_for_read(key)
    }

    /// The same with the clock of the key's tree at that very moment: what a session holds against its floor.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read_with_clock(
        &self,
        key: &StoreKey,
    ) -> Result<(Arc<KeyState>, Option<EntryHash>, DotSet), ReadError> {
        let mut inner = self.lock();
        let (state, entry_hash) = inner.state_for_read(key)?;
        Ok((state, entry_hash, inner.clock(inner.group_of(key)).clone()))
    }

    /// Whether a record with this element is all that is held of a key, as far as can be told without reading or decoding anything.
    #[must_use]
    pub fn has_only_cached_record(&self, key: &StoreKey, entry_hash: EntryHash) -> bool {
        let inner = self.lock();
        inner.cache.get(key).is_some_and(|it| it.entry_hash == entry_hash) && inner.backlogs.all().is_empty()
    }

    /// Says that these keys are about to be read or written. It changes nothing but that they cost less together than one by one.
    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a StoreKey>) {
        self.lock().cache.prefetch(keys);
    }

    /// Coordinates a write: gives it a dot of this store's own and adds it to the key's state, dropping the siblings
    /// that `seen`, the past its client supplied, covers. `now_ms` is wall time in milliseconds since 1970.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn put(
        &self,
        key: &StoreKey,
        seen: &DotSet,
        version: impl Into<NewVersion>,
        now_ms: u64,
    ) -> Result<StorePutResult, WriteError> {
        let put = self.put_if(key, seen, version, now_ms, |_| Ok::<_, Infallible>(()))?;
        let Ok(written) = put;
        Ok(written)
    }

    /// The same if `check` has nothing against it, which is shown what is held of the key.
    ///
    /// # Errors
    /// See [`WriteError`]; inside it, what `check` says.
    pub fn put_if<E>(
        &self,
        key: &StoreKey,
        seen: &DotSet,
        version: impl Into<NewVersion>,
        now_ms: u64,
        check: impl FnOnce(&KeyState) -> Result<(), E>,
    ) -> Result<Result<StorePutResult, E>, WriteError> {
        self.engine.admit()?;
        self.lock().put(key, seen, version.into(), now_ms, check)
    }

    /// Coordinates a write in a bucket that keeps the latest version: gives it a dot of this store's own and a stamp above
    /// that of the version held, and puts it in the place of all that is known here.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn put_lww(
        &self,
        key: &StoreKey,
        version: impl Into<NewVersion>,
    ) -> Result<StorePutResult, WriteError> {
        self.engine.admit()?;
        self.lock().put_lww(key, version.into())
    }

    /// Takes in what another replica knows of a key, but for what this one has seen the end of.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn merge(&self, key: &StoreKey, state: &KeyState) -> Result<StoreMergeResult, WriteError> {
        self.engine.admit()?;
        self.lock().merge(key, state, &DotSet::EMPTY)
    }

    /// See [`Engine::durability`].
    #[must_use]
    pub fn durability(&self) -> Option<crate::Durability> {
        self.engine.durability()
    }

    /// Whether changes would be taken now, without making one.
    ///
    /// # Errors
    /// See [`AdmissionError`].
    pub fn admit(&self) -> Result<(), AdmissionError> {
        self.engine.admit()
    }

    /// Like [`admit`](Self::admit), for changes that free space and may therefore use the reserve of a full disk.
    fn admit_from_reserve(&self) -> Result<(), AdmissionError> {
        admit_from_reserve(&*self.engine)
    }

    /// Like [`admit`](Self::admit), for metadata. Metadata changes are small and rare, and callers cannot postpone them,
    /// so they are queued even while the disk is full, busy or stalled.
    fn admit_metadata(&self) -> Result<(), AdmissionError> {
        match self.engine.admit() {
            Ok(())
            | Err(AdmissionError::NoSpace { .. } | AdmissionError::Busy | AdmissionError::Stalled { .. }) => {
                Ok(())
            }
            Err(error @ (AdmissionError::Poisoned | AdmissionError::Closed)) => Err(error),
        }
    }

    /// A page of everything that is stored, for a backup.
    ///
    /// # Errors
    /// See [`ReadError`]. If records were lost since the first page, the backup must be started again: its replica clocks
    /// would cover writes that it lacks.
    pub fn backup_page(&self, cursor: Option<&BackupCursor>) -> Result<BackupPage, ReadError> {
        let recoveries = || {
            let inner = self.lock();
            (!inner.is_recovery_unfinished).then_some(inner.recoveries)
        };
        let interrupted = || ReadError::Salvaging {
            family: ColumnFamily::Keys,
            reason: "it was found while this backup was being read".to_owned(),
        };
        let current = recoveries().ok_or_else(interrupted)?;
        let cursor = cursor.map(|cursor| cursor.without_tag(current).ok_or_else(interrupted)).transpose()?;
        let mut page = backup_page(&*self.engine, cursor.as_ref())?;
        page.next = page.next.map(|next| next.with_tag(current));
        if recoveries() == Some(current) { Ok(page) } else { Err(interrupted()) }
    }

    /// The tree that accounts for a key.
    #[must_use]
    pub fn group_of(&self, key: &StoreKey) -> TreeId {
        self.lock().group_of(key)
    }

    /// What this replica has seen of a tree; empty for one that holds nothing, or that is none.
    #[must_use]
    pub fn clock(&self, group: TreeId) -> DotSet {
        self.lock().clocks.get(group).cloned().unwrap_or_default()
    }

    /// What this replica has seen of some actors in some trees, and whether it is sure to hold no more of them: after a
    /// crash it is not until its trees are [mended](Self::mend).
    #[must_use]
    pub fn clocks_of(&self, actors: &[(TreeId, Actor)]) -> (ReplicaClocks, bool) {
        let (inner, mut clocks) = (self.lock(), ReplicaClocks::new());
        for &(group, actor) in actors {
            clocks.entry(group).or_default().union_with(&inner.clock(group).of_actor(actor));
        }
        let is_complete = clocks.keys().all(|&group| inner.forest.is_clean(group));
        (clocks, is_complete)
    }

    /// Resolves when everything this store has said so far is durable.
    pub fn barrier(&self) -> Commit {
        self.engine.commit(WriteBatch::default())
    }

    /// The trees in which any key has a state, in order.
    #[must_use]
    pub fn groups_with_data(&self) -> Vec<TreeId> {
        self.lock().forest.groups()
    }

    /// Keeps a few bytes under a name, in place of what was there: what a member must remember besides its data. The
    /// commit resolves when they survive a loss of power.
    ///
    /// A note whose name begins with `own/` holds for this directory alone: it is not restored from a backup, and
    /// is dropped if both copies of the metadata are damaged.
    ///
    /// # Errors
    /// Only if the engine is closed or has failed. A full, busy or stalled disk delays the commit.
    pub fn put_metadata(&self, name: &str, value: &[u8]) -> Result<Commit, WriteError> {
        self.admit_metadata()?;
        let mut batch = WriteBatch::default();
        identity::put_metadata(&mut batch, name, value);
        Ok(self.engine.commit(batch.synced()))
    }

    /// The bytes kept under a name; `None` if there are none, or if they rotted.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn metadata(&self, name: &str) -> Result<Option<Bytes>, ReadError> {
        self.lock().metadata(name)
    }

    /// Gives back some of the memory that is kept for the sake of speed: for who is idle, again and again. A call takes
    /// milliseconds.
    pub fn release_memory(&self) {
        let cache = &mut self.lock().cache;
        if cache.bytes() > IDLE_CACHE_BYTES_MAX {
            cache.evict(RELEASE_STEP_BYTES);
        }
        self.engine.release_memory();
    }

    /// Gives up so many bytes of the cache of key states, until it may [grow](Self::grow_cache) again: 16 MiB at most, none of its last
    /// eighth, and none if its states are so small on average that the system would get nothing back. False if it gave up none.
    pub fn shrink_cache(&self, bytes: u64) -> bool {
        self.lock().cache.shrink_by(bytes.min(RELEASE_STEP_BYTES))
    }

    /// Lets the cache of key states take so many bytes more, up to [`cache_bytes`](StoreOptions::cache_bytes).
    pub fn grow_cache(&self, bytes: u64) {
        self.lock().cache.grow_by(bytes);
    }

    /// Stops: everything submitted is written and durable, and the next start has nothing to scan. Closes the engine, whatever the outcome. Blocks.
    ///
    /// # Errors
    /// See [`CloseError`].
    pub fn close(&self) -> Result<(), CloseError> {
        if let Err(error) = self.checkpoint() {
            tracing::debug!(refusal = %error, "the sums of the trees are not saved; the next start scans what changed");
        }
        self.engine.close()
    }

    fn lock(&self) -> MutexGuard<'_, StoreState> {
        self.inner.lock().expect("no code panics while it holds the replica")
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
        // Loaded first: a record that is found bad takes its versions out of the clock.
        let LoadedState { state, entry_hash } = self.load(key)?;
        let without_record = || KeyState::context_only(self.clock(self.group_of(key)).clone());
        Ok((Arc::new(state.unwrap_or_else(without_record)), entry_hash))
    }
}

#[cfg(test)]
mod tests;
