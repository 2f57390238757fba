//! The cluster view: a snapshot of the members, their liveness and the ring ownership. Liveness never changes
//! ownership; only the configuration does.
//!
//! The view computes each request's preference list, including the fallbacks of a sloppy quorum (DeCandia et
//! al., "Dynamo: Amazon's Highly Available Key-value Store", 2007, sections 4.3 and 4.6).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::{MemberRecord, Membership, NodeId, PartitionId, Position, ProcessId, Ring};
use chinwag_merkle::ReplicaGroup;
use chinwag_protocol::wire::{ErrorResponse, MemberInfo, MemberState};
use chinwag_safety::without_rule;
use chinwag_storage::{BucketId, StoreKey};
use chinwag_topology::{ClusterConfiguration, EpochTag, Placement, Quorum, QuorumRequirement};
use smallvec::SmallVec;
use tokio::time::Instant;

use super::topology::check_migrated;
use crate::buckets::{Buckets, bucket_id};
use crate::key_location::KeyLocation;

/// For this long after its start, a node treats the members that it loaded from disk as reachable, although
/// it has not heard from them yet. Otherwise it would consider them down, act as their fallback without
/// having their data, and report keys as missing.
const STARTUP_GRACE: Duration = Duration::from_secs(1);

/// The remedy for a node that knows of no cluster.
pub(crate) const NO_CLUSTER_HINT: &str = "if the cluster exists, check that the node's volume is mounted at \
    --data, and that its --seed-node is running. To create a new cluster, run `chinwag cluster init`";

/// One member in the view.
#[derive(Debug, Clone)]
pub(crate) struct KnownMember {
    pub(crate) info: MemberInfo,
    /// The member was loaded from disk, and nothing has been heard of it since this node started.
    pub(crate) is_unconfirmed: bool,
    /// When the member stopped being alive or suspect, as far as this node knows.
    down_since: Option<Instant>,
    /// Another live member has the same address, so one node's response could be counted for both.
    is_shadowed: bool,
    pub(crate) record: Arc<MemberRecord>,
}

/// An immutable snapshot of the cluster. Every change creates a new one.
#[derive(Debug, Clone)]
pub(crate) struct ClusterView {
    /// All members known to gossip, whether or not they have joined the ring.
    pub(crate) members: BTreeMap<NodeId, KnownMember>,
    pub(crate) configuration: Arc<ClusterConfiguration>,
    /// The configuration's bucket table.
    buckets: Buckets,
    /// The ring, which determines the order of fallbacks. It is built when the first fallback is needed.
    ring: Arc<OnceLock<Ring>>,
    /// The node that has this view.
    me: NodeId,
    /// See [`shared_groups`](Self::shared_groups).
    shared_groups: Arc<OnceLock<BTreeMap<NodeId, Vec<ReplicaGroup>>>>,
    /// The end of the period in which members that were only loaded from disk count as reachable.
    grace_until: Instant,
}

/// A vector with one element per replica of a key. It does not allocate for up to three replicas.
pub(crate) type PerReplica<T> = SmallVec<T, 3>;

/// A replica to send a request to. For a fallback, `hint_for` is the primary that it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicaTarget {
    pub(crate) replica: NodeId,
    pub(crate) hint_for: Option<NodeId>,
}

impl ReplicaTarget {
    /// Returns the primary for which this target's response counts.
    pub(crate) fn primary(&self) -> NodeId {
        self.hint_for.unwrap_or(self.replica)
    }
}

/// The preference list of a request: the nodes to which a request for one key can be sent.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PreferenceList {
    /// The reachable primaries, in preference order.
    pub(crate) primaries: PerReplica<ReplicaTarget>,
    /// The fallbacks for unreachable primaries, in order. Empty for a strict quorum.
    pub(crate) fallbacks: Vec<ReplicaTarget>,
    /// The unreachable primaries that have no fallback.
    pub(crate) uncovered: Vec<NodeId>,
}

impl PreferenceList {
    /// Returns how many fallbacks may count towards `quorum`: only as many as there are primaries missing
    /// from it. While enough primaries are reachable, read and write quorums therefore intersect at
    /// primaries.
    pub(crate) fn countable_fallbacks(&self, quorum: &Quorum) -> usize {
        quorum
            .needed
            .saturating_sub(count_in_quorum(&self.primaries, quorum))
            .min(count_in_quorum(&self.fallbacks, quorum))
    }

