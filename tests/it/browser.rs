//! A headless Chromium that is 400 pixels wide, driven over WebDriver.

use std::process::Command;

use serde_json::{Value, json};

use crate::http::curl;
use crate::process::{Process, satisfied, wait_until};

pub(crate) const TAB: char = '\u{e004}';
pub(crate) const ENTER: char = '\u{e007}';

pub(crate) struct Browser {
    session: String,
    _driver: Process,
}

impl Browser {
    pub(crate) async fn open(url: &str) -> Self {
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
        // The certificates of test servers are self-signed.
        let capabilities = json!({ "goog:chromeOptions": options, "acceptInsecureCerts": true });
        let created = browser.post("", json!({ "capabilities": { "alwaysMatch": capabilities } })).await;
        browser.session += &format!("/{}", created["sessionId"].as_str().unwrap());
        browser.post("/url", json!({ "url": url })).await;
        browser
    }

    async fn try_post(&self, path: &str, body: Value) -> Value {
        curl(&format!("{}{path}", self.session), &["--json", &body.to_string()]).await.json()["value"].take()
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Value {
        let response = self.try_post(path, body).await;
        assert!(response["error"].is_null(), "{response}");
        response
    }

    pub(crate) async fn evaluate(&self, expression: &str) -> Value {
        self.post("/execute/sync", script(expression)).await
    }

    /// Clicks the center of the first element that matches `xpath`. Fails if another element covers that point.
    pub(crate) async fn click(&self, xpath: &str) {
        let found = self.post("/element", json!({ "using": "xpath", "value": xpath })).await;
        let id = found.as_object().and_then(|reference| reference.values().next()?.as_str()).unwrap();
        self.post(&format!("/element/{id}/click"), json!({})).await;
    }

    pub(crate) async fn press(&self, keys: &str) {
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

    /// Types `keys` in place of the text of the field `id`.
    pub(crate) async fn fill(&self, id: &str, keys: &str) {
        self.evaluate(&format!(
            "(field => (field.focus(), field.select()))(document.getElementById('{id}'))"
        ))
        .await;
        self.press(keys).await;
    }

    pub(crate) async fn wait_for_text(&self, text: &str) {
        wait_until(text, async || {
            // The script can fail while the page reloads.
            let shown = self.try_post("/execute/sync", script("document.body.innerText")).await;
            satisfied(shown.as_str().is_some_and(|shown| shown.contains(text)), shown)
        })
        .await;
    }
}

fn script(expression: &str) -> Value {
    json!({ "script": format!("return {expression}"), "args": [] })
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
