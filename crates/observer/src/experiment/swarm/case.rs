//! The environment of a swarm test's cases: their clients, their pauses and the log of their requests.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use chinwag_client::{Client, Consistency, GetResult, RequestError};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::sync::{Notify, SetOnce};
use tokio::time::{Instant, sleep, timeout};

use super::plan::{START_PERIOD, SwarmPlan, pick};
use super::{RECOVERY_TIMEOUT, SwarmCoverage, SwarmFault, SwarmFeature, SwarmRun, SwarmViolation, features};

/// How long QUIC may take to resume a connection after a fault of the network, because retransmissions back off.
const RETRANSMISSION_DELAY_MAX: Duration = Duration::from_secs(15);

/// The result of a case. An error describes the violated invariant.
pub(super) type CaseResult<T = ()> = Result<T, String>;

/// The state that the cases and the fault injector of one run share.
pub(super) struct SwarmState {
    pub(super) plan: SwarmPlan,
    active_faults: RefCell<BTreeSet<SwarmFault>>,
    /// Notified whenever a fault has just begun.
    pub(super) fault_begun: Notify,
    /// The last change of the faults before which a fault could delay messages.
    delays_ended: Cell<Instant>,
    /// The distance of the correct clocks from the simulation's time, in minutes.
    pub(super) clock_minutes: Cell<i64>,
    /// True from a correction of all clocks until every node has followed the correction.
    pub(super) is_time_in_doubt: Cell<bool>,
    /// The end of the last pause, if a node has been paused.
    pub(super) last_resumption: Cell<Option<Instant>>,
    pub(super) clients: BTreeMap<String, Client>,
    started: Instant,
    recovered: SetOnce<()>,
    operations: Cell<usize>,
    coverage: RefCell<SwarmCoverage>,
    /// The lines of the log, each with the name of its case. Faults have no case.
    log: RefCell<Vec<(Option<String>, String)>>,
}

impl SwarmState {
    pub(super) fn new(plan: SwarmPlan, clients: BTreeMap<String, Client>) -> Self {
        Self {
            plan,
            active_faults: RefCell::default(),
            fault_begun: Notify::new(),
            delays_ended: Cell::new(Instant::now()),
            clock_minutes: Cell::new(0),
            is_time_in_doubt: Cell::new(false),
            last_resumption: Cell::new(None),
            clients,
            started: Instant::now(),
            recovered: SetOnce::new(),
            operations: Cell::new(0),
            coverage: RefCell::default(),
            log: RefCell::default(),
        }
    }

    pub(super) fn set_active_faults(&self, faults: BTreeSet<SwarmFault>) {
        if self.active_faults.replace(faults).into_iter().any(SwarmFault::delays_messages) {
            self.delays_ended.set(Instant::now());
        }
    }

    pub(super) fn count_operation(&self) {
        self.operations.update(|count| count + 1);
    }

    pub(super) fn log(&self, case: Option<&str>, event: &str) {
        let line = format!(
            "\n  {:8.3} s  {}",
            self.started.elapsed().as_secs_f64(),
            event.lines().next().unwrap_or_default()
        );
        self.log.borrow_mut().push((case.map(str::to_owned), line));
    }

    /// Lets the cases make their final checks.
    pub(super) fn announce_recovery(&self) {
        self.log(None, "the cluster has recovered");
        self.recovered.set(()).ok();
    }

    pub(super) fn finish(self, violation: Option<SwarmViolation>) -> SwarmRun {
        let violation = violation.map(|SwarmViolation { case, description }| {
            let relevant = self.log.take().into_iter().filter(|(owner, _)| owner.is_none() || *owner == case);
            let log: String = relevant.map(|(_, line)| line).collect();
            format!(
                "{}: {description}\n  {}{log}",
                case.as_deref().unwrap_or("cluster"),
                self.plan.describe_cluster()
            )
        });
        SwarmRun {
            operations: self.operations.get(),
            virtual_time: self.started.elapsed(),
            coverage: self.coverage.take(),
            violation,
        }
    }
}

/// What a client knows about the effect of a write, from the least to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WriteEffect {
    /// The write has changed nothing.
    Rejected,
    /// The write may take effect at any time, or never.
    Possible,
    /// The write is visible once the cluster has recovered.
    Durable,
    /// The write is visible to every later strict request.
    Visible,
}

/// One use of a feature.
pub(super) struct Case<'a> {
    /// The case's unique name, which it also gives to its key, bucket or credential.
    pub(super) name: String,
    pub(super) plan: &'a SwarmPlan,
    pub(super) rng: StdRng,
    feature: SwarmFeature,
    state: &'a SwarmState,
}

impl<'a> Case<'a> {
    pub(super) fn new(state: &'a SwarmState, feature: SwarmFeature, number: usize, rng: StdRng) -> Self {
        Self { name: format!("{feature}-{number}"), plan: &state.plan, rng, feature, state }
    }

