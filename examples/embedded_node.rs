//! A node inside another program, which reads and writes through it without a network round trip.
//!
//! ```sh
//! cargo run --example embedded_node
//! ```
#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::sync::Arc;

use anyhow::Result;
use chinwag_client::{Client, ClusterSecret};
use chinwag_node::membership::ReplicationFactor;
use chinwag_node::runtime::NodeRuntime;
use chinwag_node::storage::{DiskEngine, DiskOptions};
use chinwag_node::{Config, Node};

fn main() -> Result<()> {
    let mut config = Config::new("embedded".parse()?, "127.0.0.1:0".parse()?);
    config.parameters.initial_n = ReplicationFactor::new(1)?;

    // A real program keeps its secret and its data directory between starts.
    let secret = ClusterSecret::from_bytes(random_bytes()?);
    let directory = tempfile::tempdir()?;
    let engine = Arc::new(DiskEngine::open(directory.path(), DiskOptions::default())?);

    let runtime = NodeRuntime::new()?;
    let environment = runtime.environment(engine.clone(), random_bytes()?);
    let node = runtime.block_on(Node::start(config, &secret, environment))?;
    runtime.run(engine.appender(), async move {
        // A real program creates its cluster only at its installation.
        node.init_cluster().await?;
        let client = Client::in_process(node.in_process());
        client.put("greeting", "hello").await?;
        for sibling in client.get("greeting").await?.siblings {
            println!("greeting = {}", String::from_utf8_lossy(&sibling.value));
        }
        Ok(node.shutdown().await?)
    })?
}

fn random_bytes() -> Result<[u8; 32]> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}
