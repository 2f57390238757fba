//! Four members are restarted one after the other, while Rust and Python clients write and one watches.

use std::process::Command;

use chinwag_client::merge::{self, Counter, Merge};
use chinwag_client::{Client, Consistency, KeySelector};
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::http::HTTP;
use crate::listing::Mirror;
use crate::process::{LIMIT, Ran, satisfied, skipped, wait_until};

const MEMBERS: [&str; 4] = ["a", "b", "c", "d"];

/// Returns its name and how many rounds were acknowledged. `clients/python/tests/load.py` does the same.
async fn write(client: Client, name: String) -> Vec<(String, usize)> {
    let (registers, mut rounds) = (client.bucket("register"), 0);
    while client.get("stop").await.unwrap().siblings.is_empty() {
        client.put(format!("put/{name}/{rounds}"), "v").await.unwrap();
        client
            .update(format!("counter{}", rounds / 50), merge::with(|it: &mut Counter| it.add(1)))
            .await
            .unwrap();
        registers.update(name.clone(), |held| Ok([held.concat(), vec![b'|']].concat().into())).await.unwrap();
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
    let ran = Ran::to_end(&mut python, b"").await;
    ran.text()
        .split_whitespace()
        .enumerate()
        .map(|(at, rounds)| (format!("python{at}"), rounds.parse().unwrap()))
        .collect()
}

#[tokio::test]
async fn no_operation_fails_and_no_write_is_lost() {
    let (mut cluster, mut writers, mut count) =
        (Cluster::start(&MEMBERS, &HTTP).await, JoinSet::new(), MEMBERS.len());
    cluster.run("a", &["bucket", "create", "register", "--kind", "register"]).await.text();
    cluster.settled().await;
    for first in 0..MEMBERS.len() {
        let client = cluster.client(&[&MEMBERS[first..], &MEMBERS[..first]].concat());
        writers.spawn(write(client.with_timeout(LIMIT), format!("rust{first}")));
    }
    if Command::new("python3")
        .args(["-c", "import httpx; from typing import Self"])
        .output()
        .is_ok_and(|it| it.status.success())
    {
        writers.spawn(write_in_python(MEMBERS.map(|it| cluster.url(it))));
        count *= 2;
    } else {
        skipped("Python 3.11 with httpx is not installed: only Rust clients write");
    }
    let client = cluster.client(&MEMBERS).with_timeout(LIMIT);
    let (registers, mut watch, mut mirror) =
        (client.bucket("register"), client.watch(KeySelector::Prefix("put/".into())), Mirror::default());
    mirror.follow(&mut watch, |it| it.resets == 1).await;
    let watching = tokio::spawn(async move {
        mirror.follow(&mut watch, |it| it.keys.contains_key(&b"put/last"[..])).await;
        (mirror, watch)
    });
    wait_until("all write", async || {
        let page = registers.list("").await.unwrap();
        satisfied(page.keys.len() == count, page)
    })
    .await;

    for name in MEMBERS {
        cluster.run(name, &["status", "--until-safe"]).await.text();
        assert!(cluster.end_by(name, "TERM").await.success());
        cluster.restart(&[name]).await;
    }
    cluster.all_alive().await;
    client.put("stop", "now").await.unwrap();
    let written = writers.join_all().await.concat();
    client.put("put/last", "v").await.unwrap();

    let (all, (mut mirror, mut watch)) =
        (written.iter().map(|(_, it)| it).sum::<usize>(), watching.await.unwrap());
    println!("{all} rounds of a get, a put and two updates: {written:?}");
    mirror.follow(&mut watch, |it| it.keys.len() == all + 1).await;
    assert!(mirror.resets == 1 && mirror.keys.values().all(|it| *it == ["v"]));
    let counters =
        client.consistency(Consistency::All).get_many((0..=all / 50).map(|it| format!("counter{it}"))).await;
    assert_eq!(
        counters.into_iter().map(|it| Counter::of(&it.unwrap().siblings).unwrap().value()).sum::<i128>(),
        all as i128
    );
    for (name, rounds) in written {
        assert_eq!(registers.read(name).await.unwrap().unwrap().value.len(), rounds);
    }
}
