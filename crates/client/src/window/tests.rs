//! Tests of the window's bounds, with operations that only report a request and sleep.

use std::cell::Cell;

use futures_util::future::join_all;
use futures_util::stream;
use tokio::time::{sleep, sleep_until};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(5);
const SYNC: Duration = Duration::from_millis(100);

#[derive(Default)]
struct FakeCluster {
    shared: SharedWrites,
    in_flight: Cell<usize>,
    peak: Cell<usize>,
}

impl FakeCluster {
    /// Sends a write of `bytes` bytes, or else a read.
    async fn request(&self, bytes: Option<usize>, response: impl Future<Output = ()>) -> Result<(), ()> {
        match bytes {
            Some(bytes) => report(|usage| usage.begin_write(bytes, TIMEOUT, &self.shared)),
            None => report_read(),
        }
        self.in_flight.update(|count| count + 1);
        self.peak.update(|peak| peak.max(self.in_flight.get()));
        response.await;
        self.in_flight.update(|count| count - 1);
        Ok(())
    }
}

async fn run<F: Future<Output = Result<(), ()>>>(count: usize, operation: impl FnMut(usize) -> F) {
    assert_eq!(Windowed::new(stream::iter(0..count).map(operation)).count().await, count);
}

#[tokio::test(start_paused = true)]
async fn thousand_small_writes_take_three_rounds() {
    let cluster = FakeCluster::default();
    let began = Instant::now();
    run(1000, |_| cluster.request(Some(130), sleep(SYNC))).await;
    assert_eq!(began.elapsed(), 3 * SYNC);
    assert_eq!(cluster.shared.0.load(Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn reads_and_large_writes_stay_at_the_base_even_after_small_writes() {
    for bytes in [None, Some(1 << 20)] {
        let [small, large] = [(); 2].map(|()| FakeCluster::default());
        let request = |index| match index {
            ..500 => small.request(Some(10), sleep(SYNC)),
            _ => large.request(bytes, sleep(SYNC)),
        };
        run(1000, request).await;
        assert_eq!(large.peak.get(), BASE_OPERATIONS);
    }
}

#[tokio::test(start_paused = true)]
async fn write_counts_the_values_that_its_operation_has_read() {
    let cluster = &FakeCluster::default();
    let delete = |_| async move {
        cluster.request(None, sleep(SYNC / 100)).await?;
        report_values(|| 1 << 20);
        cluster.request(Some(10), sleep(SYNC)).await
    };
    run(200, delete).await;
    assert_eq!(cluster.peak.get(), BASE_OPERATIONS);
}

#[tokio::test(start_paused = true)]
async fn window_follows_the_rate_of_a_slow_node() {
    let cluster = FakeCluster::default();
    let (idle_at, latency) = (&Cell::new(Instant::now()), &Cell::new(Duration::ZERO));
    let serve = || async move {
        idle_at.update(|instant| instant + Duration::from_millis(15));
        latency.set(idle_at.get() - Instant::now());
        assert!(latency.get() < TIMEOUT / 2);
        sleep_until(idle_at.get()).await;
    };
    run(5000, |_| cluster.request(Some(30), serve())).await;
    assert!(latency.get() < TIMEOUT / 4, "{latency:?}");
}

#[tokio::test(start_paused = true)]
async fn failures_shrink_the_window_to_its_base() {
    let cluster = &FakeCluster::default();
    let fail = |index| async move {
        if index == 500 {
            cluster.peak.set(0);
        }
        cluster.request(Some(10), sleep(SYNC / 100)).await.and(Err(()))
    };
    run(1000, fail).await;
    assert_eq!(cluster.peak.get(), BASE_OPERATIONS);
}

#[tokio::test(start_paused = true)]
async fn windows_of_one_client_share_a_bound() {
    let cluster = FakeCluster::default();
    join_all((0..20).map(|_| run(2000, |_| cluster.request(Some(10), sleep(SYNC))))).await;
    assert!(cluster.peak.get() <= SHARED_WRITES_MAX + 20 * BASE_OPERATIONS, "{:?}", cluster.peak);
}

#[tokio::test(start_paused = true)]
async fn sequential_window_runs_one_operation_at_a_time() {
    let cluster = FakeCluster::default();
    let writes = stream::iter(0..10).map(|_| cluster.request(Some(10), sleep(SYNC)));
    assert_eq!(Windowed::new(writes).with_base(0).count().await, 10);
    assert_eq!(cluster.peak.get(), 1);
}
