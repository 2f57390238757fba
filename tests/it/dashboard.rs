//! Tests the dashboard in a headless Chromium that is 400 pixels wide, driven over WebDriver with the
//! keyboard only.

use serde_json::json;

use crate::browser::{Browser, ENTER, TAB};
use crate::cluster::TestCluster;
use crate::http::HTTP;
use crate::process::is_installed;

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
    browser.wait_for_text("Cannot refresh").await;
}
