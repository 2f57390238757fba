//! The two ways to send a command to a [`DevCluster`](super::DevCluster): from another thread, and over HTTP.

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode, header};
use tokio::sync::{mpsc, oneshot};

use super::{DevDescription, DevError};
use crate::http::{HttpError, HttpResult, PLAIN_TEXT, read_body, response};
use crate::language::Parser;

/// A line to execute, and the sender of its output.
pub(super) type DevRequest = (String, oneshot::Sender<Result<String, DevError>>);

/// A handle that sends commands to a [`DevCluster`](super::DevCluster). The cluster executes one at a time.
#[derive(Debug, Clone)]
pub struct DevController {
    pub(super) requests: mpsc::Sender<DevRequest>,
    pub(super) parser: Parser,
}

impl DevController {
    /// Executes one line of the lab's language, and returns its output.
    ///
    /// # Errors
    /// Returns [`DevError::Syntax`] for an invalid command, [`DevError::Failed`] for a command that could not be
    /// completed, and [`DevError::Stopped`] if the cluster no longer runs.
    pub async fn execute(&self, line: &str) -> Result<String, DevError> {
        let (responder, output) = oneshot::channel();
        self.requests.send((line.to_owned(), responder)).await.or(Err(DevError::Stopped))?;
        output.await.or(Err(DevError::Stopped))?
    }

    /// Like [`execute`](Self::execute), but blocks the calling thread.
    ///
    /// # Errors
    /// See [`execute`](Self::execute).
    ///
    /// # Panics
    /// Panics if called within a tokio runtime.
    pub fn execute_blocking(&self, line: &str) -> Result<String, DevError> {
        let (responder, output) = oneshot::channel();
        self.requests.blocking_send((line.to_owned(), responder)).or(Err(DevError::Stopped))?;
        output.blocking_recv().or(Err(DevError::Stopped))?
    }

    /// Returns a function that completes the last word of a line, as [`Lab::completer`](crate::Lab::completer) does.
    pub fn completer(&self) -> impl Fn(&str) -> (usize, Vec<String>) + Send + use<> {
        let parser = self.parser.clone();
        move |line| parser.complete(line)
    }
}

/// Responds to one request of the control API. Every request that a web page sends with `POST` has an `Origin`.
pub(super) async fn route(
    request: Request<Incoming>,
    controller: DevController,
    description: Arc<DevDescription>,
) -> HttpResult {
    if request.headers().contains_key(header::ORIGIN) {
        return Err(HttpError::ForeignOrigin);
    }
    match (request.method(), request.uri().path()) {
        (&Method::GET, "/") => {
            Ok(response(StatusCode::OK, "application/json", serde_json::to_string(&*description)? + "\n"))
        }
        (&Method::POST, "/commands") => {
            let mut printed = String::new();
            for line in String::from_utf8_lossy(&read_body(request).await?).lines() {
                match controller.execute(line).await {
                    Ok(output) => printed += &output,
                    Err(error) => {
                        let is_invalid = matches!(error, DevError::Syntax(_));
                        let status = if is_invalid { StatusCode::BAD_REQUEST } else { StatusCode::CONFLICT };
                        let hint = error.hint().map(|hint| format!("hint: {hint}\n")).unwrap_or_default();
                        return Ok(response(status, PLAIN_TEXT, format!("{printed}{error}\n{hint}")));
                    }
                }
            }
            Ok(response(StatusCode::OK, PLAIN_TEXT, printed))
        }
        _ => Err(HttpError::NotFound("GET / and POST /commands")),
    }
}
