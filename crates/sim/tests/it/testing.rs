//! Tests of the cluster that applications use in their tests.

use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{Consistency, ErrorCode};
use chinwag_sim::testing::simulate;

#[test]
fn settled_nodes_have_detected_each_fault_and_each_recovery() {
    let names = ["a", "b", "c", "d"];
    simulate(1, &names, async |cluster| {
        let [a, b, c, d] = names.map(|name| cluster.client(name).bucket("wide"));
        let settings = BucketSettings {
            name: "wide".to_owned(),
            kind: Some(BucketKind::Lww),
            n: Some(4),
            ..BucketSettings::default()
        };
        a.admin().create_bucket(settings).await.unwrap();
        cluster.settle().await;

        cluster.kill("d").await;
        cluster.partition(&[&["a", "b"], &["c", "d"]]);
        cluster.settle().await;
        for client in [&a, &c] {
            assert_eq!(client.put("key", "rejected").await.unwrap_err().code(), ErrorCode::Unavailable);
        }
        a.put("key", "value").consistency(Consistency::One).await.unwrap();

        cluster.restart("d").await;
        cluster.heal();
        cluster.settle().await;
        for client in [a, b, c, d] {
            assert!(client.get("key").local(true).await.unwrap().exists());
        }
    });
}

#[test]
fn client_can_write_after_an_immediate_restart_has_settled() {
    simulate(1, &["a", "b", "c"], async |cluster| {
        let client = cluster.client("a").consistency(Consistency::All);
        cluster.kill("a").await;
        cluster.restart("a").await;
        cluster.settle().await;
        client.put("key", "value").await.unwrap();
    });
}

#[test]
#[should_panic(expected = r#"name each of ["a", "b", "c"] exactly once"#)]
fn network_partition_must_name_every_node() {
    simulate(1, &["a", "b", "c"], async |cluster| cluster.partition(&[&["a"], &["b"]]));
}
