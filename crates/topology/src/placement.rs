//! The placement of one replica group: its replicas and its move to other
//! replicas. A move has three steps: it starts, reads switch from the old replicas to the new ones, and it
//! ends. The `rebalance` module says when each step is taken.
//!
//! During a move, a write needs a joint quorum: W of the old replicas and W of the new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use chinwag_merkle::{ReplicaGroup, ReplicationClass};
use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};

use crate::{Epoch, MovePhase};
use chinwag_membership::{N_MAX, NodeId};

/// The replicas of a replica group. `M` is the type that identifies a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement<M = NodeId> {
    replicas: Arc<[M]>,
    /// The old replicas, while a move is in progress.
    old_replicas: Option<Arc<[M]>>,
    /// True if the move in progress has redirected reads from the old replicas to the new ones.
    reads_switched: bool,
    move_epoch: Epoch,
    epoch: Epoch,
    /// The replicas after all planned moves, if they differ from `replicas`. The configuration encodes them separately.
    #[serde(skip)]
    target: Option<Arc<[NodeId]>>,
}

impl Placement {
    /// Returns the placement of a new replica group, which has no data yet.
    pub(crate) fn initial(replicas: Vec<NodeId>, epoch: Epoch) -> Self {
        Self {
            replicas: replicas.into(),
            old_replicas: None,
            reads_switched: false,
            move_epoch: 0,
            epoch,
            target: None,
        }
    }

    /// Returns the replicas in preference order. During a move, these are the new replicas.
    pub fn replicas(&self) -> &[NodeId] {
        &self.replicas
    }

    /// Returns the replicas from before the move in progress. The slice is empty if the group is not moving.
    pub fn old_replicas(&self) -> &[NodeId] {
        self.old_replicas.as_deref().unwrap_or_default()
    }

    /// Returns the replicas that serve reads. These are the old replicas while a move is
    /// [streaming](MovePhase::Streaming), and [`replicas`](Self::replicas) at all other times.
    pub fn read_replicas(&self) -> &Arc<[NodeId]> {
        self.old_replicas.as_ref().filter(|_| !self.reads_switched).unwrap_or(&self.replicas)
    }

    /// Returns the replicas that receive writes: the old and the new replicas without duplicates, read
    /// replicas first.
    pub fn write_replicas(&self) -> impl Iterator<Item = NodeId> {
        let read_replicas = self.read_replicas();
        let others = self.replicas.iter().chain(self.old_replicas()).filter(|id| !read_replicas.contains(id));
        read_replicas.iter().chain(others).copied()
    }

    /// Returns true if `member` is an old or a new replica.
    pub fn contains(&self, member: NodeId) -> bool {
        self.replicas.contains(&member) || self.old_replicas().contains(&member)
    }

    /// Returns the replicas that the group has once all planned moves have ended, in preference order.
    pub fn target(&self) -> &[NodeId] {
        self.target.as_ref().unwrap_or(&self.replicas)
    }

    pub(crate) fn set_target(&mut self, target: &[NodeId]) {
        self.target = (*target != *self.replicas).then(|| target.into());
    }

    /// Returns true if the current move adds `member` to the replicas, and some old replica stays.
    pub fn adds_beside_old_replica(&self, member: NodeId) -> bool {
        let (old, new) = (self.old_replicas(), self.replicas());
        old.iter().any(|replica| new.contains(replica)) && new.contains(&member) && !old.contains(&member)
    }

    /// Returns true if a move is in progress or planned.
    pub fn is_moving(&self) -> bool {
        self.old_replicas.is_some() || self.target.is_some()
    }

    /// Returns the set of which a read needs a quorum.
    pub(crate) fn read_set(&self) -> &Arc<[NodeId]> {
        without_rule!(ReadOldUntilSwitch, return &self.replicas);
        self.read_replicas()
    }

    /// Returns the sets of which a write needs a quorum each: the new replicas and, during a move, the old ones.
    pub(crate) fn write_sets(&self) -> impl Iterator<Item = &Arc<[NodeId]>> + Clone {
        let new = Some(&self.replicas);
        let old = self.old_replicas.as_ref();
        without_rule!(WriteToNewQuorum, let new = new.filter(|_| old.is_none()));
        without_rule!(WriteToOldQuorum, let old = None);
        [new, old].into_iter().flatten()
    }

