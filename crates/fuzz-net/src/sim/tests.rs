//! Tests of the simulated network on a paused clock, through the socket interface that QUIC uses.

use std::io::{ErrorKind, IoSliceMut};

use quinn::AsyncUdpSocket;
use quinn::udp::RecvMeta;
use tokio::time::{advance, sleep, timeout};

use super::*;
use crate::faults::{Bandwidth, Latency, LinkFaults};
use crate::selector::NodeSelector;
use crate::socket::FaultySocket;

const MS: fn(u64) -> Duration = Duration::from_millis;

/// A network with nodes a and b, and a client.
struct NetFixture {
    table: FaultTable,
    net: SimNet,
    a: Arc<SimSocket>,
    b: Arc<SimSocket>,
    client: Arc<SimSocket>,
}

impl NetFixture {
    fn new() -> Self {
        let table = FaultTable::new(1);
        let net = SimNet::new(table.clone());
        let bind = |ip, node| net.bind(address(ip, 4433), node).unwrap();
        let a = bind(1, "a");
        let b = bind(2, "b");
        let client = net.bind_client(address(9, 0)).unwrap();
        Self { table, net, a, b, client }
    }

    fn set_faults(&self, faults: LinkFaults) {
        self.table.set_links(&NodeSelector::All, &NodeSelector::All, faults);
    }
}

fn address(ip: u8, port: u16) -> SocketAddr {
    ([10, 0, 0, ip], port).into()
}

fn slow(millis: u64) -> LinkFaults {
    LinkFaults { latency: Latency::Fixed(MS(millis)), ..LinkFaults::default() }
}

/// Sends `contents` as a burst of four-byte packets, or as one packet if it fits.
fn send(from: &dyn AsyncUdpSocket, to: &SimSocket, contents: &[u8]) {
    let segment_size = (contents.len() > 4).then_some(4);
    let transmit = Transmit { destination: to.address(), ecn: None, contents, segment_size, src_ip: None };
    from.try_send(&transmit).unwrap();
}

/// Waits for packets, and returns one batch of them.
async fn receive_many(socket: &SimSocket) -> Vec<(SocketAddr, Vec<u8>)> {
    let mut buffers = vec![[0; 1500]; 16];
    let mut meta = vec![RecvMeta::default(); 16];
    let mut bufs: Vec<_> = buffers.iter_mut().map(|buffer| IoSliceMut::new(buffer)).collect();
    let count = poll_fn(|cx| socket.poll_recv(cx, &mut bufs, &mut meta)).await.unwrap();
    (0..count).map(|i| (meta[i].addr, bufs[i][..meta[i].len].to_vec())).collect()
}

/// Waits for packets, and returns one batch of them as space-separated text.
async fn receive_text(socket: &SimSocket) -> String {
    let packets = receive_many(socket).await;
    let texts: Vec<_> = packets.iter().map(|(_, contents)| str::from_utf8(contents).unwrap()).collect();
    texts.join(" ")
}

async fn receives_nothing(socket: &SimSocket) -> bool {
    timeout(Duration::from_secs(60), receive_many(socket)).await.is_err()
}

#[tokio::test(start_paused = true)]
async fn packets_arrive_after_their_latency_in_order() {
    let fixture = NetFixture::new();
    fixture.set_faults(slow(5));
    let start = Instant::now();
    send(&*fixture.a, &fixture.b, b"aaaabbbbcc");
    sleep(MS(2)).await;
    send(&*fixture.a, &fixture.b, b"late");
    let packets = receive_many(&fixture.b).await;
    assert_eq!(start.elapsed(), MS(5));
    assert!(packets.iter().all(|(from, _)| *from == address(1, 4433)));
    assert_eq!(
        packets.iter().map(|(_, contents)| &contents[..]).collect::<Vec<_>>(),
        [&b"aaaa"[..], b"bbbb", b"cc"]
    );
    assert_eq!(receive_text(&fixture.b).await, "late");
    assert_eq!(start.elapsed(), MS(7));
}

#[tokio::test(start_paused = true)]
async fn an_earlier_packet_wakes_the_dispatcher() {
    let fixture = NetFixture::new();
    fixture.set_faults(LinkFaults { fifo: false, ..slow(5000) });
    send(&*fixture.a, &fixture.b, b"slow");
    sleep(MS(2)).await;
    fixture.set_faults(LinkFaults { fifo: false, ..slow(10) });
    let start = Instant::now();
    send(&*fixture.a, &fixture.b, b"fast");
    assert_eq!(receive_text(&fixture.b).await, "fast");
    assert_eq!(start.elapsed(), MS(10));
    assert_eq!(receive_text(&fixture.b).await, "slow");
}

