//! Tests that kill one of four nodes under load. Requests continue to succeed and none hangs. After its
//! restart, the node catches up through hinted handoff alone, or through anti-entropy alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_client::wire::WireDot;
use chinwag_client::{Client, Consistency};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::cluster::TestCluster;
use crate::process::{satisfied, wait_until};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const SURVIVORS: [&str; 3] = ["a", "b", "c"];
const VICTIM: &str = "d";

/// The number of keys that are written in each phase: before, during and after the kill.
const KEYS_PER_PHASE: usize = 100;
/// The maximum number of attempts at one key. Each retry writes a different value.
const ATTEMPTS_MAX: usize = 20;

/// The dot of each key's acknowledged write. A key may have further versions, from attempts with an unknown
/// outcome.
type AcknowledgedWrites = BTreeMap<String, WireDot>;

#[tokio::test]
async fn hints_alone_bring_a_killed_replica_up_to_date() {
    let mut cluster = TestCluster::start(&NAMES, &["--anti-entropy", "off", "--read-repair", "off"]).await;
    let acknowledged = write_while_a_node_is_killed(&mut cluster).await;
    wait_until("somebody keeps hints for the member", async || {
        satisfied(count_hints(&cluster).await > 0, "no hints")
    })
    .await;
    cluster.restart(&[VICTIM]).await;
    wait_until_victim_caught_up(&cluster, &acknowledged).await;
    wait_until("hints that were delivered are deleted", async || {
        let left = count_hints(&cluster).await;
        satisfied(left == 0, left)
    })
    .await;
}

#[tokio::test]
async fn anti_entropy_alone_brings_a_killed_replica_up_to_date() {
    let flags = ["--hinted-handoff", "off", "--read-repair", "off", "--anti-entropy", "500ms"];
    let mut cluster = TestCluster::start(&NAMES, &flags).await;
    let acknowledged = write_while_a_node_is_killed(&mut cluster).await;
    assert_eq!(count_hints(&cluster).await, 0, "hinted handoff is off");
    cluster.restart(&[VICTIM]).await;
    wait_until_victim_caught_up(&cluster, &acknowledged).await;
}

/// Writes at QUORUM through the survivors before, while and after the victim is killed. Reads everything back
/// at QUORUM while the victim is down.
async fn write_while_a_node_is_killed(cluster: &mut TestCluster) -> AcknowledgedWrites {
    let clients = SURVIVORS.map(|name| cluster.client(&[name]).with_timeout(Duration::from_secs(1)));
    let mut acknowledged = write_all(&clients, "before").collect().await;

    let mut writes = write_all(&clients, "while");
    acknowledged.extend([writes.next().await]);
    cluster.kill(VICTIM);
    acknowledged.extend(writes.collect().await);
    cluster.wait_until_seen_as(VICTIM, "down").await;

    // No coordinator waits for the victim any longer, so each request succeeds on its first attempt.
    let clients = SURVIVORS.map(|name| cluster.client(&[name]));
    for index in 0..KEYS_PER_PHASE {
        let key = format!("after-{index}");
        let client = &clients[index % clients.len()];
        let result = client.put(key.clone(), "v").await.expect("a quorum is alive");
        acknowledged.insert(key, result.dot);
    }
    assert_eq!(acknowledged.len(), 3 * KEYS_PER_PHASE);
    for (index, (key, dot)) in acknowledged.iter().enumerate() {
        let value = clients[index % clients.len()].get(key.clone()).await.expect("a quorum is alive");
        assert!(value.siblings.iter().any(|it| it.dot == *dot), "{key} has lost {dot:?}: {value:?}");
    }
    acknowledged
}

/// A stream of the acknowledgements of writes in flight.
struct WriteStream(mpsc::Receiver<(String, WireDot)>);

/// Starts writing one phase's keys concurrently, spread over the clients.
fn write_all(clients: &[Client; 3], phase: &'static str) -> WriteStream {
    const SESSIONS: usize = 8;
    let (sender, acknowledged) = mpsc::channel(1);
    for session in 0..SESSIONS {
        let client = clients[session % clients.len()].clone();
        let sender = sender.clone();
        tokio::spawn(async move {
            for index in (session..KEYS_PER_PHASE).step_by(SESSIONS) {
                let key = format!("{phase}-{index}");
                let dot = put_until_acknowledged(&client, &key).await;
                sender.send((key, dot)).await.expect("the test takes every acknowledgement");
            }
        });
    }
    WriteStream(acknowledged)
}

impl WriteStream {
    async fn next(&mut self) -> (String, WireDot) {
        self.0.recv().await.expect("the sessions acknowledge every key")
    }

    async fn collect(mut self) -> AcknowledgedWrites {
        let mut all = AcknowledgedWrites::new();
        while let Some((key, dot)) = self.0.recv().await {
            all.insert(key, dot);
        }
        all
    }
}

async fn put_until_acknowledged(client: &Client, key: &str) -> WireDot {
    let mut errors = Vec::new();
    while errors.len() < ATTEMPTS_MAX {
        match client.put(key.to_owned(), format!("attempt {}", errors.len())).await {
            Ok(result) => return result.dot,
            Err(error) => errors.push(error.to_string()),
        }
    }
    panic!("{key} cannot be written at quorum: {errors:#?}");
}

