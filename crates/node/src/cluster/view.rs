//! What a member believes of the cluster at one moment: who is there, who is alive, who owns what. Liveness never
//! changes ownership: that is the configuration's to say.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::chain::{Configuration, Fence, Placement, Quorum, Rule};
use chinwag_membership::{MemberRecord, Membership, NodeId, PartitionId, Position, Ring, State};
use chinwag_merkle::TreeId;
use chinwag_protocol::wire::{MemberInfo, MemberState, Refusal};
use chinwag_storage::StoreKey;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::chain::survivors::{self, Survivors};
use crate::buckets::Buckets;
use crate::place::{Place, slot_of};

/// For so long after its start a member asks those it remembers for what they own, though it has not heard of them yet.
/// Otherwise it would take them for down, stand in for them with nothing, and answer that there is nothing.
const TRUSTING: Duration = Duration::from_secs(1);

/// One member in the view.
#[derive(Debug, Clone)]
pub(crate) struct KnownMember {
    pub(crate) info: MemberInfo,
    /// Nothing was heard of it since this member started.
    pub(crate) is_remembered: bool,
    /// Another that is believed alive has its address: whoever answers there might be counted as both.
    is_shadowed: bool,
    pub(crate) record: Arc<MemberRecord>,
}

/// An immutable snapshot; a new one is made at each change.
#[derive(Debug, Clone)]
pub(crate) struct View {
    /// All that gossip knows of, admitted or not.
    pub(crate) members: BTreeMap<NodeId, KnownMember>,
    pub(crate) configuration: Arc<Configuration>,
    /// The nodes that hold data of an earlier cluster. This node serves no request while there are any.
    pub(crate) survivors: Arc<Survivors>,
    /// The configuration's.
    buckets: Buckets,
    /// The order in which members stand in.
    ring: Arc<Ring>,
    /// Until then, members that are only remembered are taken to be there.
    trusting_until: Instant,
}

/// One for each replica of a key: with the usual three, nothing is allocated.
pub(crate) type Few<T> = SmallVec<[T; 3]>;

/// A replica to ask, and for whom it stands in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) replica: NodeId,
    pub(crate) hint_for: Option<NodeId>,
}

/// Whom a request about one key can go to.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Targets {
    /// Owners that can be reached, in preference order.
    pub(crate) primaries: Few<Target>,
    /// Fallbacks for the owners that cannot, in order; none for a strict request.
    pub(crate) stand_ins: Vec<Target>,
    /// Owners that nobody stands in for.
    pub(crate) unserved: Vec<NodeId>,
}

impl Targets {
    /// How many stand-ins may count towards a quorum: only as many as there are primaries too few. While enough primaries can
    /// be reached, reads and writes meet at them.
    pub(crate) fn stand_ins_counted(&self, quorum: &Quorum) -> usize {
        quorum.needed.saturating_sub(among(&self.primaries, quorum)).min(among(&self.stand_ins, quorum))
    }

    /// How many answers can be counted towards a quorum.
    pub(crate) fn countable(&self, quorum: &Quorum) -> usize {
        among(&self.primaries, quorum) + self.stand_ins_counted(quorum)
    }
}

/// How many of these are among a quorum's owners, or stand in for one.
pub(crate) fn among(targets: &[Target], quorum: &Quorum) -> usize {
    targets.iter().filter(|it| quorum.owners.contains(&it.hint_for.unwrap_or(it.replica))).count()
}

/// A configuration's buckets, which were checked before it was decided.
pub(crate) fn buckets_of(configuration: &Configuration) -> Buckets {
    Buckets::new(configuration.buckets().iter().cloned()).unwrap_or_default()
}

impl View {
    /// Of a member that starts now and knows of nobody.
    pub(crate) fn new(configuration: Arc<Configuration>) -> Self {
        let (buckets, ring) = (buckets_of(&configuration), Arc::new(configuration.ring()));
        Self {
            members: BTreeMap::new(),
            configuration,
            survivors: Arc::default(),
            buckets,
            ring,
            trusting_until: Instant::now() + TRUSTING,
        }
    }

