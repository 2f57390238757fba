//! Applies operations to one key, with the requests that the bucket's kind provides.
//!
//! A write whose outcome is unknown is never sent again.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::admin::BucketKind;
use chinwag_client::typed::{Ttl, TypedError, TypedOp, TypedReply};
use chinwag_client::{Client, ErrorResponse, MaxStaleness, RequestError};
use chinwag_protocol::draft::StringDraft;
use chinwag_protocol::stall::WriteScope;
use tokio::time::{Instant, timeout_at};

use super::databases::Database;
use super::error::{CommandError, CommandResult, ErrorPrefix};
use super::login::Login;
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
    /// The client of a command whose keys the node [admits together](Self::admitted_together).
    pub(super) group: Option<Arc<Client>>,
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
        let client = self.group.as_deref().unwrap_or_else(|| self.login.client(self.database.kind));
        Ok(client.bucket(&self.database.bucket).with_timeout(timeout))
    }

    /// Returns a backend whose requests an overloaded node rejects either all or not at all.
    pub(super) fn admitted_together(&self) -> Self {
        Self { group: Some(self.login.client(self.database.kind).new_group().into()), ..self.clone() }
    }

    pub(super) async fn before_deadline<F: IntoFuture>(&self, request: F) -> Result<F::Output, RequestError> {
        timeout_at(self.deadline, request).await.map_err(|_elapsed| {
            let message = format!("the cluster did not respond within {COMMAND_TIMEOUT:?}");
            ErrorResponse::unknown(message).into()
        })
    }

    pub(super) async fn apply(&self, key: Bytes, operation: TypedOp) -> OperationResult {
        let mut results = self.apply_atomically(key, vec![operation]).await?;
        results.pop().ok_or_else(CommandError::unexpected_response)?
    }

    /// Applies `operations` to one key with at most one write, and returns the result of each.
    pub(super) async fn apply_atomically(
        &self,
        key: Bytes,
        operations: Vec<TypedOp>,
    ) -> CommandResult<Vec<OperationResult>> {
        let is_read = operations.iter().all(TypedOp::is_read);
        if !is_read {
            self.reject_late_write()?;
        }
        let results = match self.database.kind {
            BucketKind::Lww => self.apply_to_lww(key, &operations).await?,
            kind => {
                let to_error = if is_read { CommandError::from_read_error } else { CommandError::from };
                let applied = if kind.has_registers() {
                    send!(self, |sender| sender.apply_to_register(key, operations)).map_err(to_error)??
                } else {
                    send!(self, |sender| sender.apply(key, operations).bucket_kind(kind))
                        .flatten()
                        .map_err(to_error)?
                };
                applied.replies.into_iter().map(|reply| Ok(reply?)).collect()
            }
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

    fn draft(&self, value: Option<Bytes>, ttl: Option<Ttl>) -> StringDraft {
        StringDraft::new(value, ttl, self.gateway.settings.authorizer.now_ms())
            .with_default_expiry(self.database.default_expiry)
    }

    /// Sends only the last write, which replaces the others. A read before it only determines the replies, so a
    /// delete is sent even if that read has found nothing: another replica may have a value.
    async fn apply_to_lww(&self, key: Bytes, operations: &[TypedOp]) -> CommandResult<Vec<OperationResult>> {
        let last_write = operations.iter().rfind(|operation| !operation.is_read());
        let mut draft = if let [TypedOp::Set(..), ..] = operations {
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
        let results = operations.iter().map(|operation| Ok(draft.apply(operation)?)).collect();
        match last_write {
            None => {}
            Some(TypedOp::Set(value, options)) => {
                send!(self, |sender| match options.expiry {
                    Some(expiry) => sender.put(key, value.clone()).expiry(expiry),
                    None => sender.put(key, value.clone()),
                })??;
            }
            Some(TypedOp::Delete) => drop(send!(self, |sender| sender.delete(key, None))??),
            Some(_) => return Err(TypedError::Unsupported.into()),
        }
        Ok(results)
    }
}
