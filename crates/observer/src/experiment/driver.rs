//! The workload driver: makes sessions send the planned operations at their planned times. In an open loop,
//! no operation waits for the response to another, so a slow cluster does not reduce the offered load. Only the
//! probes of one key take turns. Operations that could not be sent on time are counted by cause.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chinwag_fuzz_net::PreciseTimer;
use chinwag_history::check::SESSIONS_MAX;
use chinwag_history::history::{ConsistencyLevel, OperationKind};
use chinwag_history::pacing::PacingStats;
use parking_lot::Mutex;
use tokio::sync::Mutex as AsyncMutex;
use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until};

use super::recorder::Recorder;
use super::routing::{ClientNetwork, SessionPlacement};
use super::session::{ClientSession, ContextsByKey};
use super::session_pool::{LOADERS, PooledSession, SessionPool};
use super::store_client::{NodeClient, SessionHandle, StoreClients};
use crate::workload::{
    ArrivalProcess, ContextSource, PlannedKey, PlannedOperation, ProbeRead, RecordSet, SessionRouting,
    WorkloadError, WorkloadPlan,
};

/// Nodes whose round-trip times differ by less than this factor count as equally near.
const NEAREST_TOLERANCE: f64 = 1.25;
/// The maximum number of unfinished operations in an open loop, which bounds the driver's memory. An operation
/// that is due at this limit is not sent.
const IN_FLIGHT_MAX: usize = 50_000;
/// A forwarded write takes two round trips, each of up to a second.
const UNMEASURED_TIMEOUT_MIN: Duration = Duration::from_secs(3);
/// The number of pings per node; the shortest is taken as the round-trip time.
const PING_COUNT: usize = 5;

/// The timing and outputs of the workload driver.
#[derive(Debug, Clone)]
pub(super) struct DriverConfig {
    pub(super) network: Arc<ClientNetwork>,
    /// The history's time zero.
    pub(super) zero: Instant,
    /// The plan's time zero, which is not before the history's.
    pub(super) start: Instant,
    /// Operations planned later than this are not sent.
    pub(super) duration: Duration,
    /// Writes planned later than this are not sent, so that the rest of the run shows how the cluster
    /// recovers.
    pub(super) writes_until: Duration,
    /// The clients' request timeout.
    pub(super) timeout: Duration,
    /// Ends the waits for planned times.
    pub(super) timer: PreciseTimer,
    /// Counts finished operations, for the progress display.
    pub(super) finished: Arc<AtomicU64>,
    /// Receives operations as they finish. Operation i of the plan has the id 2i + 1, and the read that
    /// precedes a read-modify-write has the id 2i. The put of probe i has the id 2i, and its get 2i + 1. The
    /// puts of a preload count as the plan's first operations. In a closed loop of n sessions, the i-th
    /// operation of session s is operation i * n + s.
    pub(super) recorder: Recorder,
}

impl DriverConfig {
    /// Returns the timeout of the preload and of the final reads, which a short request timeout must not fail.
    pub(super) fn unmeasured_timeout(&self) -> Duration {
        self.timeout.max(UNMEASURED_TIMEOUT_MIN)
    }
}

/// The records that were written before the workload began.
#[derive(Debug)]
pub(super) struct PreloadedRecords {
    /// The number of plan operations that the preload used.
    records: u64,
    contexts: Arc<ContextsByKey>,
}

/// Returns the nodes that sessions may connect to: only the nearest if `at` asks for that, and otherwise all.
pub async fn session_clients(nodes: &StoreClients, at: SessionRouting) -> Vec<NodeClient> {
    let clients =
        nodes.iter().map(|(node, client)| NodeClient { node: node.clone(), client: client.clone() });
    let clients: Vec<NodeClient> = clients.collect();
    if at != SessionRouting::Nearest {
        return clients;
    }
    let mut round_trips = Vec::new();
    for node_client in &clients {
        let mut shortest = Duration::MAX;
        for _ in 0..PING_COUNT {
            let sent_at = Instant::now();
            if node_client.client.ping().await {
                shortest = shortest.min(sent_at.elapsed());
            }
        }
        round_trips.push(shortest);
    }
    clients
        .into_iter()
        .zip(are_near(&round_trips))
        .filter_map(|(node_client, near)| near.then_some(node_client))
        .collect()
}

