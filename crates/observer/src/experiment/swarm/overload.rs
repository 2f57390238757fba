//! The invariant that an overloaded node, link or connection delays only the requests that need it, and that
//! those requests are fast again soon after the load has ended.
//!
//! Every other fault may delay requests legitimately. The check therefore has a cluster of its own, with the
//! seed's settings. One node of that cluster is the *target* of the loads, and the others are *healthy*.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::{Client, Consistency, EndpointKind, RequestError};
use chinwag_fuzz_net::{NodeSupervisor as _, Slowdown};
use chinwag_protocol::codec;
use chinwag_protocol::frame::{Frame, framed};
use chinwag_protocol::staleness::MaxStaleness;
use chinwag_protocol::wire::{ReadRequest, ReadSelection, Request, RequestOptions};
use futures_util::future::try_join_all;
use rand::RngExt as _;
use rand::rngs::StdRng;
use strum::{Display, VariantArray};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::case::SwarmState;
use super::features::MERGING_KINDS;
use super::plan::pick;
use super::{client_in, links};
use crate::experiment::cluster::Cluster;

/// The duration of the loads.
const LOAD_TIME: Duration = Duration::from_secs(10);
/// The ratio of a load to the capacity of its target. An unbounded queue would drain 30 s after the load.
const LOAD_FACTOR: u32 = 4;
/// The timeout of the requests of a load.
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);
/// The time after the loads from which all requests must be fast.
const DRAIN_TIME: Duration = Duration::from_secs(8);
/// The latency limit of a request that needs only healthy nodes. A round trip between zones takes 40 ms, and a
/// speculative retry waits for up to 50 ms.
const HEALTHY_LATENCY_MAX: Duration = Duration::from_millis(500);
/// The latency limit of a request that needs the target. Packets wait on a slow link for up to 200 ms each way.
const RECOVERED_LATENCY_MAX: Duration = Duration::from_millis(1500);
/// The interval between two rounds of probes through one node.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which the recovered cluster is probed.
const RECOVERED_PROBE_TIME: Duration = Duration::from_secs(8);

/// A slowdown to 20 ms per request, and the resulting number of requests per second.
const MILD_SLOWDOWN: Slowdown = Slowdown::new(5000).expect("the factor is in range");
const MILD_CAPACITY: u32 = 50;
/// The bandwidth of the target's links during and after a burst of writes.
const BYTES_PER_SECOND: u32 = 64_000;
/// The size of the value that stalled readers request, and their gets per second. Each reader requests 25 MB,
/// which exceeds a node's default memory for requests.
const UNREAD_VALUE_BYTES: usize = 250_000;
const UNREAD_GETS_PER_SECOND: u32 = 10;
const BUCKET: &str = "lww";

type CheckResult<T = ()> = Result<T, Box<dyn Error>>;

/// A load above the capacity of one part of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub(super) enum ExcessLoad {
    /// Clients of a healthy node request a large value, and never read the responses.
    StalledReaders,
    /// Writes exceed the bandwidth of the target's links.
    WriteBurst,
    /// Gets exceed the capacity of the target's slow processor.
    SlowNode,
}

impl ExcessLoad {
    /// Draws the loads of a seed, which may be none.
    pub(super) fn draw(rng: &mut StdRng) -> Vec<Self> {
        Self::VARIANTS.iter().copied().filter(|_| rng.random_bool(0.25)).collect()
    }
}

/// Applies `loads` together to a cluster that has had no faults, and checks the invariant.
pub(super) async fn check(
    cluster: &mut Cluster,
    state: &SwarmState,
    loads: &[ExcessLoad],
    rng: &mut StdRng,
) -> CheckResult {
    let owners = state.clients[&state.plan.victim].bucket(BUCKET).locate("load").await?.owners;
    let target = pick(rng, &owners);
    let coordinator = pick(rng, &Vec::from_iter(owners.iter().filter(|owner| **owner != target)));
    let mut generator =
        LoadGenerator { cluster, state, rng, target: &target, coordinator, tasks: JoinSet::new() };
    for load in loads {
        state.log(None, &format!("the load {load} begins (coordinator {coordinator}, target {target})"));
        match load {
            ExcessLoad::StalledReaders => generator.stall_readers().await?,
            ExcessLoad::WriteBurst => generator.overload_links().await?,
            ExcessLoad::SlowNode => generator.overload_processor().await?,
        }
    }
    let end_of_loads = async {
        sleep(LOAD_TIME).await;
        state.log(None, "the loads end");
        // The links and the processor stay slow. At their normal speed, they would drain any queue at once.
        if loads.contains(&ExcessLoad::SlowNode) {
            generator.cluster.set_slowdown(&target, MILD_SLOWDOWN);
        }
        Ok(())
    };
    let healthy = state.plan.nodes.iter().filter(|node| **node != target);
    let probes = try_join_all(healthy.map(|node| probe_healthy_replicas(state, node, &target)));
    tokio::try_join!(biased; end_of_loads, probes)?;
    try_join_all(state.plan.nodes.iter().map(|node| probe_all_replicas(state, node))).await?;
    Ok(())
}

