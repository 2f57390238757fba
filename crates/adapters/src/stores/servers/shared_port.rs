//! One port through which all nodes reach a server, for stores whose nodes share a list of addresses.
//!
//! Faults depend on the calling node, but all connections come from 127.0.0.1. The port therefore looks up the
//! caller's socket with `sock_diag(7)`, finds the process that has this socket in proc(5), and identifies the node by that
//! process's working directory.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use chinwag_fuzz_net::{FaultTable, TcpRelay};
use futures_util::TryFutureExt as _;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;

/// Opens a port for the node `name`, whose own address is `target`. `relays` maps the directory of each calling node to that
/// node's relay. The connections of other processes go directly to `target`.
pub(in crate::stores) fn listen(
    table: &FaultTable,
    name: &str,
    target: SocketAddr,
    relays: BTreeMap<PathBuf, SocketAddr>,
) -> io::Result<TcpRelay> {
    let relays = Arc::new(relays);
    let log = |error: io::Error| tracing::debug!(%error, "a proxied connection failed");
    TcpRelay::shared(table, name, target, move |caller| {
        forward(caller, target, relays.clone()).unwrap_or_else(log)
    })
}

async fn forward(
    mut caller: TcpStream,
    target: SocketAddr,
    relays: Arc<BTreeMap<PathBuf, SocketAddr>>,
) -> io::Result<()> {
    let from = caller.peer_addr()?;
    let to = caller.local_addr()?;
    #[expect(clippy::disallowed_methods, reason = "external stores are never simulated")]
    let relay = tokio::task::spawn_blocking(move || find_relay(from, to, &relays)).await??;
    let mut upstream = TcpStream::connect(relay.unwrap_or(target)).await?;
    caller.set_nodelay(true)?;
    upstream.set_nodelay(true)?;
    copy_bidirectional(&mut caller, &mut upstream).await.map(drop)
}

/// Returns the relay of the node that connected from `from` to `to`, or `None` if no node did.
fn find_relay(
    from: SocketAddr,
    to: SocketAddr,
    relays: &BTreeMap<PathBuf, SocketAddr>,
) -> io::Result<Option<SocketAddr>> {
    let socket = format!("socket:[{}]", socket_inode(from, to)?);
    Ok(fs::read_dir("/proc")?.flatten().find_map(|process| {
        let directory = fs::read_link(process.path().join("cwd")).ok()?;
        let relay = directory.ancestors().find_map(|ancestor| relays.get(ancestor))?;
        let mut files = fs::read_dir(process.path().join("fd")).ok()?.flatten();
        files
            .any(|file| fs::read_link(file.path()).is_ok_and(|name| name == Path::new(&socket)))
            .then_some(*relay)
    }))
}

/// Returns the inode of an open TCP socket. The kernel finds the socket in constant time, whereas a read of `/proc/net/tcp`
/// visits all sockets of the machine.
#[cfg(target_os = "linux")]
fn socket_inode(local: SocketAddr, remote: SocketAddr) -> io::Result<u32> {
    use netlink_packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
    use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
    use netlink_packet_sock_diag::{AF_INET, IPPROTO_TCP, SockDiagMessage};
    use netlink_sys::Socket;

    /// The protocol number in `linux/netlink.h`.
    const NETLINK_SOCK_DIAG: i32 = 4;
    /// `INET_DIAG_NOCOOKIE`, which matches any socket.
    const ANY_COOKIE: [u8; 8] = [u8::MAX; 8];

    let mut request = NetlinkMessage::from(SockDiagMessage::InetRequest(InetRequest {
        family: AF_INET,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id: SocketId {
            source_address: local.ip(),
            source_port: local.port(),
            destination_address: remote.ip(),
            destination_port: remote.port(),
            interface_id: 0,
            cookie: ANY_COOKIE,
        },
    }));
    request.header.flags = NLM_F_REQUEST;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    let kernel = Socket::new(NETLINK_SOCK_DIAG)?;
    kernel.send(&bytes, 0)?;
    match NetlinkMessage::deserialize(&kernel.recv_from_full()?.0).map_err(io::Error::other)?.payload {
        NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(socket)) if socket.header.inode != 0 => {
            Ok(socket.header.inode)
        }
        NetlinkPayload::Error(error) => Err(error.to_io()),
        _ => Err(io::Error::other("the caller has closed its socket")),
    }
}

#[cfg(not(target_os = "linux"))]
fn socket_inode(_local: SocketAddr, _remote: SocketAddr) -> io::Result<u32> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux can identify the caller of a shared port"))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};
    use std::time::Duration;

    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    /// A timeout that no test should reach.
    const TEST_TIMEOUT: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn port_finds_the_relay_of_its_caller_and_refuses_connections_after_a_crash() {
        let table = FaultTable::new(1);
        let bind = async || TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (node, relay) = (bind().await, bind().await);
        let relays = [(std::env::current_dir().unwrap(), relay.local_addr().unwrap())].into();
        let port = listen(&table, "b", node.local_addr().unwrap(), relays).unwrap();
        // The JVM reaches IPv4 addresses through IPv6 sockets.
        let mapped = SocketAddr::from((Ipv4Addr::LOCALHOST.to_ipv6_mapped(), port.address().port()));
        let has_ipv6 = TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)).await.is_ok();
        for address in [port.address()].into_iter().chain(has_ipv6.then_some(mapped)) {
            let _caller = TcpStream::connect(address).await.unwrap();
            timeout(TEST_TIMEOUT, relay.accept())
                .await
                .expect("the caller's relay gets the connection")
                .unwrap();
        }

        table.unplug("b");
        let is_refused = async || {
            TcpStream::connect(port.address())
                .await
                .is_err_and(|it| it.kind() == io::ErrorKind::ConnectionRefused)
        };
        let refusal = async {
            while !is_refused().await {
                tokio::task::yield_now().await;
            }
        };
        timeout(TEST_TIMEOUT, refusal).await.expect("the port follows the crash");
    }
}
