//! Tests the dashboard in a headless Chromium that is 400 pixels wide, driven over WebDriver.

use serde_json::{Value, json};

use crate::browser::{Browser, ENTER, TAB};
use crate::cluster::TestCluster;
use crate::credentials::{create_token, http_client};
use crate::http::{HTTP, curl, single_node_with_http, write_certificate};
use crate::process::{Process, chinwag, satisfied, wait_until};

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
    assert_sizes_have_one_unit_and_count_hidden_rows(&browser).await;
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
    let (_gateway, url) = start_tls_gateway(&cluster).await;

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

#[cfg(feature = "long")]
#[tokio::test]
async fn nothing_that_a_revoked_token_has_read_remains_for_the_next_user() {
    let cluster = single_node_with_http(&[]).await;
    cluster.client(&["a"]).put("private-key", "private-value").await.unwrap();
    let first_token = create_token(&cluster, "first", "admin").await;
    let second_token = create_token(&cluster, "second", "monitor").await;
    let (_gateway, url) = start_tls_gateway(&cluster).await;
    let browser = Browser::open(&url).await;
    browser.wait_for_text("Enter an access token").await;
    browser.press(&format!("{first_token}{ENTER}")).await;
    browser.wait_for_text("a\talive").await;
    browser.click("//button[.='List']").await;
    browser.wait_for_text("private-key").await;
    browser.click("//button[.='private-key']").await;
    browser.wait_for_text("private-value").await;

    cluster.run("a", &["auth", "credential", "revoke", "first"]).await.text();
    browser.wait_for_text("The token was rejected:").await;
    let remains =
        "(document.body.textContent + [...document.querySelectorAll('input, textarea')].map(it => it.value))
        .match(/private-\\w+/g)";
    assert_eq!(browser.evaluate(remains).await, Value::Null);
    assert_eq!(browser.evaluate("sessionStorage.token").await, Value::Null);
    browser.press(&format!("{second_token}{ENTER}")).await;
    browser.wait_for_text("a\talive").await;
    assert_eq!(browser.evaluate(remains).await, Value::Null);
}

/// The dashboard of a single node, and that node's HTTP API.
struct KeyEditor {
    browser: Browser,
    cluster: TestCluster,
}

impl KeyEditor {
    async fn open() -> Self {
        let cluster = single_node_with_http(&[]).await;
        Self { browser: Browser::open(&cluster.url("a")).await, cluster }
    }

    /// `path` has the form `BUCKET/keys/KEY`.
    fn url(&self, path: &str) -> String {
        format!("{}/v1/buckets/{path}", self.cluster.url("a"))
    }

    async fn store(&self, path: &str, value: &'static [u8]) {
        http_client().put(self.url(path)).body(value).send().await.unwrap().error_for_status().unwrap();
    }

    /// Returns the values of a key's siblings, and whether the key expires.
    async fn stored(&self, path: &str) -> (Value, bool) {
        let document = curl(&self.url(path), &[]).await.json();
        let values = document["siblings"].as_array().unwrap().iter().map(|it| it["value"].clone());
        (values.collect(), document["ttl_ms"].is_u64())
    }

    async fn get(&self, bucket: &str, key: &str) {
        self.browser.fill("bucket", bucket).await;
        self.browser.fill("key", &format!("{key}{ENTER}")).await;
        self.browser.wait_for_text(&format!("{key} has ")).await;
    }

    /// Clicks a button twice before any response arrives, and waits until the page shows only `value`.
    async fn double_click(&self, selector: &str, value: &str) {
        let script =
            format!("(button => (button.click(), button.click()))(document.querySelector('{selector}'))");
        self.browser.evaluate(&script).await;
        wait_until("the page shows the new value", async || {
            let shown = self
                .browser
                .evaluate("[...document.querySelectorAll('#siblings pre')].map(it => it.textContent)")
                .await;
            satisfied(shown == json!([value]), shown)
        })
        .await;
    }

