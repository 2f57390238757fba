//! `chinwag bench`: how many operations a cluster answers and how long each takes. Refuses to judge what is answered:
//! `observe` does, and costs the client more for it.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::{Client, Consistency, Context, RequestError};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep_until};

use super::connection::{Connection, InBucket, Level, Output};
use super::failure::{Exit, Failure, NoRandomness, NoSignals};
use super::output;
use super::progress::Progress;
use super::request::{read_failed, write_failed};
use super::signals::asked_to_end;
use super::table::{Align, table};

/// Measure how many operations a cluster answers, and how fast
///
/// Sessions ask all members that are alive, each one thing at a time, for keys of the bench's own (`bench:0` and on), which
/// are put first and stay. Puts bring the context last seen of their key; one that is refused for the siblings it has not seen
/// gets the key and tries again, which counts as one put. What is stale is not looked for: that is
/// `chinwag observe --store chinwag://HOST:PORT`.
#[derive(Debug, clap::Args)]
pub(crate) struct BenchCommand {
    #[command(flatten)]
    load: Load,

    /// How long to measure; Ctrl-C ends it sooner, with what was measured until then
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, default_value = "10s")]
    duration: Duration,

    /// Connections to each member, shared by the sessions
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    connections: u16,

    #[command(flatten)]
    level: Level,

    #[command(flatten)]
    bucket: InBucket,

    #[command(flatten)]
    output: Output,

    #[command(flatten)]
    connection: Connection,
}

/// What is asked, and how often.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Load")]
struct Load {
    /// Operations per second, over all sessions [default: as many as are answered]
    ///
    /// Latency then counts from when an operation was due, even if its session still waited for an answer (open loop). Without
    /// it each session sends its next operation when the last is answered (closed loop): a slow cluster is asked less, and its
    /// latencies look better than they are.
    #[arg(long, value_name = "OPS", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,

    /// Concurrent sessions, each of which asks one thing at a time
    #[arg(long, value_name = "COUNT", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    sessions: u32,

    /// How many of a hundred operations are gets; the others are puts
    #[arg(long, value_name = "PERCENT", default_value_t = 50, value_parser = clap::value_parser!(u8).range(..=100))]
    reads: u8,

    /// Keys to choose from, each as likely
    #[arg(long, value_name = "COUNT", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    records: u32,

    /// The size of written values, up to 2 MiB
    #[arg(long, value_name = "BYTES", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=2 << 20))]
    value_bytes: u32,
}

impl BenchCommand {
    pub(crate) async fn run(self) -> Result<Exit, Failure> {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(NoRandomness)?;
        let mut clients = Vec::new();
        for _ in 0..self.connections {
            clients.extend(self.connection.client_of_each().await?.into_iter().map(|it| self.bucket.of(it)));
        }
        let Level { consistency, primaries } = self.level;
        let clients = clients.into_iter().map(|it| it.primaries(primaries)).collect();
        let bench = Arc::new(Bench::new(self.load, consistency, clients, StdRng::from_seed(seed)));
        let mut measuring = pin!(measure(&bench, self.duration));
        let ended = tokio::select! {
            biased;
            ended = &mut measuring => ended,
            interrupted = asked_to_end() => {
                interrupted.map_err(NoSignals)?;
                bench.is_over.store(true, Relaxed);
                measuring.await
            }
        };
        let elapsed = bench.started.lock().map_or(Duration::ZERO, |started| started.elapsed());
        for client in &bench.clients {
            client.close().await;
        }
        ended?;
        let results = bench.results.lock();
        let [gets, puts] = &*results;
        for (what, Results { error, .. }) in [("get", gets), ("put", puts)] {
            if let Some(error) = error {
                output::note(&format!("the first {what} that failed: {error}"));
            }
        }
        if self.output.json {
            output::print_json(&json!({
                "seconds": elapsed.as_secs_f64(),
                "get": gets.json(elapsed),
                "put": puts.json(elapsed),
            }))?;
        } else {
            output::print(&render(&results, elapsed))?;
        }
        Ok(Exit::Done)
    }
}

/// A load under way.
struct Bench {
    load: Load,
    consistency: Consistency,
    clients: Vec<Client>,
    /// The context last seen of each key.
    contexts: Vec<Mutex<Option<Context>>>,
    /// Twice as long as a value; each is a part of it.
    noise: Bytes,
    rng: Mutex<StdRng>,
    /// When measuring began.
    started: Mutex<Option<Instant>>,
    is_over: AtomicBool,
    done: AtomicU64,
    /// Of gets and of puts.
    results: Mutex<[Results; 2]>,
}

