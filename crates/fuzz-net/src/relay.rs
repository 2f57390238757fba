//! Owns TCP connections between two nodes that pass through this process and suffer what the link between them does to
//! packets. Refuses to decide: every fate comes from the table.

use crate::link::Verdict;
use crate::table::{Ends, FaultTable, NodeId};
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
const SEGMENT: usize = 1200;
/// Segments under way in one direction of one connection; then the sender waits, as for a full window.
const UNDER_WAY_MAX: usize = 4096;
/// A segment lost by chance is sent again after two round trips (RFC 8985, section 7.2), but not sooner than this.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_millis(10);
/// The least and the greatest retransmission timeout of Linux. It doubles each time that nothing was heard.
const RETRANSMISSION_TIMEOUT: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(120));
/// The first one of a connection that opens (RFC 6298, section 2).
const OPENING_TIMEOUT: Duration = Duration::from_secs(1);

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
    accepting: AbortHandle,
}

impl TcpRelay {
    /// Relays connections that `from` makes to a port of 127.0.0.1, which the system chooses, to `target` of the node `to`.
    ///
    /// # Errors
    ///
    /// If there is no port to be had.
    pub async fn start(table: &FaultTable, from: &str, to: &str, target: SocketAddr) -> io::Result<Self> {
        let way = Way::Only(Far { node: table.attach(to).0, target });
        Self::listen(table, from, way).await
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
        let far = |(name, known_as, target): (String, _, _)| {
            (known_as, Far { node: table.attach(&name).0, target })
        };
        Self::listen(table, from, Way::Asked(nodes.into_iter().map(far).collect())).await
    }

