//! Tests registers under faults, with five processes in their own network namespace.
//!
//! One or two nodes at a time are killed, stopped, or isolated from the other nodes by a network partition.
//! Two clients per register run compare-and-sets continuously. Half of the registers have three replicas, and
//! half have five.

use std::collections::BTreeMap;
use std::io::{Write, stdout};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chinwag_client::TIMEOUT_DEFAULT;
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{
    ConsistencyLevel, DataModel, History, HistoryHeader, Operation, OperationKind,
};
use chinwag_observer::experiment::{RegisterClient, StoreClient};
use chinwag_observer::registers::LinearizabilityResult;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::TestCluster;
use crate::process::CommandOutput;

const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];
const KEYS: u32 = 12;
/// The pause between two operations of a client.
const THINK_TIME: Duration = Duration::from_millis(50);
/// The environment variable that marks the process re-executed in its own network namespace.
const IN_NAMESPACE_VAR: &str = "CHINWAG_BENCH_INSIDE";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    Stop,
    Cut,
}

/// One fault and the quiet period after it. Times are nanoseconds since the start of the run.
struct FaultEpisode {
    fault: Fault,
    victims: Vec<&'static str>,
    began_ns: u64,
    healed_ns: u64,
    ended_ns: u64,
}

pub(crate) async fn run(minutes: u64, seed: u64) -> Result<()> {
    if std::env::var_os(IN_NAMESPACE_VAR).is_none() {
        let error = Command::new("unshare")
            .args(["--map-root-user", "--net"])
            .args(std::env::args_os())
            .env(IN_NAMESPACE_VAR, "")
            .exec();
        return Err(error).context("cannot run unshare");
    }
    shell("ip link set lo up && nft 'add table ip bench; add chain ip bench cuts { type filter hook input priority 0; }'").await;
    let mut cluster = start().await;
    let run_start = Instant::now();
    let duration = Duration::from_mins(minutes);
    let mut owners = BTreeMap::new();
    let mut sessions = JoinSet::new();
    for session in 0..2 * KEYS {
        let key = format!("key{}", session % KEYS);
        let mut contacts = NODES;
        contacts.rotate_left(session as usize % NODES.len());
        let client = cluster.client(&contacts).bucket(if session % 2 == 0 { "3" } else { "5" });
        owners.insert(key.clone(), client.locate(key.clone()).await?.owners);
        sessions.spawn(run_client(RegisterClient(client), session, key, run_start, duration));
    }
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut episodes = Vec::new();
    while run_start.elapsed() + Duration::from_secs(20) < duration {
        episodes.push(inject_fault(&mut cluster, rng, run_start).await);
        if episodes.len() % 20 == 0 {
            writeln!(stdout(), "{} faults after {} s", episodes.len(), run_start.elapsed().as_secs())?;
        }
    }
    let operations = sessions.join_all().await.concat();
    print_pauses(&operations, &owners, &episodes)?;
    let header =
        HistoryHeader { model: DataModel::Register, compare_and_set: true, ..HistoryHeader::default() };
    let mut violations = Vec::new();
    let verdict = LinearizabilityResult::evaluate(
        &CompactHistory::from_history(&History { header, operations, ..History::default() }),
        &mut violations,
    );
    writeln!(stdout(), "{verdict}")?;
    ensure!(violations.is_empty() && verdict.is_decided(), "{violations:?}");
    Ok(())
}

/// Starts the cluster. Each node has its own IP address; clients send from 127.0.0.1, so network partitions
/// never affect them.
async fn start() -> TestCluster {
    let mut cluster = TestCluster::empty().await;
    let address = |host| SocketAddr::from(([127, 0, 0, host], 7001));
    for (host, name) in (2..).zip(NODES) {
        cluster.add_at(name, address(host), &["--seed-node", &address(2).to_string()]).await;
    }
    cluster.run("a", &["cluster", "init"]).await.text();
    cluster.wait_until_stable().await;
    for n in ["3", "5"] {
        cluster.run("a", &["bucket", "create", n, "--n", n, "--kind", "register"]).await.text();
    }
    cluster
}

async fn run_client(
    client: RegisterClient,
    session: u32,
    key: String,
    run_start: Instant,
    duration: Duration,
) -> Vec<Operation> {
    let mut operations = Vec::new();
    let mut basis = None;
    while run_start.elapsed() < duration {
        let id = u64::from(session) << u32::BITS | operations.len() as u64;
        let mut operation = Operation {
            sent: elapsed_ns(run_start),
            ..Operation::new(id, session, "", OperationKind::Get, ConsistencyLevel::Quorum, &key)
        };
        let result = if basis.is_none() || id.is_multiple_of(4) {
            client.get(&mut operation, TIMEOUT_DEFAULT, None).await
        } else {
            (operation.kind, operation.value) = (OperationKind::Put, Some(id.to_string()));
            client.write(&mut operation, Some(id.to_string().into()), basis, TIMEOUT_DEFAULT, None).await
        };
        operation.done = Some(elapsed_ns(run_start));
        basis =
            result.map(|observed| (id, observed)).map_err(|failure| operation.outcome = failure.outcome).ok();
        if !operation.is_answered_read() {
            sleep(THINK_TIME).await;
        }
        operations.push(operation);
    }
    operations
}

