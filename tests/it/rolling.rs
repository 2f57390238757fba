//! Tests a rolling restart of four nodes, while Rust and Python clients write and one client watches.

use std::collections::BTreeSet;
use std::process::Command;

use bytes::Bytes;
use chinwag_client::{Client, Consistency, KeySelector, MergeError};
use tokio::task::JoinSet;

use crate::cluster::TestCluster;
use crate::http::HTTP;
use crate::listing::WatchMirror;
use crate::process::{CommandOutput, WAIT_TIMEOUT, satisfied, wait_until};

const NODES: [&str; 4] = ["a", "b", "c", "d"];

/// Writes in rounds until the key `stop` exists. Returns the writer's name and its number of acknowledged
/// rounds. The Python client's load script does the same.
async fn run_writer(client: Client, name: String) -> Vec<(String, usize)> {
    let registers = client.bucket("register");
    let mut rounds = 0;
    while client.get("stop").await.unwrap().siblings.is_empty() {
        client.put(format!("put/{name}/{rounds}"), "v").await.unwrap();
        client
            .update(format!("counter{}", rounds / 50), adding_word(format!("{name}.{rounds}")))
            .await
            .unwrap();
        registers
            .update(name.clone(), |current| Ok([current.concat(), vec![b'|']].concat().into()))
            .await
            .unwrap();
        rounds += 1;
    }
    vec![(name, rounds)]
}

async fn write_in_python(urls: [String; 4]) -> Vec<(String, usize)> {
    let mut python = Command::new("python3");
    python
        .arg("clients/python/tests/load.py")
        .args(urls)
        .env("PYTHONPATH", "clients/python/src")
        .env("no_proxy", "*");
    let output = CommandOutput::run(&mut python, b"").await;
    output
        .text()
        .split_whitespace()
        .enumerate()
        .map(|(index, rounds)| (format!("python{index}"), rounds.parse().unwrap()))
        .collect()
}

#[cfg(feature = "long")]
#[tokio::test]
async fn no_operation_fails_and_no_write_is_lost() {
    let mut cluster = TestCluster::start(&NODES, &HTTP).await;
    let mut writers = JoinSet::new();
    let count = 2 * NODES.len();
    cluster.run("a", &["bucket", "create", "register", "--kind", "register"]).await.text();
    cluster.wait_until_stable().await;
    for first in 0..NODES.len() {
        let client = cluster.client(&[&NODES[first..], &NODES[..first]].concat());
        writers.spawn(run_writer(client.with_timeout(WAIT_TIMEOUT), format!("rust{first}")));
    }
    writers.spawn(write_in_python(NODES.map(|it| cluster.url(it))));
    let client = cluster.client(&NODES).with_timeout(WAIT_TIMEOUT);
    let registers = client.bucket("register");
    let mut watch = client.watch(KeySelector::Prefix("put/".into()));
    let mut mirror = WatchMirror::default();
    mirror.follow(&mut watch, |mirror| mirror.resets == 1).await;
    let watching = tokio::spawn(async move {
        mirror.follow(&mut watch, |it| it.keys.contains_key(&b"put/last"[..])).await;
        (mirror, watch)
    });
    wait_until("all write", async || {
        let page = registers.list("").await.unwrap();
        satisfied(page.keys.len() == count, page)
    })
    .await;

    for name in NODES {
        cluster.run(name, &["cluster", "status", "--until-safe"]).await.text();
        assert!(cluster.stop_with_signal(name, "TERM").await.success());
        cluster.restart(&[name]).await;
    }
    cluster.wait_until_all_alive().await;
    client.put("stop", "now").await.unwrap();
    let written = writers.join_all().await.concat();
    client.put("put/last", "v").await.unwrap();

    let total_rounds = written.iter().map(|(_, rounds)| rounds).sum::<usize>();
    let (mut mirror, mut watch) = watching.await.unwrap();
    println!("{total_rounds} rounds of a get, a put and two updates: {written:?}");
    mirror.follow(&mut watch, |mirror| mirror.keys.len() == total_rounds + 1).await;
    assert!(mirror.resets == 1 && mirror.keys.values().all(|values| *values == ["v"]));
    let counters = client
        .consistency(Consistency::All)
        .get_many((0..=total_rounds / 50).map(|index| format!("counter{index}")))
        .await
        .unwrap();
    assert_eq!(counters.into_iter().map(|result| words(&result.siblings).len()).sum::<usize>(), total_rounds);
    for (name, rounds) in written {
        assert_eq!(registers.read(name).await.unwrap().unwrap().value.len(), rounds);
    }
}

/// Merges siblings that each hold a grow-only set, as words that are separated by spaces.
fn words(siblings: &[impl AsRef<[u8]>]) -> BTreeSet<&[u8]> {
    siblings.iter().flat_map(|sibling| sibling.as_ref().split(|&byte| byte == b' ')).collect()
}

/// Returns a merge function that adds `word` to a set of [`words`].
fn adding_word(word: String) -> impl Fn(&[Bytes]) -> Result<Bytes, MergeError> {
    move |siblings| {
        let mut words = words(siblings);
        words.insert(word.as_bytes());
        Ok(Vec::from_iter(words).join(&b' ').into())
    }
}