    /// The same under another configuration.
    pub(crate) fn under(&self, configuration: Arc<Configuration>) -> Self {
        Self {
            members: self.members.clone(),
            trusting_until: self.trusting_until,
            survivors: Arc::new(survivors::remaining(Survivors::clone(&self.survivors), &configuration)),
            ..Self::new(configuration)
        }
    }

    /// The same with what the machine believes now.
    pub(crate) fn believing(&self, machine: &Membership) -> Self {
        let (mut members, mut live_at) = (BTreeMap::new(), BTreeMap::<_, usize>::new());
        for member in machine.members().filter(|it| it.is_live()) {
            *live_at.entry(member.record().address).or_default() += 1;
        }
        for member in machine.members() {
            let record = member.record().clone();
            let info = MemberInfo {
                name: record.name.to_string(),
                address: record.address,
                state: state(member.state()),
                incarnation: member.incarnation().get(),
                generation: record.generation.get(),
                refuses_writes: None,
            };
            let is_shadowed = member.id() != machine.id()
                && live_at.get(&record.address).is_some_and(|&live| live > usize::from(member.is_live()));
            members.insert(
                member.id(),
                KnownMember { info, is_remembered: member.is_remembered(), is_shadowed, record },
            );
        }
        Self { members, ..self.clone() }
    }

    /// This view with other survivors.
    pub(crate) fn with_survivors(&self, survivors: Arc<Survivors>) -> Self {
        Self { survivors, ..self.clone() }
    }

    /// The cluster's buckets. Every request for data starts here, and is rejected if this node cannot serve any.
    pub(crate) fn buckets(&self) -> Result<&Buckets, Refusal> {
        self.check_has_cluster()?;
        self.check_no_survivors()?;
        Ok(&self.buckets)
    }

    /// Fails if this node knows of no cluster.
    pub(crate) fn check_has_cluster(&self) -> Result<(), Refusal> {
        if self.configuration.members().is_empty() {
            return Err(Refusal::unavailable(
                "this member waits to be admitted, and has not heard from a cluster yet: ask another, or see that its --seed runs",
            ));
        }
        Ok(())
    }

    /// Fails if another node holds data of an earlier cluster to which this node belonged.
    pub(crate) fn check_no_survivors(&self) -> Result<(), Refusal> {
        let Some(survivor) = self.survivors.values().next() else { return Ok(()) };
        Err(Refusal::unavailable(format!(
            "this node serves no requests, because {} holds data of another cluster to which this node belonged before it lost \
             its data directory. Delete nothing: `chinwag status` compares both clusters",
            survivor.name
        )))
    }

    /// The name of a key's bucket.
    pub(crate) fn bucket_name(&self, key: &StoreKey) -> String {
        self.buckets.name_of(key.bucket)
    }

    /// Where `key`, as a client writes it, lives.
    pub(crate) fn place(&self, bucket: Option<&str>, key: &Bytes) -> Result<Place, Refusal> {
        self.buckets()?.place(self.configuration.founding(), bucket, key)
    }

    /// The tree of a key that another member asks about, if that one goes by the same owners, and `owner` is one of them
    /// where it is asked as one: it may have taken over another's address.
    pub(crate) fn agrees_on(&self, key: &StoreKey, fence: Fence, owner: Option<NodeId>) -> Option<TreeId> {
        let founding = self.configuration.founding();
        let n = self.buckets.with_id(key.bucket)?.copies(founding.n).get();
        let tree = TreeId { partition: founding.partitions.of(Position(key.position)).0, n };
        let agree = self.fence(tree) == fence && owner.is_none_or(|it| self.is_owner(tree, it));
        (agree || Rule::Refuse.is_off()).then_some(tree)
    }

    /// Those that are members or may become so. One that is none and does not run is nobody's concern.
    pub(crate) fn listed(&self) -> impl Iterator<Item = (NodeId, &KnownMember)> {
        let all = self.members.iter().map(|(id, it)| (*id, it));
        all.filter(|&(id, _)| self.is_reachable(id) || self.configuration.is_present(id))
    }