    /// Returns the epoch in which the latest move started, which is when [`replicas`](Self::replicas) were
    /// chosen. Returns 0 if the group has never moved.
    pub fn move_epoch(&self) -> Epoch {
        self.move_epoch
    }

    /// Returns the epoch of the last change to this placement.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the phase of this replica group's move.
    pub fn phase(&self) -> MovePhase {
        match (&self.old_replicas, self.reads_switched) {
            (None, _) => MovePhase::Stable,
            (Some(_), false) => MovePhase::Streaming,
            (Some(_), true) => MovePhase::ReadsSwitched,
        }
    }

    /// Starts a move to `replicas`. A move in progress is redirected, or cancelled if `replicas` are the
    /// current read replicas. A group that has its target's replicas takes their order without a move.
    pub(crate) fn start_move(&mut self, replicas: Vec<NodeId>, epoch: Epoch) {
        let target = self.target().to_vec();
        if !is_same_set(&replicas, &self.replicas) {
            let from = self.read_replicas().clone();
            without_rule!(KeepOldReplicas, let from = self.replicas.clone());
            let (replicas, old_replicas) =
                if is_same_set(&replicas, &from) { (from, None) } else { (replicas.into(), Some(from)) };
            *self = Self {
                replicas,
                old_replicas,
                reads_switched: false,
                move_epoch: epoch,
                epoch,
                target: None,
            };
        }
        if self.old_replicas.is_none() && *self.replicas != *target && is_same_set(&self.replicas, &target) {
            self.replicas = target.as_slice().into();
            // Proposers identify an acceptor by its position.
            self.bump_epoch(epoch);
        }
        self.set_target(&target);
    }

    /// Advances a move by one phase: switches reads to the new replicas, or ends the move.
    ///
    /// If all new replicas have left or were removed, ending the move restores the old replicas. The new
    /// replicas copy the Paxos state of the registers only after the switch, so they may have departed before
    /// they copied it. The old replicas then have the only copies.
    pub(crate) fn advance(&mut self, epoch: Epoch, is_current_member: impl Fn(NodeId) -> bool) {
        match self.phase() {
            MovePhase::Stable => return,
            MovePhase::Streaming => self.reads_switched = true,
            MovePhase::ReadsSwitched => {
                if let Some(old_replicas) =
                    self.old_replicas.take().filter(|_| !self.replicas.iter().copied().any(is_current_member))
                {
                    self.replicas = old_replicas;
                }
                self.reads_switched = false;
            }
        }
        self.bump_epoch(epoch);
    }

    /// Sets the epoch, so that replicas reject requests sent under an older one.
    pub(crate) fn bump_epoch(&mut self, epoch: Epoch) {
        self.epoch = epoch;
    }
}

/// Returns true if both lists have the same replicas, in any order.
pub(crate) fn is_same_set(one: &[NodeId], other: &[NodeId]) -> bool {
    one.len() == other.len() && one.iter().all(|id| other.contains(id))
}

impl<M: Copy> Placement<M> {
    /// Converts the member ids with `convert`. Returns `None` if an id cannot be converted, or if a replica
    /// set does not have 1 to `N_MAX` members.
    fn map_members<T>(&self, convert: impl Fn(M) -> Option<T>) -> Option<Placement<T>> {
        let convert_set = |owners: &Arc<[M]>| {
            let owners = Some(owners).filter(|it| (1..=usize::from(N_MAX)).contains(&it.len()))?;
            owners.iter().map(|&member| convert(member)).collect::<Option<Arc<[T]>>>()
        };
        let old_replicas = match &self.old_replicas {
            Some(old_replicas) => Some(convert_set(old_replicas)?),
            None => None,
        };
        let Self { reads_switched, move_epoch, epoch, .. } = *self;
        Some(Placement {
            replicas: convert_set(&self.replicas)?,
            old_replicas,
            reads_switched,
            move_epoch,
            epoch,
            target: None,
        })
    }
}

