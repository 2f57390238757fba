//! The format of frames, and the parser that reassembles them from the chunks of a stream.

use bytes::{Buf, BytesMut};

use super::{Frame, FrameError, KEEPALIVE, SMALL_BYTES_MAX};
use crate::codec::MESSAGE_BYTES_MAX;

pub(super) const HEADER_BYTES: usize = 12;
/// The number of bits of a header's first word that hold the length. The other two bits hold the kind.
const LENGTH_BITS: u32 = 30;
/// The maximum buffer capacity that an idle stream retains.
pub(super) const SPARE_BYTES_MAX: usize = 64 << 10;

/// The meaning of a header. Protocol level 2 has only `Whole`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HeaderKind {
    /// The whole body follows.
    Whole,
    /// A body of the given length will follow in parts. A stream has at most one such frame at a time.
    Begin,
    /// A part of the announced body follows.
    Part,
    /// The sender has abandoned the call, and sends no further part.
    Cancel,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct FrameHeader {
    pub(super) kind: HeaderKind,
    pub(super) length: usize,
    pub(super) call: u64,
}

impl FrameHeader {
    pub(super) fn encode(self) -> [u8; HEADER_BYTES] {
        let length = u32::try_from(self.length).expect("a queued message is within the size limit");
        let mut header = [0; HEADER_BYTES];
        header[..4].copy_from_slice(&((self.kind as u32) << LENGTH_BITS | length).to_le_bytes());
        header[4..].copy_from_slice(&self.call.to_le_bytes());
        header
    }

    /// Decodes the header at the start of `bytes`, if it is complete.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        use HeaderKind::{Begin, Cancel, Part, Whole};
        let mut header = bytes.get(..HEADER_BYTES)?;
        let word = header.get_u32_le() as usize;
        let kind = [Whole, Begin, Part, Cancel][word >> LENGTH_BITS];
        Some(Self { kind, length: word % (1 << LENGTH_BITS), call: header.get_u64_le() })
    }
}

/// An event on a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Arrival {
    /// A frame is complete.
    Frame(Frame),
    /// A frame above [`SMALL_BYTES_MAX`] has begun. No memory has been allocated for its body yet.
    Announced {
        /// The frame's call id.
        call: u64,
        /// The length of the frame's body in bytes.
        length: usize,
    },
    /// The other side has abandoned the call with this id.
    Cancelled(u64),
}

#[derive(Debug, Default)]
pub(super) struct FrameParser {
    pub(super) buffer: BytesMut,
    partial: Option<PartialFrame>,
}

/// A large frame that is being received.
#[derive(Debug)]
struct PartialFrame {
    call: u64,
    /// `None` if the frame is being discarded.
    body: Option<Vec<u8>>,
    missing: usize,
    /// The bytes of the body that precede the next header.
    missing_in_part: usize,
}

impl PartialFrame {
    /// Consumes the start of `bytes` that belongs to the current part, and returns its length.
    fn consume(&mut self, bytes: &[u8]) -> usize {
        let length = bytes.len().min(self.missing_in_part);
        if let Some(body) = &mut self.body {
            body.reserve_exact(self.missing);
            body.extend_from_slice(&bytes[..length]);
        }
        self.missing -= length;
        self.missing_in_part -= length;
        length
    }
}

impl FrameParser {
    /// Appends the next bytes of the stream.
    pub(super) fn append(&mut self, mut chunk: &[u8]) {
        if self.buffer.is_empty() {
            chunk.advance(self.partial.as_mut().map_or(0, |partial| partial.consume(chunk)));
            if self.buffer.capacity() > SPARE_BYTES_MAX {
                self.buffer = BytesMut::new();
            }
        }
        self.buffer.extend_from_slice(chunk);
    }

    /// Returns the next event, or `None` if more bytes are needed. After an error, every call returns that error.
    pub(super) fn next(&mut self) -> Result<Option<Arrival>, FrameError> {
        loop {
            if let Some(partial) = &mut self.partial {
                self.buffer.advance(partial.consume(&self.buffer));
            }
            if let Some(PartialFrame { call, body: Some(body), .. }) =
                self.partial.take_if(|it| it.missing == 0)
            {
                return Ok(Some(Arrival::Frame(Frame { call, body: body.into() })));
            }
            let Some(FrameHeader { kind, length, call }) = FrameHeader::decode(&self.buffer) else {
                return Ok(None);
            };
            match (kind, &mut self.partial) {
                _ if length > MESSAGE_BYTES_MAX => return Err(FrameError::TooLong(length)),
                (HeaderKind::Whole, _) if length <= SMALL_BYTES_MAX => {
                    if self.buffer.len() < HEADER_BYTES + length {
                        return Ok(None);
                    }
                    self.buffer.advance(HEADER_BYTES);
                    let body = self.buffer.split_to(length).freeze();
                    if call != KEEPALIVE {
                        return Ok(Some(Arrival::Frame(Frame { call, body })));
                    }
                }
                (HeaderKind::Whole | HeaderKind::Begin, None) => {
                    self.buffer.advance(HEADER_BYTES);
                    let missing_in_part = if kind == HeaderKind::Whole { length } else { 0 };
                    self.partial =
                        Some(PartialFrame { call, body: Some(Vec::new()), missing: length, missing_in_part });
                    return Ok(Some(Arrival::Announced { call, length }));
                }
                (HeaderKind::Part, Some(partial)) if call == partial.call && length <= partial.missing => {
                    self.buffer.advance(HEADER_BYTES);
                    partial.missing_in_part = length;
                }
                (HeaderKind::Cancel, partial) if length == 0 => {
                    self.buffer.advance(HEADER_BYTES);
                    partial.take_if(|partial| partial.call == call);
                    return Ok(Some(Arrival::Cancelled(call)));
                }
                _ => return Err(FrameError::UnexpectedHeader),
            }
        }
    }

    /// Skips the body of the frame that was announced last.
    pub(super) fn discard_announced(&mut self) {
        if let Some(partial) = &mut self.partial {
            partial.body = None;
        }
    }

    /// Returns true if a frame has begun and is not complete.
    pub(super) fn is_within_frame(&self) -> bool {
        self.partial.is_some() || !self.buffer.is_empty()
    }
}
