//! Operations on linearizable registers. Each is sent to one member after the other, under one id, until a majority has decided
//! it or its time is over.

use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::credential::{DialError, certificate_rejection};
use chinwag_protocol::frame::CallError;
use chinwag_protocol::register::{
    Expectation, OperationId, RegisterOperation, RegisterOutcome, RegisterRequest, RegisterResponse,
    RegisterUpdate, RegisterVersion, VersionedValue,
};
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::wire::{Request, Response};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Client, RESPONSE_GRACE, RequestError, Transport, decode_response, send_in_process, to_timeout_ms,
    unexpected_response,
};
use crate::connections::NodeConnection;
use crate::ids::IssuedId;

/// How long a member may try before another is asked; longer by half of the time that has passed.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(750);
/// So many attempts follow each other at once; the rest after a pause.
const IMMEDIATE_ATTEMPTS: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How far the clocks of two nodes may differ. An earlier attempt is taken to be older by this much.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);
const FORGOTTEN_MESSAGE: &str =
    "it will not be applied from now on, and the register no longer remembers whether it was";

/// A change of a register is not known to be applied.
#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    /// The register held something else than was expected. Nothing was changed.
    #[error("the register holds something else than was expected")]
    Mismatch {
        /// What it held.
        current: Option<VersionedValue>,
    },
    /// It was not applied and never will be. A new change is safe; the reason tells whether it is worth a try.
    #[error("not applied: {0}")]
    NotApplied(RequestError),
    /// It may have been applied, or may be yet: no majority could be asked in time. [Repeat](RegisterChange::repeating) it or
    /// [resolve](Client::resolve) it.
    #[error("outcome unknown: {reason}")]
    Unknown {
        /// Of the change.
        id: OperationId,
        /// For a person.
        reason: String,
    },
}

/// A write, compare-and-set or delete in preparation; await it for the register's new version.
#[derive(Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct RegisterChange<'a> {
    client: &'a Client,
    key: Bytes,
    value: Option<Bytes>,
    expect: Option<Expectation>,
    identity: ChangeIdentity,
    session: Option<&'a mut WireSessionToken>,
}

/// How a register recognises a change that was sent before.
#[derive(Debug, Clone, Copy)]
enum ChangeIdentity {
    /// The change has never been sent, and gets a new id.
    New,
    /// See [`RegisterChange::repeating`].
    Repeated(OperationId),
    /// See [`RegisterChange::idempotency_key`].
    Keyed { key: u64, age: Option<Duration> },
}

/// The attempts at one operation.
struct RegisterAttempts<'a> {
    client: &'a Client,
    key: Bytes,
    session: Option<&'a mut WireSessionToken>,
    started_at: Instant,
    /// Whether any that failed may have changed something.
    may_be_applied: bool,
}

impl Client {
    /// What a register holds: the latest write, whoever made it and whichever member is asked. `None` if it holds nothing.
    ///
    /// # Errors
    /// [`RequestError::WrongKind`] unless the bucket is of kind `register`; `Unavailable` without a majority of the key's owners.
    pub async fn read(&self, key: impl Into<Bytes>) -> Result<Option<VersionedValue>, RequestError> {
        self.read_in_session(key.into(), None).await
    }

    /// Writes a register, whatever it holds.
    pub fn write(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> RegisterChange<'_> {
        RegisterChange { value: Some(value.into()), ..self.delete_register(key) }
    }

