//! Applies operations to one key.
//!
//! A write whose outcome is unknown is never sent again.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::typed::{TypedOp, TypedReply};
use chinwag_client::{Client, ErrorResponse, RequestError};
use chinwag_protocol::deadline::deadline_ms;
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
        // A client with a connection would wait for longer than the command does.
        let now_ms = (!self.gateway.settings.is_embedded || self.database.kind.has_registers())
            .then(|| client.ordering_time_ms());
        let deadline_ms = now_ms.flatten().map(|now_ms| deadline_ms(now_ms, timeout + RESPONSE_MARGIN));
        Ok(client.bucket(&self.database.bucket).with_timeout(timeout).with_deadline(deadline_ms))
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
            self.age.check(&self.gateway.stalls, WriteScope::Any).map_err(RequestError::from)?;
        }
        let to_error = if is_read { CommandError::from_read_error } else { CommandError::from };
        let kind = self.database.kind;
        // The error of a register has the operation id.
        let applied = if kind.has_registers() {
            send!(self, |sender| sender.apply_to_register(key, operations)).map_err(to_error)??
        } else {
            send!(self, |sender| sender.apply(key, operations).bucket_kind(kind))
                .flatten()
                .map_err(to_error)?
        };
        let results = Vec::from_iter(applied.replies.into_iter().map(|reply| Ok(reply?)));
        for result in &results {
            if let Ok(TypedReply::Value(value, _)) = result {
                let counter = if value.is_some() { &self.state.hits } else { &self.state.misses };
                counter.fetch_add(1, Relaxed);
            }
        }
        Ok(results)
    }
}
