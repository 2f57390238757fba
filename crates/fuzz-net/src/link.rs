//! One directed link: its faults, its random stream, and the verdict for each packet.
//!
//! A verdict depends only on the link's state, the time that the caller passes in, and the packet's length.

mod ordered_latency;

use std::num::NonZeroU8;
use std::time::Duration;

use ordered_latency::OrderedLatency;
use serde::Serialize;

use crate::faults::{Bandwidth, GilbertElliott, LATENCY_MAX, LinkFaults};
use crate::random::{RandomStream, below};

/// One directed link between two nodes.
#[derive(Clone, Debug)]
pub struct Link {
    faults: LinkFaults,
    /// The propagation delay, to which the latency of the faults is added.
    base_latency: Duration,
    blocked: bool,
    random: RandomStream,
    ordered_latency: OrderedLatency,
    /// The latest due time of any packet, ignoring duplicates and reordering. On a FIFO link no later packet
    /// is due before it.
    last_due_ns: u64,
    /// True if the last packet was within a loss burst.
    in_burst: bool,
    /// The time at which the bandwidth queue will be empty.
    busy_until_ns: u64,
    stats: LinkStats,
}

/// A link's decision about one packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PacketVerdict {
    /// Dropped because the link is blocked.
    Blocked,
    /// Dropped by random loss or burst loss.
    Dropped,
    /// Dropped because the packet exceeds the MTU.
    TooLarge,
    /// Dropped because the link's bandwidth queue is full.
    Overflowed,
    /// Delivered.
    Deliver {
        /// The delay from sending to delivery.
        after: Duration,
        /// The delay from sending to the delivery of a duplicate, if there is one.
        again_after: Option<Duration>,
        /// The corruption to apply to the packet and its duplicate, if any.
        corruption: Option<PacketCorruption>,
    },
}

/// The corruption of one byte of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PacketCorruption {
    /// The zero-based offset of the byte within the packet.
    pub offset: usize,
    /// The bits to flip.
    pub mask: NonZeroU8,
}

/// The counters of one link. All except `bytes` count packets; each segment of a burst is one packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LinkStats {
    /// Packets offered to the link, whatever their outcome.
    pub sent: u64,
    /// Bytes of UDP payload offered to the link.
    pub bytes: u64,
    /// Packets dropped by random loss or burst loss.
    pub dropped: u64,
    /// Packets with a nonzero delay.
    pub delayed: u64,
    /// Duplicates created.
    pub duplicated: u64,
    /// Packets dropped because the link was blocked or one end was unplugged, either when sent or while in
    /// flight.
    pub blocked: u64,
    /// Packets dropped because a buffer was full: the bandwidth queue, the queue of packets in flight, or the
    /// receiver's buffer.
    pub overflowed: u64,
    /// Packets dropped because they exceeded the MTU.
    pub too_large: u64,
    /// Packets in which one byte was corrupted.
    pub corrupted: u64,
    /// Packets given an extra delay, so that later packets could overtake them.
    pub reordered: u64,
}

impl PacketVerdict {
    /// Returns this verdict with each delivery delay raised to at least `min_delay`.
    pub(crate) fn with_min_delay(self, min_delay: Duration) -> Self {
        match self {
            Self::Deliver { after, again_after, corruption } => Self::Deliver {
                after: after.max(min_delay),
                again_after: again_after.map(|after| after.max(min_delay)),
                corruption,
            },
            Self::Blocked | Self::Dropped | Self::TooLarge | Self::Overflowed => self,
        }
    }
}

impl PacketCorruption {
    /// Chooses a byte of a packet of `len` bytes and a nonzero mask, both uniformly. Returns `None` for an
    /// empty packet.
    fn sample(len: usize, (u1, u2): (f64, f64)) -> Option<Self> {
        let offset = below(len as u64, u1);
        let mask = NonZeroU8::MIN.saturating_add(u8::try_from(below(255, u2)).unwrap_or(u8::MAX));
        (len > 0).then(|| Self { offset: usize::try_from(offset).unwrap_or(usize::MAX), mask })
    }

    /// Flips the bits in `packet`. Does nothing if `offset` is beyond the end of the packet.
    pub fn apply(self, packet: &mut [u8]) {
        if let Some(byte) = packet.get_mut(self.offset) {
            *byte ^= self.mask.get();
        }
    }
}

