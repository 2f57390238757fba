//! Operations on linearizable registers. The client sends an operation to one node after another, under the
//! same id, until a majority of the replicas has decided it or the timeout expires.

mod list;

use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::frame::CallError;
use chinwag_protocol::register::{
    Expectation, OperationId, RegisterOutcome, RegisterResponse, RegisterValue, RegisterVersion,
};
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::stall::WriteScope;
use chinwag_protocol::tls::{DialError, certificate_rejection};
use chinwag_protocol::typed::{Expiry, Ttl, TypedOp};
use chinwag_protocol::wire::{
    ErrorResponse, KeyRequest, ReadRequest, ReadSelection, Request, Response, RoutingRequest, WriteBasis,
    WriteIdentity, WriteRequest,
};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::failover::{RESPONSE_GRACE, send_in_process, send_queue_error};
use super::request::update_session_token;
use super::{Client, RequestError, Transport, to_timeout_ms, unexpected_response};
use crate::ErrorCode;
use crate::connections::NodeConnection;
use crate::ids::IssuedId;
use crate::window::report_values;

/// The timeout of one attempt if there is another node to try. Half of the operation's elapsed time is added
/// to it.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(750);
/// The number of attempts that are made without a delay between them.
const IMMEDIATE_ATTEMPTS: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The maximum clock skew between two nodes. It is added to the age of an earlier attempt.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);
const FORGOTTEN_MESSAGE: &str = "the operation is too old for the register to know whether it was applied; \
    it will not be applied in the future";

/// A register's value, with its version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionedValue {
    /// The bytes that were written.
    pub value: Bytes,
    /// The version of the write that set the value.
    pub version: RegisterVersion,
    /// The value's time to live, or `None` if the value does not expire.
    pub ttl: Option<Ttl>,
}

/// The error of a register write, compare-and-set or delete.
#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    /// The register did not meet the expectation. Nothing was changed.
    #[error("the register does not have the expected value or version")]
    Mismatch {
        /// The register's value and version; `None` if it had no value.
        current: Option<VersionedValue>,
    },
    /// The change was not applied and never will be, so a new change is safe. The inner error tells whether
    /// one can succeed.
    #[error("not applied: {0}")]
    NotApplied(RequestError),
    /// The change may have been applied, or may still be: no majority responded in time.
    /// [Repeat](RegisterChange::repeating) it or [resolve](Client::resolve) it.
    #[error("outcome unknown: {}", reason.message())]
    Unknown {
        /// The operation id of the change.
        id: OperationId,
        /// The error of the last attempt. Even if that attempt changed nothing, an earlier one may have.
        reason: RequestError,
    },
}

impl RegisterError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::NotApplied(error) => return error.hint(),
            Self::Unknown { .. } => "repeat the change with its operation id, or resolve that id",
            Self::Mismatch { .. } => return None,
        };
        Some(hint.to_owned())
    }
}

impl From<RegisterError> for RequestError {
    /// Drops the operation id and the current value. The result still [tells](RequestError::nothing_changed) whether the change
    /// may have been applied.
    fn from(error: RegisterError) -> Self {
        match error {
            RegisterError::Mismatch { .. } => ErrorResponse::invalid(error.to_string()).into(),
            RegisterError::NotApplied(error) => error.into_unapplied(),
            RegisterError::Unknown { reason, .. } => ErrorResponse::unknown(reason.message()).into(),
        }
    }
}

/// A builder for a register write, compare-and-set or delete. Await it to send the change and get the
/// register's new version. For a [list of operations](Client::apply_to_register), the result has the replies instead.
#[derive(Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct RegisterChange<'a, C = RegisterContents> {
    client: &'a Client,
    key: Bytes,
    change: C,
    expect: Option<Expectation>,
    identity: ChangeIdentity,
    session: Option<&'a mut WireSessionToken>,
}

