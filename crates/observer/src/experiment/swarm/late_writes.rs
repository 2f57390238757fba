//! The invariant that a write which was delayed beyond its timeout does not replace a newer write.
//!
//! The cases meet this situation in very few seeds, because a request must be sent just as a long delay begins.

use std::error::Error;
use std::time::Duration;

use chinwag_client::admin::BucketKind;
use chinwag_client::{Client, Consistency};
use chinwag_fuzz_net::{NodeSelector, NodeSupervisor as _};
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use tokio::time::Instant;

use super::case::SwarmState;
use super::plan::{SwarmFault, pick};
use crate::experiment::cluster::Cluster;

/// The lengths of a delay. A much longer one would end the client's connection, and the late write with it.
const DELAY_SECONDS: [u64; 2] = [3, 6];
/// The timeout of all writes, which therefore end during the delay.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);
/// The time in which the late write would be sent again, and replicated.
const SETTLING_TIME: Duration = Duration::from_secs(10);
/// The host of the client whose writes are late.
const HOST: &str = "late-client";

/// The place in which a write waits.
#[derive(Debug, Clone, Copy, strum::Display)]
#[strum(serialize_all = "kebab-case")]
enum Delay {
    PausedNode,
    Network,
}

/// Checks the invariant on a cluster that has recovered, for each delay that the plan's faults can cause.
pub(super) async fn check(
    cluster: &mut Cluster,
    state: &SwarmState,
    rng: &mut StdRng,
) -> Result<(), Box<dyn Error>> {
    // Wrong clocks reorder writes, and the check of a broken link does not restore the cluster.
    let obstacles = [SwarmFault::ClockSkew, SwarmFault::ClockCorrection, SwarmFault::BrokenLink];
    if obstacles.into_iter().any(|fault| state.plan.has(fault)) {
        return Ok(());
    }
    if state.plan.has(SwarmFault::Pause) {
        check_delay(cluster, state, Delay::PausedNode, rng).await?;
    }
    if state.plan.has(SwarmFault::NetworkPartition) {
        check_delay(cluster, state, Delay::Network, rng).await?;
    }
    Ok(())
}

async fn check_delay(
    cluster: &mut Cluster,
    state: &SwarmState,
    delay: Delay,
    rng: &mut StdRng,
) -> Result<(), Box<dyn Error>> {
    let mut members = state.plan.lasting_members();
    members.shuffle(rng);
    let key = format!("late-write-{delay}");
    let late = cluster.nodes().client_on(HOST, members[0], rng)?.strict(true);
    let other = state.clients[members[1]].strict(true);
    // These writes open the connection on which the late writes wait.
    join_all(BucketKind::ALL.map(|kind| write(&late, kind, &key, "first"))).await;

    state.log(None, &format!("writes to {} wait in the {delay}", members[0]));
    let duration = Duration::from_secs(pick(rng, &DELAY_SECONDS));
    let end = Instant::now() + duration;
    match delay {
        Delay::PausedNode => cluster.pause(members[0], duration),
        Delay::Network => {
            let [from, to] = [HOST, members[0]].map(|name| NodeSelector::nodes([name.to_owned()]));
            cluster.network().block(&from, &to);
        }
    }
    let [hasty_late, hasty_other] = [&late, &other].map(|client| client.clone().with_timeout(WRITE_TIMEOUT));
    let write_and_delete = async |kind| {
        write(&hasty_late.consistency(Consistency::One), kind, &key, "late").await;
        delete(&hasty_other, kind, &key).await.map(|()| kind)
    };
    let deleted = join_all(BucketKind::ALL.map(write_and_delete)).await;
    cluster.wait_until(end).await?;
    cluster.network().heal();
    cluster.wait_until(end + SETTLING_TIME).await?;

    for kind in deleted.into_iter().flatten() {
        let bucket = other.bucket(kind.name());
        let is_replaced = if kind.has_registers() {
            bucket.read(key.clone()).await?.is_some()
        } else {
            let found = bucket.get(key.clone()).await?;
            found.conflicting_deletes.is_empty() && found.siblings.iter().any(|it| it.value == "late")
        };
        if is_replaced {
            return Err(
                format!("a write that waited in the {delay} has replaced a newer delete in {kind}").into()
            );
        }
    }
    late.close().await;
    Ok(())
}

/// Writes `value`, with any outcome.
async fn write(client: &Client, kind: BucketKind, key: &str, value: &'static str) {
    let bucket = client.bucket(kind.name());
    if kind.has_registers() {
        bucket.write(key.to_owned(), value).await.ok();
    } else {
        bucket.put(key.to_owned(), value).await.ok();
    }
}

/// Returns `None` unless the delete is acknowledged.
async fn delete(client: &Client, kind: BucketKind, key: &str) -> Option<()> {
    let bucket = client.bucket(kind.name());
    if kind.has_registers() {
        bucket.write(key.to_owned(), "new").await.ok()?;
        return bucket.delete_register(key.to_owned()).await.ok().map(drop);
    }
    let context = bucket.put(key.to_owned(), "new").await.ok()?.context;
    bucket.delete(key.to_owned(), kind.has_siblings().then_some(context)).await.ok().map(drop)
}
