//! The IO of one RESP connection: its buffers, its backpressure and its orderly close.
//!
//! Every method that waits also runs the pipeline and sends finished replies. Many clients write a whole
//! pipeline before they read any reply, so reading must continue while a write is blocked.

use std::future::pending;
use std::io;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use chinwag_protocol::memory::{ClientIp, MemoryAccount, MemoryCharge, SMALL_BYTES};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::{Instant, sleep_until, timeout};

use super::backend::Backend;
use super::commands::DataCommand;
use super::error::CommandError;
use super::parser::{CommandParser, ProtocolError, RawCommand};
use super::pipeline::Pipeline;
use super::reply::{Reply, RespVersion};
use crate::shared::ByteStream;
use crate::shared::backlog::{Backlog, BacklogReader};
use crate::shared::limits::{SHUTDOWN_GRACE, TRANSFER_TIMEOUT, UNSENT_BYTES_MAX};
use crate::shared::state::GatewayState;

/// The maximum size of one read from the socket.
const READ_BYTES: usize = 16 << 10;
/// The buffer size of a connection that sends only short commands.
const SHORT_READ_BYTES: usize = 2 << 10;
/// A nearly empty buffer is replaced if it has grown to this capacity.
const IDLE_BUFFER_BYTES_MAX: usize = 64 << 10;

pub(super) struct RespTransport {
    gateway: Arc<GatewayState>,
    memory: MemoryAccount,
    input: CommandReader,
    pipeline: Pipeline,
    output: ReplyWriter,
    /// The encoding of replies. It may change only while the pipeline is empty.
    pub(super) version: RespVersion,
}

struct CommandReader {
    stream: BacklogReader<ReadHalf<Box<dyn ByteStream>>>,
    buffer: BytesMut,
    parser: CommandParser,
    memory: MemoryCharge,
    /// When the commands in the buffer arrived.
    arrived_at: Instant,
    last_read_bytes: usize,
}

struct ReplyWriter {
    stream: WriteHalf<Box<dyn ByteStream>>,
    buffer: BytesMut,
    memory: MemoryCharge,
    /// The time by which the client must accept more bytes. `None` if all replies have been flushed.
    deadline: Option<Instant>,
    /// Whether a write has failed or timed out. Later replies are discarded.
    is_broken: bool,
}

