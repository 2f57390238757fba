//! Tests of a node as a system service: environment variables, systemd, log rotation, and certificates and
//! secrets that change at run time.

use std::fs;
use std::process::Command;

use chinwag_client::Consistency;
use serde_json::Value;
use tokio::net::UnixDatagram;
use tokio::time::timeout;

use crate::cluster::TestCluster;
use crate::credentials::{create_token, http_client};
use crate::http::{HTTP, curl, write_certificate};
use crate::process::{CommandOutput, Process, WAIT_TIMEOUT, chinwag, satisfied, wait_until};

async fn wait_for_log(cluster: &TestCluster, name: &str, expected_text: &str) {
    wait_until(expected_text, async || {
        satisfied(cluster.log(name).contains(expected_text), cluster.log(name))
    })
    .await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn node_notifies_systemd_and_reloads_files_on_sighup() {
    let cluster = TestCluster::empty().await;
    let mut command = chinwag();
    let [chain, key] = write_certificate(&cluster, 2049);
    let systemd = UnixDatagram::bind(cluster.path("notify")).unwrap();
    let configure = |more| {
        fs::write(cluster.path("a.toml"), format!("name = 'file'\nlog_file = 'a.log'\n{more}")).unwrap()
    };
    configure("log = 'error'");
    command.args(["node", "--listen", "127.0.0.1:0", "--http-cert", &chain, "--http-key", &key]).args(HTTP);
    command.envs([("CHINWAG_CONFIG", "a.toml"), ("CHINWAG_NAME", "a"), ("CHINWAG_LOG_FORMAT", "json")]);
    command.env("NOTIFY_SOCKET", cluster.path("notify")).current_dir(cluster.path(""));
    let (mut node, startup_line) = Process::spawn_until_output(&mut command, "listens on ").await;
    let next_notification = async || {
        let mut message = Vec::new();
        timeout(WAIT_TIMEOUT, systemd.recv_buf(&mut message)).await.unwrap().unwrap();
        message
    };
    assert_eq!(next_notification().await, b"READY=1\n");
    let (address, _) = startup_line.split_once(' ').unwrap();
    let init = ["cluster", "init", "--connect", address];
    CommandOutput::run(chinwag().args(init).current_dir(cluster.path("")), b"").await.text();
    let create = ["auth", "credential", "create", "app", "--role=monitor", "--connect", address];
    let token = CommandOutput::run(chinwag().args(create).current_dir(cluster.path("")), b"").await;
    let url = startup_line.split_once("serves ").unwrap().1.replace(", data in a (new)", "/metrics");
    let expires_at = async |expires_secs: u64| {
        let metrics = curl(&url, &["--cacert", &chain, "--oauth2-bearer", token.text().trim()]).await;
        metrics
            .text()
            .contains(&format!("chinwag_http_certificate_expiry_timestamp_seconds {expires_secs}\n"))
    };
    assert!(expires_at(2_493_072_000).await);

    write_certificate(&cluster, 2051);
    fs::write(cluster.secret_path(), chinwag_client::ClusterSecret::from_bytes([1; 32]).expose()).unwrap();
    for (settings, expected_text) in [
        ("log = 'info'", r#""message":"reloaded the configuration""#),
        ("n = 2", "require a restart"),
        ("repair_bandwidth = 0", "must be at least"),
    ] {
        fs::remove_file(cluster.path("a.log")).unwrap();
        configure(settings);
        node.signal("HUP");
        wait_for_log(&cluster, "a", expected_text).await;
    }
    assert!(
        expires_at(2_556_144_000).await && cluster.log("a").contains("ignoring a secret of another cluster")
    );
    node.signal("TERM");
    assert_eq!(next_notification().await, b"STOPPING=1\n");
    assert!(node.wait(WAIT_TIMEOUT).await.success());
    assert!(cluster.log("a").lines().all(|it| it.parse::<Value>().is_ok_and(|it| it["level"].is_string())));
}

#[tokio::test]
async fn secret_rotates_while_nodes_and_clients_run() {
    let mut cluster = TestCluster::start(&["a", "b"], &[&HTTP[..], &["--n", "2"]].concat()).await;
    let client = cluster.client(&["a"]).consistency(Consistency::All);
    let mut context = client.put("k", "v").await.unwrap().context;
    let token = create_token(&cluster, "app", "read-only").await;
    let old = cluster.path("old.secret").display().to_string();
    fs::copy(cluster.secret_path(), &old).unwrap();
    for step in 1..=3 {
        assert!(
            cluster.run("a", &["auth", "secret", "rotate"]).await.text().starts_with(&format!("step {step}"))
        );
        // Make b and the client repeat their handshakes with a, which is one rotation step behind.
        cluster.interrupt("b").await;
        cluster.restart(&["b"]).await;
        cluster.wait_until_all_alive().await;
        client.close().await;
        context = client.put("k", "v").context(context).await.unwrap().context;
        cluster.signal("a", "HUP");
        wait_for_log(&cluster, "a", &format!("step={step}")).await;
        let url = format!("{}/v1/buckets/default/raw/k", cluster.url("a"));
        let got = http_client().get(url).bearer_auth(&token).send().await.unwrap();
        assert_eq!(got.text().await.unwrap(), "v", "a rotation does not affect credentials");
    }
    cluster.run("a", &["get", "k", "--secret", &old]).await.assert_failed(2, &["different cluster secrets"]);
    cluster.run("b", &["put", "k", "w", "--context", &context.to_string()]).await.text();
    cluster.run("b", &["cluster", "repair"]).await.text();
}

#[cfg(feature = "long")]
#[tokio::test]
async fn bash_completes_a_command() {
    let mut bash = Command::new("bash");
    let script = r#"eval "$("$0" generate completions bash)"; COMP_WORDS=(chinwag wat) COMP_CWORD=1; _chinwag chinwag wat; echo $COMPREPLY"#;
    assert_eq!(
        CommandOutput::run(bash.args(["-c", script]).arg(chinwag().get_program()), b"").await.text(),
        "watch\n"
    );
}

#[tokio::test]
async fn shell_completions_and_man_pages_are_generated() {
    let completions = CommandOutput::run(chinwag().args(["generate", "completions", "bash"]), b"").await;
    assert!(completions.text().contains("verify-backup"));
    let folder = tempfile::tempdir().unwrap();
    CommandOutput::run(chinwag().args(["generate", "man", "--out"]).arg(folder.path()), b"").await.text();
    let page = |name| fs::read_to_string(folder.path().join(name)).unwrap();
    assert!(page("chinwag-auth-secret-rotate.1").contains("three steps"));
    assert!(page("chinwag-get.1").contains("Timeout for each request"), "flags that -h omits are described");
}