/// What came of operations of one kind.
#[derive(Debug, Clone)]
struct Results {
    /// Of those that were answered, in microseconds.
    latencies: Histogram<u64>,
    failed: u64,
    /// What the first of them failed with.
    error: Option<String>,
}

/// Latencies keep this many digits.
const DIGITS: u8 = 3;

impl Default for Results {
    fn default() -> Self {
        let latencies = Histogram::new(DIGITS).expect("a histogram may keep three digits");
        Self { latencies, failed: 0, error: None }
    }
}

impl Results {
    fn take(&mut self, latency: Duration, error: Option<Failure>) {
        match error {
            None => {
                let latency = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
                // Memory for a longer one than ever is there.
                self.latencies.record(latency).expect("the histogram grows");
            }
            Some(error) => {
                self.failed += 1;
                self.error.get_or_insert_with(|| error.to_string());
            }
        }
    }

    fn add(&mut self, other: Self) {
        self.latencies.add(other.latencies).expect("the histogram grows");
        self.failed += other.failed;
        self.error = self.error.take().or(other.error);
    }

    fn per_second(&self, elapsed: Duration) -> f64 {
        self.latencies.len() as f64 / elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// The latency that this share of operations kept to, in milliseconds.
    fn within(&self, share: f64) -> f64 {
        self.latencies.value_at_quantile(share) as f64 / 1000.0
    }

    fn json(&self, elapsed: Duration) -> Json {
        json!({
            "answered": self.latencies.len(),
            "failed": self.failed,
            "per_second": self.per_second(elapsed),
            "p50_ms": self.within(0.5),
            "p99_ms": self.within(0.99),
            "p999_ms": self.within(0.999),
            "max_ms": self.within(1.0),
        })
    }
}

impl Bench {
    fn new(load: Load, consistency: Consistency, clients: Vec<Client>, mut rng: StdRng) -> Self {
        let mut noise = vec![0; 2 * load.value_bytes as usize];
        rng.fill(&mut noise[..]);
        Self {
            contexts: (0..load.records).map(|_| Mutex::default()).collect(),
            load,
            consistency,
            clients,
            noise: noise.into(),
            rng: Mutex::new(rng),
            started: Mutex::default(),
            is_over: AtomicBool::new(false),
            done: AtomicU64::new(0),
            results: Mutex::default(),
        }
    }

    fn value(&self, rng: &mut StdRng) -> Bytes {
        let (from, length) = (rng.random_range(..=self.noise.len() / 2), self.noise.len() / 2);
        self.noise.slice(from..from + length)
    }

    /// Whether the key has one value, of the size that is asked for.
    async fn get(&self, client: &Client, key: usize) -> Result<bool, RequestError> {
        let value = client.get(name(key)).consistency(self.consistency).await?;
        *self.contexts[key].lock() = Some(value.context);
        Ok(matches!(&value.siblings[..], [only] if only.value.len() == self.noise.len() / 2))
    }

    /// Sessions that put one key at the same time leave siblings. Where these are too much for it, it reconciles, as it is told to.
    async fn put(&self, client: &Client, key: usize, value: Bytes) -> Result<(), RequestError> {
        loop {
            let mut put = client.put(name(key), value.clone()).consistency(self.consistency);
            let context = self.contexts[key].lock().clone();
            // Where the last writer wins there is none.
            if let Some(context) = context.clone().filter(|it| !it.is_empty()) {
                put = put.context(context);
            }
            match put.await {
                Err(refused @ RequestError::Invalid(_)) => {
                    self.get(client, key).await?;
                    if *self.contexts[key].lock() == context {
                        return Err(refused);
                    }
                }
                written => {
                    *self.contexts[key].lock() = Some(written?.context);
                    return Ok(());
                }
            }
        }
    }

    /// Puts every key that has no such value yet, and learns the contexts of the others.
    async fn fill(&self, session: usize, next: &AtomicUsize) -> Result<(), Failure> {
        let (client, mut rng) = (&self.clients[session % self.clients.len()], self.rng.lock().fork());
        while !self.is_over.load(Relaxed) {
            let key = next.fetch_add(1, Relaxed);
            if key >= self.contexts.len() {
                break;
            }
            if !self.get(client, key).await.map_err(read_failed)? {
                self.put(client, key, self.value(&mut rng)).await.map_err(write_failed)?;
            }
            self.done.fetch_add(1, Relaxed);
        }
        Ok(())
    }

