//! Owns how a store comes to life: who it is now, and what the records say. Refuses to open what it cannot read.

use super::Counters;
use super::bound::{Bound, buckets_of_keys};
use super::by_tree::ByTree;
use super::cache::HotStates;
use super::contents::Contents;
use super::expiry::ExpirySchedule;
use super::graves::Graves;
use super::hints::Backlogs;
use super::identity::{Identity, put_identity};
use super::journal::Journals;
use super::replica::{Found, Replica};
use super::saved::Walk;
use super::scan::Records;
use super::vote_damage::{self, VoteDamage};
use crate::engine::{Batch, CommitError, Engine, Losses, ReadError, Table};
use crate::format::{self, BadRecord, IDENTITY, IdentityBody};
use crate::key::Layout;
use crate::version::{Actor, Causal, StampClock};
use bytes::Bytes;
use chinwag_merkle::{TreeId, TreeKey};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use siphasher::sip::SipHasher24;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How a store is to work.
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// Into how many partitions the ring is cut: a power of two up to 65,536, fixed when the cluster is founded.
    pub partitions: u32,
    /// How many replicas the keys of a bucket have, unless [`Store::set_own_n`](super::Store::set_own_n) says
    /// otherwise. Fixed like `partitions`.
    pub n: u8,
    /// The cluster's key for the hashes that replicas compare.
    pub tree_key: TreeKey,
    /// Seed of the ids this store draws, another one at every open: a directory and its copy that are opened with the same
    /// seed and come to the same generation would draw the same actor.
    pub seed: u64,
    /// The least generation to open with: seconds of wall time, so that a directory that was wiped, or restored from a
    /// copy, still comes back with a higher generation than it ever had.
    pub first_generation: u64,
    /// Bytes of key states to keep in memory. 0 keeps none.
    pub cache_bytes: u64,
    /// Bytes of hints to keep on disk for any one absent primary.
    pub hint_bytes_max: u64,
    /// Tells the time in buckets that keep the latest version. Without one the last of several writes is the one that knew
    /// the others, and no version is from too far ahead.
    pub stamps: Option<Arc<dyn StampClock>>,
    /// Tells from the encoded record of a register whether the register holds a value. The store needs that to rebuild
    /// its index. Default: every register does.
    pub register_has_value: fn(&[u8]) -> bool,
}

impl StoreOptions {
    /// Options with 256 partitions, 3 replicas, 16 MiB of cache and 256 MiB of hints per absent primary.
    #[must_use]
    pub const fn new(tree_key: TreeKey, seed: u64, first_generation: u64) -> Self {
        Self {
            partitions: 256,
            n: 3,

            tree_key,
            seed,
            first_generation,
            cache_bytes: 16 << 20,
            hint_bytes_max: 256 << 20,
            stamps: None,
            register_has_value: |_| true,
        }
    }
}

/// Why a store could not be opened. Key states, clocks and hints were not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreOpenError {
    /// The configured number of partitions is impossible. Configure a power of two up to 65,536.
    #[error("the ring cannot be cut into {asked} partitions: choose a power of two up to 65536")]
    BadPartitions {
        /// The number configured.
        asked: u32,
    },
    /// What the directory holds belongs to a cluster with another number of partitions. Use the right directory or the right
    /// configuration.
    #[error(
        "the data directory was written with partitions = {stored}, and the member is started with {asked}: use the one or \
         another directory"
    )]
    OtherPartitions {
        /// The number it was founded with.
        stored: u32,
        /// The number configured.
        asked: u32,
    },
    /// The directory no longer knows who it is. Move it away and start empty; the other replicas fill the member again.
    #[error("the directory's identity is damaged: {0}")]
    Identity(BadRecord),
    /// What is there cannot be read. See [`ReadError`].
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The opening could not be recorded. See [`CommitError`].
    #[error(transparent)]
    Commit(#[from] CommitError),
}