    /// Returns how many responses can count towards `quorum`.
    pub(crate) fn countable(&self, quorum: &Quorum) -> usize {
        count_in_quorum(&self.primaries, quorum) + self.countable_fallbacks(quorum)
    }
}

/// Returns how many of `targets` are primaries of `quorum` or fallbacks for one.
pub(crate) fn count_in_quorum(targets: &[ReplicaTarget], quorum: &Quorum) -> usize {
    quorum.count(targets.iter().map(ReplicaTarget::primary))
}

/// Returns a configuration's bucket table, which was validated before the configuration was decided.
pub(crate) fn buckets_of(configuration: &ClusterConfiguration) -> Buckets {
    Buckets::new(configuration.buckets().iter().cloned()).unwrap_or_default()
}

impl ClusterView {
    /// Creates the view of a node that has just started and knows no members.
    pub(crate) fn new(me: NodeId, configuration: Arc<ClusterConfiguration>) -> Self {
        let buckets = buckets_of(&configuration);
        Self {
            members: BTreeMap::new(),
            configuration,
            buckets,
            ring: Arc::default(),
            me,
            shared_groups: Arc::default(),
            grace_until: Instant::now() + STARTUP_GRACE,
        }
    }

    /// Returns a copy of this view with another configuration.
    pub(crate) fn with_configuration(&self, configuration: Arc<ClusterConfiguration>) -> Self {
        Self {
            members: self.members.clone(),
            grace_until: self.grace_until,
            ..Self::new(self.me, configuration)
        }
    }

    /// Returns a copy of this view with the current member list of the membership state machine.
    pub(crate) fn with_membership(&self, membership: &Membership) -> Self {
        let mut members = BTreeMap::new();
        let mut live_at = BTreeMap::<_, usize>::new();
        for member in membership.members().filter(|it| it.is_live()) {
            *live_at.entry(member.record().address).or_default() += 1;
        }
        for member in membership.members() {
            let record = member.record().clone();
            let info = MemberInfo {
                name: record.name.to_string(),
                address: record.address,
                state: member.state(),
                incarnation: member.incarnation().get(),
                generation: record.generation.get(),
                rejects_writes: None,
            };
            let is_shadowed = member.id() != membership.id()
                && live_at.get(&record.address).is_some_and(|&live| live > usize::from(member.is_live()));
            let unchanged = self.members.get(&member.id()).filter(|known| {
                (known.info.generation, known.info.incarnation) == (info.generation, info.incarnation)
            });
            let down_since = (!member.is_live())
                .then(|| unchanged.and_then(|known| known.down_since).unwrap_or_else(Instant::now));
            members.insert(
                member.id(),
                KnownMember { info, is_unconfirmed: member.is_restored(), down_since, is_shadowed, record },
            );
        }
        Self {
            members,
            configuration: self.configuration.clone(),
            buckets: self.buckets.clone(),
            ring: self.ring.clone(),
            me: self.me,
            shared_groups: self.shared_groups.clone(),
            grace_until: self.grace_until,
        }
    }

    /// Returns, for each peer, the replica groups of which both that peer and this node are primaries. The result
    /// is computed once for each configuration.
    pub(crate) fn shared_groups(&self) -> &BTreeMap<NodeId, Vec<ReplicaGroup>> {
        let me = self.me;
        self.shared_groups.get_or_init(|| {
            let mut shared = BTreeMap::<_, Vec<_>>::new();
            for (group, _) in self.configuration.placements().filter(|&(group, _)| self.is_primary(group, me))
            {
                self.primaries(group)
                    .filter(|&peer| peer != me)
                    .for_each(|peer| shared.entry(peer).or_default().push(group));
            }
            shared
        })
    }

    /// Returns a copy of this view in which the [`STARTUP_GRACE`] begins again.
    pub(crate) fn with_renewed_grace(&self) -> Self {
        Self { grace_until: Instant::now() + STARTUP_GRACE, ..self.clone() }
    }

    /// Returns the addresses of the members that are alive or suspect, or none if this node has yielded its name.
    pub(crate) fn live_addresses(&self) -> BTreeSet<SocketAddr> {
        let is_live = |member: &&KnownMember| member.down_since.is_none();
        if self.members.get(&self.me).filter(is_live).is_none() {
            return BTreeSet::new();
        }
        self.members.values().filter(is_live).map(|it| it.info.address).collect()
    }

