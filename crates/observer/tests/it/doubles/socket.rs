//! Sockets that silently drop all packets to peers after some time, outside the scenario's faults.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use chinwag_node::{Environment, SocketFactory};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::time::Instant;

/// Writes end with the pause, so the replicas have converged long before the sockets go silent.
pub(super) const MUTE_AFTER_WRITING: &str = r#"
name = "mute"
duration = "25s"
[links]
latency = "2ms"
[[step]]
at = "3s"
pause = { node = "node3", for = "10ms" }
"#;

/// How long after being bound a socket goes silent.
const MUTE_AFTER: Duration = Duration::from_secs(10);
/// The address of the clients in a simulation.
const CLIENT_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 255, 0, 1);

/// Returns a hook that gives the named node sockets that go silent.
pub(super) fn mute(target: &'static str) -> impl Fn(&str, Environment) -> Environment + Send + Sync {
    move |node, environment| match node == target {
        true => {
            Environment { sockets: Arc::new(MutedSocketFactory(environment.sockets.clone())), ..environment }
        }
        false => environment,
    }
}

#[derive(Debug)]
struct MutedSocketFactory(Arc<dyn SocketFactory>);

impl SocketFactory for MutedSocketFactory {
    fn bind(&self, address: SocketAddr, runtime: &dyn quinn::Runtime) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(MutedSocket {
            socket: self.0.bind(address, runtime)?,
            mute_at: Instant::now() + MUTE_AFTER,
        }))
    }
}

struct MutedSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    mute_at: Instant,
}

impl AsyncUdpSocket for MutedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if Instant::now() >= self.mute_at && transmit.destination.ip() != CLIENT_ADDRESS {
            return Ok(());
        }
        self.socket.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.socket.poll_recv(cx, bufs, meta)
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

impl fmt::Debug for MutedSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MutedSocket").field(&self.socket).finish()
    }
}
