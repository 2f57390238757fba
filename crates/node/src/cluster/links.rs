//! Measures this node's data connections to the other members.
//!
//! Gossip cannot show a broken link, because it has connections of its own and probes through other members. A probe
//! of a link sends keepalive frames, and reads the acknowledgements and the losses from QUIC's statistics. A probe
//! therefore does not wait for the requests that are queued on a slow link.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::admin::{LinkState, LinkStatus};
use chinwag_protocol::frame::Caller;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument as _;

use super::{CallKind, Peers};
use crate::transport::data::PeerStream;

/// The pause between two background probes. Each takes the next member, and all links that have a problem.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// A report waits this long for its probes.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// A link is failing if a probe is not acknowledged within this time and one round trip.
const ACK_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two keepalives, which puts each into a packet of its own.
const PACKET_INTERVAL: Duration = Duration::from_millis(2);
/// The numbers of packets in a probe for a report, and in the sample that confirms a loss.
const REPORT_PACKETS: u32 = 10;
const SAMPLE_PACKETS: u32 = 100;
/// The loss from which a link is [lossy](LinkState::Lossy).
const LOSSY_PERCENT: u64 = 10;
/// The loss from which a link is failing, because requests time out on it.
const FAILING_PERCENT: u64 = 50;
/// A problem is logged once it has lasted this long. Gossip usually detects a crash sooner.
const WARNING_DELAY: Duration = Duration::from_secs(10);
const FAILING: LinkStatus = LinkStatus { state: LinkState::Failing, round_trip_us: None, loss_percent: None };

/// The links from one node to the other members.
pub(crate) type LinkReport = BTreeMap<NodeId, LinkStatus>;

/// The source of the link states that a node reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum LinkCheck {
    /// Only a probe that begins after the request counts.
    Probe,
    /// The last probe of each link counts. Its age is up to `PROBE_INTERVAL` times the number of members.
    LastMeasured,
}

/// The links to the members that gossip considers alive.
#[derive(Debug, Default)]
pub(super) struct Links(Mutex<BTreeMap<NodeId, Link>>);

#[derive(Debug, Clone, Default)]
struct Link {
    status: LinkStatus,
    /// The beginning of the probe that found `status`.
    probed_at: Option<Instant>,
    /// The history, which is locked during a probe.
    history: Arc<tokio::sync::Mutex<LinkHistory>>,
}

#[derive(Debug, Default)]
struct LinkHistory {
    /// The connection's counters after the last probe.
    packets: PacketCounts,
    unhealthy_since: Option<Instant>,
    has_warned: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct PacketCounts {
    sent: u64,
    lost: u64,
}

impl PacketCounts {
    fn of(connection: &quinn::Connection) -> Self {
        let path = connection.stats().path;
        Self { sent: path.sent_packets, lost: path.lost_packets }
    }

    fn loss_percent_since(self, earlier: Self) -> u64 {
        (100 * self.lost.saturating_sub(earlier.lost) / self.sent.saturating_sub(earlier.sent).max(1))
            .min(100)
    }
}

/// Probes the links until the node stops.
pub(crate) async fn run(peers: Arc<Peers>) {
    while peers.context.run_until_cancelled(sleep(PROBE_INTERVAL)).await.is_some() {
        let view = peers.view();
        let links = peers.current_links();
        // Each node begins with its successor, so that the nodes do not all probe the same member.
        let next = links.keys().min_by_key(|&peer| (links[peer].probed_at, *peer < peers.me));
        for (peer, link) in &links {
            let has_problem = matches!(link.status.state, LinkState::Lossy | LinkState::Failing);
            if Some(peer) == next || has_problem || peers.is_connection_failing(&view, *peer) {
                drop(peers.start_probe(*peer, link, 1));
            }
        }
    }
}

impl Peers {
    /// Returns the last measurement of the link to each member that gossip considers alive.
    pub(crate) fn last_link_measurements(&self) -> Vec<LinkStatus> {
        self.current_links().values().map(|link| link.status).collect()
    }

    /// Returns the links to all other members.
    pub(crate) async fn report_links(self: &Arc<Self>, check: LinkCheck) -> LinkReport {
        let began = Instant::now();
        if check == LinkCheck::Probe {
            let links = self.current_links();
            let probes =
                join_all(links.iter().map(|(&peer, link)| self.start_probe(peer, link, REPORT_PACKETS)));
            timeout(REPORT_TIMEOUT, probes).await.ok();
        }
        let links = self.current_links();
        let status = |peer| match links.get(&peer) {
            Some(link)
                if check == LinkCheck::LastMeasured
                    || link.is_probed_since(began)
                    || link.status == FAILING =>
            {
                link.status
            }
            Some(_) => LinkStatus::default(),
            None => FAILING,
        };
        self.view()
            .configuration
            .current_members()
            .filter(|&peer| peer != self.me)
            .map(|peer| (peer, status(peer)))
            .collect()
    }