    /// Compare-and-set: writes a register if it holds what is expected.
    ///
    /// ```no_run
    /// # use chinwag_client::{Client, Expect, RegisterError};
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// // A counter that loses no increment.
    /// let counters = client.bucket("counters");
    /// let mut held = counters.read("visits").await?;
    /// loop {
    ///     let (expect, count) = match &held {
    ///         Some(it) => (Expectation::Version(it.version), str::from_utf8(&it.value)?.parse()?),
    ///         None => (Expectation::Absent, 0_u64),
    ///     };
    ///     match counters.cas("visits", expect, (count + 1).to_string()).await {
    ///         Ok(_version) => return Ok(()),
    ///         Err(RegisterError::Mismatch { current }) => held = current,
    ///         Err(error) => return Err(error.into()),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn cas(
        &self,
        key: impl Into<Bytes>,
        expect: Expectation,
        value: impl Into<Bytes>,
    ) -> RegisterChange<'_> {
        self.write(key, value).expecting(expect)
    }

    /// Deletes a register. If it is written again, its versions go on above the earlier ones.
    pub fn delete_register(&self, key: impl Into<Bytes>) -> RegisterChange<'_> {
        RegisterChange {
            client: self,
            key: key.into(),
            value: None,
            expect: None,
            identity: ChangeIdentity::New,
            session: None,
        }
    }

    /// Settles a change of `key` whose outcome was unknown: the version that it made, or `None` if it was not applied. Then it never
    /// will be.
    ///
    /// # Errors
    /// As [`read`](Self::read); [`RequestError::Unknown`] if so much has happened to the register since that it does not remember.
    pub async fn resolve(
        &self,
        key: impl Into<Bytes>,
        id: OperationId,
    ) -> Result<Option<RegisterVersion>, RequestError> {
        match RegisterAttempts::new(self, key.into(), None).execute(RegisterOperation::Resolve(id)).await? {
            RegisterOutcome::Applied(version) => Ok(Some(version)),
            RegisterOutcome::Cancelled => Ok(None),
            RegisterOutcome::Forgotten(_) => Err(RequestError::Unknown(FORGOTTEN_MESSAGE.to_owned())),
            RegisterOutcome::Found(_) | RegisterOutcome::Mismatch(_) => Err(unexpected_outcome()),
        }
    }

    pub(super) async fn read_in_session(
        &self,
        key: Bytes,
        session: Option<&mut WireSessionToken>,
    ) -> Result<Option<VersionedValue>, RequestError> {
        match RegisterAttempts::new(self, key, session).execute(RegisterOperation::Read).await? {
            RegisterOutcome::Found(found) => Ok(found),
            _ => Err(unexpected_outcome()),
        }
    }
}

impl<'a> RegisterChange<'a> {
    /// Applies it only if the register holds this.
    pub fn expecting(self, expect: Expectation) -> Self {
        Self { expect: Some(expect), ..self }
    }

    /// Makes it the very change that ended as [`RegisterError::Unknown`] with this id: if that was applied its version is
    /// returned, and otherwise it is carried out, once. Key, value and expectation must be the same.
    pub fn repeating(self, id: OperationId) -> Self {
        Self { identity: ChangeIdentity::Repeated(id), ..self }
    }

    /// Identifies the change by a key that the caller chose before its first attempt. Every attempt with that key, through any
    /// client and node, gets the first attempt's result for as long as the register remembers it. The key must be random, or a
    /// hash, and must never be used for another change of the register.
    ///
    /// `age` is the time since the first attempt was sent, if the caller knows of one. With it, a change that the register may have
    /// forgotten ends as [`RegisterError::Unknown`]. Without it, such a change is carried out again, and
    /// [`RegisterError::NotApplied`] describes this attempt only.
    pub fn idempotency_key(self, key: u64, age: Option<Duration>) -> Self {
        Self { identity: ChangeIdentity::Keyed { key, age }, ..self }
    }

    pub(super) fn in_session(self, session: Option<&'a mut WireSessionToken>) -> Self {
        Self { session, ..self }
    }

