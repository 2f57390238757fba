//! Tests of the delay line. The queue is tested with synthetic times; tests of the thread do not depend on
//! its speed.

use super::*;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);

/// An item that reports its number and its release time.
#[derive(Debug)]
struct NumberedItem {
    number: usize,
    bytes: usize,
    released: Sender<(usize, Instant)>,
}

impl DelayedItem for NumberedItem {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn release(self) {
        self.released.send((self.number, Instant::now())).expect("the test listens");
    }
}

fn item(number: usize, released: &Sender<(usize, Instant)>) -> NumberedItem {
    NumberedItem { number, bytes: 1, released: released.clone() }
}

#[test]
fn items_are_released_by_due_time_then_insertion_order() {
    let (released, _) = channel();
    let mut queue = DelayQueue::new();
    let start = Instant::now();
    for (number, millis) in [20, 5, 5, 0, 10].into_iter().enumerate() {
        queue.insert(start + Duration::from_millis(millis), item(number, &released)).unwrap();
    }
    let mut take_due = |millis| {
        let mut due = Vec::new();
        queue.take_due(start + Duration::from_millis(millis), &mut due);
        due.iter().map(|item| item.number).collect::<Vec<_>>()
    };
    assert_eq!(take_due(0), [3]);
    assert!(take_due(4).is_empty());
    assert_eq!(take_due(10), [1, 2, 4]);
    assert_eq!(take_due(1000), [0]);
}

#[test]
fn full_queue_rejects_items_until_drained() {
    let (released, _) = channel();
    let mut queue = DelayQueue::new();
    let now = Instant::now();
    let large = NumberedItem { bytes: BYTES_MAX, ..item(0, &released) };
    assert!(queue.insert(now, large).is_ok());
    assert_eq!(queue.insert(now, item(1, &released)).unwrap_err().number, 1);
    let mut due = Vec::new();
    queue.take_due(now, &mut due);
    assert!(queue.insert(now, item(2, &released)).is_ok());
}

#[test]
fn batch_size_is_bounded() {
    let (released, _) = channel();
    let mut queue = DelayQueue::new();
    let now = Instant::now();
    for number in 0..=BATCH_MAX {
        queue.insert(now, item(number, &released)).unwrap();
    }
    let mut due = Vec::new();
    queue.take_due(now, &mut due);
    assert_eq!(due.len(), BATCH_MAX);
}

#[test]
fn thread_releases_nothing_early_and_wakes_for_an_earlier_item() {
    let (released, receiver) = channel();
    let line = DelayLine::start().unwrap();
    let start = Instant::now();
    line.push(start + DAY, item(0, &released)).unwrap();
    for (number, millis) in [(1, 9), (2, 3), (3, 0)] {
        line.push(start + Duration::from_millis(millis), item(number, &released)).unwrap();
        let (first, at) = receiver.recv().unwrap();
        assert_eq!(first, number);
        assert!(at >= start + Duration::from_millis(millis));
    }
}

#[test]
fn drop_stops_the_thread_and_discards_queued_items() {
    let (released, receiver) = channel();
    let line = DelayLine::start().unwrap();
    line.push(Instant::now() + DAY, item(0, &released)).unwrap();
    drop(released);
    let shared = Arc::downgrade(&line.shared);
    drop(line);
    assert!(shared.upgrade().is_none(), "the thread still holds the queue");
    assert!(receiver.recv().is_err());
}

#[test]
fn shared_line_lives_until_its_last_user_drops_it() {
    let shared = SharedDelayLine::<NumberedItem>::new();
    let a = shared.get_or_start().unwrap();
    let b = shared.get_or_start().unwrap();
    assert!(Arc::ptr_eq(&a, &b));
    let queue = Arc::downgrade(&a.shared);
    drop(a);
    assert!(queue.upgrade().is_some());
    drop(b);
    assert!(queue.upgrade().is_none(), "the thread outlived its last user");
    assert!(shared.get_or_start().is_ok());
}
