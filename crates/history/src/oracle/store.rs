//! A simulated store with three replicas that synchronize at random, and sessions that issue random
//! operations. The simulation records what each replica had seen when it responded. Clients cannot know this,
//! and it is the ground truth for testing the checker.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::CheckMetric;
use crate::history::{
    ConsistencyLevel, History, Operation, OperationKind, OperationOutcome, RecordedContext, RecordedDot,
    RecordedVersion,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

const REPLICAS: usize = 3;
const SESSIONS: u32 = 5;
const KEYS: [&str; 2] = ["a", "b"];

/// One replica's state of one key.
#[derive(Debug, Clone, Default)]
struct ModelKeyState {
    siblings: BTreeSet<RecordedVersion>,
    context: BTreeSet<RecordedDot>,
}

impl ModelKeyState {
    fn put(&mut self, context: &BTreeSet<RecordedDot>, version: RecordedVersion) {
        self.siblings.retain(|sibling| !context.contains(&sibling.dot));
        self.context.extend(context);
        self.context.insert(version.dot);
        self.siblings.insert(version);
    }

    fn merge(&mut self, other: &Self) {
        let survives = |sibling: &RecordedVersion, there: &Self| {
            there.siblings.contains(sibling) || !there.context.contains(&sibling.dot)
        };
        let incoming: Vec<RecordedVersion> =
            other.siblings.iter().filter(|s| survives(s, self)).cloned().collect();
        self.siblings.retain(|sibling| survives(sibling, other));
        self.siblings.extend(incoming);
        self.context.extend(&other.context);
    }
}

/// The history and the ground truth of one simulation.
#[derive(Debug)]
pub(crate) struct SimulatedRun {
    pub(crate) history: History,
    /// For each answered operation, the dots that its replica had seen: those returned and those superseded.
    pub(crate) seen: BTreeMap<u64, BTreeSet<RecordedDot>>,
    /// The dot assigned to each write.
    pub(crate) dots: BTreeMap<u64, RecordedDot>,
    /// The causal context of each write that took effect, whether or not it was acknowledged.
    pub(crate) writers: BTreeMap<u64, BTreeSet<RecordedDot>>,
    /// The injected anomalies: the id of each lost write or corrupted read, mapped to the id of the operation
    /// that the anomaly concerns.
    pub(crate) injected: BTreeMap<u64, u64>,
}

/// The parameters of a simulation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SimulatedRunConfig {
    pub(crate) seed: u64,
    pub(crate) steps: usize,
    /// Whether responses include causal contexts.
    pub(crate) with_contexts: bool,
    /// The anomaly to inject occasionally. Only lost updates, unwritten values, false concurrency and false
    /// dominance can be injected.
    pub(crate) inject: Option<CheckMetric>,
    /// Whether the simulation ends by synchronizing all replicas and reading every key again.
    pub(crate) converge: bool,
}

struct SimulatedStore {
    rng: StdRng,
    config: SimulatedRunConfig,
    now_ns: u64,
    replicas: Vec<BTreeMap<&'static str, ModelKeyState>>,
    seqs: [u64; REPLICAS],
    operations: Vec<Operation>,
    /// The operations in flight, each with its response's context once the store has executed it.
    in_flight: Vec<(usize, Option<BTreeSet<RecordedDot>>)>,
    /// The context of each response, by operation id.
    contexts: BTreeMap<u64, BTreeSet<RecordedDot>>,
    dots: BTreeMap<u64, RecordedDot>,
    writers: BTreeMap<u64, BTreeSet<RecordedDot>>,
    injected: BTreeMap<u64, u64>,
}

/// Runs one simulation.
pub(crate) fn run(config: SimulatedRunConfig) -> SimulatedRun {
    let mut store = SimulatedStore {
        rng: StdRng::seed_from_u64(config.seed),
        config,
        now_ns: 0,
        replicas: vec![BTreeMap::new(); REPLICAS],
        seqs: [0; REPLICAS],
        operations: Vec::new(),
        in_flight: Vec::new(),
        contexts: BTreeMap::new(),
        dots: BTreeMap::new(),
        writers: BTreeMap::new(),
        injected: BTreeMap::new(),
    };
    for _ in 0..config.steps {
        store.now_ns += store.rng.random_range(0..3);
        match store.rng.random_range(0..10) {
            0..4 => store.send(),
            4..6 => store.sync_random_pair(),
            _ => store.advance(),
        }
    }
    if config.converge {
        store.converge();
    }
    let history = History { operations: store.operations, ..History::default() };
    SimulatedRun {
        history,
        seen: store.contexts,
        dots: store.dots,
        writers: store.writers,
        injected: store.injected,
    }
}

