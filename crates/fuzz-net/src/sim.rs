//! The deterministic network simulation: in-memory UDP sockets on tokio's clock. The fault table decides each
//! packet's outcome; the simulation uses no real time, real sockets or randomness of its own.

mod packet;
mod ports;
mod runtime;
mod settings;
mod socket;
mod trace;

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use packet::{DeliveryKey, InFlightQueue, SimPacket};
use parking_lot::Mutex;
use ports::{PortId, PortOwner, PortTable, ReceivedPacket};
use quinn::udp::Transmit;
pub use runtime::SimRuntime;
use serde::Serialize;
pub use settings::SimulationSettings;
pub use socket::SimSocket;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use trace::TraceHasher;

use crate::link::{PacketVerdict, nanos};
use crate::socket::segments;
use crate::table::{BurstDecision, FaultTable, LinkEnds, NodeIndex, canonical};
use crate::timer::PreciseTimer;

/// The minimum latency of every packet. Without it, a client that sends a request as soon as it gets a
/// response would keep the virtual clock from advancing.
const LATENCY_MIN: Duration = Duration::from_micros(10);

/// An in-memory network that applies a [`FaultTable`] in the same way as real sockets do. Clones share one
/// network.
///
/// In a [`virtual_time_runtime`](crate::virtual_time_runtime), a run is a function of the table's seed and of
/// the packets sent. The same is true on a tokio runtime that starts paused, but arrival times are then
/// rounded up to whole milliseconds.
///
/// - Sends never block. A burst is evaluated as a unit, as on a real socket.
/// - Packets arrive in order of due time, then in order of sending. Every packet takes at least 10 µs.
/// - Each receive buffer holds 1 MiB, and at most 256 MiB may be in flight. Packets beyond either limit are
///   dropped and counted.
/// - Packets in flight outlive their destination socket. The next socket bound to the address receives them,
///   as on a real network.
#[derive(Clone, Debug)]
pub struct SimNet(Arc<NetShared>);

/// The counters of a simulated network. Each segment of a burst counts as one packet. [`FaultTable::stats`]
/// has the counters of each link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SimStats {
    /// Packets sent, whatever their outcome.
    pub sent: u64,
    /// Bytes sent.
    pub bytes: u64,
    /// Packets placed in a receive buffer, including duplicates.
    pub delivered: u64,
    /// Packets dropped because no socket was bound to their destination.
    pub unreachable: u64,
    /// Packets dropped because a receive buffer or the in-flight queue was full.
    pub overflowed: u64,
    /// The peak number of packets in flight.
    pub in_flight_max: usize,
    /// The peak number of bytes in any one receive buffer.
    pub received_bytes_max: usize,
}

#[derive(Debug)]
struct NetShared {
    table: FaultTable,
    /// Lock order: this mutex first, then the table's.
    state: Mutex<NetState>,
    dispatcher: OnceLock<AbortHandle>,
}

#[derive(Debug, Default)]
struct NetState {
    ports: PortTable,
    in_flight: InFlightQueue,
    trace: TraceHasher,
    stats: SimStats,
    is_mtu_discovery_disabled: bool,
    client_latency: Duration,
    /// Wakes the dispatcher, which sleeps until the earliest packet that it knows of is due.
    dispatcher: Option<Waker>,
}

/// The socket that sends a packet.
#[derive(Clone, Copy, Debug)]
struct PacketSource {
    address: SocketAddr,
    port: PortId,
    /// `None` for a client.
    node: Option<NodeIndex>,
}