    /// The cluster's buckets. Every request for data starts here, and is rejected if this node cannot serve
    /// any.
    pub(crate) fn buckets(&self) -> Result<&Buckets, ErrorResponse> {
        self.check_has_cluster()?;
        check_migrated(&self.configuration)?;
        Ok(&self.buckets)
    }

    /// Fails if this node knows of no cluster.
    pub(crate) fn check_has_cluster(&self) -> Result<(), ErrorResponse> {
        if self.configuration.members().is_empty() {
            return Err(ErrorResponse::unavailable("this node has not joined a cluster yet")
                .with_hint(NO_CLUSTER_HINT));
        }
        Ok(())
    }

    /// Returns true if the bucket with this id was deleted.
    pub(crate) fn is_deleted_bucket(&self, id: BucketId) -> bool {
        self.buckets.by_id(id).is_none()
            && self.configuration.deleted_buckets().iter().any(|bucket| bucket_id(bucket) == id)
    }

    /// The name of a key's bucket.
    pub(crate) fn bucket_name(&self, key: &StoreKey) -> String {
        self.buckets.name_of(key.bucket)
    }

    /// Returns the location on the ring of `key`, given as the client wrote it.
    pub(crate) fn locate(&self, bucket: Option<&str>, key: &Bytes) -> Result<KeyLocation, ErrorResponse> {
        self.buckets()?.locate(self.configuration.parameters(), bucket, key)
    }

    /// Returns the replica group of a key in a peer's request, or `None` if the peer's epoch tag differs from
    /// this node's. If the request addresses this node as a primary, `primary` must be one: the node may have
    /// taken over another node's address.
    pub(crate) fn group_if_epoch_matches(
        &self,
        key: &StoreKey,
        epoch_tag: EpochTag,
        primary: Option<NodeId>,
    ) -> Option<ReplicaGroup> {
        let parameters = self.configuration.parameters();
        let class = self.buckets.by_id(key.bucket)?.class(parameters);
        let group = ReplicaGroup { partition: parameters.partitions.of(Position(key.position)).0, class };
        let agree =
            self.epoch_tag(group) == epoch_tag && primary.is_none_or(|node| self.is_primary(group, node));
        without_rule!(CheckEpochTag, return Some(group));
        (agree && !self.configuration.needs_migration()).then_some(group)
    }

    /// Returns the nodes that are in the configuration or may join it. Nodes that are neither in the
    /// configuration nor reachable are omitted.
    pub(crate) fn listed(&self) -> impl Iterator<Item = (NodeId, &KnownMember)> {
        let all = self.members.iter().map(|(id, member)| (*id, member));
        all.filter(|&(id, _)| self.is_reachable(id) || self.configuration.is_current_member(id))
    }

