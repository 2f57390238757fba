//! Distributed locks. A lock is a lease (Gray and Cheriton, 1989): a register that its holder keeps
//! rewriting.
//!
//! The protocol never compares two clocks. The holder measures its lease from before it sent a write. A
//! contender measures the same duration from after it saw that write, and takes over only if no other write
//! happened since.

use std::fmt;
use std::future::IntoFuture;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::register::{Expectation, RegisterVersion};
use chinwag_protocol::wire::ErrorCode;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{Client, RegisterError, RequestError, VersionedValue};
use crate::system;

/// The default duration of a lease: 10 s. Override it with [`LockRequest::lease`].
pub const LEASE_DEFAULT: Duration = Duration::from_secs(10);
/// The allowed durations of a lease: 1 s to 24 h.
pub const LEASE_RANGE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);
/// How often a contender reads the lock, and how often a holder retries a failed renewal.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The factor by which a contender extends the lease duration, because its clock may run faster than the
/// holder's.
const CLOCK_DRIFT_FACTOR: f64 = 1.02;

/// The value of a lock's register, stored as JSON.
#[derive(Debug, Serialize, Deserialize)]
struct LockClaim {
    /// A description of the holder, for display.
    holder: String,
    lease_ms: u32,
    /// A random id that makes each claim unique.
    id: String,
}

/// The reason why a lock was not acquired.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// The lease duration is outside [`LEASE_RANGE`]. Nothing was sent.
    #[error("invalid lease duration {0:?}: expected 1s to 24h")]
    InvalidLease(Duration),
    /// The register holds a value that is not a lock. The value was not changed.
    #[error("the register contains a value that is not a lock")]
    NotALock,
    /// The lock was not acquired within the time set by [`LockRequest::wait`]. If a write of the claim was
    /// applied late, other contenders wait for one lease before they take over.
    #[error("timed out waiting for the lock")]
    TimedOut,
    /// The bucket does not exist or is not of kind `register`, the lock's name is not a valid key, or the client
    /// may not write that key.
    #[error(transparent)]
    Request(RequestError),
}

impl LockError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::NotALock => "choose another name for the lock",
            Self::Request(error) => return error.hint(),
            Self::InvalidLease(_) | Self::TimedOut => return None,
        };
        Some(hint.to_owned())
    }
}

/// The reason why one attempt to acquire a lock failed. See [`LockRequest::on_wait`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockWaitReason {
    /// Another client holds the lock.
    #[error("the lock is held by {holder}")]
    Held {
        /// The description that the holder gave to [`LockRequest::holder`].
        holder: String,
    },
    /// Writing the claim took more than half of the lease.
    #[error("acquiring the lock took more than half of the lease duration")]
    SlowWrite,
    /// The register could not be read.
    #[error(transparent)]
    Read(RequestError),
    /// The claim could not be written.
    #[error(transparent)]
    Write(RegisterError),
}

/// The reason why [`Lease::keep_alive`] stopped. The holder must stop the work that the lock guards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LeaseLost {
    /// Another client has taken over or deleted the lock, and may be working already.
    #[error("another client has taken over or deleted the lock")]
    Taken,
    /// No renewal succeeded in time. At most a fifth of the lease is left.
    #[error("the lease could not be renewed in time")]
    NotRenewed {
        /// The end of the lease, after which another client may take over.
        expires_at: Instant,
    },
}

type WaitCallback<'a> = Box<dyn FnMut(&LockWaitReason) + Send + 'a>;

/// A builder for acquiring a lock. Await it to get the [`Lease`]. See [`Client::lock`].
#[must_use = "a lock is acquired when the request is awaited"]
pub struct LockRequest<'a> {
    client: &'a Client,
    key: Bytes,
    holder: String,
    lease: Duration,
    wait: Option<Duration>,
    on_wait: WaitCallback<'a>,
}

/// A lock that this client holds.
///
/// Nothing renews the lease in the background: run [`keep_alive`](Self::keep_alive) concurrently with the
/// guarded work, and call [`release`](Self::release) afterwards. A lease that is dropped stays in the
/// register until a contender has seen it unchanged for its whole duration.
#[derive(Debug)]
#[must_use = "a lease expires unless it is kept alive"]
pub struct Lease {
    client: Client,
    key: Bytes,
    /// The encoded [`LockClaim`].
    claim: Bytes,
    duration: Duration,
    fencing_token: RegisterVersion,
    /// The time at which the last successful write of the claim was sent.
    renewed_at: Instant,
}

