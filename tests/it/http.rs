//! The gateway, as curl, Prometheus and schemathesis find it.

use std::path::Path;
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::process::{Process, Ran, chinwag, is_installed};

pub(crate) const HTTP: [&str; 2] = ["--http", "127.0.0.1:0"];

pub(crate) async fn curl(url: &str, arguments: &[&str]) -> Ran {
    Ran::to_end(Command::new("curl").args(["-sS", "--noproxy", "*", url]).args(arguments), b"").await
}

pub(crate) async fn alone(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(&["a"], &[&HTTP, &["--n", "1"], flags].concat()).await;
    for kind in ["register", "lww"] {
        cluster.run("a", &["bucket", "create", kind, "--kind", kind]).await.text();
    }
    cluster
}

/// Writes a certificate that ends when this year begins, and its key; returns their paths.
pub(crate) fn certify(cluster: &Cluster, year: i32) -> [String; 2] {
    let (mut params, key) = (
        rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap(),
        rcgen::KeyPair::generate().unwrap(),
    );
    params.not_after = rcgen::date_time_ymd(year, 1, 1);
    [("CERTIFICATE", params.self_signed(&key).unwrap().der().to_vec()), ("PRIVATE KEY", key.serialize_der())]
        .map(|(label, der)| {
            let text = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der));
            std::fs::write(cluster.path(label), text).unwrap();
            cluster.path(label).display().to_string()
        })
}

/// `…` stands for anything.
fn is_like(text: &str, pattern: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('…') else { return text == pattern };
    text.strip_prefix(first)
        .is_some_and(|text| (0..=text.len()).filter_map(|at| text.get(at..)).any(|it| is_like(it, rest)))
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
        let (launcher, url) = Process::saying(&mut python, "serves ").await;
        Self { launcher, url }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.launcher.close_input_and_wait();
    }
}

#[tokio::test]
async fn the_walk_through_runs_as_it_is_written() {
    walk_through(None).await;
}

#[tokio::test]
async fn the_walk_through_runs_through_nginx() {
    if is_installed("nginx") && is_installed("python3") {
        walk_through(Some("nginx")).await;
    }
}

#[tokio::test]
async fn the_walk_through_runs_through_haproxy() {
    if is_installed("haproxy") && is_installed("python3") {
        walk_through(Some("haproxy")).await;
    }
}

async fn walk_through(proxy: Option<&str>) {
    let blocks = include_str!("../../docs/http.md")
        .split("```console")
        .skip(1)
        .filter_map(|it| it.split("\n```").next());
    let steps: Vec<_> = blocks
        .flat_map(|it| it.split("\n$ ").skip(1))
        .map(|it| it.split_once('\n').unwrap_or((it, "")))
        .collect();
    let script: String = steps.iter().map(|(command, _)| format!("{command}\nprintf '\\0'\n")).collect();
    let cluster =
        Cluster::start(&["a", "b", "c"], &[&HTTP[..], &["--http-allow-host", "chinwag"]].concat()).await;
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
    let ran = Ran::to_end(&mut shell, b"").await;
    assert!(steps.len() > 20 && ran.text().matches('\0').count() == steps.len());
    for ((command, expected), printed) in steps.iter().zip(ran.text().split('\0')) {
        assert!(is_like(printed.trim_end(), expected), "$ {command}\n{printed}");
    }
}

#[tokio::test]
async fn a_gateway_of_its_own_serves_any_bytes_over_tls_to_who_has_a_token() {
    let cluster = alone(&[]).await;
    let [chain, key] = certify(&cluster, 2099);
    cluster.run("a", &["gateway", "--http", "192.0.2.1:1"]).await.assert_failed(2, &["needs TLS"]);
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
    let (_gateway, url) = Process::saying(&mut command, "serves ").await;
    let token = cluster.run("a", &["token", "new", "--bucket", "default"]).await;
    let odd = format!("{url}/v1/buckets/default/keys/%00%ff/a+b%2F%3F");
    let ask = async |arguments: &[&str]| {
        curl(&odd, &[&["--cacert", &chain, "--oauth2-bearer", token.text().trim()], arguments].concat()).await
    };

    assert_eq!(curl(&odd, &["--cacert", &chain]).await.json()["code"], "unauthorized");
    assert_eq!(curl(&format!("{url}/health/ready"), &["--cacert", &chain]).await.text(), "ready\n");
    assert_eq!(ask(&["-G", "-d", "timeout=1h2m"]).await.json()["code"], "invalid");
    assert!(ask(&["-i"]).await.text().contains("chinwag-context: "));
    cluster.client(&["a"]).put(&b"\0\xff/a+b/?"[..], &b"\xfe"[..]).await.unwrap();
    assert_eq!(ask(&["--http1.1", "-w", "%{http_version}"]).await.stdout, b"\xfe1.1");
    assert_eq!(ask(&["--http2", "-w", "%{http_version}"]).await.stdout, b"\xfe2");
    assert!(ask(&["--http2", "--head"]).await.text().contains("content-length: 1\r\n"));
    assert_eq!(ask(&["-X", "PUT", "-d", ""]).await.text(), "");
    let siblings =
        ask(&["-H", "Accept: multipart/mixed;q=0.5, application/json"]).await.json()["siblings"].take();
    assert_eq!((&siblings[0]["value_base64"], &siblings[1]["value"]), (&json!("/g=="), &json!("")));
    let parts = ask(&["-H", "Accept: multipart/mixed", "-w", "%{content_type}"]).await.stdout;
    let parts = String::from_utf8_lossy(&parts);
    let boundary = parts.rsplit_once("boundary=").unwrap().1;
    let expected = "--B\r\n…\r\n\r\n\u{fffd}\r\n--B\r\n…\r\n\r\n\r\n--B--\r\nmultipart/mixed; boundary=B";
    assert!(is_like(&parts.replace(boundary, "B"), expected), "{parts}");
    assert!(cluster.log("gateway").contains("TRACE") && !cluster.log("gateway").contains("chinwag-token"));
}

