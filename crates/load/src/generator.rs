//! The load generator: runs a task for each session of a closed loop, or for each operation of an open loop.

use std::fmt::Display;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::schedule::{Arrivals, KeyChoice, Load, Schedule, ScheduledOperation};
use crate::stats::LoadStats;

/// The number of times that a preload tries each key. A large preload takes minutes, and should survive a brief
/// stall of the store.
const PRELOAD_ATTEMPTS: u32 = 3;

/// The maximum number of operations in flight in an open loop, which bounds the generator's memory.
const IN_FLIGHT_MAX: usize = 10_000;

/// A client of a store that has one request in flight at a time. The implementation maps key numbers to keys.
pub trait LoadSession: Send + 'static {
    /// The error of a failed request.
    type Error: Display + Send + 'static;

    /// Reads a key.
    fn get(&mut self, key: usize) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Replaces the value of a key.
    fn put(&mut self, key: usize, value: Bytes) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Gives a key its initial value. A call that fails is repeated. The default is a put.
    fn preload(&mut self, key: usize, value: Bytes) -> impl Future<Output = Result<(), Self::Error>> + Send {
        self.put(key, value)
    }
}

/// Sends a [`Load`] through sessions. Clones share their progress counters and their stop signal.
#[derive(Debug, Clone)]
pub struct LoadGenerator {
    load: Load,
    progress: Arc<Progress>,
    stop: CancellationToken,
}

#[derive(Debug, Default)]
struct Progress {
    preloaded: AtomicU64,
    completed: AtomicU64,
}

impl LoadGenerator {
    /// Creates a generator, which sends nothing yet.
    pub fn new(load: Load) -> Self {
        Self { load, progress: Arc::default(), stop: CancellationToken::new() }
    }

    /// Makes all current and later preloads and runs return once their requests in flight have completed.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Returns the number of keys that have been preloaded.
    pub fn preloaded(&self) -> u64 {
        self.progress.preloaded.load(Relaxed)
    }

    /// Returns the number of operations that have succeeded or failed, excluding those of preloads.
    pub fn completed(&self) -> u64 {
        self.progress.completed.load(Relaxed)
    }

    /// Calls [`LoadSession::preload`] for every key, as fast as `sessions` can.
    ///
    /// # Errors
    /// If a key fails three times, returns its last error and cancels the other sessions. Some keys may have been
    /// written.
    pub async fn preload<S: LoadSession>(&self, sessions: Vec<S>) -> Result<(), S::Error> {
        let schedule = Arc::new(Mutex::new(Schedule::new(self.load)));
        let next_key = Arc::new(AtomicUsize::new(0));
        let mut tasks = JoinSet::new();
        for mut session in sessions {
            let generator = self.clone();
            let schedule = schedule.clone();
            let next_key = next_key.clone();
            tasks.spawn(async move {
                loop {
                    let key = next_key.fetch_add(1, Relaxed);
                    if key >= generator.load.keys || generator.stop.is_cancelled() {
                        return Ok::<_, S::Error>(());
                    }
                    let value = schedule.lock().next_value();
                    preload_key(&mut session, key, value).await?;
                    generator.progress.preloaded.fetch_add(1, Relaxed);
                }
            });
        }
        while let Some(joined) = tasks.join_next().await {
            joined.unwrap_or_else(|error| resume_unwind(error.into_panic()))?;
        }
        Ok(())
    }

    /// Sends all operations that are due within `duration`, and waits for them to complete. Failed operations
    /// are counted, and are not retried. In an open loop, the sessions take turns, and each operation uses a
    /// clone of its session.
    ///
    /// # Panics
    /// If a field of the [`Load`] is outside its documented range.
    pub async fn run<S: LoadSession + Clone>(&self, sessions: Vec<S>, duration: Duration) -> LoadStats {
        let run = Run::start(self, sessions.len(), duration);
        match self.load.arrivals {
            Arrivals::Closed => run.closed_loop(sessions).await,
            Arrivals::Periodic { .. } => run.open_loop(sessions).await,
        }
        run.finish()
    }

    /// Like [`run`](Self::run), for sessions that cannot be cloned. The loop is closed, whatever the load's
    /// arrivals are.
    ///
    /// # Panics
    /// See [`run`](Self::run).
    pub async fn run_closed<S: LoadSession>(&self, sessions: Vec<S>, duration: Duration) -> LoadStats {
        let run = Run::start(self, sessions.len(), duration);
        run.closed_loop(sessions).await;
        run.finish()
    }
}

