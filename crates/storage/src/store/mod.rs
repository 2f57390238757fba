//! Owns a member's replica: key states, the clocks and trees that follow them, who the directory is. Refuses to know
//! other members; what they sent is handed in, what they need is handed out.

mod bound;
mod by_tree;
mod cache;
mod contents;
mod damage;
mod exchange;
mod expiry;
mod graves;
mod hints;
mod identity;
mod index;
mod inspect;
mod journal;
mod latest;
mod opening;
mod ownership;
mod recovery;
mod registers;
mod replica;
mod rule;
mod saved;
mod scan;
mod vote_damage;
mod young;

pub use bound::Bound;
pub use exchange::{Answer, Outset, Swap, SwapError};
pub use graves::{Life, Purged};
pub use hints::{Backlog, ParkError, Parked};
pub use identity::Identity;
pub use index::IndexPage;
pub use inspect::{Fault, Inspection, Item, Size, inspect};
pub use journal::{Journals, Offset};
pub use opening::{StoreOpenError, StoreOptions};
pub use ownership::Dropped;
pub use recovery::Recovery;
pub use registers::{RegisterBatch, RegisterPage, RegisterTables};
pub use saved::Scrubbed;
pub use scan::StatePage;
pub use vote_damage::Integrity;

use crate::backup::{BackupCursor, BackupPage, backup_page};
use crate::engine::{Batch, CloseError, Commit, Engine, ReadError, Refusal, Table};
use crate::key::StoreKey;
use crate::version::{Actor, Causal, Dot, Draft, KeyState, Stamp, TreeClocks};
use bytes::Bytes;
use chinwag_merkle::{Element, TreeId};
use replica::{Loaded, Replica};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard};

/// So many bytes of hot states are not worth giving back.
const IDLE_BYTES_MAX: u64 = 1 << 20;
/// So many are given back at a time.
const GIVEN_BACK_BYTES: u64 = 16 << 20;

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
    replica: Mutex<Replica>,
}

/// What a put did.
#[derive(Debug)]
pub struct Written {
    /// The new version's name.
    pub dot: Dot,
    /// What the client has seen now: what it supplied and exactly its own dot. Not the state's context, which covers
    /// siblings that the client never saw.
    pub context: Causal,
    /// The whole state after the put: what goes to the other owners.
    pub state: Arc<KeyState>,
    /// Resolves when the put is durable here.
    pub commit: Commit,
}

/// What a merge did.
#[derive(Debug)]
pub struct Merged {
    /// What became of the key's state.
    pub change: Change,
    /// The whole state after the merge; without siblings if nothing is left of the key here.
    pub state: KeyState,
    /// Dots under which two different contents were met; see [`MergeReport`](crate::MergeReport).
    pub skewed: Vec<Dot>,
    /// The stamp of a version that was news here and comes from a clock that was too far ahead. It is held until anything
    /// else is written, if it did not lose its place to another at once.
    pub ahead: Option<Stamp>,
    /// Resolves when everything in `state` is durable here, also what was here before.
    pub commit: Commit,
}

/// What a merge made of a key's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Nothing: it is what it was.
    None,
    /// The versions are the same; more is known of those that they overwrote.
    Past,
    /// Versions went that no reader is shown: tombstones, and values that have expired.
    Tidied,
    /// Other versions.
    Versions,
}

/// What happened to this store since it was opened, counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Corrupt records and files that were found. The other replicas refill the records that were lost with them.
    pub bad_records: u64,
    /// Dots met with two contents: evidence of a directory used twice. Nothing was lost; a person should look.
    pub skewed_dots: u64,
    /// Actors drawn because this store had forgotten something it once wrote.
    pub actors_drawn: u64,
    /// Versions written again because one from a clock that was too far ahead would have taken their place.
    pub written_again: u64,
}

/// Why a change was refused. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// What is there could not be read. See [`ReadError`].
    #[error(transparent)]
    Read(ReadError),
    /// The engine takes no writes now. See [`Refusal`].
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A version's stamp seems to be from too far ahead, and the time is compared once more before that is believed.
    #[error(
        "the version's stamp is ahead of the time, which is being compared with the other members': try again"
    )]
    TimeInDoubt,
}