/// Returns the number of hints that the survivors store for the victim.
async fn count_hints(cluster: &TestCluster) -> usize {
    let mut count = 0;
    for name in SURVIVORS {
        count +=
            cluster.dump(name).await.iter().filter(|entry| entry.hint_for.as_deref() == Some(VICTIM)).count();
    }
    count
}

/// Waits until the victim locally stores every acknowledged write of the keys that it replicates.
async fn wait_until_victim_caught_up(cluster: &TestCluster, acknowledged: &AcknowledgedWrites) {
    cluster.wait_until_all_alive().await;
    let client = cluster.client(&["a"]);
    let mut owned = BTreeSet::new();
    for (key, dot) in acknowledged {
        if client.locate(key.clone()).await.unwrap().owners.iter().any(|it| it == VICTIM) {
            owned.insert((key.clone(), *dot));
        }
    }
    let missed = owned.iter().filter(|(key, _)| key.starts_with("after")).count();
    assert!(missed > 0, "the member owns something that was written while it was down");
    wait_until("the member holds every acknowledged write of its keys", async || {
        let mut stored = BTreeSet::new();
        for entry in cluster.dump(VICTIM).await.into_iter().filter(|it| it.hint_for.is_none()) {
            let key = String::from_utf8(entry.key.to_vec()).unwrap();
            stored.extend(entry.versions.iter().map(|(dot, _)| (key.clone(), *dot)));
        }
        let missing: Vec<_> = owned.difference(&stored).collect();
        satisfied(missing.is_empty(), format!("{} of {} missing: {missing:?}", missing.len(), owned.len()))
    })
    .await;
}

#[tokio::test]
async fn sloppy_quorum_uses_fallbacks_unless_primaries_are_required() {
    let mut cluster = TestCluster::start(&NAMES, &["--anti-entropy", "off", "--read-repair", "off"]).await;
    let key = key_replicated_on(&cluster, ["c", "d"]).await;
    cluster.kill("c");
    cluster.kill("d");
    cluster.wait_until_seen_as("c", "down").await;
    cluster.wait_until_seen_as("d", "down").await;

    let strict = cluster.run("a", &["put", &key, "strict", "--strict"]).await;
    strict.assert_failed(2, &["2 of the key's primaries required, 1 reachable"]);
    let sloppy = cluster.run("a", &["put", &key, "sloppy", "--json"]).await.json();
    assert_eq!(sloppy["replicas"].as_array().unwrap().len(), 2, "{sloppy}");
    let read = cluster.run("b", &["get", &key, "--json"]).await.json();
    assert_eq!(read["siblings"].as_array().unwrap().len(), 1, "what was refused is not stored: {read}");
    assert_eq!(read["siblings"][0]["value"], "sloppy");

    cluster.restart(&["c", "d"]).await;
    for name in ["c", "d"] {
        wait_until("the owner gets the write it missed", async || {
            let local = cluster.run(name, &["get", &key, "--local", "--raw"]).await;
            satisfied(local.stdout == b"sloppy", local)
        })
        .await;
    }
}

/// Returns a key whose preference list contains both nodes.
async fn key_replicated_on(cluster: &TestCluster, nodes: [&str; 2]) -> String {
    let client = cluster.client(&["a"]);
    for key in (0..1_000).map(|index| format!("key-{index}")) {
        let located = client.locate(key.clone()).await.unwrap();
        if nodes.iter().all(|&node| located.owners.iter().any(|it| it == node)) {
            return key;
        }
    }
    panic!("{nodes:?} share no key");
}

#[tokio::test]
async fn no_request_hangs_when_a_node_is_killed() {
    const REQUESTS: usize = 200;
    /// The request timeout. `GRACE` adds an allowance for the network and for a loaded machine.
    const TIMEOUT: Duration = Duration::from_secs(2);
    const GRACE: Duration = Duration::from_secs(8);
    let mut cluster = TestCluster::start(&NAMES, &[]).await;
    let clients = NAMES.map(|name| cluster.client(&[name]).with_timeout(TIMEOUT));
    let (sender, mut outcomes) = mpsc::channel(REQUESTS);
    // Two waves: one is in flight when the node is killed, and the other is sent before its peers have
    // detected the failure.
    for wave in 0..2 {
        for index in 0..REQUESTS {
            let client = clients[index % clients.len()].clone();
            let sender = sender.clone();
            let key = format!("{wave}-{index}");
            tokio::spawn(async move {
                let request = async {
                    if index % 8 < 4 {
                        client.put(key, "v").consistency(Consistency::Quorum).await.map(drop)
                    } else {
                        client.get(key).consistency(Consistency::Quorum).await.map(drop)
                    }
                };
                let outcome = timeout(TIMEOUT + GRACE, request).await;
                sender.send((index, outcome)).await.expect("the test takes every outcome");
            });
        }
        let mut finished = vec![outcomes.recv().await.unwrap()];
        if wave == 0 {
            cluster.kill(VICTIM);
        }
        while finished.len() < REQUESTS {
            finished.push(outcomes.recv().await.unwrap());
        }
        let hung: Vec<_> =
            finished.iter().filter(|(_, outcome)| outcome.is_err()).map(|(index, _)| index).collect();
        assert!(hung.is_empty(), "wave {wave}: {hung:?} did not end");
        let answered = finished.iter().filter(|(_, outcome)| matches!(outcome, Ok(Ok(())))).count();
        assert!(answered > 0, "wave {wave}: nothing was answered: {finished:?}");
    }
}
