//! A simulated UDP socket for quinn. It delegates sending and receiving to its network.

use super::ports::PortOwner;
use super::{NetShared, PacketSource};
use crate::table::canonical;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// The maximum number of packets in one burst. It equals quinn's own limit, so that quinn forms the same
/// bursts as on Linux.
const SEGMENTS_MAX: usize = 10;

/// A simulated UDP socket, created by [`SimNet::bind`](super::SimNet::bind).
pub struct SimSocket {
    net: Arc<NetShared>,
    source: PacketSource,
}

impl SimSocket {
    pub(super) fn bind(
        net: &Arc<NetShared>,
        address: SocketAddr,
        owner: Option<PortOwner>,
    ) -> io::Result<Arc<Self>> {
        let node = owner.as_ref().map(|owner| owner.id);
        let (address, port) = net.state.lock().ports.bind(canonical(address), owner)?;
        Ok(Arc::new(Self { net: Arc::clone(net), source: PacketSource { address, port, node } }))
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.source.address
    }
}

impl AsyncUdpSocket for SimSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.net.send(self.source, transmit);
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.net.state.lock();
        let Some(port) = state.ports.get_if_open(self.source.address, self.source.port) else {
            return Poll::Pending;
        };
        let mut count = 0;
        while count < bufs.len().min(meta.len())
            && let Some(received) = port.read()
        {
            // Drop a packet that exceeds the reader's buffer, as QUIC would.
            let Some(buffer) = bufs[count].get_mut(..received.contents.len()) else { continue };
            buffer.copy_from_slice(&received.contents);
            meta[count] = RecvMeta {
                addr: received.from,
                len: received.contents.len(),
                stride: received.contents.len(),
                ecn: received.ecn,
                dst_ip: Some(self.source.address.ip()),
            };
            count += 1;
        }
        if count == 0 {
            port.register_reader(cx.waker());
            return Poll::Pending;
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.source.address)
    }

    fn max_transmit_segments(&self) -> usize {
        SEGMENTS_MAX
    }

    fn may_fragment(&self) -> bool {
        // quinn does not probe the MTU through a socket that may fragment its probes.
        self.net.state.lock().is_mtu_discovery_disabled
    }
}

impl Drop for SimSocket {
    fn drop(&mut self) {
        let closed = self.net.state.lock().ports.close(self.source.address, self.source.port);
        if let Some(owner) = closed {
            self.net.table.unregister(self.source.address, owner.id);
        }
    }
}

impl fmt::Debug for SimSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SimSocket").field(&self.source.address).finish()
    }
}

/// A poller that is always ready, because sends never block.
#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
