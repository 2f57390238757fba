//! Where the answers to requests go: back over the stream that each came on, or to a client in this process. Refuses to know who asked.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use chinwag_protocol::codec;
use chinwag_protocol::frame::{FrameSender, Unsent};
use chinwag_protocol::wire::{Refusal, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::ambient::Tasks;
use crate::count::{Queues, TurnedAway};

/// Of a stream's places for requests, so many are never taken by answers that are held back.
const PLACES_KEPT_FREE: usize = 128;

/// The stream of a correspondent that asks.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) connection: quinn::Connection,
    pub(crate) frames: FrameSender,
    pub(crate) queues: Arc<Queues>,
    /// Where connections are counted that are closed for what they carried.
    pub(crate) turned_away: Arc<TurnedAway>,
    /// How long the last answer was: as much is expected of the next.
    pub(crate) answer_bytes: AtomicUsize,
}

impl Line {
    /// Answers a call, with `too_long` if the answer is longer than the other side would take.
    pub(crate) fn send<T: Serialize>(&self, call: u64, answer: &T, too_long: impl FnOnce(&str) -> T) {
        let Self { frames, queues, answer_bytes, .. } = self;
        queues.answers.note(frames.queued() + 1);
        match frames.push(call, answer) {
            Ok(bytes) => answer_bytes.store(bytes, Ordering::Relaxed),
            Err(Unsent::TooLong) => {
                frames.push(call, &too_long("the answer is longer than a message may be")).ok();
            }
            // Nobody waits for the answer.
            Err(Unsent::Closed) => {}
        }
    }

    /// Who sends what has no place here loses its connection.
    pub(crate) fn refuse(&self) {
        refuse(&self.connection, &self.turned_away);
    }
}

/// What a request takes as long as it is under way: a place among those of its stream, and memory if it is a client's.
type Holds = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

/// The answer that one request waits for. As long as it is held the request is under way.
#[derive(Debug)]
pub(crate) struct Reply {
    line: Arc<Line>,
    call: u64,
    holds: Option<Holds>,
    _answering: TaskTrackerToken,
}

impl Reply {
    /// See [`Line::send`].
    pub(crate) fn send<T: Serialize>(self, answer: &T, too_long: impl FnOnce(&str) -> T) {
        self.line.send(self.call, answer, too_long);
    }

    /// Whether who asked has gone.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.line.connection.close_reason().is_some()
    }

    /// Ends the connection: what came was no request.
    pub(crate) fn refuse(self) {
        self.line.refuse();
    }
}

/// The way back for requests that came together. What is answered at once goes straight to the line, and costs no [`Reply`].
#[derive(Debug)]
pub(crate) struct Replies<'a> {
    pub(crate) line: &'a Arc<Line>,
    /// One for each request.
    places: OwnedSemaphorePermit,
    answering: &'a Tasks,
}

impl<'a> Replies<'a> {
    pub(crate) const fn new(line: &'a Arc<Line>, places: OwnedSemaphorePermit, answering: &'a Tasks) -> Self {
        Self { line, places, answering }
    }

    /// The request in a frame. If it is none the connection ends.
    pub(crate) fn decode<T: DeserializeOwned>(&self, body: Bytes) -> Option<T> {
        codec::decode(&body).inspect_err(|_malformed| self.line.refuse()).ok()
    }

    /// To be waited for before each request: of whoever does not take its answers no more are taken.
    pub(crate) async fn room(&self) {
        self.line.frames.room().await;
    }

    /// For the call with this number, which is answered later.
    pub(crate) fn later(&mut self, call: u64, memory: Option<OwnedSemaphorePermit>) -> Reply {
        let place = self.places.split(1).expect("there is a place for each request");
        Reply {
            line: self.line.clone(),
            call,
            holds: Some((place, memory)),
            _answering: self.answering.token(),
        }
    }
}

/// The answer that a client waits for.
#[derive(Debug)]
pub(crate) struct ClientReply {
    to: Recipient,
    /// When the request was taken in hand.
    pub(crate) began: Instant,
}

#[derive(Debug)]
enum Recipient {
    Stream(Reply),
    InProcess { answer: oneshot::Sender<Response>, _answering: TaskTrackerToken },
}

impl From<Reply> for ClientReply {
    fn from(reply: Reply) -> Self {
        Self { to: Recipient::Stream(reply), began: Instant::now() }
    }
}

impl ClientReply {
    pub(crate) fn in_process(answer: oneshot::Sender<Response>, answering: TaskTrackerToken) -> Self {
        Self { to: Recipient::InProcess { answer, _answering: answering }, began: Instant::now() }
    }

    pub(crate) fn send(self, response: Result<Response, Refusal>) {
        let response = response.unwrap_or_else(Response::Refused);
        match self.to {
            Recipient::Stream(reply) => {
                reply.send(&response, |why| Response::Refused(Refusal::internal(why)))
            }
            Recipient::InProcess { answer, .. } => drop(answer.send(response)),
        }
    }

    /// Gives its place and memory to other requests, and waits until the client has gone: for a request that changes nothing, waits
    /// for long, and has a bound of its own.
    pub(crate) async fn stand_aside(&mut self) {
        match &mut self.to {
            Recipient::Stream(reply) => {
                drop(reply.holds.take());
                reply.line.connection.closed().await;
            }
            Recipient::InProcess { answer, .. } => answer.closed().await,
        }
    }

    /// Gives its memory to other requests, and says whether a short answer can be held back without keeping those of its stream waiting.
    pub(crate) fn make_way(&mut self) -> bool {
        let Recipient::Stream(Reply { holds: Some((place, memory)), .. }) = &mut self.to else { return true };
        *memory = None;
        place.semaphore().available_permits() >= PLACES_KEPT_FREE
    }

    /// Whether the client has gone.
    pub(crate) fn is_abandoned(&self) -> bool {
        match &self.to {
            Recipient::Stream(reply) => reply.is_abandoned(),
            Recipient::InProcess { answer, .. } => answer.is_closed(),
        }
    }
}

/// Closes a connection because of what came over it.
pub(crate) fn refuse(connection: &quinn::Connection, turned_away: &TurnedAway) {
    // Requests may come after the one that was refused.
    if connection.close_reason().is_none() {
        turned_away.connections.increment();
        tracing::warn!(remote = %connection.remote_address(), "sent bytes that have no place here; disconnecting it");
        connection.close(1u32.into(), b"this has no place here");
    }
}
