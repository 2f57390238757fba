//! Tests the dashboard in a headless Chromium that is 400 pixels wide, driven over WebDriver with the
//! keyboard only.

use serde_json::json;

use crate::browser::{Browser, ENTER, TAB};
use crate::cluster::TestCluster;
use crate::credentials::create_token;
use crate::http::{HTTP, curl, single_node_with_http, write_certificate};
use crate::process::{Process, chinwag};

#[cfg(feature = "long")]
#[tokio::test]
async fn dashboard_resolves_siblings_and_shows_killed_node_as_down() {
    let mut cluster = TestCluster::start(&["a", "b", "c"], &HTTP).await;
    let client = cluster.client(&["a"]);
    client.put("my/cart", "milk").await.unwrap();
    let (actor, seq) = client.put("my/cart", "<b>eggs</b>").await.unwrap().dot;
    let browser = Browser::open(&cluster.url("a")).await;
    browser.wait_for_text("c\talive\t256").await;
    browser.wait_for_text("Healthy").await;
    browser.wait_for_text("default\t1\t22 B").await;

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

#[cfg(feature = "long")]
#[tokio::test]
async fn sign_in_shows_an_error_only_for_a_rejected_token_and_messages_show_code() {
    let cluster = single_node_with_http(&[]).await;
    let token = create_token(&cluster, "viewer", "monitor").await;
    let [certificate, key] = write_certificate(&cluster, 2099);
    let mut command = chinwag();
    command.arg("gateway").args(HTTP).args(["--http-cert", &certificate, "--http-key", &key]);
    command.args(["--connect", &cluster.address("a").to_string(), "--secret"]).arg(cluster.secret_path());
    let (_gateway, url) = Process::spawn_until_output(&mut command, "serves ").await;

    let browser = Browser::open(&url).await;
    browser.wait_for_text("Enter an access token").await;
    let shows_error = "/rejected:|Cannot refresh/.test(document.body.innerText)";
    assert_eq!(browser.evaluate(shows_error).await, false);
    browser.press(&format!("nonsense{ENTER}")).await;
    browser.wait_for_text("The token was rejected:").await;
    browser.press(&format!("{token}{ENTER}")).await;
    browser.wait_for_text("a\talive").await;
    assert_eq!(browser.evaluate(shows_error).await, false);

    // A request that the role forbids does not end the session.
    let forbidden =
        "import('/common.js').then(it => it.request('v1/buckets/default/keys')).catch(() => 'denied')";
    assert_eq!(browser.evaluate(forbidden).await, "denied");
    assert_eq!(browser.evaluate("document.getElementById('login').hidden").await, true);

    let banner = "import('/health.js').then(health => {
        health.showVerdict('warning', 'Degraded', ['Run `remove <b>`, not `<i>']);
        return document.getElementById('details').innerHTML;
    })";
    assert_eq!(browser.evaluate(banner).await, "<li>Run <code>remove &lt;b&gt;</code>, not `&lt;i&gt;</li>");

    browser.click("//button[.='Sign out']").await;
    browser.wait_for_text("Enter an access token").await;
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
