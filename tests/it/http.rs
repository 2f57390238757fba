//! Tests of the gateway with curl, Prometheus and schemathesis.

use std::path::Path;
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::cluster::TestCluster;
use crate::credentials::{create_token, http_client};
use crate::process::{CommandOutput, Process, chinwag};

pub(crate) const HTTP: [&str; 2] = ["--http", "127.0.0.1:0"];

pub(crate) async fn curl(url: &str, arguments: &[&str]) -> CommandOutput {
    CommandOutput::run(Command::new("curl").args(["-sS", "--noproxy", "*", url]).args(arguments), b"").await
}

/// Sends a GET request, and returns the body of the response, whatever its status.
pub(crate) async fn fetch(url: &str) -> String {
    http_client().get(url).send().await.unwrap().text().await.unwrap()
}

pub(crate) async fn single_node_with_http(flags: &[&str]) -> TestCluster {
    let cluster = TestCluster::start(&["a"], &[&HTTP, &["--n", "1"], flags].concat()).await;
    for kind in ["register", "lww"] {
        cluster.run("a", &["bucket", "create", kind, "--kind", kind]).await.text();
    }
    cluster
}

/// Writes a certificate that expires on 1 January of `year`, and its key. Returns their paths.
pub(crate) fn write_certificate(cluster: &TestCluster, year: i32) -> [String; 2] {
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    params.not_after = rcgen::date_time_ymd(year, 1, 1);
    [("CERTIFICATE", params.self_signed(&key).unwrap().der().to_vec()), ("PRIVATE KEY", key.serialize_der())]
        .map(|(label, der)| {
            let text = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der));
            std::fs::write(cluster.path(label), text).unwrap();
            cluster.path(label).display().to_string()
        })
}

/// Returns true if `text` matches `pattern`, in which `…` matches any text.
pub(crate) fn matches_pattern(text: &str, pattern: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('…') else { return text == pattern };
    text.strip_prefix(first).is_some_and(|text| {
        (0..=text.len()).filter_map(|at| text.get(at..)).any(|suffix| matches_pattern(suffix, rest))
    })
}

/// A proxy with the shipped configuration in front of one node. It stops when this is dropped.
struct Proxy {
    launcher: Process,
    url: String,
}

