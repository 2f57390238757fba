//! Tests of the transport, with several nodes in one process on real loopback sockets. The tests of
//! replication run in virtual time, in `chinwag-sim`.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking, as tests do")]

mod acks;
mod certificates;
mod formats;
mod intruders;
#[cfg(target_os = "linux")]
mod jumbos;
mod support;
mod translated_addresses;

use std::sync::Arc;

use chinwag_client::Consistency;
use chinwag_node::Node;
use chinwag_node::storage::MemoryEngine;
use support::{cluster_client, quiet_config, start, until, until_converged};

#[test]
fn no_task_is_left_after_shutdown() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let a = start(quiet_config("a", 2, &[]), Arc::new(MemoryEngine::new())).await;
        let b = start(quiet_config("b", 2, &[&a]), Arc::new(MemoryEngine::new())).await;
        until_converged(&[&a, &b]).await;
        let client = cluster_client(&a);
        let written = client.put("key", "value").consistency(Consistency::All).await.unwrap();
        assert_eq!(written.replicas.len(), 2);
        client.admin().repair().await.unwrap();
        client.close().await;
        drop(client);
        Node::shutdown(a).await.unwrap();
        Node::shutdown(b).await.unwrap();
        // QUIC's own tasks exit when they are next polled.
        let metrics = tokio::runtime::Handle::current().metrics();
        until("no task is alive", || metrics.num_alive_tasks() == 0).await;
    });
}
