//! Logs the events of the membership state machine, and converts them to membership changes.

use chinwag_membership::{JoinRejection, MemberIncarnation, MemberRecord, MembershipEvent, NodeId};
use chinwag_protocol::wire::{MemberChange, MemberChangeKind};

use super::{GossipTask, GossipTrigger, member_incarnation};
use crate::cluster::view::ClusterView;
use crate::context::NodeFailure;

/// A node that has been suspected this many times probably has a connectivity problem, and logs a warning.
const SUSPICION_WARNING_THRESHOLD: u64 = 4;

/// A node whose acceptance has been deferred this many times, for about 25 s, logs a warning.
const ACCEPTANCE_WARNING_THRESHOLD: u32 = 128;

const COPY_HINT: &str =
    "if nodes were started on copies of data directories, give those nodes their own cluster secret";

impl GossipTask {
    /// Logs and handles an event. Returns the membership change that the event represents, if any.
    pub(super) fn handle_event(
        &mut self,
        event: MembershipEvent,
        trigger: GossipTrigger,
    ) -> Option<MemberChange> {
        let (kind, member_incarnation) = match event {
            MembershipEvent::Up { record, incarnation } => {
                (MemberChangeKind::Up, member_incarnation(&record, incarnation))
            }
            MembershipEvent::Suspect(member_incarnation) => (MemberChangeKind::Suspect, member_incarnation),
            MembershipEvent::Refuted(member_incarnation) => (MemberChangeKind::Refuted, member_incarnation),
            MembershipEvent::Down(member_incarnation) => (MemberChangeKind::Down, member_incarnation),
            MembershipEvent::Left(member_incarnation) => (MemberChangeKind::Left, member_incarnation),
            MembershipEvent::MetadataChanged { record } => {
                let incarnation = self.membership.member(record.id()).map(|it| it.incarnation());
                (MemberChangeKind::MetaChanged, member_incarnation(&record, incarnation.unwrap_or_default()))
            }
            MembershipEvent::SelfAccused { accused_state: as_state, incarnation: member_incarnation } => {
                tracing::debug!(%as_state, "refuted a report that this node had failed");
                let times = self.peers.changes.count(MemberChangeKind::Accused) + 1;
                if times >= SUSPICION_WARNING_THRESHOLD && times.is_power_of_two() {
                    let MemberRecord { address, gossip, .. } = &**self.membership.me().record();
                    tracing::warn!(
                        times,
                        hint = format!(
                            "check that peers can reach {address} and {gossip} over UDP, or set a \
                             reachable address with --advertise"
                        ),
                        "peers repeatedly suspect this node of having failed"
                    );
                }
                (MemberChangeKind::Accused, member_incarnation)
            }
            MembershipEvent::Rejected(rejection) => {
                // A copy must recognize its original again after a service manager has restarted the copy.
                if let JoinRejection::CopyRunning { address, .. } = rejection {
                    self.original = Some(address);
                    self.persist_members();
                }
                // A node that has yielded its name sends no data while it shuts down.
                self.topology.update_view(|it| it.with_membership(&self.membership));
                self.context
                    .fail(NodeFailure::Rejected { reason: rejection.to_string(), hint: rejection.hint() });
                return None;
            }
            MembershipEvent::NameConflict { name, holder, refused } => {
                self.peers.connections.live_peers.refuse(refused);
                tracing::warn!(%name, %holder, %refused, hint = COPY_HINT, "two processes have one name; only the holder is accepted");
                return None;
            }
            MembershipEvent::AwaitingAcceptance { address, attempts, is_alone } => {
                if is_alone {
                    // The peers are not down, so requests should wait for them.
                    self.topology.update_view(ClusterView::with_renewed_grace);
                }
                if attempts >= ACCEPTANCE_WARNING_THRESHOLD && attempts.is_power_of_two() {
                    tracing::warn!(%address, hint = COPY_HINT, "a peer does not accept this node, because the two \
                        know different processes under one name");
                }
                return None;
            }
            MembershipEvent::ReachedSelf { address } => {
                self.peers.record_own_seed(address);
                return None;
            }
            MembershipEvent::SeedUnreachable { address, attempts } => {
                // The seed is retried every few seconds forever, so log with exponential backoff.
                if attempts.is_power_of_two() {
                    tracing::warn!(seed = %address, attempts, "seed node is unreachable; retrying");
                }
                return None;
            }
        };
        self.log_change(kind, member_incarnation, trigger)
    }

    /// Logs and returns one membership change. Returns `None` only if the state machine does not know the
    /// member.
    pub(super) fn log_change(
        &self,
        kind: MemberChangeKind,
        member_incarnation: MemberIncarnation,
        trigger: GossipTrigger,
    ) -> Option<MemberChange> {
        let member = self.membership.member(member_incarnation.name.id())?;
        let by = match (kind, trigger) {
            (MemberChangeKind::Suspect, _) => member.accuser().map(|it| self.name(it)),
            (MemberChangeKind::Down, GossipTrigger::Deadline) => Some(self.config.name.to_string()),
            _ => None,
        };
        let MemberIncarnation { name, generation, incarnation } = member_incarnation;
        let address = member.record().address;
        let by_whom = by.as_deref().map(tracing::field::display);
        tracing::info!(member = %name, %address, %generation, %incarnation, by = by_whom, "membership change: {kind}");
        Some(MemberChange {
            at_ms: self.context.wall_ms(),
            kind,
            name: name.to_string(),
            address,
            incarnation: incarnation.get(),
            generation: generation.get(),
            by,
        })
    }

    fn name(&self, member: NodeId) -> String {
        self.membership.member(member).map_or_else(|| member.to_string(), |it| it.name().to_string())
    }
}