/// The placement of each partition, for each replication class.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Packed", try_from = "Packed")]
pub(crate) struct Placements(pub(crate) BTreeMap<ReplicationClass, Vec<Placement>>);

impl Placements {
    pub(crate) fn get(&self, group: ReplicaGroup) -> &Placement {
        static EMPTY: LazyLock<Placement> = LazyLock::new(|| Placement::initial(Vec::new(), 0));
        self.0
            .get(&group.class)
            .and_then(|placements| placements.get(usize::from(group.partition)))
            .unwrap_or_else(|| &EMPTY)
    }

    /// Sets the placements of `class`. Equal replica sets share one allocation, which
    /// improves CPU cache locality for requests.
    pub(crate) fn set(&mut self, class: ReplicationClass, mut placements: Vec<Placement>) {
        let mut interned = BTreeMap::new();
        for Placement { replicas, .. } in &mut placements {
            *replicas = Arc::clone(interned.entry(replicas.clone()).or_insert_with_key(Arc::clone));
        }
        self.0.insert(class, placements);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ReplicaGroup, &Placement)> {
        self.0.iter().flat_map(|(&class, all)| {
            (0..=u16::MAX).map(move |partition| ReplicaGroup { partition, class }).zip(all)
        })
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (ReplicaGroup, &mut Placement)> {
        self.0.iter_mut().flat_map(|(&class, all)| {
            (0..=u16::MAX).map(move |partition| ReplicaGroup { partition, class }).zip(all)
        })
    }

    /// Returns the targets that differ from the replicas, as indexes into the sorted `members`.
    pub(crate) fn pack_targets(&self, members: &[NodeId]) -> Vec<(ReplicaGroup, Vec<usize>)> {
        let pack =
            |target: &[NodeId]| target.iter().filter_map(|id| members.binary_search(id).ok()).collect();
        self.iter().filter_map(|(group, placement)| Some((group, pack(placement.target.as_ref()?)))).collect()
    }

    /// Reverses [`pack_targets`](Self::pack_targets), and ignores invalid targets.
    pub(crate) fn unpack_targets(&mut self, targets: Vec<(ReplicaGroup, Vec<usize>)>, members: &[NodeId]) {
        let targets = BTreeMap::from_iter(targets);
        for (group, placement) in self.iter_mut() {
            let Some(indexes) = targets.get(&group) else { continue };
            let target = Vec::from_iter(indexes.iter().filter_map(|&index| members.get(index).copied()));
            if (1..=usize::from(N_MAX)).contains(&target.len())
                && BTreeSet::from_iter(&target).len() == indexes.len()
            {
                placement.set_target(&target);
            }
        }
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut Placement> {
        self.0.values_mut().flatten()
    }
}

/// The encoded form of `Placements`. A replica is an index into `owners`, which takes one or two bytes
/// instead of eight.
#[derive(Serialize, Deserialize)]
struct Packed {
    owners: Vec<NodeId>,
    tables: Vec<(u8, Vec<Placement<usize>>)>,
}

impl From<Placements> for Packed {
    fn from(placements: Placements) -> Self {
        let owners: BTreeSet<NodeId> =
            placements.iter().flat_map(|(_, placement)| placement.write_replicas()).collect();
        let owners = Vec::from_iter(owners);
        let pack = |placement: &Placement| {
            placement
                .map_members(|id| owners.binary_search(&id).ok())
                .expect("a replica group has 1 to N_MAX replicas, all listed")
        };
        let tables =
            placements.0.iter().map(|(&class, all)| (class, all.iter().map(pack).collect())).collect();
        Self { owners, tables }
    }
}

impl TryFrom<Packed> for Placements {
    type Error = &'static str;

    fn try_from(Packed { owners, tables }: Packed) -> Result<Self, Self::Error> {
        let mut placements = Self::default();
        for (class, all) in tables {
            let is_valid = (1..=N_MAX).contains(&class) && all.len() <= 1 << u16::BITS;
            let all: Option<_> = all.iter().map(|it| it.map_members(|at| owners.get(at).copied())).collect();
            placements.set(class, all.filter(|_| is_valid).ok_or("invalid partition placement")?);
        }
        Ok(placements)
    }
}
