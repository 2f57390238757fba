//! Tests that a browser and other programs can read the results of an experiment.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::browser::Browser;
use crate::process::{CommandOutput, chinwag, satisfied, wait_until};

/// The names under which Chromium is looked for on the `PATH`.
const BROWSERS: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];

/// Simulates ten seconds with one crash. Returns the command's output and the results directory.
async fn run_experiment(directory: &Path, flags: &[&str]) -> (CommandOutput, PathBuf) {
    let scenario = directory.join("crash.toml");
    let text = "name = \"crash\"\nduration = \"10s\"\n\n[[step]]\nat = \"2s\"\nphase = \"down\"\ncrash = \"replica2\"\n\n\
                [[step]]\nat = \"6s\"\nphase = \"back\"\nrestart = \"replica2\"\n";
    std::fs::write(&scenario, text).expect("a temporary file can be written");
    let out = directory.join("out");
    let mut command = chinwag();
    command.args(["experiment", "run"]).arg(scenario).args(["--rate", "200", "--out"]).arg(&out).args(flags);
    let output = CommandOutput::run(&mut command, &[]).await;
    let results = std::fs::read_dir(out).expect("results were written").next().expect("one run");
    (output, results.expect("a directory").path())
}

fn find_browser() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let candidates = std::env::split_paths(&path).flat_map(|folder| BROWSERS.map(|name| folder.join(name)));
    candidates.into_iter().find(|path| path.is_file())
}

/// Loads a page in the browser. Returns the URLs that the page requested, and the console messages.
fn load_page(browser: &Path, page: &Path, directory: &Path) -> (Vec<String>, Vec<String>) {
    let log = directory.join("network.json");
    let mut command = Command::new(browser);
    command.args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"]);
    command.args([
        "--disable-background-networking",
        "--disable-component-update",
        "--enable-logging=stderr",
    ]);
    // Chromium contacts Google's hosts regardless of its flags, so block name resolution.
    command.arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1");
    command.arg(format!("--user-data-dir={}", directory.join("profile").display()));
    command.arg(format!("--log-net-log={}", log.display()));
    // Chromium does not start as root with its sandbox enabled.
    if std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0) {
        command.arg("--no-sandbox");
    }
    let output =
        command.arg("--dump-dom").arg(page).output().expect("a browser that is there can be started");
    let stderr = String::from_utf8_lossy(&output.stderr);
    let console = stderr.lines().filter(|line| line.contains(":CONSOLE:")).map(str::to_owned).collect();
    let log = std::fs::read(log).unwrap_or_else(|error| panic!("no log of the network ({error}): {stderr}"));
    let log: Value = serde_json::from_slice(&log).expect("the log is JSON");
    let events = log["events"].as_array().expect("a log has events").iter().map(|event| &event["params"]);
    // The browser's own requests have no initiating origin.
    let page_requests = events.filter(|it| it["initiator"].as_str().is_some_and(|it| it != "not an origin"));
    (page_requests.map(|it| it["url"].to_string()).collect(), console)
}

#[cfg(feature = "long")]
#[tokio::test]
async fn report_page_is_self_contained() {
    let browser = find_browser().expect("Chromium is not on the path; `.ci/run long` installs it");
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let control_page = directory.path().join("needy.html");
    let text = "<!DOCTYPE html><img src=\"http://127.0.0.1:9/x.png\"><script>console.log(\"heard\")</script>";
    std::fs::write(&control_page, text).expect("a temporary file can be written");
    let (requested, console) = load_page(&browser, &control_page, directory.path());
    assert!(requested.iter().any(|url| url.contains("/x.png")), "requests are seen: {requested:?}");
    assert!(console.iter().any(|line| line.contains("heard")), "the console is heard: {console:?}");

    let (output, results) = run_experiment(directory.path(), &["--consistency", "mixed"]).await;
    output.text();
    let found = load_page(&browser, &results.join("report.html"), directory.path());
    assert_eq!(found, (Vec::new(), Vec::new()));
}

/// A script that presses every export button, and returns the name and contents of each download.
const EXPORT_ALL: &str = "(async () => {
    const files = [];
    let blob;
    URL.createObjectURL = created => { blob = created; };
    HTMLAnchorElement.prototype.click = function () { files.push(Promise.all([this.download, blob.text()])); };
    for (const button of document.querySelectorAll('.export button')) await button.onclick();
    return Promise.all(files);
})()";

