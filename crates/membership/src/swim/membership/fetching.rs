//! Fetching of member records. Gossip carries only record versions, so a node requests an unknown record from
//! the peer that mentioned it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::Membership;
use super::push_pull::ExchangePurpose;
use super::updates::UpdateSource;
use crate::identity::NodeId;
use crate::swim::member::Member;
use crate::swim::time::MonotonicTime;
use crate::swim::timers::Timer;
use crate::swim::update::Update;
use crate::swim::wire::{MEMBERS_MAX, StreamRequest};

/// The maximum number of records requested in one exchange.
const FETCH_MEMBERS_MAX: usize = 256;

/// The maximum number of attempts to fetch a record. After that, the next push/pull delivers it.
const FETCH_ATTEMPTS_MAX: u8 = 5;

/// The backoff before a record is requested again, from another peer. It doubles with each attempt.
const FETCH_BACKOFF: Duration = Duration::from_millis(125);

/// The maximum delay before the first request for a record. The delay spreads out the requests of nodes that
/// received the same gossip at the same time, and lets one request cover several records.
const FETCH_JITTER: Duration = Duration::from_millis(10);

/// The record versions that were gossiped but whose records are still missing. Bounded by [`MEMBERS_MAX`].
#[derive(Debug, Default)]
pub(super) struct PendingFetches(BTreeMap<NodeId, PendingFetch>);

#[derive(Debug)]
struct PendingFetch {
    update: Update,
    fetch_from: Option<SocketAddr>,
    attempts: u8,
    /// The time of the next request, or `None` while a request is in flight.
    due: Option<MonotonicTime>,
}

impl PendingFetches {
    /// Returns the time at which the next request is due.
    fn next_due(&self) -> Option<MonotonicTime> {
        self.0.values().filter_map(|fetch| fetch.due).min()
    }

    /// Records a failed attempt. Returns the time of the retry, or `None` if there will be none.
    fn record_failure(&mut self, now: MonotonicTime, id: NodeId) -> Option<MonotonicTime> {
        let fetch = self.0.get_mut(&id)?;
        let retry_at = now + FETCH_BACKOFF * (1 << fetch.attempts);
        fetch.attempts += 1;
        if fetch.attempts == FETCH_ATTEMPTS_MAX {
            self.0.remove(&id);
            return None;
        }
        fetch.fetch_from = None;
        fetch.due = Some(retry_at);
        Some(retry_at)
    }
}

impl Membership {
    /// Schedules a fetch of the record that `update` refers to. Keeps the newest update for the member, and
    /// the address of a peer that sent one.
    pub(super) fn schedule_fetch(
        &mut self,
        now: MonotonicTime,
        update: Update,
        fetch_from: Option<SocketAddr>,
    ) {
        let soon = now + self.random_delay(FETCH_JITTER);
        if let Some(fetch) = self.pending_fetches.0.get_mut(&update.subject) {
            if update.overrides(&fetch.update) {
                fetch.update = update;
            }
            // This peer certainly has the record, so skip the rest of the backoff.
            if fetch_from.is_some() && fetch.fetch_from.is_none() {
                fetch.due = fetch.due.map(|due| due.min(soon));
            }
            fetch.fetch_from = fetch_from.or(fetch.fetch_from);
        } else if self.pending_fetches.0.len() < MEMBERS_MAX {
            self.pending_fetches
                .0
                .insert(update.subject, PendingFetch { update, fetch_from, attempts: 0, due: Some(soon) });
        }
        self.timers.set_no_later_than(Timer::Fetch, soon);
    }

    /// Requests the records that are due or almost due. Each request goes to the peer that mentioned the
    /// record, or else to a random live peer.
    pub(super) fn fetch_due_records(&mut self, now: MonotonicTime) {
        let due = |fetch: &PendingFetch| fetch.due.is_some_and(|due| due <= now + FETCH_JITTER);
        let ready: Vec<NodeId> =
            self.pending_fetches.0.iter().filter(|(_, fetch)| due(fetch)).map(|(id, _)| *id).collect();
        // Some records may have arrived by push/pull in the meantime.
        let (arrived, missing): (Vec<NodeId>, Vec<NodeId>) =
            ready.into_iter().partition(|id| self.has_record(*id));
        self.on_fetch_completed(now, arrived);
        let mut requests: BTreeMap<SocketAddr, Vec<NodeId>> = BTreeMap::new();
        let mut without_peer = Vec::new();
        for id in missing {
            let Some(fetch) = self.pending_fetches.0.get_mut(&id) else { continue };
            fetch.due = None;
            let random_peer = || {
                let picked = self.probe_order.pick(&mut self.rng, 1, |id| self.peers.is_live(id));
                picked.first().and_then(|id| self.peers.member(*id)).map(|member| member.record.address)
            };
            match fetch.fetch_from.or_else(random_peer) {
                Some(fetch_from) => requests.entry(fetch_from).or_default().push(id),
                None => without_peer.push(id),
            }
        }
        self.on_fetch_failed(now, without_peer);
        if let Some(due) = self.pending_fetches.next_due() {
            self.timers.set_no_later_than(Timer::Fetch, due);
        }
        for (fetch_from, members) in requests {
            for members in members.chunks(FETCH_MEMBERS_MAX) {
                let request = StreamRequest::Fetch {
                    parameters_digest: self.parameters_digest,
                    members: members.to_vec(),
                };
                let purpose = ExchangePurpose::Fetch(members.to_vec());
                self.open_exchange(now, fetch_from, purpose, &request, self.config.exchange_timeout);
            }
        }
    }

    /// Applies the pending updates of members whose records have arrived, and schedules retries for the
    /// others.
    pub(super) fn on_fetch_completed(&mut self, now: MonotonicTime, members: Vec<NodeId>) {
        let mut missing = Vec::new();
        for id in members {
            let Some(fetch) = self.pending_fetches.0.get(&id) else { continue };
            let update = fetch.update;
            if id == self.me.id() {
                // The record was needed only to identify the other node with this node's name, and that check
                // has now started.
                self.pending_fetches.0.remove(&id);
            } else if self.has_record(id) {
                self.pending_fetches.0.remove(&id);
                self.apply_update(now, update, None, UpdateSource::Gossip { fetch_from: None });
            } else {
                missing.push(id);
            }
        }
        self.on_fetch_failed(now, missing);
    }

    /// Returns true if the requested record, or a newer one, is known.
    fn has_record(&self, id: NodeId) -> bool {
        let wanted = self.pending_fetches.0.get(&id).map(|fetch| fetch.update.record_version);
        wanted <= self.peers.member(id).map(Member::record_version)
    }

    pub(super) fn on_fetch_failed(&mut self, now: MonotonicTime, members: Vec<NodeId>) {
        for id in members {
            if let Some(retry_at) = self.pending_fetches.record_failure(now, id) {
                self.timers.set_no_later_than(Timer::Fetch, retry_at);
            }
        }
    }
}