    async fn send(self) -> Result<RegisterVersion, RegisterError> {
        let (mut attempts, mut after_us) = (RegisterAttempts::new(self.client, self.key, self.session), 0);
        loop {
            let (id, completed_before_us, issued) =
                attempts.identify(self.identity, after_us).await.map_err(RegisterError::NotApplied)?;
            let change = RegisterUpdate {
                id,
                acked_before_us: completed_before_us,
                expect: self.expect.clone(),
                value: self.value.clone(),
                dependencies: Bytes::new(),
            };
            let reason = match (
                attempts.execute(RegisterOperation::RegisterUpdate(change)).await,
                attempts.may_be_applied,
            ) {
                (Ok(RegisterOutcome::Applied(version)), _) => return Ok(version),
                (Ok(RegisterOutcome::Mismatch(current)), _) => {
                    return Err(RegisterError::Mismatch { current });
                }
                (Err(error), false) => return Err(RegisterError::NotApplied(error)),
                // This id is spent, and has changed nothing.
                (Ok(outcome @ RegisterOutcome::Cancelled), _)
                | (Ok(outcome @ RegisterOutcome::Forgotten(_)), false) => {
                    if let RegisterOutcome::Forgotten(until_us) = outcome {
                        after_us = until_us;
                    }
                    let can_renew_id = match self.identity {
                        ChangeIdentity::New => true,
                        ChangeIdentity::Repeated(_) => false,
                        ChangeIdentity::Keyed { .. } => outcome != RegisterOutcome::Cancelled,
                    };
                    if can_renew_id && attempts.has_time() {
                        continue;
                    }
                    let reason =
                        "the operation was resolved, met a mismatch before, or came too late: make a new one";
                    return Err(RegisterError::NotApplied(RequestError::Unavailable(reason.to_owned())));
                }
                (Ok(RegisterOutcome::Forgotten(_)), true) => FORGOTTEN_MESSAGE.to_owned(),
                (Ok(RegisterOutcome::Found(_)), _) => unexpected_outcome().to_string(),
                (Err(RequestError::Unknown(reason)), true) => reason,
                (Err(error), true) => error.to_string(),
            };
            if let Some(issued) = issued {
                issued.mark_unresolved();
            }
            return Err(RegisterError::Unknown { id, reason });
        }
    }
}

impl<'a> IntoFuture for RegisterChange<'a> {
    type Output = Result<RegisterVersion, RegisterError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

impl<'a> RegisterAttempts<'a> {
    fn new(client: &'a Client, key: Bytes, session: Option<&'a mut WireSessionToken>) -> Self {
        Self { client, key, session, started_at: Instant::now(), may_be_applied: false }
    }

    fn time_left(&self) -> Duration {
        self.client.timeout.saturating_sub(self.started_at.elapsed())
    }

    /// Whether another attempt could do more than leave a doubt.
    fn has_time(&self) -> bool {
        self.time_left() > 2 * RETRY_DELAY
    }

    /// Begins a series of attempts. Returns their id, their [`RegisterUpdate::acked_before_us`], and the client's claim on the id if it has one.
    async fn identify(
        &mut self,
        identity: ChangeIdentity,
        after_us: u64,
    ) -> Result<(OperationId, u64, Option<IssuedId<'a>>), RequestError> {
        let (identified, was_sent_before) = match identity {
            ChangeIdentity::New => {
                let issued = self.new_id(after_us).await?;
                ((issued.id, issued.completed_before_us, Some(issued)), false)
            }
            ChangeIdentity::Repeated(id) => ((id, 0, None), true),
            ChangeIdentity::Keyed { key, age } => {
                let now_us = self.new_id(after_us).await?.id.created_at_us;
                let age_us = age.map_or(0, |age| age.saturating_add(CLOCK_SKEW_MAX).as_micros());
                let created_us = now_us.saturating_sub(age_us.try_into().unwrap_or(u64::MAX));
                (
                    (OperationId { created_at_us: created_us, client: key }, RegisterUpdate::KEYED, None),
                    age.is_some(),
                )
            }
        };
        self.may_be_applied = was_sent_before;
        Ok(identified)
    }

    async fn new_id(&mut self, after_us: u64) -> Result<IssuedId<'a>, RequestError> {
        loop {
            if let Some(issued) = self.client.id_generator.issue(after_us) {
                return Ok(issued);
            }
            match self.send_with_retries(|_| Request::FirstId).await {
                Ok(Response::FirstId(first)) => self.client.id_generator.initialize(first),
                Ok(other) => return Err(unexpected_response(other)),
                Err(RequestError::Unknown(reason)) => return Err(RequestError::Unavailable(reason)),
                Err(error) => return Err(error),
            }
        }
    }

