//! The queue of packets in flight in a simulated network, ordered by arrival.

use crate::link::PacketVerdict;
use crate::socket::segments;
use crate::table::LinkEnds;
use quinn::udp::{EcnCodepoint, Transmit};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// The maximum number of bytes in flight, including per-packet overhead. Further packets are rejected.
const BYTES_MAX: usize = 256 << 20;

/// A packet in flight.
#[derive(Debug)]
pub(super) struct SimPacket {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    /// `None` if a client sent the packet.
    pub(super) ends: Option<LinkEnds>,
    pub(super) ecn: Option<EcnCodepoint>,
    pub(super) contents: Vec<u8>,
}

/// A packet's due time in nanoseconds since the table was created, and its sequence number as a tiebreaker.
pub(super) type DeliveryKey = (u64, u64);

/// The packets in flight, ordered by due time.
#[derive(Debug, Default)]
pub(super) struct InFlightQueue {
    packets: BTreeMap<DeliveryKey, SimPacket>,
    next_sequence: u64,
    bytes: usize,
}

impl InFlightQueue {
    /// Queues a packet. Returns false if the queue is full.
    #[must_use]
    pub(super) fn push(&mut self, due_ns: u64, packet: SimPacket) -> bool {
        let fits = self.bytes + packet.bytes() <= BYTES_MAX;
        if fits {
            self.insert((due_ns, self.next_sequence), packet);
            self.next_sequence += 1;
        }
        fits
    }

    /// Inserts a packet without checking the limit. A postponed packet keeps its sequence number, and so its
    /// order among packets with the same due time.
    pub(super) fn insert(&mut self, due: DeliveryKey, packet: SimPacket) {
        self.bytes += packet.bytes();
        self.packets.insert(due, packet);
    }

    /// Removes and returns the first packet, if it is due.
    pub(super) fn pop_due(&mut self, now_ns: u64) -> Option<(DeliveryKey, SimPacket)> {
        let (due, packet) =
            self.packets.first_entry().filter(|first| first.key().0 <= now_ns)?.remove_entry();
        self.bytes -= packet.bytes();
        Some((due, packet))
    }

    pub(super) fn first_due_ns(&self) -> Option<u64> {
        self.packets.first_key_value().map(|(&(due_ns, _), _)| due_ns)
    }

    pub(super) fn len(&self) -> usize {
        self.packets.len()
    }
}

impl SimPacket {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.contents.len()
    }
}

/// Returns the delay and contents of each delivered packet of a burst: first the originals, then the
/// duplicates.
pub(super) fn deliveries(
    transmit: &Transmit<'_>,
    verdicts: &[PacketVerdict],
) -> impl Iterator<Item = (Duration, Vec<u8>)> {
    [false, true].into_iter().flat_map(move |is_duplicate| {
        segments(transmit).zip(verdicts).filter_map(move |(segment, verdict)| {
            let PacketVerdict::Deliver { after, again_after, corruption } = *verdict else { return None };
            let delay = if is_duplicate { again_after? } else { after };
            let mut contents = segment.to_vec();
            if let Some(corruption) = corruption {
                corruption.apply(&mut contents);
            }
            Some((delay, contents))
        })
    })
}