async fn inject_fault(cluster: &mut TestCluster, rng: &mut StdRng, run_start: Instant) -> FaultEpisode {
    let fault = [Fault::Kill, Fault::Stop, Fault::Cut][rng.random_range(0..3)];
    let count = rng.random_range(1..=2);
    let (victims, began_ns): (Vec<_>, _) =
        (NODES.sample(rng, count).copied().collect(), elapsed_ns(run_start));
    let pids = victims.iter().map(|victim| cluster.pid(victim).to_string()).collect::<Vec<_>>().join(" ");
    let [victim_ips, other_ips] = [true, false].map(|side| {
        let nodes = NODES.iter().filter(|node| victims.contains(node) == side);
        nodes.map(|node| cluster.address(node).ip().to_string()).collect::<Vec<_>>().join(",")
    });
    let drop_rule =
        |from, to| format!("add rule ip bench cuts ip saddr {{ {from} }} ip daddr {{ {to} }} drop");
    match fault {
        Fault::Kill => victims.iter().for_each(|victim| cluster.kill(victim)),
        Fault::Stop => shell(&format!("kill -STOP {pids}")).await,
        Fault::Cut => {
            shell(&format!(
                "nft '{}; {}'",
                drop_rule(&victim_ips, &other_ips),
                drop_rule(&other_ips, &victim_ips)
            ))
            .await
        }
    }
    sleep(Duration::from_millis(rng.random_range(3000..9000))).await;
    match fault {
        Fault::Kill => cluster.restart(&victims).await,
        Fault::Stop => shell(&format!("kill -CONT {pids}")).await,
        Fault::Cut => shell("nft flush chain ip bench cuts").await,
    }
    let healed_ns = elapsed_ns(run_start);
    sleep(Duration::from_millis(rng.random_range(3000..5000))).await;
    FaultEpisode { fault, victims, began_ns, healed_ns, ended_ns: elapsed_ns(run_start) }
}

/// Prints, for each kind of fault, the longest time in which some register acknowledged no write although a
/// majority of its replicas was healthy.
fn print_pauses(
    operations: &[Operation],
    owners: &BTreeMap<String, Vec<String>>,
    episodes: &[FaultEpisode],
) -> Result<()> {
    let mut written: BTreeMap<&String, Vec<u64>> = owners.keys().map(|key| (key, Vec::new())).collect();
    for write in operations.iter().filter(|it| it.is_acknowledged_write()) {
        written.entry(&write.key).or_default().extend(write.done);
    }
    written.values_mut().for_each(|it| it.sort_unstable());
    let mut pauses: BTreeMap<_, Vec<u64>> = BTreeMap::new();
    for episode in episodes {
        let mut longest = BTreeMap::new();
        for (key, times) in &written {
            let has_majority =
                2 * owners[*key].iter().filter(|owner| episode.victims.contains(&owner.as_str())).count()
                    < owners[*key].len();
            let (situation, from) = if has_majority {
                ("majority up", episode.began_ns)
            } else {
                ("majority restored", episode.healed_ns)
            };
            let within = times.iter().copied().filter(|time| (from..episode.ended_ns).contains(time));
            let times: Vec<u64> = [from].into_iter().chain(within).chain([episode.ended_ns]).collect();
            let pause = longest.entry((situation, episode.fault)).or_default();
            *pause = times.array_windows().map(|[one, next]| next - one).fold(*pause, u64::max);
        }
        longest
            .into_iter()
            .for_each(|(situation, pause)| pauses.entry(situation).or_default().push(pause / 1_000_000));
    }
    writeln!(stdout(), "longest pause in writes    faults  median ms  worst ms")?;
    for ((situation, fault), mut all) in pauses.into_iter().rev() {
        all.sort_unstable();
        writeln!(
            stdout(),
            "{:<26} {:>6} {:>10} {:>9}",
            format!("{fault:?}, {situation}"),
            all.len(),
            all[all.len() / 2],
            all[all.len() - 1]
        )?;
    }
    Ok(())
}

async fn shell(line: &str) {
    CommandOutput::run(Command::new("sh").args(["-c", line]), b"").await.text();
}

fn elapsed_ns(run_start: Instant) -> u64 {
    run_start.elapsed().as_nanos().try_into().unwrap_or(u64::MAX)
}