/// Opens or founds the replica on `engine`. Starts again after each corrupt file that the engine salvages.
pub(super) fn open(engine: &Arc<dyn Engine>, options: &StoreOptions) -> Result<Replica, StoreOpenError> {
    let mut losses = engine.take_losses();
    loop {
        match open_with(engine, options, &losses) {
            Err(error @ StoreOpenError::Read(ReadError::Salvaging { .. })) => {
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
    losses: &Losses,
) -> Result<Replica, StoreOpenError> {
    let stored = read_identity(&**engine)?;
    let bound = Bound::of(&**engine)?;
    // Records stay in the trees that they were written for. A directory that has just lost all its records needs those
    // trees too, to mark them as damaged.
    let (n, own_n) = match stored.as_ref().filter(|_| bound.to_founding || !losses.is_empty()) {
        Some(stored) => (stored.n, stored.own_n.clone()),
        None => (options.n, BTreeMap::new()),
    };
    let layout = Layout::new(options.partitions, n, own_n)
        .ok_or(StoreOpenError::BadPartitions { asked: options.partitions })?;
    let differs = |stored: &&IdentityBody| bound.to_founding && stored.partitions != options.partitions;
    if let Some(stored) = stored.as_ref().filter(differs) {
        let (stored, asked) = (stored.partitions, options.partitions);
        return Err(StoreOpenError::OtherPartitions { stored, asked });
    }
    // The generation goes into the seed: should the same one be given again, it draws another actor.
    let past = stored.as_ref().map_or(0, |stored| stored.generation);
    let generation = past.saturating_add(1).max(options.first_generation);
    let mut rng = StdRng::seed_from_u64(SipHasher24::new_with_keys(options.seed, generation).hash(b"ids"));
    let directory = stored.as_ref().map_or_else(|| rng.next_u64(), |stored| stored.directory);
    let term = SipHasher24::new_with_keys(options.seed, generation).hash(b"term");
    let mut replica = Replica {
        journals: Arc::new(Journals::open(engine.clone(), term)?),
        engine: Arc::clone(engine),
        identity: Identity { directory, generation, actor: Actor(0) },
        clocks: ByTree::new(),
        forgotten: BTreeMap::new(),
        unsaved: ByTree::new(),
        losses: BTreeMap::new(),
        filled: ByTree::new(),
        contents: Contents::new(layout, options.tree_key.clone()),
        young: ByTree::new(),
        walk: Walk::new(),
        graves: Graves::default(),
        expiries: ExpirySchedule::default(),
        backlogs: Backlogs::new(options.hint_bytes_max),
        bad: BTreeSet::new(),
        counters: Counters::default(),
        last_corruption: None,
        recoveries: 0,
        is_recovery_unfinished: false,
        votes: Arc::new(VoteDamage::new(Arc::clone(engine))),
        index_rebuild: None,
        register_has_value: options.register_has_value,
        hot: HotStates::new(options.cache_bytes, rng.next_u64()),
        rng,
        stamps: options.stamps.clone(),
        #[cfg(test)]
        without: None,
    };
    replica.load_state(losses)?;
    replica.identity.actor = replica.draw_actor();
    let mut batch = Batch::default();
    put_identity(&mut batch, &replica.identity, replica.contents.layout());
    engine.commit(batch.synced()).wait()?;
    Ok(replica)
}

fn read_identity(engine: &dyn Engine) -> Result<Option<IdentityBody>, StoreOpenError> {
    let Some(record) = engine.get(Table::Meta, IDENTITY)? else { return Ok(None) };
    format::open(Table::Meta, IDENTITY, &record).map(Some).map_err(StoreOpenError::Identity)
}

impl Replica {
    /// Reads the state that is kept in memory, responds to `losses`, and completes the index. Blocks.
    fn load_state(&mut self, losses: &Losses) -> Result<(), StoreOpenError> {
        self.recover_filled()?;
        match self.read::<Bytes>(Table::Meta, &format::note_key(vote_damage::NOTE))? {
            Found::Nothing => {}
            Found::Bad => self.votes.load(None, self.contents.layout()),
            Found::Record { body, .. } => self.votes.load(Some(&body), self.contents.layout()),
        }
        let lost = self.recover_clocks()?;
        for bucket in buckets_of_keys(&*self.engine)? {
            self.contents.add_bucket(bucket);
        }
        self.recover_trees(&lost)?;
        self.recover_hints()?;
        if !losses.is_empty() {
            drop(self.recover(losses)?);
        }
        self.complete_index()
    }

    /// Reads all clocks. What is lost of one is learned again when its keys are scanned.
    /// Returns the trees of such clocks.
    fn recover_clocks(&mut self) -> Result<BTreeSet<TreeId>, ReadError> {
        let mut lost = BTreeSet::new();
        let mut records = Records::new(Table::Clocks, Bytes::new(), None);
        while let Some((place, record)) = records.next(&*self.engine)? {
            let tree = format::parse_clock_key(&place);
            match (tree, format::open::<Causal>(Table::Clocks, &place, &record)) {
                (Some(tree), Ok(clock)) => drop(self.clocks.or_default(tree).unite(&clock)),
                (_, Err(bad)) => {
                    self.report_bad(Table::Clocks, &place, &bad);
                    lost.extend(tree);
                }
                (None, Ok(_)) => self.report_bad(Table::Clocks, &place, &BadRecord::Truncated),
            }
        }
        Ok(lost)
    }

    pub(super) fn recover_hints(&mut self) -> Result<(), ReadError> {
        self.backlogs.clear();
        let mut records = Records::new(Table::Hints, Bytes::new(), None);
        let mut bad = Vec::new();
        while let Some((place, record)) = records.next(&*self.engine)? {
            bad.extend(self.backlogs.recover(&place, &record).err().map(|error| (place, error)));
        }
        // Reporting one counts its target's hints anew, so all must have been counted before.
        for (place, error) in bad {
            self.report_bad(Table::Hints, &place, &error);
        }
        Ok(())
    }
}