impl Client {
    /// Acquires the lock `name`, which is a key in this client's bucket. The bucket must be of kind
    /// `register`. `chinwag register lock` takes the same locks, by default in the bucket `locks`.
    ///
    /// Returns a builder: set options, then `.await` it. By default, the lease lasts 10 s and the request
    /// waits forever, retrying every 100 ms. Contenders are not served in order, and a lock is not reentrant.
    ///
    /// A lease alone cannot guarantee mutual exclusion, because its holder may be paused for longer than the
    /// lease lasts. Send the [fencing token](Lease::fencing_token) with every request that the lock guards.
    ///
    /// # Errors
    /// - [`LockError::TimedOut`]: the time set by [`LockRequest::wait`] has passed.
    /// - [`LockError::Request`]: the bucket does not exist or has another kind, `name` is invalid, or access is denied.
    /// - [`LockError::NotALock`]: the register holds another value.
    /// - [`LockError::InvalidLease`]: the lease is shorter than 1 s or longer than 24 h.
    ///
    /// # Examples
    /// ```no_run
    /// # use std::time::Duration;
    /// # use chinwag_client::{Client, RegisterVersion};
    /// # async fn write_report(fencing_token: RegisterVersion) {}
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let locks = client.bucket("locks");
    /// let mut lease = locks.lock("nightly-report").lease(Duration::from_secs(30)).await?;
    /// let fencing_token = lease.fencing_token();
    /// tokio::select! {
    ///     lost = lease.keep_alive() => return Err(lost.into()),
    ///     () = write_report(fencing_token) => {}
    /// }
    /// lease.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn lock(&self, name: impl Into<Bytes>) -> LockRequest<'_> {
        LockRequest {
            client: self,
            key: name.into(),
            holder: format!("process {}", std::process::id()),
            lease: LEASE_DEFAULT,
            wait: None,
            on_wait: Box::new(|_| {}),
        }
    }
}

impl<'a> LockRequest<'a> {
    /// Sets how long the lock outlasts a holder that has died: 1 s to 24 h. The default is 10 s.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Gives up after `wait`, but makes at least one attempt. Taking over from a dead holder takes its whole
    /// lease. By default, or given `None`, the request waits forever.
    pub fn wait(self, wait: impl Into<Option<Duration>>) -> Self {
        Self { wait: wait.into(), ..self }
    }

    /// Sets the description of this holder that contenders see. The default is `process` and the process id.
    pub fn holder(self, holder: impl Into<String>) -> Self {
        Self { holder: holder.into(), ..self }
    }

    /// Calls `on_wait` with the reason each time the request has to wait, for example to log it.
    pub fn on_wait(self, on_wait: impl FnMut(&LockWaitReason) + Send + 'a) -> Self {
        Self { on_wait: Box::new(on_wait), ..self }
    }

