//! Owns the thread that holds parcels until they are due. Refuses to know what a parcel is: it hands each back to itself.
//!
//! One thread for a whole process: measured at 100,000 packets a second, it costs less per packet than a task on a timer
//! wheel and is late by tens of microseconds, where a task under QUIC's load is late by one to two milliseconds.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use tokio::time::Instant;

/// Bytes that may be under way at once in a process; beyond, parcels are refused. 256 MiB is two seconds of a gigabit.
const BYTES_MAX: usize = 256 << 20;

/// Parcels released at one go, before the queue is looked at again.
const BATCH_MAX: usize = 256;

/// What can be held until it is due.
pub(crate) trait DelayedItem: Send + 'static {
    /// Memory it takes, near enough.
    fn bytes(&self) -> usize;
    /// Called when it is due, on the delay thread: must neither block nor panic.
    fn release(self);
}

/// Gives all users of a process the same line, which lives as long as one of them holds it.
pub(crate) struct SharedDelayLine<T: DelayedItem>(Mutex<Weak<DelayLine<T>>>);

/// A queue of parcels in the order they are due, and the thread that releases them. Dropping it stops the thread, and
/// loses what is still under way.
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
    /// By due time, then by order of arrival.
    items: BTreeMap<(Instant, u64), T>,
    next_sequence: u64,
    bytes: usize,
    closed: bool,
}

impl<T: DelayedItem> SharedDelayLine<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Weak::new()))
    }

    /// The line, started now if nobody holds it. Fails if the system refuses a thread.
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

    /// Holds `item` until `due`, in real time. Gives it back if the queue is full.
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
            tracing::error!("the delay thread had panicked; packets under way were lost");
        }
    }
}

impl<T: DelayedItem> DelayShared<T> {
    /// The thread.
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

    /// Until the first parcel is due or something changes.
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
