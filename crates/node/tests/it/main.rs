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
use std::time::Duration;

use chinwag_client::Consistency;
use chinwag_node::Node;
use chinwag_node::storage::MemoryEngine;
use support::{
    ManualClock, client, cluster_client, quiet_config, start, start_with_clock, until, until_converged,
};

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

#[tokio::test]
async fn certificate_is_renewed_after_a_month() {
    let clock = ManualClock::off_by(0);
    let node =
        start_with_clock(quiet_config("a", 1, &[]), Arc::new(MemoryEngine::new()), clock.clone()).await;
    let expires = async || {
        let metrics = client(&node).metrics().await.unwrap();
        metrics.iter().find(|it| it.name == "chinwag_certificate_expiry_timestamp_seconds").unwrap().samples
            [0]
        .value
    };
    let before = expires().await;
    // The wall clocks of this test do not follow tokio's clock.
    clock.advance(Duration::from_secs(60));
    tokio::time::pause();
    tokio::time::advance(Duration::from_hours(31 * 24)).await;
    tokio::time::resume();
    assert!(expires().await >= before + 60);
    node.shutdown().await.unwrap();
}
