//! Finds which keys differ where many share one position, of which trees know no more than the sum: they are compared as a
//! tree of their own. Refuses to hand anything over.
//!
//! In that tree a key lies where the element of its record says, a keyed hash of key and record. So the keys are spread
//! evenly whoever chose them, and one whose records differ is one key here and another there.

use std::collections::BTreeMap;

use chinwag_merkle::{Directory, Element, Entry, Exchange, Interval, Snapshot, TreeId};
use chinwag_storage::StoreKey;
use rand::RngExt;
use tokio::time::Instant;

use super::exchange::{ExchangeError, Exchanges, Held, SWAP_KEYS, Side, Steps};
use crate::cluster::wire::ExchangeFrame;

/// The keys of a crowd are held in memory while they are compared. Where there are more, all are handed over.
const CROWD_KEYS_MAX: u64 = 1 << 17;

/// The keys at one position, by the elements of their records.
#[derive(Debug, Default)]
pub(super) struct Crowd(BTreeMap<u128, StoreKey>);

impl Crowd {
    /// What is there in an interval of elements.
    pub(super) fn entries(&self, interval: Interval) -> Vec<Entry> {
        let elements = self.0.range(interval.first()..=interval.last());
        elements.map(|(&element, _)| Entry { position: element, element: Element(element) }).collect()
    }

    fn snapshot(&self) -> Snapshot {
        let directory = Directory::from_entries(Interval::WHOLE, self.entries(Interval::WHOLE));
        Snapshot::uncut(directory.expect("a map is in order"))
    }

    fn keys(mut self, elements: &[u128]) -> Vec<StoreKey> {
        elements.iter().filter_map(|element| self.0.remove(element)).collect()
    }
}

impl Side<'_> {
    /// Whether keys at this position are to be told apart before any is handed over.
    pub(super) fn is_crowded(&self, position: u128) -> bool {
        self.compared.contains_key(&position)
            || (1..=CROWD_KEYS_MAX).contains(&self.here.store.crowd(self.of.1, position))
    }

    /// Opens a comparison of the keys at a position; returns those that the other side does not hold alike.
    pub(super) async fn compare_crowd(&mut self, position: u128) -> Result<Vec<StoreKey>, ExchangeError> {
        self.stream.send(&ExchangeFrame::Place(position)).await?;
        let crowd = self.here.read_crowd(self.of.1, position).await?;
        let (salt, key_id) = (self.here.ambient.draw(|rng| rng.random()), self.here.tree_key.id());
        let (exchange, first) = Exchange::initiate(self.of.1, crowd.snapshot(), key_id, salt, None);
        let mut steps = Steps::new(Held::Crowd(&crowd), false, first);
        steps.carry_through(self, &mut exchange.exact(self.is_exact)).await?;
        let own = steps.own;
        Ok(crowd.keys(&own))
    }

    /// Takes part in a comparison that the other side opens, and notes which keys it does not hold alike.
    pub(super) async fn answer_crowd(&mut self, position: u128) -> Result<(), ExchangeError> {
        // Who holds too much there compares nothing, is offered all the other has, and then hands over its own.
        let is_held = self.here.store.crowd(self.of.1, position) <= CROWD_KEYS_MAX;
        let crowd = if is_held { self.here.read_crowd(self.of.1, position).await? } else { Crowd::default() };
        let mut exchange =
            Exchange::respond(self.of.1, crowd.snapshot(), self.here.tree_key.id()).exact(self.is_exact);
        let mut steps = Steps::new(Held::Crowd(&crowd), false, Vec::new());
        steps.carry_through(self, &mut exchange).await?;
        let own = steps.own;
        if is_held {
            self.compared.insert(position, crowd.keys(&own));
        }
        Ok(())
    }
}

impl Exchanges {
    async fn read_crowd(&self, tree: TreeId, position: u128) -> Result<Crowd, ExchangeError> {
        let (mut crowd, mut after) = (Crowd::default(), None);
        loop {
            let began = Instant::now();
            let page = self.store.states_at(tree, &[position], after.as_ref(), SWAP_KEYS)?;
            let keys = page.states.into_iter().map(|(key, state)| (self.store.element(&key, &state).0, key));
            crowd.0.extend(keys);
            self.budget.worked(began).await;
            after = page.next;
            if after.is_none() {
                return Ok(crowd);
            }
        }
    }
}
