//! Opening a store: its options, its identity for this generation, and loading the in-memory state from the
//! records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chinwag_merkle::{ReplicaGroup, TreeKey};
use chinwag_safety::without_rule;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use siphasher::sip::SipHasher24;

use super::RegisterPresence;
use super::StoreCounters;
use super::actor_lineage::ActorLineage;
use super::cache::KeyCache;
use super::change_log::ChangeLogs;
use super::clocks::GroupClocks;
use super::expiry::ExpirySchedule;
use super::group_map::GroupMap;
use super::hints::HintBacklogs;
use super::identity::{StoreIdentity, put_identity};
use super::leaf_scan::OpenScans;
use super::merkle_forest::MerkleForest;
use super::purged_deletes::PurgedDeletes;
use super::replica::{RecordLookup, StoreState};
use super::scan::RecordCursor;
use super::scrub::LeafMaintenance;
use super::stored_layout::{StoredLayout, buckets_of_keys};
use super::time_index::TimeIndex;
use super::tombstone_gc::{PeerClocks, UnconfirmedDeletes};
use super::vote_losses::{self, VoteLosses};
use crate::engine::{ColumnFamily, CommitError, Engine, LossReport, ReadError, WriteBatch};
use crate::format::{self, IDENTITY, IdentityBody, RecordError};
use crate::key::GroupLayout;
use crate::version::{Actor, DotSet, HlcSource};

/// The options of a [`Store`](super::Store).
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// The number of partitions of the ring: a power of two up to 65,536, fixed when the cluster is
    /// bootstrapped.
    pub partitions: u32,
    /// The default replication class, which [`Store::set_classes`](super::Store::set_classes) overrides
    /// for individual buckets. It is fixed like `partitions`.
    pub class: u8,
    /// The cluster's key for the hashes in Merkle trees.
    pub tree_key: TreeKey,
    /// The seed of the ids that this store generates. It must differ at every open: a data directory and its
    /// copy that have the same seed and generation would generate the same actor.
    pub seed: u64,
    /// The lowest generation to open with. Pass the wall time in milliseconds since 1970, so that a data
    /// directory that was wiped or restored from a copy still gets a higher generation than it ever had. With a
    /// coarser unit, quick restarts would raise the generation above the time.
    pub first_generation: u64,
    /// The capacity of the key cache in bytes. 0 disables the cache.
    pub cache_bytes: u64,
    /// The memory in bytes in which the Merkle trees remember the writes of the last 25 seconds, about 140
    /// bytes per key. Anti-entropy may mistake the writes that do not fit for differences between replicas.
    pub history_bytes: u64,
    /// The quota for the hints of each unreachable primary, in bytes.
    pub hint_bytes_max: u64,
    /// The hybrid logical clock for last-writer-wins buckets. Without one, timestamps only count up from that
    /// of the stored version, and no timestamp is treated as too far in the future.
    pub hlc: Option<Arc<dyn HlcSource>>,
    /// Tells from the encoded record of a register whether the register holds a value, and when it expires.
    /// The store needs that to rebuild its index. Default: every register holds a value that does not expire.
    pub register_presence: fn(&[u8]) -> RegisterPresence,
    /// The number of entries that each change log keeps. Default: 100,000.
    pub change_log_entries: u64,
    /// The number of runs of one actor from which a replica clock takes no dot that would add a run. Default: 64.
    pub clock_runs_max: usize,
}

impl StoreOptions {
    /// Creates options with 256 partitions, the replication class 3, a key cache of 16 MiB, 96 MiB of Merkle
    /// history, and 256 MiB of hints per unreachable primary.
    #[must_use]
    pub const fn new(tree_key: TreeKey, seed: u64, first_generation: u64) -> Self {
        Self {
            partitions: 256,
            class: 3,

            tree_key,
            seed,
            first_generation,
            cache_bytes: 16 << 20,
            history_bytes: 96 << 20,
            hint_bytes_max: 256 << 20,
            hlc: None,
            register_presence: |_| RegisterPresence::Present { expires_at_ms: None, value_bytes: 0 },
            change_log_entries: 100_000,
            clock_runs_max: 64,
        }
    }
}

