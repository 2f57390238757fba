//! Applies operations to one key, with the requests that the bucket's kind provides.
//!
//! A write whose outcome is unknown is never sent again.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::admin::BucketKind;
use chinwag_client::typed::{Expiry, SetOptions, Ttl, TypedOp, TypedReply};
use chinwag_client::{
    Client, ErrorResponse, Expectation, GetResult, MaxStaleness, RegisterError, RequestError,
};
use chinwag_protocol::stall::WriteScope;
use tokio::time::{Instant, timeout_at};

use super::databases::Database;
use super::draft::Draft;
use super::error::{CommandError, CommandResult, ErrorPrefix};
use super::login::Login;
use super::operation::KeyOperation;
use super::state::RespState;
use crate::shared::backlog::InputAge;
use crate::shared::limits::COMMAND_TIMEOUT;
use crate::shared::state::GatewayState;

/// A request times out this long before its command, so that the coordinator's more precise error can arrive.
const RESPONSE_MARGIN: Duration = Duration::from_millis(200);
/// No request starts with a shorter timeout, because its outcome would probably be unknown.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_millis(50);

/// The result of one operation.
pub(super) type OperationResult = CommandResult<TypedReply>;

/// Sends a request before the backend's deadline. `$sender` is the connection's `Session` if there is one,
/// and a `Client` otherwise. The two types have the same methods, but no common trait.
macro_rules! send {
    ($backend:expr, |$sender:ident| $request:expr) => {{
        let client = $backend.client()?;
        match &$backend.login.session {
            None => {
                let $sender = &client;
                $backend.before_deadline($request).await
            }
            Some(token) => {
                let $sender = &mut client.resume(token.lock().clone());
                let result = $backend.before_deadline($request).await;
                *token.lock() = $sender.token();
                result
            }
        }
    }};
}

/// One command's access to a database.
#[derive(Clone)]
pub(super) struct Backend {
    pub(super) gateway: Arc<GatewayState>,
    pub(super) state: Arc<RespState>,
    pub(super) login: Arc<Login>,
    pub(super) database: Arc<Database>,
    /// The name of the command, in lower case.
    pub(super) command: &'static str,
    pub(super) age: InputAge,
    pub(super) deadline: Instant,
}

impl Backend {
    /// Returns a client for the next request, or `TRYAGAIN` if no more requests may start.
    pub(super) fn client(&self) -> CommandResult<Client> {
        if self.gateway.stop.is_cancelled() {
            return Err(CommandError::new(ErrorPrefix::TryAgain, "the server is shutting down"));
        }
        let timeout = self.deadline.saturating_duration_since(Instant::now() + RESPONSE_MARGIN);
        if timeout < REQUEST_TIMEOUT_MIN {
            let message = format!("the command could not be executed within {COMMAND_TIMEOUT:?}");
            return Err(CommandError::new(ErrorPrefix::TryAgain, message));
        }
        Ok(self.login.client(self.database.kind).bucket(&self.database.bucket).with_timeout(timeout))
    }

    pub(super) async fn before_deadline<F: IntoFuture>(&self, request: F) -> Result<F::Output, RequestError> {
        timeout_at(self.deadline, request).await.map_err(|_elapsed| {
            let message = format!("the cluster did not respond within {COMMAND_TIMEOUT:?}");
            ErrorResponse::unknown(message).into()
        })
    }

    pub(super) async fn apply(&self, key: Bytes, operation: KeyOperation) -> OperationResult {
        let mut results = self.apply_atomically(key, vec![operation]).await?;
        results.pop().ok_or_else(CommandError::unexpected_response)?
    }

    /// Applies `operations` to one key with at most one write, and returns the result of each.
    pub(super) async fn apply_atomically(
        &self,
        key: Bytes,
        operations: Vec<KeyOperation>,
    ) -> CommandResult<Vec<OperationResult>> {
        if !operations.iter().all(KeyOperation::is_read) {
            self.reject_late_write()?;
        }
        let results = match self.database.kind {
            // The future is large, and would otherwise be part of every command's future.
            BucketKind::Register => Box::pin(self.apply_to_register(key, &operations)).await?,
            BucketKind::Lww => self.apply_to_lww(key, &operations).await?,
            BucketKind::Typed | BucketKind::Siblings => self.apply_to_typed(key, operations).await?,
        };
        for result in &results {
            if let Ok(TypedReply::Value(value, _)) = result {
                let counter = if value.is_some() { &self.state.hits } else { &self.state.misses };
                counter.fetch_add(1, Relaxed);
            }
        }
        Ok(results)
    }

    /// Applies the stall rule.
    fn reject_late_write(&self) -> Result<(), RequestError> {
        Ok(self.age.check(&self.gateway.stalls, WriteScope::Any)?)
    }

