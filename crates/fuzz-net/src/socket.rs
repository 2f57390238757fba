//! The faulty socket: wraps a real UDP socket, below QUIC, and applies the verdicts of a fault table to its
//! packets.

mod backlog;

use self::backlog::{Backlog, BacklogEntry};
use crate::delay::{DelayLine, DelayedItem, SharedDelayLine};
use crate::link::PacketVerdict;
use crate::table::{BurstDecision, FaultTable, LinkEnds, NodeFlags, NodeIndex};
use parking_lot::Mutex;
use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// A node's UDP socket that applies the faults of a [`FaultTable`] to outgoing packets.
///
/// While the node has no active fault, the overhead is two atomic loads per packet. Delays run in real
/// time on one thread per process, which lives as long as any socket that has used it.
///
/// - A burst (generic segmentation offload) stays a burst: its packets share one latency, but are dropped
///   individually. Only a bandwidth limit spreads them out, and reordered packets are sent separately.
/// - If that thread is late, a new packet waits behind the overdue packets to the same destination.
/// - A packet that a fault has affected is dropped if the kernel's send buffer is full.
/// - While the node is paused, incoming packets wait in the kernel's buffer.
/// - An unplugged node's packets are dropped in both directions. All other faults are applied by the sender,
///   so every node of an experiment needs its sockets wrapped.
/// - Dropping the socket discards its delayed packets, so they do not keep the port bound.
#[derive(Debug)]
pub struct FaultySocket {
    inner: Arc<dyn AsyncUdpSocket>,
    address: SocketAddr,
    table: FaultTable,
    node: NodeIndex,
    flags: Arc<NodeFlags>,
    /// Acquired when the first packet is delayed.
    line: OnceLock<Arc<DelayLine<DelayedBurst>>>,
    backlog: Backlog,
    /// The timer that wakes the receiver when a pause ends. Set only while the receiver waits for it.
    resume_timer: Mutex<Option<Pin<Box<Sleep>>>>,
}

/// The delay line of the process.
static DELAY_LINE: SharedDelayLine<DelayedBurst> = SharedDelayLine::new();

/// The maximum number of receive batches that an unplugged node discards before it yields to other tasks.
const DISCARDED_BATCHES_MAX: usize = 32;

impl FaultySocket {
    /// Wraps a socket of `node`. Its local address is registered with the table for the lifetime of the
    /// socket, unless it is a wildcard such as `0.0.0.0`. The caller must [register](FaultTable::register)
    /// any other addresses of the socket.
    ///
    /// # Errors
    ///
    /// Fails if the inner socket's local address cannot be read.
    pub fn wrap(inner: Arc<dyn AsyncUdpSocket>, table: &FaultTable, node: &str) -> io::Result<Arc<Self>> {
        let address = inner.local_addr()?;
        if !address.ip().is_unspecified() {
            table.register(address, node);
        }
        let (node, flags) = table.attach(node);
        Ok(Arc::new(Self {
            inner,
            address,
            table: table.clone(),
            node,
            flags,
            line: OnceLock::new(),
            backlog: Backlog::default(),
            resume_timer: Mutex::default(),
        }))
    }

    fn send_with_faults(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let untouched = PacketVerdict::Deliver { after: Duration::ZERO, again_after: None, corruption: None };
        let lens = segments(transmit).map(<[u8]>::len);
        let (to, at, verdicts) = match self.table.evaluate(self.node, transmit.destination, lens) {
            BurstDecision::PassThrough => (None, Instant::now(), vec![untouched; segments(transmit).count()]),
            BurstDecision::Unplugged => return Ok(()),
            BurstDecision::Evaluated { to, at, verdicts } => (to, at, verdicts),
        };
        if verdicts.iter().all(|&verdict| verdict == untouched)
            && !self.backlog.has_overdue(transmit.destination, at)
        {
            return self.inner.try_send(transmit);
        }
        let ends = (self.node, to);
        for (after, contents) in group_by_delay(transmit, &verdicts) {
            self.send_after(at, after, self.delayed_burst(transmit, ends, contents));
        }
        for (segment, verdict) in segments(transmit).zip(&verdicts) {
            if let PacketVerdict::Deliver { again_after: Some(after), corruption, .. } = *verdict {
                let mut copy = segment.to_vec();
                if let Some(corruption) = corruption {
                    corruption.apply(&mut copy);
                }
                self.send_after(at, after, self.delayed_burst(transmit, ends, copy));
            }
        }
        Ok(())
    }

    fn delayed_burst(&self, transmit: &Transmit<'_>, ends: LinkEnds, contents: Vec<u8>) -> DelayedBurst {
        DelayedBurst {
            socket: Arc::downgrade(&self.inner),
            table: self.table.clone(),
            ends,
            destination: transmit.destination,
            ecn: transmit.ecn,
            src_ip: transmit.src_ip,
            segment_size: transmit.segment_size.filter(|&size| size < contents.len()),
            contents,
            backlog_entry: None,
        }
    }

