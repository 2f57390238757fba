//! Tests that frames arrive intact and in order, however the stream is split and the frames are queued.

use std::task::{Context, Poll, Waker};

use bytes::BufMut;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

fn framed(call: u64, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.put_u32_le(u32::try_from(body.len()).unwrap());
    bytes.put_u64_le(call);
    bytes.put_slice(body);
    bytes
}

#[test]
fn frames_are_reassembled_at_any_split_point() {
    let bytes = [framed(7, b"first"), framed(8, b""), framed(9, b"third")].concat();
    for cut in 0..bytes.len() {
        let mut buffer = BytesMut::new();
        let mut calls = Vec::new();
        for part in [&bytes[..cut], &bytes[cut..]] {
            buffer.extend_from_slice(part);
            while let Some(frame) = split_frame(&mut buffer).unwrap() {
                calls.push((frame.call, frame.body));
            }
        }
        let expected: [(u64, &[u8]); 3] = [(7, b"first"), (8, b""), (9, b"third")];
        assert_eq!(calls.iter().map(|(call, body)| (*call, &body[..])).collect::<Vec<_>>(), expected);
        assert!(buffer.is_empty());
    }
}

#[test]
fn reader_releases_allocation_of_large_frame() {
    let next = framed(8, b"next");
    let mut buffer = BytesMut::from(&[&framed(7, &vec![0; 1 << 20]), &next[..5]].concat()[..]);
    assert!(split_frame(&mut buffer).unwrap().unwrap().body.is_unique());
    assert_eq!(buffer, next[..5]);
}

#[test]
fn large_frame_is_not_reallocated_for_next_frame() {
    let bytes = framed(7, &vec![0; 1 << 20]).repeat(3);
    for chunk_max in [1200, PACKET_BYTES, usize::MAX] {
        let mut rest = &bytes[..];
        let mut buffer = BytesMut::new();
        let mut frames = 0;
        while let Some(chunk) = rest
            .split_off(..next_read_size(&buffer).min(chunk_max).min(rest.len()))
            .filter(|it| !it.is_empty())
        {
            let held = buffer.len();
            let capacity = buffer.capacity();
            append(&mut buffer, chunk);
            assert!(held <= 2 * PACKET_BYTES || buffer.capacity() == capacity, "{held} bytes were moved");
            frames += std::iter::from_fn(|| split_frame(&mut buffer).unwrap()).count();
        }
        assert_eq!(frames, 3);
    }
}

#[test]
fn reader_shrinks_buffer_after_burst() {
    let mut buffer = BytesMut::with_capacity(4 * SPARE_BYTES_MAX);
    append(&mut buffer, &framed(7, b"short"));
    assert!(buffer.capacity() <= SPARE_BYTES_MAX);
}

#[tokio::test]
async fn capacity_returns_when_queue_is_drained_or_closed() {
    let (sender, mut queue) = frame_queue();
    let has_capacity =
        || pin!(sender.wait_for_capacity()).poll(&mut Context::from_waker(Waker::noop())).is_ready();
    for (frames, bytes) in [(QUEUE_MAX, 0), (1, QUEUE_BYTES_MAX)] {
        for _ in 0..frames {
            assert!(has_capacity());
            sender.push_bytes(1, &vec![0; bytes]).unwrap();
        }
        assert_eq!((has_capacity(), sender.queued()), (false, frames));
        queue.next().await.unwrap();
    }
    sender.push_bytes(1, &vec![0; QUEUE_BYTES_MAX]).unwrap();
    drop(queue);
    assert_eq!((has_capacity(), sender.push_bytes(1, &[])), (true, Err(EnqueueError::Closed)));
}

#[test]
fn oversized_frame_is_rejected_before_buffering() {
    let mut buffer = BytesMut::new();
    buffer.put_u32_le(u32::MAX);
    buffer.put_u64_le(1);
    assert!(matches!(split_frame(&mut buffer), Err(FrameError::TooLong(_))));
}

proptest! {
    #[test]
    fn frames_leave_in_order_whether_they_are_copied_or_shared(
        steps in vec((prop_oneof![0..9_usize, SPARE_BYTES_MAX..SPARE_BYTES_MAX + 3], any::<[bool; 2]>()), 0..12),
    ) {
        let (sender, mut queue) = frame_queue();
        let mut take = || match pin!(queue.next()).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(piece) => piece,
            Poll::Pending => None,
        };
        let mut expected = Vec::new();
        let mut pieces = Vec::new();
        let mut shared = Vec::new();
        for (call, (length, [is_shared, is_taken])) in (1_u8..).zip(steps) {
            let body = Bytes::from(vec![call; length]);
            expected.extend(framed(call.into(), &body));
            if is_shared {
                sender.push_shared(call.into(), &body).unwrap();
                shared.extend((length > SPARE_BYTES_MAX).then_some(body));
            } else {
                sender.push_bytes(call.into(), &body).unwrap();
            }
            pieces.extend(is_taken.then(&mut take).flatten());
        }
        pieces.extend(std::iter::from_fn(take));
        prop_assert!(pieces.concat() == expected && sender.queued() == 0);
        prop_assert!(shared.iter().all(|body| pieces.iter().any(|it| std::ptr::eq(&**it, &**body))));
    }
}