    /// All that a request is worth sending to, this member included.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied().filter(|&it| self.is_reachable(it))
    }

    /// Whether a request to this member is worth sending: it is not believed down, and did not leave.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|it| match it.info.state {
            _ if it.is_shadowed => false,
            MemberState::Alive | MemberState::Suspect => true,
            MemberState::Down => it.is_remembered && Instant::now() < self.trusting_until,
            MemberState::Left => false,
        })
    }

    /// Whether the member runs one of these versions of chinwag.
    pub(crate) fn runs(&self, node: NodeId, versions: &[&str]) -> bool {
        self.members.get(&node).is_some_and(|it| versions.contains(&&*it.record.version))
    }

    /// Where the member takes requests.
    pub(crate) fn address(&self, node: NodeId) -> Option<SocketAddr> {
        self.members.get(&node).map(|it| it.info.address)
    }

    /// The member's name, or its id if it has never been heard of.
    pub(crate) fn name(&self, node: NodeId) -> String {
        let admitted = self.configuration.members().get(&node).map(|it| &it.name);
        let name = admitted.or_else(|| Some(&self.members.get(&node)?.record.name));
        name.map_or_else(|| node.to_string(), |it| it.as_str().to_owned())
    }

    pub(crate) fn placement(&self, tree: TreeId) -> &Placement {
        self.configuration.placement(slot_of(tree))
    }

    /// What requests about `tree` carry.
    pub(crate) fn fence(&self, tree: TreeId) -> Fence {
        self.configuration.fence(slot_of(tree))
    }

    /// The members that own the keys of `tree`, in preference order: while it moves the former and the new ones, and
    /// never one that was removed.
    pub(crate) fn owners(&self, tree: TreeId) -> impl Iterator<Item = NodeId> {
        self.placement(tree).owners().filter(|&it| self.configuration.is_present(it))
    }

    /// Who stands in for them, in order.
    pub(crate) fn fallbacks(&self, tree: TreeId) -> impl Iterator<Item = NodeId> {
        self.ring
            .order(PartitionId(tree.partition))
            .iter()
            .copied()
            .filter(move |&it| !self.placement(tree).has(it))
    }

    pub(crate) fn is_owner(&self, tree: TreeId, member: NodeId) -> bool {
        self.placement(tree).has(member) && self.configuration.is_present(member)
    }

    /// Whether a member is to have a copy of `tree`: reads may ask a former owner until the move has ended.
    pub(crate) fn keeps(&self, tree: TreeId, member: NodeId) -> bool {
        self.is_owner(tree, member)
            && (!Rule::DropLate.is_off() || self.placement(tree).replicas().contains(&member))
    }

    /// The owners of `tree` that can be reached, those nobody suspects first.
    pub(crate) fn reachable_owners(&self, tree: TreeId) -> Vec<NodeId> {
        let state = |node: &NodeId| self.members.get(node).map(|it| it.info.state);
        let mut owners: Vec<_> = self.owners(tree).filter(|&it| self.is_reachable(it)).collect();
        owners.sort_by_key(|it| state(it) == Some(MemberState::Suspect));
        owners
    }

    /// The owners in `quorums` as they can be reached now, as if only those could be that are `fit` for the request;
    /// `sloppy` lets fallbacks stand in.
    pub(crate) fn targets(
        &self,
        tree: TreeId,
        quorums: &[Option<Quorum>],
        sloppy: bool,
        fit: impl Fn(NodeId) -> bool,
    ) -> Targets {
        let mut targets = Targets::default();
        let can_serve = |it| self.is_reachable(it) && self.configuration.is_present(it) && fit(it);
        let mut fallbacks = self.fallbacks(tree).filter(|&it| can_serve(it));
        let is_asked = |owner: &NodeId| quorums.iter().flatten().any(|it| it.owners.contains(owner));
        for owner in self.placement(tree).owners().filter(is_asked) {
            if can_serve(owner) {
                targets.primaries.push(Target { replica: owner, hint_for: None });
            } else if let Some(replica) = fallbacks.next().filter(|_| sloppy) {
                targets.stand_ins.push(Target { replica, hint_for: Some(owner) });
            } else if self.configuration.is_present(owner) {
                targets.unserved.push(owner);
            }
        }
        targets
    }

    /// Fallbacks for owners that turned out not to be there, one each, beyond those in `asked`.
    pub(crate) fn further_stand_ins(
        &self,
        tree: TreeId,
        missed: &[NodeId],
        asked: &[Target],
        fit: impl Fn(NodeId) -> bool,
    ) -> Vec<Target> {
        let is_free =
            |&it: &NodeId| self.is_reachable(it) && fit(it) && !asked.iter().any(|at| at.replica == it);
        let fallbacks = self.fallbacks(tree).filter(is_free);
        fallbacks.zip(missed).map(|(replica, &owner)| Target { replica, hint_for: Some(owner) }).collect()
    }
}