    async fn acquire(mut self) -> Result<Lease, LockError> {
        if !LEASE_RANGE.contains(&self.lease) {
            return Err(LockError::InvalidLease(self.lease));
        }
        let claim = LockClaim {
            holder: self.holder,
            lease_ms: self.lease.as_millis().try_into().unwrap_or(u32::MAX),
            id: format!("{:016x}", u64::from_le_bytes(system::random())),
        };
        let mut contender = Contender {
            client: self.client,
            key: self.key,
            claim: serde_json::json!(claim).to_string().into(),
            lease: self.lease,
            last_seen: None,
        };
        let started_at = Instant::now();
        loop {
            match contender.attempt().await? {
                AttemptOutcome::Acquired(lease) => return Ok(lease),
                AttemptOutcome::Overtaken => continue,
                AttemptOutcome::Wait(reason) => (self.on_wait)(&reason),
            }
            if self.wait.is_some_and(|limit| started_at.elapsed() >= limit) {
                return Err(LockError::TimedOut);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl<'a> IntoFuture for LockRequest<'a> {
    type Output = Result<Lease, LockError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

impl fmt::Debug for LockRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockRequest")
            .field("key", &self.key)
            .field("holder", &self.holder)
            .field("lease", &self.lease)
            .field("wait", &self.wait)
            .finish_non_exhaustive()
    }
}

/// The state of a client that is trying to acquire a lock.
struct Contender<'a> {
    client: &'a Client,
    key: Bytes,
    /// The encoded [`LockClaim`].
    claim: Bytes,
    lease: Duration,
    /// The latest version of the register, and the time at which this contender first saw it.
    last_seen: Option<(RegisterVersion, Instant)>,
}

/// The outcome of one attempt to acquire a lock.
enum AttemptOutcome {
    Acquired(Lease),
    /// Another client changed the register between the read and the compare-and-set.
    Overtaken,
    Wait(LockWaitReason),
}

impl Contender<'_> {
    /// Reads the register, and writes the claim if the lock is free or its lease has expired.
    async fn attempt(&mut self) -> Result<AttemptOutcome, LockError> {
        let expect = match self.client.read(self.key.clone()).await {
            Ok(None) => Expectation::Absent,
            Ok(Some(VersionedValue { value, version, .. })) => {
                let current: LockClaim =
                    serde_json::from_slice(&value).map_err(|_other| LockError::NotALock)?;
                let lease = Duration::from_millis(current.lease_ms.into());
                let is_expired = self.unchanged_for(version) > lease.mul_f64(CLOCK_DRIFT_FACTOR);
                // A write that was slow or seemed to fail leaves this contender's own claim behind.
                if !is_expired && value != self.claim {
                    return Ok(AttemptOutcome::Wait(LockWaitReason::Held { holder: current.holder }));
                }
                Expectation::Version(version)
            }
            Err(error) if is_permanent(&error) => return Err(LockError::Request(error)),
            Err(error) => return Ok(AttemptOutcome::Wait(LockWaitReason::Read(error))),
        };
        let sent_at = Instant::now();
        Ok(match self.client.cas(self.key.clone(), expect, self.claim.clone()).await {
            Ok(fencing_token) if sent_at.elapsed() < self.lease / 2 => AttemptOutcome::Acquired(Lease {
                client: self.client.clone(),
                key: self.key.clone(),
                claim: self.claim.clone(),
                duration: self.lease,
                fencing_token,
                renewed_at: sent_at,
            }),
            Ok(_) => AttemptOutcome::Wait(LockWaitReason::SlowWrite),
            Err(RegisterError::Mismatch { .. }) => AttemptOutcome::Overtaken,
            Err(RegisterError::NotApplied(error)) if is_permanent(&error) => {
                return Err(LockError::Request(error));
            }
            Err(error) => AttemptOutcome::Wait(LockWaitReason::Write(error)),
        })
    }

    /// Records that the register has `version`, and returns the time since that version was first seen.
    fn unchanged_for(&mut self, version: RegisterVersion) -> Duration {
        self.last_seen.take_if(|(seen, _)| *seen != version);
        let (_, first_seen_at) = self.last_seen.get_or_insert_with(|| (version, Instant::now()));
        first_seen_at.elapsed()
    }
}

/// Returns true if waiting for the lock cannot help after `error`.
const fn is_permanent(error: &RequestError) -> bool {
    matches!(
        error.code(),
        ErrorCode::Invalid | ErrorCode::WrongKind | ErrorCode::Unauthenticated | ErrorCode::Forbidden
    )
}

impl Lease {
    /// Returns the fencing token, which is higher than the token of every earlier holder of this lock. A
    /// resource that the lock guards should reject any token lower than the highest that it has seen.
    pub fn fencing_token(&self) -> RegisterVersion {
        self.fencing_token
    }

    /// Renews the lease four times per duration, and completes only when the lock is lost: another client has
    /// taken it, or four fifths of the lease have passed without a successful renewal. Cancel-safe.
    pub async fn keep_alive(&mut self) -> LeaseLost {
        loop {
            sleep_until((self.renewed_at + self.duration / 4).max(Instant::now() + POLL_INTERVAL)).await;
            let sent_at = Instant::now();
            let deadline = self.renewed_at + self.duration * 4 / 5;
            let renewal = self.client.cas(self.key.clone(), self.own_claim(), self.claim.clone());
            match timeout_at(deadline, renewal).await {
                Ok(Ok(_)) => self.renewed_at = sent_at,
                Ok(Err(RegisterError::Mismatch { .. })) => return LeaseLost::Taken,
                Ok(Err(_)) if Instant::now() + POLL_INTERVAL < deadline => {}
                Ok(Err(_)) | Err(_) => {
                    return LeaseLost::NotRenewed { expires_at: self.renewed_at + self.duration };
                }
            }
        }
    }

    /// Releases the lock. Does nothing if another client has taken it over.
    ///
    /// # Errors
    /// [`RegisterError::NotApplied`] or [`RegisterError::Unknown`] if no majority of the replicas responds
    /// within the client's timeout (5 s by default). The lock may then stay until its lease expires.
    pub async fn release(self) -> Result<(), RegisterError> {
        match self.client.delete_register(self.key.clone()).expecting(self.own_claim()).await {
            Ok(_) | Err(RegisterError::Mismatch { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the expectation that the register still holds this lease's claim.
    fn own_claim(&self) -> Expectation {
        Expectation::Value(self.claim.clone())
    }
}