    /// Adds the links to new members, removes those to members that are down, and returns all links.
    fn current_links(&self) -> BTreeMap<NodeId, Link> {
        let view = self.view();
        let alive =
            view.configuration.current_members().filter(|&peer| peer != self.me && view.is_reachable(peer));
        let mut links = self.links.0.lock();
        *links = alive.map(|peer| (peer, links.remove(&peer).unwrap_or_default())).collect();
        links.clone()
    }

    /// Probes a link with at least `packets`, unless another probe begins first. The result resolves at the end.
    fn start_probe(self: &Arc<Self>, peer: NodeId, link: &Link, packets: u32) -> oneshot::Receiver<()> {
        let (running, finished) = oneshot::channel();
        let this = self.clone();
        let history = link.history.clone();
        let requested_at = Instant::now();
        let probe = async move {
            let _running = running;
            let mut history = history.lock().await;
            if this.links.0.lock().get(&peer).is_none_or(|link| link.is_probed_since(requested_at)) {
                return;
            }
            let began = Instant::now();
            let Some(status) =
                this.context.run_until_cancelled(this.measure(peer, &mut history, packets)).await
            else {
                return;
            };
            let status = status.unwrap_or(FAILING);
            history.log(&this.view().name(peer), status);
            if let Some(link) = this.links.0.lock().get_mut(&peer) {
                link.status = status;
                link.probed_at = Some(began);
            }
        };
        self.context.tasks.spawn(probe.in_current_span());
        finished
    }

    /// Returns `None` if the link is failing.
    async fn measure(&self, peer: NodeId, history: &mut LinkHistory, packets: u32) -> Option<LinkStatus> {
        let PeerStream { connection, caller, .. } =
            self.connections.open(self.address(peer).ok()?, CallKind::Request).await.ok()?;
        let probe_loss = send_probe(&connection, &caller, packets).await?;
        let mut loss_percent = PacketCounts::of(&connection).loss_percent_since(history.packets);
        // A high figure may come from few packets, or from an outage that has ended.
        if probe_loss.max(loss_percent) >= LOSSY_PERCENT || history.unhealthy_since.is_some() {
            loss_percent = send_probe(&connection, &caller, SAMPLE_PACKETS).await?;
        }
        history.packets = PacketCounts::of(&connection);
        (loss_percent < FAILING_PERCENT).then(|| LinkStatus {
            state: if loss_percent < LOSSY_PERCENT { LinkState::Healthy } else { LinkState::Lossy },
            round_trip_us: connection.rtt().as_micros().try_into().ok(),
            loss_percent: Some(loss_percent),
        })
    }
}

/// Sends `packets`, and returns the connection's loss meanwhile in percent. Returns `None` unless an acknowledgement
/// follows the last packet.
async fn send_probe(connection: &quinn::Connection, caller: &Caller, packets: u32) -> Option<u64> {
    let before = PacketCounts::of(connection);
    for _ in 1..packets {
        caller.send_keepalive();
        sleep(PACKET_INTERVAL).await;
    }
    let acks = connection.stats().frame_rx.acks;
    caller.send_keepalive();
    sleep(connection.rtt().min(ACK_TIMEOUT) + PACKET_INTERVAL).await;
    let acknowledged = async {
        while connection.stats().frame_rx.acks == acks && connection.close_reason().is_none() {
            sleep(10 * PACKET_INTERVAL).await;
        }
    };
    timeout(ACK_TIMEOUT, acknowledged).await.ok()?;
    connection.close_reason().is_none().then(|| PacketCounts::of(connection).loss_percent_since(before))
}

impl Link {
    fn is_probed_since(&self, time: Instant) -> bool {
        self.probed_at.is_some_and(|at| time <= at)
    }
}

impl LinkHistory {
    /// Logs the beginning and the end of a lasting problem.
    fn log(&mut self, member: &str, status: LinkStatus) {
        if status.state == LinkState::Healthy {
            self.unhealthy_since = None;
            if std::mem::take(&mut self.has_warned) {
                tracing::info!(%member, "the link to a member has recovered");
            }
        } else if self.unhealthy_since.get_or_insert_with(Instant::now).elapsed() >= WARNING_DELAY
            && !self.has_warned
        {
            self.has_warned = true;
            let problem = status
                .loss_percent
                .map_or_else(|| "is failing".to_owned(), |loss| format!("loses {loss} % of its packets"));
            tracing::warn!(
                %member,
                hint = "check the network and the firewalls between the two nodes",
                "the link to a running member {problem}"
            );
        }
    }
}
