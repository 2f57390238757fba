//! Slow and broken links, and the two invariants about them: replicas converge within a time that is proportional to
//! the data, and quorums remain possible after a node that was called safe to stop has stopped.

use std::error::Error;
use std::num::NonZeroU64;
use std::time::Duration;

use chinwag_fuzz_net::{Bandwidth, LinkFaults, NodeSelector, NodeSupervisor as _};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::case::SwarmState;
use super::client_in;
use super::plan::{SwarmFault, pick};
use crate::experiment::cluster::Cluster;

/// The bandwidths of slow links: 128 kbit/s and 2 Mbit/s.
pub(super) const BYTES_PER_SECOND: [u64; 2] = [16_000, 250_000];
const VALUE_BYTES: [usize; 2] = [100_000, 700_000];
/// The time for a node to rejoin, and for anti-entropy to begin.
const REJOIN_TIME: Duration = Duration::from_secs(30);
const BUCKET: &str = "lww";

/// Cuts the link between `node` and a random other node.
pub(super) fn cut_one(cluster: &Cluster, state: &SwarmState, node: &str, rng: &mut StdRng) {
    let other = pick(rng, &Vec::from_iter(state.plan.nodes.iter().filter(|other| *other != node)));
    state.log(None, &format!("the link between {node} and {other} is cut"));
    let [one, other] = [node, other].map(|name| NodeSelector::nodes([name.to_owned()]));
    cluster.network().block(&one, &other);
    cluster.network().block(&other, &one);
}

/// Limits the bandwidth between `node` and each other node. Packets wait for up to 200 ms.
pub(super) fn limit(cluster: &Cluster, state: &SwarmState, node: &str, bytes_per_second: u64) {
    state.log(None, &format!("the links of {node} carry {bytes_per_second} bytes per second"));
    let bandwidth = NonZeroU64::new(bytes_per_second)
        .map(|rate| Bandwidth { bytes_per_second: rate, queue_bytes: bytes_per_second / 5 });
    let [node, all] = [vec![node.to_owned()], state.plan.nodes.clone()].map(NodeSelector::nodes);
    for (from, to) in [(&node, &all), (&all, &node)] {
        cluster.network().set_links(from, to, LinkFaults { bandwidth, ..LinkFaults::default() });
    }
}

/// Checks the invariants of the plan's faults on a cluster that has recovered. May leave a node stopped.
pub(super) async fn check(
    cluster: &mut Cluster,
    state: &SwarmState,
    rng: &mut StdRng,
) -> Result<(), Box<dyn Error>> {
    if state.plan.has(SwarmFault::SlowLinks) {
        catch_up_over_slow_links(cluster, state, rng).await?;
    }
    if state.plan.has(SwarmFault::BrokenLink) {
        stop_beside_a_broken_link(cluster, state, rng).await?;
    }
    Ok(())
}

async fn catch_up_over_slow_links(
    cluster: &mut Cluster,
    state: &SwarmState,
    rng: &mut StdRng,
) -> Result<(), Box<dyn Error>> {
    let others = state.plan.lasting_members();
    let writer = client_in(cluster, others[0], BUCKET)?;
    let slow = pick(rng, &others[1..]);
    cluster.stop(slow).await?;
    sleep(Duration::from_secs(1)).await;
    let mut missed = Vec::new();
    let mut bytes = 0;
    for key in (0..3).map(|number| format!("large-{number}")) {
        if writer.locate(key.clone()).await?.owners.contains(slow) {
            let mut value = vec![0; pick(rng, &VALUE_BYTES)];
            rng.fill(&mut value[..]);
            bytes += value.len() as u64;
            writer.put(key.clone(), value).await?;
            missed.push(key);
        }
    }
    let bytes_per_second = pick(rng, &BYTES_PER_SECOND);
    limit(cluster, state, slow, bytes_per_second);
    cluster.restart(slow).await?;
    let allowed = Duration::from_millis(1500 * bytes / bytes_per_second) + REJOIN_TIME;
    let deadline = Instant::now() + allowed;
    let reader = client_in(cluster, slow, BUCKET)?;
    for key in missed {
        while !reader.get(key.clone()).local(true).await.is_ok_and(|read| !read.siblings.is_empty()) {
            if Instant::now() >= deadline {
                return Err(format!("{slow} has not received {bytes} bytes within {allowed:?}").into());
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
    cluster.network().clear_links();
    Ok(())
}

async fn stop_beside_a_broken_link(
    cluster: &mut Cluster,
    state: &SwarmState,
    rng: &mut StdRng,
) -> Result<(), Box<dyn Error>> {
    let mut running = Vec::from_iter(cluster.nodes().running().map(|(name, _)| name.clone()));
    cut_one(cluster, state, &pick(rng, &running), rng);
    sleep(Duration::from_secs(pick(rng, &[1, 30]))).await;
    let stopped = running.swap_remove(rng.random_range(0..running.len()));
    if !client_in(cluster, &stopped, BUCKET)?.admin().probed_status().await?.unsafe_to_stop.is_empty() {
        return Ok(());
    }
    cluster.stop(&stopped).await?;
    for node in running {
        for key in (0..16).map(|number| format!("absent-{number}")) {
            let read = client_in(cluster, &node, BUCKET)?.get(key).await;
            read.map_err(|error| {
                format!("{stopped} was called safe to stop, but a get through {node} failed: {error}")
            })?;
        }
    }
    Ok(())
}
