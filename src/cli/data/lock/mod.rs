//! `chinwag lock`: runs a command under a lease, which is a register that the lock holder keeps rewriting.
//!
//! The protocol never compares two clocks. The holder measures its lease from before it sent a write. A
//! contender measures the same duration from after it saw that write, and takes over only if no other write
//! happened since.

mod job;
mod processes;
mod supervisor;

pub(crate) use supervisor::LockHelperCommand;

use std::ffi::OsString;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{Client, Expectation, RegisterError, RegisterVersion, RequestError, VersionedValue};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::cli::connection::ConnectionArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit, RandomnessError};
use crate::cli::output;
use crate::cli::output::text::readable;
use crate::cli::request::{admin_failed, read_failed};
use job::Job;

const DEFAULT_BUCKET: &str = "locks";
/// How often a waiting contender reads the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The factor by which a contender extends the lease duration, because its clock may run faster than the
/// holder's.
const CLOCK_DRIFT_FACTOR: f64 = 1.02;

/// Run a command while holding a distributed lock
///
/// Waits for the lock, runs the command with a fencing token in CHINWAG_FENCING_TOKEN, and exits with the
/// command's exit code. Signals are forwarded to the command. On Linux, the lock is held until all of the
/// command's descendants have exited too, and they are killed if `chinwag lock` is killed.
///
/// The lock is a lease. If the lease cannot be renewed, the command is terminated and the exit code is 3. If
/// `chinwag lock` is paused, the command can outlive the lease, so the protected resource should reject any
/// fencing token lower than the highest one it has seen.
#[derive(Debug, clap::Args)]
pub(crate) struct LockCommand {
    /// Name of the lock, which is used as the key of a register
    name: OsString,

    /// Command to run, with its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,

    /// Lease duration, from 1s to 24h: how long the lock stays held after its holder dies
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_lease)]
    lease: Duration,

    /// Maximum time to wait for the lock before exiting with 1. Taking over from a dead holder requires
    /// waiting for its full lease [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,

    /// Register bucket that stores the lock; the default bucket is created on first use
    #[arg(long, value_name = "NAME", default_value = DEFAULT_BUCKET)]
    bucket: String,

    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The value of a lock's register, stored as JSON.
#[derive(Debug, Serialize, Deserialize)]
struct LockClaim {
    /// The holder's host and process id, for display.
    holder: String,
    lease_ms: u32,
    /// A random id that makes each claim unique.
    id: String,
}

#[derive(Debug, thiserror::Error)]
enum LockError {
    #[error("the register holds something else than a lock: choose another name")]
    NotALock,
    #[error("the lock was not free in time: the command was not run")]
    WaitTimedOut,
    #[error("cannot run {}: {}", .0.display(), .1)]
    Run(OsString, #[source] io::Error),
    #[error("the lock was lost, and the command was ended: {0}")]
    Lost(String),
}

impl Diagnostic for LockError {
    fn exit(&self) -> Exit {
        match self {
            Self::WaitTimedOut => Exit::NotFound,
            Self::NotALock | Self::Run(..) => Exit::Failed,
            Self::Lost(_) => Exit::Unknown,
        }
    }
}

fn parse_lease(text: &str) -> Result<Duration, &'static str> {
    let lease = humantime::parse_duration(text).ok();
    lease.filter(|duration| (1..=86_400).contains(&duration.as_secs())).ok_or("give a time from 1s to 24h")
}

/// One process's claim on a lock.
struct Lease {
    client: Client,
    key: Bytes,
    claim: Bytes,
    duration: Duration,
}

impl LockCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let host = rustix::system::uname();
        let claim = LockClaim {
            holder: format!("process {} on {}", std::process::id(), host.nodename().to_string_lossy()),
            lease_ms: self.lease.as_millis().try_into().unwrap_or(u32::MAX),
            id: format!("{:016x}", getrandom::u64().map_err(RandomnessError)?),
        };
        let lease = Lease {
            client: self.connection.client()?.bucket(&self.bucket),
            key: Bytes::copy_from_slice(self.name.as_encoded_bytes()),
            claim: serde_json::json!(claim).to_string().into(),
            duration: self.lease,
        };
        match lease.client.read(lease.key.clone()).await {
            Err(RequestError::Invalid(_)) if self.bucket == DEFAULT_BUCKET => {
                ensure_default_bucket(&lease.client).await?
            }
            first => drop(first.map_err(read_failed)?),
        }
        let (token, since) = lease.acquire(self.wait).await?;
        let exit = self.supervise(&lease, token, since).await;
        lease.release().await;
        lease.client.close().await;
        exit
    }

    /// Runs the command for as long as the lease can be renewed.
    async fn supervise(
        &self,
        lease: &Lease,
        token: RegisterVersion,
        since: Instant,
    ) -> Result<Exit, CliError> {
        let cannot_run = |error| LockError::Run(self.command[0].clone(), error);
        let mut job = Job::start(&self.command, token).map_err(cannot_run)?;
        let (reason, lease_end) = tokio::select! {
            biased;
            lost = lease.renew_until_lost(since) => lost,
            exit = job.wait() => return Ok(exit.map_err(cannot_run)?),
        };
        job.terminate();
        if timeout_at(lease_end, job.wait()).await.is_err() {
            job.kill().await;
        }
        Err(LockError::Lost(reason).into())
    }
}