/// Checks that every quorum request through the healthy `node` is fast, during the loads and while they drain.
async fn probe_healthy_replicas(state: &SwarmState, node: &str, target: &str) -> CheckResult {
    let mut prober = Prober::new(state, node, Consistency::Quorum, HEALTHY_LATENCY_MAX);
    prober.run(LOAD_TIME + DRAIN_TIME, Some(target)).await?;
    prober.verdict(0, "although they need only healthy replicas")
}

/// Checks that requests through `node` are fast although they need all replicas. A quarter of them may be slow,
/// because repair fills a slow link, which then drops packets.
async fn probe_all_replicas(state: &SwarmState, node: &str) -> CheckResult {
    let mut prober = Prober::new(state, node, Consistency::All, RECOVERED_LATENCY_MAX);
    prober.run(RECOVERED_PROBE_TIME, None).await?;
    prober.verdict(prober.requests / 4, &format!("although the loads had ended {DRAIN_TIME:?} earlier"))
}

/// Sends small requests through one node, and counts those that fail or are slow.
struct Prober<'a> {
    state: &'a SwarmState,
    node: &'a str,
    level: Consistency,
    latency_max: Duration,
    requests: usize,
    slow_requests: usize,
}

impl<'a> Prober<'a> {
    const fn new(state: &'a SwarmState, node: &'a str, level: Consistency, latency_max: Duration) -> Self {
        Self { state, node, level, latency_max, requests: 0, slow_requests: 0 }
    }

    /// Puts, gets and lists a new key in each round. Omits the puts that the node may forward to `avoided`,
    /// because a forwarded put must wait for its primary.
    async fn run(&mut self, duration: Duration, avoided: Option<&str>) -> CheckResult {
        let end = Instant::now() + duration;
        for kind in MERGING_KINDS.into_iter().cycle().take_while(|_| Instant::now() < end) {
            let next_round = Instant::now() + PROBE_INTERVAL;
            let client =
                self.state.clients[self.node].bucket(kind.name()).strict(true).consistency(self.level);
            let key = format!("probe-{}-{}-{}", self.node, self.level, self.requests);
            let mut may_be_forwarded = false;
            if let Some(avoided) = avoided {
                let owners = client.locate(key.clone()).await?.owners;
                let is_owner = |node| owners.iter().any(|owner| owner == node);
                may_be_forwarded = is_owner(avoided) && !is_owner(self.node);
            }
            if !may_be_forwarded {
                self.measure(&format!("put in {kind}"), client.put(key.clone(), "value")).await;
            }
            self.measure(&format!("get in {kind}"), client.get(key.clone())).await;
            self.measure(&format!("listing in {kind}"), client.list(key)).await;
            sleep_until(next_round).await;
        }
        Ok(())
    }

    async fn measure<T>(
        &mut self,
        description: &str,
        request: impl IntoFuture<Output = Result<T, RequestError>>,
    ) {
        let sent = Instant::now();
        let result = request.await;
        let latency = sent.elapsed();
        self.requests += 1;
        self.state.count_operation();
        if result.is_err() || latency > self.latency_max {
            self.slow_requests += 1;
            let outcome = result.map_or_else(|error| error.to_string(), |_| "ok".to_owned());
            let Self { node, level, .. } = self;
            self.state.log(None, &format!("{description} ({level}) at {node} took {latency:.0?}: {outcome}"));
        }
    }

    fn verdict(&self, slow_requests_max: usize, circumstance: &str) -> CheckResult {
        let Self { node, latency_max, requests, slow_requests, .. } = self;
        if *slow_requests <= slow_requests_max {
            return Ok(());
        }
        Err(format!(
            "{slow_requests} of {requests} requests through {node} failed or took over {latency_max:?}, \
             {circumstance}"
        )
        .into())
    }
}

/// Starts the loads. Each load has its own connections, which the probes do not use.
struct LoadGenerator<'a> {
    cluster: &'a mut Cluster,
    state: &'a SwarmState,
    rng: &'a mut StdRng,
    target: &'a String,
    /// A healthy node. It shares a replica group with the target.
    coordinator: &'a String,
    tasks: JoinSet<()>,
}

