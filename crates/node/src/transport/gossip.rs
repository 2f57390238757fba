//! The datagram transport for gossip. Each pair of nodes uses one connection, which is opened on demand. A
//! datagram for a peer without a connection starts a dial and may be lost; the membership protocol tolerates
//! that.
//!
//! The number of connections is deliberately not limited. A probe that must wait for a handshake fails more
//! often on a slow or lossy link, and so causes false suspicions.
//!
//! The newest connection replaces an older one, because a restarted node dials again while its peer still
//! holds the connection to the previous process. The exception is a simultaneous dial, in which the two nodes
//! could disagree on which connection is newer. Both then keep the one that the node with the smaller address
//! dialled.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::PeerCluster;
use chinwag_protocol::socket::canonical;
use chinwag_protocol::tls::RemoteParty;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument;

use crate::context::{NodeContext, TaskGroup};
use crate::counters::Counter;
use crate::reply::close_for_protocol_error;
use crate::transport::endpoint::{DATAGRAM_BUFFER_BYTES, Endpoint};
use crate::transport::serve::accept_loop;

/// A replaced connection is still read for this long, because datagrams may be in flight on it.
const DRAIN_PERIOD: Duration = Duration::from_millis(500);

/// A received datagram with the gossip address of its sender.
pub(crate) type ReceivedDatagram = (SocketAddr, Bytes);

/// Datagram counters since the node started.
#[derive(Debug, Default)]
pub(crate) struct DatagramCounters {
    pub(crate) sent: Counter,
    pub(crate) received: Counter,
    /// The datagrams that this node dropped because they were too long for the path or its gossip task was
    /// behind.
    pub(crate) dropped: Counter,
}

/// Sends and receives gossip datagrams.
#[derive(Debug, Clone)]
pub(crate) struct GossipTransport {
    endpoint: Endpoint,
    me: SocketAddr,
    /// The timeout of a dial. Without it, dialling a closed port would take 30 s to fail.
    dial_timeout: Duration,
    context: Arc<NodeContext>,
    received: mpsc::Sender<ReceivedDatagram>,
    peers: Arc<Mutex<BTreeMap<SocketAddr, GossipPeerState>>>,
    pub(crate) datagrams: Arc<DatagramCounters>,
}

#[derive(Debug)]
enum GossipPeerState {
    /// A handshake is in progress. Only the newest datagram waits for it.
    Dialling(Option<Bytes>),
    Open(GossipConnection),
}

/// The current gossip connection to a peer.
#[derive(Debug, Clone)]
struct GossipConnection {
    connection: quinn::Connection,
    /// Whether this node dialled the connection.
    dialled: bool,
    since: Instant,
}

impl GossipTransport {
    /// Starts accepting connections. `me` is this node's advertised gossip address. Received datagrams go to
    /// `received`, and are dropped while that queue is full.
    pub(crate) fn start(
        endpoint: Endpoint,
        me: SocketAddr,
        dial_timeout: Duration,
        context: Arc<NodeContext>,
        received: mpsc::Sender<ReceivedDatagram>,
    ) -> Self {
        let peers = Arc::default();
        let datagrams = Arc::default();
        let gossip = Self { endpoint, me, dial_timeout, context, received, peers, datagrams };
        let accepting = gossip.clone();
        let accept = accept_loop(
            gossip.endpoint.clone(),
            gossip.context.stop.clone(),
            gossip.tasks(),
            move |party, connection| {
                let gossip = accepting.clone();
                async move {
                    if PeerCluster::of(&connection) == PeerCluster::Other {
                        connection.close(0u32.into(), b"other cluster");
                    } else if party == RemoteParty::Member {
                        gossip.adopt(connection.clone(), false);
                        gossip.receive(connection).await;
                    } else {
                        close_for_protocol_error(&connection, &gossip.endpoint.rejections);
                    }
                }
            },
        );
        gossip.tasks().spawn(accept.in_current_span());
        gossip
    }

