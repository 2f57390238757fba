//! Tests the lab's server with curl, and its page and replay by clicking in a headless Chromium.

use std::fs::{read_to_string, write};
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::browser::{Browser, ENTER, TAB};
use crate::http::curl;
use crate::process::{CommandOutput, Process, chinwag, satisfied, wait_until};

/// A value that would break a page or a script that did not escape it.
const MARKUP: &str = r#"</script><b>"tea" \ {{style}}"#;

async fn serve(directory: &Path) -> (Process, String) {
    Process::spawn_until_output(chinwag().args(["lab", "--web"]).current_dir(directory), "running at ").await
}

async fn wait_until_idle(browser: &Browser) {
    wait_until("the page is idle", async || {
        let busy = browser.evaluate("document.querySelector('main').ariaBusy").await;
        satisfied(busy == "false", busy)
    })
    .await;
}

/// Clicks the controls with these labels in order, and waits for the lab after each.
async fn click(browser: &Browser, labels: &[&str]) {
    for label in labels {
        browser.click(&format!("//*[@aria-label='{label}'] | //button[text()='{label}']")).await;
        wait_until_idle(browser).await;
    }
}

async fn text_of(browser: &Browser, selector: &str) -> String {
    let text = browser.evaluate(&format!("document.querySelector({selector:?}).innerText")).await;
    text.as_str().unwrap().to_owned()
}

async fn assert_shows(browser: &Browser, selector: &str, parts: &[&str]) {
    let text = text_of(browser, selector).await;
    assert!(parts.iter().all(|part| text.contains(part)), "{selector} lacks one of {parts:?}: {text}");
}

async fn assert_fits_and_logs_nothing(browser: &Browser) {
    assert_eq!(browser.evaluate("document.documentElement.scrollWidth").await, 400);
    // A request to any other host would fail, and would appear in the browser's console.
    assert_eq!(browser.post("/se/log", json!({ "type": "browser" })).await, json!([]));
}

async fn export_script_and_replay(browser: &Browser, directory: &Path) -> [PathBuf; 2] {
    let downloads = json!({ "behavior": "allow", "downloadPath": directory });
    browser
        .post("/goog/cdp/execute", json!({ "cmd": "Page.setDownloadBehavior", "params": downloads }))
        .await;
    click(browser, &["Export", "Script", "Export", "Replay"]).await;
    let [script, replay] = ["session.lab", "session.html"].map(|name| directory.join(name));
    for file in [&script, &replay] {
        let has_content = || file.metadata().is_ok_and(|metadata| metadata.len() > 0);
        wait_until("the download", async || satisfied(has_content(), file)).await;
    }
    [script, replay]
}

