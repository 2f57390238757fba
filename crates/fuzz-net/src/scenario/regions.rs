//! Region names in scenario steps, which stand for all nodes of the region.

use std::collections::{BTreeMap, BTreeSet};

use super::{Scenario, ScenarioAction, ScenarioError, ScenarioProblem};
use crate::selector::NodeSelector;

impl Scenario {
    /// Returns a copy in which the `partition`, `block` and `links` steps list the nodes of each region that
    /// they name. `regions` maps the name of a region to the names of its nodes.
    ///
    /// # Errors
    ///
    /// Fails if a network partition names both a node and its region, or if a step that applies to a single
    /// node names a region.
    pub fn expand_regions(&self, regions: &BTreeMap<&str, &[String]>) -> Result<Self, ScenarioError> {
        let nodes_of =
            |name: &String| regions.get(name.as_str()).map_or_else(|| vec![name.clone()], |it| it.to_vec());
        let mut expanded = self.clone();
        for step in &mut expanded.steps {
            let problem = match &mut step.action {
                ScenarioAction::Links { from, to, .. } | ScenarioAction::Block { from, to } => {
                    for selector in [from, to] {
                        if let NodeSelector::Nodes(names) = selector {
                            *names = names.iter().flat_map(nodes_of).collect();
                        }
                    }
                    None
                }
                ScenarioAction::Partition(groups) => {
                    for group in groups.iter_mut() {
                        *group = group.iter().flat_map(nodes_of).collect();
                    }
                    let mut seen = BTreeSet::new();
                    let duplicate = groups.iter().flatten().find(|&node| !seen.insert(node));
                    duplicate.map(|node| ScenarioProblem::DuplicateNode { node: node.clone() })
                }
                action => action.nodes().into_iter().find_map(|name| {
                    let nodes = regions.get(name)?.to_vec();
                    Some(ScenarioProblem::RegionAsNode { region: name.to_owned(), nodes })
                }),
            };
            if let Some(problem) = problem {
                return Err(ScenarioError { line: step.line, problem });
            }
        }
        Ok(expanded)
    }
}
