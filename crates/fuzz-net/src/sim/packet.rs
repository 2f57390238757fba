//! Owns packets under way, in the order in which they arrive. Refuses to know where they go.

use crate::link::PacketVerdict;
use crate::socket::segments;
use crate::table::LinkEnds;
use bytes::Bytes;
use quinn::udp::{EcnCodepoint, Transmit};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// Bytes that may be under way at once, with what it takes to keep them; beyond, packets are refused.
const BYTES_MAX: usize = 256 << 20;

/// One packet on its way.
#[derive(Debug)]
pub(super) struct SimPacket {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    /// `None` if a client sent it.
    pub(super) ends: Option<LinkEnds>,
    pub(super) ecn: Option<EcnCodepoint>,
    pub(super) contents: Bytes,
}

/// When a packet is due, in nanoseconds since the table was made; then its place among all packets sent.
pub(super) type DeliveryKey = (u64, u64);

/// The packets under way.
#[derive(Debug, Default)]
pub(super) struct InFlightQueue {
    packets: BTreeMap<DeliveryKey, SimPacket>,
    next_sequence: u64,
    bytes: usize,
}

impl InFlightQueue {
    /// Whether there was room for the packet.
    #[must_use]
    pub(super) fn push(&mut self, due_ns: u64, packet: SimPacket) -> bool {
        let fits = self.bytes + packet.bytes() <= BYTES_MAX;
        if fits {
            self.insert((due_ns, self.next_sequence), packet);
            self.next_sequence += 1;
        }
        fits
    }

    /// Delays a packet, which keeps its place among those due at the same time.
    pub(super) fn insert(&mut self, due: DeliveryKey, packet: SimPacket) {
        self.bytes += packet.bytes();
        self.packets.insert(due, packet);
    }

    /// The first packet, if it is due.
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

/// What is delivered of a burst, and how long after its sending: all first copies, then the second ones.
pub(super) fn deliveries(transmit: &Transmit<'_>, verdicts: &[PacketVerdict]) -> Vec<(Duration, Bytes)> {
    let mut unread = Bytes::copy_from_slice(transmit.contents);
    let (mut originals, mut duplicates) = (Vec::with_capacity(verdicts.len()), Vec::new());
    for (segment, verdict) in segments(transmit).zip(verdicts) {
        let mut contents = unread.split_to(segment.len());
        let PacketVerdict::Deliver { after, again_after, corruption } = *verdict else { continue };
        if let Some(corruption) = corruption {
            let mut corrupted = contents.to_vec();
            corruption.apply(&mut corrupted);
            contents = corrupted.into();
        }
        duplicates.extend(again_after.map(|after| (after, contents.clone())));
        originals.push((after, contents));
    }
    originals.append(&mut duplicates);
    originals
}
