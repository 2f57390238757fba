//! Tests of the HTTP endpoints that manage buckets and nodes.

use reqwest::Method;
use serde_json::json;

use crate::cluster::TestCluster;
use crate::credentials::{create_token, http_client};
use crate::http::{HTTP, run_console_blocks, single_node_with_http};
use crate::process::{satisfied, wait_until};

#[cfg(feature = "long")]
#[tokio::test]
async fn guide_to_the_admin_api_runs_as_written() {
    let flags = [&HTTP[..], &["--partitions", "16"]].concat();
    let mut cluster = TestCluster::start(&["a", "b", "c"], &flags).await;
    let seed = cluster.address("a").to_string();
    cluster.add("d", &[&flags[..], &["--join", "manual", "--seed-node", &seed]].concat()).await;
    cluster.wait_until_all_alive().await;
    run_console_blocks(include_str!("../../docs/how-to/admin-api.md"), &cluster, None).await;
    assert!(cluster.wait_for_exit("d").await.0.success());
}

#[tokio::test]
async fn bucket_administrator_can_recreate_only_that_bucket_with_another_kind() {
    let cluster = single_node_with_http(&[]).await;
    cluster.run("a", &["auth", "role", "set", "owner", "admin:lww"]).await.text();
    let token = create_token(&cluster, "owner", "owner").await;
    let send = async |method, path: &str| {
        let request = http_client().request(method, format!("{}/v1/{path}", cluster.url("a")));
        request.bearer_auth(&token).json(&json!({ "kind": "register" })).send().await.unwrap().status()
    };
    assert_eq!(send(Method::PUT, "buckets/lww/keys/k").await, 204);
    assert_eq!(send(Method::PUT, "admin/buckets/lww").await, 409);
    assert_eq!(send(Method::DELETE, "admin/buckets/register").await, 403);
    // The gateway has cached the bucket's kind, and does not see this request.
    cluster.run("a", &["bucket", "delete", "lww", "--yes"]).await.text();
    assert_eq!(send(Method::PATCH, "admin/buckets/lww").await, 404);
    assert_eq!(send(Method::PUT, "admin/buckets/lww").await, 200);
    wait_until("the gateway uses the new kind", async || {
        let status = send(Method::PUT, "buckets/lww/keys/k").await;
        satisfied(status == 204, status)
    })
    .await;
}
