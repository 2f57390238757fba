//! One port through which all nodes reach a server, for stores whose nodes share a list of addresses.
//!
//! Faults depend on the calling node, but all connections come from 127.0.0.1. The port therefore looks up the
//! calling process in proc(5), and identifies the node by that process's working directory.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;

use super::listener::LocalListener;

/// Forwards each connection to the relay for the caller's directory, and other connections to `target`.
pub(super) async fn listen(
    target: SocketAddr,
    relays: BTreeMap<PathBuf, SocketAddr>,
) -> io::Result<LocalListener> {
    let relays = Arc::new(relays);
    LocalListener::start(move |caller| forward(caller, target, relays.clone())).await
}

async fn forward(
    mut caller: TcpStream,
    target: SocketAddr,
    relays: Arc<BTreeMap<PathBuf, SocketAddr>>,
) -> io::Result<()> {
    let from = caller.peer_addr()?.port();
    let to = caller.local_addr()?.port();
    #[expect(clippy::disallowed_methods, reason = "external stores are never simulated")]
    let relay = tokio::task::spawn_blocking(move || find_relay(from, to, &relays)).await??;
    let mut upstream = TcpStream::connect(relay.unwrap_or(target)).await?;
    caller.set_nodelay(true)?;
    upstream.set_nodelay(true)?;
    copy_bidirectional(&mut caller, &mut upstream).await.map(drop)
}

/// Returns the relay of the node that connected from port `from` to port `to`, or `None` if no node did.
fn find_relay(from: u16, to: u16, relays: &BTreeMap<PathBuf, SocketAddr>) -> io::Result<Option<SocketAddr>> {
    let socket =
        socket_name(from, to).ok_or_else(|| io::Error::other("the caller's socket is not in /proc"))?;
    Ok(fs::read_dir("/proc")?.flatten().find_map(|process| {
        let directory = fs::read_link(process.path().join("cwd")).ok()?;
        let relay = directory.ancestors().find_map(|ancestor| relays.get(ancestor))?;
        let mut files = fs::read_dir(process.path().join("fd")).ok()?.flatten();
        files
            .any(|file| fs::read_link(file.path()).is_ok_and(|name| name == Path::new(&socket)))
            .then_some(*relay)
    }))
}

/// Returns the name that an open TCP socket has in `/proc/PID/fd`.
fn socket_name(local_port: u16, remote_port: u16) -> Option<String> {
    let port = |address: &str| u16::from_str_radix(address.rsplit_once(':')?.1, 16).ok();
    ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().find_map(|table| {
        fs::read_to_string(table).ok()?.lines().find_map(|line| {
            let [_, local, remote, _, _, _, _, _, _, inode, ..] = Vec::from_iter(line.split_whitespace())[..]
            else {
                return None;
            };
            let is_match = port(local)? == local_port && port(remote)? == remote_port && inode != "0";
            is_match.then(|| format!("socket:[{inode}]"))
        })
    })
}
