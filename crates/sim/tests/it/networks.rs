//! Tests of slow links, broken links, and clusters that share a secret.

mod broken_links;
mod other_clusters;
mod queues;
mod slow_links;

use chinwag_fuzz_net::NodeSelector;
use chinwag_node::Config;
use chinwag_node::membership::Partitions;

use crate::support::RestartableCluster;

async fn start(configure: impl Fn(&mut Config)) -> RestartableCluster {
    let configure = |config: &mut Config| {
        config.parameters.partitions = Partitions::new(4).unwrap();
        configure(config);
    };
    RestartableCluster::start(&["a", "b", "c"], configure).await
}

/// Selects the nodes whose names are the letters of `names`.
fn nodes(names: &str) -> NodeSelector {
    NodeSelector::nodes(names.chars().map(String::from))
}
