//! The workload driver: makes sessions send the planned operations at their planned times. Each session is
//! sequential. Together the sessions form an open loop, so a slow cluster does not reduce the offered load,
//! unless the plan specifies a closed loop. Operations that could not be sent on time are counted by cause.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chinwag_history::history::{ConsistencyLevel, OperationKind};
use chinwag_history::pacing::PacingStats;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinSet, unconstrained};
use tokio::time::{Instant, sleep_until};

use super::recorder::Recorder;
use super::routing::SessionPlacement;
use super::session::{ClientSession, ContextsByKey};
use super::store_client::{NodeClient, SessionHandle, StoreClients};
use super::time::sleep_precisely_until;
use crate::workload::{
    ArrivalProcess, ContextSource, PlannedKey, PlannedOperation, ProbeRead, RecordSet, SessionRouting,
    WorkloadError, WorkloadPlan,
};

/// The number of concurrent sessions that preload the records.
const LOADERS: u32 = 16;
/// Nodes whose round-trip times differ by less than this factor count as equally near.
const NEAREST_TOLERANCE: f64 = 1.25;
/// How far ahead of their planned times operations are queued to their sessions.
const LOOKAHEAD: Duration = Duration::from_secs(1);
/// The maximum number of operations in the queues of all sessions. Planning waits at this limit, so that an
/// overloaded cluster does not make the driver hold the rest of the plan in memory.
const QUEUED_MAX: usize = 200_000;
/// The number of pings per node; the shortest is taken as the round-trip time.
const PING_COUNT: usize = 5;

