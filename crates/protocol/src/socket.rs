//! UDP sockets with room for whole bursts, as QUIC sends them. Refuses to know what travels over them.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use socket2::{Domain, Socket, Type};

/// What a socket asks for to hold datagrams that nobody has taken yet, either way: a few large values. The system gives what
/// it allows (on Linux `net.core.rmem_max` and `net.core.wmem_max`), and drops what comes when that is full.
const BUFFER_BYTES: usize = 8 << 20;

/// The largest datagram that is tried where a path carries more than Ethernet's 1,500 bytes, as those within a machine and many within a
/// data centre do: a batch of requests is then one packet. QUIC hands the system ten at once, which must be less than 64 KiB.
pub(crate) const JUMBO_BYTES: u16 = 6500;

/// Has an endpoint take jumbo datagrams from a socket. It is to be given the socket that is returned.
pub fn accept_jumbo_datagrams(
    endpoint: &mut quinn::EndpointConfig,
    socket: Arc<dyn AsyncUdpSocket>,
) -> Arc<dyn AsyncUdpSocket> {
    endpoint.max_udp_payload_size(JUMBO_BYTES).expect("it is less than UDP allows");
    Arc::new(JumboSocket(socket))
}

/// The system hands over 64 KiB at once at most, however many datagrams that is. Told nothing else, QUIC would keep room for 64 jumbos each
/// time, which makes 13 MB.
#[derive(Debug)]
struct JumboSocket(Arc<dyn AsyncUdpSocket>);

impl AsyncUdpSocket for JumboSocket {
    fn max_receive_segments(&self) -> usize {
        self.0.max_receive_segments().min(u16::MAX.div_ceil(JUMBO_BYTES).into())
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.0.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.0.try_send(transmit)
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_recv(context, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_transmit_segments()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}

/// Has connections find out whether their path carries jumbo datagrams, and send them then.
pub fn enable_jumbo_discovery(transport: &mut quinn::TransportConfig) {
    let mut discovery = quinn::MtuDiscoveryConfig::default();
    discovery.upper_bound(JUMBO_BYTES);
    transport.mtu_discovery_config(Some(discovery));
}

/// A socket at `address`, with buffers as large as the system allows. One of IPv6 reaches both families.
///
/// # Errors
/// If the address cannot be used.
pub fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    for granted in [socket.set_recv_buffer_size(BUFFER_BYTES), socket.set_send_buffer_size(BUFFER_BYTES)] {
        if let Err(error) = granted {
            tracing::debug!(%error, "the socket keeps the buffers it has");
        }
    }
    Ok(socket.into())
}

/// How many datagrams the system has dropped for the socket at `address`, as its buffer was full; `None` unless it is Linux.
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
        let (before, has_gro) = (buffer_size(&config, &*plain), plain.max_receive_segments() > 1);
        let socket = accept_jumbo_datagrams(&mut config, plain);
        let fitting =
            if has_gro { u16::MAX.into()..=before } else { JUMBO_BYTES.into()..=JUMBO_BYTES.into() };
        assert!(fitting.contains(&buffer_size(&config, &*socket)));
    }

    #[test]
    fn receive_buffer_overflows_are_counted() {
        let socket = bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        // The table is read in pieces, and may skip a row when other sockets close meanwhile.
        let dropped = || (0..10).find_map(|_| dropped_datagrams(address));
        assert_eq!(dropped(), Some(0));
        for _ in 0..4 * BUFFER_BYTES / 60_000 {
            socket.send_to(&[0; 60_000], address).unwrap();
        }
        assert!(dropped() > Some(0));
    }
}
