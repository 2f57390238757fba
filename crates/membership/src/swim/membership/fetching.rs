//! Fetching records: gossip names editions only, and whoever spoke of one can be asked for its record.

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

/// Most records asked for in one exchange.
const FETCH_MEMBERS_MAX: usize = 256;

/// How often a record is asked for before it is left to the next comparison of views.
const FETCH_ATTEMPTS_MAX: u8 = 5;

/// The pause before a record is asked for again, from somebody else. Doubles with each attempt.
const FETCH_BACKOFF: Duration = Duration::from_millis(125);

/// The longest pause before a record is asked for at all. Who hears of a newcomer hears it from somebody who tells several
/// others in the same moment; and what is heard of within the pause is asked for together.
const FETCH_JITTER: Duration = Duration::from_millis(10);

/// Editions that were heard of and whose record is still missing. Bounded by [`MEMBERS_MAX`].
#[derive(Debug, Default)]
pub(super) struct PendingFetches(BTreeMap<NodeId, PendingFetch>);

#[derive(Debug)]
struct PendingFetch {
    update: Update,
    fetch_from: Option<SocketAddr>,
    attempts: u8,
    /// When it is to be asked for; nothing while somebody is being asked.
    due: Option<MonotonicTime>,
}

impl PendingFetches {
    /// When the next record is to be asked for.
    fn next_due(&self) -> Option<MonotonicTime> {
        self.0.values().filter_map(|fetch| fetch.due).min()
    }

    /// Counts a failed attempt. Returns when there will be another, if there will.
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
    /// Remembers the latest that was said of a member whose record is missing, and who said it.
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
            // Somebody who surely knows it need not be waited for.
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

    /// Asks for the records that are due, or soon will be, each from the member that spoke of it, and otherwise from
    /// anybody.
    pub(super) fn fetch_due_records(&mut self, now: MonotonicTime) {
        let due = |fetch: &PendingFetch| fetch.due.is_some_and(|due| due <= now + FETCH_JITTER);
        let ready: Vec<NodeId> =
            self.pending_fetches.0.iter().filter(|(_, fetch)| due(fetch)).map(|(id, _)| *id).collect();
        // Some have come in an exchange of views meanwhile.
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

    /// Believes what was said of members whose records have now come; asks somebody else for the others'.
    pub(super) fn on_fetch_completed(&mut self, now: MonotonicTime, members: Vec<NodeId>) {
        let mut missing = Vec::new();
        for id in members {
            let Some(fetch) = self.pending_fetches.0.get(&id) else { continue };
            let update = fetch.update;
            if id == self.me.id() {
                // The record was for finding out who has this member's name, which is under way now.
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

    /// Whether the record that was wanted, or a later one, is known.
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