    async fn offers_put(&self) -> bool {
        self.browser.evaluate("document.querySelector('#reconcile button:enabled')?.checkVisibility()").await
            == true
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn the_editor_writes_once_and_keeps_the_expiry() {
    let editor = KeyEditor::open().await;
    for _ in 0..2 {
        editor.store("default/keys/binary?ttl=1h", b"\xff\r\n").await;
    }
    editor.get("default", "binary").await;
    editor.double_click("#siblings button", "ff 0d 0a").await;
    assert_eq!(editor.stored("default/keys/binary").await, (json!([{ "base64": "/w0K" }]), true));

    editor.cluster.run("a", &["bucket", "create", "cache", "--ttl", "1h"]).await.text();
    for (bucket, ttl) in [("default", "1h"), ("lww", "1h"), ("register", "1h"), ("cache", "off")] {
        let path = format!("{bucket}/keys/cart");
        editor.store(&format!("{path}?ttl={ttl}"), b"milk").await;
        editor.get(bucket, "cart").await;
        editor.browser.fill("merged", "tea").await;
        editor.double_click("#reconcile button", "tea").await;
        assert_eq!(editor.stored(&path).await, (json!(["tea"]), ttl != "off"), "{bucket}");
    }
    for (bucket, expires) in [("cache", true), ("register", false)] {
        editor.get(bucket, "new").await;
        editor.browser.fill("merged", "tea").await;
        editor.double_click("#reconcile button", "tea").await;
        assert_eq!(editor.stored(&format!("{bucket}/keys/new")).await, (json!(["tea"]), expires), "{bucket}");
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn the_editor_refuses_a_write_that_its_user_did_not_mean() {
    let editor = KeyEditor::open().await;
    let browser = &editor.browser;
    editor.cluster.run("a", &["bucket", "create", "typed", "--kind", "typed"]).await.text();
    for (bucket, key, value) in
        [("default", "binary", &b"\xff"[..]), ("default", "lines", b"a\r\nb"), ("typed", "counter", b"1")]
    {
        editor.store(&format!("{bucket}/keys/{key}"), value).await;
        editor.get(bucket, key).await;
        assert!(!editor.offers_put().await, "{key}");
        browser.wait_for_text("This page ").await;
    }

    editor.store("lww/keys/cart", b"milk").await;
    for field in ["key", "bucket"] {
        editor.get("lww", "cart").await;
        assert!(!editor.offers_put().await, "the value is unedited");
        browser.fill("merged", "tea").await;
        assert!(editor.offers_put().await);
        browser.fill(field, "other").await;
        assert!(!editor.offers_put().await, "{field}");
    }

    editor.get("lww", "cart").await;
    editor.store("lww/keys/cart", b"eggs").await;
    browser.fill("merged", &format!("tea{TAB}{ENTER}")).await;
    browser.wait_for_text("The key has changed").await;
    assert_eq!(editor.stored("lww/keys/cart").await, (json!(["eggs"]), false));
}

/// A script that holds the page's read of the key `s`. `release()` resolves once the page has processed that read.
const HOLD_READ: &str = "void (send => window.fetch = async (path, options) => {
    const response = await send(path, options);
    if (!path.includes('/key?key=%73&')) return response;
    const body = await response.json();
    response.json = async () => body;
    return new Promise(resolve => window.release = () => (resolve(response), new Promise(done => setTimeout(done))));
})(window.fetch)";

#[cfg(feature = "long")]
#[tokio::test]
async fn a_slow_lookup_does_not_replace_a_later_one() {
    let editor = KeyEditor::open().await;
    let browser = &editor.browser;
    editor.store("default/keys/s", b"slow").await;
    editor.store("default/keys/cart", b"milk").await;
    browser.evaluate(HOLD_READ).await;
    browser.fill("key", &format!("s{ENTER}")).await;
    wait_until("the read is held", async || {
        satisfied(browser.evaluate("'release' in window").await == true, "no read")
    })
    .await;
    editor.get("default", "cart").await;
    assert_eq!(
        browser.evaluate("release().then(() => document.getElementById('merged').value)").await,
        "milk"
    );
}

async fn start_tls_gateway(cluster: &TestCluster) -> (Process, String) {
    let [certificate, key] = write_certificate(cluster, 2099);
    let mut command = chinwag();
    command.arg("gateway").args(HTTP).args(["--http-cert", &certificate, "--http-key", &key]);
    command.args(["--connect", &cluster.address("a").to_string(), "--secret"]).arg(cluster.secret_path());
    Process::spawn_until_output(&mut command, "serves ").await
}

async fn assert_sizes_have_one_unit_and_count_hidden_rows(browser: &Browser) {
    let script = "import('/sizes.js').then(({ showSizes }) => {
        const rows = Array.from({ length: 12 }, () => ({ name: 'x', keys: 1, bytes: 1010, free_bytes: 1023 << 10 }));
        showSizes({ buckets: rows, nodes: rows });
        return ['bucket-sizes', 'disks'].flatMap(id => [...document.getElementById(id).rows].slice(9).map(it => it.innerText.trim()));
    })";
    assert_eq!(
        browser.evaluate(script).await,
        json!(["x\t1\t1,010 B", "and 2 more", "x\t1,023 KiB", "and 2 more"])
    );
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