/// The value that a [`RegisterChange`] writes, or its delete.
#[derive(Debug)]
pub struct RegisterContents {
    value: Option<Bytes>,
    expiry: Expiry,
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

/// The retry state of one register operation.
struct RegisterAttempts<'a> {
    client: &'a Client,
    key: Bytes,
    session: Option<&'a mut WireSessionToken>,
    started_at: Instant,
    /// The cluster time of the last response, in milliseconds since the Unix epoch.
    responded_at_ms: u64,
    /// Whether a failed attempt may have changed the register.
    may_be_applied: bool,
}

impl Client {
    /// Reads the register `key`, and returns its value and version, or `None` if it has no value.
    ///
    /// The read is linearizable: it returns the latest write, whichever node serves it. It always needs a
    /// majority of the replicas, whatever the client's consistency level is. Transient failures are retried
    /// until the client's timeout (5 s by default) expires.
    ///
    /// # Errors
    /// - [`ErrorCode::WrongKind`]: the bucket is not of kind `register`.
    /// - [`ErrorCode::Invalid`]: the bucket does not exist, or the key is invalid.
    /// - [`RequestError::Connect`], [`ErrorCode::Unavailable`] or [`ErrorCode::Unknown`]: no majority
    ///   of the replicas responded before the timeout. A retry is safe.
    pub async fn read(&self, key: impl Into<Bytes>) -> Result<Option<VersionedValue>, RequestError> {
        self.read_in_session(key.into(), None).await
    }

    /// Writes `value` to the register `key`, by default unconditionally.
    ///
    /// Returns a builder: `.await` it to get the new version. The write needs a majority of the replicas.
    /// Transient failures are retried until the client's timeout (5 s by default) expires, and the write is
    /// applied at most once.
    ///
    /// # Errors
    /// - [`RegisterError::NotApplied`]: the write had no effect, for example because the bucket is not of
    ///   kind `register`, the value is too large, or no majority is reachable.
    /// - [`RegisterError::Unknown`]: the write may have been applied.
    /// - [`RegisterError::Mismatch`]: the register does not meet a condition that
    ///   [`RegisterChange::expecting`] set.
    pub fn write(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> RegisterChange<'_> {
        RegisterChange::new(
            self,
            key.into(),
            RegisterContents { value: Some(value.into()), expiry: Expiry::Never },
        )
    }

    /// Compare-and-set: writes `value` to the register `key` if the register meets `expect`.
    ///
    /// Returns a builder: `.await` it to get the new version. The change needs a majority of the replicas.
    /// Transient failures are retried until the client's timeout (5 s by default) expires, and the change is
    /// applied at most once.
    ///
    /// # Errors
    /// - [`RegisterError::Mismatch`]: the register does not meet `expect`. Nothing was changed, and the error
    ///   contains the current value.
    /// - [`RegisterError::NotApplied`]: the change had no effect, for example because the bucket is not of
    ///   kind `register`, the value is too large, or no majority is reachable.
    /// - [`RegisterError::Unknown`]: the change may have been applied.
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::{Client, Expectation, RegisterError};
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// // Doubles a number, and loses no concurrent change.
    /// let numbers = client.bucket("numbers");
    /// let mut latest = numbers.read("size").await?;
    /// loop {
    ///     let (expect, size) = match &latest {
    ///         Some(found) => (Expectation::Version(found.version), str::from_utf8(&found.value)?.parse()?),
    ///         None => (Expectation::Absent, 1_u64),
    ///     };
    ///     match numbers.cas("size", expect, (2 * size).to_string()).await {
    ///         Ok(_version) => return Ok(()),
    ///         Err(RegisterError::Mismatch { current }) => latest = current,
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

