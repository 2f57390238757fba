//! A member as a service: variables, systemd, logs that are rotated, and certificates and secrets that change while it runs.

use std::fs;
use std::process::Command;

use chinwag_client::Consistency;
use serde_json::Value;
use tokio::net::UnixDatagram;
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::http::{HTTP, certify, curl};
use crate::process::{LIMIT, Process, Ran, chinwag, satisfied, wait_until};

async fn logged(cluster: &Cluster, name: &str, words: &str) {
    wait_until(words, async || satisfied(cluster.log(name).contains(words), cluster.log(name))).await;
}

#[tokio::test]
async fn a_member_tells_systemd_and_takes_new_files_at_sighup() {
    let (cluster, mut command) = (Cluster::empty().await, chinwag());
    let ([chain, key], systemd) =
        (certify(&cluster, 2049), UnixDatagram::bind(cluster.path("notify")).unwrap());
    let configure = |more| {
        fs::write(cluster.path("a.toml"), format!("name = 'file'\nlog-file = 'a.log'\n{more}")).unwrap()
    };
    configure("log = 'error'");
    command.args(["node", "--listen", "127.0.0.1:0", "--http-cert", &chain, "--http-key", &key]).args(HTTP);
    command.envs([("CHINWAG_CONFIG", "a.toml"), ("CHINWAG_NAME", "a"), ("CHINWAG_LOG_FORMAT", "json")]);
    command.env("NOTIFY_SOCKET", cluster.path("notify")).current_dir(cluster.path(""));
    let (mut member, said) = Process::saying(&mut command, "serves ").await;
    let told = async || {
        let mut message = Vec::new();
        timeout(LIMIT, systemd.recv_buf(&mut message)).await.unwrap().unwrap();
        message
    };
    assert_eq!(told().await, b"READY=1\n");
    let token = Ran::to_end(chinwag().args(["token", "new", "--secret"]).arg(cluster.secret()), b"").await;
    let url = said.replace(", data in a (new)", "/metrics");
    let expires_at = async |time: u64| {
        let metrics = curl(&url, &["--cacert", &chain, "--oauth2-bearer", token.text().trim()]).await;
        metrics.text().contains(&format!("chinwag_http_certificate_expiry_timestamp_seconds {time}\n"))
    };
    assert!(expires_at(2_493_072_000).await);

    let signal =
        |it| assert!(Command::new("kill").args([it, &*member.id().to_string()]).status().unwrap().success());
    certify(&cluster, 2051);
    fs::write(cluster.secret(), chinwag_client::ClusterSecret::from_bytes([1; 32]).expose()).unwrap();
    for (settings, words) in [
        ("log = 'info'", r#""message":"reloaded""#),
        ("n = 2", "needs a restart"),
        ("repair-bandwidth = 0", "too little"),
    ] {
        fs::remove_file(cluster.path("a.log")).unwrap();
        configure(settings);
        signal("-HUP");
        logged(&cluster, "a", words).await;
    }
    assert!(
        expires_at(2_556_144_000).await && cluster.log("a").contains("another cluster's secret is not taken")
    );
    signal("-TERM");
    assert_eq!(told().await, b"STOPPING=1\n");
    assert!(member.end(LIMIT).await.success());
    assert!(cluster.log("a").lines().all(|it| it.parse::<Value>().is_ok_and(|it| it["level"].is_string())));
}

#[tokio::test]
async fn the_secret_changes_under_running_members_and_clients() {
    let mut cluster = Cluster::start(&["a", "b"], &[&HTTP[..], &["--n", "2"]].concat()).await;
    let client = cluster.client(&["a"]).consistency(Consistency::All);
    let (mut context, token) =
        (client.put("k", "v").await.unwrap().context, cluster.run("a", &["token", "new"]).await);
    let old = cluster.path("old.secret").display().to_string();
    fs::copy(cluster.secret(), &old).unwrap();
    for (step, takes_old_token) in [(1, true), (2, true), (3, false)] {
        assert!(cluster.run("a", &["secret", "rotate"]).await.text().starts_with(&format!("step {step}")));
        // b and the client shake hands anew with a, which is a step behind.
        cluster.interrupt("b").await;
        cluster.restart(&["b"]).await;
        cluster.all_alive().await;
        client.close().await;
        context = client.put("k", "v").context(context).await.unwrap().context;
        cluster.signal("a", "HUP").await;
        logged(&cluster, "a", &format!("step={step}")).await;
        let got = curl(
            &format!("{}/v1/buckets/default/keys/k", cluster.url("a")),
            &["--oauth2-bearer", token.text().trim()],
        )
        .await;
        assert_eq!(got.text() == "v", takes_old_token, "{got:?}");
    }
    cluster.run("a", &["get", "k", "--secret", &old]).await.assert_failed(2, &["same cluster secret"]);
    cluster.run("b", &["put", "k", "w", "--context", &context.to_string()]).await.text();
    cluster.run("b", &["repair"]).await.text();
}

#[tokio::test]
async fn shells_and_man_know_the_commands() {
    let (folder, mut bash) = (tempfile::tempdir().unwrap(), Command::new("bash"));
    let script = r#"eval "$("$0" completions bash)"; COMP_WORDS=(chinwag wat) COMP_CWORD=1; _chinwag chinwag wat; echo $COMPREPLY"#;
    assert_eq!(
        Ran::to_end(bash.args(["-c", script]).arg(chinwag().get_program()), b"").await.text(),
        "watch\n"
    );
    Ran::to_end(chinwag().args(["man", "--out"]).arg(folder.path()), b"").await.text();
    assert!(
        fs::read_to_string(folder.path().join("chinwag-secret-rotate.1")).unwrap().contains("three steps")
    );
}
