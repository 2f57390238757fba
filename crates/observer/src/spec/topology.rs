//! The `[topology]` table: the nodes of an experiment's cluster.

use chinwag_fuzz_net::Scenario;
use chinwag_node::membership::{Preset, ReplicationFactor};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::values::some_integer;
use crate::lab::ClusterShape;

/// The nodes of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TopologySpec {
    /// Number of nodes, from 1 to 200, named node0, node1 and so on, on an MD5 ring.
    ///
    /// Default: the four-node preset (replica0 to replica3), or N nodes if N is above 4. If the faults name
    /// replica0, replica1 and so on, the nodes have those names.
    #[serde(deserialize_with = "some_integer::<_, _, 1, 200>")]
    #[schemars(range(min = 1, max = 200))]
    pub nodes: Option<u16>,
}

impl TopologySpec {
    /// Returns the cluster on which `scenario` runs with the replication factor `n`.
    pub(super) fn shape(&self, n: ReplicationFactor, scenario: &Scenario) -> ClusterShape {
        let nodes = match self.nodes {
            Some(nodes) => nodes,
            None if usize::from(n.get()) > Preset::FourNode.members().len() => n.get().into(),
            None => return ClusterShape::Preset(Preset::FourNode, n),
        };
        let fits =
            |prefix| scenario.check_nodes((0..nodes).map(|number| format!("{prefix}{number}"))).is_ok();
        let name_prefix = if !fits("node") && fits("replica") { "replica" } else { "node" };
        ClusterShape::Custom { nodes, name_prefix, n }
    }
}
