//! Tests that kill one of four nodes under load. Requests continue to succeed and none hangs. After its
//! restart, the node catches up through hinted handoff alone, or through anti-entropy alone. A node that has
//! lost its disk receives its keys by streaming.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_client::wire::WireDot;
use chinwag_client::{Client, Consistency};
use chinwag_node::{ReadRepair, RepairConfig};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::support::{RestartableCluster, poll_until};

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

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn hints_alone_bring_a_killed_replica_up_to_date() {
    let mut cluster = RestartableCluster::start(&NAMES, |config| {
        config.repair = RepairConfig {
            read_repair: ReadRepair::Off,
            hinted_handoff: true,
            anti_entropy: None,
            ..RepairConfig::default()
        }
    })
    .await;
    let acknowledged = write_while_a_node_is_killed(&mut cluster).await;
    poll_until("somebody keeps hints for the member", async || count_hints(&cluster).await > 0).await;
    cluster.restart(&[VICTIM]).await;
    wait_until_victim_caught_up(&cluster, &acknowledged).await;
    poll_until("hints that were delivered are deleted", async || count_hints(&cluster).await == 0).await;
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn restarted_replica_has_every_key_after_one_anti_entropy_interval() {
    let interval = Duration::from_secs(10);
    // With this many nodes, a few random rounds do not cover the victim's partitions.
    let names = ["a", "b", "c", VICTIM, "e", "f", "g", "h"];
    let mut cluster = RestartableCluster::start(&names, move |config| {
        config.repair = RepairConfig {
            read_repair: ReadRepair::Off,
            hinted_handoff: false,
            anti_entropy: Some(interval),
            ..RepairConfig::default()
        }
    })
    .await;
    let acknowledged = write_while_a_node_is_killed(&mut cluster).await;
    cluster.restart(&[VICTIM]).await;
    let caught_up = wait_until_victim_caught_up(&cluster, &acknowledged);
    timeout(interval + Duration::from_secs(2), caught_up).await.expect("the victim lacks keys");
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn anti_entropy_alone_brings_a_killed_replica_up_to_date() {
    let mut cluster = RestartableCluster::start(&NAMES, |config| {
        config.repair = RepairConfig {
            read_repair: ReadRepair::Off,
            hinted_handoff: false,
            anti_entropy: Some(Duration::from_millis(500)),
            ..RepairConfig::default()
        }
    })
    .await;
    let acknowledged = write_while_a_node_is_killed(&mut cluster).await;
    assert_eq!(count_hints(&cluster).await, 0, "hinted handoff is off");
    cluster.restart(&[VICTIM]).await;
    wait_until_victim_caught_up(&cluster, &acknowledged).await;
}

/// Writes at QUORUM through the survivors before, while and after the victim is killed. Reads everything back
/// at QUORUM while the victim is down.
async fn write_while_a_node_is_killed(cluster: &mut RestartableCluster) -> AcknowledgedWrites {
    let clients = SURVIVORS.map(|name| cluster.client(name).with_timeout(Duration::from_secs(1)));
    let mut acknowledged = write_all(&clients, "before").collect().await;

    let mut writes = write_all(&clients, "while");
    acknowledged.extend([writes.next().await]);
    cluster.nodes.kill(VICTIM).await.unwrap();
    acknowledged.extend(writes.collect().await);
    cluster.wait_until_down(VICTIM).await;

    // No coordinator waits for the victim any longer, so each request succeeds on its first attempt.
    let clients = SURVIVORS.map(|name| cluster.client(name));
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
async fn count_hints(cluster: &RestartableCluster) -> usize {
    let mut count = 0;
    for name in SURVIVORS {
        count +=
            cluster.dump(name).await.iter().filter(|entry| entry.hint_for.as_deref() == Some(VICTIM)).count();
    }
    count
}

/// Waits until the victim locally stores every acknowledged write of the keys that it replicates.
async fn wait_until_victim_caught_up(cluster: &RestartableCluster, acknowledged: &AcknowledgedWrites) {
    cluster.wait_until_stable().await;
    let client = cluster.client("a");
    let mut owned = BTreeSet::new();
    for (key, dot) in acknowledged {
        if client.locate(key.clone()).await.unwrap().owners.iter().any(|it| it == VICTIM) {
            owned.insert((key.clone(), *dot));
        }
    }
    let missed = owned.iter().filter(|(key, _)| key.starts_with("after")).count();
    assert!(missed > 0, "the member owns something that was written while it was down");
    poll_until("the member holds every acknowledged write of its keys", async || {
        let mut stored = BTreeSet::new();
        for entry in cluster.dump(VICTIM).await.into_iter().filter(|it| it.hint_for.is_none()) {
            let key = String::from_utf8(entry.key.to_vec()).unwrap();
            stored.extend(entry.versions.iter().map(|(dot, _)| (key.clone(), *dot)));
        }
        owned.is_subset(&stored)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn no_request_hangs_when_a_node_is_killed() {
    const REQUESTS: usize = 200;
    /// The request timeout. `GRACE` adds an allowance for the network.
    const TIMEOUT: Duration = Duration::from_secs(2);
    const GRACE: Duration = Duration::from_secs(1);
    let mut cluster = RestartableCluster::start(&NAMES, |_| {}).await;
    let clients = NAMES.map(|name| cluster.client(name).with_timeout(TIMEOUT));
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
            cluster.nodes.kill(VICTIM).await.unwrap();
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

#[tokio::test(start_paused = true)]
async fn wiped_node_is_restreamed_with_all_repair_off() {
    assert_wiped_node_recovers(None).await;
}

#[tokio::test(start_paused = true)]
async fn wiped_node_is_restreamed_with_anti_entropy_on() {
    assert_wiped_node_recovers(Some(Duration::from_millis(500))).await;
}

/// Kills the node d, deletes its data directory, and restarts it under the same name. Asserts that streaming
/// restores everything that the node stored before.
async fn assert_wiped_node_recovers(anti_entropy: Option<Duration>) {
    let mut cluster = RestartableCluster::start(&NAMES, |config| {
        config.repair = RepairConfig {
            read_repair: ReadRepair::Off,
            hinted_handoff: false,
            anti_entropy,
            ..RepairConfig::default()
        }
    })
    .await;
    for index in 0..100 {
        cluster.client("a").put(format!("key-{index}"), "v").consistency(Consistency::All).await.unwrap();
    }
    let before = cluster.dump("d").await;
    assert!(!before.is_empty());

    cluster.nodes.kill("d").await.unwrap();
    cluster.nodes.wipe("d").unwrap();
    cluster.restart(&["d"]).await;
    cluster.wait_until_stable().await;

    poll_until("d holds what it held before", async || {
        let stored = cluster.dump("d").await;
        stored.iter().map(|it| (&it.key, &it.versions)).eq(before.iter().map(|it| (&it.key, &it.versions)))
    })
    .await;

    // The new data directory issues dots under a new actor id, so no new version can be mistaken for a lost
    // one.
    for lost in before.iter().take(10) {
        let client = cluster.client("d");
        let dot = client.put(lost.key.clone(), "new").consistency(Consistency::All).await.unwrap().dot;
        let earlier: Vec<_> = before.iter().filter(|entry| entry.partition == lost.partition).collect();
        assert!(
            !earlier.iter().any(|it| it.versions.iter().any(|(it, _)| *it == dot)),
            "{dot:?} twice: {earlier:?}"
        );
    }
}
