//! The connection to an adapter: matches responses to requests, and detects protocol violations.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::messages::{AdapterRequest, AdapterResponse, ResponseStatus};
use crate::error::{AdapterFault, ExternalStoreError};
use crate::stores::StoreUrl;

/// The time that an adapter has to delete its data.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The number of intervals for which a ping may stay unanswered.
const PING_INTERVALS_MAX: u32 = 10;
/// The maximum number of requests without a response. This limit also bounds the queue of unsent requests.
const IN_FLIGHT_MAX: usize = 100_000;
/// The number of characters of an invalid line that an error quotes.
const QUOTED_CHARS: usize = 200;

/// The state that the callers share with the tasks that serve the adapter's pipes.
#[derive(Debug)]
pub(in crate::stores) struct AdapterConnection {
    lines: mpsc::UnboundedSender<String>,
    /// The URL whose passwords the adapter knows.
    url: Option<StoreUrl>,
    in_flight: Mutex<InFlightRequests>,
    /// The first fault. Each waiting caller holds a receiver.
    fault: watch::Sender<Option<AdapterFault>>,
    opened: CancellationToken,
    closing: CancellationToken,
}

#[derive(Debug, Default)]
struct InFlightRequests {
    last_id: u64,
    /// A request stays here after its timeout, so that a late response is not mistaken for an unknown `id`.
    callers: BTreeMap<u64, oneshot::Sender<AdapterResponse>>,
}

impl AdapterConnection {
    /// Creates a connection that queues its encoded requests in `lines`.
    pub(super) fn new(lines: mpsc::UnboundedSender<String>, url: Option<StoreUrl>) -> Self {
        Self {
            lines,
            url,
            in_flight: Mutex::default(),
            fault: watch::Sender::new(None),
            opened: CancellationToken::new(),
            closing: CancellationToken::new(),
        }
    }

    /// Sends `request`, and waits until the adapter responds or fails.
    pub(super) async fn call(&self, request: &AdapterRequest<'_>) -> Result<AdapterResponse, AdapterFault> {
        let response = self.send(request)?;
        tokio::select! {
            biased;
            Ok(response) = response => Ok(response),
            fault = self.first_fault() => Err(fault),
        }
    }

    fn send(&self, request: &AdapterRequest<'_>) -> Result<oneshot::Receiver<AdapterResponse>, AdapterFault> {
        self.check_health()?;
        let InFlightRequests { last_id, callers } = &mut *self.in_flight.lock();
        if callers.len() >= IN_FLIGHT_MAX {
            return Err(self.fail(AdapterFault::Backlog(IN_FLIGHT_MAX)));
        }
        let (caller, response) = oneshot::channel();
        *last_id += 1;
        callers.insert(*last_id, caller);
        self.lines.send(request.encode(*last_id)).map_err(|_unsent| self.fail(AdapterFault::ClosedPipe))?;
        Ok(response)
    }

    /// Sends a setup or cleanup request, which must succeed within `limit`.
    pub(super) async fn control<T: DeserializeOwned>(
        &self,
        request: AdapterRequest<'_>,
        limit: Duration,
    ) -> Result<T, ExternalStoreError> {
        let op = request.op();
        let response =
            timeout(limit, self.call(&request)).await.unwrap_or(Err(AdapterFault::Unresponsive(op, limit)));
        let response = response.map_err(|fault| request_error(op, &self.fail(fault)))?;
        if response.status != ResponseStatus::Ok {
            return Err(ExternalStoreError::AdapterRequest {
                request: op,
                error: response.error_message(),
                hint: response.hint,
            });
        }
        serde_json::from_value(response.body).map_err(|error| self.reject(op, error))
    }

    /// Delivers one line of the adapter's standard output to the caller that waits for that line.
    pub(super) fn receive(&self, line: &[u8]) -> Result<(), AdapterFault> {
        // Responses cannot be trusted after a fault.
        self.check_health()?;
        let Ok(mut response) = serde_json::from_slice::<AdapterResponse>(line) else {
            let start =
                self.redact(String::from_utf8_lossy(line).trim_end()).chars().take(QUOTED_CHARS).collect();
            return Err(AdapterFault::NotAResponse(start));
        };
        for text in [&mut response.error, &mut response.hint].into_iter().flatten() {
            *text = self.redact(text);
        }
        let caller = self.in_flight.lock().callers.remove(&response.id);
        // The caller is gone if the request has timed out.
        caller.ok_or(AdapterFault::UnknownId(response.id))?.send(response).ok();
        Ok(())
    }

    /// Removes the passwords from a text that the adapter has sent.
    pub(super) fn redact(&self, text: &str) -> String {
        self.url.as_ref().map_or_else(|| text.to_owned(), |url| url.redact(text))
    }

    /// Fails all requests from now on, and returns `fault`.
    pub(super) fn fail(&self, fault: AdapterFault) -> AdapterFault {
        self.fault.send_modify(|first| {
            first.get_or_insert_with(|| fault.clone());
        });
        fault
    }

    /// Fails the connection because of an invalid response to `op`.
    pub(super) fn reject(&self, op: &'static str, reason: impl ToString) -> ExternalStoreError {
        request_error(op, &self.fail(AdapterFault::InvalidResponse(op, reason.to_string())))
    }

    /// Returns the first fault, unless that fault came too late to affect the run's results.
    pub(super) fn fault_before_close(&self) -> Option<AdapterFault> {
        self.fault.borrow().clone().filter(|_| !self.closing.is_cancelled())
    }

    fn check_health(&self) -> Result<(), AdapterFault> {
        self.fault.borrow().clone().map_or(Ok(()), Err)
    }

    async fn first_fault(&self) -> AdapterFault {
        let fault =
            self.fault.subscribe().wait_for(Option::is_some).await.ok().and_then(|fault| fault.clone());
        fault.expect("the connection owns the sender")
    }

    /// Starts the pings. An adapter may block while it opens the store.
    pub(super) fn mark_opened(&self) {
        self.opened.cancel();
    }

    /// Ends the monitoring, and asks the adapter to delete its data.
    pub(super) async fn close(&self) -> Result<(), ExternalStoreError> {
        if self.check_health().is_ok() {
            self.closing.cancel();
        }
        self.control(AdapterRequest::Close {}, CLOSE_TIMEOUT).await.map(|IgnoredAny| ())
    }

    /// Pings the adapter until [`close`](Self::close). Returns a fault only after all waiting callers have
    /// received that fault, so that their operations are in the history.
    pub(super) async fn monitor(&self) -> Option<AdapterFault> {
        let fault = tokio::select! {
            biased;
            () = self.closing.cancelled() => return None,
            fault = self.first_fault() => fault,
            fault = self.ping_until_unresponsive() => self.fail(fault),
        };
        self.fault.closed().await;
        Some(fault)
    }

    async fn ping_until_unresponsive(&self) -> AdapterFault {
        self.opened.cancelled().await;
        loop {
            sleep(PING_INTERVAL).await;
            let mut response = pin!(self.call(&AdapterRequest::Ping {}));
            // A single long timeout would blame the adapter if this process was suspended.
            let mut intervals = 0;
            while timeout(PING_INTERVAL, &mut response).await.is_err() {
                intervals += 1;
                if intervals == PING_INTERVALS_MAX {
                    return AdapterFault::Unresponsive("ping", PING_INTERVAL * intervals);
                }
            }
        }
    }
}

fn request_error(request: &'static str, fault: &AdapterFault) -> ExternalStoreError {
    ExternalStoreError::AdapterRequest { request, error: format!("the adapter {fault}"), hint: None }
}
