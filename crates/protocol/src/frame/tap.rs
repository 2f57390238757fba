//! The hook through which a simulation watches, delays and drops the frames of a stream.

use std::fmt;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::{Arrival, Frame, FrameParser};

/// Observes one end of a stream, and may delay, reorder or drop the frames that arrive there. Keepalive frames
/// are not reported. The tap is dropped when this end has stopped reading and writing.
pub trait StreamTap: fmt::Debug + Send + Sync {
    /// Called when `frame` is passed to QUIC.
    fn on_send(&self, frame: &Frame);

    /// Called when `frame` has arrived. Returns the frame to pass it to the stream's reader at once, and `None` to
    /// hold or drop it. QUIC has acknowledged the frame in any case, so the connection stays open.
    fn on_arrival(&self, frame: Frame) -> Option<Frame>;

    /// Removes and returns the next held frame that the stream's reader may have.
    fn take_frame(&self) -> Option<Frame> {
        None
    }

    /// Returns true if the tap holds any frames. In that case, it wakes `waker` when one may have been released.
    fn wake_on_release(&self, _waker: &Waker) -> bool {
        false
    }
}

/// The next input of a stream that has a tap.
pub(super) enum TappedInput {
    Released(Frame),
    Read(Result<Option<quinn::Chunk>, quinn::ReadError>),
}

/// Polls for a frame that `tap` releases, or for up to `size` more bytes. The end of the stream is reported only
/// after all held frames.
pub(super) fn poll_input(
    tap: &dyn StreamTap,
    stream: &mut quinn::RecvStream,
    size: usize,
    context: &mut Context<'_>,
) -> Poll<TappedInput> {
    if let Some(frame) = tap.take_frame() {
        return Poll::Ready(TappedInput::Released(frame));
    }
    let holds_frames = tap.wake_on_release(context.waker());
    match pin!(stream.read_chunk(size, true)).poll(context) {
        Poll::Ready(Ok(None) | Err(_)) if holds_frames => Poll::Pending,
        read => read.map(TappedInput::Read),
    }
}

/// Reports the frames that end in `chunk`. `parser` has seen all earlier chunks.
pub(super) fn report_sent(tap: &dyn StreamTap, parser: &mut FrameParser, chunk: &[u8]) {
    parser.append(chunk);
    while let Ok(Some(arrival)) = parser.next() {
        if let Arrival::Frame(frame) = arrival {
            tap.on_send(&frame);
        }
    }
}