    /// Deletes the register `key`, by default unconditionally. If the register is written again, its versions
    /// continue above the earlier ones.
    ///
    /// Returns a builder: `.await` it to send the delete. Transient failures are retried until the client's
    /// timeout (5 s by default) expires.
    ///
    /// # Errors
    /// [`RegisterError`], in the same cases as [`Client::write`].
    pub fn delete_register(&self, key: impl Into<Bytes>) -> RegisterChange<'_> {
        RegisterChange::new(self, key.into(), RegisterContents { value: None, expiry: Expiry::Never })
    }

    /// Determines the outcome of a change of `key` that failed with [`RegisterError::Unknown`].
    ///
    /// Returns the version that the change created, or `None` if the change was not applied. After `None`, it
    /// never will be. Transient failures are retried until the client's timeout (5 s by default) expires.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read), and [`ErrorCode::Unknown`] if the register has changed so often
    /// since then that it no longer remembers the outcome.
    pub async fn resolve(
        &self,
        key: impl Into<Bytes>,
        id: OperationId,
    ) -> Result<Option<RegisterVersion>, RequestError> {
        let key = key.into();
        let timeout_ms = to_timeout_ms(self.timeout);
        let request = KeyRequest::Resolve { bucket: self.bucket.clone(), key: key.clone(), id, timeout_ms };
        match RegisterAttempts::new(self, key, None).execute(request).await? {
            RegisterOutcome::Applied(version) => Ok(Some(version)),
            RegisterOutcome::Cancelled => Ok(None),
            RegisterOutcome::Forgotten(_) => Err(ErrorResponse::unknown(FORGOTTEN_MESSAGE).into()),
            RegisterOutcome::Found(_) | RegisterOutcome::Mismatch(_) | RegisterOutcome::Replied(..) => {
                Err(unexpected_outcome())
            }
        }
    }

    /// Sends a request that an [in-process](Self::in_process) client has made for a register, with this client's routing and retries.
    #[doc(hidden)]
    pub async fn relay(&self, request: KeyRequest) -> Response {
        let (bucket, key) = request.target();
        let (bucket, key, request) = (bucket.map(str::to_owned), key.clone(), Request::from(request));
        let timeout =
            request.timeout_ms().map_or(self.timeout, |millis| Duration::from_millis(millis.into()));
        let client = Self { bucket, timeout, ..self.clone() };
        let mut attempts = RegisterAttempts::new(&client, key, None);
        let result = attempts.send_with_retries(request).await;
        result.unwrap_or_else(|error| {
            let code = if attempts.may_be_applied { ErrorCode::Unknown } else { error.code() };
            Response::Error(ErrorResponse::new(code, error.message()).with_optional_hint(error.hint()))
        })
    }

    pub(super) async fn read_in_session(
        &self,
        key: Bytes,
        session: Option<&mut WireSessionToken>,
    ) -> Result<Option<VersionedValue>, RequestError> {
        let mut attempts = RegisterAttempts::new(self, key, session);
        match attempts.read(ReadSelection::Register).await? {
            RegisterOutcome::Found(found) => Ok(found.map(|found| attempts.with_ttl(found))),
            _ => Err(unexpected_outcome()),
        }
    }
}

impl<'a, C> RegisterChange<'a, C> {
    const fn new(client: &'a Client, key: Bytes, change: C) -> Self {
        Self { client, key, change, expect: None, identity: ChangeIdentity::New, session: None }
    }

    /// Applies the change only if the register meets `expect`. By default, writes and deletes are
    /// unconditional.
    pub fn expecting(self, expect: Expectation) -> Self {
        Self { expect: Some(expect), ..self }
    }

    /// Makes this change a retry of the one that failed with [`RegisterError::Unknown`] and this `id`. If
    /// that change was applied, the result is its version; otherwise it is applied now, at most once. The
    /// key, value and expectation must be the same as before.
    ///
    /// By default, a change gets a new id.
    pub fn repeating(self, id: OperationId) -> Self {
        Self { identity: ChangeIdentity::Repeated(id), ..self }
    }

