//! Tests the dashboard in a headless Chromium that is 400 pixels wide, driven over WebDriver with the
//! keyboard only.

use serde_json::json;

use crate::browser::{Browser, ENTER, TAB};
use crate::cluster::TestCluster;
use crate::http::{HTTP, curl};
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
    browser.wait_for_text("Healthy").await;

    browser.press(&format!("{TAB}{TAB}{TAB}my/cart{ENTER}")).await;
    for text in [
        "my/cart has 2 siblings",
        "<b>eggs</b>",
        &format!("dot {actor:016x}:{seq}"),
        "default, quorum\t1\t0%",
    ] {
        browser.wait_for_text(text).await;
    }
    let last_replica =
        browser.evaluate("document.querySelector('#replicas tr:nth-child(3)').innerText").await;
    assert!(last_replica.as_str().unwrap().contains(&format!("{actor:016x}:{seq}")), "{last_replica}");
    let overflows = "[document.documentElement, ...document.querySelectorAll('section')].some(it => it.scrollWidth > Math.min(400, it.clientWidth))";
    assert_eq!(browser.evaluate(overflows).await, false);
    browser.press(&format!("{TAB}{TAB}{TAB}{TAB}{TAB}{TAB}{ENTER}")).await;
    browser.wait_for_text("my/cart has one value").await;
    assert_eq!(cluster.run("b", &["get", "my/cart", "--raw"]).await.text(), "milk\n<b>eggs</b>");

    client.put("my/cart2", "tea").await.unwrap();
    browser.click("//button[.='List']").await;
    browser.wait_for_text("my/cart2").await;
    assert_rates_skip_restarted_nodes(&browser).await;
    let activity = curl(&format!("{}/v1/activity", cluster.url("a")), &[]).await.json();
    assert!(activity["nodes"]["b"]["latency"]["+Inf"].as_u64().unwrap() > 0, "{activity}");

    let light = browser.evaluate("getComputedStyle(document.body).backgroundColor").await;
    let dark = json!({ "features": [{ "name": "prefers-color-scheme", "value": "dark" }] });
    browser.post("/goog/cdp/execute", json!({ "cmd": "Emulation.setEmulatedMedia", "params": dark })).await;
    assert_ne!(browser.evaluate("getComputedStyle(document.body).backgroundColor").await, light);
    // A request to any other host would fail, and would appear in the browser's console.
    assert_eq!(browser.post("/se/log", json!({ "type": "browser" })).await, json!([]));

    cluster.kill("c");
    browser.wait_for_text("c\tdown").await;
    browser.wait_for_text("Degraded").await;
    cluster.interrupt("b").await;
    browser.wait_for_text("Critical").await;
    cluster.kill("a");
    browser.wait_for_text("Cannot refresh").await;
}

async fn assert_rates_skip_restarted_nodes(browser: &Browser) {
    let node = |generation: u64, scale: u64| {
        json!({
            "generation": generation,
            "requests": { "get": 60 * scale, "register_read": 0, "put": 40 * scale },
            "outcomes": { "ok": 90 * scale, "invalid": 2 * scale, "unavailable": 8 * scale },
            "reads": {
                "fresh": 30 * scale, "stale": 15 * scale, "undecided": 9 * scale, "unverified": 6 * scale,
            },
            "latency": { "0.1": 0, "0.2": 100 * scale, "1": 100 * scale, "+Inf": 100 * scale },
        })
    };
    let before = json!({ "time": 0, "nodes": { "a": node(1, 1), "b": node(1, 1) } });
    let after = json!({ "time": 2000, "nodes": { "a": node(1, 2), "b": node(2, 9), "c": node(1, 9) } });
    let script = format!("import('/activity.js').then(module => module.pointBetween({before}, {after}))");
    let expected = json!({
        "start": 0, "end": 2000, "reads": 30, "writes": 20, "failed": 0.08, "rejected": 0.02,
        "median": 150, "p99": 199, "at least": 0.25, "at most": 0.5,
    });
    assert_eq!(browser.evaluate(&script).await, expected);
}
