//! An open-loop load generator: sends requests at a fixed mean rate, whether or not they are answered, and
//! records each result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::{Client, Consistency, Context, RequestError};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

/// The number of puts in flight while the keys are loaded.
const LOADERS: usize = 64;
/// The interval at which `between` checks for outstanding requests.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The latest causal context of each key, so that a put replaces the key's value.
type Contexts = Vec<Option<Context>>;

/// A background load that runs until it is stopped.
#[derive(Debug)]
pub(crate) struct BackgroundLoad {
    stop: CancellationToken,
    driver: JoinHandle<()>,
    log: Arc<Mutex<RequestLog>>,
}

#[derive(Debug, Default)]
struct RequestLog {
    results: Vec<RequestResult>,
    /// The scheduled start time of each request in flight.
    in_flight: BTreeMap<u64, Instant>,
    contexts: Contexts,
}

/// The result of one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestResult {
    due: Instant,
    /// The latency, measured from the scheduled start time.
    pub(crate) latency: Duration,
    pub(crate) failed: bool,
}

pub(crate) fn key(number: usize) -> String {
    format!("key-{number}")
}

/// Returns 100 random bytes, which cannot be compressed.
pub(crate) fn value(seed: u64) -> Vec<u8> {
    StdRng::seed_from_u64(seed).random::<[u8; 100]>().into()
}

/// Writes `keys` keys at consistency level `all`, and returns their contexts.
pub(crate) async fn preload(client: &Client, keys: usize) -> Result<Contexts, RequestError> {
    let mut writing = JoinSet::new();
    for loader in 0..LOADERS {
        let client = client.clone();
        writing.spawn(async move {
            let mut written = Vec::new();
            for number in (loader..keys).step_by(LOADERS) {
                let put = client.put(key(number), value(number as u64)).consistency(Consistency::All);
                written.push((number, put.await?.context));
            }
            Ok::<_, RequestError>(written)
        });
    }
    let mut contexts = vec![None; keys];
    while let Some(written) = writing.join_next().await {
        for (number, context) in written.expect("a filler does not panic")? {
            contexts[number] = Some(context);
        }
    }
    Ok(contexts)
}

impl BackgroundLoad {
    /// Starts sending gets and puts of random keys, at a mean of `rate` requests per second, round-robin over
    /// `clients`.
    pub(crate) fn start(clients: Vec<Client>, contexts: Contexts, rate: f64, seed: u64) -> Self {
        let log = Arc::new(Mutex::new(RequestLog { contexts, ..RequestLog::default() }));
        let stop = CancellationToken::new();
        let driver =
            tokio::spawn(drive(clients, log.clone(), rate, StdRng::seed_from_u64(seed), stop.clone()));
        Self { stop, driver, log }
    }

    /// Returns the results of the requests scheduled between `from` and `to`, once all of them have
    /// completed.
    pub(crate) async fn between(&self, from: Instant, to: Instant) -> Vec<RequestResult> {
        while self.log.lock().in_flight.values().any(|due| *due < to) {
            sleep(POLL_INTERVAL).await;
        }
        self.log.lock().results.iter().copied().filter(|result| (from..to).contains(&result.due)).collect()
    }

    /// Stops the load, after waiting for the requests in flight.
    pub(crate) async fn end(self) {
        self.stop.cancel();
        self.driver.await.expect("the load does not panic");
    }
}

async fn drive(
    clients: Vec<Client>,
    log: Arc<Mutex<RequestLog>>,
    rate: f64,
    mut rng: StdRng,
    stop: CancellationToken,
) {
    let keys = log.lock().contexts.len();
    let mut requests = JoinSet::new();
    let mut due = Instant::now();
    for (id, client) in (0..).zip(clients.iter().cycle()) {
        due += Duration::from_secs_f64(-(1.0 - rng.random::<f64>()).ln() / rate);
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            () = sleep_until(due) => {}
        }
        let number = rng.random_range(0..keys);
        let is_put = rng.random::<bool>();
        log.lock().in_flight.insert(id, due);
        let client = client.clone();
        let log = log.clone();
        requests.spawn(async move {
            let failed = send_request(&client, &log, number, is_put.then(|| value(id))).await.is_err();
            let mut log = log.lock();
            log.in_flight.remove(&id);
            log.results.push(RequestResult { due, latency: due.elapsed(), failed });
        });
        while requests.try_join_next().is_some() {}
    }
    requests.join_all().await;
}

async fn send_request(
    client: &Client,
    log: &Mutex<RequestLog>,
    number: usize,
    value: Option<Vec<u8>>,
) -> Result<(), RequestError> {
    let Some(value) = value else { return client.get(key(number)).await.map(drop) };
    let context = log.lock().contexts[number].clone();
    let put = client.put(key(number), value);
    let put_result = match context {
        Some(context) => put.context(context).await?,
        None => put.await?,
    };
    log.lock().contexts[number] = Some(put_result.context);
    Ok(())
}
