//! Requests at a constant rate, whatever becomes of them, and what became of each. Knows nothing of what is measured.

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

/// Puts under way while the keys are written.
const LOADERS: usize = 64;
/// How often it is looked whether requests are answered.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Covers what is held of each key, so that a put replaces it.
type Contexts = Vec<Option<Context>>;

/// Requests that go on until they are stopped.
#[derive(Debug)]
pub(crate) struct BackgroundLoad {
    stop: CancellationToken,
    driver: JoinHandle<()>,
    log: Arc<Mutex<RequestLog>>,
}

#[derive(Debug, Default)]
struct RequestLog {
    results: Vec<RequestResult>,
    /// When requests were due that have no answer yet.
    in_flight: BTreeMap<u64, Instant>,
    contexts: Contexts,
}

/// What became of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestResult {
    due: Instant,
    /// From when it was due.
    pub(crate) latency: Duration,
    pub(crate) failed: bool,
}

pub(crate) fn key(number: usize) -> String {
    format!("key-{number}")
}

/// Random bytes, which nothing on the way can compress.
pub(crate) fn value(seed: u64) -> Vec<u8> {
    StdRng::seed_from_u64(seed).random::<[u8; 100]>().into()
}

/// Writes so many keys at all of their owners.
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
    /// Sends gets and puts of keys drawn at random, each to one of `clients`, `rate` a second on average.
    pub(crate) fn start(clients: Vec<Client>, contexts: Contexts, rate: f64, seed: u64) -> Self {
        let log = Arc::new(Mutex::new(RequestLog { contexts, ..RequestLog::default() }));
        let stop = CancellationToken::new();
        let driver =
            tokio::spawn(drive(clients, log.clone(), rate, StdRng::seed_from_u64(seed), stop.clone()));
        Self { stop, driver, log }
    }

    /// What became of the requests that were due in this time, once all of them are answered.
    pub(crate) async fn between(&self, from: Instant, to: Instant) -> Vec<RequestResult> {
        while self.log.lock().in_flight.values().any(|due| *due < to) {
            sleep(POLL_INTERVAL).await;
        }
        self.log.lock().results.iter().copied().filter(|result| (from..to).contains(&result.due)).collect()
    }

    /// Stops; what is under way is answered first.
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
        let (number, is_put) = (rng.random_range(0..keys), rng.random::<bool>());
        log.lock().in_flight.insert(id, due);
        let (client, log) = (client.clone(), log.clone());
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