/// A script that chooses another option in the first chart's menu and resizes the chart. It returns the chosen
/// option, and the option after the chart was drawn again.
const CHOOSE_AND_RESIZE: &str = "new Promise(resolve => {
    const chart = document.querySelector('.chart');
    const menu = chart.querySelector('select');
    menu.value = menu.querySelector('option:not(:checked)').value;
    menu.dispatchEvent(new Event('change'));
    new MutationObserver(() => {
        const redrawn = chart.querySelector('select');
        if (redrawn && redrawn !== menu) resolve([menu.value, redrawn.value]);
    }).observe(chart, { childList: true, subtree: true });
    chart.style.width = '300px';
})";

#[cfg(feature = "long")]
#[tokio::test]
async fn a_chart_keeps_the_choice_in_its_menu_when_it_is_resized() {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let (_, results) = run_experiment(directory.path(), &["--consistency", "mixed"]).await;
    let browser = Browser::open(&format!("file://{}", results.join("report.html").display())).await;
    let has_menu = "document.querySelector('.chart select') !== null";
    wait_until("the chart is drawn", async || satisfied(browser.evaluate(has_menu).await == true, "no menu"))
        .await;
    let choices = browser.evaluate(CHOOSE_AND_RESIZE).await;
    assert_eq!(choices[1], choices[0]);
}

/// Checks that all charts of a page are drawn, fit a phone's screen and can be exported.
async fn assert_charts_work(page: &Path) {
    let browser = Browser::open(&format!("file://{}", page.display())).await;
    let files: Vec<(String, String)> = serde_json::from_value(browser.evaluate(EXPORT_ALL).await).unwrap();
    assert_eq!(
        browser.evaluate("2 * document.querySelectorAll('.plot:has(svg path)').length").await,
        files.len()
    );
    assert!(files.iter().all(|(_, contents)| !contents.is_empty() && !contents.contains("NaN")));
    assert!(
        files.iter().all(|(_, contents)| !contents.contains("light-dark(") && !contents.contains("var("))
    );
    let file = |name: &str| &files.iter().find(|file| file.0 == name).expect(name).1;
    assert_eq!(files[0].0, "rates-by-phase.svg");
    assert!(
        files[0].1.contains("2-6 s: down") && files[0].1.contains("mark-rule"),
        "the bars have error bars"
    );
    let svg = file("failed-requests-over-time.svg");
    assert!(svg.starts_with("<svg xmlns=") && svg.contains("mark-line"), "{svg}");
    assert_eq!(svg.matches(">crash</text>").count(), 2, "the band and the legend are labelled");
    let csv = file("failed-requests-over-time.csv");
    assert!(csv.starts_with("series,time (s),failed requests (%),") && csv.lines().count() > 50, "{csv}");

    assert_eq!(browser.evaluate("document.body.innerText.includes('`')").await, false);

    let point =
        "document.querySelector('[aria-label=\"failed requests over time\"] .role-mark.mark-symbol path')";
    browser
        .evaluate(&format!("{point}.dispatchEvent(new PointerEvent('pointermove', {{ bubbles: true }}))"))
        .await;
    browser.wait_for_text("out of\t").await;
    assert_eq!(browser.evaluate("document.documentElement.scrollWidth").await, 400);
    assert_eq!(browser.post("/se/log", json!({ "type": "browser" })).await, json!([]));
}

#[cfg(feature = "long")]
#[tokio::test]
async fn runs_are_compared_and_their_charts_render_and_export() {
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory can be made"));
    let flags = |level| ["--consistency", level, "--repeat", "5"];
    let (_, one) = run_experiment(directories[0].path(), &flags("one")).await;
    let (_, all) = run_experiment(directories[1].path(), &flags("all")).await;
    let page = directories[0].path().join("comparison.html");
    let mut command = chinwag();
    command.args(["experiment", "compare"]).arg(&one);
    CommandOutput::run(&mut command, &[]).await.assert_failed(2, &["nothing to compare", "second run"]);
    let output = CommandOutput::run(command.arg(&all).arg("--html").arg(&page), &[]).await;
    assert!(output.text().contains("settings that differ"), "{output:?}");
    let comparison = CommandOutput::run(command.arg("--json"), &[]).await.json();
    let mut differences = comparison["groups"][0]["differences"].as_array().unwrap().iter();
    let read_median = differences.find(|it| it["measure"] == "read_p50_ms").unwrap();
    assert_eq!(read_median["verdict"], "higher", "{comparison}");

    assert_charts_work(&one.join("report.html")).await;
    assert_charts_work(&page).await;
}