/// Returns, for each round-trip time, whether it is about as short as the shortest.
fn are_near(round_trips: &[Duration]) -> Vec<bool> {
    let shortest = round_trips.iter().min().copied().unwrap_or_default();
    round_trips
        .iter()
        .map(|round_trip| round_trip.as_secs_f64() <= shortest.as_secs_f64() * NEAREST_TOLERANCE)
        .collect()
}

/// Writes the plan's initial records at the clients' preload level. Does nothing if the plan has no preload.
pub(super) async fn preload(
    plan: &mut WorkloadPlan,
    clients: &[NodeClient],
    config: &DriverConfig,
) -> PreloadedRecords {
    let keys = plan.preload();
    let level = clients.first().map_or(ConsistencyLevel::All, |node| node.client.preload_level());
    let sessions = plan.workload().clients;
    let mut by_loader: BTreeMap<u32, Vec<(u64, PlannedOperation)>> = BTreeMap::new();
    let mut records = 0;
    for ((id, loader), key) in (0..).zip((0..LOADERS).cycle()).zip(keys) {
        let put = PlannedOperation::preload_put(sessions + loader, id, key, plan.value_bytes(), level);
        by_loader.entry(loader).or_default().push((id, put));
        records += 1;
    }
    let mut loaders = JoinSet::new();
    for (puts, client) in by_loader.into_values().zip(clients.iter().cycle()) {
        let mut session = ClientSession::pinned(client.clone(), config.zero, config.unmeasured_timeout());
        let recorder = config.recorder.clone();
        loaders.spawn(async move {
            let mut has_failed = false;
            for (id, mut put) in puts {
                // Otherwise each record would wait for a replica that is behind.
                if has_failed && level == ConsistencyLevel::All {
                    put.level = ConsistencyLevel::One;
                }
                let operation = session.perform(2 * id + 1, put, Instant::now()).await;
                has_failed |= !operation.is_answered();
                recorder.operation(operation);
            }
            session.into_contexts()
        });
    }
    let contexts = loaders.join_all().await.into_iter().flatten().collect();
    PreloadedRecords { records, contexts: Arc::new(contexts) }
}

/// Sends the plan's operations, and returns how well they kept to the schedule. `clients` must not be empty.
///
/// # Errors
/// [`WorkloadError::Trace`] if the plan's trace changed or became unreadable after its validation.
pub(super) async fn drive(
    mut plan: WorkloadPlan,
    clients: &[NodeClient],
    loaded: PreloadedRecords,
    config: DriverConfig,
) -> Result<PacingStats, WorkloadError> {
    let PreloadedRecords { records: first, contexts: known } = loaded;
    let workload = plan.workload();
    let count = workload.clients;
    let mut placement =
        SessionPlacement::new(clients, &config.recorder.regions(), workload, Some(&config.network));
    // With probes, each client that writes is followed by a client that reads.
    let per_placement = if workload.probe.is_some() { 2 } else { 1 };
    let routers = (0..count).flat_map(|_| placement.place().into_iter().take(per_placement));
    let templates = routers.take(count as usize).map(|router| {
        let mut session = ClientSession::new(router, config.zero, config.timeout, known.clone());
        session.recorder = Some(config.recorder.clone());
        session.handle =
            workload.guarantee.map(|guarantees| SessionHandle::new(guarantees, config.recorder.clone()));
        session
    });
    // The checker of guarantees must also have room for the preload's sessions and that of the final reads.
    let spare = workload.guarantee.map_or(usize::MAX, |_| SESSIONS_MAX - (count + LOADERS + 1) as usize);
    let driver = Arc::new(WorkloadDriver {
        sessions: Mutex::new(SessionPool::new(templates, spare)),
        records: plan.records(config.duration),
        probed_keys: Mutex::default(),
        pacing: Mutex::default(),
        replays_trace: workload.trace.is_some(),
        config,
    });
    if let ArrivalProcess::Closed { think } = workload.arrivals {
        let mut running = JoinSet::new();
        for client in 0..count {
            let ids = (first + u64::from(client)..).step_by(count as usize);
            // During the ramp, the clients start one after another.
            let begin = workload.ramp.mul_f64(f64::from(client) / f64::from(count));
            running.spawn(driver.clone().run_closed(plan.for_session(client), ids, begin, think));
        }
        running.join_all().await;
    } else {
        driver.run_open(&mut plan, first).await;
        if driver.replays_trace {
            plan.finish()?;
            // The scenario may outlast the trace.
            sleep_until(driver.config.start + driver.config.duration).await;
        }
    }
    Ok(std::mem::take(&mut *driver.pacing.lock()))
}

