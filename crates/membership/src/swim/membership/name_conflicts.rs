//! Name conflicts: distinguishes a restarted node from a second process with the same name, such as a node that
//! runs on a copy of a data directory.
//!
//! A name belongs to its *holder*, the process that responds at the address in the member list. Generations do
//! not decide a conflict, because a copy usually has the higher one. Each node applies these rules:
//!
//! - Another process, the *claimant*, replaces the holder only after the holder has failed to respond to a ping.
//!   The rule also covers a claimant of which the node has only heard from a peer. If no peer has accepted the
//!   claimant yet, the holder may also respond through other nodes.
//! - A new peer must wait while its member list disagrees about the process of a live member, because that peer
//!   may have exchanged data with a copy.
//! - A node stops only after a peer has refused it, and the holder has confirmed that it keeps running. Both
//!   processes are refused if each was accepted on one side of a network partition. A process that a
//!   majority of the members accept then keeps running, and otherwise the newer one stops.
//! - A seed that is no member may belong to a copied cluster. Its refusal stops a node with live peers only if an
//!   older holder runs where this node's data directory was last used. That holder must be the original. A
//!   restarted node first gives the peers that it remembers time to accept it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Membership;
use super::push_pull::ExchangePurpose;
use super::updates::UpdateSource;
use crate::identity::NodeId;
use crate::swim::event::{JoinRejection, MembershipEvent};
use crate::swim::member::{Member, MemberState};
use crate::swim::record::{MemberRecord, ProcessId};
use crate::swim::time::MonotonicTime;
use crate::swim::update::{ClaimedState, Update};
use crate::swim::wire::{MemberListDelta, ProbeNumber, StreamRequest, SyncRejection, SyncRequest};

/// The time that a holder has to respond. A restart at a new address is delayed by this time.
const HOLDER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long the result of pinging a holder stays valid.
const NAME_CHECK_AGE_MAX: Duration = Duration::from_secs(10);

/// How long a refused node waits for a newer holder to stop first, unless all its live peers have refused it. A
/// restarted node waits as long for the peers that it remembers.
const SENIORITY_PERIOD: Duration = Duration::from_secs(10);

/// A conflict about this node's name is forgotten if no peer has refused this node for this long.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(60);

/// The conflicts in which this node takes part.
#[derive(Debug, Default)]
pub(super) struct NameConflicts {
    /// The check for each claimant. Bounded by [`NAME_CHECK_AGE_MAX`]. A result applies only to the claimant that
    /// caused the check, because the holder may have stopped since, and a later claimant may be its restart.
    checks: BTreeMap<ProcessId, NameCheck>,
    refusal: Option<Refusal>,
    /// See [`Membership::with_previous_address`].
    previous_address: Option<SocketAddr>,
}

/// The check whether the holder of a name responds.
#[derive(Debug)]
struct NameCheck {
    holder: SocketAddr,
    claimant: SocketAddr,
    /// The number of the indirect pings, if any were sent.
    indirect: Option<ProbeNumber>,
    began: MonotonicTime,
    status: HolderStatus,
    /// The claimant's newest update, which is applied if the holder does not respond.
    deferred: Option<(Update, Arc<MemberRecord>)>,
}

