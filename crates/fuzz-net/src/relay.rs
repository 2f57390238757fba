//! The TCP relay: proxies connections between two nodes through this process, and applies the faults of the
//! link between them. All verdicts come from the fault table.

use crate::link::PacketVerdict;
use crate::table::{FaultTable, LinkEnds, NodeIndex};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

mod listener;
mod socks;

use listener::RelayListener;

/// The maximum segment size in bytes. A packet of this size fits every link's MTU.
const SEGMENT_BYTES: usize = 1200;
/// The maximum number of segments in flight in one direction of a connection. The sender then waits, as with
/// a full window.
const IN_FLIGHT_MAX: usize = 4096;
/// The lower bound of the probe timeout. A randomly dropped segment is retransmitted after two round trips
/// (RFC 8985, section 7.2).
const PROBE_TIMEOUT_MIN: Duration = Duration::from_millis(10);
/// Linux's minimum and maximum retransmission timeouts. The timeout doubles after each unacknowledged
/// attempt.
const RETRANSMISSION_TIMEOUT: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(120));
/// The initial retransmission timeout during the handshake (RFC 6298, section 2).
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a failed accept.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A local TCP proxy that applies the faults of a [`FaultTable`] to connections from one node to its peers.
/// It is meant for external processes on this machine.
///
/// Like TCP, the relay turns most faults into delay. A segment that is dropped, overflows a queue or is
/// corrupted is retransmitted, and later segments wait behind it. A blocked link delays both data and the
/// connection's close, and for longer than the block lasts: the first retransmission comes after 0.2 s, the
/// timeout then doubles each time, and the segment arrives with the first attempt after the heal. The
/// handshake is retried in the same way, starting at 1 s. Duplicates have no effect.
///
/// A crashed node is a killed process. Its open connections end, and new connections are refused until the restarted process
/// listens again. A new connection gets no response while a link between the two nodes is blocked.
///
/// The relay does not pause nodes; their supervisor does, and data sent to a paused process waits in its
/// socket buffers. Dropping the relay closes all its connections.
#[derive(Debug)]
pub struct TcpRelay {
    address: SocketAddr,
    accept_task: AbortHandle,
}

impl TcpRelay {
    /// Listens on an ephemeral port of 127.0.0.1, and relays connections from the node `from` to the address
    /// `target` of the node `to`.
    ///
    /// # Errors
    ///
    /// Fails if no port can be bound.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    pub fn start(table: &FaultTable, from: &str, to: &str, target: SocketAddr) -> io::Result<Self> {
        let routing = RelayRouting::Fixed(RelayTarget { node: table.attach_relayed(to), target });
        Self::listen(table, from, routing)
    }

    /// Starts a SOCKS5 proxy for the connections of `from`, for a node that accepts a proxy setting but not a
    /// separate address per peer.
    ///
    /// Each entry of `nodes` holds a peer's name, the address by which `from` knows the peer (which need not
    /// exist), and the peer's real address.
    ///
    /// # Errors
    ///
    /// Fails if no port can be bound.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    pub fn proxy(
        table: &FaultTable,
        from: &str,
        nodes: impl IntoIterator<Item = (String, SocketAddr, SocketAddr)>,
    ) -> io::Result<Self> {
        let to_entry = |(name, known_as, target): (String, _, _)| {
            (known_as, RelayTarget { node: table.attach_relayed(&name), target })
        };
        Self::listen(table, from, RelayRouting::Socks(nodes.into_iter().map(to_entry).collect()))
    }

    /// Opens a port that all callers of the node `to` share, and passes each connection to `serve`, which must apply the faults
    /// of the caller's link. The port refuses connections from the node's crash until the node listens on `target` again.
    ///
    /// # Errors
    ///
    /// Fails if no port can be bound.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    pub fn shared<S: Future<Output = ()> + Send + 'static>(
        table: &FaultTable,
        to: &str,
        target: SocketAddr,
        serve: impl Fn(TcpStream) -> S + Send + 'static,
    ) -> io::Result<Self> {
        let target = RelayTarget { node: table.attach_relayed(to), target };
        Ok(Self::spawn(RelayListener::bind(table, None, Some(target))?, serve))
    }

    fn listen(table: &FaultTable, from: &str, routing: RelayRouting) -> io::Result<Self> {
        let from = table.attach_relayed(from);
        let target = match routing {
            RelayRouting::Fixed(target) => Some(target),
            RelayRouting::Socks(_) => None,
        };
        let listener = RelayListener::bind(table, Some(from), target)?;
        let table = table.clone();
        let routing = Arc::new(routing);
        let serve = move |downstream| relay(downstream, routing.clone(), table.clone(), from);
        Ok(Self::spawn(listener, serve))
    }

    fn spawn<S: Future<Output = ()> + Send + 'static>(
        listener: RelayListener,
        serve: impl Fn(TcpStream) -> S + Send + 'static,
    ) -> Self {
        Self {
            address: listener.address(),
            accept_task: tokio::spawn(accept_loop(listener, serve)).abort_handle(),
        }
    }

    /// Returns the address on which the relay listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for TcpRelay {
    fn drop(&mut self) {
        self.accept_task.abort();
    }
}

