//! The frames that wait to be written to one stream. Small frames are batched, and take turns with the parts of
//! large frames. This module does no IO.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use tokio::time::Instant;

use super::parser::{FrameHeader, HEADER_BYTES, HeaderKind};
use super::{EnqueueError, SMALL_BYTES_MAX};
use crate::codec::MESSAGE_BYTES_MAX;
use crate::memory::MemoryCharge;

/// The queued frames of one size class, small or large.
#[derive(Debug, Clone, Copy, Default)]
pub struct QueuedFrames {
    /// The number of frames.
    pub count: usize,
    /// The number of unsent bytes.
    pub bytes: usize,
    /// The instant at which the oldest frame was queued, not counting a frame that is partly sent.
    pub since: Option<Instant>,
}

/// The decision on a new frame: the memory that the frame holds until it has been delivered, or an error.
pub type FrameAdmission = Result<Option<MemoryCharge>, EnqueueError>;

#[derive(Debug, Default)]
pub(super) struct SendQueue {
    batches: VecDeque<FrameBatch>,
    small_frames: usize,
    small_bytes: usize,
    large: VecDeque<LargeFrame>,
    large_bytes: usize,
    /// The rest of the large frame that is partly sent.
    begun: Option<LargeFrame>,
    /// The number of frames and bytes in the previous batch.
    last_batch: (usize, usize),
}

/// Small frames with their headers, which are written together.
#[derive(Debug)]
struct FrameBatch {
    bytes: Vec<u8>,
    frames: usize,
    lowest_call: u64,
    queued_at: Instant,
    memory: Option<MemoryCharge>,
}

#[derive(Debug)]
struct LargeFrame {
    call: u64,
    body: Bytes,
    queued_at: Instant,
}

impl FrameBatch {
    /// Returns the position of the frame of `call`.
    fn find(&self, call: u64) -> Option<Range<usize>> {
        let mut start = 0;
        loop {
            let header = FrameHeader::decode(&self.bytes[start..])?;
            let end = start + HEADER_BYTES + header.length;
            if header.call == call && header.kind == HeaderKind::Whole {
                return Some(start..end);
            }
            start = end;
        }
    }
}

impl SendQueue {
    pub(super) fn len(&self) -> usize {
        self.small_frames + self.large().count
    }

    pub(super) fn small(&self) -> QueuedFrames {
        let since = self.batches.front().map(|batch| batch.queued_at);
        QueuedFrames { count: self.small_frames, bytes: self.small_bytes, since }
    }

    pub(super) fn large(&self) -> QueuedFrames {
        QueuedFrames {
            count: self.large.len() + usize::from(self.begun.is_some()),
            bytes: self.large_bytes,
            since: self.large.front().map(|frame| frame.queued_at),
        }
    }

    /// Returns true if frames are arriving in batches, so that it pays to wait for the rest of this one.
    pub(super) fn expects_more(&self) -> bool {
        self.small_frames.max(self.last_batch.0) > 1
    }

    /// Queues the frame whose body `write` appends to a buffer. `admit` receives the body's length and the frames that
    /// would precede the new one.
    pub(super) fn push(
        &mut self,
        call: u64,
        write: impl FnOnce(Vec<u8>) -> Vec<u8>,
        admit: impl FnOnce(usize, QueuedFrames) -> FrameAdmission,
    ) -> Result<(), EnqueueError> {
        let ahead = self.small();
        let batch = self.open_batch();
        let start = batch.bytes.len();
        batch.bytes.extend([0; HEADER_BYTES]);
        batch.bytes = write(std::mem::take(&mut batch.bytes));
        let length = batch.bytes.len() - start - HEADER_BYTES;
        let result = if length > SMALL_BYTES_MAX {
            // The large frame keeps the buffer, so that only the earlier frames are copied.
            let earlier = batch.bytes[..start].to_vec();
            let buffer = Bytes::from(std::mem::replace(&mut batch.bytes, earlier));
            self.push_large(call, buffer.slice(start + HEADER_BYTES..), admit)
        } else {
            let header = FrameHeader { kind: HeaderKind::Whole, length, call };
            batch.bytes[start..][..HEADER_BYTES].copy_from_slice(&header.encode());
            let admitted = admit(length, ahead).inspect_err(|_rejected| batch.bytes.truncate(start));
            admitted.map(|memory| self.record_batched(header, memory))
        };
        if self.batches.back().is_some_and(|batch| batch.frames == 0) {
            self.batches.pop_back();
        }
        result
    }

    /// Like [`push`](Self::push), but does not copy the body, which must exceed [`SMALL_BYTES_MAX`].
    pub(super) fn push_large(
        &mut self,
        call: u64,
        body: Bytes,
        admit: impl FnOnce(usize, QueuedFrames) -> FrameAdmission,
    ) -> Result<(), EnqueueError> {
        if body.len() > MESSAGE_BYTES_MAX {
            return Err(EnqueueError::TooLong);
        }
        let body = attach(admit(body.len(), self.large())?, body);
        self.large_bytes += body.len();
        self.large.push_back(LargeFrame { call, body, queued_at: Instant::now() });
        Ok(())
    }

