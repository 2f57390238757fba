//! Tests of sessions, watches and read-modify-write updates on several nodes.

use std::assert_matches;
use std::collections::BTreeSet;

use bytes::Bytes;
use chinwag_client::admin::{BucketSettings, RingChange};
use chinwag_client::{
    Consistency, ErrorCode, ErrorResponse, Guarantees, KeySelector, MergeError, RequestError, UpdateError,
};
use chinwag_node::BucketKind;
use chinwag_node::membership::{Partitions, ReplicationFactor};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::{RestartableCluster, TIMEOUT, poll_until};

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn put_that_would_overflow_the_token_fails_without_writing() {
    let mut cluster = RestartableCluster::start(&["a", "b"], |config| {
        config.parameters.initial_n = ReplicationFactor::new(2).unwrap();
        config.parameters.partitions = Partitions::new(4096).unwrap();
    })
    .await;
    cluster.nodes.stop("b").await.unwrap();
    let client = cluster.client("a");
    let mut session = client.session(Guarantees::READ_YOUR_WRITES | Guarantees::MONOTONIC_WRITES);
    let mut key = 0;
    let error = loop {
        match session.put(key.to_string(), "value").consistency(Consistency::One).await {
            Ok(_) => key += 1,
            Err(error) => break error,
        }
        assert!(session.token().size() <= 16 << 10 && key < 4096);
    };
    assert_eq!(error.code(), ErrorCode::TokenTooLarge, "{error}");
    assert_eq!(client.get(key.to_string()).local(true).await.unwrap().siblings, []);
    cluster.restart(&["b"]).await;
    poll_until("the token has shrunk", async || {
        session.put("again", "value").consistency(Consistency::One).await.is_ok()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn watch_drops_keys_lost_with_a_removed_node() {
    let mut cluster = RestartableCluster::start(&["a", "b", "c"], |config| {
        config.parameters.initial_n = ReplicationFactor::new(1).unwrap()
    })
    .await;
    let client = cluster.client("a").with_timeout(TIMEOUT);
    client.put_many((0..30).map(|index| (index.to_string(), "v", None))).await.unwrap();
    let mut watch = client.watch(KeySelector::Prefix(Bytes::new()));
    let mut keys = BTreeSet::new();
    let mut resets = 0;
    let mut follow_until = async |expected_resets, expected_keys| {
        while (resets, keys.len()) != (expected_resets, expected_keys) {
            let changes = timeout(TIMEOUT, watch.next()).await.unwrap().unwrap();
            if changes.is_reset {
                resets += 1;
                keys.clear();
            }
            keys.extend(changes.entries.into_iter().map(|entry| entry.key));
        }
    };
    follow_until(1, 30).await;
    let lost = cluster.dump("c").await.len();
    cluster.nodes.stop("c").await.unwrap();
    client
        .admin()
        .change_ring(RingChange { remove: vec!["c".into()], data_is_lost: true, ..RingChange::default() })
        .await
        .unwrap();
    follow_until(2, 30 - lost).await;
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn a_hundred_writers_lose_no_increment() {
    let cluster = RestartableCluster::start(&["a", "b", "c"], |_| {}).await;
    for (name, kind, siblings_max) in [
        ("few", BucketKind::Siblings, Some(10)),
        ("register", BucketKind::Register, None),
        ("lww", BucketKind::Lww, None),
    ] {
        let settings =
            BucketSettings { name: name.into(), kind: Some(kind), siblings_max, ..BucketSettings::default() };
        cluster.client("a").admin().create_bucket(settings).await.unwrap();
    }
    cluster.wait_until_stable().await;
    let clients = ["a", "b", "c"].map(|name| cluster.client(name).with_timeout(TIMEOUT));
    for (bucket, each) in [("default", 3), ("few", 1), ("register", 1)] {
        let writers = (0..100).map(|index| (index, clients[index % 3].bucket(bucket))).map(
            |(index, client)| async move {
                for round in 0..each {
                    client.update("visits", adding(index * each + round)).await.unwrap();
                }
            },
        );
        JoinSet::from_iter(writers).join_all().await;
        let merged =
            clients[0].bucket(bucket).session(Guarantees::CAUSAL).update("visits", adding(0)).await.unwrap();
        assert_eq!(merged.len() / 2, 100 * each, "{bucket}");
    }
    let rejected = clients[0].bucket("lww").update("visits", adding(0)).await;
    assert_matches!(
        rejected,
        Err(UpdateError::NotApplied(RequestError::Response(ErrorResponse {
            code: ErrorCode::WrongKind,
            ..
        })))
    );
}

/// Returns a merge function that adds `element` to a set of two-byte numbers.
fn adding(element: usize) -> impl Fn(&[Bytes]) -> Result<Bytes, MergeError> {
    let element = u16::try_from(element).unwrap().to_be_bytes();
    move |siblings| {
        let set: BTreeSet<&[u8]> =
            siblings.iter().flat_map(|it| it.chunks(2)).chain([&element[..]]).collect();
        Ok(Vec::from_iter(set).concat().into())
    }
}
