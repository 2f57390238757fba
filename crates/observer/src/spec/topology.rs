//! The `[topology]` table: the nodes of an experiment's cluster.

use chinwag_fuzz_net::Scenario;
use chinwag_node::membership::{Preset, ReplicationFactor};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::RegionSpec;
use super::values::some_integer;
use crate::experiment::ClusterShape;

/// The number of nodes, unless the experiment sets it or the replication factor is higher.
pub(super) const DEFAULT_NODES: u16 = 4;

/// The nodes of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TopologySpec {
    /// Number of nodes, from 1 to 1000, named node0, node1 and so on, on an MD5 ring. Default: 4, or the
    /// replication factor N if that is higher.
    ///
    /// If the experiment's faults refer to replica0, replica1 and so on, the nodes get those names instead.
    #[serde(deserialize_with = "some_integer::<_, _, 1, 1000>")]
    #[schemars(range(min = 1, max = 1000))]
    pub nodes: Option<u16>,
    /// A predefined ring, as an alternative to `nodes`; the only preset is four-node. Default: none.
    ///
    /// The four-node preset is a small ring for teaching. Its nodes are replica0 to replica3, and its keys
    /// are the integers 0 to 255, which are placed on the ring in numerical order.
    #[schemars(with = "Option<String>")]
    pub preset: Option<Preset>,
    /// A list of regions, as an alternative to `nodes`. Default: none.
    ///
    /// Nodes are numbered in the order of the regions. For example, with two regions of three nodes each, the
    /// first region has node0 to node2 and the second has node3 to node5. Each region is the zone of its
    /// nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionSpec>,
    /// Round-trip times between the regions in milliseconds, from 0 to 1000.
    ///
    /// The matrix has one row for each region. The values on the diagonal are the round-trip times within
    /// each region. If the two entries for a pair of regions differ, their mean applies.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rtt_ms: Vec<Vec<f64>>,
}

impl TopologySpec {
    /// Returns the cluster on which `scenario` runs with the replication factor `n`.
    pub(super) fn shape(&self, n: ReplicationFactor, scenario: &Scenario) -> ClusterShape {
        let in_regions = self.regions.iter().map(|region| region.nodes).reduce(u16::saturating_add);
        let nodes = match (in_regions.or(self.nodes), self.preset) {
            (Some(nodes), _) => nodes,
            (None, Some(preset)) => return ClusterShape::Preset(preset, n),
            (None, None) => DEFAULT_NODES.max(n.get().into()),
        };
        // If neither prefix fits, the later error is the one that points to the misspelled name.
        let fits_until_line = |prefix| {
            let names = (0..nodes).map(|number| format!("{prefix}{number}"));
            scenario.check_nodes(names).err().map_or(usize::MAX, |error| error.line)
        };
        let name_prefix =
            if fits_until_line("replica") > fits_until_line("node") { "replica" } else { "node" };
        ClusterShape::Custom { nodes, name_prefix, n }
    }
}