    async fn execute(&mut self, operation: RegisterOperation) -> Result<RegisterOutcome, RequestError> {
        let (bucket, key, session) =
            (&self.client.bucket, self.key.clone(), self.session.as_deref().cloned());
        let request = |timeout_ms| {
            let (bucket, key, operation, session) =
                (bucket.clone(), key.clone(), operation.clone(), session.clone());
            Request::Register(RegisterRequest { bucket, key, operation, timeout_ms, session })
        };
        match self.send_with_retries(request).await? {
            Response::Register(RegisterResponse { outcome, session }) => {
                if let Some(token) = &mut self.session {
                    token.sealed = session;
                }
                Ok(outcome)
            }
            other => {
                self.may_be_applied = true;
                Err(unexpected_response(other))
            }
        }
    }

    /// Asks the key's owners and the contact in turn, for as long as there is hope. `request` is told the milliseconds that each has.
    async fn send_with_retries(
        &mut self,
        request: impl Fn(u32) -> Request,
    ) -> Result<Response, RequestError> {
        let (client, mut attempt) = (self.client, 0);
        let connections = match &client.transport {
            Transport::Quic(connections) => connections,
            Transport::InProcess(node) => {
                let response = send_in_process(node, request(to_timeout_ms(self.time_left()))).await;
                return response.inspect_err(|error| self.may_be_applied |= !error.nothing_changed());
            }
        };
        loop {
            let replicas = connections.replicas(&client.bucket, &self.key, client.timeout);
            let has_alternative = !replicas.is_empty() || connections.address_count() > 1;
            let attempt_timeout =
                if has_alternative { ATTEMPT_TIMEOUT + self.started_at.elapsed() / 2 } else { Duration::MAX };
            let node = match replicas.get(attempt % (replicas.len() + 1)) {
                Some(replica) => Ok(replica.clone()),
                None => {
                    connections
                        .contact(Instant::now() + attempt_timeout.min(self.time_left()) + RESPONSE_GRACE)
                        .await
                }
            };
            let attempt_timeout = attempt_timeout.min(self.time_left());
            let error = match &node {
                Ok(node) => {
                    match call_node(node, &request(to_timeout_ms(attempt_timeout)), attempt_timeout).await {
                        Ok(response) => return Ok(response),
                        Err(error) => error,
                    }
                }
                Err((address, reason)) => RequestError::Connect { address: *address, reason: reason.clone() },
            };
            self.may_be_applied |= !error.nothing_changed();
            let is_retryable = error.is_retryable();
            if is_retryable && let Ok(node) = &node {
                connections.mark_rings_stale();
                if connections.address_count() > 1 {
                    connections.rotate_contact(&node.caller);
                }
            }
            if !is_retryable || !self.has_time() {
                return Err(error);
            }
            attempt += 1;
            if attempt >= IMMEDIATE_ATTEMPTS {
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn call_node(
    node: &NodeConnection,
    request: &Request,
    attempt_timeout: Duration,
) -> Result<Response, RequestError> {
    let address = node.address;
    let error = match timeout(attempt_timeout + RESPONSE_GRACE, node.caller.request(request)).await {
        Ok(Ok(response)) => return decode_response(&response),
        Ok(Err(error)) => error,
        Err(_elapsed) => return Err(RequestError::Unknown(format!("{address} did not answer in time"))),
    };
    Err(match (certificate_rejection(&node.connection), error) {
        (Some(reason), _) => RequestError::Connect { address, reason },
        (None, CallError::Lost) => RequestError::Unknown(format!("{address}: {error}")),
        (None, CallError::TooLong) => RequestError::Invalid(error.to_string()),
        (None, CallError::NotSent | CallError::Busy) => {
            RequestError::Connect { address, reason: DialError::Failed(error.to_string()) }
        }
    })
}

fn unexpected_outcome() -> RequestError {
    RequestError::Protocol("the outcome of another operation".to_owned())
}