/// How the relay chooses a connection's destination.
#[derive(Debug)]
enum RelayRouting {
    Fixed(RelayTarget),
    /// The SOCKS5 handshake names the destination. The map's keys are the addresses that a client may
    /// request.
    Socks(BTreeMap<SocketAddr, RelayTarget>),
}

/// The destination node of a relayed connection, and its real address.
#[derive(Debug, Clone, Copy)]
struct RelayTarget {
    node: NodeIndex,
    target: SocketAddr,
}

/// Runs `serve` in a task for each accepted connection, forever. Dropping the future aborts the tasks.
///
/// An accept error, such as a lack of file descriptors, is logged and retried. Ending the loop would close
/// all connections, and so cause an outage that is not in the scenario.
async fn accept_loop<S>(mut listener: RelayListener, serve: impl Fn(TcpStream) -> S)
where
    S: Future<Output = ()> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        let accepted = listener.accept().await.map(|connection| connections.spawn(serve(connection)));
        if let Err(error) = accepted {
            tracing::warn!(%error, "the relay failed to accept a connection; retrying");
            sleep(ACCEPT_RETRY_DELAY).await;
        }
        while connections.try_join_next().is_some() {}
    }
}

/// Relays both directions of one connection until both are closed or one fails.
async fn relay(mut downstream: TcpStream, routing: Arc<RelayRouting>, table: FaultTable, from: NodeIndex) {
    let relaying = async {
        let RelayTarget { node, target } = match &*routing {
            RelayRouting::Fixed(fixed) => *fixed,
            RelayRouting::Socks(nodes) => {
                let requested = socks::read_destination(&mut downstream).await?;
                *nodes
                    .get(&requested)
                    .ok_or_else(|| io::Error::other(format!("no node has the address {requested}")))?
            }
        };
        let links = [(from, Some(node)), (node, Some(from))];
        tokio::select! {
            biased;
            () = retry_until_unblocked(&table, &links, HANDSHAKE_TIMEOUT) => {}
            () = closed_without_data(&downstream) => return Err(io::ErrorKind::ConnectionAborted.into()),
        }
        let upstream = TcpStream::connect(target).await;
        if let RelayRouting::Socks(_) = &*routing {
            socks::reply(&mut downstream, upstream.is_ok()).await?;
        }
        let upstream = upstream?;
        for stream in [&downstream, &upstream] {
            stream.set_nodelay(true)?;
        }
        let (downstream_in, downstream_out) = downstream.into_split();
        let (upstream_in, upstream_out) = upstream.into_split();
        let [outbound, inbound] = links;
        tokio::try_join!(
            forward(&table, outbound, downstream_in, upstream_out),
            forward(&table, inbound, upstream_in, downstream_out)
        )
    };
    let result: io::Result<_> = relaying.await;
    if let Err(error) = result {
        tracing::debug!(%error, "a relayed connection failed");
    }
}

/// Retries with exponential backoff until none of `links` is blocked. The first attempt is immediate, and the
/// second follows after `timeout`.
async fn retry_until_unblocked(table: &FaultTable, links: &[LinkEnds], mut timeout: Duration) {
    while !links.iter().all(|&ends| table.check_delivery(ends, 1)) {
        back_off(&mut timeout).await;
    }
}

/// Sleeps for `timeout`, then doubles it within the bounds of the retransmission timeout.
async fn back_off(timeout: &mut Duration) {
    sleep(*timeout).await;
    *timeout = (2 * *timeout).clamp(RETRANSMISSION_TIMEOUT.0, RETRANSMISSION_TIMEOUT.1);
}

/// Completes if `stream` is closed before any data arrives on it, and otherwise never.
async fn closed_without_data(stream: &TcpStream) {
    if let Ok(1..) = stream.peek(&mut [0]).await {
        std::future::pending::<()>().await;
    }
}

/// Forwards one direction of a connection until the source closes it.
async fn forward(
    table: &FaultTable,
    ends: LinkEnds,
    source: impl AsyncRead + Unpin,
    sink: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let (queue, in_flight) = channel(IN_FLIGHT_MAX);
    tokio::try_join!(send(table, ends, source, queue), deliver(table, ends, in_flight, sink))?;
    Ok(())
}

/// A segment's due time and its bytes. An empty segment marks the end of the stream.
type DelayedSegment = (Instant, Vec<u8>);

