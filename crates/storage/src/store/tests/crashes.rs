//! Crash tests: a scripted node's disk fails at each of its calls in turn. Afterwards, the writes
//! acknowledged under `fsync` durability are present, nothing else appears, no dot is issued twice, and the
//! store opens every time.

use super::*;
use crate::engine::{FaultyDisk, InjectedFault};
use crate::version::Dot;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The number of random scripts, each of `STEPS` steps. Every call of every script fails once with each kind
/// of fault.
const SCRIPTS: u64 = if cfg!(feature = "long") { 40 } else { 1 };
const STEPS: usize = 40;

const NAMES: [&str; 3] = ["a", "b", "c"];
const TARGETS: RangeInclusive<u64> = 1..=2;

/// One operation of a script.
#[derive(Debug, Clone)]
enum ScriptStep {
    Put { key: &'static str, seen: bool, delete: bool },
    Merge { key: &'static str, actor: u64, seq: u64 },
    StoreHint { target: u64, key: &'static str, seq: u64 },
    DeleteHint { target: u64, key: &'static str },
    MergeClock { actor: u64, seq: u64 },
    PutMetadata,
    Sync,
    Restart,
    Kill,
}

fn script(seed: u64) -> Vec<ScriptStep> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut step = |_| {
        let key = NAMES[rng.random_range(0..NAMES.len())];
        let target = rng.random_range(TARGETS);
        let actor = rng.random_range(100..102);
        let seq = rng.random_range(1..5);
        match rng.random_range(0..20) {
            0..=5 => ScriptStep::Put { key, seen: rng.random(), delete: rng.random_bool(0.2) },
            6..=8 => ScriptStep::Merge { key, actor, seq },
            9..=10 => ScriptStep::StoreHint { target, key, seq },
            11..=12 => ScriptStep::DeleteHint { target, key },
            13 => ScriptStep::MergeClock { actor: 200, seq },
            14 => ScriptStep::PutMetadata,
            15..=17 => ScriptStep::Sync,
            18 => ScriptStep::Restart,
            _ => ScriptStep::Kill,
        }
    };
    (0..STEPS).map(&mut step).collect()
}

/// The result of a step. `Err` means that the disk failed, and that the step may be retried.
type StepResult = Result<(), String>;

struct ScriptedNode {
    disk: FaultyDisk,
    store: Option<Store>,
    /// Every dot that was issued, by any actor at any step. No dot may be issued twice.
    issued_dots: BTreeSet<Dot>,
    /// The states as they were sent to other replicas, before they were durable on this node.
    sent: BTreeMap<&'static str, Arc<KeyState>>,
}

impl ScriptedNode {
    fn new() -> Self {
        Self { disk: FaultyDisk::default(), store: None, issued_dots: BTreeSet::new(), sent: BTreeMap::new() }
    }

    fn open(&mut self) -> StepResult {
        self.store = None;
        let store = Store::open(self.disk.engine(), &StoreOptions { cache_bytes: 0, ..options() });
        let store = self.store.insert(store.map_err(|error| error.to_string())?);
        store.rebuild_dirty_leaves(usize::MAX).map(drop).map_err(|error| error.to_string())
    }

    fn store(&self) -> &Store {
        self.store.as_ref().expect("a step comes after the opening")
    }

    fn run_step(&mut self, index: usize, step: &ScriptStep) -> StepResult {
        let failed = |error: &dyn std::error::Error| error.to_string();
        match *step {
            ScriptStep::Put { key: name, seen, delete } => {
                let current =
                    self.store().get(&key(name)).map_err(|error| failed(&error))?.unwrap_or_default();
                let seen = if seen || delete { current.context().clone() } else { DotSet::EMPTY };
                let content =
                    if delete { Content::Tombstone } else { Content::Value(index.to_string().into()) };
                let written =
                    self.store().put(&key(name), &seen, content, NOW_MS).map_err(|error| failed(&error))?;
                assert!(self.issued_dots.insert(written.dot), "{:?} was given before", written.dot);
                self.sent.insert(name, written.state);
            }
            ScriptStep::Merge { key: name, actor, seq } => {
                let state = foreign_state(actor, seq, "from elsewhere");
                drop(self.store().merge(&key(name), &state).map_err(|error| failed(&error))?);
            }
            ScriptStep::StoreHint { target, key: name, seq } => {
                let state = foreign_state(300 + target, seq, "parked");
                drop(
                    self.store()
                        .store_hint(target, &key(name), &state, 10)
                        .map_err(|error| failed(&error))?,
                );
            }
            ScriptStep::DeleteHint { target, key: name } => {
                let hint = self.store().get_hint(target, &key(name)).map_err(|error| failed(&error))?;
                if let Some(hint) = hint {
                    drop(
                        self.store()
                            .delete_hints(target, &[(key(name), hint)])
                            .map_err(|error| failed(&error))?,
                    );
                }
            }
            ScriptStep::MergeClock { actor, seq } => {
                let clock: DotSet = [Dot::new(Actor(actor), seq)].into_iter().collect();
                self.store().admit().map_err(|error| failed(&error))?;
                drop(self.store().lock().merge_clock(group(3), &clock, Cutoff::NONE));
            }
            ScriptStep::PutMetadata => {
                let metadata = index.to_string();
                drop(self.store().put_metadata("note", metadata.as_bytes()).map_err(|error| failed(&error))?);
            }
            ScriptStep::Sync => return if self.disk.sync() { Ok(()) } else { Err("no sync".to_owned()) },
            ScriptStep::Restart => {
                self.store().close().map_err(|error| failed(&error))?;
                return self.open();
            }
            ScriptStep::Kill => return self.open(),
        }
        Ok(())
    }
}

/// Everything that a store reports as stored.
#[derive(Debug, Clone, PartialEq)]
struct StoreDump {
    states: Vec<(StoreKey, Arc<KeyState>)>,
    hints: Vec<(StoreKey, Arc<KeyState>)>,
    clocks: Vec<DotSet>,
    metadata: Option<Bytes>,
}

fn dump(store: &Store) -> StoreDump {
    let hints = TARGETS.flat_map(|target| store.hints(target, None, 99).unwrap().states).collect();
    StoreDump {
        states: store.scan(None, 99).unwrap().states,
        hints,
        clocks: (0..4).map(|partition| store.clock(group(partition))).collect(),
        metadata: store.metadata("note").unwrap(),
    }
}

/// Runs a script without faults. Returns the store's contents before the first step and after each one, and
/// the number of engine calls.
fn run_without_faults(script: &[ScriptStep]) -> (Vec<StoreDump>, u64) {
    let dump_node = |node: &ScriptedNode| node.disk.uncounted(|| dump(node.store()));
    let mut node = ScriptedNode::new();
    node.open().unwrap();
    let mut all = vec![dump_node(&node)];
    for (index, step) in script.iter().enumerate() {
        node.run_step(index, step).unwrap();
        all.push(dump_node(&node));
    }
    (all, node.disk.calls())
}

#[test]
fn power_loss_at_any_call_loses_no_acknowledged_write() {
    for seed in 0..SCRIPTS {
        let script = script(seed);
        let (expected, calls) = run_without_faults(&script);
        for fault in [InjectedFault::PowerLoss, InjectedFault::Error] {
            for call in 1..=calls {
                let mut node = ScriptedNode::new();
                node.disk.fail_at(call, fault);
                let (durable, submitted) = run_until_failure(&mut node, &script);
                let label = format!("script {seed}, {fault:?} at call {call}, step {submitted}");
                for kept in 0..=node.disk.unsynced_batches() {
                    let label = format!("{label}, {kept} of {} batches left", node.disk.unsynced_batches());
                    let disk = node.disk.after_power_loss(kept);
                    let store = Store::open(disk.engine(), &options());
                    let store = store.unwrap_or_else(|error| panic!("{label}: {error}"));
                    rebuild_all_leaves(&store);
                    let found = dump(&store);
                    let allowed = &expected[durable..=submitted.min(script.len())];
                    assert!(
                        allowed.contains(&found),
                        "{label}: not as after steps {durable} to {submitted}: {found:?}"
                    );
                    assert_eq!(store.mismatched_groups().unwrap(), [], "{label}");
                    check_store_continues(&node, &store, &label);
                }
            }
        }
    }
}

/// Runs the script until the disk fails. Returns the least and the most steps that can be durable. A step
/// whose read fails is retried once.
fn run_until_failure(node: &mut ScriptedNode, script: &[ScriptStep]) -> (usize, usize) {
    if node.open().is_err() {
        return (0, 0);
    }
    let mut durable = 0;
    for (index, step) in script.iter().enumerate() {
        let done = node.run_step(index, step).or_else(|_| match step {
            // A process exits on a failure during startup or shutdown, so these steps are not retried.
            ScriptStep::Restart | ScriptStep::Kill => Err(String::new()),
            _ => node.run_step(index, step),
        });
        // A failed commit is reported to its future and to the next call, so the step itself may succeed.
        if done.is_err() || node.disk.is_terminated() {
            return (durable, index + 1);
        }
        if node.disk.unsynced_batches() == 0 {
            durable = index + 1;
        }
    }
    (durable, script.len())
}

/// Checks that the reopened store issues only new dots, and accepts the versions that it had sent to other
/// replicas and then lost.
fn check_store_continues(node: &ScriptedNode, store: &Store, label: &str) {
    for name in NAMES {
        let written = put(store, &key(name), None, "after");
        assert!(!node.issued_dots.contains(&written.dot), "{label}: {:?} was given before", written.dot);
        let Some(sent) = node.sent.get(name) else { continue };
        let merged = store.merge(&key(name), sent).unwrap().state;
        assert!(contents(&merged).contains(&value("after")), "{label}: {merged:?}");
        let lost = |sibling: &&StoredSibling| !merged.context().contains(sibling.dot);
        assert_eq!(sent.siblings().iter().find(lost), None, "{label}");
        let mut joined = sent.clone();
        Arc::make_mut(&mut joined).merge(&merged);
        assert_eq!(*joined, *merged, "{label}: a merge takes all in");
    }
}