/// The state that the operations of a workload share.
#[derive(Debug)]
struct WorkloadDriver {
    config: DriverConfig,
    sessions: Mutex<SessionPool>,
    records: RecordSet,
    /// The context of each key's last probe. A probe holds its key's lock until its get has ended.
    probed_keys: Mutex<BTreeMap<String, Arc<AsyncMutex<ContextsByKey>>>>,
    pacing: Mutex<PacingStats>,
    replays_trace: bool,
}

impl WorkloadDriver {
    /// Runs an open loop: starts each operation at its planned time, numbered from `first`.
    async fn run_open(self: &Arc<Self>, plan: &mut WorkloadPlan, first: u64) {
        let DriverConfig { start, duration, writes_until, .. } = self.config;
        let operations = plan
            .take_while(|operation| operation.intended < duration)
            .filter(|operation| operation.kind == OperationKind::Get || operation.intended < writes_until);
        let mut running = JoinSet::new();
        for (id, planned) in (first..).zip(operations) {
            let due = start + planned.intended;
            self.wait_until(due).await;
            while let Some(finished) = running.try_join_next() {
                finished.unwrap_or_else(|error| resume_unwind(error.into_panic()));
            }
            let driver = self.clone();
            if running.len() >= IN_FLIGHT_MAX {
                self.count_operation(due, None);
            } else if let Some(read) = planned.then_read {
                running.spawn(async move {
                    driver.count_operation(due, driver.probe(id, planned, read, due).await)
                });
            } else {
                running
                    .spawn(async move { driver.count_operation(due, driver.send(id, planned, due).await) });
            }
        }
        running.join_all().await;
    }

    /// Runs one client of a closed loop: starting at `begin`, sends each operation `think` after the response
    /// to the previous one.
    async fn run_closed(
        self: Arc<Self>,
        plan: WorkloadPlan,
        ids: impl Iterator<Item = u64>,
        begin: Duration,
        think: Duration,
    ) {
        let writes_only = plan.workload().reads == 0.0;
        let mut due = self.config.start + begin;
        for (id, planned) in ids.zip(plan) {
            self.wait_until(due).await;
            if !self.may_send(planned.kind) {
                if planned.kind == OperationKind::Get || writes_only {
                    break;
                }
                // Writes have stopped, so go straight on to the next read.
                continue;
            }
            let started = Instant::now();
            let session =
                self.sessions.lock().take(planned.session).expect("the client's only session is idle");
            self.count_operation(started, self.execute(session, id, planned, started).await);
            // A request that fails inside the client takes no simulated time, so the loop would never end.
            let pause = if started.elapsed().is_zero() { think.max(Duration::from_millis(1)) } else { think };
            due = Instant::now() + pause;
        }
    }

    /// Waits until the next operation is due. A driver that is behind its schedule never sleeps, so this
    /// function also yields to the operations in flight from time to time.
    async fn wait_until(&self, due: Instant) {
        self.config.timer.sleep_until(due).await;
        consume_budget().await;
    }

    /// Counts an operation that was scheduled for `due` as finished, or as unsent if `sent` is `None`.
    fn count_operation(&self, due: Instant, sent: Option<()>) {
        if sent.is_some() {
            self.config.finished.fetch_add(1, Ordering::Relaxed);
        } else {
            self.pacing.lock().unsent.push(due - self.config.start);
        }
    }

    /// Takes an idle session of `client`. Returns `None` if a request of this kind cannot be sent now.
    fn take_session(&self, client: u32, kind: OperationKind) -> Option<PooledSession> {
        self.may_send(kind).then(|| self.sessions.lock().take(client)).flatten()
    }

    /// Sends an operation of an open loop. Returns `None` unless all of its requests were sent.
    async fn send(&self, id: u64, planned: PlannedOperation<PlannedKey>, due: Instant) -> Option<()> {
        let session = self.take_session(planned.session, planned.kind)?;
        self.pacing.lock().record(true, due.elapsed());
        self.execute(session, id, planned, due).await
    }

