//! Counts the allocations per quorum get and put in a cluster of three nodes on disk, including QUIC's.
//! Values have 100 bytes, and 64 requests are in flight. The nodes share the measured thread, and the clients
//! run on another.
#![allow(
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a benchmark prints, and stops at what goes wrong"
)]

#[expect(dead_code, reason = "the tests use the rest")]
#[path = "../tests/it/support.rs"]
mod support;

use std::sync::Arc;

use chinwag_node::Node;
use chinwag_node::storage::{DiskEngine, DiskOptions};
use futures_util::future::join_all;
use support::{client, quiet_config, start, until_converged};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

const SESSIONS: usize = 64;
const OPERATIONS_EACH: usize = 1000;

fn main() {
    let node_runtime = runtime();
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        let engine = DiskEngine::open(directory.path().join(name), DiskOptions::default()).unwrap();
        nodes.push(
            node_runtime.block_on(start(quiet_config(name, 3, &Vec::from_iter(&nodes)), Arc::new(engine))),
        );
    }
    node_runtime.block_on(until_converged(&Vec::from_iter(&nodes)));
    for (request, goal) in [("put", 40), ("get", 20)] {
        let (done, is_done) = oneshot::channel();
        let counted = std::thread::scope(|scope| {
            scope.spawn(|| {
                runtime().block_on(run_clients(&nodes, request));
                done.send(())
            });
            allocation_counter::measure(|| node_runtime.block_on(is_done).unwrap())
        });
        let each = counted.count_total as f64 / (SESSIONS * OPERATIONS_EACH) as f64;
        println!("{request}: {each:.1} allocations (goal: at most {goal})");
    }
    node_runtime.block_on(join_all(nodes.into_iter().map(Node::crash)));
}

async fn run_clients(nodes: &[Node], request: &str) {
    let clients: Vec<_> = nodes.iter().map(client).collect();
    let session = async |number: usize| {
        let client = &clients[number % clients.len()];
        let key = format!("key{number:012}");
        let mut context = client.get(key.clone()).await.unwrap().context;
        for _ in 0..OPERATIONS_EACH {
            context = match request {
                "put" => client.put(key.clone(), &[0; 100][..]).context(context).await.unwrap().context,
                _ => client.get(key.clone()).await.unwrap().context,
            };
        }
    };
    join_all((0..SESSIONS).map(session)).await;
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}
