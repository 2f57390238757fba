//! Tests of QUIC clusters on the simulated network: the same seed gives the same bytes, under any faults.

use crate::pinned::{SERVER_NAME, SplitMix, configs};
use chinwag_fuzz_net::{
    ClockOffset, FaultTable, LinkReport, NodeSupervisor, Scenario, SimNet, SimRuntime, SimStats, play,
};
use quinn::{Connection, Endpoint, TransportConfig};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::error::Error;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const MS: fn(u64) -> Duration = Duration::from_millis;

const NODES: u64 = 4;

const HOSTILE: &str = "
    name = 'hostile'
    duration = '12s'
    [links]
    latency = { log_normal = { median = '3ms', sigma = 0.6, cap = '50ms' } }
    drop = 0.01
    duplicate = 0.02
    corrupt = 0.02
    [[step]]
    at = '2s'
    crash = 'node1'
    [[step]]
    at = '3s'
    restart = 'node1'
    [[step]]
    at = '4s'
    partition = [['node0', 'node1'], ['node2', 'node3']]
    [[step]]
    at = '6s'
    heal = true
    [[step]]
    at = '7s'
    pause = { node = 'node2', for = '700ms' }
    [[step]]
    at = '8s'
    links = { burst_loss = { enter = 0.01, leave = 0.2 }, reorder = 0.02, mtu = 1300, \
              bandwidth = { bytes_per_second = 100_000, queue_bytes = 6_000 } }
    [[step]]
    at = '9s'
    crash = { node = 'node3', lose_disk = true }
    [[step]]
    at = '9s 500ms'
    restart = 'node3'
    [[step]]
    at = '10s'
    clear_links = true
";

#[cfg(feature = "long")]
const RANDOM: &str = "
    name = 'random'
    duration = '20s'
    links = { latency = '2ms' }
    [nemesis]
    quiet = '4s'
    links = { per_minute = 15, mean = '2s' }
    partition = { per_minute = 10, mean = '2s' }
    block = { per_minute = 10, mean = '2s' }
    crash = { per_minute = 10, mean = '2s', at_once = 2, lose_disk = 0.5 }
    pause = { per_minute = 20, mean = '500ms' }
    clock_skew = { per_minute = 10, mean = '2s', max = '2s' }
    clock_jump = { per_minute = 10, max = '2s' }
";

/// The results that must be equal in two runs with the same seed.
#[derive(Debug, PartialEq)]
struct SimOutcome {
    trace_hash: String,
    stats: SimStats,
    links: Vec<LinkReport>,
    succeeded: u64,
    failed: u64,
}

/// Endpoints that continuously send echo requests to each other.
struct EchoCluster {
    seed: u64,
    net: SimNet,
    runtime: SimRuntime,
    nodes: BTreeMap<u64, EchoNode>,
    starts: u64,
    counters: Arc<RequestCounters>,
}

/// The request outcomes of all nodes.
#[derive(Debug, Default)]
struct RequestCounters {
    succeeded: AtomicU64,
    failed: AtomicU64,
}

struct EchoNode {
    endpoint: Endpoint,
    tasks: JoinSet<()>,
}

/// Parses a scenario and plays it on a cluster with the given seed.
fn run(scenario: &str, seed: u64) -> SimOutcome {
    replay(&Scenario::parse(scenario).unwrap().with_nemesis(seed, names()))
}

/// Plays a scenario on a cluster with the scenario's own seed.
fn replay(scenario: &Scenario) -> SimOutcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        let table = FaultTable::new(scenario.seed);
        let mut cluster = EchoCluster::start(scenario.seed, &table);
        play(scenario, &table, &mut cluster, |_| {}).await.unwrap();
        cluster.stop().await;
        assert_eq!(cluster.runtime.tasks_alive(), BTreeMap::new(), "tasks have leaked");
        SimOutcome {
            trace_hash: cluster.net.trace_hash(),
            stats: cluster.net.stats(),
            links: table.stats(),
            succeeded: cluster.counters.succeeded.load(Relaxed),
            failed: cluster.counters.failed.load(Relaxed),
        }
    })
}

