//! Probes that accompany any workload. A probe is an additional read of a key, a fixed time after one of the
//! workload's writes to that key was acknowledged. If clients use several nodes, a probe is routed as they are, and
//! otherwise goes to the node of a recent read, so the probes follow the workload's keys, routing and regions.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use chinwag_history::history::{ConsistencyLevel, Operation, OperationKind};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::sleep_until;

use super::driver::DriverConfig;
use super::routing::SessionPlacement;
use super::session::ClientSession;
use super::store_client::NodeClient;
use crate::workload::{PlannedOperation, Workload};

/// The session number of every probe in a history.
pub(crate) const PROBE_SESSION: u32 = u32::MAX - 1;
/// The id of a probe is the id of its write plus this offset, which no workload reaches.
const ID_OFFSET: u64 = 1 << 48;
/// The expected number of probes per request of the workload, if the workload has enough writes.
pub(crate) const PROBES_PER_REQUEST: f64 = 0.1;
/// The number of recent reads from whose nodes a probe's node is drawn.
const RECENT_READS: usize = 256;
/// Selects a separate random stream for the probes.
const PROBES_STREAM: u64 = 0x7072_6f62_6573;

/// Sends probes after a random sample of a workload's writes.
pub(super) struct ProbeSender<'a> {
    clients: &'a [NodeClient],
    config: &'a DriverConfig,
    delay: Duration,
    level: ConsistencyLevel,
    rng: StdRng,
    requests: u64,
    acknowledged_writes: u64,
    /// The nodes of the most recent reads.
    recent_readers: VecDeque<&'a NodeClient>,
    /// `None` unless clients use several nodes.
    placement: Option<SessionPlacement>,
    in_flight: JoinSet<()>,
}

impl<'a> ProbeSender<'a> {
    /// Creates a sender whose probes use the first consistency level of `workload`.
    pub(super) fn new(
        delay: Duration,
        workload: &Workload,
        clients: &'a [NodeClient],
        config: &'a DriverConfig,
    ) -> Self {
        Self {
            clients,
            config,
            delay,
            level: workload.consistency[0].0,
            rng: StdRng::seed_from_u64(workload.seed ^ PROBES_STREAM),
            requests: 0,
            acknowledged_writes: 0,
            recent_readers: VecDeque::new(),
            placement: workload.routing.uses_several_nodes().then(|| {
                SessionPlacement::new(clients, &config.recorder.regions(), workload, Some(&config.network))
            }),
            in_flight: JoinSet::new(),
        }
    }

    /// Sends probes while the workload runs, and waits for their responses.
    pub(super) async fn run(mut self) {
        let mut finished = self.config.recorder.subscribe();
        // The probe of a later write would find the cluster idle.
        let mut end = pin!(sleep_until(self.config.start + self.config.duration.saturating_sub(self.delay)));
        loop {
            tokio::select! {
                biased;
                () = &mut end => break,
                Some(operation) = finished.recv() => self.handle_operation(operation),
            }
        }
        self.in_flight.join_all().await;
    }

    fn handle_operation(&mut self, operation: Operation) {
        self.requests += 1;
        if !operation.is_write() {
            if self.recent_readers.len() == RECENT_READS {
                self.recent_readers.pop_front();
            }
            self.recent_readers.extend(self.clients.iter().find(|client| client.node == operation.node));
        } else if let Some(done_ns) = operation.done.filter(|_| operation.is_acknowledged_write()) {
            self.acknowledged_writes += 1;
            let probability = PROBES_PER_REQUEST * self.requests as f64 / self.acknowledged_writes as f64;
            if self.rng.random::<f64>() < probability {
                self.schedule_probe(operation, done_ns);
            }
        }
    }

    fn new_session(&mut self) -> ClientSession {
        if let Some(placement) = &mut self.placement {
            let [router, _] = placement.place();
            return ClientSession::new(router, self.config.zero, self.config.timeout, Arc::default());
        }
        let client = match self.recent_readers.len() {
            0 => &self.clients[self.rng.random_range(0..self.clients.len())],
            count => self.recent_readers[self.rng.random_range(0..count)],
        };
        ClientSession::pinned(client.clone(), self.config.zero, self.config.timeout)
    }

    fn schedule_probe(&mut self, write: Operation, done_ns: u64) {
        let mut session = self.new_session();
        session.not_before_ns = done_ns + 1;
        let due = self.config.zero + Duration::from_nanos(done_ns) + self.delay;
        let id = ID_OFFSET + write.id;
        let put = PlannedOperation::preload_put(PROBE_SESSION, id, write.key, 0, self.level);
        let get = PlannedOperation { kind: OperationKind::Get, value: None, ..put };
        let recorder = self.config.recorder.clone();
        let until_due = self.config.timer.sleep_until(due);
        self.in_flight.spawn(async move {
            until_due.await;
            recorder.unmeasured_operation(session.perform(id, get, due).await);
        });
    }
}
