//! Follows the manual from the creation of an HTTPS certificate to a Prometheus server that scrapes the cluster.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::cluster::TestCluster;
use crate::http::{HTTP, curl};
use crate::process::{CommandOutput, Process, chinwag, satisfied, wait_until};

/// Returns the code blocks in `language` that follow `heading` on `page`.
fn blocks<'a>(page: &'a str, heading: &str, language: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
    let (_, section) = page.split_once(heading).unwrap();
    section.split("```").filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}

async fn run_script(cluster: &TestCluster, script: &str, variables: &[(&str, String)]) {
    let binaries = Path::new(chinwag().get_program()).parent().unwrap().display().to_string();
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(cluster.path("")).envs(variables.iter().cloned());
    shell.env("PATH", format!("{binaries}:{}", std::env::var("PATH").unwrap()));
    CommandOutput::run(&mut shell, b"").await.text();
}

#[tokio::test]
async fn certificate_and_job_of_the_manual_work_with_curl_python_and_prometheus() {
    let security = include_str!("../../docs/how-to/security.md");
    let monitor = include_str!("../../docs/how-to/monitor.md");
    let mut cluster = TestCluster::empty().await;
    let path = |cluster: &TestCluster, file: &str| cluster.path(file).display().to_string();
    let mut commands = blocks(security, "## Get a certificate for HTTPS", "sh");
    let issue = commands.next().unwrap().replace("DNS:b.example", "IP:127.0.0.1");
    run_script(&cluster, &issue.replace("a.example", "localhost"), &[]).await;

    let (_, tls_flags) = commands.next().unwrap().split_once("0.0.0.0:8443").unwrap();
    let in_directory =
        |word: &str| if word.starts_with("--") { word.to_owned() } else { path(&cluster, word) };
    let tls_flags = Vec::from_iter(tls_flags.split_whitespace().map(in_directory));
    let flags = Vec::from_iter(HTTP.into_iter().chain(tls_flags.iter().map(String::as_str)));
    cluster.add("a", &[&flags[..], &["--n", "2"]].concat()).await;
    let seed = cluster.address("a").to_string();
    cluster.add("b", &[&flags[..], &["--n", "2", "--seed-node", &seed]].concat()).await;
    let variables =
        [("CHINWAG_CONNECT", seed.clone()), ("CHINWAG_SECRET", cluster.secret_path().display().to_string())];
    run_script(&cluster, blocks(monitor, "## Collect metrics", "sh").next().unwrap(), &variables).await;
    let mut command = chinwag();
    command.arg("gateway").args(&flags).envs(variables);
    let (_gateway, gateway_url) = Process::spawn_until_output(&mut command, "serves ").await;

    let urls = [cluster.url("a").replace("127.0.0.1", "localhost"), cluster.url("b"), gateway_url];
    let ca = path(&cluster, "https-ca.crt");
    let live = format!("{}/health/live", urls[0]);
    curl(&live, &["--fail", "--cacert", &ca]).await.text();
    // Python 3.13 has made the strict checks its default.
    let python = "import ssl, sys, urllib.request; context = ssl.create_default_context(cafile=sys.argv[1]); \
                  context.verify_flags |= ssl.VERIFY_X509_STRICT; urllib.request.urlopen(sys.argv[2], context=context)";
    CommandOutput::run(Command::new("python3").args(["-c", python, &ca, &live]).env("no_proxy", "*"), b"")
        .await
        .text();

    let mut job = blocks(monitor, "## Collect metrics", "yaml")
        .next()
        .unwrap()
        .replace("/etc/prometheus/", &path(&cluster, ""));
    for (target, url) in ["a.example:8443", "b.example:8443", "c.example:8443"].into_iter().zip(&urls) {
        job = job.replace(target, url.trim_start_matches("https://"));
    }
    std::fs::write(cluster.path("alerts.yml"), include_str!("../../deploy/prometheus/alerts.yml")).unwrap();
    std::fs::write(cluster.path("prometheus.yml"), format!("global: {{ scrape_interval: 2s }}\n{job}"))
        .unwrap();
    let mut command = Command::new("sh");
    command.args(["-c", "exec prometheus --config.file prometheus.yml --storage.tsdb.path tsdb --web.listen-address 127.0.0.1:0 2>&1"]);
    let (_prometheus, address) =
        Process::spawn_until_output(command.current_dir(cluster.path("")), r#""Listening on" address="#)
            .await;

    let api = async |endpoint: &str, arguments: &[&str]| -> Value {
        let response = curl(&format!("http://{address}/api/v1/{endpoint}"), arguments).await;
        // The response is not JSON while the server starts.
        serde_json::from_slice(&response.stdout).unwrap_or_default()
    };
    for (query, known) in [
        ("sum(up)", "3"),
        ("count(chinwag_build_info and on (instance) process_cpu_seconds_total)", "3"),
        (r#"min(chinwag_cluster_health{state="healthy"})"#, "1"),
        ("max(chinwag_cluster_partitions_under_replicated)", "0"),
    ] {
        wait_until(query, async || {
            let response = api("query", &["--data-urlencode", &format!("query={query}")]).await;
            satisfied(
                response["data"]["result"][0]["value"][1] == known,
                (response, api("targets", &[]).await),
            )
        })
        .await;
    }
    assert_eq!(api("rules", &[]).await["data"]["groups"][0]["name"], "chinwag");
}