    /// One session, until the end.
    async fn ask(&self, session: usize, due: &AtomicU64, started: Instant, end: Instant) {
        let (client, mut rng) = (&self.clients[session % self.clients.len()], self.rng.lock().fork());
        let mut results = <[Results; 2]>::default();
        let mut free = started;
        while !self.is_over.load(Relaxed) {
            let mut begun = Instant::now();
            if let Some(rate) = self.load.rate {
                let due = due.fetch_add(1, Relaxed) as f64 / f64::from(rate);
                let due = started + Duration::from_secs_f64(due);
                if due >= end {
                    break;
                }
                sleep_until(due).await;
                // That a timer is late is not the cluster's fault; that the session was not free is.
                begun = if due < free { due } else { Instant::now() };
            } else if begun >= end {
                break;
            }
            let key = rng.random_range(..self.contexts.len());
            let is_get = rng.random_ratio(self.load.reads.into(), 100);
            let error = if is_get {
                self.get(client, key).await.err().map(read_failed)
            } else {
                self.put(client, key, self.value(&mut rng)).await.err().map(write_failed)
            };
            free = Instant::now();
            results[usize::from(!is_get)].take(free - begun, error);
            self.done.fetch_add(1, Relaxed);
        }
        for (all, of_session) in self.results.lock().iter_mut().zip(results) {
            all.add(of_session);
        }
    }

    /// Shows how far it is until `sessions` have ended; what the first of them failed with, if any did.
    async fn watch(
        &self,
        mut sessions: JoinSet<Result<(), Failure>>,
        whole: u64,
        told: impl Fn(u64) -> (u64, String),
    ) -> Result<(), Failure> {
        let progress = Progress::new(whole);
        let mut ticks = interval(Duration::from_millis(250));
        let ended = loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    let (done, text) = told(self.done.load(Relaxed));
                    progress.show(done, &text);
                }
                ended = sessions.join_next() => match ended {
                    None => break Ok(()),
                    Some(Ok(Ok(()))) => {}
                    Some(Ok(Err(error))) => break Err(error),
                    Some(Err(panicked)) => std::panic::resume_unwind(panicked.into_panic()),
                }
            }
        };
        progress.clear();
        ended
    }
}

async fn measure(bench: &Arc<Bench>, duration: Duration) -> Result<(), Failure> {
    let each = || 0..bench.load.sessions as usize;
    let (next, mut sessions) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
    for session in each() {
        let (bench, next) = (bench.clone(), next.clone());
        sessions.spawn(async move { bench.fill(session, &next).await });
    }
    let records = u64::from(bench.load.records);
    bench.watch(sessions, records, |done| (done, format!("{done} of {records} keys are there"))).await?;
    bench.done.store(0, Relaxed);

    let (due, started) = (Arc::new(AtomicU64::new(0)), Instant::now());
    *bench.started.lock() = Some(started);
    let mut sessions = JoinSet::new();
    for session in each() {
        let (bench, due) = (bench.clone(), due.clone());
        sessions.spawn(async move {
            bench.ask(session, &due, started, started + duration).await;
            Ok(())
        });
    }
    let told = |done| (started.elapsed().as_secs(), format!("{done} operations"));
    bench.watch(sessions, duration.as_secs(), told).await
}

fn name(key: usize) -> String {
    format!("bench:{key}")
}

fn render([gets, puts]: &[Results; 2], elapsed: Duration) -> String {
    let right = |heading| (heading, Align::Right);
    let headings = [
        ("", Align::Left),
        right("per second"),
        right("p50 ms"),
        right("p99 ms"),
        right("p99.9 ms"),
        right("longest ms"),
        right("failed"),
    ];
    let row = |name: &str, results: &Results| {
        let latencies = [0.5, 0.99, 0.999, 1.0].map(|share| format!("{:.2}", results.within(share)));
        let mut row = vec![name.to_owned(), format!("{:.0}", results.per_second(elapsed))];
        row.extend(latencies);
        row.push(results.failed.to_string());
        row
    };
    let mut all = gets.clone();
    all.add(puts.clone());
    table(&headings, &[row("get", gets), row("put", puts), row("all", &all)])
}
