//! Tests of the life of a credential: its creation, its revocation, and both across restarts.

use std::assert_matches;
use std::time::Duration;

use chinwag_client::{Client, ClientIdentity, ErrorCode, KeySelector};
use chinwag_protocol::tls::authorities_pem;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::cluster::TestCluster;
use crate::http::{HTTP, single_node_with_http};
use crate::process::{Process, chinwag, satisfied, wait_until};

/// The documented limit on the time from a revocation to the end of the credential's watches.
const REVOCATION_DELAY_MAX: Duration = Duration::from_secs(5);

/// Creates a credential through node `a`. Returns its token, and also writes it to `NAME.token`.
pub(crate) async fn create_token(cluster: &TestCluster, name: &str, role: &str) -> String {
    let output = cluster.run("a", &["auth", "credential", "create", name, "--role", role]).await;
    std::fs::write(cluster.path(&format!("{name}.token")), output.text()).unwrap();
    output.text().trim().to_owned()
}

pub(crate) fn token_identity(cluster: &TestCluster, name: &str) -> ClientIdentity {
    let secret = std::fs::read_to_string(cluster.secret_path()).unwrap().parse().unwrap();
    let ca = cluster.path("secret-ca.pem");
    std::fs::write(&ca, authorities_pem(&secret).unwrap()).unwrap();
    ClientIdentity::Token { token: cluster.path(&format!("{name}.token")), ca }
}

pub(crate) fn http_client() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().build().unwrap()
}

fn token_client(cluster: &TestCluster, node: &str, name: &str) -> Client {
    Client::connect_as(&cluster.address(node).to_string(), token_identity(cluster, name)).unwrap()
}

#[tokio::test]
async fn revocation_ends_connections_and_watches_on_other_nodes_and_gateways() {
    let cluster = TestCluster::start(&["a", "b"], &[&HTTP[..], &["--n", "2"]].concat()).await;
    let token = create_token(&cluster, "app", "read-only").await;
    let mut command = chinwag();
    command.args(["gateway", "--connect", &cluster.address("b").to_string()]).args(HTTP);
    let (_gateway, gateway_url) = Process::spawn_until_output(
        command.current_dir(cluster.path("")).env("CHINWAG_LOG", "error"),
        "serves ",
    )
    .await;

    let mut event_streams = Vec::new();
    for url in [cluster.url("b"), gateway_url] {
        let request = http_client().get(format!("{url}/v1/buckets/default/watch")).bearer_auth(&token);
        let response = request.header("Accept", "text/event-stream").send().await.unwrap();
        event_streams.push(response.error_for_status().unwrap());
    }
    let mut watch = token_client(&cluster, "b", "app").watch(KeySelector::One("k".into()));
    watch.poll(Duration::ZERO).await.unwrap();
    // The node holds this long poll for 30 s, unless it closes the connection.
    let quic_watch = tokio::spawn(async move { watch.next().await });

    cluster.run("a", &["auth", "credential", "revoke", "app"]).await.text();
    let all_ended = async {
        let error = quic_watch.await.unwrap().unwrap_err();
        assert_eq!(error.to_string(), r#"authentication failed: credential "app" was revoked"#);
        for stream in event_streams {
            let events = stream.text().await.unwrap();
            assert!(events.contains("event: problem") && events.contains("was revoked"), "{events}");
        }
    };
    timeout(REVOCATION_DELAY_MAX, all_ended).await.unwrap();

    for (node, words) in
        [("a", [r#"principal="root""#, "revoke credential app"]), ("b", [r#"principal="app""#, "denied"])]
    {
        wait_until("the audit log has the event", async || {
            let log = cluster.log(node);
            assert!(!log.contains(&token));
            satisfied(log.lines().any(|line| words.iter().all(|word| line.contains(word))), &log)
        })
        .await;
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn a_node_that_missed_a_revocation_never_accepts_the_credential() {
    let mut cluster = TestCluster::start(&["a", "b", "c"], &HTTP).await;
    for name in ["kept", "leaked"] {
        create_token(&cluster, name, "read-only").await;
    }
    let admin = create_token(&cluster, "ops", "admin").await;
    cluster.kill("b");
    cluster.kill("c");
    let revoked = cluster.run("a", &["auth", "credential", "revoke", "leaked"]).await;
    assert!(revoked.code == Some(4) && revoked.stderr.contains("the change: b, c"), "{revoked:?}");
    let url = format!("{}/v1/admin/credentials/leaked", cluster.url("a"));
    let response = http_client().delete(url).bearer_auth(admin).send().await.unwrap();
    assert_eq!(response.status(), 202);
    assert_eq!(response.json::<Value>().await.unwrap()["unconfirmed_nodes"], json!(["b", "c"]));

    cluster.kill("a");
    cluster.restart(&["c"]).await;
    let error = token_client(&cluster, "c", "leaked").members().await.unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("cannot confirm"), "{error}");

    cluster.restart(&["a"]).await;
    cluster.add("new", &["--seed-node", &cluster.address("c").to_string()]).await;
    for node in ["c", "new"] {
        wait_until("the node has caught up", async || {
            let kept = token_client(&cluster, node, "kept").members().await;
            token_client(&cluster, node, "leaked").members().await.unwrap_err();
            satisfied(kept.is_ok(), kept)
        })
        .await;
    }
}

#[tokio::test]
async fn roles_and_credentials_are_managed_over_http() {
    let cluster = single_node_with_http(&[]).await;
    let admin = create_token(&cluster, "ops", "admin").await;
    let send = async |method: &str, path: &str, body: Value, status: u16| -> Value {
        let url = format!("{}/v1/admin/{path}", cluster.url("a"));
        let request = http_client().request(method.parse().unwrap(), url).bearer_auth(&admin);
        let response = if body.is_null() { request } else { request.json(&body) }.send().await.unwrap();
        assert_eq!(response.status(), status, "{method} {path}");
        response.json().await.unwrap()
    };
    send("PUT", "roles/jobs", json!({ "grants": ["own:register"] }), 400).await;
    send("PUT", "roles/jobs", json!({ "grants": ["write:register/jobs/", "read:register/readable"] }), 200)
        .await;
    let settings = json!({ "name": "cron", "roles": ["jobs"], "expires_in_seconds": 3600 });
    let created = send("POST", "credentials", settings.clone(), 201).await;
    send("POST", "credentials", settings, 409).await;
    std::fs::write(cluster.path("cron.token"), created["token"].as_str().unwrap()).unwrap();

    let client = token_client(&cluster, "a", "cron").bucket("register");
    let _lease = client.lock("jobs/nightly").await.unwrap();
    for name in ["other", "readable"] {
        let error = client.lock(name).wait(Duration::ZERO).await.unwrap_err();
        assert!(error.to_string().contains("permission denied"), "{error}");
    }
    send("PUT", "roles/jobs", json!({ "grants": ["monitor"] }), 200).await;
    assert_matches!(client.read("jobs/nightly").await, Err(error) if error.code() == ErrorCode::Forbidden);

    send("DELETE", "roles/jobs", Value::Null, 409).await;
    send("DELETE", "credentials/cron", Value::Null, 200).await;
    send("DELETE", "roles/jobs", Value::Null, 200).await;
    let listed = send("GET", "credentials", Value::Null, 200).await;
    assert_eq!(listed["credentials"][0]["status"], "revoked");
    assert_eq!(listed, cluster.run("a", &["auth", "credential", "list", "--json"]).await.json());
    assert_eq!(send("GET", "roles", Value::Null, 200).await["roles"].as_array().unwrap().len(), 4);
}
