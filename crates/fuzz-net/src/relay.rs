//! Owns TCP connections between two nodes that pass through this process and suffer what the link between them does to
//! packets. Refuses to decide: every fate comes from the table.

use crate::link::PacketVerdict;
use crate::table::{FaultTable, LinkEnds, NodeIndex};
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

mod socks;

/// Bytes of one segment: such a packet crosses every link, whatever its MTU.
const SEGMENT_BYTES: usize = 1200;
/// Segments under way in one direction of one connection; then the sender waits, as for a full window.
const IN_FLIGHT_MAX: usize = 4096;
/// A segment lost by chance is sent again after two round trips (RFC 8985, section 7.2), but not sooner than this.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_millis(10);
/// The least and the greatest retransmission timeout of Linux. It doubles each time that nothing was heard.
const RETRANSMISSION_TIMEOUT: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(120));
/// The first one of a connection that opens (RFC 6298, section 2).
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// An address that stands for one node's as another node sees it: what it is sent passes through this process, under the
/// faults of a [`FaultTable`]. For processes that are not ours, on this machine.
///
/// TCP hides most faults behind time, and so does this. A segment that the link loses (by chance, in a queue that is full,
/// or because a byte of it is another on arrival) is sent again, and all behind it wait. A cut holds what is sent, the end
/// of a connection too, and for longer than it lasts: it is tried again 0.2 s after the cut met it, then after twice as
/// long each time, and arrives with the first try after the heal. Connections open in the same way, beginning with 1 s.
/// Copies have no effect.
///
/// What stops a node is its host's affair: what a paused process is sent waits for it in its buffers. Dropped, the relay
/// closes all its connections.
#[derive(Debug)]
pub struct TcpRelay {
    address: SocketAddr,
    accept_task: AbortHandle,
}

impl TcpRelay {
    /// Relays connections that `from` makes to a port of 127.0.0.1, which the system chooses, to `target` of the node `to`.
    ///
    /// # Errors
    ///
    /// If there is no port to be had.
    pub async fn start(table: &FaultTable, from: &str, to: &str, target: SocketAddr) -> io::Result<Self> {
        let routing = RelayRouting::Fixed(RelayTarget { node: table.attach(to).0, target });
        Self::listen(table, from, routing).await
    }

    /// Relays connections that `from` makes through it as through a SOCKS5 proxy, for a node that can be given one and not an
    /// address for each other. `nodes` are the others: the name, the address that `from` knows each by, which need not exist,
    /// and its true one.
    ///
    /// # Errors
    ///
    /// If there is no port to be had.
    pub async fn proxy(
        table: &FaultTable,
        from: &str,
        nodes: impl IntoIterator<Item = (String, SocketAddr, SocketAddr)>,
    ) -> io::Result<Self> {
        let to_entry = |(name, known_as, target): (String, _, _)| {
            (known_as, RelayTarget { node: table.attach(&name).0, target })
        };
        Self::listen(table, from, RelayRouting::Socks(nodes.into_iter().map(to_entry).collect())).await
    }

    async fn listen(table: &FaultTable, from: &str, routing: RelayRouting) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let from = table.attach(from).0;
        let (table, routing) = (table.clone(), Arc::new(routing));
        let accept_task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((downstream, _)) = listener.accept().await {
                connections.spawn(relay(downstream, routing.clone(), table.clone(), from));
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(Self { address, accept_task: accept_task.abort_handle() })
    }

    /// Where it listens.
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

/// Where connections go.
#[derive(Debug)]
enum RelayRouting {
    Fixed(RelayTarget),
    /// Where their first bytes say, by the addresses that can stand there.
    Socks(BTreeMap<SocketAddr, RelayTarget>),
}

/// The other end.
#[derive(Debug, Clone, Copy)]
struct RelayTarget {
    node: NodeIndex,
    target: SocketAddr,
}

/// Carries both directions of one connection until both have ended or one has failed.
async fn relay(mut downstream: TcpStream, routing: Arc<RelayRouting>, table: FaultTable, from: NodeIndex) {
    let relaying = async {
        let RelayTarget { node, target } = match &*routing {
            RelayRouting::Fixed(fixed) => *fixed,
            RelayRouting::Socks(nodes) => {
                let requested = socks::read_destination(&mut downstream).await?;
                *nodes
                    .get(&requested)
                    .ok_or_else(|| io::Error::other(format!("no node is known as {requested}")))?
            }
        };
        let links = [(from, Some(node)), (node, Some(from))];
        tokio::select! {
            biased;
            () = retry_until_unblocked(&table, &links, HANDSHAKE_TIMEOUT) => {}
            () = closed_without_data(&downstream) => return Err(io::ErrorKind::ConnectionAborted.into()),
        }
        if let RelayRouting::Socks(_) = &*routing {
            socks::reply_connected(&mut downstream).await?;
        }
        let upstream = TcpStream::connect(target).await?;
        for stream in [&downstream, &upstream] {
            stream.set_nodelay(true)?;
        }
        let ((downstream_in, downstream_out), (upstream_in, upstream_out)) =
            (downstream.into_split(), upstream.into_split());
        let [outbound, inbound] = links;
        tokio::try_join!(
            forward(&table, outbound, downstream_in, upstream_out),
            forward(&table, inbound, upstream_in, downstream_out)
        )
    };
    let result: io::Result<_> = relaying.await;
    if let Err(error) = result {
        tracing::debug!(%error, "a relayed connection broke");
    }
}

/// Tries to send over links that may be cut until none is, the first time now and again after `timeout`.
async fn retry_until_unblocked(table: &FaultTable, links: &[LinkEnds], mut timeout: Duration) {
    while !links.iter().all(|&ends| table.check_delivery(ends, 1)) {
        back_off(&mut timeout).await;
    }
}

/// Waits until a segment is sent again, and doubles the wait before the next time.
async fn back_off(timeout: &mut Duration) {
    sleep(*timeout).await;
    *timeout = (2 * *timeout).clamp(RETRANSMISSION_TIMEOUT.0, RETRANSMISSION_TIMEOUT.1);
}

/// Returns if `stream` ends before anything was sent on it.
async fn closed_without_data(stream: &TcpStream) {
    if let Ok(1..) = stream.peek(&mut [0]).await {
        std::future::pending::<()>().await;
    }
}

/// Carries one direction to its end.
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

/// A segment and when it is due. The last one is empty: the end.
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
                // What arrives after it tells that it is missing.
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
        // A timer would go off at the next tick, which is later than now.
        if due > Instant::now() {
            sleep_until(due).await;
        }
        // A cut strikes what is under way, too.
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
    use super::*;
    use crate::faults::{Latency, LinkFaults};
    use crate::selector::NodeSelector;
    use tokio::time::timeout;

    /// Longer than anything here takes.
    const TEST_TIMEOUT: Duration = Duration::from_secs(30);

    /// A connection from `a` to `b`, by its two ends.
    async fn connect(table: &FaultTable) -> (TcpRelay, TcpStream, TcpStream) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let relay = TcpRelay::start(table, "a", "b", listener.local_addr().unwrap()).await.unwrap();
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
        let (to_send, expected) = (sent.clone(), sent.clone());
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

    #[tokio::test]
    async fn a_dropped_relay_closes_its_connections() {
        let (relay, mut downstream, _upstream) = connect(&FaultTable::new(1)).await;
        drop(relay);
        let ended = timeout(TEST_TIMEOUT, downstream.read(&mut [0])).await.unwrap();
        assert!(matches!(ended, Ok(0) | Err(_)));
    }
}
