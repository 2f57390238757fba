//! The stream of an anti-entropy exchange: sends and receives frames, throttles them, and counts bytes and
//! round trips.

use std::time::Duration;

use chinwag_protocol::codec;
use chinwag_protocol::frame::{Frame, FrameError, FrameReader, FrameSender};
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::time::timeout;

use super::exchange::ExchangeError;
use super::page::{self, KeyStates, PAGE_BYTES_LIMIT};
use super::throttle::RepairThrottle;
use crate::cluster::wire::ExchangeFrame;

/// The timeout for the peer's next frame. The peer may have to wait for its throttle several times.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// The call number of all frames after the opening one.
const CALL: u64 = 1;
/// The most bytes of a page that one frame carries.
const PART_BYTES: usize = 4 << 20;

pub(super) type InboundFrames = BoxStream<'static, Result<Frame, FrameError>>;

/// Returns the frames of `reader` as a stream.
pub(super) fn frames(reader: FrameReader) -> InboundFrames {
    let next = async |mut reader: FrameReader| reader.next().await.transpose().map(|frame| (frame, reader));
    stream::unfold(reader, next).boxed()
}

/// Both halves of an exchange's stream, with traffic counters.
pub(super) struct ExchangeStream<'a> {
    throttle: &'a RepairThrottle,
    frames: InboundFrames,
    writer: FrameSender,
    pub(super) bytes: u64,
    /// The number of times that the direction of traffic has changed.
    pub(super) turns: u64,
    sent_last: bool,
}

impl<'a> ExchangeStream<'a> {
    /// Wraps a stream on which the initiator has sent the opening frame.
    pub(super) const fn new(
        throttle: &'a RepairThrottle,
        frames: InboundFrames,
        writer: FrameSender,
    ) -> Self {
        Self { throttle, frames, writer, bytes: 0, turns: 1, sent_last: true }
    }

    pub(super) async fn send_states(&mut self, states: KeyStates) -> Result<(), ExchangeError> {
        if states.is_empty() {
            return Ok(());
        }
        let mut page = page::pack(states)?;
        while page.len() > PART_BYTES {
            self.send(&ExchangeFrame::StatesPart(page.split_to(PART_BYTES))).await?;
        }
        self.send(&ExchangeFrame::States(page)).await
    }

    /// Sends a frame once the repair throttle allows it.
    pub(super) async fn send(&mut self, frame: &ExchangeFrame) -> Result<(), ExchangeError> {
        let body = codec::encode(frame);
        if body.len() > codec::MESSAGE_BYTES_MAX {
            return Err(ExchangeError::TooLong(body.len()));
        }
        self.count(body.len(), true);
        self.throttle.charge_bytes(body.len()).await;
        Ok(self.writer.send(Frame { call: CALL, body }).await?)
    }

    /// Receives the next frame. The parts of a long page are returned as one `States` frame.
    pub(super) async fn next(&mut self) -> Result<ExchangeFrame, ExchangeError> {
        let mut page = Vec::new();
        while page.len() <= PAGE_BYTES_LIMIT {
            match self.receive().await? {
                ExchangeFrame::StatesPart(part) => page.extend_from_slice(&part),
                frame if page.is_empty() => return Ok(frame),
                ExchangeFrame::States(end) => {
                    page.extend_from_slice(&end);
                    return Ok(ExchangeFrame::States(page.into()));
                }
                _ => return Err(ExchangeError::UnexpectedFrame),
            }
        }
        Err(ExchangeError::MalformedPage)
    }

    async fn receive(&mut self) -> Result<ExchangeFrame, ExchangeError> {
        match timeout(STEP_TIMEOUT, self.frames.next()).await {
            Ok(frame) => {
                let body = frame.ok_or(ExchangeError::Ended)??.body;
                self.count(body.len(), false);
                Ok(codec::decode(&body)?)
            }
            Err(_elapsed) => Err(ExchangeError::Timeout),
        }
    }

    fn count(&mut self, bytes: usize, sent: bool) {
        self.bytes += bytes as u64;
        self.turns += u64::from(self.sent_last != sent);
        self.sent_last = sent;
    }
}