    /// Identifies the change by a key that the caller chose before its first attempt. Every attempt with that
    /// key, through any client and node, gets the first attempt's result for as long as the register
    /// remembers it. The key must be random, or a hash, and must never be used for another change of the
    /// register. By default, a change gets a new id instead.
    ///
    /// `age` is the time since the first attempt was sent, if the caller knows of one. With it, a change that
    /// the register may have forgotten ends as [`RegisterError::Unknown`]. Without it, such a change is
    /// carried out again, and [`RegisterError::NotApplied`] describes this attempt only.
    pub fn idempotency_key(self, key: u64, age: Option<Duration>) -> Self {
        Self { identity: ChangeIdentity::Keyed { key, age }, ..self }
    }

    pub(super) fn in_session(self, session: Option<&'a mut WireSessionToken>) -> Self {
        Self { session, ..self }
    }
}

impl RegisterChange<'_> {
    /// Sets when the value expires. By default the value does not expire, even if the previous one did.
    ///
    /// A time to live starts when the coordinator receives the change. The value can end early by as much as the
    /// cluster times of two nodes differ. Once any operation has found the value expired, no later one finds it.
    pub fn expiry(mut self, expiry: Expiry) -> Self {
        self.change.expiry = expiry;
        self
    }
}

impl<'a> IntoFuture for RegisterChange<'a> {
    type Output = Result<RegisterVersion, RegisterError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { client, key, change, expect, identity, session } = self;
        let operation = TypedOp::plain_write(change.value, Some(change.expiry));
        let basis = expect.map(WriteBasis::Condition);
        let write = WriteRequest { basis, ..client.new_write(key.clone(), vec![operation]) };
        Box::pin(async move {
            match RegisterAttempts::new(client, key, session).change(identity, write).await? {
                (_, RegisterOutcome::Applied(version)) => Ok(version),
                (id, _) => Err(RegisterError::Unknown { id, reason: unexpected_outcome() }),
            }
        })
    }
}

impl<'a> RegisterAttempts<'a> {
    fn new(client: &'a Client, key: Bytes, session: Option<&'a mut WireSessionToken>) -> Self {
        Self { client, key, session, started_at: Instant::now(), responded_at_ms: 0, may_be_applied: false }
    }

    async fn read(&mut self, selection: ReadSelection) -> Result<RegisterOutcome, RequestError> {
        let read =
            ReadRequest::new(self.client.bucket.clone(), self.key.clone(), selection, self.client.options());
        self.execute(KeyRequest::Read(ReadRequest { session: self.session.as_deref().cloned(), ..read }))
            .await
    }

    /// Sends `write` under `identity`. Returns the operation id, and an outcome that is no failure.
    async fn change(
        &mut self,
        identity: ChangeIdentity,
        mut write: WriteRequest,
    ) -> Result<(OperationId, RegisterOutcome), RegisterError> {
        let mut after_us = 0;
        loop {
            let (id, issued) = self.identify(identity, after_us).await.map_err(RegisterError::NotApplied)?;
            let acked_before_us = issued.as_ref().map_or(0, |issued| issued.completed_before_us);
            write.identity = Some(match identity {
                ChangeIdentity::New | ChangeIdentity::Repeated(_) => {
                    WriteIdentity::Operation { id, acked_before_us }
                }
                ChangeIdentity::Keyed { .. } => WriteIdentity::KeyedOperation(id),
            });
            write.session = self.session.as_deref().cloned();
            let outcome = self.execute(KeyRequest::Write(write.clone())).await;
            let reason = match (outcome, self.may_be_applied) {
                (Ok(outcome @ (RegisterOutcome::Applied(_) | RegisterOutcome::Replied(..))), _) => {
                    return Ok((id, outcome));
                }
                (Ok(RegisterOutcome::Mismatch(current)), _) => return Err(self.mismatch(current)),
                (Ok(RegisterOutcome::Found(_)), _) => unexpected_outcome(),
                (Err(error), false) => return Err(RegisterError::NotApplied(error)),
                // This id can no longer be applied, and has had no effect.
                (Ok(outcome @ RegisterOutcome::Cancelled), _)
                | (Ok(outcome @ RegisterOutcome::Forgotten(_)), false) => {
                    if let RegisterOutcome::Forgotten(until_us) = outcome {
                        after_us = until_us;
                    }
                    let can_renew_id = match identity {
                        ChangeIdentity::New => true,
                        ChangeIdentity::Repeated(_) => false,
                        ChangeIdentity::Keyed { .. } => outcome != RegisterOutcome::Cancelled,
                    };
                    if can_renew_id && self.has_time() {
                        continue;
                    }
                    let reason = "the operation id can no longer be used: the operation was canceled, \
                        failed its precondition, or expired";
                    let error =
                        ErrorResponse::unavailable(reason).with_hint("send the write as a new operation");
                    return Err(RegisterError::NotApplied(error.into()));
                }
                (Ok(RegisterOutcome::Forgotten(_)), true) => ErrorResponse::unknown(FORGOTTEN_MESSAGE).into(),
                (Err(error), true) => error,
            };
            if let Some(issued) = issued {
                issued.mark_unresolved();
            }
            return Err(RegisterError::Unknown { id, reason });
        }
    }

