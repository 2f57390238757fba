//! The continuous probe, which measures a store's staleness without recording a history.
//!
//! One writer puts increasing sequence numbers into one key. After each write, one reader for each node reads
//! the key, and keeps reading until the node has caught up. Each read level has its own key, writer and readers,
//! so that reads at a strong level do not repair the key for a weak level.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use chinwag_history::history::{ConsistencyLevel, DataModel, Operation, OperationKind};
use chinwag_observer::experiment::{OpaqueContext, StoreClient};
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::error::ExternalStoreError;
use crate::stores::{Adapter, ExternalStore, StoreContext, StorePlan};

mod lag;
mod metrics;

use lag::{ReplicaLag, WriteProgress};
pub use metrics::ProbeMetrics;

/// The shortest pause before a stale node is read again. The pause grows with the age of the missed write.
const REREAD_DELAY_MIN: Duration = Duration::from_millis(2);

/// A low-rate workload that runs until it is interrupted, in constant memory.
///
/// ```no_run
/// # use std::time::Duration;
/// # use chinwag_adapters::{ContinuousProbe, ExternalStoreError, ExternalStore, ProbeMetrics, StoreContext};
/// # async fn example(store: ExternalStore, context: StoreContext) -> Result<(), ExternalStoreError> {
/// let second = Duration::from_secs(1);
/// let probe =
///     ContinuousProbe { consistency: Vec::new(), write_consistency: None, interval: second, timeout: second };
/// let metrics = ProbeMetrics::default();
/// probe.run(&store, context, &metrics).await?;
/// println!("{metrics}");
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct ContinuousProbe {
    /// The read levels. An empty list selects [`ExternalStore::default_levels`].
    pub consistency: Vec<ConsistencyLevel>,
    /// The level of writes, or `None` for the store's default.
    pub write_consistency: Option<ConsistencyLevel>,
    /// The time between two writes of each level. Values below 1 ms are rounded up.
    pub interval: Duration,
    /// The timeout of each request.
    pub timeout: Duration,
}

impl ContinuousProbe {
    /// Updates `metrics` until [`StoreContext::interrupt`] is canceled, and then deletes the probe's keys.
    ///
    /// # Errors
    /// If the store lacks a level or cannot be opened, or if its adapter's process fails. Failed requests are
    /// only counted.
    pub async fn run(
        &self,
        store: &ExternalStore,
        context: StoreContext,
        metrics: &ProbeMetrics,
    ) -> Result<(), ExternalStoreError> {
        let mut levels =
            if self.consistency.is_empty() { store.default_levels() } else { self.consistency.clone() };
        // A repeated level would give one key two writers.
        levels.sort_unstable();
        levels.dedup();
        let plan = store.plan_without_scenario(levels, self.write_consistency, context)?;
        let task = ProbeTask { probe: self, plan: &plan, metrics };
        let probing = store.run::<Infallible>(&plan, async |store| {
            let levels = &plan.levels.reads;
            store.prepare_keys(&Vec::from_iter(levels.iter().map(|&level| task.key(level)))).await?;
            join_all(levels.iter().map(|&level| task.probe_level(&*store.adapter, level))).await;
            pending().await
        });
        match probing.await {
            Err(ExternalStoreError::Interrupted) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

struct ProbeTask<'a> {
    probe: &'a ContinuousProbe,
    plan: &'a StorePlan,
    metrics: &'a ProbeMetrics,
}

impl ProbeTask<'_> {
    fn key(&self, level: ConsistencyLevel) -> String {
        format!("probe-{}-{level}", self.plan.context.namespace)
    }

    async fn probe_level(&self, adapter: &dyn Adapter, level: ConsistencyLevel) {
        let (progress, updates) = watch::channel(WriteProgress::default());
        let nodes = adapter.nodes();
        let readers = nodes
            .iter()
            .map(|(node, client)| self.read_forever(node, client.as_ref(), level, updates.clone()));
        tokio::join!(self.write_forever(adapter, level, progress), join_all(readers));
    }

    /// Writes through the nodes in turn, so that the probe survives the failure of a node.
    async fn write_forever(
        &self,
        adapter: &dyn Adapter,
        level: ConsistencyLevel,
        progress: watch::Sender<WriteProgress>,
    ) {
        let write_level = self.plan.levels.write.unwrap_or(level);
        let mut ticks = interval(self.probe.interval.max(Duration::from_millis(1)));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for (sequence, (node, client)) in (1u64..).zip(adapter.nodes().iter().cycle()) {
            ticks.tick().await;
            let mut basis = None;
            if adapter.model() == DataModel::Siblings {
                // Without a context, siblings would accumulate.
                basis = self.read(node, client.as_ref(), level).await.map(|(_, context)| (0, context));
                if basis.is_none() {
                    // The readers must run even if nothing was written.
                    progress.send_modify(|_| {});
                    continue;
                }
            }
            let mut put =
                Operation::new(sequence, 0, node, OperationKind::Put, write_level, &self.key(level));
            let sent_at = Instant::now();
            if let Err(failure) = client
                .write(&mut put, Some(sequence.to_string().into()), basis, self.probe.timeout, None)
                .await
            {
                put.outcome = failure.outcome;
            }
            self.metrics.record_request(&put, sent_at.elapsed());
            progress.send_modify(|progress| progress.record(sequence, &put.outcome, Instant::now()));
        }
    }

    async fn read_forever(
        &self,
        node: &str,
        client: &dyn StoreClient,
        level: ConsistencyLevel,
        mut progress: watch::Receiver<WriteProgress>,
    ) {
        let mut lag = ReplicaLag::default();
        let mut reread_delay = Duration::MAX;
        loop {
            timeout(reread_delay, progress.changed()).await.ok();
            let follows_write = lag.expect(&progress.borrow());
            let sent_at = Instant::now();
            reread_delay = Duration::MAX;
            let Some((sequence, _)) = self.read(node, client, level).await else {
                self.metrics.clear_staleness(node, level);
                continue;
            };
            let observation = lag.observe(sequence, sent_at, &progress.borrow());
            self.metrics.record_observation(node, level, &observation, follows_write);
            if let Some(age) = observation.staleness {
                reread_delay = (age / 2).max(REREAD_DELAY_MIN);
            }
        }
    }

    /// Returns the highest sequence number that a node has, which is 0 for an absent key, and the context.
    async fn read(
        &self,
        node: &str,
        client: &dyn StoreClient,
        level: ConsistencyLevel,
    ) -> Option<(u64, OpaqueContext)> {
        let mut get = Operation::new(0, 0, node, OperationKind::Get, level, &self.key(level));
        let sent_at = Instant::now();
        let context = client
            .get(&mut get, self.probe.timeout, None)
            .await
            .map_err(|failure| get.outcome = failure.outcome);
        self.metrics.record_request(&get, sent_at.elapsed());
        let sequences = get.returned.iter().filter_map(|version| version.value.as_ref()?.parse().ok());
        Some((sequences.max().unwrap_or(0), context.ok()?))
    }
}
