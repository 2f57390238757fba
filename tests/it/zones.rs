//! Tests of the zone-aware consistency levels through the command line, the console and HTTP.

use crate::cluster::TestCluster;
use crate::credentials::http_client;
use crate::http::{HTTP, fetch};

#[tokio::test]
async fn local_levels_work_while_the_other_zone_is_paused() {
    let mut cluster =
        TestCluster::start(&["a"], &[&HTTP[..], &["--n", "2", "--zone", "east"]].concat()).await;
    cluster.add("b", &["--n", "2", "--zone", "west", "--seed-node", &cluster.address("a").to_string()]).await;
    cluster.wait_until_all_alive().await;
    cluster.wait_until_stable().await;
    cluster.run("a", &["put", "both", "v", "--consistency", "each_quorum"]).await.text();
    let get_in = |zone| ["get", "both", "--raw", "--consistency", "local_one", "--zone", zone];
    assert_eq!(cluster.run("a", &get_in("west")).await.text(), "v");
    cluster.run("a", &get_in("north")).await.assert_failed(2, &["no node in zone north"]);

    cluster.pause("b");
    let url = format!("{}/v1/buckets/default/keys/near?consistency=local_quorum", cluster.url("a"));
    http_client().put(&url).body("sunrise").send().await.unwrap().error_for_status().unwrap();
    assert_eq!(fetch(&url.replace("/keys/", "/raw/")).await, "sunrise");
    let console = cluster.run_with_input("a", &["console"], b"consistency local_quorum\nget near\n").await;
    assert!(console.text().contains("sunrise"), "{console:?}");
    assert_eq!(cluster.run("a", &["list", "--consistency", "local_one"]).await.text(), "both\nnear\n");
    let each = cluster.run("a", &["get", "both", "--consistency", "each_quorum", "--timeout", "100ms"]).await;
    each.assert_failed(2, &["replica"]);
}