impl RespTransport {
    pub(super) fn new(gateway: Arc<GatewayState>, client_ip: ClientIp, stream: Box<dyn ByteStream>) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        let memory = gateway.settings.memory.open_account("resp", client_ip);
        let input = CommandReader {
            stream: BacklogReader::new(reader),
            buffer: BytesMut::new(),
            parser: CommandParser::default(),
            memory: memory.charge(0),
            arrived_at: Instant::now(),
            last_read_bytes: 0,
        };
        let output = ReplyWriter {
            stream: writer,
            buffer: BytesMut::new(),
            memory: memory.charge(0),
            deadline: None,
            is_broken: false,
        };
        Self { gateway, memory, input, pipeline: Pipeline::new(), output, version: RespVersion::Two }
    }

    /// Returns the next command, of at most `limit` bytes. Returns `None` if the client has disconnected, or if
    /// `closing` resolves and no command is buffered. After `None` or an error, the caller must close.
    pub(super) async fn next_command(
        &mut self,
        limit: usize,
        closing: &mut BoxFuture<'static, ()>,
    ) -> Result<Option<RawCommand>, CommandError> {
        let protocol_error = |error| match error {
            ProtocolError::TooLarge(_) => CommandError::refused(error),
            _ => CommandError::invalid(error).context("Protocol error"),
        };
        let mut deadline = None;
        while !self.output.is_broken {
            if let Some(command) =
                self.input.parser.parse(&mut self.input.buffer, limit).map_err(protocol_error)?
            {
                self.input.memory.set(self.input.buffer.len());
                return Ok(Some(command));
            }
            let buffered = self.input.buffer.len() + self.input.parser.buffered();
            if buffered > 0 {
                deadline.get_or_insert_with(|| Instant::now() + TRANSFER_TIMEOUT);
            }
            let has_memory = self.input.memory.try_set(buffered);
            if !has_memory && self.is_idle() {
                return Err(CommandError::memory_quota());
            }
            tokio::select! {
                biased;
                Some(reply) = self.pipeline.next_reply() => self.encode(&reply),
                () = self.output.send(), if self.output.has_unsent() => {}
                () = &mut *closing => break,
                read = self.input.receive(), if has_memory => if !matches!(read, Ok(1..)) { break },
                () = expiry(deadline) => {
                    let message = format!("the rest of the command did not arrive within {TRANSFER_TIMEOUT:?}");
                    return Err(CommandError::invalid(message));
                }
            }
        }
        Ok(None)
    }

    /// Returns true if the input continues after the latest command.
    pub(super) fn has_input(&self) -> bool {
        !self.input.buffer.is_empty()
    }

    /// Returns the deadline of the latest command.
    pub(super) fn deadline(&self) -> Instant {
        self.pipeline.deadline(self.input.arrived_at)
    }

    pub(super) const fn backlog(&self) -> &Backlog {
        self.input.stream.backlog()
    }

    /// Sends `reply` after the replies to all earlier commands.
    pub(super) async fn reply(&mut self, reply: Reply) {
        if self.pipeline.is_empty() {
            self.encode(&reply);
        } else {
            let memory = self.charge(reply.size());
            self.pipeline.push_reply(reply, memory);
        }
        self.wait_for_capacity().await;
    }

    /// Starts a command that occupies `size` bytes.
    pub(super) async fn start(&mut self, command: DataCommand, mut backend: Backend, size: usize) {
        let mut memory = self.charge(size);
        if matches!(&command, DataCommand::Key(_, operation, _) if operation.is_read()) {
            self.reserve_reply(&mut memory, &mut backend.deadline).await;
        }
        self.pipeline.push_command(command, backend, memory);
        self.wait_for_capacity().await;
    }

    /// See [`Pipeline::is_adjacent_write`].
    pub(super) fn is_adjacent_write(&self, command: &DataCommand, backend: &Backend, size: usize) -> bool {
        self.pipeline.is_adjacent_write(command, backend, size)
    }

    pub(super) fn charge(&self, bytes: usize) -> MemoryCharge {
        self.memory.charge(bytes)
    }

    /// Waits until all commands have finished.
    pub(super) async fn drain(&mut self) {
        while !self.pipeline.is_empty() {
            self.advance().await;
        }
    }

    /// Waits until all commands have finished and their replies are sent.
    pub(super) async fn flush(&mut self) {
        while !self.is_idle() {
            self.advance().await;
        }
    }

    /// Waits for `future` without delaying the commands in flight.
    pub(super) async fn wait_for<T>(&mut self, mut future: BoxFuture<'_, T>) -> T {
        loop {
            tokio::select! {
                biased;
                output = &mut future => return output,
                () = self.advance(), if !self.is_idle() => {}
            }
        }
    }

    /// Replies to all commands that have started, and closes the connection. Some clients silently repeat a
    /// command whose connection closes before the reply.
    pub(super) async fn close(mut self) {
        self.flush().await;
        // Closing a socket with unread input resets the connection, which can discard the last replies.
        let linger = async {
            self.output.stream.shutdown().await?;
            tokio::io::copy(&mut self.input.stream, &mut tokio::io::sink()).await
        };
        timeout(SHUTDOWN_GRACE, linger).await.ok();
    }

    async fn wait_for_capacity(&mut self) {
        while !self.pipeline.has_capacity() {
            tokio::select! {
                biased;
                reply = self.pipeline.next_reply_or_capacity() => reply.iter().for_each(|reply| self.encode(reply)),
                () = self.output.send(), if self.output.has_unsent() => {}
            }
        }
        while self.output.buffer.len() > UNSENT_BYTES_MAX || self.output.memory.is_at_limit() {
            self.wait_for_client().await;
        }
    }

    /// Reserves the memory for the reply to a read, because a value that finds no memory has been read in vain. Waits
    /// only for memory that this connection holds, and extends the read's `deadline` as for a command that is still buffered.
    async fn reserve_reply(&mut self, memory: &mut MemoryCharge, deadline: &mut Instant) {
        while !self.pipeline.try_reserve_reply(memory) {
            if !self.pipeline.is_empty() {
                self.advance().await;
            } else if self.output.buffer.len() > SMALL_BYTES {
                self.wait_for_client().await;
            } else {
                break;
            }
            *deadline = self.deadline().max(*deadline);
        }
    }

    /// Like [`advance`](Self::advance), but the delay does not count against the client's buffered commands.
    async fn wait_for_client(&mut self) {
        self.advance().await;
        self.input.arrived_at = Instant::now();
    }

    fn is_idle(&self) -> bool {
        self.pipeline.is_empty() && !self.output.has_unsent()
    }

    /// Waits until a command finishes or some output is sent. Cancel safe.
    async fn advance(&mut self) {
        tokio::select! {
            biased;
            Some(reply) = self.pipeline.next_reply() => self.encode(&reply),
            () = self.output.send(), if self.output.has_unsent() => {}
            else => {}
        }
    }

    fn encode(&mut self, reply: &Reply) {
        match reply {
            Reply::Sequence(replies) => return replies.iter().for_each(|reply| self.encode(reply)),
            Reply::Error(error) => {
                self.gateway.metrics.resp_errors.increment(error.prefix.name());
                if error.is_outage() {
                    self.backlog().record_failure();
                }
            }
            _ => {}
        }
        if !self.output.is_broken {
            reply.encode(self.version, &mut self.output.buffer);
            self.output.memory.set(self.output.buffer.len());
            self.output.deadline.get_or_insert_with(|| Instant::now() + TRANSFER_TIMEOUT);
        }
    }
}