async fn send(
    table: &FaultTable,
    ends: LinkEnds,
    mut source: impl AsyncRead + Unpin,
    queue: Sender<DelayedSegment>,
) -> io::Result<()> {
    let mut one_way = Duration::ZERO;
    let mut buffer = [0; SEGMENT_BYTES];
    loop {
        let len = source.read(&mut buffer).await?;
        let mut timeout = None;
        one_way = loop {
            let initial_timeout = match table.evaluate_segment(ends, len) {
                PacketVerdict::Deliver { after, corruption: None, .. } => break after,
                // Later segments arrive and reveal the loss, so the retransmission comes early.
                PacketVerdict::Deliver { .. }
                | PacketVerdict::Dropped
                | PacketVerdict::Overflowed
                | PacketVerdict::TooLarge => (4 * one_way).clamp(PROBE_TIMEOUT_MIN, RETRANSMISSION_TIMEOUT.0),
                PacketVerdict::Blocked => RETRANSMISSION_TIMEOUT.0,
            };
            back_off(timeout.get_or_insert(initial_timeout)).await;
        };
        let segment = (Instant::now() + one_way, buffer[..len].to_vec());
        if queue.send(segment).await.is_err() || len == 0 {
            return Ok(());
        }
    }
}

async fn deliver(
    table: &FaultTable,
    ends: LinkEnds,
    mut in_flight: Receiver<DelayedSegment>,
    mut sink: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    while let Some((due, segment)) = in_flight.recv().await {
        // Skip the timer if the segment is already due, because a timer would not fire until the next tick.
        if due > Instant::now() {
            sleep_until(due).await;
        }
        // A block also affects segments that are already in flight.
        retry_until_unblocked(table, &[ends], RETRANSMISSION_TIMEOUT.0).await;
        if segment.is_empty() {
            return sink.shutdown().await;
        }
        sink.write_all(&segment).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::faults::{Latency, LinkFaults};
    use crate::selector::NodeSelector;
    use std::net::Ipv4Addr;
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    /// A timeout that no test should reach.
    const TEST_TIMEOUT: Duration = Duration::from_secs(30);

    /// Opens a relayed connection from `a` to `b`. Returns the relay and both ends.
    async fn connect(table: &FaultTable) -> (TcpRelay, TcpStream, TcpStream) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let relay = TcpRelay::start(table, "a", "b", listener.local_addr().unwrap()).unwrap();
        let downstream = TcpStream::connect(relay.address()).await.unwrap();
        (relay, downstream, listener.accept().await.unwrap().0)
    }

    async fn assert_receives(stream: &mut TcpStream, expected: &[u8]) {
        let mut received = vec![0; expected.len()];
        timeout(TEST_TIMEOUT, stream.read_exact(&mut received)).await.expect("nothing is lost").unwrap();
        assert_eq!(received, expected);
    }

    #[tokio::test]
    async fn dropped_segments_are_retransmitted_in_order() {
        let table = FaultTable::new(1);
        let latency = Latency::Uniform { min: Duration::ZERO, max: Duration::from_millis(3) };
        let lossy = LinkFaults { latency, drop: 0.2, corrupt: 0.1, duplicate: 0.2, ..LinkFaults::default() };
        table.set_links(&NodeSelector::All, &NodeSelector::All, lossy);
        let (_relay, mut downstream, mut upstream) = connect(&table).await;
        let sent: Vec<u8> = (0..40_000u32).flat_map(u32::to_le_bytes).collect();
        let to_send = sent.clone();
        let expected = sent.clone();
        let writing = async {
            downstream.write_all(&to_send).await.unwrap();
            downstream.shutdown().await.unwrap();
        };
        let reading = async {
            assert_receives(&mut upstream, &expected).await;
            assert_eq!(upstream.read(&mut [0]).await.unwrap(), 0, "the end comes, too");
        };
        tokio::join!(writing, reading);
        let outbound = &table.stats()[0];
        assert!(outbound.stats.dropped > 0 && outbound.stats.corrupted > 0, "{outbound:?}");
    }

    #[tokio::test]
    async fn latency_applies_only_to_its_direction() {
        let table = FaultTable::new(1);
        let delay = Duration::from_millis(300);
        let slow = LinkFaults { latency: Latency::Fixed(delay), ..LinkFaults::default() };
        table.set_links(&NodeSelector::nodes(["b"]), &NodeSelector::nodes(["a"]), slow);
        let (_relay, mut downstream, mut upstream) = connect(&table).await;
        let start = Instant::now();
        downstream.write_all(b"ping").await.unwrap();
        assert_receives(&mut upstream, b"ping").await;
        let outbound_time = start.elapsed();
        upstream.write_all(b"pong").await.unwrap();
        assert_receives(&mut downstream, b"pong").await;
        assert!(start.elapsed() >= outbound_time + delay);
        assert_eq!(table.stats().iter().map(|it| it.stats.delayed).collect::<Vec<_>>(), [0, 1]);
    }

    #[tokio::test]
    async fn block_delays_data_and_close_until_healed() {
        let table = FaultTable::new(1);
        let (_relay, mut downstream, mut upstream) = connect(&table).await;
        downstream.write_all(b"before").await.unwrap();
        assert_receives(&mut upstream, b"before").await;
        table.block(&NodeSelector::nodes(["a"]), &NodeSelector::nodes(["b"]));
        downstream.write_all(b"held").await.unwrap();
        downstream.shutdown().await.unwrap();
        upstream.write_all(b"the other way is open").await.unwrap();
        assert_receives(&mut downstream, b"the other way is open").await;
        while table.stats()[0].stats.blocked == 0 {
            sleep(PROBE_TIMEOUT_MIN).await;
        }
        assert_eq!(upstream.try_read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        table.heal();
        assert_receives(&mut upstream, b"held").await;
        assert_eq!(timeout(TEST_TIMEOUT, upstream.read(&mut [0])).await.unwrap().unwrap(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_segment_arrives_with_first_retransmission_after_heal() {
        let table = FaultTable::new(1);
        let links = [(table.attach("a").0, Some(table.attach("b").0))];
        table.block(&NodeSelector::nodes(["a"]), &NodeSelector::nodes(["b"]));
        let start = Instant::now();
        let heal = async {
            sleep(Duration::from_secs(14)).await;
            table.heal();
        };
        tokio::join!(retry_until_unblocked(&table, &links, RETRANSMISSION_TIMEOUT.0), heal);
        // 0.2 + 0.4 + ... + 12.8 s
        assert_eq!(start.elapsed().as_millis(), 25_400);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn failure_to_bind_the_port_again_neither_closes_connections_nor_stops_the_relay() {
        let table = FaultTable::new(1);
        let (relay, mut downstream, mut upstream) = connect(&table).await;
        table.unplug("b");
        connect_until(&relay, |outcome| outcome == Some(Err(io::ErrorKind::ConnectionRefused))).await;
        let intruder = TcpListener::bind(relay.address()).await.unwrap();
        let restarted = TcpListener::bind(upstream.local_addr().unwrap()).await.unwrap();
        table.plug("b");
        let _probe = restarted.accept().await.unwrap();
        downstream.write_all(b"still open").await.unwrap();
        assert_receives(&mut upstream, b"still open").await;
        drop(intruder);
        connect_until(&relay, |outcome| outcome == Some(Ok(()))).await;
    }

    /// Connects to `relay` until the outcome of an attempt `is_expected`. `None` stands for an attempt without a response.
    async fn connect_until(relay: &TcpRelay, is_expected: fn(Option<Result<(), io::ErrorKind>>) -> bool) {
        let attempt = async || {
            let connected = timeout(RETRANSMISSION_TIMEOUT.0, TcpStream::connect(relay.address())).await;
            connected.ok().map(|result| result.map(drop).map_err(|error| error.kind()))
        };
        let attempts = async {
            while !is_expected(attempt().await) {
                sleep(PROBE_TIMEOUT_MIN).await;
            }
        };
        timeout(TEST_TIMEOUT, attempts).await.expect("the relay follows the faults");
    }

    #[tokio::test]
    async fn killed_node_ends_its_connections_and_refuses_new_ones_until_it_listens_again() {
        let table = FaultTable::new(1);
        let (relay, mut downstream, upstream) = connect(&table).await;
        // The accepted connection keeps the port of the closed listener.
        let address = upstream.local_addr().unwrap();
        table.unplug("b");
        drop(upstream);
        assert_eq!(timeout(TEST_TIMEOUT, downstream.read(&mut [0])).await.unwrap().unwrap(), 0);
        connect_until(&relay, |outcome| outcome == Some(Err(io::ErrorKind::ConnectionRefused))).await;
        if cfg!(target_os = "linux") {
            table.partition([["a"], ["b"]]);
            connect_until(&relay, |outcome| outcome.is_none()).await;
            table.heal();
        }
        table.plug("b");
        connect_until(&relay, |outcome| outcome == Some(Err(io::ErrorKind::ConnectionRefused))).await;
        let _restarted = TcpListener::bind(address).await.unwrap();
        connect_until(&relay, |outcome| outcome == Some(Ok(()))).await;
    }

    #[tokio::test]
    async fn a_dropped_relay_closes_its_connections() {
        let (relay, mut downstream, _upstream) = connect(&FaultTable::new(1)).await;
        drop(relay);
        let ended = timeout(TEST_TIMEOUT, downstream.read(&mut [0])).await.unwrap();
        assert_matches!(ended, Ok(0) | Err(_));
    }
}