#[cfg(feature = "long")]
#[tokio::test]
async fn clicks_create_siblings_and_both_exports_reproduce_them() {
    let directory = tempfile::tempdir().unwrap();
    let (mut server, url) = serve(directory.path()).await;
    let browser = Browser::open(&url).await;
    wait_until_idle(&browser).await;

    click(&browser, &["Link between a and c", "Cut both directions", "Node b, running", "Kill"]).await;
    browser.click("//option[.='one']").await;
    click(&browser, &["Put", "Client y", "Use for requests"]).await;
    browser.press(&format!("{TAB}{MARKUP}{ENTER}")).await;
    wait_until_idle(&browser).await;
    assert_shows(&browser, "[aria-label='Store of c']", &[MARKUP, "c:1"]).await;
    click(&browser, &["Heal", "Node b, killed", "Restart", "Settle"]).await;
    assert_shows(&browser, "[aria-label='Store of b']", &["milk", MARKUP, "a:1 c:1"]).await;

    browser.click("//input[@name='stepwise']").await;
    click(&browser, &["Get", "Step"]).await;
    assert_shows(&browser, "#messages", &["c → a", "read cart", "in flight"]).await;
    click(&browser, &["Node a, running", "Kill and erase the disk", "Undo", "Run 1s"]).await;
    assert_shows(&browser, "#transcript", &["(2 siblings)"]).await;
    assert_fits_and_logs_nothing(&browser).await;

    let [script, replay] = export_script_and_replay(&browser, directory.path()).await;
    let shown = "[...document.querySelectorAll('#transcript pre')].map(it => it.textContent).join('')";
    let printed = CommandOutput::run(chinwag().arg("lab").arg(script), b"").await;
    assert_eq!(browser.evaluate(shown).await, printed.text());

    let stores = text_of(&browser, "#stores").await;
    let clock = text_of(&browser, "#clock").await;
    server.kill();
    browser.post("/url", json!({ "url": format!("file://{}", replay.display()) })).await;
    assert_ne!(text_of(&browser, "#stores").await, stores);
    click(&browser, &["Last command"]).await;
    assert_eq!(text_of(&browser, "#stores").await, stores);
    assert_eq!(text_of(&browser, "#clock").await, clock);
    assert_fits_and_logs_nothing(&browser).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn lesson_asks_before_it_shows_and_the_command_box_completes() {
    let directory = tempfile::tempdir().unwrap();
    let (mut server, url) = serve(directory.path()).await;
    let browser = Browser::open(&url).await;
    wait_until_idle(&browser).await;

    click(&browser, &["Lessons", "3. Read repair"]).await;
    while text_of(&browser, "#continue").await.starts_with("Next") {
        click(&browser, &["Next"]).await;
    }
    assert!(!text_of(&browser, "#transcript").await.contains("run 30s"));
    click(&browser, &["Your prediction"]).await;
    browser.press(&format!("milk{ENTER}")).await;
    wait_until_idle(&browser).await;
    browser.post("/refresh", json!({})).await;
    wait_until_idle(&browser).await;
    assert_shows(&browser, "#transcript", &["Predict", "Your prediction: milk", "run 30s"]).await;
    let [script, replay] = export_script_and_replay(&browser, directory.path()).await;
    assert!(read_to_string(script).unwrap().contains("?\n#! milk\nrun 30s\n"));
    assert!(read_to_string(replay).unwrap().contains(r#""prediction":"milk""#));

    click(&browser, &["Command"]).await;
    browser.press(&format!("ki{TAB}")).await;
    wait_until_idle(&browser).await;
    browser.press(&format!("z{ENTER}")).await;
    browser.wait_for_text("z is not a node").await;
    assert_fits_and_logs_nothing(&browser).await;

    let background = "getComputedStyle(document.body).backgroundColor";
    let light = browser.evaluate(background).await;
    click(&browser, &["Switch between light and dark"]).await;
    assert_ne!(browser.evaluate(background).await, light);

    server.kill();
    click(&browser, &["Settle"]).await;
    browser.wait_for_text("cannot reach the lab").await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn challenge_is_solved_by_dropping_one_message() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, url) = serve(directory.path()).await;
    let browser = Browser::open(&url).await;
    wait_until_idle(&browser).await;

    click(&browser, &["Challenges", "1. A stale read with R + W = N", "Judge"]).await;
    assert_shows(&browser, "#transcript", &["Your task", "not solved"]).await;
    click(&browser, &["Link between a and c", "Hold a → c", "Put"]).await;
    browser.click("//li[contains(., 'a → c')]//button").await;
    click(&browser, &["Drop"]).await;
    assert_shows(&browser, "[aria-label='Store of c']", &["missing", "differs from a, b"]).await;

    browser.click("//option[.='y']").await;
    click(&browser, &["Get"]).await;
    assert_shows(&browser, "#messages .stale", &["c → y"]).await;
    assert_shows(&browser, "#transcript > :last-child", &["missed `x put cart milk`", "was dropped"]).await;
    click(&browser, &["Judge"]).await;
    assert_shows(&browser, "#transcript .solved", &["solved"]).await;
    assert_fits_and_logs_nothing(&browser).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn only_a_change_to_an_earlier_state_discards_the_later_commands() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, url) = serve(directory.path()).await;
    let browser = Browser::open(&url).await;
    wait_until_idle(&browser).await;
    click(&browser, &["Put", "Node b, running", "Kill", "Previous command", "Export", "History"]).await;
    assert_eq!(text_of(&browser, "#position").await, "4 of 5");
    assert_shows(&browser, "#transcript", &["Download history.jsonl"]).await;

    for (command, selector, text) in [
        ("help kill", "#transcript > :last-child", "disk="),
        ("store b", "#transcript > :last-child", "b: cart"),
        ("diagram svg=out.svg", "#transcript > :last-child", "Download out.svg"),
        ("expect hints a 7", "#transcript > :last-child", "expectation failed"),
        ("deliver a -> b", "#transcript > :last-child", "there is no pending"),
        ("mark", "#error", "only after the last command"),
    ] {
        browser.fill("command", &format!("{command}{ENTER}")).await;
        wait_until_idle(&browser).await;
        assert_shows(&browser, selector, &[text]).await;
        assert_eq!(text_of(&browser, "#position").await, "4 of 5", "{command}");
    }

    browser.post("/refresh", json!({})).await;
    wait_until_idle(&browser).await;
    assert_shows(&browser, "#transcript > :last-child", &["kill b"]).await;
    click(&browser, &["Previous command", "Previous command", "Heal"]).await;
    assert_eq!(text_of(&browser, "#position").await, "4 of 4");
    assert_fits_and_logs_nothing(&browser).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn server_rejects_other_sites_and_large_bodies_and_touches_no_files() {
    let directory = tempfile::tempdir().unwrap();
    write(directory.path().join("private.lab"), "cluster a").unwrap();
    let (_server, url) = serve(directory.path()).await;
    let origin = format!("Origin: {}", url.trim_end_matches('/'));
    let load = r#"{"type": "load"}"#;
    let large = format!("{load}{}", " ".repeat(64 << 10));
    for (path, arguments, status) in [
        ("", &["-H", "Host: localhost:9000"][..], "200"),
        ("", &["-H", "Host: localhost.example.com"], "403"),
        ("private.lab", &[], "404"),
        ("api", &["--json", load, "-H", &origin], "200"),
        ("api", &["--json", load], "403"),
        ("api", &["--json", load, "-H", "Origin: http://127.0.0.1:1"], "403"),
        ("api", &["--json", load, "-H", "Origin: http://example.com", "-H", "Host: example.com"], "403"),
        ("api", &["--json", "{", "-H", &origin], "400"),
        ("api", &["--json", &large, "-H", &origin], "413"),
    ] {
        let arguments = [arguments, &["-o", "/dev/null", "-w", "%{http_code}"]].concat();
        assert_eq!(curl(&format!("{url}{path}"), &arguments).await.text(), status, "{arguments:?}");
    }

    let change = json!({ "execute": { "after": 3, "command": "diagram svg=out.svg" } });
    let diagram = json!({ "type": "change", "revision": 0, "change": change });
    let response = curl(&format!("{url}api"), &["--json", &diagram.to_string(), "-H", &origin]).await.json();
    assert_eq!(response["update"]["frames"][0]["output"]["file"]["path"], "out.svg");
    assert!(!directory.path().join("out.svg").exists());
}

#[tokio::test]
async fn replay_of_a_failing_script_is_written_and_the_exit_code_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    let replay = directory.path().join("replay.html");
    let script = b"cluster a n=1\nexpect hints a 7\n";
    let output = CommandOutput::run(chinwag().args(["lab", "-", "--html"]).arg(&replay), script).await;
    output.assert_failed(1, &["line 2", "wrote"]);
    assert!(read_to_string(replay).unwrap().contains(r#""unmet_expectation":""#));
}
