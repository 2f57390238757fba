//! `chinwag register lock`: runs a command while holding a lock. [`Client::lock`] implements the lease; this
//! module supervises the command's processes.

mod job;
mod processes;
mod supervisor;

use std::ffi::OsString;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{Client, ErrorCode, LEASE_RANGE, Lease, LeaseLost, LockError, LockWaitReason};
use job::Job;
pub(crate) use supervisor::LockHelperCommand;
use tokio::time::{Instant, timeout_at};

use crate::cli::connection::ConnectionArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::text::readable;
use crate::cli::request::{admin_failed, read_failed};

const DEFAULT_BUCKET: &str = "locks";

/// Run a command while holding a distributed lock
///
/// Waits for the lock, runs the command, and exits with the command's exit code. The command receives a
/// fencing token in the environment variable `CHINWAG_FENCING_TOKEN`. Signals are forwarded to the command.
/// On Linux, the lock is held until all of the command's descendant processes have also exited. These
/// processes are killed if `chinwag register lock` is killed.
///
/// The lock is a lease. If the lease cannot be renewed, the command is terminated and the exit code is 3. If
/// `chinwag register lock` is paused, the command can keep running after the lease has expired. The protected
/// resource should therefore reject any fencing token lower than the highest one it has seen.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Run a job on one machine at a time
  chinwag register lock nightly -- ./report.sh

  # Give up if the lock is not free within 30 seconds
  chinwag register lock nightly --wait 30s -- ./report.sh")]
pub(crate) struct LockCommand {
    /// Name of the lock, which is used as the key of a register
    name: OsString,

    /// Command to run, with its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,

    /// Lease duration, from 1s to 24h: how long the lock stays held after its holder dies
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_lease)]
    lease: Duration,

    /// Maximum time to wait for the lock before exiting with 5 [default: no limit]
    ///
    /// If the holder of the lock has died, chinwag must wait for the holder's full lease duration before it
    /// can take the lock.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,

    /// Register bucket that stores the lock; `locks` is created on first use
    #[arg(long, value_name = "NAME", default_value = DEFAULT_BUCKET)]
    bucket: String,

    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The command was not run, or was ended early.
#[derive(Debug, thiserror::Error)]
enum LockCommandError {
    #[error(transparent)]
    Acquire(LockError),
    #[error("timed out waiting for the lock; the command was not run")]
    WaitTimedOut,
    #[error("cannot run {}: {}", .0.display(), .1)]
    Run(OsString, #[source] io::Error),
    #[error("the lock was lost, so the command was terminated: {0}")]
    Lost(LeaseLost),
}

impl Diagnostic for LockCommandError {
    fn exit(&self) -> Exit {
        match self {
            Self::WaitTimedOut => Exit::Violation,
            Self::Acquire(_) | Self::Run(..) => Exit::Failed,
            Self::Lost(_) => Exit::Unknown,
        }
    }

    fn hint(&self) -> Option<String> {
        match self {
            Self::Acquire(error) => error.hint(),
            Self::WaitTimedOut | Self::Run(..) | Self::Lost(_) => None,
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("expected a duration from 1s to 24h")]
struct ParseLeaseError;

fn parse_lease(text: &str) -> Result<Duration, ParseLeaseError> {
    humantime::parse_duration(text).ok().filter(|lease| LEASE_RANGE.contains(lease)).ok_or(ParseLeaseError)
}

impl LockCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client()?.bucket(&self.bucket);
        let key = Bytes::copy_from_slice(self.name.as_encoded_bytes());
        // The first read fails fast if the cluster is unreachable, and tells whether the bucket exists.
        match client.read(key.clone()).await {
            Err(error) if error.code() == ErrorCode::Invalid && self.bucket == DEFAULT_BUCKET => {
                ensure_default_bucket(&client).await?
            }
            Err(error) => return Err(read_failed(error)),
            Ok(_) => {}
        }
        let mut lease = self.acquire(&client, key).await?;
        let exit = self.supervise(&mut lease).await;
        if let Err(error) = lease.release().await {
            output::print_stderr(&format!(
                "warning: cannot release the lock before its lease expires: {error}"
            ));
        }
        client.close().await;
        Ok(exit?)
    }

    /// Waits for the lock, and prints the reason for waiting whenever it changes.
    async fn acquire(&self, client: &Client, key: Bytes) -> Result<Lease, CliError> {
        let host = rustix::system::uname();
        let holder = format!("process {} on {}", std::process::id(), host.nodename().to_string_lossy());
        let mut last_reason = String::new();
        let report = |reason: &LockWaitReason| {
            let reason = describe(reason);
            if reason != last_reason {
                output::print_stderr(&format!("waiting for {}: {reason}", readable(&key)));
                last_reason = reason;
            }
        };
        let request =
            client.lock(key.clone()).lease(self.lease).wait(self.wait).holder(holder).on_wait(report);
        request.await.map_err(|error| match error {
            LockError::Request(error) => read_failed(error),
            LockError::TimedOut => LockCommandError::WaitTimedOut.into(),
            _ => LockCommandError::Acquire(error).into(),
        })
    }

    /// Runs the command for as long as the lease can be renewed.
    async fn supervise(&self, lease: &mut Lease) -> Result<Exit, LockCommandError> {
        let cannot_run = |error| LockCommandError::Run(self.command[0].clone(), error);
        let mut job = Job::start(&self.command, lease.fencing_token()).map_err(cannot_run)?;
        let lost = tokio::select! {
            biased;
            lost = lease.keep_alive() => lost,
            exit = job.wait() => return exit.map_err(cannot_run),
        };
        let kill_at = match lost {
            LeaseLost::Taken => Instant::now(),
            LeaseLost::NotRenewed { expires_at } => expires_at,
        };
        job.terminate();
        if timeout_at(kill_at, job.wait()).await.is_err() {
            job.kill().await;
        }
        Err(LockCommandError::Lost(lost))
    }
}

/// Formats the reason for waiting for a terminal.
fn describe(reason: &LockWaitReason) -> String {
    match reason {
        LockWaitReason::Held { holder } => format!("the lock is held by {}", readable(holder.as_bytes())),
        LockWaitReason::SlowWrite => "acquiring the lock took more than half of --lease".to_owned(),
        _ => reason.to_string(),
    }
}

/// Returns the exit code that a shell reports for a process that exited with `code` or was killed by
/// `signal`.
fn exit_of(code: Option<i32>, signal: Option<i32>) -> Exit {
    let code = code.or_else(|| Some(128 + signal?));
    code.and_then(|code| code.try_into().ok()).map_or(Exit::Failed, Exit::Child)
}

async fn ensure_default_bucket(client: &Client) -> Result<(), CliError> {
    if !client.admin().buckets().await.map_err(read_failed)?.iter().any(|it| it.name == DEFAULT_BUCKET) {
        output::print_stderr(&format!("creating the bucket {DEFAULT_BUCKET}"));
        let bucket = BucketSettings {
            name: DEFAULT_BUCKET.to_owned(),
            kind: Some(BucketKind::Register),
            ..BucketSettings::default()
        };
        client.admin().create_bucket(bucket).await.map_err(admin_failed)?;
    }
    Ok(())
}