    /// Returns all reachable nodes, including this one.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied().filter(|&it| self.is_reachable(it))
    }

    /// Returns the id of the latest known process of `node`.
    pub(crate) fn process_id(&self, node: NodeId) -> Option<ProcessId> {
        self.members.get(&node).map(|member| member.record.process_id())
    }

    /// Returns true if a request to `node` is worth sending: it is not believed to be down and has not left.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| match member.info.state {
            _ if member.is_shadowed => false,
            MemberState::Alive | MemberState::Suspect => true,
            MemberState::Down => member.is_unconfirmed && Instant::now() < self.grace_until,
            MemberState::Left => false,
        })
    }

    pub(crate) fn is_suspect(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.info.state == MemberState::Suspect)
    }

    /// Returns the address at which `node` accepts requests.
    pub(crate) fn address(&self, node: NodeId) -> Option<SocketAddr> {
        self.members.get(&node).map(|it| it.info.address)
    }

    /// Returns the name of `node`, or its id if the node is unknown.
    pub(crate) fn name(&self, node: NodeId) -> String {
        let configured = self.configuration.members().get(&node).map(|it| &it.name);
        let name = configured.or_else(|| Some(&self.members.get(&node)?.record.name));
        name.map_or_else(|| node.to_string(), |it| it.as_str().to_owned())
    }

    pub(crate) fn placement(&self, group: ReplicaGroup) -> &Placement {
        self.configuration.placement(group)
    }

    /// Returns the epoch tag that requests for `group` carry.
    pub(crate) fn epoch_tag(&self, group: ReplicaGroup) -> EpochTag {
        self.configuration.epoch_tag(group)
    }

    /// Returns the time since a primary of `group` last went down, among the primaries that are still down.
    pub(crate) fn outage_duration(&self, group: ReplicaGroup) -> Option<Duration> {
        self.primaries(group).filter_map(|node| self.downtime(node)).min()
    }

    /// Returns the time for which `node` has been down, or `None` unless it is known to be down.
    pub(crate) fn downtime(&self, node: NodeId) -> Option<Duration> {
        Some(self.members.get(&node)?.down_since?.elapsed())
    }

    /// Returns the primaries of `group` in preference order. During a move they include both the old and the
    /// new primaries. Removed members are excluded.
    pub(crate) fn primaries(&self, group: ReplicaGroup) -> impl Iterator<Item = NodeId> {
        self.placement(group).write_replicas().filter(|&it| self.configuration.is_current_member(it))
    }

    /// Returns the rest of the preference list of `group`: the nodes that can replace an unreachable primary,
    /// in ring order.
    pub(crate) fn fallbacks(&self, group: ReplicaGroup) -> impl Iterator<Item = NodeId> {
        self.ring
            .get_or_init(|| self.configuration.ring())
            .preference_list(PartitionId(group.partition))
            .iter()
            .copied()
            .filter(move |&node| !self.placement(group).contains(node))
    }

    pub(crate) fn is_primary(&self, group: ReplicaGroup, node: NodeId) -> bool {
        self.placement(group).contains(node) && self.configuration.is_current_member(node)
    }

    /// Returns true if `node` must keep a replica of `group`. Reads may go to an old primary until the move
    /// has finished.
    pub(crate) fn must_keep(&self, group: ReplicaGroup, node: NodeId) -> bool {
        without_rule!(KeepDataUntilMoveEnds, {
            return self.is_primary(group, node) && self.placement(group).replicas().contains(&node);
        });
        self.is_primary(group, node)
    }

    /// Returns the reachable primaries of `group`, with suspected ones last.
    pub(crate) fn reachable_primaries(&self, group: ReplicaGroup) -> Vec<NodeId> {
        let mut primaries: Vec<_> = self.primaries(group).filter(|&it| self.is_reachable(it)).collect();
        primaries.sort_by_key(|&node| self.is_suspect(node));
        primaries
    }

    /// Builds the preference list for a request that has `requirement`. A node for which `is_eligible`
    /// returns false is treated as unreachable. If `sloppy` is set, fallbacks replace unreachable primaries.
    pub(crate) fn preference_list(
        &self,
        group: ReplicaGroup,
        requirement: &QuorumRequirement,
        sloppy: bool,
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> PreferenceList {
        let mut list = PreferenceList::default();
        let can_serve =
            |node| self.is_reachable(node) && self.configuration.is_current_member(node) && is_eligible(node);
        for primary in self.placement(group).write_replicas().filter(|&it| requirement.includes(it)) {
            if can_serve(primary) {
                list.primaries.push(ReplicaTarget { replica: primary, hint_for: None });
            } else if sloppy
                && let Some(fallback) =
                    self.fallback_for(primary, group, requirement, &list.fallbacks, can_serve)
            {
                list.fallbacks.push(fallback);
            } else if self.configuration.is_current_member(primary) {
                list.uncovered.push(primary);
            }
        }
        list
    }

    /// Returns one additional fallback for each primary in `missed` that counts towards `requirement`, as far
    /// as available, skipping the nodes in `contacted`.
    pub(crate) fn extra_fallbacks(
        &self,
        group: ReplicaGroup,
        requirement: &QuorumRequirement,
        missed: &[NodeId],
        contacted: &[ReplicaTarget],
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> Vec<ReplicaTarget> {
        let is_free = |node| {
            self.is_reachable(node)
                && is_eligible(node)
                && !contacted.iter().any(|target| target.replica == node)
        };
        let mut fallbacks = Vec::new();
        for &primary in missed.iter().filter(|&&primary| requirement.counts(primary)) {
            fallbacks.extend(self.fallback_for(primary, group, requirement, &fallbacks, is_free));
        }
        fallbacks
    }

    /// Returns the first eligible node that may replace `primary` and is not in `chosen`.
    fn fallback_for(
        &self,
        primary: NodeId,
        group: ReplicaGroup,
        requirement: &QuorumRequirement,
        chosen: &[ReplicaTarget],
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> Option<ReplicaTarget> {
        let zone = self.configuration.zone_of(primary);
        self.fallbacks(group)
            .filter(|&node| !requirement.is_per_zone() || self.configuration.zone_of(node) == zone)
            .find(|&node| is_eligible(node) && chosen.iter().all(|target| target.replica != node))
            .map(|replica| ReplicaTarget { replica, hint_for: Some(primary) })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use chinwag_membership::{
        Generation, MonotonicTime, Name, Partitions, PersistedMember, ReplicationFactor, Tokens,
    };
    use chinwag_topology::QuorumRule;

    use super::*;
    use crate::buckets::Bucket;
    use crate::config::Config;

    /// Builds a view of five members on a ring with one partition. In token order, three are primaries and
    /// two are fallbacks.
    pub(crate) fn view(states: [MemberState; 5]) -> (ClusterView, Vec<NodeId>) {
        let names: Vec<Name> = (0..5).map(|i| Name::new(format!("m{i}")).unwrap()).collect();
        let nodes: Vec<NodeId> = names.iter().map(Name::id).collect();
        let mut parameters = Config::new(names[0].clone(), ([127, 0, 0, 1], 1).into()).parameters;
        parameters.partitions = Partitions::new(1).unwrap();
        // The partition ends at the end of the ring, so the clockwise walk starts at the lowest token.
        let tokens = (0..).zip(names).map(|(i, name)| (name, Tokens::Explicit(vec![Position(i)])));
        let buckets =
            [4, 7].map(|n| Bucket { n: ReplicationFactor::new(n).ok(), ..Bucket::new(format!("n{n}")) });
        let configuration = ClusterConfiguration::from_member_list(parameters, buckets.into(), tokens);
        let member = |state| KnownMember {
            info: MemberInfo {
                name: String::new(),
                address: SocketAddr::from(([127, 0, 0, 1], 1)),
                state,
                incarnation: 0,
                generation: 1,
                rejects_writes: None,
            },
            is_unconfirmed: false,
            down_since: None,
            is_shadowed: false,
            record: record("any", 1, 1),
        };
        let members = nodes.iter().copied().zip(states.map(member)).collect();
        (ClusterView { members, ..ClusterView::new(NodeId(0), Arc::new(configuration)) }, nodes)
    }

    fn preference_list(view: &ClusterView, group: ReplicaGroup, sloppy: bool) -> PreferenceList {
        view.preference_list(
            group,
            &view.configuration.write_requirement(group, &QuorumRule::Count(2)),
            sloppy,
            |_| true,
        )
    }

    pub(crate) const GROUP: ReplicaGroup = ReplicaGroup { partition: 0, class: 3 };

    fn record(name: &str, generation: u64, port: u16) -> Arc<MemberRecord> {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        Arc::new(MemberRecord {
            name: Name::new(name).unwrap(),
            directory_id: 1,
            generation: Generation::new(generation).unwrap(),
            address,
            gossip: address,
            tokens: Tokens::default(),
            version: String::new(),
            revision: 0,
        })
    }

    /// Returns the membership state machine of node `a`, which has loaded member `b` from disk.
    fn membership(config: &Config, b: Arc<MemberRecord>) -> Membership {
        let settings = chinwag_membership::Config::default().validate().unwrap();
        let me = MemberRecord::clone(&record("a", 1, 1));
        let known = vec![PersistedMember { record: b, left: false }];
        Membership::new(settings, me, config.parameters.clone(), known, 1, MonotonicTime::ORIGIN).unwrap()
    }

    #[test]
    fn each_fallback_replaces_one_unreachable_primary_in_ring_order() {
        use MemberState::{Alive, Down, Left, Suspect};
        let (view, nodes) = view([Suspect, Down, Left, Alive, Alive]);
        let target = |replica: usize, hint_for: Option<usize>| ReplicaTarget {
            replica: nodes[replica],
            hint_for: hint_for.map(|it| nodes[it]),
        };
        let sloppy = preference_list(&view, GROUP, true);
        assert_eq!(sloppy.primaries[..], [target(0, None)]);
        assert_eq!(sloppy.fallbacks, [target(3, Some(1)), target(4, Some(2))]);
        assert_eq!(sloppy.uncovered, []);
        let strict = preference_list(&view, GROUP, false);
        assert_eq!(
            (strict.primaries.to_vec(), strict.uncovered),
            (vec![target(0, None)], vec![nodes[1], nodes[2]])
        );
        assert_eq!(strict.fallbacks, []);
    }

    #[test]
    fn unused_fallbacks_replace_primaries_that_did_not_respond() {
        use MemberState::{Alive, Down};
        let (view, nodes) = view([Alive, Down, Alive, Alive, Alive]);
        let contacted = preference_list(&view, GROUP, true);
        let contacted = [contacted.primaries.to_vec(), contacted.fallbacks].concat();
        let requirement = view.configuration.write_requirement(GROUP, &QuorumRule::Count(2));
        let extra = view.extra_fallbacks(GROUP, &requirement, &[nodes[2], nodes[0]], &contacted, |_| true);
        assert_eq!(extra, [ReplicaTarget { replica: nodes[4], hint_for: Some(nodes[2]) }]);
        assert_eq!(
            view.extra_fallbacks(GROUP, &requirement, &[nodes[2]], &contacted, |node| node != nodes[4]),
            []
        );
    }

    #[test]
    fn fallbacks_count_only_when_primaries_cannot_form_a_quorum() {
        use MemberState::{Alive, Down};
        let (view, _) = view([Alive, Alive, Down, Alive, Alive]);
        let list = preference_list(&view, GROUP, true);
        let counted = |needed| {
            let quorum =
                view.configuration.read_requirement(GROUP, &QuorumRule::Count(needed)).quorums()[0].clone();
            (list.countable_fallbacks(&quorum), list.countable(&quorum))
        };
        assert_eq!([counted(1), counted(2), counted(3)], [(0, 2), (0, 2), (1, 3)]);
    }

    #[tokio::test(start_paused = true)]
    async fn persisted_members_are_reachable_during_startup_grace() {
        let config = Config::new(Name::new("a").unwrap(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let membership = membership(&config, record("b", 1, 2));
        let b = Name::new("b").unwrap().id();
        let view = ClusterView::new(NodeId(0), Arc::new(ClusterConfiguration::empty(config.parameters)))
            .with_membership(&membership);
        assert_eq!(view.members[&b].info.state, MemberState::Down);
        assert!(view.is_reachable(b));
        tokio::time::advance(STARTUP_GRACE).await;
        assert!(!view.is_reachable(b) && !view.with_membership(&membership).is_reachable(b));
    }

    #[tokio::test(start_paused = true)]
    async fn node_is_not_mistaken_for_a_member_with_the_same_address() {
        let config = Config::new(Name::new("a").unwrap(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let (view, nodes) = view([MemberState::Alive; 5]);
        let shared_address = view.with_membership(&membership(&config, record("b", 1, 1)));
        assert_eq!(Vec::from_iter(shared_address.reachable()), [config.name.id()]);
        let key = view.locate(None, &Bytes::from_static(b"key")).unwrap().key;
        assert_eq!(
            [0, 3].map(|index| view.group_if_epoch_matches(&key, view.epoch_tag(GROUP), Some(nodes[index]))),
            [Some(GROUP), None]
        );
    }

    #[test]
    fn primaries_without_fallback_are_listed_as_uncovered() {
        use MemberState::{Alive, Down};
        let (view, nodes) = view([Down, Down, Alive, Down, Alive]);
        let list = preference_list(&view, GROUP, true);
        assert_eq!(list.uncovered, [nodes[1]]);
        assert_eq!((list.primaries.len(), list.fallbacks.len()), (1, 1));
    }

    #[test]
    fn higher_replication_factor_gives_more_primaries_and_fewer_fallbacks() {
        use MemberState::{Alive, Down};
        let (view, nodes) = view([Alive, Down, Alive, Alive, Alive]);
        let four = ReplicaGroup { class: 4, ..GROUP };
        assert_eq!(Vec::from_iter(view.primaries(four)), nodes[..4]);
        assert_eq!(Vec::from_iter(view.fallbacks(four)), nodes[4..]);
        assert!(view.is_primary(four, nodes[3]) && !view.is_primary(GROUP, nodes[3]));
        assert_eq!(preference_list(&view, four, true).fallbacks[0].replica, nodes[4]);
        assert_eq!(view.primaries(ReplicaGroup { class: 7, ..GROUP }).count(), 5, "no more than there are");
    }

    #[test]
    fn local_quorum_equals_quorum_in_a_cluster_without_zones() {
        let (view, _) = view([MemberState::Alive; 5]);
        let rule = |level: &str| view.quorum_rule(level.parse().unwrap(), &Bucket::new("any"), None).unwrap();
        assert_eq!(rule("local_quorum"), rule("quorum"));
    }

    #[test]
    fn suspected_primaries_are_ordered_last() {
        use MemberState::{Alive, Down, Suspect};
        let (view, nodes) = view([Suspect, Alive, Alive, Alive, Down]);
        assert_eq!(view.reachable_primaries(GROUP), [nodes[1], nodes[2], nodes[0]]);
    }
}
