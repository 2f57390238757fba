//! Tests of the load generator in virtual time, against a store with a fixed response time.

use std::io;

use tokio::time::sleep;

use super::*;
use crate::ValueContents;

const RESPONSE_TIME: Duration = Duration::from_millis(10);
const SECOND: Duration = Duration::from_secs(1);
const LOAD: Load = Load {
    arrivals: Arrivals::Closed,
    keys: 6,
    key_choice: KeyChoice::Uniform,
    reads: 0.5,
    value_bytes: 8,
    value_contents: ValueContents::Overlapping,
    seed: 1,
};

/// A session that logs its keys. Clones share the log.
#[derive(Debug, Clone, Default)]
struct FakeSession {
    keys: Arc<Mutex<Vec<usize>>>,
    /// The number of puts that this session still rejects.
    puts_to_reject: u32,
    extra_delay: Duration,
}

impl LoadSession for FakeSession {
    type Error = io::Error;

    async fn get(&mut self, key: usize) -> io::Result<()> {
        self.keys.lock().push(key);
        sleep(RESPONSE_TIME + self.extra_delay).await;
        Ok(())
    }

    async fn put(&mut self, key: usize, value: Bytes) -> io::Result<()> {
        assert_eq!(value.len(), LOAD.value_bytes);
        self.get(key).await?;
        let Some(remaining) = self.puts_to_reject.checked_sub(1) else { return Ok(()) };
        self.puts_to_reject = remaining;
        Err(io::Error::other("rejected"))
    }
}

async fn run(load: Load, sessions: usize, duration: Duration) -> LoadStats {
    LoadGenerator::new(load).run(vec![FakeSession::default(); sessions], duration).await
}

#[tokio::test(start_paused = true)]
async fn closed_loop_sends_as_fast_as_the_store_responds() {
    let stats = run(LOAD, 4, SECOND).await;
    assert_eq!(stats.total().succeeded(), 400);
    assert!(stats.gets.succeeded() > 100 && stats.puts.succeeded() > 100);
    assert_eq!(stats.total().latency_ms_at(1.0).round(), 10.0);
}

#[tokio::test(start_paused = true)]
async fn blocked_session_keeps_its_share_of_an_open_loop_and_delays_no_other() {
    let load = Load { arrivals: Arrivals::Periodic { rate: 500.0 }, reads: 0.0, ..LOAD };
    let blocked = FakeSession { puts_to_reject: 1, extra_delay: SECOND / 10, ..FakeSession::default() };
    let stats = LoadGenerator::new(load).run(vec![FakeSession::default(), blocked], SECOND).await;
    assert_eq!((stats.puts.succeeded(), stats.puts.failed(), stats.stalls), (250, 250, 0));
    assert_eq!(
        [0.5, 0.51, 1.0].map(|quantile| stats.puts.latency_ms_at(quantile).round()),
        [10.0, 110.0, 110.0]
    );
}

#[tokio::test(start_paused = true)]
async fn wait_at_the_limit_of_an_open_loop_is_reported_and_counts_as_latency() {
    let load = Load { arrivals: Arrivals::Periodic { rate: (IN_FLIGHT_MAX + 1) as f64 }, ..LOAD };
    let slow = FakeSession { extra_delay: 10 * SECOND, ..FakeSession::default() };
    let stats = LoadGenerator::new(load).run(vec![slow], SECOND).await;
    assert_eq!((stats.stalls, (stats.total().latency_ms_at(1.0) / 1000.0).round()), (1, 19.0));
}

#[tokio::test(start_paused = true)]
async fn each_session_cycles_through_its_own_keys() {
    let sessions = vec![FakeSession::default(), FakeSession::default()];
    let generator = LoadGenerator::new(Load { key_choice: KeyChoice::PerSession, ..LOAD });
    generator.run(sessions.clone(), 4 * RESPONSE_TIME).await;
    assert_eq!(*sessions[0].keys.lock(), [0, 2, 4, 0]);
    assert_eq!(*sessions[1].keys.lock(), [1, 3, 5, 1]);
}

#[tokio::test(start_paused = true)]
async fn preload_writes_each_key_once() {
    let session = FakeSession::default();
    let generator = LoadGenerator::new(Load { value_contents: ValueContents::Independent, ..LOAD });
    generator.preload(vec![session.clone(); 4]).await.unwrap();
    assert_eq!(*session.keys.lock(), [0, 1, 2, 3, 4, 5]);
    assert_eq!(generator.preloaded(), 6);
}

#[tokio::test(start_paused = true)]
async fn preload_repeats_a_key_that_fails_briefly() {
    let session = FakeSession { puts_to_reject: 2, ..FakeSession::default() };
    LoadGenerator::new(LOAD).preload(vec![session.clone()]).await.unwrap();
    assert_eq!(*session.keys.lock(), [0, 0, 0, 1, 2, 3, 4, 5]);
}

#[tokio::test(start_paused = true)]
async fn a_lasting_error_ends_a_preload_but_not_a_run() {
    let sessions = vec![FakeSession { puts_to_reject: u32::MAX, ..FakeSession::default() }];
    let generator = LoadGenerator::new(LOAD);
    generator.preload(sessions.clone()).await.unwrap_err();
    let stats = generator.run(sessions, SECOND).await;
    assert_eq!(stats.gets.succeeded() + stats.puts.failed(), 100);
    assert_eq!(stats.total().first_error(), Some("rejected"));
}

#[tokio::test(start_paused = true)]
async fn stop_does_not_wait_for_operations_that_are_not_due() {
    let generator = LoadGenerator::new(Load { arrivals: Arrivals::Periodic { rate: 1.0 }, ..LOAD });
    let stopping = async {
        sleep(SECOND / 2).await;
        generator.stop();
    };
    let (stats, ()) = tokio::join!(generator.run(vec![FakeSession::default(); 64], Duration::MAX), stopping);
    assert_eq!(generator.completed(), 1);
    assert!(stats.elapsed < SECOND);
}

#[tokio::test(start_paused = true)]
async fn throughput_at_a_low_rate_is_measured_over_the_whole_duration() {
    let stats = run(Load { arrivals: Arrivals::Periodic { rate: 1.0 }, ..LOAD }, 4, SECOND).await;
    assert_eq!(stats.total().per_second(stats.elapsed), 1.0);
}