impl SimNet {
    /// Creates a network that uses the faults and the clock of `table`. Spawns a task that delivers packets
    /// until the last handle and socket are dropped.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub fn new(table: FaultTable) -> Self {
        let shared = Arc::new(NetShared { table, state: Mutex::default(), dispatcher: OnceLock::new() });
        let dispatcher = tokio::spawn(tokio::task::unconstrained(dispatch(Arc::downgrade(&shared))));
        shared.dispatcher.get_or_init(|| dispatcher.abort_handle());
        Self(shared)
    }

    /// Binds a socket of `node` to `address`. The address is registered with the table for the lifetime of
    /// the socket. Port 0 selects the next free dynamic port of the IP address, starting at 49152.
    ///
    /// # Errors
    ///
    /// If the address is in use ([`AddrInUse`](io::ErrorKind::AddrInUse)), is a wildcard such as `0.0.0.0`
    /// ([`InvalidInput`](io::ErrorKind::InvalidInput)), or has no free port
    /// ([`AddrNotAvailable`](io::ErrorKind::AddrNotAvailable)).
    pub fn bind(&self, address: SocketAddr, node: &str) -> io::Result<Arc<SimSocket>> {
        let (id, flags) = self.0.table.attach(node);
        let owner = PortOwner { name: node.into(), id, flags };
        let socket = SimSocket::bind(&self.0, address, Some(owner))?;
        self.0.table.register(socket.address(), node);
        Ok(socket)
    }

    /// Binds a client socket, which belongs to no node. Link faults do not apply to its packets, but
    /// unplugging or pausing the node at the other end does.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`bind`](Self::bind).
    pub fn bind_client(&self, address: SocketAddr) -> io::Result<Arc<SimSocket>> {
        SimSocket::bind(&self.0, address, None)
    }

    /// Closes all sockets of `node` permanently, as a crash would, even if handles to them still exist. Their
    /// sends are silently dropped, they receive nothing more, and their addresses become free.
    pub fn close_sockets(&self, node: &str) {
        let closed = self.0.state.lock().ports.close_all(node);
        for (address, owner) in closed {
            self.0.table.unregister(address, owner);
        }
    }

    /// Disables path MTU discovery for the QUIC endpoints that are created from now on. Their packets then
    /// have at most 1200 bytes, which every link carries. This saves about eight full-size probes for each
    /// connection, but [`LinkFaults::mtu`](crate::LinkFaults::mtu) no longer has any effect.
    pub fn disable_mtu_discovery(&self) {
        self.0.state.lock().is_mtu_discovery_disabled = true;
    }

    /// Sets the latency of the packets that no link carries, which are those to and from clients. The default
    /// is the minimum latency.
    pub fn set_client_latency(&self, latency: Duration) {
        self.0.state.lock().client_latency = latency;
    }

    /// Returns the network's counters.
    #[must_use]
    pub fn stats(&self) -> SimStats {
        self.0.state.lock().stats
    }

    /// Returns a hash of every packet sent so far, as 32 hexadecimal digits. It covers each packet's time,
    /// addresses, length, bytes and verdict, so two runs with equal hashes sent identical traffic.
    #[must_use]
    pub fn trace_hash(&self) -> String {
        self.0.state.lock().trace.hash()
    }
}

impl NetShared {
    /// Evaluates a burst and queues the packets to be delivered. Does nothing if the source socket is closed.
    fn send(&self, source: PacketSource, transmit: &Transmit<'_>) {
        let mut state = self.state.lock();
        if state.ports.get_if_open(source.address, source.port).is_none() {
            return;
        }
        let destination = canonical(transmit.destination);
        let (ends, now_ns, verdicts) = self.evaluate(source, destination, transmit);
        for (segment, verdict) in segments(transmit).zip(&verdicts) {
            state.trace.record(now_ns, (source.address, destination), segment, verdict);
            state.stats.sent += 1;
            state.stats.bytes += segment.len() as u64;
        }
        let first_due_ns = state.in_flight.first_due_ns();
        let has_link = matches!(ends, Some((_, Some(_))));
        let client_latency = if has_link { Duration::ZERO } else { state.client_latency };
        for (after, contents) in packet::deliveries(transmit, &verdicts) {
            let due_ns = now_ns.saturating_add(nanos((after + client_latency).max(LATENCY_MIN)));
            let packet =
                SimPacket { from: source.address, to: destination, ends, ecn: transmit.ecn, contents };
            if !state.in_flight.push(due_ns, packet) {
                self.table.count_overflow(ends, 1);
                state.stats.overflowed += 1;
            }
        }
        state.stats.in_flight_max = state.stats.in_flight_max.max(state.in_flight.len());
        if state.in_flight.first_due_ns() != first_due_ns
            && let Some(dispatcher) = state.dispatcher.take()
        {
            drop(state);
            dispatcher.wake();
        }
    }