#[test]
fn latencies_are_exact_down_to_the_minimum() {
    crate::virtual_time_runtime().block_on(async {
        let NetFixture { table, net, a, b, client } = NetFixture::new();
        table.set_base_latencies([("a", "b", Duration::from_micros(50))]);
        net.set_client_latency(Duration::from_micros(1234));
        for (from, to, micros) in [(&a, &b, 50), (&b, &a, 10), (&client, &a, 1234), (&a, &client, 1234)] {
            let start = Instant::now();
            send(&**from, to, b"fast");
            receive_text(to).await;
            assert_eq!(start.elapsed(), Duration::from_micros(micros));
        }
    });
}

#[tokio::test(start_paused = true)]
async fn link_faults_do_not_affect_clients() {
    let fixture = NetFixture::new();
    fixture.set_faults(LinkFaults { drop: 1.0, ..LinkFaults::default() });
    send(&*fixture.a, &fixture.b, b"lost");
    send(&*fixture.client, &fixture.b, b"ask");
    assert_eq!(receive_text(&fixture.b).await, "ask");
    send(&*fixture.b, &fixture.client, b"answer");
    assert_eq!(receive_text(&fixture.client).await, "answ er");
}

#[tokio::test(start_paused = true)]
async fn blocking_drops_packets_in_flight() {
    let fixture = NetFixture::new();
    fixture.set_faults(slow(10));
    send(&*fixture.a, &fixture.b, b"cut");
    fixture.table.partition([["a"], ["b"]]);
    assert!(receives_nothing(&fixture.b).await);
    fixture.table.heal();
    send(&*fixture.a, &fixture.b, b"far");
    assert_eq!(receive_text(&fixture.b).await, "far");
    send(&*fixture.a, &fixture.client, b"lost");
    send(&*fixture.client, &fixture.a, b"lost");
    fixture.table.unplug("a");
    send(&*fixture.a, &fixture.client, b"lost");
    assert!(receives_nothing(&fixture.client).await && receives_nothing(&fixture.a).await);
    assert_eq!(fixture.table.stats()[0].stats.blocked, 1);
}

#[tokio::test(start_paused = true)]
async fn duplicated_and_corrupted_packets_are_delivered() {
    let fixture = NetFixture::new();
    fixture.set_faults(LinkFaults { duplicate: 1.0, corrupt: 1.0, ..LinkFaults::default() });
    send(&*fixture.a, &fixture.b, &[7; 6]);
    let packets = receive_many(&fixture.b).await;
    let [first, second, first_copy, second_copy] = &packets[..] else { panic!("{packets:?}") };
    assert_eq!((first, second), (first_copy, second_copy));
    for ((_, contents), len) in [(first, 4), (second, 2)] {
        assert_eq!(contents.len(), len);
        assert_eq!(contents.iter().filter(|&&byte| byte != 7).count(), 1);
    }
    assert_eq!(fixture.net.stats().delivered, 4);
}

#[tokio::test(start_paused = true)]
async fn paused_nodes_packets_are_delivered_in_order_after_the_pause() {
    let fixture = NetFixture::new();
    fixture.set_faults(slow(5));
    send(&*fixture.a, &fixture.b, b"1");
    sleep(MS(2)).await;
    fixture.table.pause("b", MS(20));
    send(&*fixture.client, &fixture.b, b"2");
    // This packet is due exactly when the pause ends, and must keep its order among the postponed packets.
    fixture.set_faults(slow(20));
    send(&*fixture.a, &fixture.b, b"3");
    send(&*fixture.client, &fixture.b, b"4");
    fixture.set_faults(slow(1));
    send(&*fixture.b, &fixture.a, b"x");
    send(&*fixture.b, &fixture.client, b"y");
    let start = Instant::now();
    assert_eq!(receive_text(&fixture.b).await, "1 2 3 4");
    assert_eq!(
        (receive_text(&fixture.a).await, receive_text(&fixture.client).await),
        ("x".into(), "y".into())
    );
    assert_eq!(start.elapsed(), MS(20));
}

#[tokio::test(start_paused = true)]
async fn addresses_are_bound_once_and_ports_assigned_in_order() {
    let fixture = NetFixture::new();
    let error = |address| fixture.net.bind(address, "c").unwrap_err().kind();
    assert_eq!(error(address(1, 4433)), ErrorKind::AddrInUse);
    assert_eq!(error(([0, 0, 0, 0], 1).into()), ErrorKind::InvalidInput);
    let assigned = |ip| fixture.net.bind(address(ip, 0), "c").unwrap().address();
    assert_eq!(fixture.client.address(), address(9, 49152));
    assert_eq!(
        [assigned(9), assigned(9), assigned(8)],
        [address(9, 49153), address(9, 49154), address(8, 49152)]
    );
    let taken: Vec<_> = (0..16383).map(|_| fixture.net.bind_client(address(9, 0)).unwrap()).collect();
    assert_eq!(error(address(9, 0)), ErrorKind::AddrNotAvailable);
    drop(taken);
    assert_eq!(assigned(9), address(9, 49155), "not one that was just given up");
}