impl EchoCluster {
    fn start(seed: u64, table: &FaultTable) -> Self {
        let net = SimNet::new(table.clone());
        let runtime = SimRuntime::new();
        let nodes = BTreeMap::new();
        let counters = Arc::default();
        let mut cluster = Self { seed, net, runtime, nodes, starts: 0, counters };
        (0..NODES).for_each(|node| cluster.start_node(node));
        cluster
    }

    fn start_node(&mut self, node: u64) {
        let name = format!("node{node}");
        let mut transport = TransportConfig::default();
        transport.max_idle_timeout(Some(Duration::from_secs(3).try_into().unwrap()));
        let configs = configs(self.seed, node, self.starts, transport);
        let socket = self.net.bind(address(node), &name).unwrap();
        let runtime = self.runtime.for_node(&name);
        let mut endpoint =
            Endpoint::new_with_abstract_socket(configs.endpoint, Some(configs.server), socket, runtime)
                .unwrap();
        endpoint.set_default_client_config(configs.client);
        let mut tasks = JoinSet::new();
        tasks.spawn(serve_echo(endpoint.clone()));
        let random = SplitMix::new(&[self.seed, node, self.starts]);
        tasks.spawn(send_requests(endpoint.clone(), node, random, Arc::clone(&self.counters)));
        self.nodes.insert(node, EchoNode { endpoint, tasks });
        self.starts += 1;
    }

    async fn stop(&mut self) {
        for node in self.nodes.values_mut() {
            node.tasks.shutdown().await;
        }
        for node in std::mem::take(&mut self.nodes).into_values() {
            node.endpoint.close(0_u8.into(), b"");
            node.endpoint.wait_idle().await;
        }
        sleep(MS(10)).await;
    }
}

impl NodeSupervisor for EchoCluster {
    type Error = Infallible;

    async fn crash(&mut self, node: &str) -> Result<(), Infallible> {
        self.runtime.kill(node);
        self.net.close_sockets(node);
        self.nodes.remove(&number(node)).unwrap().tasks.shutdown().await;
        Ok(())
    }

    async fn lose_disk(&mut self, _: &str) -> Result<(), Infallible> {
        Ok(())
    }

    async fn set_clock(&mut self, _: &str, _: ClockOffset) -> Result<(), Infallible> {
        Ok(())
    }

    fn pause(&mut self, node: &str, lasting: Duration) {
        self.runtime.pause(node, lasting);
    }

    async fn restart(&mut self, node: &str) -> Result<(), Infallible> {
        self.start_node(number(node));
        Ok(())
    }
}

fn names() -> impl Iterator<Item = String> {
    (0..NODES).map(|node| format!("node{node}"))
}

fn number(node: &str) -> u64 {
    node.trim_start_matches("node").parse().unwrap()
}

fn address(node: u64) -> SocketAddr {
    ([10, 0, 0, u8::try_from(node).unwrap()], 4433).into()
}

/// Runs an echo server on every stream of every connection.
async fn serve_echo(endpoint: Endpoint) {
    async fn echo(incoming: quinn::Incoming) -> Result<(), Box<dyn Error + Send + Sync>> {
        let connection = incoming.await?;
        loop {
            let (mut send, mut receive) = connection.accept_bi().await?;
            if let Ok(request) = receive.read_to_end(1 << 16).await
                && send.write_all(&request).await.is_ok()
            {
                send.finish()?;
            }
        }
    }
    let mut connections = JoinSet::new();
    while let Some(incoming) = endpoint.accept().await {
        connections.spawn(echo(incoming));
    }
}

