//! Finds which keys differ where many share one position, of which trees know no more than the sum: they are compared as a
//! tree of their own. Refuses to hand anything over.
//!
//! In that tree a key lies where the element of its record says, a keyed hash of key and record. So the keys are spread
//! evenly whoever chose them, and one whose records differ is one key here and another there.

use std::collections::BTreeMap;

use chinwag_merkle::{EntryHash, LeafIndex, MerkleExchange, PrefixInterval, TreeEntry, TreeId, TreeSnapshot};
use chinwag_storage::StoreKey;
use rand::RngExt;
use tokio::time::Instant;

use super::exchange::{
    ComparisonScope, ExchangeContext, ExchangeError, ExchangeSession, KEYS_PER_STEP, TreeComparison,
};
use crate::cluster::wire::ExchangeFrame;

/// The keys of a crowd are held in memory while they are compared. Where there are more, all are handed over.
const COLLIDING_KEYS_MAX: u64 = 1 << 17;

/// The keys at one position, by the elements of their records.
#[derive(Debug, Default)]
pub(super) struct CollisionSet(BTreeMap<u128, StoreKey>);

impl CollisionSet {
    /// What is there in an interval of elements.
    pub(super) fn entries(&self, interval: PrefixInterval) -> Vec<TreeEntry> {
        let range = self.0.range(interval.first()..=interval.last());
        range.map(|(&hash, _)| TreeEntry { position: hash, entry_hash: EntryHash(hash) }).collect()
    }

    fn snapshot(&self) -> TreeSnapshot {
        let index = LeafIndex::from_entries(PrefixInterval::WHOLE, self.entries(PrefixInterval::WHOLE));
        TreeSnapshot::without_cutoff(index.expect("a map is in order"))
    }

    fn keys(mut self, hashes: &[u128]) -> Vec<StoreKey> {
        hashes.iter().filter_map(|hash| self.0.remove(hash)).collect()
    }
}

impl ExchangeSession<'_> {
    /// Whether keys at this position are to be told apart before any is handed over.
    pub(super) fn has_collisions(&self, position: u128) -> bool {
        self.compared.contains_key(&position)
            || (1..=COLLIDING_KEYS_MAX)
                .contains(&self.shared.store.collision_count(self.peer_and_group.1, position))
    }

    /// Opens a comparison of the keys at a position; returns those that the other side does not hold alike.
    pub(super) async fn compare_collisions(
        &mut self,
        position: u128,
    ) -> Result<Vec<StoreKey>, ExchangeError> {
        self.stream.send(&ExchangeFrame::Collision(position)).await?;
        let collisions = self.shared.read_collisions(self.peer_and_group.1, position).await?;
        let (salt, key_id) = (self.shared.context.with_rng(|rng| rng.random()), self.shared.tree_key.id());
        let (exchange, first) =
            MerkleExchange::initiate(self.peer_and_group.1, collisions.snapshot(), key_id, salt, None);
        let mut comparison = TreeComparison::new(ComparisonScope::Collisions(&collisions), false, first);
        comparison.run_to_completion(self, &mut exchange.exact(self.is_exact)).await?;
        let differing = comparison.differing;
        Ok(collisions.keys(&differing))
    }

    /// Takes part in a comparison that the other side opens, and notes which keys it does not hold alike.
    pub(super) async fn serve_collisions(&mut self, position: u128) -> Result<(), ExchangeError> {
        // Who holds too much there compares nothing, is offered all the other has, and then hands over its own.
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
        let mut comparison = TreeComparison::new(ComparisonScope::Collisions(&collisions), false, Vec::new());
        comparison.run_to_completion(self, &mut exchange).await?;
        let differing = comparison.differing;
        if fits_in_memory {
            self.compared.insert(position, collisions.keys(&differing));
        }
        Ok(())
    }
}

impl ExchangeContext {
    async fn read_collisions(&self, group: TreeId, position: u128) -> Result<CollisionSet, ExchangeError> {
        let (mut collisions, mut after) = (CollisionSet::default(), None);
        loop {
            let began = Instant::now();
            let page = self.store.states_at(group, &[position], after.as_ref(), KEYS_PER_STEP)?;
            let keys =
                page.states.into_iter().map(|(key, state)| (self.store.entry_hash(&key, &state).0, key));
            collisions.0.extend(keys);
            self.throttle.charge_work(began).await;
            after = page.next;
            if after.is_none() {
                return Ok(collisions);
            }
        }
    }
}