impl Link {
    /// Creates a link without faults from `from` to `to`. Its random stream depends only on the two names and
    /// `seed`.
    #[must_use]
    pub fn new(seed: u64, from: &str, to: &str) -> Self {
        Self {
            faults: LinkFaults::default(),
            base_latency: Duration::ZERO,
            blocked: false,
            random: RandomStream::new(seed, &["link", from, to]),
            ordered_latency: OrderedLatency::default(),
            last_due_ns: 0,
            in_burst: false,
            busy_until_ns: 0,
            stats: LinkStats::default(),
        }
    }

    /// Replaces the faults. The random stream is not reset.
    pub fn set_faults(&mut self, faults: LinkFaults) {
        if faults.latency != self.faults.latency {
            self.ordered_latency = OrderedLatency::default();
        }
        self.faults = faults;
    }

    pub(crate) fn set_base_latency(&mut self, latency: Duration) {
        self.base_latency = latency.min(LATENCY_MAX);
    }

    /// Returns true if the link delivers every packet at once and unchanged.
    pub(crate) fn is_transparent(&self) -> bool {
        !self.blocked && self.faults.is_clean() && self.base_latency.is_zero()
    }

    /// Blocks or unblocks the link.
    pub fn set_blocked(&mut self, blocked: bool) {
        self.blocked = blocked;
    }

    /// Returns the verdict for one packet of `len` bytes sent at `now_ns`.
    ///
    /// Every packet consumes the same number of random values, even if it is blocked or dropped, so changing
    /// one parameter does not shift the values of later packets. `now_ns` is in nanoseconds since any fixed
    /// instant, and must not decrease.
    pub fn evaluate(&mut self, now_ns: u64, len: usize) -> PacketVerdict {
        self.evaluate_segment(now_ns, len, &mut None)
    }

    /// Returns the verdicts for packets of the given lengths that are sent as one burst (generic segmentation
    /// offload).
    ///
    /// Loss and duplication are decided per packet. The delivered packets share one latency sample.
    pub fn evaluate_burst(
        &mut self,
        now_ns: u64,
        lens: impl IntoIterator<Item = usize>,
    ) -> Vec<PacketVerdict> {
        let mut burst_latency = None;
        lens.into_iter().map(|len| self.evaluate_segment(now_ns, len, &mut burst_latency)).collect()
    }

    /// Returns the link's current faults.
    #[must_use]
    pub fn faults(&self) -> &LinkFaults {
        &self.faults
    }

