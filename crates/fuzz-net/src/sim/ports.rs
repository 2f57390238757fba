//! The bound addresses of a simulated network, and their receive buffers.

use crate::table::{NodeFlags, NodeIndex};
use quinn::udp::EcnCodepoint;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::Waker;

/// The capacity of a receive buffer, in bytes of UDP payload.
pub(super) const RECEIVED_BYTES_MAX: usize = 1 << 20;

/// The first dynamic port (RFC 6335, section 6).
const DYNAMIC_PORTS_FIRST: u16 = 49152;
/// The last dynamic port.
const DYNAMIC_PORTS_LAST: u16 = u16::MAX;

/// Distinguishes a socket from earlier sockets at the same address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PortId(u64);

/// The node a port belongs to.
#[derive(Clone, Debug)]
pub(super) struct PortOwner {
    pub(super) name: Arc<str>,
    pub(super) id: NodeIndex,
    pub(super) flags: Arc<NodeFlags>,
}

/// A packet in a receive buffer.
#[derive(Debug)]
pub(super) struct ReceivedPacket {
    pub(super) from: SocketAddr,
    pub(super) ecn: Option<EcnCodepoint>,
    pub(super) contents: Vec<u8>,
}

/// A bound address and its receive buffer.
#[derive(Debug)]
pub(super) struct Port {
    id: PortId,
    /// `None` for a client's port.
    owner: Option<PortOwner>,
    received: VecDeque<ReceivedPacket>,
    bytes: usize,
    reader: Option<Waker>,
}

/// All bound addresses.
#[derive(Debug, Default)]
pub(super) struct PortTable {
    bound: BTreeMap<SocketAddr, Port>,
    /// The last dynamic port assigned for each IP address.
    assigned: BTreeMap<IpAddr, u16>,
    next_id: u64,
}

impl PortTable {
    pub(super) fn bind(
        &mut self,
        mut address: SocketAddr,
        owner: Option<PortOwner>,
    ) -> io::Result<(SocketAddr, PortId)> {
        if address.ip().is_unspecified() {
            let message = format!("cannot bind {address}: a simulated socket needs a specific IP address");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        if address.port() == 0 {
            let port = self.assign(address.ip()).ok_or(io::ErrorKind::AddrNotAvailable)?;
            address.set_port(port);
        } else if self.bound.contains_key(&address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let id = PortId(self.next_id);
        self.next_id += 1;
        let port = Port { id, owner, received: VecDeque::new(), bytes: 0, reader: None };
        self.bound.insert(address, port);
        Ok((address, id))
    }

    /// Closes a port if it is still open, and returns its owner.
    pub(super) fn close(&mut self, address: SocketAddr, id: PortId) -> Option<PortOwner> {
        self.get_if_open(address, id)?;
        self.bound.remove(&address)?.owner
    }

    /// Closes all ports of a node. Returns their addresses, each with the node's id.
    pub(super) fn close_all(&mut self, node: &str) -> Vec<(SocketAddr, NodeIndex)> {
        let is_owned = |port: &Port| port.owner.as_ref().is_some_and(|owner| &*owner.name == node);
        let closed = self.bound.extract_if(.., |_, port| is_owned(port));
        closed.filter_map(|(address, port)| Some((address, port.owner?.id))).collect()
    }

    /// Returns the port that is bound to `address`.
    pub(super) fn get_mut(&mut self, address: SocketAddr) -> Option<&mut Port> {
        self.bound.get_mut(&address)
    }

    /// Returns the port with this address and id, unless it has been closed.
    pub(super) fn get_if_open(&mut self, address: SocketAddr, id: PortId) -> Option<&mut Port> {
        self.get_mut(address).filter(|port| port.id == id)
    }

    /// Assigns the first free port after the last assigned one, so that port numbers are not reused soon.
    fn assign(&mut self, ip: IpAddr) -> Option<u16> {
        let last = self.assigned.get(&ip).copied().unwrap_or(DYNAMIC_PORTS_LAST);
        let next = last.checked_add(1).unwrap_or(DYNAMIC_PORTS_FIRST);
        let mut candidates = (next..=DYNAMIC_PORTS_LAST).chain(DYNAMIC_PORTS_FIRST..next);
        let port = candidates.find(|&port| !self.bound.contains_key(&(ip, port).into()))?;
        self.assigned.insert(ip, port);
        Some(port)
    }
}

impl Port {
    /// Buffers a packet and returns the waker of a waiting reader, if any. Returns the packet as an error if
    /// the buffer is full.
    pub(super) fn receive(&mut self, received: ReceivedPacket) -> Result<Option<Waker>, ReceivedPacket> {
        if self.bytes + received.contents.len() > RECEIVED_BYTES_MAX {
            return Err(received);
        }
        self.bytes += received.contents.len();
        self.received.push_back(received);
        Ok(self.reader.take())
    }

    /// Removes and returns the oldest buffered packet.
    pub(super) fn read(&mut self) -> Option<ReceivedPacket> {
        let received = self.received.pop_front()?;
        self.bytes -= received.contents.len();
        Some(received)
    }

    /// Registers the waker to call when a packet arrives.
    pub(super) fn register_reader(&mut self, reader: &Waker) {
        self.reader = Some(reader.clone());
    }

    /// Returns the number of buffered bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the end of the owner's pause, if the owner is paused at `now_ns`.
    pub(super) fn paused_until_ns(&self, now_ns: u64) -> Option<u64> {
        self.owner.as_ref()?.flags.paused_until_ns(now_ns)
    }

    /// Returns true if the owner is unplugged, so that arriving packets are dropped.
    pub(super) fn is_unplugged(&self) -> bool {
        self.owner.as_ref().is_some_and(|owner| owner.flags.is_unplugged())
    }
}