#[tokio::test(start_paused = true)]
async fn rebound_address_receives_packets_in_flight() {
    let NetFixture { table, net, a, b, .. } = NetFixture::new();
    table.set_links(&NodeSelector::All, &NodeSelector::All, slow(10));
    send(&*a, &b, b"old");
    drop(b);
    let b = net.bind(address(2, 4433), "b").unwrap();
    assert_eq!(receive_text(&b).await, "old");
    send(&*a, &b, b"gone");
    drop(b);
    sleep(MS(20)).await;
    assert_eq!(net.stats().unreachable, 1);
    let client = net.bind_client(address(2, 4433)).unwrap();
    table.block(&NodeSelector::All, &NodeSelector::All);
    send(&*a, &client, b"no node");
    assert_eq!(receive_text(&client).await, "no n ode");
}

#[tokio::test(start_paused = true)]
async fn closed_sockets_are_silent_and_their_addresses_free() {
    let fixture = NetFixture::new();
    let second = fixture.net.bind(address(2, 0), "b").unwrap();
    send(&*fixture.a, &fixture.b, b"read too late");
    sleep(MS(5)).await;
    fixture.net.close_sockets("b");
    for socket in [&fixture.b, &second] {
        send(&**socket, &fixture.a, b"swallowed");
        assert!(receives_nothing(socket).await);
        fixture.net.bind(socket.address(), "b").unwrap();
    }
    assert!(receives_nothing(&fixture.a).await);
    let b = fixture.net.bind(address(2, 4433), "b").unwrap();
    drop(fixture.b);
    send(&*fixture.a, &b, b"new");
    assert_eq!(receive_text(&b).await, "new", "the old socket's end does not close the new one");
    fixture.table.block(&NodeSelector::nodes(["a"]), &NodeSelector::nodes(["b"]));
    send(&*fixture.a, &b, b"cut");
    assert!(receives_nothing(&b).await, "nor is it unregistered");
}

#[tokio::test(start_paused = true)]
async fn full_receive_buffer_drops_packets() {
    let fixture = NetFixture::new();
    for _ in 0..ports::RECEIVED_BYTES_MAX / 1024 + 3 {
        let contents = [0; 1024];
        let destination = fixture.b.address();
        let transmit =
            Transmit { destination, ecn: None, contents: &contents, segment_size: None, src_ip: None };
        fixture.a.try_send(&transmit).unwrap();
    }
    sleep(MS(5)).await;
    let stats = fixture.net.stats();
    assert_eq!((stats.delivered, stats.overflowed), (1024, 3));
    assert_eq!((stats.in_flight_max, stats.received_bytes_max), (1027, ports::RECEIVED_BYTES_MAX));
    assert_eq!(fixture.table.stats()[0].stats.overflowed, 3);
    assert_eq!(receive_many(&fixture.b).await.len(), 16);
    send(&*fixture.a, &fixture.b, b"room");
    sleep(MS(5)).await;
    assert_eq!(fixture.net.stats().delivered, 1025);
}

#[test]
fn in_flight_queue_is_bounded() {
    let packet = || SimPacket {
        from: address(1, 1),
        to: address(2, 2),
        ends: None,
        ecn: None,
        contents: vec![0; 64 << 20],
    };
    let mut in_flight = InFlightQueue::default();
    for due_ns in [3, 2, 1] {
        assert!(in_flight.push(due_ns, packet()));
    }
    assert!(!in_flight.push(0, packet()));
    assert_eq!(in_flight.pop_due(1).unwrap().0, (1, 2));
    assert!(in_flight.pop_due(1).is_none());
    assert!(in_flight.push(0, packet()));
}

#[tokio::test(start_paused = true)]
async fn packets_larger_than_the_readers_buffer_are_lost() {
    let fixture = NetFixture::new();
    for contents in [&[0; 1501][..], b"fits"] {
        let destination = fixture.b.address();
        let transmit = Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None };
        fixture.a.try_send(&transmit).unwrap();
    }
    assert_eq!(receive_text(&fixture.b).await, "fits");
}

