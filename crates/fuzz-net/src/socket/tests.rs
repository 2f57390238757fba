//! Tests of the faulty socket over a mock that records its sends. The integration tests cover real sockets.

use std::assert_matches;

use super::*;
use crate::faults::{Bandwidth, Latency, LinkFaults};
use crate::link::LinkStats;
use crate::selector::NodeSelector;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Wake, Waker};

const SEGMENT: usize = 4;

/// A transmit that reached the inner socket.
#[derive(Debug, PartialEq)]
struct SentTransmit {
    destination: SocketAddr,
    contents: Vec<u8>,
    segment_size: Option<usize>,
    ecn: Option<EcnCodepoint>,
    src_ip: Option<IpAddr>,
}

/// A mock socket that reports its sends to the test, and receives `arrivals` empty datagrams.
#[derive(Debug)]
struct RecordingSocket {
    address: SocketAddr,
    sent: Mutex<Sender<SentTransmit>>,
    full: AtomicBool,
    arrivals: AtomicUsize,
}

impl AsyncUdpSocket for RecordingSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        unreachable!("no test waits for it")
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = SentTransmit {
            destination: transmit.destination,
            contents: transmit.contents.to_vec(),
            segment_size: transmit.segment_size,
            ecn: transmit.ecn,
            src_ip: transmit.src_ip,
        };
        if self.full.load(SeqCst) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.sent.lock().unwrap().send(sent).map_err(io::Error::other)
    }

    fn poll_recv(
        &self,
        _: &mut Context<'_>,
        _: &mut [IoSliceMut<'_>],
        _: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        match self.arrivals.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)) {
            Ok(_) => Poll::Ready(Ok(1)),
            Err(_) => Poll::Pending,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn max_transmit_segments(&self) -> usize {
        61
    }

    fn max_receive_segments(&self) -> usize {
        62
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

/// Node a's socket, with nodes b and c as destinations.
struct SocketFixture {
    table: FaultTable,
    inner: Arc<RecordingSocket>,
    socket: Arc<FaultySocket>,
    sent: Receiver<SentTransmit>,
}

impl SocketFixture {
    fn new() -> Self {
        let table = FaultTable::new(1);
        let (sender, sent) = channel();
        let inner = Arc::new(RecordingSocket {
            address: address(1),
            sent: Mutex::new(sender),
            full: AtomicBool::new(false),
            arrivals: AtomicUsize::new(0),
        });
        let socket = FaultySocket::wrap(Arc::clone(&inner) as Arc<dyn AsyncUdpSocket>, &table, "a").unwrap();
        table.register(address(2), "b");
        table.register(address(3), "c");
        Self { table, inner, socket, sent }
    }

    fn set_faults(&self, to: &str, faults: LinkFaults) {
        self.table.set_links(&NodeSelector::All, &NodeSelector::nodes([to]), faults);
    }

    fn send(&self, to: u16, contents: &[u8]) -> io::Result<()> {
        let segment_size = (contents.len() > SEGMENT).then_some(SEGMENT);
        self.socket.try_send(&Transmit { segment_size, ..transmit(to, contents) })
    }

    fn stats(&self) -> LinkStats {
        self.table.stats()[0].stats
    }

    /// Returns the transmits sent so far, without blocking.
    fn sent(&self) -> Vec<SentTransmit> {
        self.sent.try_iter().collect()
    }

    fn poll_recv(&self, waker: &Waker) -> Poll<usize> {
        let received = self.socket.poll_recv(&mut Context::from_waker(waker), &mut [], &mut []);
        received.map(|received| received.unwrap())
    }
}

fn address(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn transmit(to: u16, contents: &[u8]) -> Transmit<'_> {
    let ecn = EcnCodepoint::from_bits(1);
    let src_ip = Some([127, 0, 0, 7].into());
    Transmit { destination: address(to), ecn, contents, segment_size: None, src_ip }
}

fn sent(to: u16, contents: &[u8], segment_size: Option<usize>) -> SentTransmit {
    let Transmit { destination, ecn, src_ip, .. } = transmit(to, contents);
    SentTransmit { destination, contents: contents.to_vec(), segment_size, ecn, src_ip }
}

fn slow(millis: u64) -> LinkFaults {
    LinkFaults { latency: Latency::Fixed(Duration::from_millis(millis)), ..LinkFaults::default() }
}

fn lossy(drop: f64) -> LinkFaults {
    LinkFaults { drop, ..LinkFaults::default() }
}

#[test]
fn without_faults_packets_pass_unchanged() {
    let fixture = SocketFixture::new();
    let contents = *b"aaaabbbbcc";
    fixture.send(2, &contents).unwrap();
    assert_eq!(fixture.sent(), [sent(2, &contents, Some(SEGMENT))]);
    fixture.inner.full.store(true, SeqCst);
    assert_eq!(fixture.send(2, &contents).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    fixture.inner.arrivals.store(1, SeqCst);
    assert_eq!(fixture.poll_recv(Waker::noop()), Poll::Ready(1));
    assert_eq!(fixture.poll_recv(Waker::noop()), Poll::Pending);
    assert_eq!(fixture.table.stats(), []);
    assert!(fixture.socket.line.get().is_none(), "no thread is needed");
}

#[test]
fn capabilities_are_delegated_to_the_inner_socket() {
    let SocketFixture { socket, .. } = SocketFixture::new();
    assert_eq!(socket.local_addr().unwrap(), address(1));
    assert_eq!((socket.max_transmit_segments(), socket.max_receive_segments()), (61, 62));
    assert!(!socket.may_fragment());
}

#[test]
fn faults_on_other_links_leave_packets_unchanged() {
    let fixture = SocketFixture::new();
    fixture.set_faults("b", lossy(1.0));
    let contents = *b"aaaabbbbcc";
    for to in [3, 9] {
        fixture.send(to, &contents).unwrap();
        assert_eq!(fixture.sent(), [sent(to, &contents, Some(SEGMENT))]);
    }
    fixture.inner.full.store(true, SeqCst);
    assert_eq!(fixture.send(3, &contents).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    assert!(fixture.send(2, &contents).is_ok(), "a lost packet meets no buffer");
}

#[test]
fn surviving_packets_of_a_burst_are_sent_as_one_burst() {
    let fixture = SocketFixture::new();
    fixture.set_faults("b", lossy(0.5));
    let contents: Vec<u8> = (0..38).map(|i| i / 4).collect();
    for _ in 0..100 {
        fixture.send(2, &contents).unwrap();
        let Ok([burst]) = <[SentTransmit; 1]>::try_from(fixture.sent()) else { continue };
        let numbers: Vec<u8> = burst.contents.chunks(SEGMENT).map(|segment| segment[0]).collect();
        assert!(numbers.is_sorted_by(|a, b| a < b), "in order and each once: {numbers:?}");
        let expected: Vec<u8> = contents.iter().copied().filter(|byte| numbers.contains(byte)).collect();
        assert_eq!(burst, sent(2, &expected, (expected.len() > SEGMENT).then_some(SEGMENT)));
    }
    let LinkStats { sent, dropped, .. } = fixture.stats();
    assert_eq!(sent, 1000);
    assert!((400..600).contains(&dropped), "{dropped}");
}

#[test]
fn duplicates_are_sent_individually() {
    let fixture = SocketFixture::new();
    fixture.set_faults("b", LinkFaults { duplicate: 1.0, ..LinkFaults::default() });
    fixture.send(2, b"aaaabb").unwrap();
    assert_eq!(
        fixture.sent(),
        [sent(2, b"aaaabb", Some(SEGMENT)), sent(2, b"aaaa", None), sent(2, b"bb", None)]
    );
    assert_eq!(fixture.stats().duplicated, 2);
}

#[test]
fn corruption_changes_the_same_byte_of_a_packet_and_its_duplicate() {
    let fixture = SocketFixture::new();
    fixture.set_faults("b", LinkFaults { corrupt: 1.0, duplicate: 1.0, ..LinkFaults::default() });
    fixture.send(2, b"aaaabb").unwrap();
    let [burst, first_copy, second_copy] = <[SentTransmit; 3]>::try_from(fixture.sent()).unwrap();
    let changed = |bytes: &[u8], was: u8| bytes.iter().filter(|&&byte| byte != was).count();
    assert_eq!((changed(&burst.contents[..4], b'a'), changed(&burst.contents[4..], b'b')), (1, 1));
    assert_eq!(first_copy.contents, burst.contents[..4]);
    assert_eq!(second_copy.contents, burst.contents[4..]);
}

#[test]
fn reordered_packets_are_split_from_their_burst() {
    let fixture = SocketFixture::new();
    fixture.set_faults(
        "b",
        LinkFaults { reorder: 0.5, reorder_by: Duration::from_millis(2), ..LinkFaults::default() },
    );
    let contents: Vec<u8> = (0..38).map(|i| i / 4).collect();
    fixture.send(2, &contents).unwrap();
    let [at_once, late] = [(); 2].map(|()| fixture.sent.recv().unwrap());
    assert!(at_once.contents.is_sorted() && late.contents.is_sorted());
    assert_eq!(late.contents.len().div_ceil(4) as u64, fixture.stats().reordered);
    let mut all = [at_once.contents, late.contents].concat();
    all.sort_unstable();
    assert_eq!(all, contents);
}

#[test]
fn bandwidth_limit_spreads_a_burst_and_drops_the_excess() {
    let fixture = SocketFixture::new();
    let bandwidth = Bandwidth { bytes_per_second: 1000.try_into().unwrap(), queue_bytes: 12 };
    fixture.set_faults("b", LinkFaults { bandwidth: Some(bandwidth), ..LinkFaults::default() });
    let start = Instant::now();
    fixture.send(2, b"aaaabbbbccccdddd").unwrap();
    for (contents, millis) in [(b"aaaa", 4), (b"bbbb", 8), (b"cccc", 12)] {
        assert_eq!(fixture.sent.recv().unwrap(), sent(2, contents, None));
        assert!(start.elapsed() >= Duration::from_millis(millis));
    }
    assert_eq!(fixture.stats().overflowed, 1);
}

#[test]
fn delayed_bursts_arrive_intact_in_order_and_not_early() {
    let fixture = SocketFixture::new();
    fixture.set_faults("b", slow(3));
    let start = Instant::now();
    fixture.send(2, b"aaaabb").unwrap();
    fixture.send(2, b"cccc").unwrap();
    assert_eq!(fixture.sent.recv().unwrap(), sent(2, b"aaaabb", Some(SEGMENT)));
    assert!(start.elapsed() >= Duration::from_millis(3));
    assert_eq!(fixture.sent.recv().unwrap(), sent(2, b"cccc", None));
    assert_eq!(fixture.stats().delayed, 3);
}

#[test]
fn new_packets_wait_for_overdue_packets_to_the_same_destination() {
    let [blocking, fixture] = [(); 2].map(|()| SocketFixture::new());
    // The delay thread waits for this lock while it sends the first packet.
    let lock = blocking.inner.sent.lock().unwrap();
    for fixture in [&blocking, &fixture] {
        fixture.set_faults("b", LinkFaults { latency: Latency::Fixed(Duration::from_nanos(1)), ..slow(0) });
        fixture.send(2, b"old").unwrap();
    }
    fixture.table.clear_links();
    fixture.send(2, b"new").unwrap();
    fixture.send(3, b"to c").unwrap();
    let sent_at_once = fixture.sent();
    drop(lock);
    assert_eq!(sent_at_once, [sent(3, b"to c", None)]);
    assert_eq!([(); 2].map(|()| fixture.sent.recv().unwrap().contents), [b"old", b"new"]);
}

#[test]
fn network_partition_drops_packets_in_flight() {
    let fixture = SocketFixture::new();
    // The latency must exceed any stall of this thread, or the packet could arrive before the network
    // partition starts.
    fixture.set_faults("b", slow(200));
    fixture.set_faults("c", slow(201));
    fixture.send(2, b"aaaabb").unwrap();
    fixture.send(3, b"marker").unwrap();
    fixture.table.partition([["a"], ["b"]]);
    assert_eq!(fixture.sent.recv().unwrap().destination, address(3));
    assert_eq!(fixture.stats().blocked, 2);
}

#[test]
fn full_kernel_buffer_drops_due_packets() {
    let fixture = SocketFixture::new();
    fixture.set_faults("b", LinkFaults { duplicate: 1.0, ..LinkFaults::default() });
    fixture.inner.full.store(true, SeqCst);
    fixture.send(2, b"aaaabb").unwrap();
    assert_eq!(fixture.stats().overflowed, 4);
}

#[test]
fn unplugged_node_drops_packets_in_both_directions() {
    struct WakeFlag(AtomicBool);
    impl Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, SeqCst);
        }
    }
    let fixture = SocketFixture::new();
    let woken = Arc::new(WakeFlag(AtomicBool::new(false)));
    let waker = Waker::from(Arc::clone(&woken));
    fixture.table.unplug("a");
    for to in [2, 9] {
        fixture.send(to, b"aaaa").unwrap();
    }
    assert_eq!(fixture.sent(), []);
    fixture.inner.arrivals.store(DISCARDED_BATCHES_MAX + 2, SeqCst);
    assert_eq!(fixture.poll_recv(&waker), Poll::Pending);
    assert!(woken.0.load(SeqCst), "there is more to swallow");
    assert_eq!(fixture.poll_recv(&waker), Poll::Pending);
    assert_eq!(fixture.inner.arrivals.load(SeqCst), 0);
    fixture.table.plug("a");
    fixture.inner.arrivals.store(1, SeqCst);
    assert_eq!(fixture.poll_recv(&waker), Poll::Ready(1));
    fixture.send(2, b"aaaa").unwrap();
    assert_eq!(fixture.sent().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn paused_node_receives_nothing_until_the_pause_ends() {
    let fixture = SocketFixture::new();
    fixture.inner.arrivals.store(1, SeqCst);
    fixture.table.pause("a", Duration::from_secs(5));
    let start = Instant::now();
    std::future::poll_fn(|cx| fixture.socket.poll_recv(cx, &mut [], &mut [])).await.unwrap();
    assert_eq!(start.elapsed(), Duration::from_secs(5));
}

#[test]
fn paused_nodes_sends_are_delayed() {
    let fixture = SocketFixture::new();
    fixture.table.pause("a", Duration::from_millis(5));
    let start = Instant::now();
    for to in [9, 2] {
        fixture.send(to, b"aaaabb").unwrap();
    }
    for to in [9, 2] {
        assert_eq!(fixture.sent.recv().unwrap(), sent(to, b"aaaabb", Some(SEGMENT)));
        assert!(start.elapsed() >= Duration::from_millis(5));
    }
}

#[test]
fn delayed_packets_do_not_keep_a_dropped_socket_alive() {
    let fixture = SocketFixture::new();
    fixture.set_faults("b", slow(60_000));
    fixture.send(2, b"aaaa").unwrap();
    drop(fixture.socket);
    assert_eq!(Arc::strong_count(&fixture.inner), 1);
}

#[test]
fn dropping_a_socket_unregisters_its_address() {
    let fixture = SocketFixture::new();
    let (b, _) = fixture.table.attach("b");
    let send_to_a = || fixture.table.evaluate(b, address(1), [100]);
    assert_matches!(send_to_a(), BurstDecision::Evaluated { .. });
    drop(fixture.socket);
    assert_eq!(send_to_a(), BurstDecision::PassThrough);
}

#[test]
fn a_wildcard_address_is_not_registered() {
    let table = FaultTable::new(1);
    let inner = RecordingSocket {
        address: ([0, 0, 0, 0], 1).into(),
        sent: Mutex::new(channel().0),
        full: AtomicBool::new(false),
        arrivals: AtomicUsize::new(0),
    };
    FaultySocket::wrap(Arc::new(inner), &table, "a").unwrap();
    table.unplug("a");
    let (b, _) = table.attach("b");
    assert_eq!(table.evaluate(b, ([0, 0, 0, 0], 1).into(), [100]), BurstDecision::PassThrough);
}
