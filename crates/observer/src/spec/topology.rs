//! The `[topology]` table: the nodes of an experiment's cluster.

use chinwag_fuzz_net::Scenario;
use chinwag_node::membership::{Preset, ReplicationFactor};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::RegionSpec;
use super::values::some_integer;
use crate::experiment::ClusterShape;

/// The nodes of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TopologySpec {
    /// Number of nodes, from 1 to 1000, named node0, node1 and so on, on an MD5 ring.
    ///
    /// By default, the cluster is the four-node preset, whose nodes are replica0 to replica3. If the
    /// replication factor N is above 4, the default is N nodes instead. If the workload needs keys that the preset
    /// does not have, as a trace does, the default is four ordinary nodes.
    ///
    /// If the experiment's faults refer to replica0, replica1 and so on, the nodes get those names even when you
    /// set their number.
    #[serde(deserialize_with = "some_integer::<_, _, 1, 1000>")]
    #[schemars(range(min = 1, max = 1000))]
    pub nodes: Option<u16>,
    /// A list of regions, as an alternative to `nodes`. Default: none.
    ///
    /// Nodes are numbered in the order of the regions. For example, with two regions of three nodes each, the
    /// first region has node0 to node2 and the second has node3 to node5. Each region is the zone of its
    /// nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionSpec>,
    /// Round-trip times between the regions in milliseconds, above 0 and at most 1000.
    ///
    /// The matrix is symmetric, and has one row for each region. The values on the diagonal are the
    /// round-trip times within each region.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rtt_ms: Vec<Vec<f64>>,
}

impl TopologySpec {
    /// Returns the cluster on which `scenario` runs with the replication factor `n`. The preset does not
    /// accept the arbitrary keys of a trace or of inserts.
    pub(super) fn shape(
        &self,
        n: ReplicationFactor,
        scenario: &Scenario,
        has_custom_keys: bool,
    ) -> ClusterShape {
        let in_regions = self.regions.iter().map(|region| region.nodes).reduce(u16::saturating_add);
        let nodes = match in_regions.or(self.nodes) {
            Some(nodes) => nodes,
            None if usize::from(n.get()) > Preset::FourNode.members().len() => n.get().into(),
            None if has_custom_keys => 4,
            None => return ClusterShape::Preset(Preset::FourNode, n),
        };
        let fits =
            |prefix| scenario.check_nodes((0..nodes).map(|number| format!("{prefix}{number}"))).is_ok();
        let name_prefix = if !fits("node") && fits("replica") { "replica" } else { "node" };
        ClusterShape::Custom { nodes, name_prefix, n }
    }
}
