//! Who owns one partition, whom its reads and writes need, and the three steps of its move.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};

use super::{Epoch, MovePhase, TopologyRule};
use crate::{N_MAX, NodeId};

/// The keys of one partition in all buckets with the same N: what has one set of owners.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicaGroup {
    /// The partition's number.
    pub partition: u16,
    /// How many owners it is to have.
    pub n: u8,
}

/// The owners of a slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement<M = NodeId> {
    replicas: Arc<[M]>,
    /// The former owners, while it moves.
    old_replicas: Option<Arc<[M]>>,
    reads_switched: bool,
    move_epoch: Epoch,
    epoch: Epoch,
}

/// So many of these owners must answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumRequirement {
    /// In preference order.
    pub replicas: Arc<[NodeId]>,
    /// May be more than there are: then the request cannot be served.
    pub needed: usize,
}

impl Placement {
    /// The first owners of a slot that holds nothing yet.
    pub(super) fn initial(replicas: Vec<NodeId>, epoch: Epoch) -> Self {
        Self { replicas: replicas.into(), old_replicas: None, reads_switched: false, move_epoch: 0, epoch }
    }

    /// Who owns it once nothing moves, in preference order.
    pub fn replicas(&self) -> &[NodeId] {
        &self.replicas
    }

    /// Who owned it before the move that is under way; nobody at rest.
    pub fn old_replicas(&self) -> &[NodeId] {
        self.old_replicas.as_deref().unwrap_or_default()
    }

    /// Whom reads ask: those that hold all of it.
    pub fn read_replicas(&self) -> &Arc<[NodeId]> {
        self.old_replicas.as_ref().filter(|_| !self.reads_switched).unwrap_or(&self.replicas)
    }

    /// Whom writes go to: former and new owners, each once, readers first.
    pub fn write_replicas(&self) -> impl Iterator<Item = NodeId> {
        let read_replicas = self.read_replicas();
        let others = self.replicas.iter().chain(self.old_replicas()).filter(|id| !read_replicas.contains(id));
        read_replicas.iter().chain(others).copied()
    }

    /// Whether it is a former or a new owner.
    pub fn contains(&self, member: NodeId) -> bool {
        self.replicas.contains(&member) || self.old_replicas().contains(&member)
    }

    /// What a read of `r` replicas needs.
    pub fn read_quorum(&self, r: usize) -> QuorumRequirement {
        self.quorum(
            if TopologyRule::ReadOld.is_disabled() { &self.replicas } else { self.read_replicas() },
            r,
        )
    }

    /// What a write to `w` replicas needs: of the new owners, and of the former ones.
    pub fn write_quorums(&self, w: usize) -> [Option<QuorumRequirement>; 2] {
        let new = Some(&self.replicas)
            .filter(|_| self.old_replicas.is_none() || !TopologyRule::AckNew.is_disabled());
        let old = self.old_replicas.as_ref().filter(|_| !TopologyRule::AckOld.is_disabled());
        [new, old].map(|replicas| Some(self.quorum(replicas?, w)))
    }

    /// While a cluster grows to N members, all former owners do for more of them than there are.
    fn quorum(&self, replicas: &Arc<[NodeId]>, level: usize) -> QuorumRequirement {
        let needed = if level <= self.replicas.len() { level.min(replicas.len()) } else { level };
        QuorumRequirement { replicas: replicas.clone(), needed }
    }

    /// The epoch that chose the replicas; 0 for the first ones, which had nothing to copy.
    pub fn move_epoch(&self) -> Epoch {
        self.move_epoch
    }

    /// The epoch that last changed anything of it.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// How far its move is.
    pub fn phase(&self) -> MovePhase {
        match (&self.old_replicas, self.reads_switched) {
            (None, _) => MovePhase::Stable,
            (Some(_), false) => MovePhase::Streaming,
            (Some(_), true) => MovePhase::ReadsSwitched,
        }
    }

    /// Begins a move, gives one another goal, or calls it off.
    pub(super) fn start_move(&mut self, replicas: Vec<NodeId>, epoch: Epoch) {
        let is_target = |owners: &[NodeId]| {
            owners.len() == replicas.len() && owners.iter().all(|id| replicas.contains(id))
        };
        if is_target(&self.replicas) {
            return;
        }
        let from =
            if TopologyRule::KeepOldReplicas.is_disabled() { &self.replicas } else { self.read_replicas() }
                .clone();
        let (replicas, old_replicas) =
            if is_target(&from) { (from, None) } else { (replicas.into(), Some(from)) };
        *self = Self { replicas, old_replicas, reads_switched: false, move_epoch: epoch, epoch };
    }

    /// Takes a move one step on: reads turn, or it ends. If all new owners are gone it ends where it began: registers are copied
    /// after the turn, so the former owners may have the last copies.
    pub(super) fn advance(&mut self, epoch: Epoch, is_current_member: impl Fn(NodeId) -> bool) {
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

    /// Has those refused that have not heard of this epoch.
    pub(super) fn bump_epoch(&mut self, epoch: Epoch) {
        self.epoch = epoch;
    }
}

impl<M: Copy> Placement<M> {
    /// The same with other handles for its members; `None` if one has none, or if a set of owners cannot be.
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
        })
    }
}

/// For each N that a bucket has, the placement of each partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Packed", try_from = "Packed")]
pub(super) struct Placements(pub(super) BTreeMap<u8, Vec<Placement>>);

impl Placements {
    pub(super) fn get(&self, group: ReplicaGroup) -> &Placement {
        static EMPTY: LazyLock<Placement> = LazyLock::new(|| Placement::initial(Vec::new(), 0));
        self.0
            .get(&group.n)
            .and_then(|placements| placements.get(usize::from(group.partition)))
            .unwrap_or_else(|| &EMPTY)
    }

    /// Sets those of one N. Equal owners are kept once, so that a request finds them in the processor's cache.
    pub(super) fn set(&mut self, n: u8, mut placements: Vec<Placement>) {
        let mut interned = BTreeMap::new();
        for Placement { replicas, .. } in &mut placements {
            *replicas = Arc::clone(interned.entry(replicas.clone()).or_insert_with_key(Arc::clone));
        }
        self.0.insert(n, placements);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ReplicaGroup, &Placement)> {
        self.0
            .iter()
            .flat_map(|(&n, all)| (0..=u16::MAX).map(move |partition| ReplicaGroup { partition, n }).zip(all))
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Placement> {
        self.0.values_mut().flatten()
    }
}

/// On the wire an owner is its place in a list: a byte or two instead of eight.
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
                .expect("a slot has 1 to 7 owners, all listed")
        };
        let tables = placements.0.iter().map(|(&n, all)| (n, all.iter().map(pack).collect())).collect();
        Self { owners, tables }
    }
}

impl TryFrom<Packed> for Placements {
    type Error = &'static str;

    fn try_from(Packed { owners, tables }: Packed) -> Result<Self, Self::Error> {
        let mut placements = Self::default();
        for (n, all) in tables {
            let is_valid = (1..=N_MAX).contains(&n) && all.len() <= 1 << u16::BITS;
            let all: Option<_> = all.iter().map(|it| it.map_members(|at| owners.get(at).copied())).collect();
            placements.set(n, all.filter(|_| is_valid).ok_or("these cannot be the owners of partitions")?);
        }
        Ok(placements)
    }
}