impl From<ReadError> for WriteError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Refused(refusal) => Self::Refused(refusal),
            ReadError::Damaged { .. } | ReadError::Salvaging { .. } | ReadError::Io { .. } => {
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
        let replica = opening::open(&engine, options)?;
        Ok(Self { engine, replica: Mutex::new(replica) })
    }

    /// Who this directory is. The actor changes when the store learns that it has forgotten something.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.lock().identity
    }

    /// What happened since the store was opened.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.lock().counters
    }

    /// How many keys have a state, tombstones included.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.lock().contents.total().count
    }

    /// A hash of the records of all keys: the sum of its trees.
    #[must_use]
    pub fn fingerprint(&self) -> u128 {
        self.lock().contents.total().sum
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
        Ok(self.read_with_element(key)?.0)
    }

    /// The same with what the key's tree makes of the record, if there is one: replicas for which that is equal hold the same.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read_with_element(&self, key: &StoreKey) -> Result<(Arc<KeyState>, Option<Element>), ReadError> {
        self.lock().for_reader(key)
    }

    /// The same with the clock of the key's tree at that very moment: what a session holds against its floor.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read_with_clock(
        &self,
        key: &StoreKey,
    ) -> Result<(Arc<KeyState>, Option<Element>, Causal), ReadError> {
        let mut replica = self.lock();
        let (state, element) = replica.for_reader(key)?;
        Ok((state, element, replica.clock(replica.tree_of(key)).clone()))
    }

    /// Whether a record with this element is all that is held of a key, as far as can be told without reading or decoding anything.
    #[must_use]
    pub fn surely_holds(&self, key: &StoreKey, element: Element) -> bool {
        let replica = self.lock();
        replica.hot.get(key).is_some_and(|it| it.element == element) && replica.backlogs.all().is_empty()
    }

    /// Says that these keys are about to be read or written. It changes nothing but that they cost less together than one by one.
    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a StoreKey>) {
        self.lock().hot.prefetch(keys);
    }

    /// Coordinates a write: gives it a dot of this store's own and adds it to the key's state, dropping the siblings
    /// that `seen`, the past its client supplied, covers. `now` is wall time in milliseconds since 1970.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn put(
        &self,
        key: &StoreKey,
        seen: &Causal,
        draft: impl Into<Draft>,
        now: u64,
    ) -> Result<Written, WriteError> {
        let put = self.put_if(key, seen, draft, now, |_| Ok::<_, Infallible>(()))?;
        let Ok(written) = put;
        Ok(written)
    }

    /// The same if `may` has nothing against it, which is shown what is held of the key.
    ///
    /// # Errors
    /// See [`WriteError`]; inside it, what `may` says.
    pub fn put_if<E>(
        &self,
        key: &StoreKey,
        seen: &Causal,
        draft: impl Into<Draft>,
        now: u64,
        may: impl FnOnce(&KeyState) -> Result<(), E>,
    ) -> Result<Result<Written, E>, WriteError> {
        self.engine.admit()?;
        self.lock().put(key, seen, draft.into(), now, may)
    }

    /// Coordinates a write in a bucket that keeps the latest version: gives it a dot of this store's own and a stamp above
    /// that of the version held, and puts it in the place of all that is known here.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn put_latest(&self, key: &StoreKey, draft: impl Into<Draft>) -> Result<Written, WriteError> {
        self.engine.admit()?;
        self.lock().put_latest(key, draft.into())
    }

    /// Takes in what another replica knows of a key, but for what this one has seen the end of.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn merge(&self, key: &StoreKey, state: &KeyState) -> Result<Merged, WriteError> {
        self.engine.admit()?;
        self.lock().merge(key, state, &Causal::EMPTY)
    }

    /// See [`Engine::durability`].
    #[must_use]
    pub fn durability(&self) -> Option<crate::Durability> {
        self.engine.durability()
    }

    /// Whether changes would be taken now, without making one.
    ///
    /// # Errors
    /// See [`Refusal`].
    pub fn admit(&self) -> Result<(), Refusal> {
        self.engine.admit()
    }

    /// Like [`admit`](Self::admit), for changes that free space and may therefore use the reserve of a full disk.
    fn admit_from_reserve(&self) -> Result<(), Refusal> {
        admit_from_reserve(&*self.engine)
    }

    /// Like [`admit`](Self::admit), for metadata. Metadata changes are small and rare, and callers cannot postpone them,
    /// so they are queued even while the disk is full, busy or stalled.
    fn admit_metadata(&self) -> Result<(), Refusal> {
        match self.engine.admit() {
            Ok(()) | Err(Refusal::NoSpace { .. } | Refusal::Busy | Refusal::Hangs { .. }) => Ok(()),
            Err(refusal @ (Refusal::Poisoned | Refusal::Closed)) => Err(refusal),
        }
    }

    /// A page of everything that is stored, for a backup.
    ///
    /// # Errors
    /// See [`ReadError`]. If records were lost since the first page, the backup must be started again: its replica clocks
    /// would cover writes that it lacks.
    pub fn backup_page(&self, cursor: Option<&BackupCursor>) -> Result<BackupPage, ReadError> {
        let recoveries = || {
            let replica = self.lock();
            (!replica.is_recovery_unfinished).then_some(replica.recoveries)
        };
        let interrupted = || ReadError::Salvaging {
            table: Table::Keys,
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
    pub fn tree_of(&self, key: &StoreKey) -> TreeId {
        self.lock().tree_of(key)
    }

    /// What this replica has seen of a tree; empty for one that holds nothing, or that is none.
    #[must_use]
    pub fn clock(&self, tree: TreeId) -> Causal {
        self.lock().clocks.get(tree).cloned().unwrap_or_default()
    }

    /// What this replica has seen of some actors in some trees, and whether it is sure to hold no more of them: after a
    /// crash it is not until its trees are [mended](Self::mend).
    #[must_use]
    pub fn clocks_of(&self, actors: &[(TreeId, Actor)]) -> (TreeClocks, bool) {
        let (replica, mut clocks) = (self.lock(), TreeClocks::new());
        for &(tree, actor) in actors {
            clocks.entry(tree).or_default().unite(&replica.clock(tree).of(actor));
        }
        let is_sure = clocks.keys().all(|&tree| replica.contents.is_sure(tree));
        (clocks, is_sure)
    }

    /// Resolves when everything this store has said so far is durable.
    pub fn barrier(&self) -> Commit {
        self.engine.commit(Batch::default())
    }

    /// The trees in which any key has a state, in order.
    #[must_use]
    pub fn trees_with_data(&self) -> Vec<TreeId> {
        self.lock().contents.trees()
    }

    /// Keeps a few bytes under a name, in place of what was there: what a member must remember besides its data. The
    /// commit resolves when they survive a loss of power.
    ///
    /// A note whose name begins with `own/` holds for this directory alone: it is not restored from a backup, and
    /// is dropped if both copies of the metadata are damaged.
    ///
    /// # Errors
    /// Only if the engine is closed or has failed. A full, busy or stalled disk delays the commit.
    pub fn put_note(&self, name: &str, note: &[u8]) -> Result<Commit, WriteError> {
        self.admit_metadata()?;
        let mut batch = Batch::default();
        identity::put_note(&mut batch, name, note);
        Ok(self.engine.commit(batch.synced()))
    }

    /// The bytes kept under a name; `None` if there are none, or if they rotted.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn note(&self, name: &str) -> Result<Option<Bytes>, ReadError> {
        self.lock().note(name)
    }

    /// Gives back some of the memory that is kept for the sake of speed: for who is idle, again and again. A call takes
    /// milliseconds.
    pub fn give_back(&self) {
        let hot = &mut self.lock().hot;
        if hot.bytes() > IDLE_BYTES_MAX {
            hot.forget(GIVEN_BACK_BYTES);
        }
        self.engine.give_back();
    }

    /// Gives up so many bytes of the cache of key states, until it may [grow](Self::grow_cache) again: 16 MiB at most, none of its last
    /// eighth, and none if its states are so small on average that the system would get nothing back. False if it gave up none.
    pub fn shrink_cache(&self, bytes: u64) -> bool {
        self.lock().hot.shrink_by(bytes.min(GIVEN_BACK_BYTES))
    }

    /// Lets the cache of key states take so many bytes more, up to [`cache_bytes`](StoreOptions::cache_bytes).
    pub fn grow_cache(&self, bytes: u64) {
        self.lock().hot.grow_by(bytes);
    }

    /// Stops: everything submitted is written and durable, and the next start has nothing to scan. Closes the engine, whatever the outcome. Blocks.
    ///
    /// # Errors
    /// See [`CloseError`].
    pub fn close(&self) -> Result<(), CloseError> {
        if let Err(refusal) = self.checkpoint() {
            tracing::debug!(%refusal, "the sums of the trees are not saved; the next start scans what changed");
        }
        self.engine.close()
    }

    fn lock(&self) -> MutexGuard<'_, Replica> {
        self.replica.lock().expect("no code panics while it holds the replica")
    }
}

fn admit_from_reserve(engine: &dyn Engine) -> Result<(), Refusal> {
    match engine.admit() {
        Err(Refusal::NoSpace { .. }) => Ok(()),
        admitted => admitted,
    }
}

impl Replica {
    fn for_reader(&mut self, key: &StoreKey) -> Result<(Arc<KeyState>, Option<Element>), ReadError> {
        // Loaded first: a record that is found bad takes its versions out of the clock.
        let Loaded { state, element } = self.load(key)?;
        let vacant = || KeyState::vacant(self.clock(self.tree_of(key)).clone());
        Ok((Arc::new(state.unwrap_or_else(vacant)), element))
    }
}

#[cfg(test)]
mod tests;
