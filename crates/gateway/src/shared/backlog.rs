//! Tracks how long the input of a connection may have waited. A pipelined request stays in the socket while the
//! earlier requests are handled, so the time at which the gateway reads a request says little about its age.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::task::coop::has_budget_remaining;
use tokio::time::Instant;

/// The input that a connection has received since its socket was last empty.
#[derive(Clone)]
pub(crate) struct Backlog {
    began_at: Arc<Mutex<Instant>>,
}

/// A reader that keeps a [`Backlog`] up to date.
pub(crate) struct BacklogReader<R> {
    reader: R,
    backlog: Backlog,
    is_empty: bool,
}

impl Backlog {
    /// Returns the time at which the first byte of the backlog was read.
    pub(crate) fn began_at(&self) -> Instant {
        *self.began_at.lock()
    }
}

impl<R> BacklogReader<R> {
    pub(crate) fn new(reader: R) -> Self {
        Self { reader, backlog: Backlog { began_at: Arc::new(Instant::now().into()) }, is_empty: true }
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
        } else if std::mem::take(&mut self.is_empty) {
            *self.backlog.began_at.lock() = Instant::now();
        }
        poll
    }
}