fn state(state: State) -> MemberState {
    match state {
        State::Alive => MemberState::Alive,
        State::Suspect => MemberState::Suspect,
        State::Down => MemberState::Down,
        State::Left => MemberState::Left,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use chinwag_membership::{Copies, Generation, Name, Partitions, Remembered, Time, Tokens};

    use super::*;
    use crate::buckets::Bucket;
    use crate::config::Config;

    /// Five members on a ring of one partition, in the order of their tokens: three owners, two fallbacks.
    pub(crate) fn view(states: [MemberState; 5]) -> (View, Vec<NodeId>) {
        let names: Vec<Name> = (0..5).map(|i| Name::new(format!("m{i}")).unwrap()).collect();
        let nodes: Vec<NodeId> = names.iter().map(Name::id).collect();
        let mut founding = Config::new(names[0].clone(), ([127, 0, 0, 1], 1).into()).founding;
        founding.partitions = Partitions::new(1).unwrap();
        // Clockwise from the end of the ring comes its beginning.
        let tokens = (0..).zip(names).map(|(i, name)| (name, Tokens::Explicit(vec![Position(i)])));
        let buckets = [4, 7].map(|n| Bucket { n: Copies::new(n).ok(), ..Bucket::new(format!("n{n}")) });
        let configuration = Configuration::listed(founding, buckets.into(), tokens);
        let member = |state| KnownMember {
            info: MemberInfo {
                name: String::new(),
                address: SocketAddr::from(([127, 0, 0, 1], 1)),
                state,
                incarnation: 0,
                generation: 1,
                refuses_writes: None,
            },
            is_remembered: false,
            is_shadowed: false,
            record: record("any", 1, 1),
        };
        let members = nodes.iter().copied().zip(states.map(member)).collect();
        (View { members, ..View::new(Arc::new(configuration)) }, nodes)
    }

    fn targets(view: &View, tree: TreeId, sloppy: bool) -> Targets {
        view.targets(tree, &view.placement(tree).write_quorums(2), sloppy, |_| true)
    }

    pub(crate) const ALL: TreeId = TreeId { partition: 0, n: 3 };

    fn record(name: &str, generation: u64, port: u16) -> Arc<MemberRecord> {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        Arc::new(MemberRecord {
            name: Name::new(name).unwrap(),
            directory: 1,
            generation: Generation::new(generation).unwrap(),
            address,
            gossip: address,
            tokens: Tokens::default(),
            version: String::new(),
            revision: 0,
        })
    }

    /// A machine of `a` that remembers `b` as it was.
    fn machine(config: &Config, b: Arc<MemberRecord>) -> Membership {
        let settings = chinwag_membership::Config::default().validate().unwrap();
        let me = MemberRecord::clone(&record("a", 1, 1));
        let known = vec![Remembered { record: b, left: false }];
        Membership::new(settings, me, config.founding.clone(), known, 1, Time::ORIGIN).unwrap()
    }

    #[test]
    fn fallbacks_stand_in_for_unreachable_owners_in_order_each_once() {
        use MemberState::{Alive, Down, Left, Suspect};
        let (view, nodes) = view([Suspect, Down, Left, Alive, Alive]);
        let target = |replica: usize, hint_for: Option<usize>| Target {
            replica: nodes[replica],
            hint_for: hint_for.map(|it| nodes[it]),
        };
        let sloppy = targets(&view, ALL, true);
        assert_eq!(sloppy.primaries[..], [target(0, None)]);
        assert_eq!(sloppy.stand_ins, [target(3, Some(1)), target(4, Some(2))]);
        assert_eq!(sloppy.unserved, []);
        let strict = targets(&view, ALL, false);
        assert_eq!(
            (strict.primaries.to_vec(), strict.unserved),
            (vec![target(0, None)], vec![nodes[1], nodes[2]])
        );
        assert_eq!(strict.stand_ins, []);
    }

    #[test]
    fn fallbacks_that_were_not_asked_yet_stand_in_for_owners_that_did_not_answer() {
        use MemberState::{Alive, Down};
        let (view, nodes) = view([Alive, Down, Alive, Alive, Alive]);
        let asked = targets(&view, ALL, true);
        let asked = [asked.primaries.to_vec(), asked.stand_ins].concat();
        let further = view.further_stand_ins(ALL, &[nodes[2], nodes[0]], &asked, |_| true);
        assert_eq!(further, [Target { replica: nodes[4], hint_for: Some(nodes[2]) }]);
        assert_eq!(view.further_stand_ins(ALL, &[nodes[2]], &asked, |it| it != nodes[4]), []);
    }

    #[test]
    fn stand_ins_count_only_where_primaries_are_too_few() {
        use MemberState::{Alive, Down};
        let (view, _) = view([Alive, Alive, Down, Alive, Alive]);
        let targets = targets(&view, ALL, true);
        let counted = |needed| {
            let quorum = view.placement(ALL).read_quorum(needed);
            (targets.stand_ins_counted(&quorum), targets.countable(&quorum))
        };
        assert_eq!([counted(1), counted(2), counted(3)], [(0, 2), (0, 2), (1, 3)]);
    }

    #[tokio::test(start_paused = true)]
    async fn members_that_are_only_remembered_are_asked_at_first() {
        let config = Config::new(Name::new("a").unwrap(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let machine = machine(&config, record("b", 1, 2));
        let b = Name::new("b").unwrap().id();
        let view = View::new(Arc::new(Configuration::none(config.founding))).believing(&machine);
        assert_eq!(view.members[&b].info.state, MemberState::Down);
        assert!(view.is_reachable(b));
        tokio::time::advance(TRUSTING).await;
        assert!(!view.is_reachable(b) && !view.believing(&machine).is_reachable(b));
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_is_taken_for_the_member_whose_address_it_has() {
        let config = Config::new(Name::new("a").unwrap(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let (view, nodes) = view([MemberState::Alive; 5]);
        let both_here = view.believing(&machine(&config, record("b", 1, 1)));
        assert_eq!(Vec::from_iter(both_here.reachable()), [config.name.id()]);
        let key = view.place(None, &Bytes::from_static(b"key")).unwrap().key;
        assert_eq!(
            [0, 3].map(|it| view.agrees_on(&key, view.fence(ALL), Some(nodes[it]))),
            [Some(ALL), None]
        );
    }

    #[test]
    fn owners_that_no_fallback_can_stand_in_for_are_named() {
        use MemberState::{Alive, Down};
        let (view, nodes) = view([Down, Down, Alive, Down, Alive]);
        let targets = targets(&view, ALL, true);
        assert_eq!(targets.unserved, [nodes[1]]);
        assert_eq!((targets.primaries.len(), targets.stand_ins.len()), (1, 1));
    }

    #[test]
    fn a_bucket_with_more_copies_has_more_owners_and_fewer_fallbacks() {
        use MemberState::{Alive, Down};
        let (view, nodes) = view([Alive, Down, Alive, Alive, Alive]);
        let four = TreeId { n: 4, ..ALL };
        assert_eq!(Vec::from_iter(view.owners(four)), nodes[..4]);
        assert_eq!(Vec::from_iter(view.fallbacks(four)), nodes[4..]);
        assert!(view.is_owner(four, nodes[3]) && !view.is_owner(ALL, nodes[3]));
        assert_eq!(targets(&view, four, true).stand_ins[0].replica, nodes[4]);
        assert_eq!(view.owners(TreeId { n: 7, ..ALL }).count(), 5, "no more than there are");
    }

    #[test]
    fn suspects_are_asked_to_coordinate_last() {
        use MemberState::{Alive, Down, Suspect};
        let (view, nodes) = view([Suspect, Alive, Alive, Alive, Down]);
        assert_eq!(view.reachable_owners(ALL), [nodes[1], nodes[2], nodes[0]]);
    }
}