    async fn apply_to_typed(
        &self,
        key: Bytes,
        operations: Vec<KeyOperation>,
    ) -> CommandResult<Vec<OperationResult>> {
        let read_entries = match &operations[..] {
            [KeyOperation::Plain(TypedOp::Read)] => Some(&[][..]),
            [KeyOperation::ReadEntries(names)] => Some(&names[..]),
            _ => None,
        };
        if let Some(names) = read_entries {
            return Ok(vec![Ok(value_reply(self.get(key, names).await?))]);
        }
        let operations = operations.into_iter().map(|operation| match operation {
            KeyOperation::Plain(operation) => Ok(operation),
            KeyOperation::ReadEntries(_) => Ok(TypedOp::Read),
            KeyOperation::If(..) | KeyOperation::Append(_) => Err(KeyOperation::unsupported()),
        });
        let operations: Vec<_> = operations.collect::<CommandResult<_>>()?;
        let applied = send!(self, |sender| sender.apply(key, operations))??;
        Ok(applied.replies.into_iter().map(|reply| Ok(reply?)).collect())
    }

    /// Reads a key. Unless `entries` is empty, a set or a hash is reduced to those members or fields.
    async fn get(&self, key: Bytes, entries: &[Bytes]) -> CommandResult<GetResult> {
        send!(self, |sender| sender.get(key).entries(entries.to_vec()))
            .flatten()
            .map_err(CommandError::from_read_error)
    }

    fn draft(&self, value: Option<Bytes>, ttl: Option<Ttl>) -> Draft {
        Draft::new(value, ttl, self.database.default_expiry, self.gateway.settings.authorizer.now_ms())
    }

    /// Sends only the last write, which replaces the others. A read before it only determines the replies, so a
    /// delete is sent even if that read has found nothing: another replica may have a value.
    async fn apply_to_lww(
        &self,
        key: Bytes,
        operations: &[KeyOperation],
    ) -> CommandResult<Vec<OperationResult>> {
        let last_write = operations.iter().rfind(|operation| !operation.is_read());
        let mut draft = if let [KeyOperation::Plain(TypedOp::Set(..)), ..] = operations {
            self.draft(None, None)
        } else {
            let max_staleness =
                if last_write.is_some() { MaxStaleness::Off } else { MaxStaleness::default() };
            let read = send!(self, |sender| sender.get(key.clone()).max_staleness(max_staleness));
            let mut found = read.flatten().map_err(CommandError::from_read_error)?;
            if last_write.is_some() {
                self.reject_late_write()?;
            }
            self.draft(found.siblings.pop().map(|sibling| sibling.value), found.ttl)
        };
        let results = operations.iter().map(|operation| draft.apply(operation)).collect();
        match last_write {
            None => {}
            Some(KeyOperation::Plain(TypedOp::Set(value, options))) => {
                send!(self, |sender| match options.expiry {
                    Some(expiry) => sender.put(key, value.clone()).expiry(expiry),
                    None => sender.put(key, value.clone()),
                })??;
            }
            Some(KeyOperation::Plain(TypedOp::Delete)) => {
                drop(send!(self, |sender| sender.delete(key, None))??)
            }
            Some(_) => return Err(KeyOperation::unsupported()),
        }
        Ok(results)
    }

    /// Repeats a compare-and-set until no other write intervenes, or until the deadline.
    async fn apply_to_register(
        &self,
        key: Bytes,
        operations: &[KeyOperation],
    ) -> CommandResult<Vec<OperationResult>> {
        if let [KeyOperation::Plain(TypedOp::Set(value, options))] = operations
            && *options == (SetOptions { expiry: options.expiry, ..SetOptions::default() })
        {
            send!(self, |sender| sender
                .write(key, value.clone())
                .expiry(options.expiry.unwrap_or(Expiry::Never)))??;
            return Ok(vec![Ok(TypedReply::Integer(1))]);
        }
        let mut latest = send!(self, |sender| sender.read(key.clone()))
            .flatten()
            .map_err(CommandError::from_read_error)?;
        loop {
            let expected = latest.as_ref().map_or(Expectation::Absent, |it| Expectation::Version(it.version));
            let (value, ttl) = latest.map(|it| (it.value, it.ttl)).unzip();
            let mut draft = self.draft(value, ttl.flatten());
            let results = operations.iter().map(|operation| draft.apply(operation)).collect();
            if !draft.is_written {
                return Ok(results);
            }
            let outcome = send!(self, |sender| match draft.value {
                Some(value) => sender.cas(key.clone(), expected, value).expiry(draft.expiry),
                None => sender.delete_register(key.clone()).expecting(expected),
            })?;
            match outcome {
                Ok(_version) => return Ok(results),
                Err(RegisterError::Mismatch { current }) => latest = current,
                Err(error) => return Err(error.into()),
            }
        }
    }
}

fn value_reply(result: GetResult) -> TypedReply {
    let ttl = result.ttl;
    TypedReply::Value(result.into_value(), ttl)
}
