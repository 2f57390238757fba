//! UDP sockets for QUIC: large buffers that absorb bursts, and support for jumbo datagrams.
//! Also the handling of IPv4 and IPv6 that all listening sockets share.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use socket2::{Domain, Socket, Type};

/// The requested size of a socket's send and receive buffers, enough for a few large values. The operating
/// system may grant less (on Linux, `net.core.rmem_max` and `net.core.wmem_max`), and drops datagrams that
/// arrive when the buffer is full.
const BUFFER_BYTES: usize = 8 << 20;

/// The number of TCP connections that may wait to be accepted.
const LISTEN_BACKLOG: i32 = 1024;

/// The largest datagram to try on paths whose MTU exceeds Ethernet's 1,500 bytes, such as loopback and many
/// data center networks. A batch of requests then fits in one packet. QUIC passes ten datagrams to the kernel
/// at once, which must total less than 64 KiB.
pub(crate) const JUMBO_BYTES: u16 = 6500;

/// Configures `endpoint` to receive jumbo datagrams. The endpoint must use the returned socket, which wraps
/// `socket`.
pub fn accept_jumbo_datagrams(
    endpoint: &mut quinn::EndpointConfig,
    socket: Arc<dyn AsyncUdpSocket>,
) -> Arc<dyn AsyncUdpSocket> {
    endpoint.max_udp_payload_size(JUMBO_BYTES).expect("the jumbo size is a valid UDP payload size");
    // The kernel returns at most 64 KiB at once.
    limit_receive_segments(socket, u16::MAX.div_ceil(JUMBO_BYTES).into())
}

/// Wraps `socket`, so that each of an endpoint's 32 receive buffers has space for only `segments_max`
/// datagrams of the maximum size instead of 64. If the kernel coalesces a longer burst from one sender, the
/// rest of the burst is lost.
pub fn limit_receive_segments(
    socket: Arc<dyn AsyncUdpSocket>,
    segments_max: usize,
) -> Arc<dyn AsyncUdpSocket> {
    Arc::new(SegmentLimitedSocket { socket, segments_max })
}

#[derive(Debug)]
struct SegmentLimitedSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    segments_max: usize,
}

impl AsyncUdpSocket for SegmentLimitedSocket {
    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments().min(self.segments_max)
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.socket.poll_recv(context, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

/// Enables path MTU discovery up to the jumbo size, so that connections send jumbo datagrams where the path
/// supports them.
pub fn enable_jumbo_discovery(transport: &mut quinn::TransportConfig) {
    let mut discovery = quinn::MtuDiscoveryConfig::default();
    discovery.upper_bound(JUMBO_BYTES);
    transport.mtu_discovery_config(Some(discovery));
}

/// Makes connections detect a lost packet only by its age, which must exceed 9/8 of the round-trip time (RFC 9002,
/// section 6.1.2). By default, a packet also counts as lost once it is three packets behind, so that slight
/// reordering keeps the congestion window small.
pub fn tolerate_reordering(transport: &mut quinn::TransportConfig) {
    transport.packet_threshold(u32::MAX);
}

/// Converts an IPv4-mapped IPv6 address, which a dual-stack socket reports for an IPv4 peer, to the IPv4 address.
pub fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// Binds a socket. An IPv6 socket is dual-stack, and `[::]` means `0.0.0.0` if the kernel has no IPv6.
fn bind_socket(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = match Socket::new(Domain::for_address(address), kind, None) {
        Err(_no_ipv6) if address.ip() == Ipv6Addr::UNSPECIFIED => {
            return bind_socket((Ipv4Addr::UNSPECIFIED, address.port()).into(), kind);
        }
        socket => socket?,
    };
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // A restarted server must not wait until the TCP connections of its previous process have timed out.
    socket.set_reuse_address(kind == Type::STREAM)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Opens a non-blocking TCP listener at `address`. `[::]` covers all address families that the kernel has.
///
/// # Errors
/// Returns an error if the socket cannot be created or bound.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = bind_socket(address, Type::STREAM)?;
    socket.set_nonblocking(true)?;
    socket.listen(LISTEN_BACKLOG)?;
    Ok(socket.into())
}

/// Binds a UDP socket to `address`, and requests large buffers for it. `[::]` covers all address families that
/// the kernel has.
///
/// # Errors
/// Returns an error if the socket cannot be created or bound.
pub fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = bind_socket(address, Type::DGRAM)?;
    for granted in [socket.set_recv_buffer_size(BUFFER_BYTES), socket.set_send_buffer_size(BUFFER_BYTES)] {
        if let Err(error) = granted {
            tracing::debug!(%error, "failed to enlarge the socket buffers");
        }
    }
    Ok(socket.into())
}

/// Returns the number of datagrams that the kernel has dropped because the receive buffer of the socket at
/// `address` was full. Returns `None` if the count is unavailable, as on systems other than Linux.
pub fn dropped_datagrams(address: SocketAddr) -> Option<u64> {
    let (table, octets) = match address.ip() {
        IpAddr::V4(ip) => ("/proc/net/udp", ip.octets().to_vec()),
        IpAddr::V6(ip) => ("/proc/net/udp6", ip.octets().to_vec()),
    };
    let words = octets.as_chunks().0.iter().map(|&word| format!("{:08X}", u32::from_be_bytes(word).to_be()));
    let local = format!("{}:{:04X}", String::from_iter(words), address.port());
    let table = std::fs::read_to_string(table).ok()?;
    let row = table.lines().find(|row| row.split_whitespace().nth(1) == Some(&local))?;
    row.split_whitespace().last()?.parse().ok()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn jumbo_datagrams_do_not_enlarge_receive_buffers() {
        let plain = bind(([127, 0, 0, 1], 0).into()).unwrap();
        let plain = quinn::Runtime::wrap_udp_socket(&quinn::TokioRuntime, plain).unwrap();
        let mut config = quinn::EndpointConfig::default();
        let buffer_size = |config: &quinn::EndpointConfig, socket: &dyn AsyncUdpSocket| {
            config.get_max_udp_payload_size() * socket.max_receive_segments() as u64
        };
        let before = buffer_size(&config, &*plain);
        let has_gro = plain.max_receive_segments() > 1;
        let socket = accept_jumbo_datagrams(&mut config, plain);
        let fitting =
            if has_gro { u16::MAX.into()..=before } else { JUMBO_BYTES.into()..=JUMBO_BYTES.into() };
        assert!(fitting.contains(&buffer_size(&config, &*socket)));
    }

    #[test]
    fn receive_buffer_overflows_are_counted() {
        let socket = bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        // The kernel's table is read in chunks, and a row may be skipped if other sockets close in the
        // meantime.
        let dropped = || (0..10).find_map(|_| dropped_datagrams(address));
        assert_eq!(dropped(), Some(0));
        let sent = 4 * BUFFER_BYTES / 60_000;
        for _ in 0..sent {
            socket.send_to(&[0; 60_000], address).unwrap();
        }
        assert!(dropped() > Some(0));
        socket.set_nonblocking(true).unwrap();
        let received = std::iter::from_fn(|| socket.recv(&mut [0]).ok()).count();
        assert_eq!(dropped(), Some((sent - received) as u64));
    }
}