    fn mismatch(&self, current: Option<RegisterValue>) -> RegisterError {
        RegisterError::Mismatch { current: current.map(|current| self.with_ttl(current)) }
    }

    fn with_ttl(&self, RegisterValue { value, version, expires_at_ms }: RegisterValue) -> VersionedValue {
        let ttl = expires_at_ms.map(|time_ms| Ttl::of_existing(self.responded_at_ms, time_ms));
        VersionedValue { value, version, ttl }
    }

    fn time_left(&self) -> Duration {
        self.client.timeout.saturating_sub(self.started_at.elapsed())
    }

    /// Returns true if enough time is left for another attempt to reach a definite outcome.
    fn has_time(&self) -> bool {
        self.time_left() > 2 * RETRY_DELAY
    }

    /// Starts a series of attempts. Returns their operation id, and the id's guard if this client issued the id.
    async fn identify(
        &mut self,
        identity: ChangeIdentity,
        after_us: u64,
    ) -> Result<(OperationId, Option<IssuedId<'a>>), RequestError> {
        let (identified, was_sent_before) = match identity {
            ChangeIdentity::New => {
                let issued = self.new_id(after_us).await?;
                ((issued.id, Some(issued)), false)
            }
            ChangeIdentity::Repeated(id) => ((id, None), true),
            ChangeIdentity::Keyed { key, age } => {
                let now_us = self.new_id(after_us).await?.id.created_at_us;
                let age_us = age.map_or(0, |age| age.saturating_add(CLOCK_SKEW_MAX).as_micros());
                let created_us = now_us.saturating_sub(age_us.try_into().unwrap_or(u64::MAX));
                ((OperationId { created_at_us: created_us, client: key }, None), age.is_some())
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
            match self.send_with_retries(RoutingRequest::FirstId.into()).await {
                Ok(Response::FirstId(first)) => self.client.id_generator.initialize(first),
                Ok(other) => return Err(unexpected_response(other)),
                Err(error) => return Err(error.into_unapplied()),
            }
        }
    }

    fn execute(&mut self, request: KeyRequest) -> BoxFuture<'_, Result<RegisterOutcome, RequestError>> {
        Box::pin(async move {
            let request = request.into();
            self.client.report_to_window(&request, self.client.timeout);
            match self.send_with_retries(request).await? {
                Response::Register(RegisterResponse { outcome, now_ms, session }) => {
                    self.responded_at_ms = now_ms;
                    if let RegisterOutcome::Found(Some(found)) = &outcome {
                        report_values(|| found.value.len());
                    }
                    update_session_token(self.session.as_deref_mut(), session);
                    Ok(outcome)
                }
                other => {
                    self.may_be_applied = true;
                    Err(unexpected_response(other))
                }
            }
        })
    }