/// Returns the exit code that a shell reports for a process that exited with `code` or was killed by
/// `signal`.
fn exit_of(code: Option<i32>, signal: Option<i32>) -> Exit {
    let code = code.or_else(|| Some(128 + signal?));
    code.and_then(|code| code.try_into().ok()).map_or(Exit::Failed, Exit::Child)
}

async fn ensure_default_bucket(client: &Client) -> Result<(), CliError> {
    if !client.buckets().await.map_err(read_failed)?.iter().any(|it| it.name == DEFAULT_BUCKET) {
        output::print_stderr(&format!("making the bucket {DEFAULT_BUCKET}"));
        let bucket = BucketSettings {
            name: DEFAULT_BUCKET.to_owned(),
            kind: Some(BucketKind::Register),
            ..BucketSettings::default()
        };
        client.create_bucket(bucket).await.map_err(admin_failed)?;
    }
    Ok(())
}

impl Lease {
    /// Waits for the lock. Returns the fencing token and the start time of the lease.
    async fn acquire(&self, wait: Option<Duration>) -> Result<(RegisterVersion, Instant), CliError> {
        let start = Instant::now();
        let mut watched = None;
        let mut last_reason = String::new();
        loop {
            let reason = match self.client.read(self.key.clone()).await {
                Err(error @ (RequestError::Invalid(_) | RequestError::WrongKind(_))) => {
                    return Err(read_failed(error));
                }
                Err(error) => error.to_string(),
                Ok(current) => match self.acquire_precondition(current, &mut watched)? {
                    Err(holder) => format!("it is held by {}", readable(holder.as_bytes())),
                    Ok(expect) => {
                        let since = Instant::now();
                        match self.client.cas(self.key.clone(), expect, self.claim.clone()).await {
                            Ok(token) if since.elapsed() < self.duration / 2 => return Ok((token, since)),
                            Ok(_) => "the cluster is too slow for this --lease".to_owned(),
                            Err(RegisterError::Mismatch { .. }) => continue,
                            Err(error) => error.to_string(),
                        }
                    }
                },
            };
            if reason != last_reason {
                output::print_stderr(&format!("waiting for {}: {reason}", readable(&self.key)));
                last_reason = reason;
            }
            if wait.is_some_and(|limit| start.elapsed() >= limit) {
                return Err(LockError::WaitTimedOut.into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the CAS precondition with which the lock can be acquired now, or the holder's name if the lock
    /// is held. `watched` tracks the last version seen and when it was first seen.
    fn acquire_precondition(
        &self,
        current: Option<VersionedValue>,
        watched: &mut Option<(RegisterVersion, Instant)>,
    ) -> Result<Result<Expectation, String>, LockError> {
        let Some(VersionedValue { value, version }) = current else { return Ok(Ok(Expectation::Absent)) };
        let LockClaim { holder, lease_ms, .. } =
            serde_json::from_slice(&value).map_err(|_other| LockError::NotALock)?;
        watched.take_if(|(seen, _)| *seen != version);
        let (_, since) = watched.get_or_insert_with(|| (version, Instant::now()));
        let is_expired = since.elapsed() > Duration::from_millis(lease_ms.into()).mul_f64(CLOCK_DRIFT_FACTOR);
        Ok(if is_expired || value == self.claim { Ok(Expectation::Version(version)) } else { Err(holder) })
    }

    /// Renews the lease until another process takes the lock, or until only a fifth of the lease is left
    /// without a successful renewal. Returns the reason and the time at which the lease ends.
    async fn renew_until_lost(&self, mut since: Instant) -> (String, Instant) {
        loop {
            sleep_until((since + self.duration / 4).max(Instant::now() + POLL_INTERVAL)).await;
            let sent = Instant::now();
            let deadline = since + self.duration * 4 / 5;
            let renewal =
                self.client.cas(self.key.clone(), Expectation::Value(self.claim.clone()), self.claim.clone());
            match timeout_at(deadline, renewal).await {
                Ok(Ok(_)) => since = sent,
                Ok(Err(RegisterError::Mismatch { .. })) => {
                    return ("somebody has taken or deleted it".to_owned(), Instant::now());
                }
                Ok(Err(_)) if Instant::now() + POLL_INTERVAL < deadline => {}
                Ok(Err(_)) | Err(_) => {
                    return ("its lease could not be renewed in time".to_owned(), since + self.duration);
                }
            }
        }
    }

    async fn release(&self) {
        match self
            .client
            .delete_register(self.key.clone())
            .expecting(Expectation::Value(self.claim.clone()))
            .await
        {
            Ok(_) | Err(RegisterError::Mismatch { .. }) => {}
            Err(error) => {
                output::print_stderr(&format!("warning: the lock stays until its lease is over: {error}"))
            }
        }
    }
}