    /// Evaluates a burst. Returns the link's ends (`None` if a client sends), the evaluation time in
    /// nanoseconds, and each packet's verdict.
    fn evaluate(
        &self,
        source: PacketSource,
        destination: SocketAddr,
        transmit: &Transmit<'_>,
    ) -> (Option<LinkEnds>, u64, Vec<PacketVerdict>) {
        let lens = segments(transmit).map(<[u8]>::len);
        let all = |verdict| segments(transmit).map(|_| verdict).collect();
        let immediate = PacketVerdict::Deliver { after: Duration::ZERO, again_after: None, corruption: None };
        let route = source
            .node
            .map_or(BurstDecision::PassThrough, |node| self.table.evaluate(node, destination, lens));
        let (to, at, verdicts) = match route {
            BurstDecision::Evaluated { to, at, verdicts } => (to, at, verdicts),
            BurstDecision::PassThrough => (None, Instant::now(), all(immediate)),
            BurstDecision::Unplugged => (None, Instant::now(), all(PacketVerdict::Blocked)),
        };
        (source.node.map(|node| (node, to)), self.table.nanos_at(at), verdicts)
    }

    /// Delivers all due packets and returns the due time of the next one. Appends to `receivers` the wakers
    /// that the caller must wake.
    fn deliver_due(&self, dispatcher: &Waker, receivers: &mut Vec<Waker>) -> Option<u64> {
        let (_, now_ns) = self.table.now();
        let mut state = self.state.lock();
        while let Some(packet) = state.in_flight.pop_due(now_ns) {
            receivers.extend(state.deliver(&self.table, now_ns, packet));
        }
        state.dispatcher = Some(dispatcher.clone());
        state.in_flight.first_due_ns()
    }
}

impl Drop for NetShared {
    fn drop(&mut self) {
        if let Some(dispatcher) = self.dispatcher.get() {
            dispatcher.abort();
        }
    }
}

impl NetState {
    /// Delivers a due packet, drops it, or requeues it if the receiver is paused. Returns the receiver's
    /// waker if the receiver is waiting.
    fn deliver(
        &mut self,
        table: &FaultTable,
        now_ns: u64,
        (due, packet): (DeliveryKey, SimPacket),
    ) -> Option<Waker> {
        let Some(port) = self.ports.get_mut(packet.to) else {
            self.stats.unreachable += 1;
            return None;
        };
        if let Some(until_ns) = port.paused_until_ns(now_ns) {
            self.in_flight.insert((until_ns, due.1), packet);
            return None;
        }
        let SimPacket { from, ends, ecn, contents, .. } = packet;
        if port.is_unplugged() || !ends.is_none_or(|ends| table.check_delivery(ends, 1)) {
            return None;
        }
        let Ok(reader) = port.receive(ReceivedPacket { from, ecn, contents }) else {
            self.stats.overflowed += 1;
            table.count_overflow(ends, 1);
            return None;
        };
        self.stats.delivered += 1;
        self.stats.received_bytes_max = self.stats.received_bytes_max.max(port.bytes());
        reader
    }
}

/// The dispatcher task, which delivers all packets in order of due time.
async fn dispatch(shared: Weak<NetShared>) {
    let timer = PreciseTimer::simulated();
    let mut sleep = pin!(timer.sleep_until(Instant::now()));
    let mut receivers = Vec::new();
    poll_fn(|cx| {
        loop {
            let Some(shared) = shared.upgrade() else { return Poll::Ready(()) };
            let next = shared.deliver_due(cx.waker(), &mut receivers);
            receivers.drain(..).for_each(Waker::wake);
            let Some(next_ns) = next else { return Poll::Pending };
            sleep.set(timer.sleep_until(shared.table.instant_at(next_ns)));
            if sleep.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
        }
    })
    .await;
}

#[cfg(test)]
mod tests;