    /// Sends an operation in a session, and releases that session. Returns `None` if writes stopped during the
    /// read of a read-modify-write.
    async fn execute(
        &self,
        mut pooled: PooledSession,
        id: u64,
        planned: PlannedOperation<PlannedKey>,
        mut due: Instant,
    ) -> Option<()> {
        let (mut planned, inserted_record) = planned.choose_key(&self.records);
        planned.session = pooled.number;
        if planned.kind != OperationKind::Get && planned.basis == ContextSource::Read {
            // A read-modify-write reads first, so its context is as fresh as the read's consistency level
            // allows.
            let read = PlannedOperation { kind: OperationKind::Get, value: None, ..planned.clone() };
            self.config.recorder.operation(pooled.session.perform(2 * id, read, due).await);
            due = Instant::now();
        }
        let may_send = self.may_send(planned.kind);
        if may_send {
            self.config.recorder.operation(pooled.session.perform(2 * id + 1, planned, due).await);
            if let Some(number) = inserted_record {
                self.records.finish_insert(number);
            }
        }
        if self.replays_trace {
            // A trace may have too many pairs of client and key to keep a context for each.
            pooled.session.clear_contexts();
        }
        self.sessions.lock().release(pooled);
        may_send.then_some(())
    }

    /// Sends a probe's put once its key is free, and then its get. The wait for the key does not count as
    /// latency. Returns `None` if one of the requests could not be sent.
    async fn probe(
        &self,
        id: u64,
        planned: PlannedOperation<PlannedKey>,
        read: ProbeRead,
        due: Instant,
    ) -> Option<()> {
        let (mut planned, _) = planned.choose_key(&self.records);
        let key = self.probed_keys.lock().entry(planned.key.clone()).or_default().clone();
        let was_free = key.try_lock().is_ok();
        let mut context = key.lock().await;
        let mut writer = self.take_session(planned.session, planned.kind)?;
        self.pacing.lock().record(was_free, due.elapsed());
        planned.session = writer.number;
        let get = PlannedOperation { kind: OperationKind::Get, value: None, ..planned.clone() };
        writer.session.swap_contexts(&mut context);
        let put = writer.session.perform(2 * id, planned, Instant::now()).await;
        writer.session.swap_contexts(&mut context);
        let acknowledged = put.done.filter(|_| put.is_acknowledged_write());
        self.config.recorder.operation(put);
        let mut sent = Some(());
        if let Some(acknowledged) = acknowledged {
            let due = self.config.zero + Duration::from_nanos(acknowledged) + read.after;
            self.config.timer.sleep_until(due).await;
            sent = self.read_probe(&mut writer.session, read.session, 2 * id + 1, get, due).await;
        }
        self.sessions.lock().release(writer);
        sent
    }

    /// Sends a probe's get through `client`. With guarantees, the get continues the session of `writer`. Returns
    /// `None` if the get could not be sent.
    async fn read_probe(
        &self,
        writer: &mut ClientSession,
        client: u32,
        id: u64,
        mut get: PlannedOperation,
        due: Instant,
    ) -> Option<()> {
        let mut reader = self.take_session(client, get.kind)?;
        if writer.handle.is_none() {
            get.session = reader.number;
        }
        reader.session.not_before_ns = reader.session.not_before_ns.max(writer.not_before_ns);
        reader.session.handle = writer.handle.take();
        self.config.recorder.operation(reader.session.perform(id, get, due).await);
        writer.handle = reader.session.handle.take();
        self.sessions.lock().release(reader);
        Some(())
    }

    fn may_send(&self, kind: OperationKind) -> bool {
        let until = match kind {
            // The last rows of a trace are due just before the end, and their writes may have to read first.
            _ if self.replays_trace => self.config.duration + self.config.timeout,
            OperationKind::Get => self.config.duration,
            OperationKind::Put | OperationKind::Delete => self.config.writes_until,
        };
        self.config.start.elapsed() <= until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_nodes_include_those_within_tolerance() {
        let ms = Duration::from_millis;
        assert_eq!(are_near(&[ms(12), ms(10), ms(20), Duration::MAX]), [true, true, false, false]);
        assert_eq!(are_near(&[Duration::ZERO; 2]), [true, true]);
        assert_eq!(are_near(&[Duration::MAX; 2]), [true, true], "who does not answer now may later");
    }
}
