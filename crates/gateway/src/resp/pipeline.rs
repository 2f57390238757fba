//! The commands in flight on one connection. Commands run concurrently, except that each waits for the earlier
//! commands on its keys. Replies leave in the order of the commands.

use std::collections::BTreeMap;
use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use chinwag_client::window::Window;
use chinwag_protocol::memory::MemoryCharge;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::backend::Backend;
use super::combining::{WriteSeries, combinable_operation};
use super::commands::DataCommand;
use super::execute::execute;
use super::reply::Reply;
use crate::shared::limits::{COMMAND_TIMEOUT, PIPELINE_MAX};

pub(super) struct Pipeline {
    commands: Window<BoxFuture<'static, FinishedCommand>>,
    latest: BTreeMap<Bytes, LatestCommand>,
    /// When the cluster last completed a command of this connection.
    progress_at: Arc<Mutex<Instant>>,
    /// The likely size of the next read's reply: that of the latest large reply, halved by each later reply.
    expected_reply_bytes: usize,
}

/// The latest command on a key.
struct LatestCommand {
    /// Canceled when the command has finished.
    finished: CancellationToken,
    /// The series that the command belongs to, and that the key's next write can join.
    series: Option<Arc<WriteSeries>>,
}

struct FinishedCommand {
    reply: Reply,
    /// The memory that the command's result has needed, in bytes.
    result_bytes: usize,
    keys: Vec<Bytes>,
    _memory: MemoryCharge,
}

impl Pipeline {
    pub(super) fn new() -> Self {
        Self {
            commands: Window::new(PIPELINE_MAX, |command: &FinishedCommand| !command.reply.reports_outage()),
            latest: BTreeMap::new(),
            progress_at: Arc::new(Instant::now().into()),
            expected_reply_bytes: 0,
        }
    }

    /// Returns true if another command may start.
    pub(super) fn has_capacity(&self) -> bool {
        self.commands.has_capacity()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Returns true if `command`, which occupies `size` bytes, is a write that can be combined with others, and all commands in
    /// flight are on its key. Such a command passes no other.
    pub(super) fn is_adjacent_write(&self, command: &DataCommand, backend: &Backend, size: usize) -> bool {
        combinable_operation(command, backend, size).is_some() && self.latest.keys().eq(&command.keys())
    }

    /// Appends a reply that needs no request to the cluster.
    pub(super) fn push_reply(&mut self, reply: Reply, memory: MemoryCharge) {
        self.commands.push(Box::pin(ready(FinishedCommand {
            reply,
            result_bytes: 0,
            keys: Vec::new(),
            _memory: memory,
        })));
    }

    /// Grows `memory` to the likely size of a read's reply. Returns false if that much memory is not available.
    pub(super) fn try_reserve_reply(&self, memory: &mut MemoryCharge) -> bool {
        memory.try_set(memory.bytes().max(self.expected_reply_bytes))
    }

    /// Appends a command.
    ///
    /// Time spent behind commands that complete extends the backend's deadline, so that a long pipeline does
    /// not fail on a healthy cluster. During an outage, all waiting commands fail at their original deadlines.
    pub(super) fn push_command(
        &mut self,
        command: DataCommand,
        mut backend: Backend,
        mut memory: MemoryCharge,
    ) {
        let keys = command.keys();
        let finished = CancellationToken::new();
        let series = combinable_operation(&command, &backend, memory.bytes()).and_then(|operation| {
            let latest = self.latest.get(keys.first()?).filter(|latest| !latest.finished.is_cancelled())?;
            let series = latest.series.clone().unwrap_or_default();
            series.push(operation.clone());
            Some(series)
        });
        let predecessors = Vec::from_iter(keys.iter().filter_map(|key| {
            let latest = LatestCommand { finished: finished.clone(), series: series.clone() };
            Some(self.latest.insert(key.clone(), latest)?.finished)
        }));
        let progress_at = self.progress_at.clone();
        let queued_at = Instant::now();
        self.commands.push(Box::pin(async move {
            for predecessor in predecessors {
                predecessor.cancelled().await;
            }
            backend.deadline = backend.deadline.max(*progress_at.lock() + COMMAND_TIMEOUT);
            let result = match (series, command) {
                (Some(series), DataCommand::Key(key, _, format)) => {
                    format(Box::pin(series.next_result(&backend, key)).await).map(|reply| (reply, 0))
                }
                (_, command) => execute(&backend, command, &mut memory).await,
            };
            finished.cancel();
            let now = Instant::now();
            backend.gateway.metrics.resp_duration.observe(now - queued_at);
            let (reply, result_bytes) = result.unwrap_or_else(|error| (Reply::Error(error), 0));
            if !reply.reports_outage() {
                *progress_at.lock() = now;
            }
            backend.state.refusals.record(&backend.gateway.metrics, backend.command, &reply);
            FinishedCommand { reply, result_bytes, keys, _memory: memory }
        }));
    }

    /// Returns the deadline of a command that arrived at `arrived_at` and starts now.
    pub(super) fn deadline(&self, arrived_at: Instant) -> Instant {
        arrived_at.max(*self.progress_at.lock()) + COMMAND_TIMEOUT
    }

    /// Runs the commands until the oldest has a reply. Returns `None` if there is no command. Cancel safe.
    pub(super) async fn next_reply(&mut self) -> Option<Reply> {
        let command = self.commands.next().await?;
        Some(self.remove(command))
    }

    /// Like [`next_reply`](Self::next_reply), but returns `None` as soon as another command may start.
    pub(super) async fn next_reply_or_capacity(&mut self) -> Option<Reply> {
        let command = poll_fn(|context| match self.commands.poll_next_unpin(context) {
            Poll::Pending if self.commands.has_capacity() => Poll::Ready(None),
            polled => polled,
        });
        let command = command.await?;
        Some(self.remove(command))
    }

    fn remove(&mut self, FinishedCommand { reply, result_bytes, keys, .. }: FinishedCommand) -> Reply {
        for key in keys {
            if self.latest.get(&key).is_some_and(|latest| latest.finished.is_cancelled()) {
                self.latest.remove(&key);
            }
        }
        self.expected_reply_bytes = result_bytes.max(self.expected_reply_bytes / 2);
        reply
    }
}