/// The reason why a store could not be opened. Key states, replica clocks and hints were not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreOpenError {
    /// The configured number of partitions is invalid. Configure a power of two up to 65,536.
    #[error("invalid partition count {configured}: expected a power of two up to 65536")]
    InvalidPartitionCount {
        /// The configured number.
        configured: u32,
    },
    /// The data directory belongs to a cluster with another number of partitions. Use the right directory or
    /// the right configuration.
    #[error(
        "the data directory was created with partitions = {stored}, but this node is configured with \
         {configured}"
    )]
    PartitionCountMismatch {
        /// The number with which the directory's records were written.
        stored: u32,
        /// The configured number.
        configured: u32,
    },
    /// The data directory's identity record is corrupt. Move the directory away and start with an empty one;
    /// the other replicas restore the node's data.
    #[error("the data directory's identity record is corrupt: {0}")]
    Identity(RecordError),
    /// The stored records cannot be read. See [`ReadError`].
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The new generation could not be made durable. See [`CommitError`].
    #[error(transparent)]
    Commit(#[from] CommitError),
}

impl StoreOpenError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::PartitionCountMismatch { stored, .. } => {
                &format!("start the node with --partitions {stored}, which cannot change")
            }
            Self::Identity(_) => {
                "if a newer version of chinwag wrote the directory, use that version. Otherwise, run \
                 `chinwag store check` on the directory"
            }
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

/// Opens or creates the store in `engine`. Starts again after each corrupt file that the engine salvages.
pub(super) fn open(engine: &Arc<dyn Engine>, options: &StoreOptions) -> Result<StoreState, StoreOpenError> {
    let mut losses = engine.take_losses();
    loop {
        match open_with(engine, options, &losses) {
            Err(error @ StoreOpenError::Read(ReadError::Salvaging { .. })) => {
                without_rule!(SalvageAtStartup, return Err(error));
                engine.salvage()?;
                let before = std::mem::replace(&mut losses, engine.take_losses());
                if losses == before {
                    return Err(error);
                }
            }
            opened => return opened.inspect(|_| engine.forget_losses(&losses)),
        }
    }
}

fn open_with(
    engine: &Arc<dyn Engine>,
    options: &StoreOptions,
    losses: &LossReport,
) -> Result<StoreState, StoreOpenError> {
    let stored = read_identity(&**engine)?;
    let stored_layout = StoredLayout::of(&**engine)?;
    // Records stay in the replica groups for which they were written. A directory that has just lost all its
    // records needs those groups too, to mark them as damaged.
    let (class, bucket_classes) =
        match stored.as_ref().filter(|_| stored_layout.has_records || !losses.is_empty()) {
            Some(stored) => (stored.class, stored.bucket_classes.clone()),
            None => (options.class, BTreeMap::new()),
        };
    let layout = GroupLayout::new(options.partitions, class, bucket_classes)
        .ok_or(StoreOpenError::InvalidPartitionCount { configured: options.partitions })?;
    let differs =
        |stored: &&IdentityBody| stored_layout.has_records && stored.partitions != options.partitions;
    if let Some(stored) = stored.as_ref().filter(differs) {
        let stored = stored.partitions;
        let configured = options.partitions;
        return Err(StoreOpenError::PartitionCountMismatch { stored, configured });
    }
    // The generation is mixed into the seed, so that a reused seed still yields another actor.
    let previous_generation = stored.as_ref().map_or(0, |stored| stored.generation);
    let generation = previous_generation.saturating_add(1).max(options.first_generation);
    let mut rng = StdRng::seed_from_u64(SipHasher24::new_with_keys(options.seed, generation).hash(b"ids"));
    let directory = stored.as_ref().map_or_else(|| rng.next_u64(), |stored| stored.directory);
    let term = SipHasher24::new_with_keys(options.seed, generation).hash(b"term");
    let mut inner = StoreState {
        change_logs: Arc::new(ChangeLogs::open(engine.clone(), term, options.change_log_entries)?),
        engine: Arc::clone(engine),
        identity: StoreIdentity { directory, generation, actor: Actor(0) },
        lineage: ActorLineage::default(),
        clocks: GroupClocks::new(options.clock_runs_max.max(1)),
        stale_clock_actors: BTreeMap::new(),
        unsaved: GroupMap::new(),
        loss_counts: BTreeMap::new(),
        synced_epochs: GroupMap::new(),
        held_since: BTreeMap::new(),
        outdated_groups: BTreeSet::new(),
        forest: MerkleForest::new(layout, options.tree_key.clone(), options.history_bytes),
        recent_dots: GroupMap::new(),
        leaves: LeafMaintenance::default(),
        open_scans: OpenScans::default(),
        time_index: TimeIndex::default(),
        sizes: Arc::default(),
        peer_clocks: PeerClocks::default(),
        purged_deletes: PurgedDeletes::default(),
        unconfirmed_deletes: UnconfirmedDeletes::default(),
        expiries: ExpirySchedule::default(),
        backlogs: HintBacklogs::new(options.hint_bytes_max),
        deleted_buckets: BTreeSet::new(),
        known_corrupt: BTreeSet::new(),
        counters: StoreCounters::default(),
        last_corruption: None,
        is_recovery_unfinished: false,
        vote_losses: Arc::new(VoteLosses::new(Arc::clone(engine))),
        index_rebuild: None,
        register_presence: options.register_presence,
        cache_hits: 0,
        cache_misses: 0,
        loaded_bytes: 0,
        cache: KeyCache::new(options.cache_bytes, rng.next_u64()),
        rng,
        hlc: options.hlc.clone(),
    };
    inner.load_state(losses)?;
    let mut batch = WriteBatch::default();
    let is_intact = losses.is_empty() && inner.counters.corrupt_records == 0;
    inner.open_unsynced_writes(previous_generation, &mut batch)?;
    inner.load_sizes(previous_generation, is_intact)?;
    inner.open_lineage(is_intact, &mut batch)?;
    put_identity(&mut batch, &inner.identity, inner.forest.layout());
    engine.commit(batch.synced()).wait()?;
    Ok(inner)
}

