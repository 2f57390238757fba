//! Tests of the reported sizes of buckets, against the lengths of the keys and values that were written.

use chinwag_client::admin::{BucketKind, BucketSettings, ReplicationChange};
use chinwag_client::{Client, Consistency};
use chinwag_node::membership::{Partitions, ReplicationFactor};

use crate::support::{RestartableCluster, metric, poll_until};

const KINDS: [BucketKind; 4] =
    [BucketKind::Lww, BucketKind::Register, BucketKind::Siblings, BucketKind::Typed];

/// Writes 40 keys of 6 bytes with values of 20 bytes, deletes 10 of them, and replaces 10 with values of 5 bytes.
async fn fill(client: &Client, kind: BucketKind) {
    let assign = async |number: usize, length| {
        let (key, value) = (format!("key/{number:02}"), vec![b'x'; length]);
        if kind.has_registers() {
            client.write(key, value).await.unwrap();
        } else if kind.has_siblings() {
            client.put(key.clone(), value).context(client.get(key).await.unwrap().context).await.unwrap();
        } else {
            client.put(key, value).await.unwrap();
        }
    };
    for (number, length) in (0..40).map(|number| (number, 20)).chain((10..20).map(|number| (number, 5))) {
        assign(number, length).await;
    }
    assert_eq!(client.delete_prefix("key/0", |_| ()).await.unwrap().deleted, 10);
}

async fn wait_until_exact(client: &Client) {
    let expected = [(0, 0), (30, 630), (30, 630), (30, 630), (30, 630)];
    poll_until("the sizes are exact", async || {
        let sizes = client.admin().sizes().await.unwrap();
        let is_final = sizes.missing_nodes.is_empty() && !sizes.nodes.iter().any(|node| node.is_recounting);
        is_final && sizes.buckets.iter().map(|bucket| (bucket.keys, bucket.bytes)).eq(expected)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn sizes_follow_writes_restarts_crashes_and_moves() {
    let mut cluster = RestartableCluster::start(&["a", "b", "c"], |config| {
        config.parameters.partitions = Partitions::new(4).unwrap()
    })
    .await;
    let client = cluster.client("a");
    for kind in KINDS {
        let n = (kind == BucketKind::Lww).then_some(2);
        client
            .admin()
            .create_bucket(BucketSettings {
                name: kind.name().into(),
                kind: Some(kind),
                n,
                ..Default::default()
            })
            .await
            .unwrap();
        cluster.wait_until_stable().await;
        fill(&client.bucket(kind.name()), kind).await;
    }
    wait_until_exact(&client).await;

    assert_eq!(metric(&client, "chinwag_storage_recounting").await, 0);
    // Three buckets have three replicas, and one has two.
    for (name, one_copy) in [("chinwag_storage_bucket_keys", 30), ("chinwag_storage_bucket_bytes", 630)] {
        let mut total = 0;
        for node in ["a", "b", "c"] {
            let metrics = cluster.client(node).metrics().await.unwrap();
            let samples =
                metrics.iter().filter(|metric| metric.name == name).flat_map(|metric| &metric.samples);
            total += samples.map(|sample| sample.value).sum::<u64>();
        }
        assert_eq!(total, 11 * one_copy, "{name}");
    }

    let before = ["b", "c"].map(|name| cluster.nodes.node(name).unwrap().store().sizes());
    cluster.nodes.kill("b").await.unwrap();
    let without_b = client.admin().sizes().await.unwrap();
    assert_eq!((&without_b.missing_nodes[..], without_b.buckets[3].keys), (&["b".to_owned()][..], 30));
    cluster.nodes.stop("c").await.unwrap();
    cluster.restart(&["c"]).await;
    assert_eq!(cluster.nodes.node("c").unwrap().store().sizes(), before[1]);
    cluster.restart(&["b"]).await;
    wait_until_exact(&client).await;
    assert_eq!(cluster.nodes.node("b").unwrap().store().sizes(), before[0]);

    cluster.add(&["d"], |_| ()).await;
    cluster.wait_until_stable().await;
    wait_until_exact(&client).await;
}

#[tokio::test(start_paused = true)]
async fn preview_of_a_rebalance_has_the_size_of_the_live_values_of_all_buckets() {
    let cluster = RestartableCluster::start(&["a", "b", "c"], |config| {
        config.parameters.partitions = Partitions::new(1).unwrap();
        config.parameters.initial_n = ReplicationFactor::new(2).unwrap();
    })
    .await;
    let client = cluster.client("a").consistency(Consistency::All);
    client
        .admin()
        .create_bucket(BucketSettings { name: "large".into(), ..Default::default() })
        .await
        .unwrap();
    cluster.wait_until_stable().await;
    for (bucket, length) in [("default", 2), ("large", 990)] {
        for number in 0..20 {
            client.bucket(bucket).put(format!("key/{number:02}"), vec![0; length]).await.unwrap();
        }
    }
    assert_eq!(client.delete_prefix("key/1", |_| ()).await.unwrap().deleted, 10);
    let change = ReplicationChange {
        bucket: "default".into(),
        n: 3,
        includes_others: true,
        dry_run: true,
        ..Default::default()
    };
    let plan = client.admin().change_replication(change).await.unwrap();
    assert_eq!(Vec::from_iter(plan.moves.iter().map(|it| (it.keys, it.bytes))), [(40, 10 * 8 + 20 * 996)]);
}