    async fn listen(table: &FaultTable, from: &str, way: Way) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let from = table.attach(from).0;
        let (table, way) = (table.clone(), Arc::new(way));
        let accepting = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((near, _)) = listener.accept().await {
                connections.spawn(relay(near, way.clone(), table.clone(), from));
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(Self { address, accepting: accepting.abort_handle() })
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for TcpRelay {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

/// Where connections go.
#[derive(Debug)]
enum Way {
    Only(Far),
    /// Where their first bytes say, by the addresses that can stand there.
    Asked(BTreeMap<SocketAddr, Far>),
}

/// The other end.
#[derive(Debug, Clone, Copy)]
struct Far {
    node: NodeId,
    target: SocketAddr,
}

/// Carries both directions of one connection until both have ended or one has failed.
async fn relay(mut near: TcpStream, way: Arc<Way>, table: FaultTable, from: NodeId) {
    let carry = async {
        let Far { node, target } = match &*way {
            Way::Only(far) => *far,
            Way::Asked(nodes) => {
                let asked = socks::destination(&mut near).await?;
                *nodes.get(&asked).ok_or_else(|| io::Error::other(format!("no node is known as {asked}")))?
            }
        };
        let links = [(from, Some(node)), (node, Some(from))];
        tokio::select! {
            biased;
            () = cross(&table, &links, OPENING_TIMEOUT) => {}
            () = given_up(&near) => return Err(io::ErrorKind::ConnectionAborted.into()),
        }
        if let Way::Asked(_) = &*way {
            socks::connected(&mut near).await?;
        }
        let far = TcpStream::connect(target).await?;
        for stream in [&near, &far] {
            stream.set_nodelay(true)?;
        }
        let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
        let [there, back] = links;
        tokio::try_join!(carry(&table, there, near_in, far_out), carry(&table, back, far_in, near_out))
    };
    let ended: io::Result<_> = carry.await;
    if let Err(error) = ended {
        tracing::debug!(%error, "a relayed connection broke");
    }
}

/// Tries to send over links that may be cut until none is, the first time now and again after `timeout`.
async fn cross(table: &FaultTable, links: &[Ends], mut timeout: Duration) {
    while !links.iter().all(|&ends| table.admits(ends, 1)) {
        wait_out(&mut timeout).await;
    }
}

/// Waits until a segment is sent again, and doubles the wait before the next time.
async fn wait_out(timeout: &mut Duration) {
    sleep(*timeout).await;
    *timeout = (2 * *timeout).clamp(RETRANSMISSION_TIMEOUT.0, RETRANSMISSION_TIMEOUT.1);
}

/// Returns if `stream` ends before anything was sent on it.
async fn given_up(stream: &TcpStream) {
    if let Ok(1..) = stream.peek(&mut [0]).await {
        std::future::pending::<()>().await;
    }
}

/// Carries one direction to its end.
async fn carry(
    table: &FaultTable,
    ends: Ends,
    source: impl AsyncRead + Unpin,
    sink: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let (queue, under_way) = channel(UNDER_WAY_MAX);
    tokio::try_join!(send(table, ends, source, queue), deliver(table, ends, under_way, sink))?;
    Ok(())
}

/// A segment and when it is due. The last one is empty: the end.
type Segment = (Instant, Vec<u8>);

async fn send(
    table: &FaultTable,
    ends: Ends,
    mut source: impl AsyncRead + Unpin,
    queue: Sender<Segment>,
) -> io::Result<()> {
    let mut one_way = Duration::ZERO;
    let mut buffer = [0; SEGMENT];
    loop {
        let len = source.read(&mut buffer).await?;
        let mut timeout = None;
        one_way = loop {
            let first = match table.judge_segment(ends, len) {
                Verdict::Deliver { after, corruption: None, .. } => break after,
                // What arrives after it tells that it is missing.
                Verdict::Deliver { .. } | Verdict::Dropped | Verdict::Overflowed | Verdict::TooLarge => {
                    (4 * one_way).clamp(PROBE_TIMEOUT_MIN, RETRANSMISSION_TIMEOUT.0)
                }
                Verdict::Blocked => RETRANSMISSION_TIMEOUT.0,
            };
            wait_out(timeout.get_or_insert(first)).await;
        };
        let segment = (Instant::now() + one_way, buffer[..len].to_vec());
        if queue.send(segment).await.is_err() || len == 0 {
            return Ok(());
        }
    }
}

async fn deliver(
    table: &FaultTable,
    ends: Ends,
    mut under_way: Receiver<Segment>,
    mut sink: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    while let Some((due, segment)) = under_way.recv().await {
        // A timer would go off at the next tick, which is later than now.
        if due > Instant::now() {
            sleep_until(due).await;
        }
        // A cut strikes what is under way, too.
        cross(table, &[ends], RETRANSMISSION_TIMEOUT.0).await;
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
    use crate::selector::Selector;
    use tokio::time::timeout;

    /// Longer than anything here takes.
    const LIMIT: Duration = Duration::from_secs(30);

    /// A connection from `a` to `b`, by its two ends.
    async fn connect(table: &FaultTable) -> (TcpRelay, TcpStream, TcpStream) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let relay = TcpRelay::start(table, "a", "b", listener.local_addr().unwrap()).await.unwrap();
        let near = TcpStream::connect(relay.address()).await.unwrap();
        (relay, near, listener.accept().await.unwrap().0)
    }

    async fn hears(stream: &mut TcpStream, wanted: &[u8]) {
        let mut heard = vec![0; wanted.len()];
        timeout(LIMIT, stream.read_exact(&mut heard)).await.expect("nothing is lost").unwrap();
        assert_eq!(heard, wanted);
    }

    #[tokio::test]
    async fn what_is_lost_comes_later_and_in_order() {
        let table = FaultTable::new(1);
        let latency = Latency::Uniform { min: Duration::ZERO, max: Duration::from_millis(3) };
        let lossy = LinkFaults { latency, drop: 0.2, corrupt: 0.1, duplicate: 0.2, ..LinkFaults::default() };
        table.set_links(&Selector::All, &Selector::All, lossy);
        let (_relay, mut near, mut far) = connect(&table).await;
        let sent: Vec<u8> = (0..40_000u32).flat_map(u32::to_le_bytes).collect();
        let (ours, theirs) = (sent.clone(), sent.clone());
        let writing = async {
            near.write_all(&ours).await.unwrap();
            near.shutdown().await.unwrap();
        };
        let reading = async {
            hears(&mut far, &theirs).await;
            assert_eq!(far.read(&mut [0]).await.unwrap(), 0, "the end comes, too");
        };
        tokio::join!(writing, reading);
        let there = &table.stats()[0];
        assert!(there.stats.dropped > 0 && there.stats.corrupted > 0, "{there:?}");
    }

    #[tokio::test]
    async fn latency_is_of_the_way_it_is_set_for() {
        let table = FaultTable::new(1);
        let late = Duration::from_millis(300);
        let slow = LinkFaults { latency: Latency::Fixed(late), ..LinkFaults::default() };
        table.set_links(&Selector::nodes(["b"]), &Selector::nodes(["a"]), slow);
        let (_relay, mut near, mut far) = connect(&table).await;
        let start = Instant::now();
        near.write_all(b"ping").await.unwrap();
        hears(&mut far, b"ping").await;
        let there = start.elapsed();
        far.write_all(b"pong").await.unwrap();
        hears(&mut near, b"pong").await;
        assert!(start.elapsed() >= there + late);
        assert_eq!(table.stats().iter().map(|it| it.stats.delayed).collect::<Vec<_>>(), [0, 1]);
    }

    #[tokio::test]
    async fn a_cut_holds_what_is_sent_and_the_end_until_it_is_healed() {
        let table = FaultTable::new(1);
        let (_relay, mut near, mut far) = connect(&table).await;
        near.write_all(b"before").await.unwrap();
        hears(&mut far, b"before").await;
        table.block(&Selector::nodes(["a"]), &Selector::nodes(["b"]));
        near.write_all(b"held").await.unwrap();
        near.shutdown().await.unwrap();
        far.write_all(b"the other way is open").await.unwrap();
        hears(&mut near, b"the other way is open").await;
        while table.stats()[0].stats.blocked == 0 {
            sleep(PROBE_TIMEOUT_MIN).await;
        }
        assert_eq!(far.try_read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        table.heal();
        hears(&mut far, b"held").await;
        assert_eq!(timeout(LIMIT, far.read(&mut [0])).await.unwrap().unwrap(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_cut_held_comes_with_the_next_try_after_it() {
        let table = FaultTable::new(1);
        let links = [(table.attach("a").0, Some(table.attach("b").0))];
        table.block(&Selector::nodes(["a"]), &Selector::nodes(["b"]));
        let start = Instant::now();
        let heal = async {
            sleep(Duration::from_secs(14)).await;
            table.heal();
        };
        tokio::join!(cross(&table, &links, RETRANSMISSION_TIMEOUT.0), heal);
        // 0.2 + 0.4 + ... + 12.8 s
        assert_eq!(start.elapsed().as_millis(), 25_400);
    }

    #[tokio::test]
    async fn a_dropped_relay_closes_its_connections() {
        let (relay, mut near, _far) = connect(&FaultTable::new(1)).await;
        drop(relay);
        let ended = timeout(LIMIT, near.read(&mut [0])).await.unwrap();
        assert!(matches!(ended, Ok(0) | Err(_)));
    }
}
