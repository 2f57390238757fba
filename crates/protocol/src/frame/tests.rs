//! Tests that frames arrive intact, however they are queued, cancelled and split, and that small frames do not wait.

use std::collections::BTreeMap;
use std::iter::from_fn;
use std::net::IpAddr;
use std::pin::pin;
use std::task::{Context, Waker};

use proptest::collection::vec;
use proptest::prelude::*;

use super::parser::{FrameHeader, HeaderKind, SPARE_BYTES_MAX};
use super::queue::SendQueue;
use super::*;
use crate::memory::MemoryPool;

fn push(queue: &mut SendQueue, call: u8, length: usize) {
    queue.push(call.into(), |bytes| [bytes, vec![call; length]].concat(), |_, _| Ok(None)).unwrap();
}

fn pop(queue: &mut SendQueue) -> Vec<u8> {
    let mut chunks = Vec::new();
    queue.pop(SMALL_BYTES_MAX / 2, &mut chunks);
    chunks.concat()
}

fn pop_all(queue: &mut SendQueue) -> Vec<u8> {
    Vec::from_iter(from_fn(|| (queue.len() > 0).then(|| pop(queue)))).concat()
}

fn parse(parser: &mut FrameParser, bytes: &[u8]) -> Vec<Frame> {
    parser.append(bytes);
    let arrivals = from_fn(|| parser.next().unwrap());
    arrivals
        .filter_map(|arrival| if let Arrival::Frame(frame) = arrival { Some(frame) } else { None })
        .collect()
}

#[test]
fn small_frame_overtakes_every_large_frame() {
    let mut queue = SendQueue::default();
    push(&mut queue, 1, 100_000);
    push(&mut queue, 2, 100_000);
    let first_part = pop(&mut queue);
    push(&mut queue, 3, 1);
    let frames = parse(&mut FrameParser::default(), &[first_part, pop_all(&mut queue)].concat());
    assert_eq!(Vec::from_iter(frames.iter().map(|frame| frame.call)), [3, 1, 2]);
}

#[test]
fn frame_holds_its_memory_until_its_last_chunk_is_dropped() {
    let pool = MemoryPool::new(1 << 20);
    let account = pool.open_account("quic", IpAddr::from([10, 0, 0, 1]).into());
    let mut queue = SendQueue::default();
    for length in [1, 20, 30_000] {
        queue
            .push(1, |bytes| [bytes, vec![0; length]].concat(), |length, _| Ok(Some(account.charge(length))))
            .unwrap();
    }
    let mut chunks = Vec::new();
    queue.pop(usize::MAX, &mut chunks);
    assert_eq!((queue.len(), pool.in_use()), (0, 30_021));
    chunks.clear();
    assert_eq!(pool.in_use(), 0);
}

#[test]
fn discarded_frame_is_skipped_and_the_buffer_shrinks_afterwards() {
    let mut queue = SendQueue::default();
    let mut parser = FrameParser::default();
    push(&mut queue, 1, 4 * SPARE_BYTES_MAX);
    parser.append(&pop_all(&mut queue));
    assert_eq!(parser.next().unwrap(), Some(Arrival::Announced { call: 1, length: 4 * SPARE_BYTES_MAX }));
    parser.discard_announced();
    assert_eq!(parser.next().unwrap(), None);
    for _ in 0..2 {
        push(&mut queue, 2, 1);
        assert_eq!(parse(&mut parser, &pop_all(&mut queue)).len(), 1);
    }
    assert!(parser.buffer.capacity() <= SPARE_BYTES_MAX);
}

#[test]
fn malformed_headers_are_rejected_before_buffering() {
    use HeaderKind::{Begin, Cancel, Part, Whole};
    let cases: [&[_]; 5] = [
        &[(Whole, MESSAGE_BYTES_MAX + 1)],
        &[(Part, 1)],
        &[(Begin, 1), (Part, 2)],
        &[(Begin, 1); 2],
        &[(Cancel, 1)],
    ];
    for headers in cases {
        let mut parser = FrameParser::default();
        headers
            .iter()
            .for_each(|&(kind, length)| parser.append(&FrameHeader { kind, length, call: 1 }.encode()));
        assert!(from_fn(|| parser.next().transpose()).any(|result| result.is_err()), "{headers:?}");
    }
}

#[tokio::test]
async fn capacity_returns_when_queue_is_drained_or_closed() {
    let (sender, mut queue) = frame_queue();
    let has_capacity =
        || pin!(sender.wait_for_capacity()).poll(&mut Context::from_waker(Waker::noop())).is_ready();
    let send = |bytes| sender.send(Frame { call: 1, body: vec![0; bytes].into() });
    for (frames, bytes) in [(QUEUE_MAX, 0), (1, 4 << 20)] {
        for _ in 0..frames {
            assert!(has_capacity());
            send(bytes).await.unwrap();
        }
        assert_eq!((has_capacity(), sender.queued()), (false, frames));
        assert!(queue.next(1, &mut Vec::new()).await);
    }
    send(4 << 20).await.unwrap();
    drop(queue);
    assert_eq!(send(0).await, Err(StreamClosed));
}

proptest! {
    #[test]
    fn exactly_the_frames_that_were_not_removed_arrive(
        steps in vec((prop_oneof![0..9_usize, SMALL_BYTES_MAX - 1..SMALL_BYTES_MAX + 3], any::<bool>(), 1..16_u64), 0..12),
        chunk_bytes in prop_oneof![5..30_usize, 1000..40_000_usize],
    ) {
        let mut queue = SendQueue::default();
        let mut expected = BTreeMap::new();
        let mut stream = Vec::new();
        for (call, (length, is_written, removed)) in (1_u8..).zip(steps) {
            push(&mut queue, call, length);
            expected.insert(u64::from(call), Frame { call: call.into(), body: vec![call; length].into() });
            if is_written {
                stream.append(&mut pop(&mut queue));
            }
            if queue.remove(removed) {
                prop_assert!(expected.remove(&removed).is_some());
            }
        }
        stream.append(&mut pop_all(&mut queue));
        let mut parser = FrameParser::default();
        let mut frames = Vec::from_iter(stream.chunks(chunk_bytes).flat_map(|chunk| parse(&mut parser, chunk)));
        frames.sort_by_key(|frame| frame.call);
        prop_assert!(frames.iter().eq(expected.values()) && !parser.is_within_frame());
        prop_assert_eq!((queue.small().bytes, queue.large().bytes), (0, 0));
    }
}