    fn send_after(&self, at: Instant, after: Duration, mut burst: DelayedBurst) {
        if after.is_zero() && !self.backlog.has_overdue(burst.destination, at) {
            return burst.release();
        }
        burst.backlog_entry = Some(self.backlog.add(burst.destination, at + after));
        let rejected = match self.delay_line() {
            Ok(line) => line.push(at + after, burst).err(),
            Err(error) => {
                tracing::debug!(%error, "failed to start the packet delay thread; dropping delayed packets");
                Some(burst)
            }
        };
        if let Some(burst) = rejected {
            burst.table.count_overflow(Some(burst.ends), burst.packets());
        }
    }

    /// Returns `Ready` unless the node is paused.
    fn poll_unpaused(&self, cx: &mut Context<'_>) -> Poll<()> {
        while let Some(pause_end) = self.table.pause_ends(&self.flags) {
            let mut resume = self.resume_timer.lock();
            let mut sleep = resume.take().unwrap_or_else(|| Box::pin(sleep_until(pause_end)));
            if sleep.deadline() != pause_end {
                sleep.as_mut().reset(pause_end);
            }
            if sleep.as_mut().poll(cx).is_pending() {
                *resume = Some(sleep);
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    fn delay_line(&self) -> io::Result<&DelayLine<DelayedBurst>> {
        if let Some(line) = self.line.get() {
            return Ok(line);
        }
        let line = DELAY_LINE.get_or_start()?;
        Ok(self.line.get_or_init(|| line))
    }
}

impl AsyncUdpSocket for FaultySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.inner).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.flags.is_faulty() || !self.backlog.is_empty() {
            self.send_with_faults(transmit)
        } else {
            self.inner.try_send(transmit)
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_unpaused(cx));
        for _ in 0..DISCARDED_BATCHES_MAX {
            let received = ready!(self.inner.poll_recv(cx, bufs, meta))?;
            if !self.flags.is_unplugged() {
                return Poll::Ready(Ok(received));
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    // A value below the inner socket's would break transfers: the kernel would still coalesce packets, into
    // buffers that are too small.
    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}

impl Drop for FaultySocket {
    fn drop(&mut self) {
        self.table.unregister(self.address, self.node);
    }
}

/// A packet, or a burst of packets, waiting on the delay line.
#[derive(Debug)]
struct DelayedBurst {
    /// Weak, so that delayed packets do not keep a closed socket's port bound.
    socket: Weak<dyn AsyncUdpSocket>,
    table: FaultTable,
    ends: LinkEnds,
    destination: SocketAddr,
    ecn: Option<EcnCodepoint>,
    src_ip: Option<IpAddr>,
    segment_size: Option<usize>,
    contents: Vec<u8>,
    /// Set when the burst is queued, and dropped after the burst was sent.
    backlog_entry: Option<BacklogEntry>,
}

impl DelayedBurst {
    fn packets(&self) -> u64 {
        self.segment_size.map_or(1, |size| self.contents.len().div_ceil(size)) as u64
    }
}

impl DelayedItem for DelayedBurst {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.contents.len()
    }

    fn release(self) {
        let Some(socket) = self.socket.upgrade() else { return };
        if !self.table.check_delivery(self.ends, self.packets()) {
            return;
        }
        let sent = socket.try_send(&Transmit {
            destination: self.destination,
            ecn: self.ecn,
            contents: &self.contents,
            segment_size: self.segment_size,
            src_ip: self.src_ip,
        });
        if let Err(error) = sent {
            tracing::trace!(%error, destination = %self.destination, "failed to send delayed packets");
            self.table.count_overflow(Some(self.ends), self.packets());
        }
    }
}

/// Splits a transmit into its packets.
pub(crate) fn segments<'a>(transmit: &Transmit<'a>) -> impl Iterator<Item = &'a [u8]> {
    let size = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
    transmit.contents.chunks(size)
}

/// Groups the delivered packets of a burst by delay, and applies their corruption. Usually there is one
/// group. Each group is a valid burst: only the last packet of the original may be short, and it is also last
/// in its group.
fn group_by_delay(transmit: &Transmit<'_>, verdicts: &[PacketVerdict]) -> BTreeMap<Duration, Vec<u8>> {
    let mut bursts = BTreeMap::<_, Vec<u8>>::new();
    for (segment, verdict) in segments(transmit).zip(verdicts) {
        if let PacketVerdict::Deliver { after, corruption, .. } = *verdict {
            let burst = bursts.entry(after).or_default();
            let offset = burst.len();
            burst.extend_from_slice(segment);
            if let Some(corruption) = corruption {
                corruption.apply(&mut burst[offset..]);
            }
        }
    }
    bursts
}

#[cfg(test)]
mod tests;
