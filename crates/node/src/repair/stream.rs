//! The stream of an anti-entropy exchange: sends and receives frames, throttles them, and counts bytes and
//! round trips.

use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::codec;
use chinwag_protocol::frame::{Frame, FrameError, FrameReader, FrameSender};
use chinwag_safety::without_rule;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::time::{Instant, sleep_until};

use super::bandwidth::BandwidthLimit;
use super::exchange::ExchangeError;
use super::page::{self, PAGE_BYTES_LIMIT};
use crate::cluster::wire::ExchangeFrame;

/// An exchange fails after this long without progress in either direction.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A side that is working or waiting for bandwidth sends a frame at least this often.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The call number of all frames after the opening one.
const CALL: u64 = 1;
/// The most bytes of a page that one frame carries. An interruption loses only the incomplete frame of a large value.
const PART_BYTES: usize = 64 << 10;
/// The most memory that is allocated for a page before its bytes have arrived.
const RESERVED_BYTES_MAX: usize = 2 << 20;

pub(super) type InboundFrames = BoxStream<'static, Result<Frame, FrameError>>;

/// Returns the frames of `reader` as a stream.
pub(super) fn frames(reader: FrameReader) -> InboundFrames {
    let next = async |mut reader: FrameReader| {
        let frame = async {
            without_rule!(
                TransfersWaitForProgress,
                return tokio::time::timeout(STALL_TIMEOUT, reader.next())
                    .await
                    .unwrap_or(Err(FrameError::Stalled(STALL_TIMEOUT)))
            );
            reader.next_unless_stalled(STALL_TIMEOUT).await
        };
        Some((frame.await.transpose()?, reader))
    };
    stream::unfold(reader, next).boxed()
}

/// Both halves of an exchange's stream, with traffic counters.
pub(super) struct ExchangeStream<'a> {
    bandwidth: &'a BandwidthLimit,
    frames: InboundFrames,
    writer: FrameSender,
    pub(super) bytes: u64,
    /// The value of `bytes` beyond which this side sends no frame, and ends the exchange instead.
    pub(super) bytes_max: u64,
    /// The number of times that the direction of traffic has changed.
    pub(super) turns: u64,
    sent_last: bool,
    last_send: Instant,
}

impl<'a> ExchangeStream<'a> {
    /// Wraps a stream on which the initiator has sent the opening frame.
    pub(super) fn new(bandwidth: &'a BandwidthLimit, frames: InboundFrames, writer: FrameSender) -> Self {
        Self {
            bandwidth,
            frames,
            writer,
            bytes: 0,
            bytes_max: u64::MAX,
            turns: 1,
            sent_last: true,
            last_send: Instant::now(),
        }
    }

    /// Sends a [packed](super::page::pack) page of key states.
    pub(super) async fn send_states(&mut self, mut page: Bytes) -> Result<(), ExchangeError> {
        without_rule!(TransfersWaitForProgress, return self.send(&ExchangeFrame::States(page)).await);
        while page.len() > PART_BYTES {
            self.send(&ExchangeFrame::StatesPart(page.split_to(PART_BYTES))).await?;
        }
        self.send(&ExchangeFrame::States(page)).await
    }

    /// Sends a frame once the bandwidth limit allows it.
    pub(super) async fn send(&mut self, frame: &ExchangeFrame) -> Result<(), ExchangeError> {
        let body = codec::encode(frame);
        if body.len() > codec::MESSAGE_BYTES_MAX {
            return Err(ExchangeError::TooLong(body.len()));
        }
        if self.bytes + body.len() as u64 > self.bytes_max {
            return self.fail_as_too_large().await;
        }
        self.wait_for(self.bandwidth.acquire(body.len())).await?;
        self.write(frame, body).await
    }

    /// Ends the exchange on both sides, because it needs more than [`bytes_max`](Self::bytes_max). Always returns an error.
    pub(super) async fn fail_as_too_large<T>(&mut self) -> Result<T, ExchangeError> {
        self.write(&ExchangeFrame::TooLarge, codec::encode(&ExchangeFrame::TooLarge)).await?;
        Err(ExchangeError::TooLarge)
    }

    /// Awaits `event`, and keeps the peer from timing out meanwhile.
    pub(super) async fn wait_for<T>(&mut self, event: impl Future<Output = T>) -> Result<T, ExchangeError> {
        tokio::select! {
            biased;
            result = event => Ok(result),
            error = self.keep_alive_until_error() => Err(error),
        }
    }

    /// Keeps the peer from timing out. Call this between the steps of work that the peer waits for.
    pub(super) async fn keep_alive(&mut self) -> Result<(), ExchangeError> {
        if self.last_send.elapsed() < KEEP_ALIVE_INTERVAL {
            return Ok(());
        }
        self.write(&ExchangeFrame::Working, codec::encode(&ExchangeFrame::Working)).await
    }

    async fn keep_alive_until_error(&mut self) -> ExchangeError {
        loop {
            sleep_until(self.last_send + KEEP_ALIVE_INTERVAL).await;
            if let Err(error) = self.keep_alive().await {
                return error;
            }
        }
    }

    /// Sends `body`, which encodes `frame`, regardless of the bandwidth limit.
    async fn write(&mut self, frame: &ExchangeFrame, body: Bytes) -> Result<(), ExchangeError> {
        self.count(frame, body.len(), true);
        self.last_send = Instant::now();
        Ok(self.writer.send(Frame { call: CALL, body }).await?)
    }

    /// Receives the next frame. The parts of a long page are returned as one `States` frame.
    pub(super) async fn next(&mut self) -> Result<ExchangeFrame, ExchangeError> {
        self.next_after(&mut Vec::new()).await
    }

    /// Like [`next`](Self::next), but continues a `page` that has begun. After an error, `page` has all parts so far.
    pub(super) async fn next_after(&mut self, page: &mut Vec<u8>) -> Result<ExchangeFrame, ExchangeError> {
        while page.len() <= PAGE_BYTES_LIMIT {
            match self.receive().await? {
                ExchangeFrame::Working => {}
                ExchangeFrame::TooLarge => return Err(ExchangeError::TooLarge),
                ExchangeFrame::StatesPart(part) => {
                    if page.is_empty() {
                        page.reserve(PART_BYTES + page::unpacked_len(&part).min(RESERVED_BYTES_MAX));
                    }
                    page.extend_from_slice(&part);
                    self.keep_alive().await?;
                }
                frame if page.is_empty() => return Ok(frame),
                ExchangeFrame::States(end) => {
                    page.extend_from_slice(&end);
                    return Ok(ExchangeFrame::States(std::mem::take(page).into()));
                }
                _ => return Err(ExchangeError::UnexpectedFrame),
            }
        }
        Err(ExchangeError::MalformedPage)
    }

    async fn receive(&mut self) -> Result<ExchangeFrame, ExchangeError> {
        let body = self.frames.next().await.ok_or(ExchangeError::Ended)??.body;
        let frame = codec::decode(&body)?;
        self.count(&frame, body.len(), false);
        Ok(frame)
    }

    fn count(&mut self, frame: &ExchangeFrame, bytes: usize, sent: bool) {
        self.bytes += bytes as u64;
        if !matches!(frame, ExchangeFrame::Working) {
            self.turns += u64::from(self.sent_last != sent);
            self.sent_last = sent;
        }
    }
}
