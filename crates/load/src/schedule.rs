//! The description of a load, and the schedule of operations that is drawn from the description.

use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// The operations to send, and their timing.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// When operations are due.
    pub arrivals: Arrivals,
    /// The number of keys, at least 1. Keys are numbered from 0.
    pub keys: usize,
    /// How an operation's key is chosen.
    pub key_choice: KeyChoice,
    /// The fraction of operations that are gets, from 0 to 1. The others are puts.
    pub reads: f64,
    /// The size of each written value.
    pub value_bytes: usize,
    /// How the written values are made.
    pub value_contents: ValueContents,
    /// Seeds the arrival times, the keys, the kinds of operation and the values.
    pub seed: u64,
}

/// The arrival process of a load (Schroeder et al., "Open Versus Closed: A Cautionary Tale", 2006).
///
/// In an open loop, an operation is sent when it is due, even if earlier operations have not completed. This
/// avoids coordinated omission.
#[derive(Debug, Clone, Copy)]
pub enum Arrivals {
    /// A closed loop: each session sends its next operation as soon as the previous one has completed.
    Closed,
    /// An open loop with equal intervals.
    Periodic {
        /// The positive number of operations per second, over all sessions.
        rate: f64,
    },
}

/// How the key of an operation is chosen.
#[derive(Debug, Clone, Copy)]
pub enum KeyChoice {
    /// Every key is equally likely.
    Uniform,
    /// Of n sessions, session s cycles through the keys s, s + n, s + 2n and so on, so that no two writes of
    /// a key are concurrent in a closed loop. If there are fewer keys than sessions, the surplus sessions
    /// choose uniformly.
    PerSession,
}

/// How the random bytes of written values are made.
#[derive(Debug, Clone, Copy)]
pub enum ValueContents {
    /// Values are slices of one buffer that is twice as long as a value. They cost nothing to make, but a
    /// store can compress a block of them.
    Overlapping,
    /// Each value is drawn separately, so that a store cannot compress values.
    Independent,
}

/// One operation of a schedule.
#[derive(Debug)]
pub(crate) struct ScheduledOperation {
    /// The time since the start at which the operation is due; `None` in a closed loop.
    pub(crate) due: Option<Duration>,
    /// A uniformly chosen key.
    pub(crate) key: usize,
    /// The value of a put; `None` for a get.
    pub(crate) value: Option<Bytes>,
}

/// The endless sequence of a load's operations, in order of their due times.
#[derive(Debug)]
pub(crate) struct Schedule {
    load: Load,
    rng: StdRng,
    /// With `ValueContents::Overlapping`, every value is a slice of this buffer.
    buffer: Bytes,
    next_number: u64,
}

impl Schedule {
    pub(crate) fn new(load: Load) -> Self {
        let mut rng = StdRng::seed_from_u64(load.seed);
        let buffer = random_bytes(&mut rng, 2 * load.value_bytes);
        Self { load, rng, buffer, next_number: 0 }
    }

    pub(crate) fn next_operation(&mut self) -> ScheduledOperation {
        let number = self.next_number;
        self.next_number += 1;
        let due = match self.load.arrivals {
            Arrivals::Closed => None,
            Arrivals::Periodic { rate } => Some(Duration::from_secs_f64(number as f64 / rate)),
        };
        let key = self.rng.random_range(..self.load.keys);
        let is_get = self.rng.random_bool(self.load.reads);
        ScheduledOperation { due, key, value: (!is_get).then(|| self.next_value()) }
    }

    pub(crate) fn next_value(&mut self) -> Bytes {
        let length = self.load.value_bytes;
        match self.load.value_contents {
            ValueContents::Overlapping => {
                let offset = self.rng.random_range(..=length);
                self.buffer.slice(offset..offset + length)
            }
            ValueContents::Independent => random_bytes(&mut self.rng, length),
        }
    }
}

fn random_bytes(rng: &mut StdRng, length: usize) -> Bytes {
    let mut bytes = vec![0; length];
    rng.fill(&mut bytes[..]);
    bytes.into()
}