#[tokio::test(start_paused = true)]
async fn trace_hash_changes_with_seed_payload_time_and_faults() {
    async fn trace(seed: u64, contents: &[u8], wait: u64, drop: f64) -> String {
        let table = FaultTable::new(seed);
        let net = SimNet::new(table.clone());
        table.set_links(&NodeSelector::All, &NodeSelector::All, LinkFaults { drop, ..LinkFaults::default() });
        let [a, b] = [(1, "a"), (2, "b")].map(|(ip, node)| net.bind(address(ip, 1), node).unwrap());
        advance(MS(wait)).await;
        (0..20).for_each(|_| send(&*a, &b, contents));
        net.trace_hash()
    }
    let hash = trace(1, b"x", 1, 0.5).await;
    assert_eq!(hash.len(), 32);
    assert_eq!(hash, trace(1, b"x", 1, 0.5).await);
    let others = [
        trace(2, b"x", 1, 0.5).await,
        trace(1, b"y", 1, 0.5).await,
        trace(1, b"x", 2, 0.5).await,
        trace(1, b"x", 1, 0.0).await,
    ];
    assert!(!others.contains(&hash), "{hash} {others:?}");
}

#[tokio::test(start_paused = true)]
async fn the_dispatcher_ends_with_the_last_socket() {
    let alive = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let NetFixture { net, a, b, client, .. } = NetFixture::new();
    drop((net, a, b));
    sleep(MS(1)).await;
    assert_eq!(alive(), 1);
    drop(client);
    sleep(MS(1)).await;
    assert_eq!(alive(), 0);
}

/// Returns faults that drop, duplicate or corrupt packets, but never delay them.
fn faults_without_delay() -> LinkFaults {
    LinkFaults {
        drop: 0.1,
        burst_loss: Some(crate::GilbertElliott { enter: 0.05, leave: 0.2, drop: 0.9 }),
        duplicate: 0.2,
        corrupt: 0.2,
        mtu: Some(30),
        ..LinkFaults::default()
    }
}

#[tokio::test(start_paused = true)]
async fn faulty_socket_and_simulated_socket_deliver_the_same_packets() {
    let simulated = NetFixture::new();
    simulated.set_faults(faults_without_delay());
    // Model the same nodes with a `FaultySocket` around a fault-free client socket.
    let wire = NetFixture::new();
    let table = FaultTable::new(1);
    let inner = wire.net.bind_client(address(7, 1)).unwrap();
    let wrapped = FaultySocket::wrap(inner, &table, "a").unwrap();
    table.register(wire.client.address(), "b");
    table.set_links(&NodeSelector::All, &NodeSelector::All, faults_without_delay());

    let mut touched = 0;
    let mut untouched = 0;
    for round in 0..200_u8 {
        let contents: Vec<u8> = (0..round % 40).collect();
        let segment_size = (round % 3 == 0).then_some(7);
        let transmit = |to: &SimSocket| Transmit {
            destination: to.address(),
            ecn: None,
            contents: &contents,
            segment_size,
            src_ip: None,
        };
        simulated.a.try_send(&transmit(&simulated.b)).unwrap();
        wrapped.try_send(&transmit(&wire.client)).unwrap();
        sleep(MS(2)).await;
        let arrived = |socket| async move {
            let packets = timeout(Duration::ZERO, receive_many(socket)).await.unwrap_or_default();
            packets.into_iter().map(|(_, contents)| contents).collect::<Vec<_>>()
        };
        let expected = arrived(&*simulated.b).await;
        assert_eq!(arrived(&*wire.client).await, expected, "round {round}");
        if expected.concat() == contents { untouched += 1 } else { touched += 1 }
    }
    assert!(touched > 50 && untouched > 50, "{touched} {untouched}");
    assert_eq!(simulated.table.stats(), table.stats());
}

#[tokio::test(start_paused = true)]
async fn faulty_socket_and_simulated_socket_have_equal_stats_with_delays() {
    let hours = LinkFaults {
        latency: Latency::Uniform { min: Duration::from_secs(1800), max: Duration::from_secs(3600) },
        bandwidth: Some(Bandwidth { bytes_per_second: 500.try_into().unwrap(), queue_bytes: 100 }),
        reorder: 0.3,
        ..faults_without_delay()
    };
    let simulated = NetFixture::new();
    simulated.set_faults(hours.clone());
    let wire = NetFixture::new();
    let table = FaultTable::new(1);
    let inner = wire.net.bind_client(address(7, 1)).unwrap();
    let wrapped = FaultySocket::wrap(inner, &table, "a").unwrap();
    table.register(wire.client.address(), "b");
    table.set_links(&NodeSelector::All, &NodeSelector::All, hours);
    for _ in 0..500 {
        send(&*simulated.a, &simulated.b, b"aaaabbbbcc");
        send(&*wrapped, &wire.client, b"aaaabbbbcc");
        sleep(MS(10)).await;
    }
    let stats = simulated.table.stats();
    assert_eq!(stats, table.stats());
    let stats = stats[0].stats;
    assert!(
        [stats.dropped, stats.overflowed, stats.reordered, stats.delayed].iter().all(|&count| count > 50),
        "{stats:?}"
    );
}