fn read_identity(engine: &dyn Engine) -> Result<Option<IdentityBody>, StoreOpenError> {
    let Some(record) = engine.get(ColumnFamily::Meta, IDENTITY)? else { return Ok(None) };
    format::decode_record(ColumnFamily::Meta, IDENTITY, &record).map(Some).map_err(StoreOpenError::Identity)
}

impl StoreState {
    /// Reads the state that is kept in memory, responds to `losses`, and completes the index. Blocks.
    fn load_state(&mut self, losses: &LossReport) -> Result<(), StoreOpenError> {
        self.load_synced_epochs()?;
        self.load_purged_deletes()?;
        match self.read::<Bytes>(ColumnFamily::Meta, &format::metadata_key(vote_losses::METADATA_NAME))? {
            RecordLookup::Missing => {}
            RecordLookup::Corrupt => self.vote_losses.load(None, self.forest.layout()),
            RecordLookup::Record { body, .. } => self.vote_losses.load(Some(&body), self.forest.layout()),
        }
        let lost = self.recover_clocks()?;
        for bucket in buckets_of_keys(&*self.engine)? {
            self.forest.add_bucket(bucket);
        }
        self.recover_trees(&lost)?;
        self.recover_hints()?;
        if !losses.is_empty() {
            drop(self.recover(losses)?);
        }
        self.complete_index()
    }

    /// Loads all replica clocks, and returns the groups whose clocks have a corrupt record. Those clocks
    /// regain the dots of stored versions when their keys are scanned.
    fn recover_clocks(&mut self) -> Result<BTreeSet<ReplicaGroup>, ReadError> {
        let mut lost = BTreeSet::new();
        let mut records = RecordCursor::new(ColumnFamily::Clocks, Bytes::new(), None);
        while let Some((raw_key, record)) = records.next(&*self.engine)? {
            let group = format::parse_clock_key(&raw_key);
            match (group, format::decode_record::<DotSet>(ColumnFamily::Clocks, &raw_key, &record)) {
                (Some(group), Ok(clock)) => drop(self.clocks.or_default(group).union_with(&clock)),
                (_, Err(error)) => {
                    self.report_corrupt(ColumnFamily::Clocks, &raw_key, &error);
                    lost.extend(group);
                }
                (None, Ok(_)) => self.report_corrupt(ColumnFamily::Clocks, &raw_key, &RecordError::Truncated),
            }
        }
        Ok(lost)
    }

    pub(super) fn recover_hints(&mut self) -> Result<(), ReadError> {
        self.backlogs.clear();
        let mut records = RecordCursor::new(ColumnFamily::Hints, Bytes::new(), None);
        let mut corrupt = Vec::new();
        while let Some((raw_key, record)) = records.next(&*self.engine)? {
            corrupt.extend(self.backlogs.recover(&raw_key, &record).err().map(|error| (raw_key, error)));
        }
        // Reporting a corrupt hint recomputes its target's backlog, so all hints must have been counted
        // first.
        for (raw_key, error) in corrupt {
            self.report_corrupt(ColumnFamily::Hints, &raw_key, &error);
        }
        Ok(())
    }
}