impl CommandReader {
    /// Reads more input, and returns its length. Cancel safe.
    async fn receive(&mut self) -> io::Result<usize> {
        shrink(&mut self.buffer);
        self.buffer.reserve(if self.last_read_bytes < SHORT_READ_BYTES {
            SHORT_READ_BYTES
        } else {
            READ_BYTES
        });
        let length = self.stream.read_buf(&mut (&mut self.buffer).limit(READ_BYTES)).await?;
        self.arrived_at = Instant::now() - self.stream.backlog().age().turn_wait;
        self.last_read_bytes = length;
        Ok(length)
    }
}

impl ReplyWriter {
    fn has_unsent(&self) -> bool {
        self.deadline.is_some()
    }

    /// Sends a part of the buffer. Cancel safe.
    async fn send(&mut self) {
        let deadline = self.deadline;
        self.is_broken = tokio::select! {
            biased;
            written = self.write() => written.is_err(),
            () = expiry(deadline) => true,
        };
        if self.is_broken {
            self.buffer.clear();
        }
        self.deadline = (!self.buffer.is_empty()).then(|| Instant::now() + TRANSFER_TIMEOUT);
        self.memory.set(self.buffer.len());
        shrink(&mut self.buffer);
    }

    async fn write(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() && self.stream.write_buf(&mut self.buffer).await? == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.stream.flush().await
    }
}

/// Frees a large allocation that holds little data, because only the data is charged to the memory quota.
fn shrink(buffer: &mut BytesMut) {
    if buffer.len() < READ_BYTES && buffer.try_reclaim(IDLE_BUFFER_BYTES_MAX) {
        *buffer = BytesMut::from(&buffer[..]);
    }
}

async fn expiry(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}