/// The state that the sessions of one run share.
struct Run {
    generator: LoadGenerator,
    session_count: usize,
    schedule: Mutex<Schedule>,
    /// The measurements of all sessions. A histogram per session would not fit in the CPU cache, which the
    /// generator may share with the store.
    stats: Mutex<LoadStats>,
    start: Instant,
    duration: Duration,
}

impl Run {
    fn start(generator: &LoadGenerator, session_count: usize, duration: Duration) -> Arc<Self> {
        Arc::new(Self {
            generator: generator.clone(),
            session_count,
            schedule: Mutex::new(Schedule::new(generator.load)),
            stats: Mutex::default(),
            start: Instant::now(),
            duration,
        })
    }

    async fn closed_loop<S: LoadSession>(self: &Arc<Self>, sessions: Vec<S>) {
        let mut tasks = JoinSet::new();
        for (index, mut session) in sessions.into_iter().enumerate() {
            let run = self.clone();
            tasks.spawn(async move {
                for turn in 0.. {
                    let operation = run.next_operation(index, turn);
                    let due = Instant::now();
                    if due - run.start >= run.duration || run.generator.stop.is_cancelled() {
                        break;
                    }
                    run.send(&mut session, operation, due).await;
                }
            });
        }
        tasks.join_all().await;
    }

    async fn open_loop<S: LoadSession + Clone>(self: &Arc<Self>, sessions: Vec<S>) {
        let stop = &self.generator.stop;
        let mut tasks = JoinSet::new();
        let mut woke_at = self.start;
        for (position, index) in (0..sessions.len()).cycle().enumerate() {
            let operation = self.next_operation(index, position / sessions.len());
            let Some(offset) = operation.due.filter(|offset| *offset < self.duration) else { break };
            let due = self.start + offset;
            if Instant::now() < due {
                stop.run_until_cancelled(sleep_until(due)).await;
                woke_at = Instant::now();
            }
            // A generator that is behind its schedule must still let the operations run.
            consume_budget().await;
            let mut finished = tasks.try_join_next();
            if tasks.len() >= IN_FLIGHT_MAX {
                self.stats.lock().stalls += 1;
                finished = tasks.join_next().await;
            }
            if let Some(Err(error)) = finished {
                resume_unwind(error.into_panic());
            }
            if stop.is_cancelled() {
                break;
            }
            let run = self.clone();
            let mut session = sessions[index].clone();
            tasks.spawn(async move {
                // The lateness of the timer does not count as latency, but any other delay does.
                run.send(&mut session, operation, due.max(woke_at)).await;
            });
        }
        tasks.join_all().await;
    }

    /// Draws the next operation for the session at `index`, which has had `turn` operations before.
    fn next_operation(&self, index: usize, turn: usize) -> ScheduledOperation {
        let Load { keys, key_choice, .. } = self.generator.load;
        let mut operation = self.schedule.lock().next_operation();
        if matches!(key_choice, KeyChoice::PerSession) && index < keys {
            let own_keys = (keys - index).div_ceil(self.session_count);
            operation.key = index + turn % own_keys * self.session_count;
        }
        operation
    }

    /// Sends an operation, and records its latency since `measured_from`.
    async fn send<S: LoadSession>(
        &self,
        session: &mut S,
        ScheduledOperation { key, value, .. }: ScheduledOperation,
        measured_from: Instant,
    ) {
        let is_get = value.is_none();
        let result = match value {
            None => session.get(key).await,
            Some(value) => session.put(key, value).await,
        };
        let latency = measured_from.elapsed();
        let LoadStats { gets, puts, .. } = &mut *self.stats.lock();
        let stats = if is_get { gets } else { puts };
        stats.record(latency, result.err());
        self.generator.progress.completed.fetch_add(1, Relaxed);
    }

    fn finish(&self) -> LoadStats {
        let stats = std::mem::take(&mut *self.stats.lock());
        // In an open loop, the last operation may complete long before the end of the run.
        let shortest = if self.generator.stop.is_cancelled() { Duration::ZERO } else { self.duration };
        LoadStats { elapsed: self.start.elapsed().max(shortest), ..stats }
    }
}

async fn preload_key<S: LoadSession>(session: &mut S, key: usize, value: Bytes) -> Result<(), S::Error> {
    for _ in 1..PRELOAD_ATTEMPTS {
        if session.preload(key, value.clone()).await.is_ok() {
            return Ok(());
        }
    }
    session.preload(key, value).await
}

#[cfg(test)]
mod tests;