    /// Appends a frame of any size to the small frames, so that no later frame overtakes it.
    pub(super) fn push_in_order(&mut self, kind: HeaderKind, call: u64, body: &[u8]) {
        let header = FrameHeader { kind, length: body.len(), call };
        let batch = self.open_batch();
        batch.bytes.extend(header.encode());
        batch.bytes.extend_from_slice(body);
        self.record_batched(header, None);
    }

    fn open_batch(&mut self) -> &mut FrameBatch {
        if self.batches.back().is_none_or(|batch| batch.bytes.len() >= SMALL_BYTES_MAX) {
            // Zeroing the buffer brings it into the CPU cache in one pass. Otherwise each frame would cause
            // its own cache miss.
            let mut bytes = vec![0; self.last_batch.1.next_power_of_two().min(2 * SMALL_BYTES_MAX)];
            bytes.clear();
            let queued_at = Instant::now();
            self.batches.push_back(FrameBatch {
                bytes,
                frames: 0,
                lowest_call: u64::MAX,
                queued_at,
                memory: None,
            });
        }
        self.batches.back_mut().expect("a batch has just been opened")
    }

    /// Counts a frame that has been appended to the last batch.
    fn record_batched(&mut self, header: FrameHeader, memory: Option<MemoryCharge>) {
        self.small_frames += 1;
        self.small_bytes += HEADER_BYTES + header.length;
        let batch = self.batches.back_mut().expect("the frame is in a batch");
        batch.frames += 1;
        batch.lowest_call = batch.lowest_call.min(header.call);
        match (&mut batch.memory, memory) {
            (Some(total), Some(memory)) => total.merge(memory),
            (total @ None, memory) => *total = memory,
            (Some(_), None) => {}
        }
    }

    /// Drops the frame of `call`, or its unsent parts. Returns false if the receiver gets the whole frame.
    pub(super) fn remove(&mut self, call: u64) -> bool {
        if let Some(rest) = self.begun.take_if(|frame| frame.call == call) {
            self.large_bytes -= rest.body.len();
            self.push_cancellation(call, true);
            return true;
        }
        let index = self.large.iter().position(|frame| frame.call == call);
        if let Some(frame) = index.and_then(|index| self.large.remove(index)) {
            self.large_bytes -= frame.body.len();
            return true;
        }
        let mut batches = self.batches.iter_mut().filter(|batch| batch.lowest_call <= call);
        let Some((range, batch)) = batches.find_map(|batch| Some((batch.find(call)?, batch))) else {
            return false;
        };
        self.small_frames -= 1;
        self.small_bytes -= batch.bytes.drain(range).len();
        batch.frames -= 1;
        self.batches.retain(|batch| batch.frames > 0);
        true
    }

    /// Tells the receiver that `call` is abandoned. The notice for a frame that `has_begun` goes
    /// first, because it must precede the next large frame.
    pub(super) fn push_cancellation(&mut self, call: u64, has_begun: bool) {
        let mut later = if has_begun { std::mem::take(&mut self.batches) } else { VecDeque::new() };
        self.push_in_order(HeaderKind::Cancel, call, &[]);
        self.batches.append(&mut later);
    }

    /// Appends the next bytes of the stream to `chunks`: one batch, and up to `part_bytes` of a large frame.
    pub(super) fn pop(&mut self, part_bytes: usize, chunks: &mut Vec<Bytes>) {
        if let Some(FrameBatch { bytes, frames, memory, .. }) = self.batches.pop_front() {
            self.last_batch = (frames, bytes.len());
            self.small_frames -= frames;
            self.small_bytes -= bytes.len();
            chunks.push(attach(memory, bytes.into()));
        }
        let is_first_part = self.begun.is_none();
        let Some(mut frame) = self.begun.take().or_else(|| self.large.pop_front()) else { return };
        let header = |kind, length| FrameHeader { kind, length, call: frame.call }.encode();
        let length = frame.body.len().min(part_bytes);
        let mut headers = Vec::new();
        if is_first_part {
            headers.extend(header(HeaderKind::Begin, frame.body.len()));
        }
        headers.extend(header(HeaderKind::Part, length));
        chunks.push(headers.into());
        chunks.push(frame.body.split_to(length));
        self.large_bytes -= length;
        self.begun = (!frame.body.is_empty()).then_some(frame);
    }
}

fn attach(memory: Option<MemoryCharge>, bytes: Bytes) -> Bytes {
    match memory {
        Some(memory) => memory.attach(bytes),
        None => bytes,
    }
}
