//! Measures a model of a store whose delays are known, on tokio's paused clock.

use std::cell::RefCell;
use std::collections::BTreeMap;

use chinwag_history::history::OperationOutcome;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::stores::{Member, MemberRole, Topology};

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

#[derive(Debug, Clone, Copy, Default)]
struct ModelNode {
    /// The time after its commit at which the node shows a write.
    lag: Duration,
    /// The time by which the node's responses are delayed.
    response_time: Duration,
    /// The time that a read needs first if there is no idle connection.
    connect_time: Duration,
    idle_connections: usize,
    is_down: bool,
}

#[derive(Debug, Default)]
struct Model {
    primary: &'static str,
    nodes: BTreeMap<String, ModelNode>,
    /// The committed writes, in order.
    log: Vec<(Instant, u64)>,
    /// The number of the write that times out, and that is committed directly after the next write.
    late_write: Option<usize>,
    withheld: Option<u64>,
    writes: usize,
    reads: BTreeMap<String, u64>,
    is_closed: bool,
}

#[derive(Debug)]
struct ModelStore(RefCell<Model>);

impl ModelStore {
    /// Creates a store with the primary `p`, and with replicas that have these lags in milliseconds.
    fn new(lags: &[(&'static str, u64)]) -> Self {
        let nodes = lags
            .iter()
            .chain(&[("p", 0)])
            .map(|&(name, lag)| (name.to_owned(), ModelNode { lag: ms(lag), ..ModelNode::default() }));
        Self(RefCell::new(Model { primary: "p", nodes: nodes.collect(), ..Model::default() }))
    }

    fn change(&self, node: &str, change: impl FnOnce(&mut ModelNode)) {
        change(self.0.borrow_mut().nodes.entry(node.to_owned()).or_default());
    }

    fn node(&self, name: &str) -> Result<ModelNode, OperationOutcome> {
        let node = self.0.borrow().nodes.get(name).copied().filter(|node| !node.is_down);
        node.ok_or_else(|| OperationOutcome::Rejected { reason: "refused".to_owned() })
    }
}

impl ReplicatedStore for ModelStore {
    async fn discover(&self, known: &[String]) -> Result<Topology, ExternalStoreError> {
        let Model { primary, nodes, .. } = &*self.0.borrow();
        let member = |name: &str| {
            let role = if name == *primary { MemberRole::Primary } else { MemberRole::Replica };
            Member::new(name, self.node(name).map(|_| role).map_err(|outcome| outcome.reason().to_owned()))
        };
        let departed = known.iter().map(String::as_str).filter(|name| !nodes.contains_key(*name));
        let members = nodes.keys().map(String::as_str).chain(departed).map(member);
        // Every test has a member that must not affect the results.
        Ok(Topology::new(members.chain([Member::excluded("arbiter", "has no data")]).collect()))
    }

    async fn write(&self, node: &str, _: &str, sequence: u64) -> Result<(), OperationOutcome> {
        let response_time = self.node(node)?.response_time;
        {
            let model = &mut *self.0.borrow_mut();
            model.writes += 1;
            if model.late_write == Some(model.writes) {
                model.withheld = Some(sequence);
                return Err(OperationOutcome::Unknown { reason: "timed out".to_owned() });
            }
            let committed = [sequence].into_iter().chain(model.withheld.take());
            model.log.extend(committed.map(|sequence| (Instant::now(), sequence)));
        }
        sleep(response_time).await;
        Ok(())
    }

    async fn read(&self, node: &str, _: &str) -> Result<u64, OperationOutcome> {
        let ModelNode { lag, response_time, connect_time, idle_connections, .. } = self.node(node)?;
        if idle_connections > 0 {
            self.change(node, |node| node.idle_connections -= 1);
        } else {
            sleep(connect_time).await;
        }
        *self.0.borrow_mut().reads.entry(node.to_owned()).or_default() += 1;
        let shown = self.0.borrow().log.partition_point(|(committed, _)| committed.elapsed() >= lag);
        let sequence = self.0.borrow().log[..shown].last().map_or(0, |&(_, sequence)| sequence);
        sleep(response_time).await;
        self.change(node, |node| node.idle_connections += 1);
        Ok(sequence)
    }

    async fn close(&self) -> Result<(), ExternalStoreError> {
        self.0.borrow_mut().is_closed = true;
        Ok(())
    }
}

fn monitor(duration: Option<Duration>) -> (LagMonitor, StoreContext) {
    let context = StoreContext {
        directory: "unused".into(),
        namespace: "test".to_owned(),
        interrupt: CancellationToken::new(),
        on_warning: |warning| panic!("{warning}"),
    };
    (LagMonitor::new(LagSettings { duration, interval: ms(200), timeout: ms(3000) }), context)
}

async fn measure(store: &ModelStore) -> LagReport {
    let (monitor, context) = monitor(Some(ms(20_000)));
    monitor.measure(store, &context).await.unwrap();
    assert!(store.0.borrow().is_closed);
    monitor.report()
}

/// Measures `store` until `script` ends.
async fn measure_during(store: &ModelStore, script: impl AsyncFnOnce(&LagMonitor)) -> LagReport {
    let (monitor, context) = monitor(None);
    let script = async {
        script(&monitor).await;
        context.interrupt.cancel();
    };
    tokio::join!(monitor.measure(store, &context), script).0.unwrap();
    monitor.report()
}

fn metric(monitor: &LagMonitor, name: &str, replica: &str) -> Option<f64> {
    let series = format!("chinwag_lag_{name}{{replica=\"{replica}\"}} ");
    monitor.metrics().lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())
}

#[tokio::test(start_paused = true)]
async fn planted_delays_are_bracketed_within_a_tenth_or_10_ms() {
    let lags = [("a", 0), ("b", 50), ("c", 300), ("d", 3000)];
    let store = ModelStore::new(&lags);
    let report = measure(&store).await;
    assert!((95..=105).contains(&report.writes.acknowledged), "{report:?}");
    for ((name, lag), replica) in lags.into_iter().zip(&report.replicas) {
        let lag = lag as f64;
        let LagQuantiles { median, p95, max } = replica.lag.unwrap();
        for LagRange { at_least_ms, at_most_ms } in [median, p95, max] {
            let tolerance = f64::max(10.0, lag / 10.0);
            assert!((lag - tolerance..=lag).contains(&at_least_ms), "{replica:?}");
            assert!((lag..=lag + tolerance).contains(&at_most_ms.unwrap()), "{replica:?}");
        }
        assert!(report.writes.acknowledged - replica.immediate_reads <= 1, "{replica:?}");
        let stale = if lag == 0.0 { 0 } else { replica.immediate_reads };
        assert_eq!((replica.name.as_str(), replica.stale_immediate_reads), (name, stale));
        assert!(store.0.borrow().reads[name] as f64 <= report.duration_ms / 5.0);
    }
    assert_eq!(report.visible_within_ms(), Some(3200.0));
    let verdicts = [None, Some(ms(3300)), Some(ms(3000)), Some(ms(2000))].map(|limit| report.verdict(limit));
    assert_eq!(
        verdicts,
        [LagVerdict::Within, LagVerdict::Within, LagVerdict::Undecided, LagVerdict::Exceeded]
    );
}

#[tokio::test(start_paused = true)]
async fn quantiles_follow_the_share_of_slow_writes() {
    let store = ModelStore::new(&[("a", 10)]);
    let report = measure_during(&store, async |_| {
        sleep(ms(80_000)).await;
        store.change("a", |node| node.lag = ms(60));
        sleep(ms(19_000)).await;
        store.change("a", |node| node.lag = ms(90));
        sleep(ms(1000)).await;
    });
    let LagQuantiles { median, p95, max } = report.await.replicas[0].lag.unwrap();
    for (LagRange { at_least_ms, at_most_ms }, lag) in [(median, 10.0), (p95, 60.0), (max, 90.0)] {
        assert!(
            at_least_ms <= lag && (lag..lag + 10.0).contains(&at_most_ms.unwrap()),
            "{lag}: {at_most_ms:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn slow_responses_are_not_lag() {
    for primary_response_time in [0, 400] {
        let store = ModelStore::new(&[("a", 0)]);
        store.change("a", |node| node.response_time = ms(400));
        store.change("p", |node| node.response_time = ms(primary_response_time));
        let report = measure(&store).await;
        assert_eq!(report.replicas[0].lag.unwrap().max.at_most_ms, Some(0.0), "{report:?}");
        assert_eq!(report.verdict(None), LagVerdict::Within);
        assert!(report.writes.acknowledged - report.replicas[0].immediate_reads <= 3, "{report:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn limit_below_the_resolution_is_undecided() {
    let store = ModelStore::new(&[("a", 50)]);
    store.change("p", |node| node.response_time = ms(100));
    store.change("a", |node| node.response_time = ms(25));
    let report = measure(&store).await;
    let replica = &report.replicas[0];
    assert_eq!((replica.stale_immediate_reads, replica.resolution_ms.map(f64::round)), (0, Some(125.0)));
    assert_eq!((report.visible_within_ms(), report.writes.value_bytes_max), (Some(130.0), 3));
    let verdicts = [10, 120, 130].map(|limit| report.verdict(Some(ms(limit))));
    assert_eq!(verdicts, [LagVerdict::Undecided, LagVerdict::Undecided, LagVerdict::Within]);
}

#[tokio::test(start_paused = true)]
async fn replica_that_shows_no_write_is_undecided_without_a_limit() {
    let report = measure(&ModelStore::new(&[("a", 3_600_000)])).await;
    assert_eq!(report.verdict(None), LagVerdict::Undecided);
}

#[tokio::test(start_paused = true)]
async fn slow_connection_attempts_neither_hide_lag_nor_make_the_result_incomplete() {
    let store = ModelStore::new(&[("a", 1000)]);
    store.change("a", |node| (node.connect_time, node.response_time) = (ms(2500), ms(400)));
    let replica = measure(&store).await.replicas.remove(0);
    assert_eq!((replica.stale_immediate_reads, replica.error), (replica.immediate_reads, None));
}

#[tokio::test(start_paused = true)]
async fn replica_that_is_down_or_far_behind_has_no_upper_bound() {
    let store = ModelStore::new(&[("behind", 3_600_000), ("down", 0), ("fine", 0)]);
    store.change("down", |node| node.is_down = true);
    let report = measure(&store).await;
    let [behind, down, fine] = &report.replicas[..] else { panic!("{report:?}") };
    let max = behind.lag.unwrap().max;
    assert!(max.at_most_ms.is_none() && (29_000.0..30_000.0).contains(&max.at_least_ms), "{max:?}");
    assert_eq!((down.lag, down.error.as_deref()), (None, Some("refused")));
    assert_eq!((fine.visible_within_ms(), report.visible_within_ms()), (Some(0.0), None));
    assert_eq!(report.verdict(None), LagVerdict::Undecided);
    assert_eq!(report.verdict(Some(ms(10_000))), LagVerdict::Exceeded);
}

#[tokio::test(start_paused = true)]
async fn store_without_a_readable_replica_is_not_written() {
    let store = ModelStore::new(&[]);
    assert_eq!(measure(&store).await.verdict(None), LagVerdict::Undecided);
    assert_eq!(store.0.borrow().writes, 0);

    store.change("p", |node| node.is_down = true);
    let (monitor, context) = monitor(None);
    let error = monitor.measure(&store, &context).await.unwrap_err();
    assert_eq!(error.to_string(), "no primary was found:\n  p: refused\n  arbiter: has no data");
}

#[tokio::test(start_paused = true)]
async fn write_that_is_applied_after_its_timeout_is_not_lag() {
    let store = ModelStore::new(&[("a", 0)]);
    store.0.borrow_mut().late_write = Some(10);
    let report = measure(&store).await;
    assert_eq!((report.writes.failed, report.visible_within_ms()), (1, Some(0.0)));
}

#[tokio::test(start_paused = true)]
async fn write_with_an_unknown_outcome_does_not_hide_the_lag_of_other_writes() {
    let store = ModelStore::new(&[("a", 30_000)]);
    store.0.borrow_mut().late_write = Some(10);
    measure_during(&store, async |monitor| {
        sleep(ms(35_000)).await;
        let behind = metric(monitor, "behind_seconds", "a").unwrap();
        assert!((29.5..=30.0).contains(&behind), "{behind}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn measurement_follows_a_failover_and_changes_of_membership() {
    let store = ModelStore::new(&[("a", 0), ("b", 0)]);
    let report = measure_during(&store, async |monitor| {
        sleep(ms(5000)).await;
        assert_eq!(metric(monitor, "behind_seconds", "b"), Some(0.0));
        store.0.borrow_mut().nodes.remove("p");
        sleep(ms(5000)).await;
        assert_eq!(metric(monitor, "behind_seconds", "b"), None, "without writes, the lag is unknown");

        store.0.borrow_mut().primary = "a";
        store.change("c", |node| node.lag = ms(60_000));
        sleep(ms(3000)).await;
        let measured = || ["a", "b", "c", "p"].map(|replica| metric(monitor, "measured", replica));
        assert_eq!(measured(), [None, Some(1.0), Some(1.0), Some(0.0)]);
        sleep(Duration::from_mins(11)).await;
        assert_eq!(measured(), [None, Some(1.0), Some(1.0), None]);
        let behind = metric(monitor, "behind_seconds", "c").unwrap();
        assert!((59.7..=60.0).contains(&behind), "{behind}");
    });
    let report = report.await;
    assert_eq!((report.primaries.as_slice(), report.primary_changes), (&["a".to_owned()][..], 1));
}

#[tokio::test(start_paused = true)]
async fn outage_of_a_replica_makes_its_result_incomplete_but_is_not_lag() {
    let store = ModelStore::new(&[("a", 0)]);
    let report = measure_during(&store, async |_| {
        for is_down in [false, true, false] {
            store.change("a", |node| node.is_down = is_down);
            sleep(ms(10_000)).await;
        }
    });
    let replica = report.await.replicas.remove(0);
    assert_eq!((replica.lag.unwrap().max.at_most_ms, replica.error.as_deref()), (Some(0.0), Some("refused")));
}

#[tokio::test(start_paused = true)]
async fn run_whose_writes_mostly_failed_is_undecided() {
    let store = ModelStore::new(&[("a", 0)]);
    let report = measure_during(&store, async |_| {
        sleep(ms(2000)).await;
        store.change("p", |node| node.is_down = true);
        sleep(ms(8000)).await;
        store.change("p", |node| node.is_down = false);
        sleep(ms(4000)).await;
    });
    let report = report.await;
    assert_eq!((report.replicas.len(), report.verdict(None)), (1, LagVerdict::Undecided), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn stuck_replica_keeps_its_age_when_its_missed_writes_are_thinned_out() {
    let store = ModelStore::new(&[("a", 86_400_000)]);
    measure_during(&store, async |monitor| {
        sleep(Duration::from_hours(2)).await;
        let behind = metric(monitor, "behind_seconds", "a").unwrap();
        assert!((7199.0..=7200.0).contains(&behind), "{behind}");
    })
    .await;
}
