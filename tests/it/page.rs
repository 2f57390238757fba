//! The results of an experiment, as a browser and other programs take them.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::process::{Ran, chinwag, is_installed, skipped};

/// Under these names, on the path.
const BROWSERS: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];

/// A simulated run of ten seconds with a crash in it, and its results.
async fn run(directory: &Path, flags: &[&str]) -> (Ran, PathBuf) {
    let scenario = directory.join("crash.toml");
    let text = "name = \"crash\"\nduration = \"10s\"\n\n[[step]]\nat = \"2s\"\nphase = \"down\"\ncrash = \"replica2\"\n\n\
                [[step]]\nat = \"6s\"\nphase = \"back\"\nrestart = \"replica2\"\n";
    std::fs::write(&scenario, text).expect("a temporary file can be written");
    let out = directory.join("out");
    let mut command = chinwag();
    command.arg("observe").arg(scenario).args(["--rate", "200", "--out"]).arg(&out).args(flags);
    let ran = Ran::to_end(&mut command, &[]).await;
    let results = std::fs::read_dir(out).expect("results were written").next().expect("one run");
    (ran, results.expect("a directory").path())
}

fn found_browser() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let candidates = std::env::split_paths(&path).flat_map(|folder| BROWSERS.map(|name| folder.join(name)));
    candidates.into_iter().find(|path| path.is_file())
}

/// What a page asks the network for while a browser shows it, and what the browser's console says.
fn shown(browser: &Path, page: &Path, directory: &Path) -> (Vec<String>, Vec<String>) {
    let log = directory.join("network.json");
    let mut command = Command::new(browser);
    command.args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"]);
    command.args([
        "--disable-background-networking",
        "--disable-component-update",
        "--enable-logging=stderr",
    ]);
    // It looks for its makers' hosts whatever it is told.
    command.arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1");
    command.arg(format!("--user-data-dir={}", directory.join("profile").display()));
    command.arg(format!("--log-net-log={}", log.display()));
    // It refuses to start as root with its sandbox on.
    if std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0) {
        command.arg("--no-sandbox");
    }
    let ran = command.arg("--dump-dom").arg(page).output().expect("a browser that is there can be started");
    let said = String::from_utf8_lossy(&ran.stderr);
    let console = said.lines().filter(|line| line.contains(":CONSOLE:")).map(str::to_owned).collect();
    let log = std::fs::read(log).unwrap_or_else(|error| panic!("no log of the network ({error}): {said}"));
    let log: Value = serde_json::from_slice(&log).expect("the log is JSON");
    let events = log["events"].as_array().expect("a log has events").iter().map(|event| &event["params"]);
    // The browser's own requests come from no page.
    let of_page = events.filter(|it| it["initiator"].as_str().is_some_and(|it| it != "not an origin"));
    (of_page.map(|it| it["url"].to_string()).collect(), console)
}

#[tokio::test]
async fn a_browser_needs_nothing_but_the_page() {
    let Some(browser) = found_browser() else {
        return skipped("there is no Chromium on the path to show report.html");
    };
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let needy = directory.path().join("needy.html");
    let text = "<!DOCTYPE html><img src=\"http://127.0.0.1:9/x.png\"><script>console.log(\"heard\")</script>";
    std::fs::write(&needy, text).expect("a temporary file can be written");
    let (asked, console) = shown(&browser, &needy, directory.path());
    assert!(asked.iter().any(|url| url.contains("/x.png")), "requests are seen: {asked:?}");
    assert!(console.iter().any(|line| line.contains("heard")), "the console is heard: {console:?}");

    let (ran, results) = run(directory.path(), &[]).await;
    ran.text();
    let found = shown(&browser, &results.join("report.html"), directory.path());
    assert_eq!(found, (Vec::new(), Vec::new()));
}

