//! Tests of listings, batches and watches, while nodes stop and restart.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::{Consistency, KeySelector, Watch};
use reqwest::RequestBuilder;

use crate::cluster::TestCluster;
use crate::credentials::http_client;
use crate::http::single_node_with_http;
use crate::process::{Process, WAIT_TIMEOUT, chinwag, satisfied, wait_until};

/// A local copy of the keys that a watch has reported.
#[derive(Default)]
pub(crate) struct WatchMirror {
    pub(crate) keys: BTreeMap<Bytes, Vec<Bytes>>,
    pub(crate) resets: u32,
}

impl WatchMirror {
    pub(crate) async fn follow(&mut self, watch: &mut Watch, until: impl Fn(&Self) -> bool) {
        while !until(self) {
            let changes = tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await.unwrap().unwrap();
            if changes.is_reset {
                *self = Self { resets: self.resets + 1, ..Self::default() };
            }
            self.keys.extend(changes.entries.into_iter().map(|entry| (entry.key.clone(), entry.values())));
            self.keys.retain(|_, values| !values.is_empty());
        }
    }
}

#[tokio::test]
async fn listing_is_correct_with_a_stale_replica_and_reports_when_incomplete() {
    let flags = ["--hinted-handoff", "off", "--anti-entropy", "off", "--read-repair", "off"];
    let mut cluster = TestCluster::start(&["a", "b", "c"], &flags).await;
    let client = cluster.client(&["a"]);
    let mut written = client
        .consistency(Consistency::All)
        .put_many(["j", "k/1", "k/3", "l", "k/2"].map(|key| (key, "v", None)))
        .await
        .unwrap();
    cluster.interrupt("c").await;
    client.delete("k/2", written.pop().unwrap().context).await.unwrap();
    client.put("k/4", "v").await.unwrap();
    let incomplete = cluster.run("a", &["list", "k/", "--consistency", "all"]).await;
    incomplete.assert_failed(4, &["incomplete", "c: node is unreachable"]);
    assert_eq!(incomplete.stdout, b"k/1\nk/3\nk/4\n");
    let mut watch = client
        .consistency(Consistency::All)
        .with_timeout(Duration::from_millis(200))
        .watch(KeySelector::One("j".into()));
    assert!(watch.next().await.unwrap().outage.is_some());

    cluster.restart(&["c"]).await;
    wait_until("c counts", async || {
        let output = cluster.run("c", &["list", "--consistency", "all"]).await;
        satisfied(output.code == Some(0), output)
    })
    .await;
    assert_eq!(cluster.run("c", &["list"]).await.text(), "j\nk/1\nk/3\nk/4\nl\n");
    assert_eq!(
        cluster.run("c", &["list", "--after", "k/1", "--limit", "1", "--json"]).await.json()["key"],
        "k/3"
    );
}

#[cfg(feature = "long")]
#[tokio::test]
async fn watch_resumes_on_another_node_after_crashes_and_resets_after_disk_loss() {
    const ALL: [&str; 3] = ["a", "b", "c"];
    let mut cluster = TestCluster::start(&ALL, &[]).await;
    let keys = KeySelector::Prefix("k/".into());
    let client = cluster.client(&["a"]).consistency(Consistency::All).with_timeout(WAIT_TIMEOUT);
    let context_to_delete = client.put("k/gone", "v").await.unwrap().context;
    let first = client.watch(keys.clone()).next().await.unwrap();
    assert!(first.is_reset && !first.cursor.is_listing());
    let mut mirror = WatchMirror {
        keys: first.entries.into_iter().map(|entry| (entry.key.clone(), entry.values())).collect(),
        resets: 0,
    };
    // More data than fits in one change log excerpt, one page or one batch.
    let expected = BTreeMap::from_iter(
        (0..1200).map(|index| (Bytes::from(format!("k/{index}")), vec![Bytes::from(vec![7; 2000])])),
    );
    client
        .put_many(expected.iter().map(|(key, values)| (key.clone(), values[0].clone(), None)))
        .await
        .unwrap();
    client.put("other", "v").await.unwrap();
    client.delete("k/gone", context_to_delete).await.unwrap();
    ALL.iter().for_each(|it| cluster.kill(it));
    cluster.restart(&ALL).await;

    let mut watch = cluster
        .client(&["b"])
        .with_timeout(WAIT_TIMEOUT)
        .watch(keys)
        .after(first.cursor.to_string().parse().unwrap());
    mirror.follow(&mut watch, |mirror| mirror.keys == expected).await;
    assert_eq!(mirror.resets, 0);

    cluster.kill("c");
    std::fs::remove_dir_all(cluster.data_dir("c")).unwrap();
    cluster.restart(&["c"]).await;
    mirror.follow(&mut watch, |mirror| mirror.resets == 1 && mirror.keys == expected).await;
}

/// Reads an event stream until a line contains `marker`, and returns the rest of that line.
async fn read_events_until(request: RequestBuilder, marker: &str) -> String {
    let mut response = request.send().await.unwrap();
    let mut text = String::new();
    loop {
        text += str::from_utf8(&response.chunk().await.unwrap().expect("the stream stays open")).unwrap();
        if let Some((rest, _)) = text.split_once(marker).and_then(|(_, tail)| tail.split_once('\n')) {
            return rest.to_owned();
        }
    }
}

#[tokio::test]
async fn event_stream_and_watch_command_resume_from_a_cursor() {
    let cluster = single_node_with_http(&[]).await;
    let url = format!("{}/v1/buckets/lww/watch?prefix&wait=50ms", cluster.url("a"));
    let events = || http_client().get(&url).header("Accept", "text/event-stream").timeout(WAIT_TIMEOUT);
    let cursor = read_events_until(events(), "id: ").await;
    cluster.client(&["a"]).bucket("lww").put("k", "v").await.unwrap();
    let change_event =
        r#"data: {"reset":false,"listing":false,"caught_up":true,"entries":[{"key":"k","siblings":[{"dot":"#;
    for expected_text in [change_event, r#""entries":[]"#] {
        read_events_until(events().header("Last-Event-ID", &cursor), expected_text).await;
    }
    let mut command = chinwag();
    command.args([
        "watch",
        "--bucket",
        "lww",
        "--cursor",
        &cursor,
        "--connect",
        &cluster.address("a").to_string(),
    ]);
    assert_eq!(Process::spawn_until_output(command.current_dir(cluster.path("")), "k\t").await.1, "v");
}