/// Sends requests of random length to random peers, one at a time, a few milliseconds apart.
async fn send_requests(endpoint: Endpoint, node: u64, mut random: SplitMix, counters: Arc<RequestCounters>) {
    let mut connections = BTreeMap::<u64, Connection>::new();
    loop {
        sleep(MS(random.next() % 30)).await;
        let peer = random.next() % NODES;
        let len = usize::try_from(random.next() % 20_000).unwrap();
        if peer == node {
            continue;
        }
        let cached = connections.remove(&peer).filter(|connection| connection.close_reason().is_none());
        let count = match timeout(MS(500), echo_request(&endpoint, peer, cached, &vec![7; len])).await {
            Ok(Ok(connection)) => {
                connections.insert(peer, connection);
                &counters.succeeded
            }
            _failed => &counters.failed,
        };
        count.fetch_add(1, Relaxed);
    }
}

/// Sends one request over the cached connection, or over a new one, and returns the connection.
async fn echo_request(
    endpoint: &Endpoint,
    peer: u64,
    cached: Option<Connection>,
    request: &[u8],
) -> Result<Connection, Box<dyn Error + Send + Sync>> {
    let connection = match cached {
        Some(connection) => connection,
        None => endpoint.connect(address(peer), SERVER_NAME)?.await?,
    };
    let (mut send, mut receive) = connection.open_bi().await?;
    send.write_all(request).await?;
    send.finish()?;
    assert_eq!(receive.read_to_end(request.len()).await?, request);
    Ok(connection)
}

#[cfg(feature = "long")]
#[test]
fn trace_is_determined_by_the_seed() {
    let outcome = run(HOSTILE, 1);
    assert_eq!(outcome, run(HOSTILE, 1));
    assert_ne!(outcome.trace_hash, run(HOSTILE, 2).trace_hash);

    // Every kind of fault occurred, and the cluster still made progress.
    let total = |count: fn(&chinwag_fuzz_net::LinkStats) -> u64| -> u64 {
        outcome.links.iter().map(|link| count(&link.stats)).sum()
    };
    for (label, count) in [
        ("dropped", total(|it| it.dropped)),
        ("duplicated", total(|it| it.duplicated)),
        ("corrupted", total(|it| it.corrupted)),
        ("reordered", total(|it| it.reordered)),
        ("blocked", total(|it| it.blocked)),
        ("overflowed", total(|it| it.overflowed)),
        ("too large", total(|it| it.too_large)),
    ] {
        assert!(count > 0, "none {label}: {outcome:?}");
    }
    assert!(outcome.succeeded > 500 && outcome.failed > 10, "{outcome:?}");
}

/// Hash seeds, memory addresses and similar state differ between processes, and must not affect the trace.
#[test]
fn another_process_gives_the_same_bytes() {
    const CHILD: &str = "CHINWAG_SIM_CHILD";
    let hash = run(HOSTILE, 3).trace_hash;
    if std::env::var_os(CHILD).is_some() {
        return println!("trace {hash}");
    }
    let this_test = ["--exact", "sim::another_process_gives_the_same_bytes", "--nocapture"];
    let child = Command::new(std::env::current_exe().unwrap()).args(this_test).env(CHILD, "1").output();
    let output = String::from_utf8(child.unwrap().stdout).unwrap();
    assert!(output.contains(&format!("trace {hash}")), "{hash} is not in {output}");
}

#[cfg(feature = "long")]
#[test]
fn generated_scenario_replays_from_toml_and_loses_no_requests_without_faults() {
    let scenario = Scenario::parse(RANDOM).unwrap().with_nemesis(5, names());
    let outcome = replay(&scenario);
    assert_eq!(outcome, replay(&Scenario::parse(&scenario.to_toml()).unwrap()));
    assert!(outcome.failed > 10, "{outcome:?}");
    let faults = scenario.fault_steps();
    assert!(faults.len() > 10, "{faults:?}");
    let outcome = replay(&scenario.without_faults(&faults.into_iter().collect()));
    assert_eq!(outcome.failed, 0, "{outcome:?}");
}

#[test]
fn without_faults_no_request_fails() {
    let outcome = run("name = 'quiet'\nduration = '5s'", 1);
    assert!(outcome.succeeded > 500, "{outcome:?}");
    assert_eq!((outcome.failed, outcome.stats.overflowed), (0, 0));
    assert!(outcome.links.iter().all(|link| link.stats.delayed == 0));
}
