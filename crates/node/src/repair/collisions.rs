//! Finds the differing keys among many that share one ring position. A Merkle tree holds only one digest per
//! position, so these keys are compared in a temporary tree of their own. This module does not transfer key
//! states.
//!
//! In the temporary tree, a key's position is its entry hash, a keyed hash of the key and its record. The
//! keys are therefore spread evenly even if an adversary chose them, and a key whose records differ has a
//! different position on each side.

use std::collections::BTreeMap;

use chinwag_merkle::{
    EntryHash, LeafIndex, MerkleExchange, PrefixInterval, ReplicaGroup, TreeEntry, TreeSnapshot,
};
use chinwag_storage::StoreKey;
use rand::RngExt;

use super::exchange::{ComparisonScope, ExchangeContext, ExchangeError, TreeComparison};
use super::session::ExchangeSession;
use crate::background::KEYS_PER_PAGE;
use crate::cluster::wire::ExchangeFrame;

/// The maximum number of colliding keys that are held in memory for a comparison. Above it, all keys at the
/// position are transferred.
const COLLIDING_KEYS_MAX: u64 = 1 << 17;

/// The keys at one ring position, indexed by entry hash.
#[derive(Debug, Default)]
pub(super) struct CollisionSet(BTreeMap<u128, StoreKey>);

impl CollisionSet {
    /// Returns the entries whose hashes lie in `interval`.
    pub(super) fn entries(&self, interval: PrefixInterval) -> Vec<TreeEntry> {
        let range = self.0.range(interval.first()..=interval.last());
        range.map(|(&hash, _)| TreeEntry { position: hash, entry_hash: EntryHash(hash) }).collect()
    }

    fn snapshot(&self) -> TreeSnapshot {
        let index = LeafIndex::from_entries(PrefixInterval::WHOLE, self.entries(PrefixInterval::WHOLE));
        TreeSnapshot::without_cutoff(index.expect("a BTreeMap iterates in key order"))
    }

    fn keys(mut self, hashes: &[u128]) -> Vec<StoreKey> {
        hashes.iter().filter_map(|hash| self.0.remove(hash)).collect()
    }
}

impl ExchangeSession<'_> {
    /// Returns true if the keys at `position` must be compared individually before any is transferred.
    pub(super) fn has_collisions(&self, position: u128) -> bool {
        self.compared.contains_key(&position)
            || (1..=COLLIDING_KEYS_MAX)
                .contains(&self.shared.store.collision_count(self.peer_and_group.1, position))
    }

    /// Starts a comparison of the keys at `position`. Returns the local keys that the peer lacks or has in a
    /// different state.
    pub(super) async fn compare_collisions(
        &mut self,
        position: u128,
    ) -> Result<Vec<StoreKey>, ExchangeError> {
        self.stream.send(&ExchangeFrame::Collision(position)).await?;
        let collisions = self.shared.read_collisions(self.peer_and_group.1, position).await?;
        let salt = self.shared.context.with_rng(|rng| rng.random());
        let key_id = self.shared.tree_key.id();
        let (exchange, first) =
            MerkleExchange::initiate(self.peer_and_group.1, collisions.snapshot(), key_id, salt, None);
        let mut comparison = TreeComparison::new(ComparisonScope::Collisions(&collisions), first);
        comparison.run_to_completion(self, &mut exchange.exact(self.is_exact)).await?;
        let differing = comparison.differing;
        Ok(collisions.keys(&differing))
    }

    /// Serves a comparison that the peer started, and records the local keys that differ.
    pub(super) async fn serve_collisions(&mut self, position: u128) -> Result<(), ExchangeError> {
        // With too many local keys, compare an empty set: the peer then offers all its keys, and this node
        // later offers all of its own.
        let fits_in_memory =
            self.shared.store.collision_count(self.peer_and_group.1, position) <= COLLIDING_KEYS_MAX;
        let collisions = if fits_in_memory {
            self.shared.read_collisions(self.peer_and_group.1, position).await?
        } else {
            CollisionSet::default()
        };
        let mut exchange =
            MerkleExchange::respond(self.peer_and_group.1, collisions.snapshot(), self.shared.tree_key.id())
                .exact(self.is_exact);
        let mut comparison = TreeComparison::new(ComparisonScope::Collisions(&collisions), Vec::new());
        comparison.run_to_completion(self, &mut exchange).await?;
        let differing = comparison.differing;
        if fits_in_memory {
            self.compared.insert(position, collisions.keys(&differing));
        }
        Ok(())
    }
}

impl ExchangeContext {
    async fn read_collisions(
        &self,
        group: ReplicaGroup,
        position: u128,
    ) -> Result<CollisionSet, ExchangeError> {
        let mut collisions = CollisionSet::default();
        let mut after = None;
        loop {
            let read_page = || {
                let page = self.store.states_at(group, &[position], after.as_ref(), KEYS_PER_PAGE)?;
                let keys = page
                    .states
                    .into_iter()
                    .map(|(key, state)| (state.entry_hash(&self.tree_key, &key).0, key));
                collisions.0.extend(keys);
                Ok::<_, ExchangeError>(page.next)
            };
            after = self.context.background.run(read_page).await?;
            if after.is_none() {
                return Ok(collisions);
            }
        }
    }
}
