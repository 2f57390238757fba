//! Tests of typed buckets and per-key expiry on complete nodes.

use std::assert_matches;
use std::time::Duration;

use chinwag_client::Consistency::{All, One, Quorum};
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::typed::{Expiry, NAMES_MAX, TypedOp, TypedReply, TypedValue};
use chinwag_client::{Client, ErrorCode, ErrorResponse, Guarantees, KeySelector, RequestError};
use chinwag_safety::SafetyRule;
use tokio::time::sleep;

use super::assert_rules_needed;
use super::test_cluster::{ALL, ScriptedCluster};

const TTL: Duration = Duration::from_secs(5);

impl ScriptedCluster {
    async fn with_typed_bucket(hinted_handoff: bool) -> Self {
        let cluster = Self::new(hinted_handoff).await;
        cluster.create_bucket(BucketKind::Typed, None).await;
        cluster
    }

    fn typed(&self, coordinator: char) -> Client {
        self.client(coordinator).bucket("bucket")
    }

    /// The number of elements in the only key that `node` stores.
    fn stored_elements(&self, node: char) -> usize {
        self.node(node).store().scan(None, 1).unwrap().states[0].1.siblings().len()
    }

    async fn local_value(&self, node: char, key: &'static str) -> Option<TypedValue> {
        self.typed(node).get(key).local(true).await.unwrap().into_value()
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn changes_on_both_sides_of_a_network_partition_merge() {
    for hinted_handoff in [true, false] {
        let cluster = ScriptedCluster::with_typed_bucket(hinted_handoff).await;
        let everywhere = cluster.typed('1').consistency(All);
        everywhere.set_fields("cart", [("tea", "1"), ("milk", "1")]).await.unwrap();
        everywhere.add_members("tags", ["red", "old"]).await.unwrap();

        cluster.partition_only("ad", "bcef12345").await;
        let level = if hinted_handoff { Quorum } else { One };
        let [left, right] = ['d', 'b'].map(|node| cluster.typed(node).strict(false).consistency(level));
        assert_eq!(left.increment_field("cart", "tea", 1).await.unwrap(), 2);
        assert_eq!(right.increment_field("cart", "tea", 1).await.unwrap(), 2);
        left.remove_fields("cart", ["milk"]).await.unwrap();
        right.increment_field("cart", "milk", 1).await.unwrap();
        left.add_members("tags", ["red"]).await.unwrap();
        right.remove_members("tags", ["red", "old"]).await.unwrap();

        cluster.partition_only("", "").await;
        if !hinted_handoff {
            cluster.client('b').admin().repair().await.unwrap();
            cluster.client('c').admin().repair().await.unwrap();
        }
        cluster.leave("c").await;
        for node in ['a', 'b', 'd'] {
            let cart = TypedValue::Hash([("tea".into(), "3".into())].into());
            assert_eq!(cluster.local_value(node, "cart").await, Some(cart), "{node}");
            assert_eq!(cluster.local_value(node, "tags").await, Some(TypedValue::Set(["red".into()].into())));
        }
    }
}

#[cfg(feature = "long")]
#[test]
fn a_typed_write_at_quorum_observes_every_acknowledged_write() {
    assert_rules_needed(&[SafetyRule::ReadBeforeTypedWrite], async |cluster| {
        cluster.create_bucket(BucketKind::Typed, None).await;
        cluster.partition_only("c", ALL).await;
        cluster.typed('a').add_members("tags", ["red"]).await.unwrap();
        cluster.partition_only("a", ALL).await;
        cluster.typed('c').remove_members("tags", ["red"]).await.unwrap();
        cluster.typed('b').get("tags").await.unwrap().exists()
    });
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn increments_count_once_at_every_level_and_through_every_node() {
    let cluster = ScriptedCluster::with_typed_bucket(false).await;
    let mut expected = 0;
    for level in ["one", "2", "quorum", "all", "local_one", "local_quorum", "each_quorum"] {
        let [a, b, f] = ['a', 'b', 'f'].map(|node| cluster.typed(node).consistency(level.parse().unwrap()));
        tokio::try_join!(a.increment("n", 1), a.increment("n", 1), b.increment("n", 1), f.increment("n", 1))
            .unwrap();
        expected += 4;
        assert_eq!(a.consistency(All).increment("n", 0).await.unwrap(), expected, "{level}");
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn an_increment_with_an_unknown_outcome_is_not_repeated() {
    let cluster = ScriptedCluster::with_typed_bucket(false).await;
    let forwarder = cluster.typed('f').with_timeout(Duration::from_secs(60));
    forwarder.increment("other", 1).await.unwrap();
    let isolate_coordinator = async {
        loop {
            if let Some(node) = "abc".chars().find(|&node| cluster.node(node).store().len() == 2) {
                return cluster.partition(&node.to_string(), ALL);
            }
            sleep(Duration::from_millis(1)).await;
        }
    };
    let (outcome, ()) = tokio::join!(forwarder.increment("n", 1), isolate_coordinator);
    assert_matches!(&outcome, Err(error) if error.code() == ErrorCode::Unknown);
    cluster.partition_only("", "").await;

    cluster.partition("a", "bc");
    let failed_read = cluster.typed('a').increment("n", 10).await;
    assert_matches!(
        failed_read,
        Err(RequestError::Response(ErrorResponse { code: ErrorCode::Unavailable, .. }))
    );
    cluster.partition_only("", "").await;
    assert_eq!(forwarder.consistency(All).increment("n", 0).await.unwrap(), 1);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn a_typed_write_in_a_session_observes_the_sessions_earlier_writes() {
    let cluster = ScriptedCluster::with_typed_bucket(false).await;
    for (key, guarantees) in [("1", Guarantees::READ_YOUR_WRITES), ("2", Guarantees::MONOTONIC_WRITES)] {
        cluster.partition_only("a", ALL).await;
        let mut session = cluster.typed('a').consistency(One).session(guarantees);
        session.apply(key, [TypedOp::AddMembers(vec!["red".into()])]).await.unwrap();
        let mut session = cluster.typed('b').consistency(One).resume(session.token());
        let remove = || [TypedOp::RemoveMembers(vec!["red".into()])];
        let outcome = session.apply(key, remove()).await;
        assert_matches!(&outcome, Err(error) if error.code() == ErrorCode::DependencyNotMet);
        cluster.partition_only("", "").await;
        assert_eq!(session.apply(key, remove()).await.unwrap().replies, [Ok(TypedReply::Integer(1))]);
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn the_dependencies_of_an_increment_outlast_later_increments() {
    let cluster = ScriptedCluster::with_typed_bucket(false).await;
    let photos = BucketSettings { name: "photos".to_owned(), n: Some(2), ..BucketSettings::default() };
    cluster.client('1').admin().create_bucket(photos).await.unwrap();
    cluster.partition_only("", "").await;
    cluster.partition_only("a", ALL).await;
    let mut writer = cluster.client('a').bucket("photos").consistency(One).session(Guarantees::CAUSAL);
    writer.put("photo", "sunset").await.unwrap();
    let counters = cluster.typed('b').consistency(One);
    counters
        .resume(writer.token())
        .apply("count", [TypedOp::Increment { field: None, by: 1 }])
        .await
        .unwrap();
    counters.increment("count", 1).await.unwrap();

    let mut reader = counters.session(Guarantees::CAUSAL);
    reader.get("count").await.unwrap();
    let photo = counters.bucket("photos").resume(reader.token()).get("photo").await;
    assert_matches!(&photo, Err(error) if error.code() == ErrorCode::DependencyNotMet);
}

#[tokio::test(start_paused = true)]
async fn a_key_with_its_own_ttl_expires_in_gets_listings_and_watches() {
    let cluster = ScriptedCluster::new(false).await;
    for kind in [BucketKind::Siblings, BucketKind::Lww, BucketKind::Typed] {
        let settings =
            BucketSettings { name: kind.to_string(), kind: Some(kind), ..BucketSettings::default() };
        cluster.client('1').admin().create_bucket(settings).await.unwrap();
        cluster.partition_only("", "").await;
        let client = cluster.client('f').bucket(kind.name());
        client.put("lasting", "value").await.unwrap();
        client.put("string", "value").ttl(TTL).await.unwrap();
        let mut expiring = vec!["string"];
        if kind == BucketKind::Siblings {
            client.update_with_ttl("updated", TTL, |_| Ok("value".into())).await.unwrap();
            expiring.push("updated");
        }
        if kind.is_typed() {
            client.add_members("tags", ["red"]).await.unwrap();
            assert!(client.expire("tags", Expiry::After(TTL)).await.unwrap());
            expiring.push("tags");
        }
        assert_eq!(client.get("lasting").await.unwrap().ttl, None);
        assert_eq!(client.list("").await.unwrap().keys[1..], expiring);
        for &key in &expiring {
            let ttl = client.get(key).await.unwrap().ttl.unwrap();
            assert!((TTL / 2..TTL).contains(&ttl.remaining), "{kind}: {ttl:?}");
        }

        let mut watch = client.watch(KeySelector::Prefix("".into()));
        assert_eq!(watch.next().await.unwrap().entries.len(), 1 + expiring.len());
        while !expiring.is_empty() {
            let entries = watch.poll(2 * TTL).await.unwrap().entries;
            assert!(!entries.is_empty(), "{kind}: the watch did not report {expiring:?}");
            expiring.retain(|key| entries.iter().all(|entry| entry.key != key || entry.exists()));
        }
        assert_eq!(client.list("").await.unwrap().keys, ["lasting"]);
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn operations_require_a_typed_bucket_and_conditions_require_its_setting() {
    let cluster = ScriptedCluster::with_typed_bucket(false).await;
    let client = cluster.typed('a');
    assert_eq!(cluster.client('a').increment("n", 1).await.unwrap_err().code(), ErrorCode::WrongKind);
    assert_matches!(client.apply("n", []).await, Err(error) if error.code() == ErrorCode::Invalid);
    assert_eq!(client.apply("n", [TypedOp::GetDelete]).await.unwrap_err().code(), ErrorCode::WrongKind);
    assert_eq!(
        client.add_members("n", vec![""; NAMES_MAX + 1]).await.unwrap_err().code(),
        ErrorCode::Invalid
    );
    let loose = BucketSettings {
        name: "bucket".to_owned(),
        db: Some(3),
        loose_conditions: Some(true),
        ..Default::default()
    };
    let bucket = client.admin().set_bucket(loose).await.unwrap().remove(0);
    assert_eq!((bucket.kind, bucket.db, bucket.siblings_max), (Some(BucketKind::Typed), Some(3), Some(1024)));
    assert_eq!(
        client.apply("n", [TypedOp::GetDelete]).await.unwrap().replies,
        [Ok(TypedReply::Previous(None))]
    );
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn a_hash_of_counters_does_not_grow_with_clean_restarts() {
    const FIELDS: u8 = 20;
    let mut cluster = ScriptedCluster::with_typed_bucket(false).await;
    for round in 1..=4 {
        let increments =
            (0..FIELDS).map(|field| TypedOp::Increment { field: Some(vec![field].into()), by: 1 });
        let replies = cluster.typed('a').apply("hash", increments).await.unwrap().replies;
        assert_eq!(replies, vec![Ok(TypedReply::Integer(round)); FIELDS.into()]);
        cluster.partition_only("", "").await;
        assert_eq!(
            cluster.stored_elements('a'),
            2 * usize::from(FIELDS),
            "one entry and one subtotal for each field"
        );
        cluster.nodes.stop("a").await.unwrap();
        cluster.start("a").await;
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn a_key_that_is_recreated_during_outages_stays_bounded_and_keeps_a_missed_extension() {
    let cluster = ScriptedCluster::with_typed_bucket(false).await;
    let [a, b] = ['a', 'b'].map(|node| cluster.typed(node).consistency(One));
    let create = async |by, ttl| {
        let operations =
            [TypedOp::Increment { field: None, by }, TypedOp::Expire(Expiry::After(ttl), Vec::new())];
        a.apply("key", operations).await.unwrap();
        sleep(Duration::from_secs(1)).await;
    };
    let recreate = async |times| {
        for _ in 0..times {
            create(1, Duration::from_millis(500)).await;
        }
        cluster.stored_elements('a')
    };
    cluster.partition("c", ALL);
    assert_eq!(recreate(100).await, recreate(200).await);

    // The extended lifetime is neither among the oldest nor among the newest.
    create(100, TTL).await;
    cluster.partition("b", ALL);
    assert!(b.expire("key", Expiry::Never).await.unwrap());
    sleep(TTL).await;
    assert_eq!(recreate(100).await, recreate(200).await);

    cluster.partition_only("", "").await;
    assert_eq!(a.consistency(All).increment("key", 0).await.unwrap(), 100);
    cluster.partition_only("", "").await;
    assert_eq!(cluster.stored_elements('a'), 3, "an entry, its subtotal and its expiry");
}