impl SimulatedStore {
    fn send(&mut self) {
        let session = self.rng.random_range(0..SESSIONS);
        if self.in_flight.iter().any(|&(at, _)| self.operations[at].session == session) {
            return;
        }
        let key = KEYS[self.rng.random_range(0..KEYS.len())];
        let kinds = [
            OperationKind::Get,
            OperationKind::Get,
            OperationKind::Get,
            OperationKind::Put,
            OperationKind::Put,
            OperationKind::Delete,
        ];
        let kind = kinds[self.rng.random_range(0..kinds.len())];
        self.send_as(session, key, kind);
    }

    fn send_as(&mut self, session: u32, key: &'static str, kind: OperationKind) {
        let id = self.operations.len() as u64;
        let mut operation = Operation::new(id, session, "", kind, ConsistencyLevel::One, key);
        (operation.intended, operation.sent) = (self.now_ns, self.now_ns);
        operation.value = (kind == OperationKind::Put).then(|| format!("v{id}"));
        if kind != OperationKind::Get && self.rng.random_bool(0.7) {
            let of_key: Vec<u64> =
                self.contexts.keys().copied().filter(|&id| self.operation_by_id(id).key == key).collect();
            operation.basis = (!of_key.is_empty()).then(|| of_key[self.rng.random_range(0..of_key.len())]);
        }
        self.in_flight.push((self.operations.len(), None));
        self.operations.push(operation);
    }

    fn operation_by_id(&self, id: u64) -> &Operation {
        let at = usize::try_from(id).expect("ids are places");
        &self.operations[at]
    }

    fn sync_random_pair(&mut self) {
        let from = self.rng.random_range(0..REPLICAS);
        let to = self.rng.random_range(0..REPLICAS);
        let key = KEYS[self.rng.random_range(0..KEYS.len())];
        let state = self.replicas[from].get(key).cloned().unwrap_or_default();
        self.replicas[to].entry(key).or_default().merge(&state);
    }

    /// Advances a random operation in flight: the store executes it, or its client gets the response or times
    /// out.
    fn advance(&mut self) {
        if self.in_flight.is_empty() {
            return;
        }
        let position = self.rng.random_range(0..self.in_flight.len());
        if self.in_flight[position].1.is_none() && self.rng.random_bool(0.8) {
            let context = self.apply(self.in_flight[position].0);
            self.in_flight[position].1 = Some(context);
            return;
        }
        let (at, context) = self.in_flight.swap_remove(position);
        self.complete(at, context);
    }

    fn complete(&mut self, at: usize, context: Option<BTreeSet<RecordedDot>>) {
        self.now_ns += 1;
        let times_out = self.rng.random_bool(0.2);
        let operation = &mut self.operations[at];
        operation.done = Some(self.now_ns);
        match context {
            Some(context) if !(operation.is_write() && times_out) => {
                operation.outcome = OperationOutcome::Ok;
                // A store that returns contexts also returns dots.
                operation.dot =
                    operation.dot.filter(|_| self.config.with_contexts || self.rng.random_bool(0.7));
                self.contexts.insert(operation.id, context);
            }
            // The client learns nothing, although the store may have executed the operation.
            _ => (operation.dot, operation.returned, operation.seen) = (None, Vec::new(), None),
        }
        self.maybe_inject_anomaly(at);
    }

    fn maybe_inject_anomaly(&mut self, at: usize) {
        let Some(inject) = self.config.inject.filter(|_| self.rng.random_bool(0.1)) else { return };
        let operation = &self.operations[at];
        let is_write = operation.is_acknowledged_write();
        let is_read = operation.is_answered_read();
        match inject {
            CheckMetric::LostUpdate if is_write && operation.kind == OperationKind::Put => {
                self.inject_lost_update(at)
            }
            CheckMetric::UnwrittenValue if is_read => {
                let operation = &mut self.operations[at];
                let dot = RecordedDot { actor: 99, seq: operation.id + 1 };
                operation
                    .returned
                    .push(RecordedVersion { value: Some(format!("ghost{}", operation.id)), dot });
                self.injected.insert(operation.id, operation.id);
            }
            CheckMetric::FalseConcurrency if is_read => self.inject_false_concurrency(at),
            CheckMetric::FalseDominance if is_read => self.inject_false_dominance(at),
            _ => {}
        }
    }

