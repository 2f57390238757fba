//! Regions: the sites that the nodes and clients of a run are placed in.

use serde::{Deserialize, Serialize};

/// A site with nodes and clients, such as a data center. Clients use only the nodes of their own region, so
/// an operation belongs to the region of its node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Region {
    /// The region's name, which is also the zone of its nodes.
    pub name: String,
    /// The names of the region's nodes.
    pub nodes: Vec<String>,
    /// The region's share of the clients, relative to the shares of the other regions. 0 means no clients.
    pub client_share: f64,
    /// The round-trip time from a node of this region to a node of each region, including this one, in
    /// milliseconds and in the order of the regions.
    pub rtt_ms: Vec<f64>,
}

impl Region {
    /// Returns true if the node with this name is in the region.
    #[must_use]
    pub fn contains(&self, node: &str) -> bool {
        self.nodes.iter().any(|name| name == node)
    }
}
