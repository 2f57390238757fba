//! The measurement of a running store's replication lag.
//!
//! One writer for each shard puts increasing sequence numbers into one key. As soon as a write is
//! acknowledged, every replica is read, and a replica that missed the write is read again until it shows the
//! write. The lag of a write is the time from its acknowledgment until a read that is *sent* then shows the
//! write, so slow responses do not count as lag. Replication continues while the acknowledgment and the read
//! are in transit, so the time of both requests is the *resolution*: a client that is closer to the store may
//! see that much more lag.
//!
//! This file sends the requests. `measurement` decides which requests are due, `replica` keeps the results of
//! one replica, and `report` and `metrics` present the results.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::error::ExternalStoreError;
use crate::stores::{ExternalStore, ReplicatedStore, StoreContext};

mod measurement;
mod metrics;
mod replica;
mod report;
#[cfg(test)]
mod tests;

use measurement::{Measurement, StoreRequest, StoreResponse};
pub use report::{
    BalancedEndpoint, ExcludedMember, LagQuantiles, LagRange, LagReport, LagVerdict, ReplicaReport,
    ReportedLag, WriteCounts,
};

/// The time that the replicas have to catch up after an interrupt.
const INTERRUPTED_CATCH_UP: Duration = Duration::from_secs(2);

/// The length and the rate of a measurement.
#[derive(Debug, Clone, Copy)]
pub struct LagSettings {
    /// The time for which writes are sent, or `None` to continue until the run is interrupted. The replicas
    /// then have up to 10 s to show the last writes.
    pub duration: Option<Duration>,
    /// The mean time between two writes to a shard.
    pub interval: Duration,
    /// The timeout of each request.
    pub timeout: Duration,
}

/// Measures how long the replicas of a running store take to show a write. The monitor discovers the replicas,
/// follows failovers, and uses bounded memory. Its results can be read at any time.
///
/// ```no_run
/// # use std::time::Duration;
/// # use chinwag_adapters::{ExternalStore, ExternalStoreError, LagMonitor, LagSettings, StoreContext};
/// # async fn example(store: ExternalStore, context: StoreContext) -> Result<(), ExternalStoreError> {
/// let monitor = LagMonitor::new(LagSettings {
///     duration: Some(Duration::from_secs(20)),
///     interval: Duration::from_millis(200),
///     timeout: Duration::from_secs(3),
/// });
/// monitor.run(&store, &context).await?;
/// for replica in monitor.report().replicas {
///     println!("{}: {:?}", replica.name, replica.lag);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct LagMonitor {
    settings: LagSettings,
    measurement: Arc<Mutex<Measurement>>,
}

impl LagMonitor {
    /// Creates a monitor for one run.
    #[must_use]
    pub fn new(settings: LagSettings) -> Self {
        Self { settings, measurement: Arc::new(Mutex::new(Measurement::new(settings))) }
    }

    /// Measures `store` until the duration has passed or [`StoreContext::interrupt`] is canceled, and then
    /// deletes the run's data.
    ///
    /// # Errors
    /// If the store is not running or cannot be read replica by replica, if it has no primary at the start or
    /// accepts none of the first writes, or if its adapter's process fails. Later failures of the store are
    /// results, not errors.
    pub fn run<'a>(
        &'a self,
        store: &'a ExternalStore,
        context: &'a StoreContext,
    ) -> LocalBoxFuture<'a, Result<(), ExternalStoreError>> {
        Box::pin(store.measure_lag(self, context))
    }

    /// Returns the results so far.
    #[must_use]
    pub fn report(&self) -> LagReport {
        self.measurement.lock().report()
    }

    /// Returns the results so far in the Prometheus text format.
    #[must_use]
    pub fn metrics(&self) -> String {
        metrics::encode(self.measurement.clone())
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.settings.timeout
    }

    /// Measures an opened store, and cleans up.
    pub(crate) async fn measure(
        &self,
        store: &impl ReplicatedStore,
        context: &StoreContext,
    ) -> Result<(), ExternalStoreError> {
        let result = Box::pin(self.send_requests(store, context)).await;
        if let Err(error) = store.close().await {
            context.warn_of_remaining_data(&error);
        }
        result
    }

    async fn send_requests(
        &self,
        store: &impl ReplicatedStore,
        context: &StoreContext,
    ) -> Result<(), ExternalStoreError> {
        let topology = context.interruptible(store.discover(&[])).await?;
        self.measurement.lock().start(topology, Instant::now())?;
        let mut in_flight = FuturesUnordered::new();
        let mut interrupted = pin!(context.interrupt.cancelled());
        let mut is_interrupted = false;
        loop {
            let Some(step) = self.measurement.lock().advance(Instant::now())? else { return Ok(()) };
            in_flight.extend(step.requests.into_iter().map(|request| send(store, request)));
            tokio::select! {
                biased;
                Some(response) = in_flight.next() => self.measurement.lock().record(response, Instant::now()),
                () = &mut interrupted, if !is_interrupted => {
                    is_interrupted = true;
                    self.measurement.lock().stop(Instant::now(), INTERRUPTED_CATCH_UP);
                }
                () = sleep_until(step.wake_at) => {}
            }
        }
    }
}

async fn send(store: &impl ReplicatedStore, request: StoreRequest) -> StoreResponse {
    match request {
        StoreRequest::Discover { known } => StoreResponse::Discovered(store.discover(&known).await),
        StoreRequest::Write { node, shard, sequence } => {
            let sent_at = Instant::now();
            let result = store.write(&node, &shard, sequence).await;
            StoreResponse::Written { shard, sequence, sent_at, result }
        }
        StoreRequest::Read { node, shard, id } => {
            let result = store.read(&node, &shard).await.map_err(|outcome| outcome.reason().to_owned());
            StoreResponse::Read { node, id, result }
        }
    }
}
