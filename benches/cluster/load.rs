//! The keys that the benchmarks preload, and the open-loop background load of the repair benchmark.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::{Client, Consistency, Context, RequestError};
use chinwag_load::{Arrivals, KeyChoice, Load, LoadGenerator, LoadSession, OperationStats, ValueContents};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// The number of puts in flight while the keys are loaded.
const LOADERS: usize = 64;
/// The size of every value.
pub(crate) const VALUE_BYTES: usize = 100;
/// The interval at which `between` checks for outstanding requests.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The latest causal context of each key, so that a put replaces the key's value.
type Contexts = Arc<[Mutex<Option<Context>>]>;

pub(crate) fn key(number: usize) -> String {
    format!("key-{number}")
}

/// Returns a generator of equally many gets and puts.
fn generator(keys: usize, arrivals: Arrivals, seed: u64) -> LoadGenerator {
    LoadGenerator::new(Load {
        arrivals,
        keys,
        key_choice: KeyChoice::Uniform,
        read_percent: 50,
        value_bytes: VALUE_BYTES,
        value_contents: ValueContents::Independent,
        seed,
    })
}

/// Writes `keys` keys at consistency level `all`, and returns their contexts.
pub(crate) async fn preload(client: &Client, keys: usize) -> Result<Contexts, RequestError> {
    let contexts: Contexts = (0..keys).map(|_| Mutex::default()).collect();
    let session = Session { client: client.consistency(Consistency::All), contexts: contexts.clone() };
    generator(keys, Arrivals::Closed, 0).preload(vec![session; LOADERS]).await?;
    Ok(contexts)
}

#[derive(Debug, Clone)]
struct Session {
    client: Client,
    contexts: Contexts,
}

impl LoadSession for Session {
    type Error = RequestError;

    async fn get(&mut self, number: usize) -> Result<(), RequestError> {
        self.client.get(key(number)).await.map(drop)
    }

    async fn put(&mut self, number: usize, value: Bytes) -> Result<(), RequestError> {
        let mut put = self.client.put(key(number), value);
        if let Some(context) = self.contexts[number].lock().clone() {
            put = put.context(context);
        }
        let result = put.await?;
        *self.contexts[number].lock() = Some(result.context);
        Ok(())
    }
}

/// A background load that runs until it is stopped.
#[derive(Debug)]
pub(crate) struct BackgroundLoad {
    generator: LoadGenerator,
    task: JoinHandle<()>,
    /// The completed requests, by their position in the schedule.
    log: Arc<Mutex<BTreeMap<u64, CompletedRequest>>>,
}

#[derive(Debug)]
struct CompletedRequest {
    due: Instant,
    /// The latency since `due`.
    latency: Duration,
    error: Option<String>,
}

impl BackgroundLoad {
    /// Starts sending gets and puts of random keys, at a mean of `rate` requests per second, spread evenly
    /// over `clients`.
    pub(crate) fn start(clients: &[Client], contexts: &Contexts, rate: f64, seed: u64) -> Self {
        let generator = generator(contexts.len(), Arrivals::Poisson { rate }, seed);
        let session = |client: &Client| Session { client: client.clone(), contexts: contexts.clone() };
        let sessions: Vec<Session> = clients.iter().map(session).collect();
        let log = Arc::new(Mutex::new(BTreeMap::new()));
        let task = tokio::spawn(run_and_log(generator.clone(), sessions, log.clone()));
        Self { generator, task, log }
    }

    /// Returns the measurements of the requests that were due between `from` and `to`, once all of them have
    /// completed.
    pub(crate) async fn between(&self, from: Instant, to: Instant) -> OperationStats {
        while !self.is_complete_until(to) {
            sleep(POLL_INTERVAL).await;
        }
        let mut stats = OperationStats::default();
        for request in self.log.lock().values().filter(|request| (from..to).contains(&request.due)) {
            stats.record(request.latency, request.error.as_ref());
        }
        stats
    }

    /// Returns true if the log has no gap before a request that was due at `time` or later.
    fn is_complete_until(&self, time: Instant) -> bool {
        let log = self.log.lock();
        let mut gapless = log.iter().zip(0..).take_while(|((number, _), expected)| *number == expected);
        gapless.any(|((_, request), _)| request.due >= time)
    }

    /// Stops the load, after waiting for the requests in flight.
    pub(crate) async fn end(self) {
        self.generator.stop();
        self.task.await.expect("the load does not panic");
    }
}

async fn run_and_log(
    generator: LoadGenerator,
    sessions: Vec<Session>,
    log: Arc<Mutex<BTreeMap<u64, CompletedRequest>>>,
) {
    let running = generator.run_observed(sessions, Duration::MAX, move |completion| {
        let due = completion.due;
        let error = completion.error.map(ToString::to_string);
        log.lock().insert(completion.number, CompletedRequest { due, latency: due.elapsed(), error });
    });
    running.await;
}