#[tokio::test]
async fn prometheus_takes_the_metrics_and_all_that_is_shipped_names_some() {
    let mut cluster = Cluster::start(
        &["a", "b"],
        &[&HTTP[..], &["--n", "2", "--hinted-handoff", "off", "--anti-entropy", "off"]].concat(),
    )
    .await;
    cluster.interrupt("b").await;
    cluster.run("a", &["put", "key", "value", "--consistency", "one"]).await.text();
    cluster.restart(&["b"]).await;
    cluster.all_alive().await;
    let got = cluster.run("b", &["get", "key", "--consistency", "one", "--evidence", "--json"]).await.json();
    assert!(is_like(got["staleness"].as_str().unwrap(), "stale;versions=1;age-ms=…"), "{got}");
    let status = curl(&format!("{}/v1/status", cluster.url("a")), &[]).await.json();
    assert_eq!(status["staleness"][0]["verdicts"]["stale"], 1, "{status}");
    let metrics = curl(&format!("{}/metrics", cluster.url("b")), &[]).await;
    assert!(
        metrics
            .text()
            .contains("chinwag_reads_total{bucket=\"default\",level=\"one\",verdict=\"stale\"} 1\n")
    );

    let (alerts, grafana) = (
        include_str!("../../deploy/prometheus/alerts.yml"),
        include_str!("../../deploy/grafana/chinwag.json"),
    );
    let words =
        [alerts, grafana].into_iter().flat_map(|it| it.split(|c: char| !c.is_alphanumeric() && c != '_'));
    for name in words.filter(|it| it.starts_with("chinwag_")) {
        assert!(metrics.text().contains(&format!("# TYPE {} ", name.trim_end_matches("_bucket"))), "{name}");
    }
    if is_installed("promtool") {
        let panels: Value = grafana.replace("$__rate_interval", "5m").parse().unwrap();
        let rule =
            |it: &Value| json!({ "record": format!("panel{}", it["id"]), "expr": it["targets"][0]["expr"] });
        let rules: Value = panels["panels"].as_array().unwrap().iter().map(rule).collect();
        for rules in [alerts, &json!({ "groups": [{ "name": "panels", "rules": rules }] }).to_string()] {
            Ran::to_end(Command::new("promtool").args(["check", "rules", "/dev/stdin"]), rules.as_bytes())
                .await
                .text();
        }
        assert_eq!(
            Ran::to_end(Command::new("promtool").args(["check", "metrics"]), &metrics.stdout).await.text(),
            ""
        );
    }
}

#[tokio::test]
async fn schemathesis_finds_nothing() {
    if is_installed("schemathesis") {
        let (cluster, mut command) = (alone(&[]).await, Command::new("schemathesis"));
        // Schemathesis sends back the cursors that it gets, and would wait out each long poll. On writes it would also expect
        // an unknown header to be rejected, which RFC 9110, section 5.1, advises against.
        let settings = "parameters = { 'query.wait' = '10ms' }
            [[operations]]
            include-method = ['PUT', 'DELETE']
            generation.allow-extra-parameters = false";
        std::fs::write(cluster.path("schemathesis.toml"), settings).unwrap();
        command.args([
            "run",
            &format!("{}/v1/openapi.json", cluster.url("a")),
            "--max-examples",
            "10",
            "--seed",
            "1",
        ]);
        let ran = Ran::to_end(command.env("no_proxy", "*").current_dir(cluster.path("")), b"").await;
        assert_eq!(ran.code, Some(0), "{}", String::from_utf8_lossy(&ran.stdout));
    }
}