impl LoadGenerator<'_> {
    async fn overload_processor(&mut self) -> CheckResult {
        let slowdown = pick(self.rng, &[MILD_SLOWDOWN, Slowdown::MAX]);
        let node = pick(self.rng, &[self.coordinator, self.target]);
        self.state.log(
            None,
            &format!("{} is slowed down by a factor of {slowdown}; {node} receives the gets", self.target),
        );
        self.cluster.set_slowdown(self.target, slowdown);
        let client = self.client_of(node)?.consistency(Consistency::All);
        let key = self.next_key().await?;
        // Requests that are sent together share packets, which saves CPU time.
        for at in schedule(LOAD_FACTOR).flat_map(|at| (0..MILD_CAPACITY).map(move |_| at)) {
            let client = client.clone();
            let key = key.clone();
            self.spawn_at(at, async move { drop(client.get(key).await) });
        }
        Ok(())
    }

    async fn overload_links(&mut self) -> CheckResult {
        let value_bytes = pick(self.rng, &[8000, 128_000]);
        let mut value = vec![0; value_bytes as usize];
        self.rng.fill(&mut value[..]);
        let value = Bytes::from(value);
        let client = self.client_of(self.coordinator)?;
        self.state.log(None, &format!("each write has {value_bytes} bytes"));
        links::limit(self.cluster, self.state, self.target, BYTES_PER_SECOND.into());
        for at in schedule(LOAD_FACTOR * BYTES_PER_SECOND / value_bytes) {
            let key = self.next_key().await?;
            let client = client.clone();
            let value = value.clone();
            self.spawn_at(at, async move { drop(client.put(key, value).await) });
        }
        Ok(())
    }

    async fn stall_readers(&mut self) -> CheckResult {
        let writer = self.client_of(self.coordinator)?.consistency(Consistency::All);
        let key = self.next_key().await?;
        writer.put(key.clone(), vec![0; UNREAD_VALUE_BYTES]).await?;
        let readers = pick(self.rng, &[1, 8]);
        self.state.log(None, &format!("the number of stalled readers is {readers}"));
        for _ in 0..readers {
            let (endpoint, mut config, address) = self.endpoint_for(self.coordinator)?;
            // With a small window, the responses stay in the node, and few bytes are transferred.
            let mut transport = quinn::TransportConfig::default();
            transport
                .stream_receive_window(4096_u32.into())
                .keep_alive_interval(Some(Duration::from_secs(3)));
            config.transport_config(Arc::new(transport));
            let connection =
                endpoint.connect_with(config, address, EndpointKind::Member.server_name())?.await?;
            let (send, recv) = connection.open_bi().await?;
            let (responses, requests, writing) = framed(&connection, send, recv, None);
            self.tasks.spawn(writing);
            let get = codec::encode(&local_get(key.clone()));
            self.tasks.spawn(async move {
                let _unread = responses;
                for (call, at) in (1..).zip(schedule(UNREAD_GETS_PER_SECOND)) {
                    sleep_until(at).await;
                    // The node may close the connection of a stalled reader.
                    requests.send(Frame { call, body: get.clone() }).await.ok();
                }
                connection.closed().await;
            });
        }
        Ok(())
    }

    /// Returns a new key of which both the target and the coordinator are primaries.
    async fn next_key(&mut self) -> CheckResult<String> {
        let client = client_in(self.cluster, self.coordinator, BUCKET)?;
        loop {
            let key = format!("load-{}", self.rng.random::<u64>());
            let owners = client.locate(key.clone()).await?.owners;
            if owners.contains(self.target) && owners.contains(self.coordinator) {
                return Ok(key);
            }
        }
    }

    fn spawn_at(&mut self, at: Instant, request: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(async move {
            sleep_until(at).await;
            request.await;
        });
    }

    fn client_of(&mut self, node: &str) -> CheckResult<Client> {
        let (endpoint, config, address) = self.endpoint_for(node)?;
        Ok(Client::with_quic(endpoint, config, &[address])?.bucket(BUCKET).with_timeout(LOAD_TIMEOUT))
    }

    /// Returns a new client endpoint, its configuration, and the address of `node`.
    fn endpoint_for(
        &mut self,
        node: &str,
    ) -> CheckResult<(quinn::Endpoint, quinn::ClientConfig, SocketAddr)> {
        let nodes = self.cluster.nodes();
        let address = nodes.node(node).ok_or_else(|| format!("{node} is not running"))?.address();
        let (endpoint, config) = nodes.testbed().client_host("load", nodes.secret(), self.rng)?;
        Ok((endpoint, config, address))
    }
}

/// Returns evenly spaced instants from now until the end of a load.
fn schedule(per_second: u32) -> impl Iterator<Item = Instant> {
    let start = Instant::now();
    let offsets = (0..u64::MAX).map(move |number| Duration::from_secs(number) / per_second);
    offsets.take_while(|offset| *offset < LOAD_TIME).map(move |offset| start + offset)
}

/// Returns a get that causes no traffic between the nodes.
fn local_get(key: String) -> Request {
    let options = RequestOptions {
        consistency: Consistency::One,
        strict: false,
        timeout_ms: 5000,
        trace: None,
        staleness: false,
    };
    let selection = ReadSelection::Versions { entries: Vec::new() };
    Request::from(ReadRequest {
        local: true,
        max_staleness: MaxStaleness::Off,
        ..ReadRequest::new(Some(BUCKET.to_owned()), key.into(), selection, options)
    })
}
