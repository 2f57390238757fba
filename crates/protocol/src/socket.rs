//! UDP sockets with room for whole bursts, as QUIC sends them. Refuses to know what travels over them.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use socket2::{Domain, Socket, Type};

/// What a socket asks for to hold datagrams that nobody has taken yet, either way: a few large values. The system gives what
/// it allows (on Linux `net.core.rmem_max` and `net.core.wmem_max`), and drops what comes when that is full.
const BUFFER_BYTES: usize = 8 << 20;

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
pub fn drops(address: SocketAddr) -> Option<u64> {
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

    #[test]
    fn what_overflows_a_buffer_is_counted() {
        let socket = bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        // The table is read in pieces, and may skip a row when other sockets close meanwhile.
        let dropped = || (0..10).find_map(|_| drops(address));
        assert_eq!(dropped(), Some(0));
        for _ in 0..4 * BUFFER_BYTES / 60_000 {
            socket.send_to(&[0; 60_000], address).unwrap();
        }
        assert!(dropped() > Some(0));
    }
}
