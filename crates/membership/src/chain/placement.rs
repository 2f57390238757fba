//! Who owns one partition, whom its reads and writes need, and the three steps of its move.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};

use super::{Epoch, Phase, Rule};
use crate::{N_MAX, NodeId};

/// The keys of one partition in all buckets with the same N: what has one set of owners.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Slot {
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
    prev: Option<Arc<[M]>>,
    is_turned: bool,
    named: Epoch,
    changed: Epoch,
}

/// So many of these owners must answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quorum {
    /// In preference order.
    pub owners: Arc<[NodeId]>,
    /// May be more than there are: then the request cannot be served.
    pub needed: usize,
}

impl Placement {
    /// The first owners of a slot that holds nothing yet.
    pub(super) fn first(replicas: Vec<NodeId>, epoch: Epoch) -> Self {
        Self { replicas: replicas.into(), prev: None, is_turned: false, named: 0, changed: epoch }
    }

    /// Who owns it once nothing moves, in preference order.
    pub fn replicas(&self) -> &[NodeId] {
        &self.replicas
    }

    /// Who owned it before the move that is under way; nobody at rest.
    pub fn prev(&self) -> &[NodeId] {
        self.prev.as_deref().unwrap_or_default()
    }

    /// Whom reads ask: those that hold all of it.
    pub fn readers(&self) -> &Arc<[NodeId]> {
        self.prev.as_ref().filter(|_| !self.is_turned).unwrap_or(&self.replicas)
    }

    /// Whom writes go to: former and new owners, each once, readers first.
    pub fn owners(&self) -> impl Iterator<Item = NodeId> {
        let readers = self.readers();
        let others = self.replicas.iter().chain(self.prev()).filter(|it| !readers.contains(it));
        readers.iter().chain(others).copied()
    }

    /// Whether it is a former or a new owner.
    pub fn has(&self, member: NodeId) -> bool {
        self.replicas.contains(&member) || self.prev().contains(&member)
    }

    /// What a read of `r` replicas needs.
    pub fn read_quorum(&self, r: usize) -> Quorum {
        self.quorum(if Rule::ReadOld.is_off() { &self.replicas } else { self.readers() }, r)
    }

    /// What a write to `w` replicas needs: of the new owners, and of the former ones.
    pub fn write_quorums(&self, w: usize) -> [Option<Quorum>; 2] {
        let new = Some(&self.replicas).filter(|_| self.prev.is_none() || !Rule::AckNew.is_off());
        let old = self.prev.as_ref().filter(|_| !Rule::AckOld.is_off());
        [new, old].map(|owners| Some(self.quorum(owners?, w)))
    }

    /// While a cluster grows to N members, all former owners do for more of them than there are.
    fn quorum(&self, owners: &Arc<[NodeId]>, level: usize) -> Quorum {
        let needed = if level <= self.replicas.len() { level.min(owners.len()) } else { level };
        Quorum { owners: owners.clone(), needed }
    }

    /// The epoch that chose the replicas; 0 for the first ones, which had nothing to copy.
    pub fn named(&self) -> Epoch {
        self.named
    }

    /// The epoch that last changed anything of it.
    pub fn changed(&self) -> Epoch {
        self.changed
    }

    /// How far its move is.
    pub fn phase(&self) -> Phase {
        match (&self.prev, self.is_turned) {
            (None, _) => Phase::Resting,
            (Some(_), false) => Phase::Filling,
            (Some(_), true) => Phase::Turned,
        }
    }

    /// Begins a move, gives one another goal, or calls it off.
    pub(super) fn aim(&mut self, replicas: Vec<NodeId>, epoch: Epoch) {
        let is_goal = |owners: &[NodeId]| {
            owners.len() == replicas.len() && owners.iter().all(|it| replicas.contains(it))
        };
        if is_goal(&self.replicas) {
            return;
        }
        let from = if Rule::KeepPrev.is_off() { &self.replicas } else { self.readers() }.clone();
        let (replicas, prev) = if is_goal(&from) { (from, None) } else { (replicas.into(), Some(from)) };
        *self = Self { replicas, prev, is_turned: false, named: epoch, changed: epoch };
    }

    /// Takes a move one step on: reads turn, or it ends. If all new owners are gone it ends where it began: registers are copied
    /// after the turn, so the former owners may have the last copies.
    pub(super) fn advance(&mut self, epoch: Epoch, is_present: impl Fn(NodeId) -> bool) {
        match self.phase() {
            Phase::Resting => return,
            Phase::Filling => self.is_turned = true,
            Phase::Turned => {
                if let Some(prev) =
                    self.prev.take().filter(|_| !self.replicas.iter().copied().any(is_present))
                {
                    self.replicas = prev;
                }
                self.is_turned = false;
            }
        }
        self.touch(epoch);
    }

    /// Has those refused that have not heard of this epoch.
    pub(super) fn touch(&mut self, epoch: Epoch) {
        self.changed = epoch;
    }
}

impl<M: Copy> Placement<M> {
    /// The same with other handles for its members; `None` if one has none, or if a set of owners cannot be.
    fn renamed<T>(&self, rename: impl Fn(M) -> Option<T>) -> Option<Placement<T>> {
        let set = |owners: &Arc<[M]>| {
            let owners = Some(owners).filter(|it| (1..=usize::from(N_MAX)).contains(&it.len()))?;
            owners.iter().map(|&it| rename(it)).collect::<Option<Arc<[T]>>>()
        };
        let prev = match &self.prev {
            Some(prev) => Some(set(prev)?),
            None => None,
        };
        let Self { is_turned, named, changed, .. } = *self;
        Some(Placement { replicas: set(&self.replicas)?, prev, is_turned, named, changed })
    }
}

/// For each N that a bucket has, the placement of each partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Packed", try_from = "Packed")]
pub(super) struct Placements(pub(super) BTreeMap<u8, Vec<Placement>>);

impl Placements {
    pub(super) fn get(&self, slot: Slot) -> &Placement {
        static NOBODY: LazyLock<Placement> = LazyLock::new(|| Placement::first(Vec::new(), 0));
        self.0.get(&slot.n).and_then(|it| it.get(usize::from(slot.partition))).unwrap_or_else(|| &NOBODY)
    }

    /// Sets those of one N. Equal owners are kept once, so that a request finds them in the processor's cache.
    pub(super) fn set(&mut self, n: u8, mut placements: Vec<Placement>) {
        let mut known = BTreeMap::new();
        for Placement { replicas, .. } in &mut placements {
            *replicas = Arc::clone(known.entry(replicas.clone()).or_insert_with_key(Arc::clone));
        }
        self.0.insert(n, placements);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Slot, &Placement)> {
        self.0
            .iter()
            .flat_map(|(&n, all)| (0..=u16::MAX).map(move |partition| Slot { partition, n }).zip(all))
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
        let owners: BTreeSet<NodeId> = placements.iter().flat_map(|(_, it)| it.owners()).collect();
        let owners = Vec::from_iter(owners);
        let pack = |it: &Placement| {
            it.renamed(|id| owners.binary_search(&id).ok()).expect("a slot has 1 to 7 owners, all listed")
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
            let is_sound = (1..=N_MAX).contains(&n) && all.len() <= 1 << u16::BITS;
            let all: Option<_> = all.iter().map(|it| it.renamed(|at| owners.get(at).copied())).collect();
            placements.set(n, all.filter(|_| is_sound).ok_or("these cannot be the owners of partitions")?);
        }
        Ok(placements)
    }
}
