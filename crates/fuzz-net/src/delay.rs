//! The delay line: a queue of delayed items, and a thread that releases each item when it is due.
//!
//! One thread serves the whole process. Measured at 100,000 packets per second, the thread costs less per
//! packet than a task on a timer wheel. It is late by tens of microseconds, whereas a task under QUIC load is
//! late by one to two milliseconds.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use tokio::time::Instant;

/// The maximum number of queued bytes in a process; further items are rejected. 256 MiB is two seconds at 1
/// Gbit/s.
const BYTES_MAX: usize = 256 << 20;

/// The maximum number of items released before the queue is checked again.
const BATCH_MAX: usize = 256;

/// An item that a delay line holds until it is due.
pub(crate) trait DelayedItem: Send + 'static {
    /// Returns the item's approximate size in memory, in bytes.
    fn bytes(&self) -> usize;
    /// Called on the delay thread when the item is due. Must not block or panic.
    fn release(self);
}

/// Shares one delay line among all users in a process. The line lives as long as any user holds it.
pub(crate) struct SharedDelayLine<T: DelayedItem>(Mutex<Weak<DelayLine<T>>>);

/// A queue of items ordered by due time, and the thread that releases them. Dropping the line stops the
/// thread and discards the queued items.
#[derive(Debug)]
pub(crate) struct DelayLine<T: DelayedItem> {
    shared: Arc<DelayShared<T>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct DelayShared<T> {
    queue: Mutex<DelayQueue<T>>,
    changed: Condvar,
}

#[derive(Debug)]
struct DelayQueue<T> {
    /// Ordered by due time, then by insertion order.
    items: BTreeMap<(Instant, u64), T>,
    next_sequence: u64,
    bytes: usize,
    closed: bool,
}

impl<T: DelayedItem> SharedDelayLine<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Weak::new()))
    }

    /// Returns the delay line, starting it if no user holds it. Fails if the thread cannot be spawned.
    pub(crate) fn get_or_start(&self) -> io::Result<Arc<DelayLine<T>>> {
        let mut current = self.0.lock();
        if let Some(line) = current.upgrade() {
            return Ok(line);
        }
        let line = Arc::new(DelayLine::start()?);
        *current = Arc::downgrade(&line);
        Ok(line)
    }
}

impl<T: DelayedItem> DelayLine<T> {
    fn start() -> io::Result<Self> {
        let shared = Arc::new(DelayShared { queue: Mutex::new(DelayQueue::new()), changed: Condvar::new() });
        let thread = thread::Builder::new().name("chinwag-delay".to_owned()).spawn({
            let shared = Arc::clone(&shared);
            move || shared.run()
        })?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Queues `item` until `due`, in real time. Returns the item as an error if the queue is full.
    pub(crate) fn push(&self, due: Instant, item: T) -> Result<(), T> {
        let mut queue = self.shared.queue.lock();
        let is_first = queue.first_due().is_none_or(|first| due < first);
        queue.insert(due, item)?;
        drop(queue);
        if is_first {
            self.shared.changed.notify_one();
        }
        Ok(())
    }
}

impl<T: DelayedItem> Drop for DelayLine<T> {
    fn drop(&mut self) {
        self.shared.queue.lock().closed = true;
        self.shared.changed.notify_one();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the packet delay thread panicked; packets in flight were lost");
        }
    }
}

impl<T: DelayedItem> DelayShared<T> {
    /// The main loop of the delay thread.
    fn run(&self) {
        let mut due = Vec::with_capacity(BATCH_MAX);
        let mut queue = self.queue.lock();
        while !queue.closed {
            let now = Instant::now();
            queue.take_due(now, &mut due);
            if due.is_empty() {
                self.wait(&mut queue);
            } else {
                drop(queue);
                due.drain(..).for_each(T::release);
                queue = self.queue.lock();
            }
        }
    }

    /// Blocks until the first item is due, an earlier item is queued, or the line is closed.
    fn wait(&self, queue: &mut MutexGuard<'_, DelayQueue<T>>) {
        match queue.first_due() {
            Some(due) => {
                self.changed.wait_until(queue, due.into_std());
            }
            None => self.changed.wait(queue),
        }
    }
}

impl<T: DelayedItem> DelayQueue<T> {
    fn new() -> Self {
        Self { items: BTreeMap::new(), next_sequence: 0, bytes: 0, closed: false }
    }

    fn insert(&mut self, due: Instant, item: T) -> Result<(), T> {
        if self.bytes + item.bytes() > BYTES_MAX {
            return Err(item);
        }
        self.bytes += item.bytes();
        self.items.insert((due, self.next_sequence), item);
        self.next_sequence += 1;
        Ok(())
    }

    fn take_due(&mut self, now: Instant, due: &mut Vec<T>) {
        while due.len() < BATCH_MAX
            && self.first_due().is_some_and(|first| first <= now)
            && let Some((_, item)) = self.items.pop_first()
        {
            self.bytes -= item.bytes();
            due.push(item);
        }
    }

    fn first_due(&self) -> Option<Instant> {
        self.items.first_key_value().map(|(&(due, _), _)| due)
    }
}

#[cfg(test)]
mod tests;