/// The lines that docs/history.md gives for reading a history in Python, by package.
fn readers() -> impl Iterator<Item = (&'static str, &'static str)> {
    let blocks = include_str!("../../docs/history.md").split("```python\n").skip(1);
    let blocks = blocks.map(|block| block.split("```").next().expect("there is a first part"));
    let package =
        |block: &'static str| block.lines().next().and_then(|line| line.split([' ', ',']).next_back());
    blocks.map(move |block| (package(block).expect("a block begins with its imports"), block))
}

#[tokio::test]
async fn python_reads_the_history_as_the_documents_say() {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let (ran, results) = run(directory.path(), &[]).await;
    ran.text();
    let history = std::fs::read_to_string(results.join("history.jsonl")).expect("a history");
    let lines = history.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let operations: Vec<Value> = lines.filter_map(|mut line| line.get_mut("op").map(Value::take)).collect();
    let actor = operations.iter().find_map(|it| it["dot"][0].as_u64()).expect("a write that was answered");
    assert_eq!(readers().map(|it| it.0).collect::<Vec<_>>(), ["duckdb", "polars", "pandas"]);
    for (package, block) in readers() {
        let mut python = Command::new("python3");
        if !python.args(["-c", &format!("import {package}")]).output().is_ok_and(|it| it.status.success()) {
            skipped(&format!("python3 has no {package} to read history.jsonl"));
            continue;
        }
        // Each package has lists of its own; all show their items.
        let shown = "\ndots = ops['dot']\nprint(len(ops), [*getattr(dots, 'fetchall', lambda: dots)()])";
        let mut python = Command::new("python3");
        python.current_dir(&results).args(["-c", &format!("{block}{shown}")]);
        let ran = Ran::to_end(&mut python, &[]).await;
        let (count, dots) = ran.text().split_once(' ').expect("a number and a list");
        assert_eq!(count, operations.len().to_string(), "{package}");
        assert!(dots.contains(&actor.to_string()), "{package} keeps 64 bits: {dots}");
    }
}

#[tokio::test]
async fn every_format_is_one_document_and_can_be_had_later() {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let (ran, results) = run(directory.path(), &["--format", "csv", "--fail-if", "stale.n > 0"]).await;
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(ran.stderr.contains("failed: stale.n is"), "{ran:?}");
    let csv = String::from_utf8(ran.stdout).expect("text");
    assert!(csv.starts_with("level,metric,unit,value,low,high,n\n"), "{csv}");
    assert!(csv.lines().all(|line| line.split(',').count() == 7), "{csv}");

    let summary = results.join("summary.json");
    let mut later = std::collections::BTreeMap::new();
    for format in ["csv", "json", "prometheus", "hdr"] {
        let mut command = chinwag();
        command.arg("report").arg(&summary).args(["--format", format]);
        later.insert(format, Ran::to_end(&mut command, &[]).await.text().to_owned());
    }
    assert_eq!(later["csv"], csv);
    assert_eq!(later["json"], std::fs::read_to_string(&summary).expect("a summary"));
    assert!(later["prometheus"].starts_with("# HELP ") && later["hdr"].contains("1/(1-Percentile)"));
    if is_installed("promtool") {
        let mut promtool = Command::new("promtool");
        let ran = Ran::to_end(promtool.args(["check", "metrics"]), later["prometheus"].as_bytes()).await;
        assert_eq!((ran.text(), ran.stderr.as_str()), ("", ""));
    }
    let page = Ran::to_end(chinwag().arg("report").arg(&summary), &[]).await;
    assert_eq!(page.text(), std::fs::read_to_string(results.join("report.html")).expect("a page"));

    let history = Ran::to_end(chinwag().arg("report").arg(results.join("history.jsonl")), &[]).await;
    history.assert_failed(2, &["history.jsonl is not the summary.json of an experiment"]);
    let seeds = ["observe", "x.toml", "--seeds", "1..2", "--format", "csv"];
    Ran::to_end(chinwag().args(seeds), &[]).await.assert_failed(2, &["--seeds", "--format"]);
}
