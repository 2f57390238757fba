//! The regions of the `[topology]` table, and their validation.

use chinwag_fuzz_net::{Scenario, ScenarioError};
use chinwag_history::history::Region;
use chinwag_node::membership::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use super::document::Document;
use super::values::{integer, number_in};
use super::{ExperimentSpec, SpecError, SpecProblem, TopologySpec};

/// The maximum number of nodes in all regions together.
const NODES_MAX: usize = 1000;
/// The longest round-trip time, in milliseconds. Requests time out after one second.
const RTT_MAX_MS: f64 = 1000.0;

/// A site with nodes and clients, such as a data center.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RegionSpec {
    /// Name of the region, and the zone of its nodes: letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// Number of nodes in the region, at least 1.
    #[serde(deserialize_with = "integer::<_, _, 1, 1000>")]
    #[schemars(range(min = 1, max = 1000))]
    pub nodes: u16,
    /// The region's share of the clients, relative to the other regions' shares; 0 for no clients. Default: 1.
    #[serde(default = "default_share", deserialize_with = "share")]
    #[schemars(range(min = 0, max = 1_000_000))]
    pub client_share: f64,
}

const fn default_share() -> f64 {
    1.0
}

fn share<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    number_in(deserializer, 0.0, 1e6)
}

/// The kinds of mistake in an experiment's regions.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum RegionProblem {
    /// This name is malformed, reserved or already in use.
    #[error("invalid region name {0:?}")]
    Name(String),
    /// The regions have this many nodes, which is too many.
    #[error("the regions have {0} nodes in total, but the limit is {NODES_MAX}")]
    TooManyNodes(usize),
    /// All client shares are 0.
    #[error("no region has clients")]
    NoClients,
    /// The matrix does not have a row and a column for each of this many regions.
    #[error("`rtt_ms` needs one row and one column for each of the {0} regions")]
    MatrixShape(usize),
    /// This round-trip time, in milliseconds, is out of range.
    #[error("a round-trip time must be from 0 to {RTT_MAX_MS} ms, not {0}")]
    RoundTrip(f64),
}

impl RegionProblem {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Name(_) => {
                "use a short name of letters, digits, `.`, `_` and `-` that is not \"all\" or the name of a \
                 node or another region"
            }
            Self::NoClients => "give at least one region a `client_share` above 0",
            Self::TooManyNodes(_) | Self::MatrixShape(_) | Self::RoundTrip(_) => return None,
        };
        Some(hint.to_owned())
    }
}

impl ExperimentSpec {
    /// Returns the regions, which take consecutive nodes of the cluster. Both entries for a pair of regions
    /// measure the same round trip, so the pair gets their mean.
    pub(super) fn regions(&self) -> Vec<Region> {
        let mut names = self.shape().names().into_iter().map(|name| name.to_string());
        let matrix = &self.topology.rtt_ms;
        let regions = self.topology.regions.iter().zip(matrix).enumerate();
        regions
            .map(|(from, (region, row))| Region {
                name: region.name.clone(),
                nodes: names.by_ref().take(region.nodes.into()).collect(),
                client_share: region.client_share,
                rtt_ms: row
                    .iter()
                    .zip(matrix)
                    .filter_map(|(rtt, other_row)| Some(rtt.midpoint(*other_row.get(from)?)))
                    .collect(),
            })
            .collect()
    }

    /// Returns the scenario with each region's name replaced by the names of its nodes.
    pub(super) fn scenario_on_nodes(&self) -> Result<Scenario, ScenarioError> {
        let regions = self.regions();
        self.scenario
            .expand_regions(&regions.iter().map(|it| (it.name.as_str(), it.nodes.as_slice())).collect())
    }
}

