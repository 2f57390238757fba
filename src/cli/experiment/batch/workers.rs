//! Runs a bounded number of simulations at once, and listens for Ctrl-C meanwhile.

use std::io;
use std::num::NonZeroUsize;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::cli::failure::{Diagnostic, SignalError};
use crate::cli::signals::ShutdownSignals;
use crate::cli::values::positive_count;

// The flag that limits parallelism.
#[derive(Debug, clap::Args)]
pub(crate) struct WorkerArgs {
    /// Number of simulations to run at once [default: the number of available CPU cores]
    #[arg(long, short, value_name = "COUNT", hide_short_help = true, value_parser = positive_count)]
    jobs: Option<NonZeroUsize>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot start a simulation thread: {0}")]
pub(crate) struct SpawnWorkerError(#[from] io::Error);

impl Diagnostic for SpawnWorkerError {
    fn hint(&self) -> Option<String> {
        Some("lower --jobs".to_owned())
    }
}

/// The end of the simulation with the key `K`, or a shutdown signal.
pub(crate) enum WorkerEvent<K, T> {
    Finished(K, T),
    /// The panic hook has already printed the message.
    Panicked(K),
    Interrupted,
}

/// The running simulations. A simulation cannot be canceled, so those that are abandoned end with the process.
pub(crate) struct Workers<K, T> {
    limit: usize,
    running: usize,
    sender: mpsc::UnboundedSender<WorkerEvent<K, T>>,
    receiver: mpsc::UnboundedReceiver<WorkerEvent<K, T>>,
    signals: ShutdownSignals,
}

impl<K: Send + 'static, T: Send + 'static> Workers<K, T> {
    pub(crate) fn new(args: &WorkerArgs) -> Result<Self, SignalError> {
        let limit = args.jobs.or_else(|| thread::available_parallelism().ok()).map_or(1, NonZeroUsize::get);
        let (sender, receiver) = mpsc::unbounded_channel();
        Ok(Self {
            limit,
            running: 0,
            sender,
            receiver,
            signals: ShutdownSignals::new().map_err(SignalError)?,
        })
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.running < self.limit
    }

    /// Runs `simulate` on a new thread. The thread is named after `seed`, so that a panic message shows the seed.
    pub(crate) fn spawn(
        &mut self,
        key: K,
        seed: u64,
        simulate: impl FnOnce() -> T + Send + 'static,
    ) -> Result<(), SpawnWorkerError> {
        let sender = self.sender.clone();
        thread::Builder::new().name(format!("seed {seed}")).spawn(move || {
            let event = match catch_unwind(AssertUnwindSafe(simulate)) {
                Ok(output) => WorkerEvent::Finished(key, output),
                Err(_) => WorkerEvent::Panicked(key),
            };
            // The receiver is gone if the command was interrupted or has failed.
            sender.send(event).ok();
        })?;
        self.running += 1;
        Ok(())
    }

    /// Waits for the next event. Returns `None` if no simulation is running.
    pub(crate) async fn next(&mut self) -> Option<WorkerEvent<K, T>> {
        if self.running == 0 {
            return None;
        }
        tokio::select! {
            biased;
            () = self.signals.recv() => Some(WorkerEvent::Interrupted),
            event = self.receiver.recv() => {
                self.running -= 1;
                event
            }
        }
    }
}

/// Estimates the time that the `remaining` simulations take, if `done` simulations took `elapsed`.
pub(crate) fn time_left(elapsed: Duration, done: u64, remaining: f64) -> humantime::Duration {
    let seconds = elapsed.as_secs_f64() * remaining.max(0.0) / done.max(1) as f64;
    Duration::try_from_secs_f64(seconds.ceil()).unwrap_or(Duration::MAX).into()
}