/// Returns the documentation's Python snippets for reading a history, each with the package that it uses.
fn python_snippets() -> impl Iterator<Item = (&'static str, &'static str)> {
    let blocks = include_str!("../../docs/reference/history.md").split("```python\n").skip(1);
    let blocks = blocks.map(|block| block.split("```").next().expect("there is a first part"));
    let package =
        |block: &'static str| block.lines().next().and_then(|line| line.split([' ', ',']).next_back());
    blocks.map(move |block| (package(block).expect("a block begins with its imports"), block))
}

#[cfg(feature = "long")]
#[tokio::test]
async fn documented_python_snippets_read_the_history() {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let (output, results) = run_experiment(directory.path(), &["--consistency", "mixed"]).await;
    output.text();
    let history = std::fs::read_to_string(results.join("history.jsonl")).expect("a history");
    let lines = history.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let operations: Vec<Value> = lines.filter_map(|mut line| line.get_mut("op").map(Value::take)).collect();
    let actor = operations
        .iter()
        .find_map(|operation| operation["dot"][0].as_u64())
        .expect("a write that was answered");
    assert_eq!(python_snippets().map(|it| it.0).collect::<Vec<_>>(), ["duckdb", "polars", "pandas"]);
    for (package, block) in python_snippets() {
        // Each package has its own list type, but all of them print their items.
        let print_dots = "\ndots = ops['dot']\nprint(len(ops), [*getattr(dots, 'fetchall', lambda: dots)()])";
        let mut python = Command::new("python3");
        python.current_dir(&results).args(["-c", &format!("{block}{print_dots}")]);
        let output = CommandOutput::run(&mut python, &[]).await;
        let (count, dots) = output.text().split_once(' ').expect("a number and a list");
        assert_eq!(count, operations.len().to_string(), "{package}");
        assert!(dots.contains(&actor.to_string()), "{package} keeps 64 bits: {dots}");
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn every_output_format_can_be_regenerated_from_the_summary() {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let (output, results) = run_experiment(
        directory.path(),
        &["--consistency", "mixed", "--format", "csv", "--fail-if", "stale.n > 0"],
    )
    .await;
    assert_eq!(output.code, Some(5), "{output:?}");
    assert!(output.stderr.contains("failed: stale.n is"), "{output:?}");
    let csv = String::from_utf8(output.stdout).expect("text");
    assert!(csv.starts_with("configuration,seed,phase,measure,value,"), "{csv}");
    assert!(csv.lines().all(|line| line.split(',').count() == 11), "{csv}");

    let summary = results.join("summary.json");
    let mut regenerated = std::collections::BTreeMap::new();
    for format in ["csv", "json", "prometheus", "hdr"] {
        let mut command = chinwag();
        command.args(["experiment", "report"]).arg(&summary).args(["--format", format]);
        regenerated.insert(format, CommandOutput::run(&mut command, &[]).await.text().to_owned());
    }
    assert_eq!(regenerated["csv"], csv);
    assert_eq!(regenerated["json"], std::fs::read_to_string(&summary).expect("a summary"));
    assert!(
        regenerated["prometheus"].starts_with("# HELP ") && regenerated["hdr"].contains("1/(1-Percentile)")
    );
    let mut promtool = Command::new("promtool");
    let output =
        CommandOutput::run(promtool.args(["check", "metrics"]), regenerated["prometheus"].as_bytes()).await;
    assert_eq!((output.text(), output.stderr.as_str()), ("", ""));
    let copy = results.join("copy.html");
    let table =
        CommandOutput::run(chinwag().args(["experiment", "report", "--html"]).args([&copy, &summary]), &[])
            .await;
    assert!(table.text().contains("2-6 s: down") && !table.text().contains("<html"), "{}", table.text());
    assert!(std::fs::read(copy).unwrap() == std::fs::read(results.join("report.html")).unwrap());

    let history =
        CommandOutput::run(chinwag().args(["experiment", "report"]).arg(results.join("history.jsonl")), &[])
            .await;
    history.assert_failed(2, &["history.jsonl is not the summary.json of an experiment"]);
}
