//! The traffic between the nodes of a cluster in this process, during the measured part of a workload.

use std::time::Duration;

use chinwag_fuzz_net::FaultTable;
use tokio::time::{Instant, sleep_until};

use super::divergence::ReplicaInspector;
use crate::summary::Phase;

/// The traffic between the nodes during one phase. It includes background work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The number of requests that nodes sent to each other, plus one response for each request that arrived.
    /// Gossip datagrams and the streams of anti-entropy exchanges are not counted.
    pub messages: u64,
    /// The bytes of UDP payload of all packets between nodes, including QUIC's overhead. Only a simulation
    /// counts them.
    pub bytes: Option<u64>,
}

/// Reads the counters of the traffic between nodes.
#[derive(Debug)]
pub(super) struct TrafficMeter {
    /// The nodes, unless they belong to an external store.
    pub(super) nodes: Option<ReplicaInspector>,
    /// The simulated network. On real sockets, only the links with faults count their bytes.
    pub(super) network: Option<FaultTable>,
}

impl TrafficMeter {
    /// Runs a `workload` that begins at `start`. Returns its output, and the traffic of each of `phases` from the time
    /// `measured_after` on, with the time at which that traffic began.
    pub(super) async fn measure<T>(
        &self,
        start: Instant,
        measured_after: Duration,
        phases: &[Phase],
        workload: impl Future<Output = T>,
    ) -> (T, Vec<(Duration, Traffic)>) {
        let later_phases = phases.iter().map(Phase::start).filter(|&time| time > measured_after);
        let times = Vec::from_iter([measured_after].into_iter().chain(later_phases));
        let mut totals = Vec::new();
        let reading = async {
            for &time in &times {
                if start + time > Instant::now() {
                    sleep_until(start + time).await;
                }
                totals.extend(self.read());
            }
        };
        let ((), output) = tokio::join!(biased; reading, workload);
        totals.extend(self.read());
        let traffic = totals.iter().zip(totals.iter().skip(1)).map(|(before, after)| Traffic {
            messages: after.messages - before.messages,
            bytes: after.bytes.zip(before.bytes).map(|(after, before)| after - before),
        });
        (output, times.into_iter().zip(traffic).collect())
    }

    fn read(&self) -> Option<Traffic> {
        Some(Traffic {
            messages: self.nodes.as_ref()?.messages(),
            bytes: self.network.as_ref().map(|table| table.stats().iter().map(|link| link.stats.bytes).sum()),
        })
    }
}
