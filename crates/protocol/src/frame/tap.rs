//! The hook through which a simulation watches and delays the frames of a stream.

use std::fmt;
use std::task::{Context, Poll};

use bytes::BytesMut;

use super::{Frame, KEEPALIVE, split_frame};

/// Observes one end of a stream, and may delay the frames that arrive there. Keepalive frames are not
/// reported. The tap is dropped when this end has stopped reading and writing.
pub trait StreamTap: fmt::Debug + Send + Sync {
    /// Called when `frame` is passed to QUIC.
    fn on_send(&self, frame: &Frame);

    /// Returns `Pending` for as long as arrived frames must stay unread. QUIC still acknowledges those
    /// frames, so the connection stays open.
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()>;

    /// Called when `frame` is passed to the stream's reader.
    fn on_receive(&self, frame: &Frame);
}

/// Reports the frames that end in `chunk`. `partial` holds the start of a frame that spans several chunks.
pub(super) fn report_sent(tap: &dyn StreamTap, partial: &mut BytesMut, chunk: &[u8]) {
    partial.extend_from_slice(chunk);
    while let Ok(Some(frame)) = split_frame(partial) {
        if frame.call != KEEPALIVE {
            tap.on_send(&frame);
        }
    }
}