    /// Tries the key's replicas and the contact node in turn, until one responds, an error is not retryable,
    /// or the timeout or the write's own deadline expires.
    async fn send_with_retries(&mut self, mut request: Request) -> Result<Response, RequestError> {
        let client = self.client;
        client.authorize(&request)?;
        let mut attempt = 0;
        let connections = match &client.transport {
            Transport::Quic(connections) => connections,
            Transport::InProcess(node) => {
                set_timeout(&mut request, self.time_left());
                let response = send_in_process(node, request).await;
                return response.inspect_err(|error| self.may_be_applied |= !error.nothing_changed());
            }
        };
        connections.announce_bucket(&client.bucket, Instant::now() + self.time_left() + RESPONSE_GRACE).await;
        // An attempt whose connection was lost can be ordered until its end, so no timeout is reported before then.
        let mut lost_until = None;
        loop {
            // Finding the route leaves at least half of the remaining time for the operation.
            let routed_by = Instant::now() + self.time_left() / 2;
            let replicas =
                connections.awaited_replicas(&client.bucket, &self.key, client.timeout, routed_by).await;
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
            let attempt_end = Instant::now() + attempt_timeout + RESPONSE_GRACE;
            set_timeout(&mut request, attempt_timeout);
            let error = match &node {
                Ok(node) => match call_node(node, &mut request, attempt_end).await {
                    Ok(response) => return Ok(response),
                    Err(error) => error,
                },
                Err((address, reason)) => RequestError::from_dial(*address, reason.clone()),
            };
            self.may_be_applied |= !error.nothing_changed();
            let write = request.as_write();
            if matches!(error, RequestError::ConnectionLost(_))
                && write.is_some_and(|write| write.scope() == WriteScope::Any)
            {
                lost_until = lost_until.max(Some(attempt_end));
            }
            let is_late = write
                .and_then(|write| write.deadline_ms)
                .is_some_and(|deadline_ms| client.ordering_time_ms() > Some(deadline_ms));
            let is_retryable = error.is_retryable() && !is_late;
            if is_retryable && let Ok(node) = &node {
                connections.mark_rings_stale();
                if connections.address_count() > 1 {
                    connections.rotate_contact(&node.caller);
                }
            }
            let fails_fast =
                request.is_read() && client.fails_fast && !has_alternative && error.is_node_failure();
            if !is_retryable || fails_fast || !self.has_time() {
                if let Some(end) = lost_until {
                    sleep_until(end).await;
                }
                return Err(error);
            }
            attempt += 1;
            if attempt >= IMMEDIATE_ATTEMPTS {
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

fn set_timeout(request: &mut Request, timeout: Duration) {
    let timeout_ms = match request {
        Request::Key(KeyRequest::Read(read)) => &mut read.options.timeout_ms,
        Request::Key(KeyRequest::Write(write)) => &mut write.options.timeout_ms,
        Request::Key(KeyRequest::Resolve { timeout_ms, .. }) => timeout_ms,
        _ => return,
    };
    *timeout_ms = to_timeout_ms(timeout);
}

async fn call_node(
    node: &NodeConnection,
    request: &mut Request,
    end: Instant,
) -> Result<Response, RequestError> {
    let address = node.address;
    let error = match timeout_at(end, node.call_by(request, end)).await {
        Ok(Ok(response)) => return response,
        Ok(Err(error)) => error,
        Err(_elapsed) => return Err(RequestError::TimedOut(address)),
    };
    Err(match (certificate_rejection(&node.connection), error) {
        (Some(reason), _) => RequestError::from_dial(address, reason),
        (None, CallError::Lost | CallError::Stalled) => RequestError::ConnectionLost(address),
        (None, CallError::TooLong) => ErrorResponse::invalid(error.to_string()).into(),
        (None, CallError::Busy) => send_queue_error(address),
        (None, CallError::NotSent) => {
            RequestError::Connect { address, reason: DialError::Failed(error.to_string()) }
        }
    })
}

fn unexpected_outcome() -> RequestError {
    RequestError::Protocol("the result belongs to a different kind of operation".to_owned())
}
