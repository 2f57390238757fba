//! The traffic between the nodes of a cluster in this process, during the measured part of a workload.

use chinwag_fuzz_net::FaultTable;
use tokio::time::{Instant, sleep_until};

use super::divergence::ReplicaInspector;

/// The traffic between the nodes while the measured requests were sent. It includes background work.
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
    /// Runs `workload`, and returns its output together with the traffic from the instant `from` to its end.
    pub(super) async fn measure<T>(
        &self,
        from: Instant,
        workload: impl Future<Output = T>,
    ) -> (T, Option<Traffic>) {
        let at_start = async {
            if from > Instant::now() {
                sleep_until(from).await;
            }
            self.read()
        };
        let (before, output) = tokio::join!(biased; at_start, workload);
        let traffic = before.zip(self.read()).map(|(before, after)| Traffic {
            messages: after.messages - before.messages,
            bytes: after.bytes.zip(before.bytes).map(|(after, before)| after - before),
        });
        (output, traffic)
    }

    fn read(&self) -> Option<Traffic> {
        Some(Traffic {
            messages: self.nodes.as_ref()?.messages(),
            bytes: self.network.as_ref().map(|table| table.stats().iter().map(|link| link.stats.bytes).sum()),
        })
    }
}