    /// Injects false concurrency: adds a put to a read's result that a returned version superseded.
    fn inject_false_concurrency(&mut self, at: usize) {
        let read = &self.operations[at];
        let by_dot = |dot: RecordedDot| self.dots.iter().find(|(_, given)| **given == dot).map(|(&id, _)| id);
        let writers = read.returned.iter().filter_map(|version| by_dot(version.dot));
        let known = writers.filter_map(|id| self.contexts.get(&id).map(|context| (id, context)));
        let dots = &self.dots;
        let old = known.flat_map(|(id, context)| context.iter().filter(move |dot| dots[&id] != **dot));
        let old = old.copied().find(|&dot| read.returned.iter().all(|version| version.dot != dot));
        let Some(put) = old
            .and_then(by_dot)
            .map(|id| self.operation_by_id(id))
            .filter(|op| op.kind == OperationKind::Put)
        else {
            return;
        };
        let id = put.id;
        let version = RecordedVersion { value: put.value.clone(), dot: self.dots[&put.id] };
        self.operations[at].returned.push(version);
        self.injected.insert(at as u64, id);
    }

    /// Injects false dominance: extends a read's context to cover an acknowledged put that its replica had
    /// not seen.
    fn inject_false_dominance(&mut self, at: usize) {
        let read = &self.operations[at];
        let seen = &self.contexts[&read.id];
        let puts =
            self.operations.iter().filter(|op| op.kind == OperationKind::Put && op.is_acknowledged_write());
        let of_key = puts.filter(|put| put.key == read.key);
        let mut unseen = of_key.filter(|put| !seen.contains(&self.dots[&put.id]));
        let Some((put, dot)) = unseen.find_map(|put| Some((put.id, put.dot?))) else { return };
        if let Some(seen) = &mut self.operations[at].seen {
            seen.dots.push(dot);
            self.injected.insert(at as u64, put);
        }
    }

    /// Injects a lost update: removes a write from every replica, unless some replica has already superseded
    /// it.
    fn inject_lost_update(&mut self, at: usize) {
        let id = self.operations[at].id;
        let key = self.operations[at].key.clone();
        let dot = self.dots[&id];
        let states = || self.replicas.iter().filter_map(|keys| keys.get(key.as_str()));
        let is_stored = |state: &ModelKeyState| state.siblings.iter().any(|version| version.dot == dot);
        if states().any(|state| state.context.contains(&dot) && !is_stored(state)) {
            return;
        }
        for state in self.replicas.iter_mut().filter_map(|keys| keys.get_mut(key.as_str())) {
            state.siblings.retain(|version| version.dot != dot);
            state.context.remove(&dot);
        }
        self.injected.insert(id, id);
    }

    /// Executes an operation on a random replica, and returns the context of its response.
    fn apply(&mut self, at: usize) -> BTreeSet<RecordedDot> {
        let replica = self.rng.random_range(0..REPLICAS);
        let operation = &mut self.operations[at];
        let key = KEYS.into_iter().find(|&key| key == operation.key).expect("it was sent for one of them");
        let state = self.replicas[replica].entry(key).or_default();
        if operation.kind == OperationKind::Get {
            operation.returned = state.siblings.iter().cloned().collect();
            let dots = state.context.iter().copied().collect();
            operation.seen = self.config.with_contexts.then_some(RecordedContext { vv: Vec::new(), dots });
            return state.context.clone();
        }
        self.seqs[replica] += 1;
        let dot = RecordedDot { actor: replica as u64, seq: self.seqs[replica] };
        operation.dot = Some(dot);
        let id = operation.id;
        self.dots.insert(id, dot);
        let mut context = operation.basis.map(|basis| self.contexts[&basis].clone()).unwrap_or_default();
        state.put(&context, RecordedVersion { value: operation.value.clone(), dot });
        context.insert(dot);
        self.writers.insert(id, context.clone());
        context
    }

    /// Completes all operations in flight, synchronizes all replicas, and has every session read every key.
    fn converge(&mut self) {
        for (at, context) in std::mem::take(&mut self.in_flight) {
            self.now_ns += 1;
            self.complete(at, context);
        }
        for key in KEYS {
            let mut all = ModelKeyState::default();
            for replica in &self.replicas {
                all.merge(&replica.get(key).cloned().unwrap_or_default());
            }
            for replica in &mut self.replicas {
                replica.insert(key, all.clone());
            }
            for session in 0..SESSIONS {
                self.now_ns += 1;
                self.send_as(session, key, OperationKind::Get);
                let at = self.operations.len() - 1;
                let context = self.apply(at);
                self.in_flight.clear();
                self.complete(at, Some(context));
            }
        }
    }
}