    /// Returns true if the link is blocked.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.blocked
    }

    /// Returns the link's counters.
    #[must_use]
    pub fn stats(&self) -> LinkStats {
        self.stats
    }

    /// Evaluates one packet of a burst. The first packet sets `burst_latency`, and later packets
    /// reuse it.
    fn evaluate_segment(
        &mut self,
        now_ns: u64,
        len: usize,
        burst_latency: &mut Option<Duration>,
    ) -> PacketVerdict {
        let draws = PacketDraws::draw(&mut self.random);
        self.stats.sent += 1;
        self.stats.bytes += len as u64;
        // Every packet advances the latency process and the Markov chain, so both come before the early returns.
        let latency = *burst_latency.get_or_insert_with(|| self.next_latency(now_ns, draws.latency));
        let lost_in_burst = self.advance_burst_loss(&draws);
        if self.blocked {
            self.stats.blocked += 1;
            return PacketVerdict::Blocked;
        }
        if self.faults.mtu.is_some_and(|mtu| len > mtu) {
            self.stats.too_large += 1;
            return PacketVerdict::TooLarge;
        }
        if lost_in_burst || draws.drop < self.faults.drop {
            self.stats.dropped += 1;
            return PacketVerdict::Dropped;
        }
        let Some(queue_delay) = self.enqueue(now_ns, len) else {
            self.stats.overflowed += 1;
            return PacketVerdict::Overflowed;
        };
        let again_after = (draws.duplicate < self.faults.duplicate)
            .then(|| queue_delay + self.sample_latency(draws.duplicate_latency));
        let corruption = (draws.corrupt < self.faults.corrupt)
            .then(|| PacketCorruption::sample(len, draws.corrupt_position))
            .flatten();
        let reordered = draws.reorder < self.faults.reorder && !self.faults.reorder_by.is_zero();
        let mut after = self.schedule(now_ns, queue_delay + latency);
        if reordered {
            after += self.faults.reorder_by.min(LATENCY_MAX);
        }
        self.stats.delayed += u64::from(!after.is_zero());
        self.stats.duplicated += u64::from(again_after.is_some());
        self.stats.corrupted += u64::from(corruption.is_some());
        self.stats.reordered += u64::from(reordered);
        PacketVerdict::Deliver { after, again_after, corruption }
    }

    /// Returns a latency that is independent of the link's other packets, given two uniform random values.
    pub(crate) fn sample_latency(&self, (u1, u2): (f64, f64)) -> Duration {
        self.base_latency + self.faults.latency.sample(u1, u2)
    }

    /// Returns the latency of a packet that is sent at `now_ns`, given two uniform random values.
    fn next_latency(&mut self, now_ns: u64, (u1, u2): (f64, f64)) -> Duration {
        let LinkFaults { latency, fifo, .. } = &self.faults;
        let sample =
            if *fifo { self.ordered_latency.sample(latency, now_ns, u1) } else { latency.sample(u1, u2) };
        self.base_latency + sample
    }

    /// Advances the Gilbert-Elliott Markov chain by one packet. Returns true if that packet is dropped.
    ///
    /// The low random values that start a burst also continue one. Two links with different histories but the
    /// same random values therefore soon reach the same state.
    fn advance_burst_loss(&mut self, draws: &PacketDraws) -> bool {
        let Some(GilbertElliott { enter, leave, drop }) = self.faults.burst_loss else {
            self.in_burst = false;
            return false;
        };
        self.in_burst = draws.burst < if self.in_burst { 1.0 - leave } else { enter };
        self.in_burst && draws.burst_drop < drop
    }

    /// Adds a packet to the bandwidth queue. Returns its queueing plus transmission delay, or `None` if the
    /// queue is full.
    fn enqueue(&mut self, now_ns: u64, len: usize) -> Option<Duration> {
        const NANOS: u128 = 1_000_000_000;
        let Some(Bandwidth { bytes_per_second, queue_bytes }) = self.faults.bandwidth else {
            return Some(Duration::ZERO);
        };
        let rate = u128::from(bytes_per_second.get());
        let starts_ns = self.busy_until_ns.max(now_ns);
        let backlog = (u128::from(starts_ns - now_ns) * rate).div_ceil(NANOS);
        if backlog + len as u128 > u128::from(queue_bytes) {
            return None;
        }
        let sending_ns = u64::try_from(len as u128 * NANOS / rate).unwrap_or(u64::MAX);
        self.busy_until_ns = starts_ns.saturating_add(sending_ns);
        Some(Duration::from_nanos(self.busy_until_ns - now_ns))
    }

    /// Returns the effective delay of a packet: `delay`, or longer if a FIFO link must deliver earlier
    /// packets first, as after a reduction of its latency.
    fn schedule(&mut self, now_ns: u64, delay: Duration) -> Duration {
        let mut due_ns = now_ns.saturating_add(nanos(delay));
        if self.faults.fifo {
            due_ns = due_ns.max(self.last_due_ns);
        }
        self.last_due_ns = self.last_due_ns.max(due_ns);
        Duration::from_nanos(due_ns - now_ns)
    }

    /// Returns the time by which all packets are due, except duplicates and reordered packets.
    pub(crate) fn last_due_ns(&self) -> u64 {
        self.last_due_ns
    }

    pub(crate) fn stats_mut(&mut self) -> &mut LinkStats {
        &mut self.stats
    }
}

/// Converts a duration to nanoseconds, saturating at about 584 years.
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// All random values that one packet can need, drawn before any decision is made.
struct PacketDraws {
    drop: f64,
    latency: (f64, f64),
    duplicate: f64,
    duplicate_latency: (f64, f64),
    burst: f64,
    burst_drop: f64,
    reorder: f64,
    corrupt: f64,
    corrupt_position: (f64, f64),
}

impl PacketDraws {
    fn draw(random: &mut RandomStream) -> Self {
        Self {
            drop: random.unit(),
            latency: (random.unit(), random.unit()),
            duplicate: random.unit(),
            duplicate_latency: (random.unit(), random.unit()),
            burst: random.unit(),
            burst_drop: random.unit(),
            reorder: random.unit(),
            corrupt: random.unit(),
            corrupt_position: (random.unit(), random.unit()),
        }
    }
}

#[cfg(test)]
mod tests;