impl NameCheck {
    const fn is_pending(&self) -> bool {
        matches!(self.status, HolderStatus::Pinged | HolderStatus::PingedAgain)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HolderStatus {
    Pinged,
    /// The first ping failed early, as it does on a connection to a previous process.
    PingedAgain,
    Running,
    Gone,
}

/// A series of refusals of this node in favor of one holder.
#[derive(Debug)]
struct Refusal {
    holder: SocketAddr,
    /// The live peers that have refused this node.
    by: BTreeSet<NodeId>,
    first: MonotonicTime,
    last: MonotonicTime,
}

/// Returns true if `record` has another address than `known`, and is not a later record of the same process.
fn is_claim_from_elsewhere(known: &MemberRecord, record: &MemberRecord) -> bool {
    known.address != record.address && !(known.is_same_process(record) && known.revision != record.revision)
}

/// The rules for the names of other nodes.
impl Membership {
    /// Returns the reason to reject a push/pull request that came from the address `from`, if it has a name conflict.
    pub(super) fn check_names(
        &mut self,
        now: MonotonicTime,
        from: SocketAddr,
        sync: &SyncRequest,
    ) -> Option<SyncRejection> {
        let (mine, theirs) = (&self.me.record, &sync.record);
        if theirs.id() == mine.id() {
            let is_self = theirs.directory_id == mine.directory_id && theirs.address == mine.address;
            let address = mine.address;
            return Some(if is_self {
                SyncRejection::SelfConnection
            } else {
                SyncRejection::NameInUse { address }
            });
        }
        let known = self.peers.member(theirs.id()).cloned();
        if let Some(known) = known.as_ref().filter(|known| known.state() != MemberState::Left) {
            // Two processes cannot listen on one address, but a copy may advertise the address of its original.
            let is_unproven = from != theirs.address && !known.record.is_same_process(theirs);
            let has_moved = is_claim_from_elsewhere(&known.record, theirs);
            if has_moved || is_unproven {
                let address = known.record.address;
                // A node with another data directory takes over a name only after the holder was declared down.
                let must_wait =
                    has_moved && known.is_live() && known.record.directory_id != theirs.directory_id;
                // A peer would relay the claimant's own ack if it had accepted the claimant, or if the claimant
                // listened at the holder's gossip address.
                let has_no_peers =
                    sync.updates.iter().all(|it| it.subject == theirs.id() || !it.claim.is_live());
                let asks_peers = has_moved && has_no_peers && theirs.gossip != known.record.gossip;
                match self.check_holder(now, address, theirs, asks_peers) {
                    HolderStatus::Running => {
                        self.counters.rejected += 1;
                        return Some(SyncRejection::NameInUse { address });
                    }
                    HolderStatus::Gone if !must_wait => {}
                    _ => return Some(SyncRejection::NameCheckPending),
                }
            }
        }
        let is_new = known.is_none_or(|known| known.record.address != theirs.address);
        if !is_new || !self.disagrees_about_live_member(now, sync) {
            return None;
        }
        // A node that has lost its disk may have no peer through which the sender could hear of the new process.
        if self.peers.live_count() == 0 {
            self.sync_with(now, theirs.address);
        }
        Some(SyncRejection::NameCheckPending)
    }

    /// Returns true if the sender knows another process of a live third member, and that process is live or newer. If
    /// one side has only missed a restart, gossip soon ends the disagreement.
    fn disagrees_about_live_member(&mut self, now: MonotonicTime, sync: &SyncRequest) -> bool {
        let sender = sync.record.id();
        let disputed = sync.updates.iter().find_map(|theirs| {
            let ours = self.member(theirs.subject).filter(|ours| ours.is_live() && ours.id() != sender)?;
            let order = theirs.record_version.generation.cmp(&ours.record.generation);
            let differs = match theirs.claim {
                ClaimedState::Alive | ClaimedState::Suspect { .. } => order.is_ne(),
                ClaimedState::Down | ClaimedState::Left => order.is_gt(),
                ClaimedState::Restored => false,
            };
            differs.then_some(ours.update)
        });
        disputed.inspect(|&ours| self.enqueue(now, ours)).is_some()
    }

    /// Returns true if a newer `record` must not be adopted yet, because it would replace a live member that may
    /// still respond. The update is applied later if that member does not respond.
    pub(super) fn defer_replacement(
        &mut self,
        now: MonotonicTime,
        update: Update,
        record: &Arc<MemberRecord>,
    ) -> bool {
        let is_replaced = |known: &&Member| known.is_live() && is_claim_from_elsewhere(&known.record, record);
        let Some(known) = self.peers.member(update.subject).filter(is_replaced) else { return false };
        let claimant = record.process_id();
        if self.check_holder(now, known.record.address, record, false) == HolderStatus::Gone {
            return false;
        }
        if let Some(check) = self.name_conflicts.checks.get_mut(&claimant)
            && check.deferred.as_ref().is_none_or(|(deferred, _)| update.overrides(deferred))
        {
            check.deferred = Some((update, Arc::clone(record)));
        }
        true
    }

    /// Returns the status of the holder at the address `holder`. Pings the holder unless there is a recent check, and
    /// does so through other nodes too if `asks_peers`.
    fn check_holder(
        &mut self,
        now: MonotonicTime,
        holder: SocketAddr,
        claimant: &MemberRecord,
        asks_peers: bool,
    ) -> HolderStatus {
        let process = claimant.process_id();
        let checks = &mut self.name_conflicts.checks;
        checks.retain(|_, check| now.since(check.began) <= NAME_CHECK_AGE_MAX);
        if let Some(check) = checks.get(&process).filter(|check| check.holder == holder) {
            return check.status;
        }
        let check = NameCheck {
            holder,
            claimant: claimant.address,
            indirect: asks_peers.then(|| self.ping_through_peers(process.id)),
            began: now,
            status: HolderStatus::Pinged,
            deferred: None,
        };
        self.name_conflicts.checks.insert(process, check);
        self.ping_holder(now, holder, process, HOLDER_TIMEOUT);
        HolderStatus::Pinged
    }

    /// Returns true if `seq` is the number of a check's indirect pings, whose holder is then known to be running.
    pub(super) fn on_holder_acked(&mut self, seq: ProbeNumber) -> bool {
        let mut checks = self.name_conflicts.checks.iter();
        let claimant = checks.find(|(_, check)| check.indirect == Some(seq)).map(|(claimant, _)| *claimant);
        claimant.inspect(|&claimant| self.on_holder_running(claimant)).is_some()
    }

    fn on_holder_running(&mut self, claimant: ProcessId) {
        let check = self.name_conflicts.checks.get_mut(&claimant).filter(|check| check.is_pending());
        let Some((check, known)) = check.zip(self.peers.member(claimant.id)) else { return };
        check.status = HolderStatus::Running;
        let (holder, refused) = (check.holder, check.claimant);
        self.emit(MembershipEvent::NameConflict { name: known.name().clone(), holder, refused });
    }

    fn ping_holder(
        &mut self,
        now: MonotonicTime,
        holder: SocketAddr,
        claimant: ProcessId,
        timeout: Duration,
    ) {
        let request = StreamRequest::Ping { parameters_digest: self.parameters_digest, target: claimant.id };
        self.open_exchange(
            now,
            holder,
            ExchangePurpose::CheckNameHolder { holder, claimant },
            &request,
            timeout,
        );
    }

    /// Records the result of pinging the address `holder`. `pong` is the process that responded, if any.
    pub(super) fn on_holder_pinged(
        &mut self,
        now: MonotonicTime,
        holder: SocketAddr,
        claimant: ProcessId,
        pong: Option<ProcessId>,
    ) {
        let Some(known) = self.peers.member(claimant.id).map(|known| Arc::clone(&known.record)) else {
            return;
        };
        let check = self.name_conflicts.checks.get_mut(&claimant);
        let Some(check) = check.filter(|check| check.holder == holder && check.is_pending()) else { return };
        let remaining = HOLDER_TIMEOUT.saturating_sub(now.since(check.began));
        match pong {
            None if check.status == HolderStatus::Pinged && !remaining.is_zero() => {
                check.status = HolderStatus::PingedAgain;
                self.ping_holder(now, holder, claimant, remaining);
            }
            // The claimant itself may listen at the holder's address. A copy may also have the holder's generation.
            Some(pong)
                if pong.id == claimant.id
                    && known.address == holder
                    && (pong != claimant || pong == known.process_id()) =>
            {
                self.on_holder_running(claimant);
            }
            None | Some(_) => {
                check.status = HolderStatus::Gone;
                if let Some((update, record)) = check.deferred.take() {
                    self.apply_update(now, update, Some(record), UpdateSource::Gossip { fetch_from: None });
                }
            }
        }
    }
}

/// The rules for this node's own name.
impl Membership {
    /// Sets the address at which this node's name was last held, according to the node's data directory. A node with
    /// live peers yields to a holder of which it has heard only from a seed if that holder still has this address.
    #[must_use]
    pub fn with_previous_address(mut self, address: Option<SocketAddr>) -> Self {
        self.name_conflicts.previous_address = address;
        self
    }

    /// Handles a peer at the address `by` that has refused this node in favor of the process at `holder`.
    pub(super) fn on_refused(&mut self, now: MonotonicTime, by: SocketAddr, holder: SocketAddr) {
        // A node that has merely contacted this one has no say about this node's name.
        if !self.contacts.is_seed(by) && !self.knows_member_at(by) {
            return;
        }
        let is_current = |it: &Refusal| it.holder == holder && now.since(it.last) <= REFUSAL_AGE_MAX;
        let earlier = self.name_conflicts.refusal.take().filter(is_current);
        if earlier.is_none() {
            let refused = self.me.record.address;
            self.emit(MembershipEvent::NameConflict { name: self.me.name().clone(), holder, refused });
        }
        let mut refusal = earlier.unwrap_or(Refusal { holder, by: BTreeSet::new(), first: now, last: now });
        refusal.last = now;
        refusal
            .by
            .extend(self.peers.iter().filter(|it| it.is_live() && it.record.address == by).map(Member::id));
        self.name_conflicts.refusal = Some(refusal);
        if !self.is_confirming_refusal() {
            self.fetch_holder(now, holder, by, holder);
        }
    }

    /// Returns true if this node must not answer a request for the records of `members`, because the requester may
    /// be confirming a refusal while this node does the same. If both got an answer, both could stop.
    pub(super) fn withholds_records(&self, members: &[NodeId]) -> bool {
        members.first() == Some(&self.me.id()) && self.is_confirming_refusal()
    }

    fn is_confirming_refusal(&self) -> bool {
        self.exchanges.any(|purpose| matches!(purpose, ExchangePurpose::ConfirmRefusal { .. }))
    }

    /// Asks the node at `asked` for the holder's record, and for the record of the member that has refused this node.
    fn fetch_holder(&mut self, now: MonotonicTime, asked: SocketAddr, by: SocketAddr, holder: SocketAddr) {
        let members = [self.me.id()].into_iter().chain(self.lost_peer_at(by).map(Member::id)).collect();
        let request = StreamRequest::Fetch { parameters_digest: self.parameters_digest, members };
        let purpose = ExchangePurpose::ConfirmRefusal { asked, by, holder };
        self.open_exchange(now, asked, purpose, &request, HOLDER_TIMEOUT);
    }

    /// Returns true if the node at `by` has been a peer of this process, and if most members still accept this process.
    fn has_majority_against(&self, by: SocketAddr, refusal: &Refusal) -> bool {
        let members = || self.peers.iter().filter(|member| member.state() != MemberState::Left);
        let accepting = members().filter(|member| member.is_live() && !refusal.by.contains(&member.id()));
        members().any(|member| member.record.address == by && !member.is_restored())
            && 2 * accepting.count() > members().count()
    }

    fn knows_member_at(&self, address: SocketAddr) -> bool {
        self.peers.iter().any(|member| member.record.address == address)
    }

    /// Returns the member that went down or left at `address`, unless a live member has that address.
    fn lost_peer_at(&self, address: SocketAddr) -> Option<&Member> {
        let at_address = || self.peers.iter().filter(move |member| member.record.address == address);
        at_address().find(|member| !member.is_restored()).filter(|_| !at_address().any(Member::is_live))
    }

    /// Handles the result of [`Self::fetch_holder`], and stops this node if it must yield its name.
    pub(super) fn on_holder_fetched(
        &mut self,
        now: MonotonicTime,
        [asked, by, holder]: [SocketAddr; 3],
        delta: Option<MemberListDelta>,
    ) {
        let has_peers = self.peers.live_count() > 0;
        let delta = delta.filter(|delta| asked != holder || delta.from == self.me.id());
        let entries = delta.map(|delta| delta.full_updates).unwrap_or_default();
        let Some(theirs) = entries.iter().map(|entry| &entry.record).find(|it| it.id() == self.me.id())
        else {
            // A node without peers serves no cluster, so the word of the refusing peer is enough.
            if !has_peers && asked != by {
                self.fetch_holder(now, by, by, holder);
            }
            return;
        };
        if *theirs == self.me.record || has_peers && asked != holder {
            return;
        }
        // A seed's address may belong to a copied cluster, which need never contact this one.
        let is_only_a_seed = !self.knows_member_at(by);
        let may_be_refused_for_a_copy =
            is_only_a_seed && self.name_conflicts.previous_address != Some(holder);
        let is_recent = |refusal: &Refusal| now.since(refusal.first) < SENIORITY_PERIOD;
        if has_peers {
            // A node of a copied cluster may have taken over the address of a member that is down.
            let is_stranger = self.lost_peer_at(by).is_some_and(|lost| {
                !entries
                    .iter()
                    .any(|entry| entry.claim.is_live() && entry.record.is_same_process(&lost.record))
            });
            let may_be_original =
                self.me.record_version() < theirs.record_version() || may_be_refused_for_a_copy;
            let may_outlast = |refusal: &Refusal| {
                may_be_original
                    && (is_only_a_seed || is_recent(refusal))
                    && self.peers.iter().any(|peer| peer.is_live() && !refusal.by.contains(&peer.id()))
            };
            let may_stay = |refusal| may_outlast(refusal) || self.has_majority_against(by, refusal);
            if is_stranger || self.name_conflicts.refusal.as_ref().is_some_and(may_stay) {
                return;
            }
        } else if may_be_refused_for_a_copy
            && self.peers.iter().any(|peer| peer.state() != MemberState::Left)
            && self.name_conflicts.refusal.as_ref().is_some_and(is_recent)
        {
            return;
        }
        let (name, address) = (self.me.name().clone(), holder);
        self.emit(MembershipEvent::Rejected(if theirs.directory_id == self.me.record.directory_id {
            JoinRejection::CopyRunning { name, address }
        } else {
            JoinRejection::NameInUse { name, address }
        }));
        self.announce_and_stop(ClaimedState::Left);
    }
}