/// Checks the regions and the matrix of round-trip times.
pub(super) fn check_regions(document: &Document<'_>, spec: &ExperimentSpec) -> Result<(), SpecError> {
    let TopologySpec { nodes, preset, regions, rtt_ms } = &spec.topology;
    let error = |path: &str, problem| Err(document.error(&format!("topology.{path}"), problem));
    let invalid = |path: &str, problem| error(path, SpecProblem::Regions(problem));
    match (regions.is_empty(), rtt_ms.is_empty()) {
        (true, true) => return Ok(()),
        (true, false) => return error("rtt_ms", SpecProblem::Requires("`regions`")),
        (false, true) => {
            return error("regions", SpecProblem::Requires("`rtt_ms`, a matrix of round-trip times"));
        }
        (false, false) => {}
    }
    if let Some(key) = nodes.map(|_| "nodes").or_else(|| preset.map(|_| "preset")) {
        return error(key, SpecProblem::Exclusive(format!("topology.{key}"), "topology.regions".to_owned()));
    }
    let total = regions.iter().map(|region| usize::from(region.nodes)).sum();
    if total > NODES_MAX {
        return invalid("regions", RegionProblem::TooManyNodes(total));
    }
    if regions.iter().all(|region| region.client_share == 0.0) {
        return invalid("regions", RegionProblem::NoClients);
    }
    if rtt_ms.len() != regions.len() {
        return invalid("rtt_ms", RegionProblem::MatrixShape(regions.len()));
    }
    let mut taken = spec.shape().names();
    for (from, (region, row)) in regions.iter().zip(rtt_ms).enumerate() {
        match Name::new(&region.name) {
            Ok(name) if region.name != "all" && !taken.contains(&name) => taken.push(name),
            _ => return invalid(&format!("regions.{from}.name"), RegionProblem::Name(region.name.clone())),
        }
        let path = format!("rtt_ms.{from}");
        if row.len() != regions.len() {
            return invalid(&path, RegionProblem::MatrixShape(regions.len()));
        }
        if let Some(&rtt) = row.iter().find(|&rtt| !(0.0..=RTT_MAX_MS).contains(rtt)) {
            return invalid(&path, RegionProblem::RoundTrip(rtt));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use chinwag_fuzz_net::{NodeSelector, ScenarioAction};

    use super::*;
    use crate::spec::ExperimentFile;

    const VALID: &str = "step = [{ at = '1s', block = { from = 'b', to = ['a', 'node3'] } }]
        [topology]
        regions = [{ name = 'a', nodes = 1, client_share = 0 },
                   { name = 'b', nodes = 4 }]
        rtt_ms = [[1, 50],
                  [50, 0.5]]";

    fn resolve(text: &str) -> Result<ExperimentSpec, SpecError> {
        ExperimentFile::parse("x.toml", text)?.resolve(&[])
    }

    #[test]
    fn regions_take_consecutive_nodes_and_stand_for_them_in_steps() {
        let spec = resolve(VALID).unwrap();
        assert_eq!(resolve(&spec.to_toml()).unwrap().topology, spec.topology);
        let experiment = spec.experiment(1).unwrap();
        let from = NodeSelector::nodes(["node1", "node2", "node3", "node4"]);
        let to = NodeSelector::nodes(["node0", "node3"]);
        assert_eq!(experiment.scenario.steps()[0].action(), &ScenarioAction::Block { from, to });
    }

    #[test]
    fn measured_matrix_may_be_asymmetric_and_have_zeros_on_its_diagonal() {
        let text = VALID.replace("[1, 50]", "[0, 205.970]").replace("[50,", "[205.968,");
        let regions = resolve(&text).unwrap().regions();
        let rows = Vec::from_iter(regions.iter().map(|region| format!("{:.3?}", region.rtt_ms)));
        assert_eq!(rows, ["[0.000, 205.969]", "[205.969, 0.500]"]);
    }

    #[test]
    fn mistakes_are_reported_with_their_line() {
        let block = "block = { from = 'b', to = ['a', 'node3'] }";
        for (valid, invalid, line, message) in [
            ("from = 'b'", "from = 'c'", 1, "a, b, node0"),
            (block, "crash = 'b'", 1, "nodes are node1, node2"),
            (block, "partition = [['b'], ['node1']]", 1, "listed twice"),
            ("[topology]", "[topology]\nnodes = 5", 3, "cannot be combined"),
            ("name = 'b'", "name = 'a'", 4, "invalid region name"),
            ("name = 'b'", "name = 'node0'", 4, "invalid region name"),
            ("name = 'b'", "name = 'b c'", 4, "invalid region name"),
            ("nodes = 4", "nodes = 0", 4, "1 to 1000"),
            ("nodes = 4", "nodes = 1000", 3, "1001 nodes"),
            ("nodes = 4", "nodes = 4, client_share = 0", 3, "no region has clients"),
            ("[1, 50],", "", 5, "each of the 2 regions"),
            ("[50, 0.5]", "[50]", 6, "each of the 2 regions"),
            ("0.5", "nan", 6, "from 0 to 1000 ms"),
            ("[50,", "[-50,", 6, "from 0 to 1000 ms"),
        ] {
            let error = resolve(&VALID.replace(valid, invalid)).unwrap_err();
            assert_eq!(error.location, format!("x.toml, line {line}"), "{error}");
            let found = format!("{error}; {}", error.hint().unwrap_or_default());
            assert!(found.contains(message), "{found}");
        }
    }
}