impl Proxy {
    async fn start(program: &str, node_url: &str) -> Self {
        let mut python = Command::new("python3");
        python.args(["clients/python/tests/proxies.py", program, node_url]).stdin(Stdio::piped());
        let (launcher, url) = Process::spawn_until_output(&mut python, "serves ").await;
        Self { launcher, url }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.launcher.close_input_and_wait();
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn documented_walk_through_runs_as_written() {
    walk_through(None).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn the_walk_through_runs_through_nginx() {
    walk_through(Some("nginx")).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn the_walk_through_runs_through_haproxy() {
    walk_through(Some("haproxy")).await;
}

async fn walk_through(proxy: Option<&str>) {
    let cluster =
        TestCluster::start(&["a", "b", "c"], &[&HTTP[..], &["--http-allow-host", "chinwag"]].concat()).await;
    run_console_blocks(include_str!("../../docs/how-to/http.md"), &cluster, proxy).await;
}

/// Runs the commands in the console blocks of a page in one shell, and compares their output with the page.
pub(crate) async fn run_console_blocks(page: &str, cluster: &TestCluster, proxy: Option<&str>) {
    let blocks = page.split("```console").skip(1).filter_map(|block| block.split("\n```").next());
    let steps: Vec<_> = blocks
        .flat_map(|block| block.split("\n$ ").skip(1))
        .map(|step| step.split_once('\n').unwrap_or((step, "")))
        .collect();
    let script: String = steps.iter().map(|(command, _)| format!("{command}\nprintf '\\0'\n")).collect();
    let mut shell = Command::new("sh");
    let binaries = Path::new(env!("CARGO_BIN_EXE_chinwag")).parent().unwrap();
    shell.args(["-ec", &format!("PATH=\"$0:$PATH\"\n{script}")]).arg(binaries).current_dir(cluster.path(""));
    shell.env("CHINWAG_CONNECT", cluster.address("a").to_string()).env("no_proxy", "*");
    let mut proxies = Vec::new();
    for name in cluster.names() {
        if let Some(program) = proxy {
            proxies.push(Proxy::start(program, &cluster.url(&name)).await);
        }
        let url = proxies.last().map_or_else(|| cluster.url(&name), |proxy| proxy.url.clone());
        shell.env(name.to_uppercase(), url).env(&name, cluster.pid(&name).to_string());
    }
    let output = CommandOutput::run(&mut shell, b"").await;
    assert!(
        steps.len() == page.matches("\n$ ").count() && output.text().matches('\0').count() == steps.len()
    );
    for ((command, expected), printed) in steps.iter().zip(output.text().split('\0')) {
        assert!(matches_pattern(printed.trim_end(), expected), "$ {command}\n{printed}");
    }
}

#[tokio::test]
async fn the_command_line_and_the_http_api_return_the_same_documents() {
    let cluster = single_node_with_http(&[]).await;
    cluster.run("a", &["bucket", "set", "lww", "--ttl", "1h"]).await.text();
    for value in [&b"tea"[..], b"\xff"] {
        cluster.client(&["a"]).put("cart", value).await.unwrap();
    }
    for ([command, argument], path) in [
        (["get", "cart"], "buckets/default/keys/cart"),
        (["bucket", "list"], "buckets"),
        (["cluster", "ring"], "ring"),
        (["cluster", "members"], "members"),
    ] {
        let served: Value = fetch(&format!("{}/v1/{path}", cluster.url("a"))).await.parse().unwrap();
        let mut printed = cluster.run("a", &[command, argument, "--json"]).await.json();
        // The sizes have a route of their own, and the free disk space changes between two requests.
        if let Some(sizes) = printed.as_object_mut().and_then(|fields| fields.remove("sizes")) {
            let served: Value = fetch(&format!("{}/v1/sizes", cluster.url("a"))).await.parse().unwrap();
            assert_eq!(sizes["buckets"], served["buckets"]);
        }
        assert_eq!(printed, served, "{path}");
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn standalone_gateway_serves_binary_keys_over_tls_with_a_token() {
    let cluster = single_node_with_http(&[]).await;
    let [chain, key] = write_certificate(&cluster, 2099);
    cluster.run("a", &["gateway", "--http", "192.0.2.1:1"]).await.assert_failed(2, &["requires TLS"]);
    let mut command = chinwag();
    command
        .args([
            "gateway",
            "--http-cert",
            &chain,
            "--http-key",
            &key,
            "--connect",
            &cluster.address("a").to_string(),
        ])
        .args(HTTP);
    command
        .current_dir(cluster.path(""))
        .env("CHINWAG_LOG", "trace")
        .stderr(std::fs::File::create(cluster.path("gateway.log")).unwrap());
    let token = create_token(&cluster, "app", "read-write").await;
    let (_gateway, url) = Process::spawn_until_output(&mut command, "serves ").await;
    let binary_key_url = format!("{url}/v1/buckets/default/keys/%00%ff/a+b%2F%3F");
    let request_to = async |url: &str, arguments: &[&str]| {
        curl(url, &[&["--cacert", &chain, "--oauth2-bearer", &token], arguments].concat()).await
    };
    let request = async |arguments: &[&str]| request_to(&binary_key_url, arguments).await;
    let raw =
        async |arguments: &[&str]| request_to(&binary_key_url.replace("/keys/", "/raw/"), arguments).await;

    assert_eq!(curl(&binary_key_url, &["--cacert", &chain]).await.json()["code"], "unauthorized");
    assert_eq!(curl(&format!("{url}/health/ready"), &["--cacert", &chain]).await.text(), "ready\n");
    assert_eq!(request(&["-G", "-d", "timeout=soon"]).await.json()["code"], "invalid");
    assert!(request(&["-i"]).await.text().contains("chinwag-context: "));
    cluster.client(&["a"]).put(&b"\0\xff/a+b/?"[..], &b"\xfe"[..]).await.unwrap();
    assert_eq!(raw(&["--http1.1", "-w", "%{http_version}"]).await.stdout, b"\xfe1.1");
    assert_eq!(raw(&["--http2", "-w", "%{http_version}"]).await.stdout, b"\xfe2");
    assert!(raw(&["--http2", "--head"]).await.text().contains("content-length: 1\r\n"));
    assert_eq!(request(&["-X", "PUT", "-d", ""]).await.text(), "");
    let siblings = request(&[]).await.json()["siblings"].take();
    assert_eq!((&siblings[0]["value"]["base64"], &siblings[1]["value"]), (&json!("/g=="), &json!("")));
    assert_eq!(raw(&[]).await.json()["code"], "conflict");
    assert!(cluster.log("gateway").contains("TRACE") && !cluster.log("gateway").contains("chinwag-token"));
}

#[cfg(feature = "long")]
#[tokio::test]
async fn metrics_are_valid_and_bundled_alerts_and_panels_use_existing_names() {
    let mut cluster = TestCluster::start(
        &["a", "b"],
        &[&HTTP[..], &["--n", "2", "--hinted-handoff", "off", "--anti-entropy", "off"]].concat(),
    )
    .await;
    cluster.interrupt("b").await;
    cluster.run("a", &["put", "key", "value", "--consistency", "one"]).await.text();
    cluster.restart(&["b"]).await;
    cluster.wait_until_all_alive().await;
    let got = cluster.run("b", &["get", "key", "--consistency", "one", "--metadata", "--json"]).await.json();
    assert!(matches_pattern(got["staleness"].as_str().unwrap(), "stale;age-ms=…"), "{got}");
    let status = curl(&format!("{}/v1/status", cluster.url("a")), &[]).await.json();
    assert_eq!(status["staleness"][0]["verdicts"]["stale"], 1, "{status}");
    assert!(status["health"].is_string() && status["unsafe_to_stop"][0].is_string(), "{status}");
    let metrics = curl(&format!("{}/metrics", cluster.url("b")), &[]).await;
    assert!(
        metrics
            .text()
            .contains("chinwag_reads_total{bucket=\"default\",level=\"one\",verdict=\"stale\"} 1\n")
    );

    let alerts = include_str!("../../deploy/prometheus/alerts.yml");
    assert_metrics_suit(metrics.text(), alerts, include_str!("../../deploy/grafana/chinwag.json")).await;
}

/// Checks that `metrics`, the alerting rules and the Grafana dashboard are valid, and use the same names.
pub(crate) async fn assert_metrics_suit(metrics: &str, alerts: &str, grafana: &str) {
    let words =
        [alerts, grafana].into_iter().flat_map(|file| file.split(|c: char| !c.is_alphanumeric() && c != '_'));
    for name in words.filter(|it| it.starts_with("chinwag_")) {
        assert!(metrics.contains(&format!("# TYPE {} ", name.trim_end_matches("_bucket"))), "{name}");
    }
    let panels: Value = grafana.replace("$__rate_interval", "5m").parse().unwrap();
    let rule = |panel: &Value| json!({ "record": format!("panel{}", panel["id"]), "expr": panel["targets"][0]["expr"] });
    let rules: Value = panels["panels"].as_array().unwrap().iter().map(rule).collect();
    for rules in [alerts, &json!({ "groups": [{ "name": "panels", "rules": rules }] }).to_string()] {
        CommandOutput::run(Command::new("promtool").args(["check", "rules", "/dev/stdin"]), rules.as_bytes())
            .await
            .text();
    }
    assert_eq!(
        CommandOutput::run(Command::new("promtool").args(["check", "metrics"]), metrics.as_bytes())
            .await
            .text(),
        ""
    );
}

#[cfg(feature = "long")]
#[tokio::test]
async fn each_fault_raises_its_alert() {
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/prometheus/alerts.test.yml");
    CommandOutput::run(Command::new("promtool").args(["test", "rules", tests]), b"").await.text();
}

#[cfg(feature = "long")]
#[tokio::test]
async fn schemathesis_finds_nothing() {
    let cluster = single_node_with_http(&[]).await;
    // Schemathesis sends back the cursors that it gets, and would wait out each long poll. On writes it
    // would also expect an unknown header to be rejected, which RFC 9110, section 5.1, advises against.
    // A generated timeout of a few milliseconds would rightly cause status 504 on a busy machine.
    let settings = "hooks = 'hooks.py'
        parameters = { 'query.wait' = '10ms', 'query.timeout' = '30s' }
        [[operations]]
        include-method = ['PUT', 'POST', 'DELETE']
        generation.allow-extra-parameters = false";
    std::fs::write(cluster.path("schemathesis.toml"), settings).unwrap();
    // A deadline in the past would rightly cause status 503. A fixed parameter would also replace the invalid deadlines.
    let hooks = r#"
import schemathesis

@schemathesis.hook
def before_call(context, case, kwargs):
    deadline = str((case.headers or {}).get("Chinwag-Deadline"))
    if deadline.isascii() and deadline.isdecimal():
        case.headers["Chinwag-Deadline"] = str(max(int(deadline), 2**50))
"#;
    std::fs::write(cluster.path("hooks.py"), hooks).unwrap();
    for phases in ["examples,coverage", "fuzzing,stateful"] {
        run_schemathesis(&cluster, &["--phases", phases]);
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn schemathesis_finds_nothing_in_the_admin_api() {
    let cluster = single_node_with_http(&[]).await;
    let header = format!("Authorization: Bearer {}", create_token(&cluster, "operator", "admin").await);
    let flags = [
        ["--phases", "examples,coverage,fuzzing"],
        ["--header", &header],
        ["--include-path-regex", "^/v1/admin"],
        // Schemathesis would find the name of its own credential in a listing, and revoke it.
        ["--exclude-operation-id", "revoke_credential"],
        // The schema cannot express which requests are valid: the answer depends on a bucket's kind, and on
        // the roles and nodes that exist.
        ["--exclude-checks", "positive_data_acceptance"],
    ];
    run_schemathesis(&cluster, flags.as_flattened());
}

fn run_schemathesis(cluster: &TestCluster, flags: &[&str]) {
    // The generation of requests is CPU-bound, so the limit is on CPU seconds, which load does not affect.
    // Schemathesis applies a timeout to each request.
    let mut command = Command::new("sh");
    command.args(["-c", r#"ulimit -t 300 && exec schemathesis "$@""#, "sh"]);
    command.args(["run", &format!("{}/v1/openapi.json", cluster.url("a"))]);
    command.args(["--max-examples", "10", "--seed", "1"]).args(flags);
    let output = command.env("no_proxy", "*").current_dir(cluster.path("")).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stdout));
}