    /// Sends one datagram to a peer's gossip address. Never blocks or fails, but the datagram may be lost.
    pub(crate) fn send(&self, to: SocketAddr, datagram: Bytes) {
        if let Some(tap) = &self.endpoint.message_tap {
            tap.on_datagram_sent(to, &datagram);
        }
        let mut peers = self.peers.lock();
        match peers.get_mut(&to) {
            Some(GossipPeerState::Open(GossipConnection { connection, .. }))
                if connection.close_reason().is_none() =>
            {
                self.send_on(connection, datagram);
            }
            Some(GossipPeerState::Dialling(waiting)) => *waiting = Some(datagram),
            Some(GossipPeerState::Open(_)) | None => {
                peers.insert(to, self.start_dial(to, Some(datagram)));
            }
        }
    }

    /// Starts to connect to a peer's gossip address, unless there is a connection.
    pub(crate) fn connect(&self, to: SocketAddr) {
        self.peers.lock().entry(to).or_insert_with(|| self.start_dial(to, None));
    }

    /// Spawns a dial, and returns the peer's state during that dial.
    fn start_dial(&self, to: SocketAddr, waiting: Option<Bytes>) -> GossipPeerState {
        let gossip = self.clone();
        let stop = self.context.stop.clone();
        let dialling = async move {
            tokio::select! { biased; () = stop.cancelled() => {}, () = gossip.dial(to) => {} }
        };
        self.tasks().spawn(dialling.in_current_span());
        GossipPeerState::Dialling(waiting)
    }

    /// Waits until every queued datagram has been sent, or was lost with its connection.
    pub(crate) async fn flush(&self) {
        const POLL: Duration = Duration::from_millis(2);
        let pending = |state: &GossipPeerState| match state {
            GossipPeerState::Dialling(_) => true,
            GossipPeerState::Open(GossipConnection { connection, .. }) => {
                connection.close_reason().is_none()
                    && connection.datagram_send_buffer_space() < DATAGRAM_BUFFER_BYTES
            }
        };
        while self.peers.lock().values().any(pending) {
            sleep(POLL).await;
        }
    }

    /// Closes the connection to `address` because the peer is down or has restarted.
    pub(crate) fn disconnect(&self, address: SocketAddr) {
        if let Some(GossipPeerState::Open(open)) = self.peers.lock().remove(&address) {
            open.connection.close(0u32.into(), b"gone");
        }
    }

    /// Closes the connection to `address` because of a protocol error.
    pub(crate) fn close_for_protocol_error(&self, address: SocketAddr) {
        if let Some(GossipPeerState::Open(open)) = self.peers.lock().remove(&address) {
            close_for_protocol_error(&open.connection, &self.endpoint.rejections);
        }
    }

    fn tasks(&self) -> TaskGroup {
        self.context.tasks.with_runtime(self.endpoint.runtime.clone())
    }

    async fn dial(&self, to: SocketAddr) {
        match timeout(self.dial_timeout, self.endpoint.dial(to)).await {
            Ok(Ok(connection))
                if RemoteParty::of(&connection) == RemoteParty::Member
                    && PeerCluster::of(&connection) != PeerCluster::Other =>
            {
                self.adopt(connection.clone(), true);
                self.receive(connection).await;
            }
            Ok(Ok(_)) | Ok(Err(_)) | Err(_) => {
                let mut peers = self.peers.lock();
                if let Some(GossipPeerState::Dialling(_)) = peers.get(&to) {
                    peers.remove(&to);
                }
            }
        }
    }