/// The timing and outputs of the workload driver.
#[derive(Debug, Clone)]
pub(super) struct DriverConfig {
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
    /// Counts finished operations, for the progress display.
    pub(super) finished: Arc<AtomicU64>,
    /// Receives operations as they finish. Operation i of the plan has the id 2i + 1, and the read that
    /// precedes a read-modify-write has the id 2i. The put of probe i has the id 2i, and its get 2i + 1. The
    /// puts of a preload count as the plan's first operations. In a closed loop of n sessions, the i-th
    /// operation of session s is operation i * n + s.
    pub(super) recorder: Recorder,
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
        let mut session = ClientSession::pinned(client.clone(), config.zero, config.timeout);
        let recorder = config.recorder.clone();
        loaders.spawn(async move {
            for (id, put) in puts {
                recorder.operation(session.perform(2 * id + 1, put, Instant::now()).await);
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
    drive: DriverConfig,
) -> Result<PacingStats, WorkloadError> {
    let PreloadedRecords { records: first, contexts: known } = loaded;
    let mut placement = SessionPlacement::new(clients, &drive.recorder.regions(), plan.workload());
    let session = |router| {
        let mut session = ClientSession::new(router, drive.zero, drive.timeout, known.clone());
        session.recorder = Some(drive.recorder.clone());
        session
    };
    let records = Arc::new(plan.records(drive.duration));
    let session_handle =
        plan.workload().guarantee.map(|guarantees| SessionHandle::new(guarantees, drive.recorder.clone()));
    let driver = |mut session: ClientSession| {
        session.handle.clone_from(&session_handle);
        SessionDriver {
            session,
            config: drive.clone(),
            records: records.clone(),
            pacing: PacingStats::default(),
            replays_trace: plan.workload().trace.is_some(),
        }
    };
    let sessions = plan.workload().clients;
    let mut running = JoinSet::new();
    if let ArrivalProcess::Closed { think } = plan.workload().arrivals {
        for number in 0..sessions {
            let ids = (first + u64::from(number)..).step_by(sessions as usize);
            let [router, _] = placement.place();
            // During the ramp, the sessions start one after another.
            let begin = plan.workload().ramp.mul_f64(f64::from(number) / f64::from(sessions));
            running.spawn(driver(session(router)).run_closed(plan.for_session(number), ids, begin, think));
        }
    } else {
        // The task of a probe's writing session also sends the probe's read.
        let step = if plan.workload().probe.is_some() { 2 } else { 1 };
        let mut queues = BTreeMap::new();
        for number in (0..sessions).step_by(step) {
            let (queue, planned) = unbounded_channel();
            queues.insert(number, queue);
            let [writer, reader] = placement.place().map(session);
            running.spawn(driver(writer).run(planned, reader));
        }
        dispatch(&mut plan, first, &drive, queues).await;
        if plan.workload().trace.is_some() {
            plan.finish()?;
            // The scenario may outlast the trace.
            sleep_until(drive.start + drive.duration).await;
        }
    }
    let mut pacing = PacingStats::default();
    for session in running.join_all().await {
        pacing += session;
    }
    Ok(pacing)
}

/// Queues each operation to its session shortly before it is due, numbered from `first`. Queueing the whole
/// of a long plan would exhaust memory. Operations that a slow session has not sent yet wait in its queue.
async fn dispatch(
    plan: &mut WorkloadPlan,
    first: u64,
    config: &DriverConfig,
    queues: BTreeMap<u32, SessionQueue>,
) {
    let planned = plan.take_while(|operation| operation.intended < config.duration);
    let sent = planned
        .filter(|operation| operation.kind == OperationKind::Get || operation.intended < config.writes_until);
    let mut until = config.start;
    let slots = Arc::new(Semaphore::new(QUEUED_MAX));
    for (id, operation) in (first..).zip(sent) {
        while config.start + operation.intended > until + LOOKAHEAD {
            until += LOOKAHEAD;
            sleep_until(until).await;
        }
        let queue = queues.get(&operation.session).expect("every session that sends has a queue");
        // The task yields only at the limit, and not for cooperative scheduling.
        let slot = unconstrained(slots.clone().acquire_owned()).await.expect("the semaphore is never closed");
        // A session ends only after its queue is closed.
        queue.send((id, operation, slot)).ok();
    }
}

/// A planned operation with its number, and its share of [`QUEUED_MAX`].
type QueuedOperation = (u64, PlannedOperation<PlannedKey>, OwnedSemaphorePermit);

/// The queue of one session's planned operations.
type SessionQueue = UnboundedSender<QueuedOperation>;

/// Sends the planned operations of one session.
#[derive(Debug)]
struct SessionDriver {
    session: ClientSession,
    config: DriverConfig,
    /// Shared by all sessions.
    records: Arc<RecordSet>,
    pacing: PacingStats,
    replays_trace: bool,
}

impl SessionDriver {
    /// Sends the queued operations at their planned times. `reader` sends the gets of probes.
    async fn run(
        mut self,
        mut queue: UnboundedReceiver<QueuedOperation>,
        mut reader: ClientSession,
    ) -> PacingStats {
        while let Some((id, planned, _slot)) = queue.recv().await {
            let due = self.config.start + planned.intended;
            let was_idle = Instant::now() < due;
            sleep_until(due).await;
            if !self.may_send(planned.kind) {
                self.pacing.unsent += 1;
                continue;
            }
            self.pacing.record(was_idle, due.elapsed());
            match planned.then_read {
                Some(then_read) => self.probe(&mut reader, id, planned, then_read).await,
                None => self.execute(id, planned, due).await,
            }
            if self.replays_trace {
                // A trace may have too many pairs of client and key to keep a context for each.
                self.session.clear_contexts();
            }
            self.config.finished.fetch_add(1, Ordering::Relaxed);
        }
        self.pacing
    }

    /// Runs a closed loop: starting at `begin`, sends each operation `think` after the response to the
    /// previous one.
    async fn run_closed(
        mut self,
        plan: WorkloadPlan,
        ids: impl Iterator<Item = u64>,
        begin: Duration,
        think: Duration,
    ) -> PacingStats {
        let writes_only = plan.workload().reads == 0.0;
        let mut due = self.config.start + begin;
        for (id, planned) in ids.zip(plan) {
            sleep_until(due).await;
            if !self.may_send(planned.kind) {
                if planned.kind == OperationKind::Get || writes_only {
                    break;
                }
                // Writes have stopped, so go straight on to the next read.
                continue;
            }
            let started = Instant::now();
            self.execute(id, planned, started).await;
            self.config.finished.fetch_add(1, Ordering::Relaxed);
            // A request that fails inside the client takes no simulated time, so the loop would never end.
            let pause = if started.elapsed().is_zero() { think.max(Duration::from_millis(1)) } else { think };
            due = Instant::now() + pause;
        }
        self.pacing
    }

    async fn execute(&mut self, id: u64, planned: PlannedOperation<PlannedKey>, mut due: Instant) {
        let (planned, inserted_record) = planned.choose_key(&self.records);
        if planned.kind != OperationKind::Get && planned.basis == ContextSource::Read {
            // A read-modify-write reads first, so its context is as fresh as the read's consistency level
            // allows.
            let read = PlannedOperation { kind: OperationKind::Get, value: None, ..planned.clone() };
            let read = self.session.perform(2 * id, read, due).await;
            self.config.recorder.operation(read);
            due = Instant::now();
        }
        if self.may_send(planned.kind) {
            let operation = self.session.perform(2 * id + 1, planned, due).await;
            self.config.recorder.operation(operation);
            if let Some(number) = inserted_record {
                self.records.finish_insert(number);
            }
        } else {
            self.pacing.unsent += 1;
        }
    }

    /// Sends a probe's put, then makes `reader` send the get at the planned delay after the acknowledgement.
    /// A late put was most likely waiting for the session's previous probe, so its lateness does not count as
    /// cluster latency.
    async fn probe(
        &mut self,
        reader: &mut ClientSession,
        id: u64,
        planned: PlannedOperation<PlannedKey>,
        ProbeRead { session, after }: ProbeRead,
    ) {
        let (planned, _) = planned.choose_key(&self.records);
        let session = if self.session.handle.is_some() { planned.session } else { session };
        let read = PlannedOperation { session, kind: OperationKind::Get, value: None, ..planned.clone() };
        let put = self.session.perform(2 * id, planned, Instant::now()).await;
        let acknowledged = put.done.filter(|_| put.is_acknowledged_write());
        self.config.recorder.operation(put);
        let Some(acknowledged) = acknowledged else { return };
        let due = self.config.zero + Duration::from_nanos(acknowledged) + after;
        sleep_precisely_until(due).await;
        if self.may_send(OperationKind::Get) {
            reader.not_before_ns = self.session.not_before_ns;
            reader.handle = self.session.handle.take();
            let get = reader.perform(2 * id + 1, read, due).await;
            self.session.handle = reader.handle.take();
            self.config.recorder.operation(get);
        } else {
            self.pacing.unsent += 1;
        }
    }

    fn may_send(&self, kind: OperationKind) -> bool {
        let until = match kind {
            // The last rows of a trace are due just before the end, and may have to wait for a response.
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
