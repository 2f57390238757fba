#!/usr/bin/env bash
# chitchat 0.13.0 (Rust): setting a key to the same value again does not renew its time to live
#
# Guess:   Each set_with_ttl("leader", "me") begins the time to live anew, as in Redis, etcd or DNS.
# Instead: A value that has not changed is no change, and the old time goes on. The key goes while its owner is renewing
#          it, and the first call after that brings it back.
# Matters: A member that holds a role and says so every second loses it now and then. Set a value that differs each
#          time.
. "$(dirname "$0")/lib/run.sh"

rust 'chitchat = "=0.13.0"' \
  'tokio = { version = "1", features = ["macros", "rt", "test-util", "time"] }' >seen <<'RUST'
use chitchat::transport::ChannelTransport;
use chitchat::{ChitchatConfig, ChitchatId, FailureDetectorConfig, ProtocolVersion, spawn_chitchat};
use std::time::Duration;

// Time is tokio's and only advances when all tasks wait.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() {
    let address = "127.0.0.1:7000".parse().unwrap();
    let config = ChitchatConfig {
        chitchat_id: ChitchatId::new("me", 0, address),
        cluster_id: "cluster".into(),
        gossip_interval: Duration::from_millis(100),
        listen_addr: address,
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig::default(),
        marked_for_deletion_grace_period: Duration::from_secs(10),
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version: ProtocolVersion::V0,
    };
    let member = spawn_chitchat(config, Vec::new(), &ChannelTransport::default()).await.unwrap();
    let mut gone = [("the same", 0), ("another", 0)];
    for second in 0..15 {
        let chitchat = member.chitchat();
        let mut chitchat = chitchat.lock().await;
        let state = chitchat.self_node_state();
        for (key, times) in &mut gone {
            *times += usize::from(second > 0 && !state.contains_key(key));
        }
        state.set_with_ttl("the same", "me");
        state.set_with_ttl("another", format!("me {second}"));
        drop(chitchat);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    for (value, times) in gone {
        println!("set every second for 15 s, to live for 10 s, with {value} value: gone {times} times");
    }
}
RUST
expect_lines seen <<'END'
set every second for 15 s, to live for 10 s, with the same value: gone 1 times
set every second for 15 s, to live for 10 s, with another value: gone 0 times
END