    /// Makes `connection` the current connection to its peer, sends the datagram that waited for it, and
    /// retires the previous connection. After a simultaneous dial, the previous connection may be kept and
    /// `connection` retired instead.
    fn adopt(&self, connection: quinn::Connection, dialled: bool) {
        let remote = canonical(connection.remote_address());
        let mut peers = self.peers.lock();
        let previous = peers.remove(&remote);
        let mut open = GossipConnection { connection, dialled, since: Instant::now() };
        match previous {
            Some(GossipPeerState::Dialling(Some(waiting))) => self.send_on(&open.connection, waiting),
            Some(GossipPeerState::Open(before)) if before.connection.close_reason().is_none() => {
                let apart = before.since.elapsed();
                if keeps_older(self.me < remote, before.dialled, dialled, apart, self.dial_timeout) {
                    self.retire(std::mem::replace(&mut open, before));
                } else {
                    self.retire(before);
                }
            }
            Some(GossipPeerState::Open(_) | GossipPeerState::Dialling(None)) | None => {}
        }
        peers.insert(remote, GossipPeerState::Open(open));
    }

    /// Closes a replaced connection after the datagrams in flight on it have had time to arrive.
    fn retire(&self, open: GossipConnection) {
        let stop = self.context.stop.clone();
        let retiring = async move {
            tokio::select! { biased; () = stop.cancelled() => {}, () = sleep(DRAIN_PERIOD) => {} }
            open.connection.close(0u32.into(), b"replaced");
        };
        self.tasks().spawn(retiring.in_current_span());
    }

    fn send_on(&self, connection: &quinn::Connection, datagram: Bytes) {
        match connection.send_datagram(datagram) {
            Ok(()) => self.datagrams.sent.increment(),
            Err(error) => {
                self.datagrams.dropped.increment();
                tracing::debug!(to = %connection.remote_address(), %error, "failed to send a gossip \
                    datagram");
            }
        }
    }

    async fn receive(&self, connection: quinn::Connection) {
        let remote = canonical(connection.remote_address());
        while let Ok(datagram) = connection.read_datagram().await {
            self.datagrams.received.increment();
            if let Some(tap) = &self.endpoint.message_tap {
                tap.on_datagram_received(remote, &datagram);
            }
            if self.received.try_send((remote, datagram)).is_err() {
                self.datagrams.dropped.increment();
                tracing::debug!(%remote, "dropped a gossip datagram because the receive queue is full");
            }
            self.context.queues.datagrams.record_channel(&self.received);
        }
        let mut peers = self.peers.lock();
        if let Some(GossipPeerState::Open(open)) = peers.get(&remote)
            && open.connection.stable_id() == connection.stable_id()
        {
            peers.remove(&remote);
        }
    }
}

/// Returns true if the older of two connections to a peer should be kept. That is the case only after a
/// simultaneous dial, meaning that both dials finished within one timeout, and only if the node with the
/// smaller address dialled the older one.
fn keeps_older(
    am_smaller: bool,
    dialled_older: bool,
    dialled_newer: bool,
    apart: Duration,
    dial_timeout: Duration,
) -> bool {
    let crossed = dialled_older != dialled_newer && apart < dial_timeout;
    crossed && dialled_older == am_smaller
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(500);

    #[test]
    fn simultaneous_dials_keep_the_same_connection_on_both_sides() {
        for (am_smaller, dialled_first) in [(true, true), (true, false), (false, true), (false, false)] {
            let older = keeps_older(am_smaller, dialled_first, !dialled_first, TIMEOUT / 2, TIMEOUT);
            let kept_was_dialled_here = if older { dialled_first } else { !dialled_first };
            assert_eq!(kept_was_dialled_here, am_smaller, "the smaller address dialled the one that is kept");
        }
    }

    #[test]
    fn newest_connection_wins_without_a_simultaneous_dial() {
        for dialled in [true, false] {
            for am_smaller in [true, false] {
                let long_ago = keeps_older(am_smaller, dialled, !dialled, TIMEOUT, TIMEOUT);
                let dialled_twice = keeps_older(am_smaller, dialled, dialled, Duration::ZERO, TIMEOUT);
                assert!(!long_ago && !dialled_twice, "a restarted member would not be heard");
            }
        }
    }
}
