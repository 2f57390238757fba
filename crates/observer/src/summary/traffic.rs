//! The traffic between nodes, as totals and per client request.

use chinwag_history::text::decimal;
use serde::{Deserialize, Serialize};

/// The traffic between the nodes while the measured requests were sent. It includes background work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// The number of requests that nodes sent to each other, plus one response for each request that arrived.
    /// Gossip datagrams and the streams of anti-entropy exchanges are not counted.
    pub messages: u64,
    /// The bytes of UDP payload of all packets between nodes, including QUIC's overhead. Only a simulation
    /// counts them.
    pub bytes: Option<u64>,
}

/// The mean [`Traffic`] per client request. A figure is `None` if it is unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct TrafficPerRequest {
    /// The messages per request.
    pub messages: Option<f64>,
    /// The bytes per request.
    pub bytes: Option<f64>,
}

impl TrafficPerRequest {
    /// Pools `runs`, each of which has its traffic and its number of client requests.
    #[must_use]
    pub fn of(runs: impl IntoIterator<Item = (Option<Traffic>, u64)> + Clone) -> Self {
        let requests: f64 = runs.clone().into_iter().map(|(_, requests)| requests as f64).sum();
        let mean = |count: fn(Traffic) -> Option<u64>| {
            let counts = runs.clone().into_iter().map(|(traffic, _)| Some(count(traffic?)? as f64));
            counts.sum::<Option<f64>>().filter(|_| requests > 0.0).map(|total| total / requests)
        };
        Self { messages: mean(|traffic| Some(traffic.messages)), bytes: mean(|traffic| traffic.bytes) }
    }

    /// Formats the messages and the bytes for a table.
    pub(crate) fn cells(self) -> [String; 2] {
        [decimal(self.messages, 2), decimal(self.bytes, 0)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_weighted_by_their_requests_and_unknown_figures_stay_unknown() {
        let run = |messages, bytes, requests| (Some(Traffic { messages, bytes }), requests);
        let cells = |runs: &[_]| TrafficPerRequest::of(runs.iter().copied()).cells();
        assert_eq!(cells(&[run(4, Some(100), 1), run(6, Some(300), 3)]), ["2.50", "100"]);
        assert_eq!(cells(&[run(4, Some(100), 1), run(6, None, 3)]), ["2.50", "-"]);
        assert_eq!(cells(&[run(4, Some(100), 1), (None, 3)]), ["-", "-"]);
        assert_eq!(cells(&[run(4, Some(100), 0)]), ["-", "-"]);
    }
}
