//! Tracks how long the input of a connection may have waited. A pipelined request stays in the socket while the
//! earlier requests are handled, so the time at which the gateway reads a request says little about its age.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use chinwag_protocol::stall::{StallDetector, UNREAD_MAX, WriteScope};
use chinwag_protocol::wire::ErrorResponse;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::task::coop::has_budget_remaining;
use tokio::time::Instant;

/// The input that a connection has received since its socket was last empty.
#[derive(Clone)]
pub(crate) struct Backlog(Arc<Mutex<BacklogState>>);

struct BacklogState {
    age: InputAge,
    read_at: Instant,
    /// The time for which the connection has waited for its current [turn](super::turns).
    turn_wait: Duration,
    /// Whether the cluster has failed to serve a request of the connection since the last read.
    has_failure: bool,
}

/// The longest time for which a request may have waited in its connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InputAge {
    /// The time at which the first byte of the backlog was ready to be read.
    pub(crate) began_at: Instant,
    /// The time for which the latest read has waited for the connection's turn. That time is a part of the request's timeout.
    pub(crate) turn_wait: Duration,
    /// Whether the backlog has been left unread for lack of a turn, or behind a request that failed. A client that receives
    /// successes does not give up.
    pub(crate) was_unread: bool,
}

/// A reader that keeps a [`Backlog`] up to date.
pub(crate) struct BacklogReader<R> {
    reader: R,
    backlog: Backlog,
    is_empty: bool,
}

impl InputAge {
    /// Returns the age of a request that has just arrived.
    pub(crate) fn zero() -> Self {
        Self { began_at: Instant::now(), turn_wait: Duration::ZERO, was_unread: false }
    }

    /// Applies the stall rule to a write of this age.
    pub(crate) fn check(self, stalls: &StallDetector, scope: WriteScope) -> Result<(), ErrorResponse> {
        if self.was_unread { stalls.check_unread(scope) } else { stalls.check(scope, self.began_at) }
    }
}

impl Backlog {
    pub(crate) fn age(&self) -> InputAge {
        self.0.lock().age
    }

    /// Records that a request has failed because of an overload or an outage.
    pub(crate) fn record_failure(&self) {
        self.0.lock().has_failure = true;
    }

    /// Records that the connection has got its turn after `wait`.
    pub(super) fn record_turn(&self, wait: Duration) {
        self.0.lock().turn_wait = wait;
    }

    fn record_read(&self, was_empty: bool) {
        let state = &mut *self.0.lock();
        let now = Instant::now();
        let pause = now - std::mem::replace(&mut state.read_at, now);
        state.age.was_unread |= std::mem::take(&mut state.has_failure) && pause > UNREAD_MAX;
        if was_empty {
            (state.age.began_at, state.age.was_unread) = (now - state.turn_wait, false);
        }
        state.age.turn_wait = state.turn_wait;
        state.age.was_unread |= state.turn_wait > UNREAD_MAX;
    }
}

impl<R> BacklogReader<R> {
    pub(crate) fn new(reader: R) -> Self {
        let state = BacklogState {
            age: InputAge::zero(),
            read_at: Instant::now(),
            turn_wait: Duration::ZERO,
            has_failure: false,
        };
        Self { reader, backlog: Backlog(Arc::new(state.into())), is_empty: true }
    }

    pub(crate) const fn backlog(&self) -> &Backlog {
        &self.backlog
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for BacklogReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.reader).poll_read(context, buffer);
        if poll.is_pending() {
            // A read is also pending if the task must yield to other tasks.
            self.is_empty |= has_budget_remaining();
        } else {
            let was_empty = std::mem::take(&mut self.is_empty);
            self.backlog.record_read(was_empty);
        }
        poll
    }
}