    pub(super) async fn run(mut self) -> Result<(), SwarmViolation> {
        sleep(self.pick(&[Duration::ZERO, self.plan.outage()])).await;
        self.pause(START_PERIOD).await;
        let result = features::run(self.feature, &mut self).await;
        result.map_err(|description| SwarmViolation { case: Some(self.name), description })
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        pick(&mut self.rng, choices)
    }

    /// True if the network may still be holding back a request that was sent at `sent`.
    pub(super) fn may_be_delayed(&self, sent: Instant) -> bool {
        self.state.active_faults.borrow().iter().any(|fault| fault.delays_messages())
            || sent < self.state.delays_ended.get() + RETRANSMISSION_DELAY_MAX
    }

    /// True if some node may not have followed a correction of all clocks.
    pub(super) const fn is_time_in_doubt(&self) -> bool {
        self.state.is_time_in_doubt.get()
    }

    /// Waits for a random time of at most `limit`.
    pub(super) async fn pause(&mut self, limit: Duration) {
        sleep(limit.mul_f64(self.rng.random())).await;
    }

    /// Waits until a fault begins, but at most for `limit`. The next request then meets a fault that no node or client
    /// has noticed yet.
    pub(super) async fn pause_until_fault(&self, limit: Duration) {
        timeout(limit, self.state.fault_begun.notified()).await.ok();
    }

    /// Sends a request with strict quorums to a random node, which may be down.
    pub(super) async fn send<T, E: Display>(
        &mut self,
        description: &str,
        request: impl AsyncFnOnce(Client) -> Result<T, E>,
    ) -> Result<T, E> {
        let node = self.pick(&self.plan.nodes);
        self.send_to(&node, description, request).await
    }

    /// Sends a request with strict quorums to `node`.
    pub(super) async fn send_to<T, E: Display>(
        &self,
        node: &str,
        description: &str,
        request: impl AsyncFnOnce(Client) -> Result<T, E>,
    ) -> Result<T, E> {
        let state = self.state;
        state.count_operation();
        state.coverage.borrow_mut().record(self.feature, &state.active_faults.borrow());
        let result = request(state.clients[node].strict(true)).await;
        let outcome = result.as_ref().map_or_else(ToString::to_string, |_| "ok".to_owned());
        state.log(Some(&self.name), &format!("{description} at {node}: {outcome}"));
        result
    }

    /// Sends a write to `bucket` through a random node, at a random consistency level.
    pub(super) async fn write<T>(
        &mut self,
        bucket: &str,
        description: &str,
        request: impl AsyncFnOnce(Client) -> Result<T, RequestError>,
    ) -> WriteEffect {
        let is_strict = self.rng.random();
        let level = if is_strict {
            Consistency::Quorum
        } else {
            self.pick(&[Consistency::One, Consistency::One, Consistency::Quorum, Consistency::LocalQuorum])
        };
        let description =
            format!("{description} in {bucket} ({} {level})", if is_strict { "strict" } else { "sloppy" });
        let write =
            async |client: Client| request(client.bucket(bucket).strict(is_strict).consistency(level)).await;
        match self.send(&description, write).await {
            Ok(_) if is_strict && self.plan.has_overlapping_quorums() => WriteEffect::Visible,
            Ok(_) if is_strict || !self.plan.can_lose_a_replica() => WriteEffect::Durable,
            Err(error) if error.nothing_changed() => WriteEffect::Rejected,
            Ok(_) | Err(_) => WriteEffect::Possible,
        }
    }

    /// Reads the case's key with a strict quorum through a random node.
    pub(super) async fn get(&mut self, bucket: &str) -> Result<GetResult, RequestError> {
        let key = self.name.clone();
        self.send("strict get", async |client| client.bucket(bucket).get(key).await).await
    }

    /// Reads the case's key from all replicas, once the cluster has recovered.
    pub(super) async fn final_value(&mut self, bucket: &str) -> CaseResult<GetResult> {
        let key = self.name.clone();
        self.finally("final get", async |client| client.bucket(bucket).get(key.clone()).await).await
    }

    /// Waits until the cluster has recovered from all faults, and then repeats a request at level `all` until it
    /// succeeds.
    pub(super) async fn finally<T, E: Display>(
        &mut self,
        description: &str,
        mut request: impl AsyncFnMut(Client) -> Result<T, E>,
    ) -> CaseResult<T> {
        self.state.recovered.wait().await;
        let members = self.plan.lasting_members();
        let node = self.pick(&members);
        let mut pause = Duration::from_secs(1);
        loop {
            match self
                .send_to(node, description, async |client| {
                    request(client.consistency(Consistency::All)).await
                })
                .await
            {
                Ok(response) => return Ok(response),
                Err(error) if pause > RECOVERY_TIMEOUT => {
                    return Err(format!(
                        "the request `{description}` keeps failing without any fault: {error}"
                    ));
                }
                Err(_) => sleep(pause).await,
            }
            pause *= 2;
        }
    }
}

/// Fails with `violation` unless `condition` holds.
pub(super) fn check(condition: bool, violation: &str) -> CaseResult {
    if condition { Ok(()) } else { Err(violation.to_owned()) }
}
