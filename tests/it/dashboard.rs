//! Tests the dashboard in a headless Chromium that is 400 pixels wide, driven over WebDriver with the
//! keyboard only.

use std::process::Command;

use serde_json::{Value, json};

use crate::cluster::TestCluster;
use crate::http::{HTTP, curl};
use crate::process::{Process, is_installed, satisfied, wait_until};

const TAB: char = '\u{e004}';
const ENTER: char = '\u{e007}';

struct Browser {
    session: String,
    _driver: Process,
}

impl Browser {
    async fn open(url: &str) -> Self {
        let (driver, port) = Process::spawn_until_output(
            Command::new("chromedriver").arg("--port=0"),
            "successfully on port ",
        )
        .await;
        let mut browser = Self {
            session: format!("http://127.0.0.1:{}/session", port.trim_end_matches('.')),
            _driver: driver,
        };
        let args = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--no-proxy-server",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
        ];
        let options =
            json!({ "args": args, "mobileEmulation": { "deviceMetrics": { "width": 400, "height": 800 } } });
        let created = browser
            .post("", json!({ "capabilities": { "alwaysMatch": { "goog:chromeOptions": options } } }))
            .await;
        browser.session += &format!("/{}", created["sessionId"].as_str().unwrap());
        browser.post("/url", json!({ "url": url })).await;
        browser
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        let response = curl(&format!("{}{path}", self.session), &["--json", &body.to_string()]).await.json()
            ["value"]
            .take();
        assert!(response["error"].is_null(), "{response}");
        response
    }

    async fn evaluate(&self, expression: &str) -> Value {
        self.post("/execute/sync", json!({ "script": format!("return {expression}"), "args": [] })).await
    }

    async fn press(&self, keys: &str) {
        let strokes: Value = keys
            .chars()
            .flat_map(|key| ["keyDown", "keyUp"].map(|action| json!({ "type": action, "value": key })))
            .collect();
        self.post(
            "/actions",
            json!({ "actions": [{ "type": "key", "id": "keyboard", "actions": strokes }] }),
        )
        .await;
    }

    async fn wait_for_text(&self, text: &str) {
        wait_until(text, async || {
            let shown = self.evaluate("document.body.innerText").await;
            satisfied(shown.as_str().unwrap().contains(text), shown)
        })
        .await;
    }
}

impl Drop for Browser {
    /// Ends the WebDriver session, because the browser would otherwise outlive its driver.
    fn drop(&mut self) {
        Command::new("curl")
            .args(["--noproxy", "*", "-m", "20", "-X", "DELETE", &self.session])
            .output()
            .ok();
    }
}

#[tokio::test]
async fn dashboard_resolves_siblings_and_shows_killed_node_as_down() {
    if !is_installed("chromedriver") {
        return;
    }
    let mut cluster = TestCluster::start(&["a", "b", "c"], &HTTP).await;
    let client = cluster.client(&["a"]);
    client.put("my/cart", "milk").await.unwrap();
    let (actor, seq) = client.put("my/cart", "<b>eggs</b>").await.unwrap().dot;
    let browser = Browser::open(&cluster.url("a")).await;
    browser.wait_for_text("c\talive\t256").await;

    browser.press(&format!("{TAB}{TAB}{TAB}my/cart{ENTER}")).await;
    for text in [
        "my/cart has 2 siblings",
        "<b>eggs</b>",
        &format!("dot {actor:016x}:{seq}"),
        "default, quorum\t1\t0 %",
        "put\t2\t≤",
    ] {
        browser.wait_for_text(text).await;
    }
    let overflows = "[document.documentElement, ...document.querySelectorAll('section')].some(it => it.scrollWidth > Math.min(400, it.clientWidth))";
    assert_eq!(browser.evaluate(overflows).await, false);
    browser.press(&format!("{TAB}{TAB}{TAB}{TAB}{TAB}{ENTER}")).await;
    browser.wait_for_text("my/cart has one value").await;
    assert_eq!(cluster.run("b", &["get", "my/cart", "--raw"]).await.text(), "milk\n<b>eggs</b>");

    let light = browser.evaluate("getComputedStyle(document.body).backgroundColor").await;
    let dark = json!({ "features": [{ "name": "prefers-color-scheme", "value": "dark" }] });
    browser.post("/goog/cdp/execute", json!({ "cmd": "Emulation.setEmulatedMedia", "params": dark })).await;
    assert_ne!(browser.evaluate("getComputedStyle(document.body).backgroundColor").await, light);
    // A request to any other host would fail, and would appear in the browser's console.
    assert_eq!(browser.post("/se/log", json!({ "type": "browser" })).await, json!([]));

    cluster.kill("c");
    browser.wait_for_text("c\tdown").await;
    cluster.kill("a");
    browser.wait_for_text("Not up to date").await;
}
