//! The worker threads of a batch. A simulation creates its own tokio runtime, so it needs its own thread.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{iter, thread};

use super::runner::{BatchError, BatchRunner};
use crate::sweep::SimulationError;

/// How often the interrupt flag is checked while no simulation finishes.
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The work of one thread. The label and the seed identify the job in errors.
pub(super) struct Job<T> {
    label: String,
    seed: u64,
    simulate: Box<dyn FnOnce() -> Result<T, SimulationError> + Send>,
}

impl<T> Job<T> {
    pub(super) fn new(
        label: String,
        seed: u64,
        simulate: impl FnOnce() -> Result<T, SimulationError> + Send + 'static,
    ) -> Self {
        Self { label, seed, simulate: Box::new(simulate) }
    }

    fn run(self) -> Result<T, BatchError> {
        let Self { label, seed, simulate } = self;
        match catch_unwind(AssertUnwindSafe(simulate)) {
            Ok(Ok(output)) => Ok(output),
            Ok(Err(source)) => Err(BatchError::Simulation { label, seed, source: Box::new(source) }),
            Err(_) => Err(BatchError::Panicked { label, seed }),
        }
    }
}

/// The key of a job, and its outcome.
type FinishedJob<K, T> = (K, Result<T, BatchError>);

/// A bounded number of running jobs, which the caller identifies by keys of the type `K`.
pub(super) struct Workers<K, T> {
    limit: usize,
    running: usize,
    sender: mpsc::Sender<FinishedJob<K, T>>,
    receiver: mpsc::Receiver<FinishedJob<K, T>>,
    interrupt: Arc<AtomicBool>,
    has_cache: bool,
}

impl<K: Send + 'static, T: Send + 'static> Workers<K, T> {
    pub(super) fn new(runner: &BatchRunner) -> Self {
        let (sender, receiver) = mpsc::channel();
        Self {
            limit: runner.jobs.get(),
            running: 0,
            sender,
            receiver,
            interrupt: Arc::clone(&runner.interrupt),
            has_cache: runner.cache.is_some(),
        }
    }

    /// Starts a job from `next_job` for each idle worker.
    fn start(&mut self, mut next_job: impl FnMut() -> Option<(K, Job<T>)>) -> Result<(), BatchError> {
        while self.running < self.limit
            && let Some((key, job)) = next_job()
        {
            self.check_interrupt()?;
            let sender = self.sender.clone();
            // A panic message shows the thread's name.
            let thread = thread::Builder::new().name(format!("seed {}", job.seed));
            // The receiver is gone if the batch was interrupted or has failed.
            thread.spawn(move || sender.send((key, job.run())).ok()).map_err(BatchError::Spawn)?;
            self.running += 1;
        }
        Ok(())
    }

    /// Starts a job from `next_job` for each idle worker, and waits for any job to finish. Returns `None` if
    /// no job is running.
    pub(super) fn advance(
        &mut self,
        next_job: impl FnMut() -> Option<(K, Job<T>)>,
    ) -> Result<Option<FinishedJob<K, T>>, BatchError> {
        self.start(next_job)?;
        while self.running > 0 {
            self.check_interrupt()?;
            if let Ok(finished) = self.receiver.recv_timeout(INTERRUPT_POLL_INTERVAL) {
                self.running -= 1;
                return Ok(Some(finished));
            }
        }
        Ok(None)
    }

    fn check_interrupt(&self) -> Result<(), BatchError> {
        if self.interrupt.load(Ordering::Relaxed) {
            return Err(BatchError::Interrupted { has_cache: self.has_cache });
        }
        Ok(())
    }
}

impl BatchRunner {
    /// Runs `jobs` in parallel, and yields their outcomes in the order of `jobs`, up to the first error. A
    /// job is taken from `jobs` only when it starts.
    pub(super) fn run_in_order<T: Send + 'static>(
        &self,
        jobs: impl Iterator<Item = Job<T>>,
    ) -> impl Iterator<Item = Result<T, BatchError>> {
        let mut workers = Workers::new(self);
        let mut jobs = jobs.enumerate();
        let mut finished: BTreeMap<usize, Result<T, BatchError>> = BTreeMap::new();
        let mut wait_for = move |wanted| -> Result<Option<T>, BatchError> {
            while !finished.contains_key(&wanted)
                && let Some((index, outcome)) = workers.advance(|| jobs.next())?
            {
                finished.insert(index, outcome);
            }
            let output = finished.remove(&wanted).transpose()?;
            // The workers stay busy while the caller processes the output. A single worker waits, so that
            // only one run is in memory at a time.
            if workers.limit > 1 {
                workers.start(|| jobs.next())?;
            }
            Ok(output)
        };
        let mut next_index = Some(0);
        iter::from_fn(move || {
            let index = next_index?;
            let outcome = wait_for(index).transpose()?;
            next_index = outcome.is_ok().then_some(index + 1);
            Some(outcome)
        })
    }

    pub(super) fn run_one<T: Send + 'static>(&self, job: Job<T>) -> Result<T, BatchError> {
        self.run_in_order(iter::once(job)).next().expect("every job has an outcome")
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn job<T>(seed: u64, work: impl FnOnce() -> T + Send + 'static) -> Job<T> {
        Job::new("test".to_owned(), seed, || Ok(work()))
    }

    fn runner(jobs: usize) -> BatchRunner {
        BatchRunner::default().with_jobs(jobs.try_into().unwrap())
    }

    #[test]
    fn outcomes_keep_their_order_when_a_later_job_finishes_first() {
        let (sender, receiver) = mpsc::channel();
        // The first job waits for the third, which starts only after the second has finished.
        let jobs = [
            job(1, move || receiver.recv().unwrap()),
            job(2, || 2),
            job(3, move || sender.send(1).map(|()| 3).unwrap()),
        ];
        let outputs: Result<Vec<_>, _> = runner(2).run_in_order(jobs.into_iter()).collect();
        assert_eq!(outputs.unwrap(), [1, 2, 3]);
    }

    #[test]
    fn panic_ends_the_batch_and_names_its_seed() {
        let mut seeds = 1..10;
        let jobs = seeds.by_ref().map(|seed| job(seed, move || assert_ne!(seed, 2)));
        let outcomes: Vec<_> = runner(1).run_in_order(jobs).collect();
        assert_matches!(outcomes[..], [Ok(()), Err(BatchError::Panicked { seed: 2, .. })], "{outcomes:?}");
        assert_eq!(seeds.next(), Some(3), "no further job was started");
    }

    #[test]
    fn interrupt_does_not_wait_for_a_running_job() {
        let interrupt = Arc::new(AtomicBool::new(false));
        let (_sender, receiver) = mpsc::channel::<()>();
        let outcome = runner(1).with_interrupt(Arc::clone(&interrupt)).run_one(job(1, move || {
            interrupt.store(true, Ordering::Relaxed);
            receiver.recv()
        }));
        assert_matches!(outcome, Err(BatchError::Interrupted { has_cache: false }));
    }
}
