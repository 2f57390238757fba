//! What each member does for the chain without being asked: finds or founds a cluster, makes sure that it missed nothing, spreads
//! what it knows, and ends when it is needed no more.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chinwag_membership::chain::{Reports, Rumor};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout};

use super::steward::Steward;
use super::{PATIENCE, rollback, survivors};
use crate::cluster::Cluster;

/// The pause between two looks at the duties: it doubles from the first to the longest while something is awaited.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The same while nothing is.
const PAUSE_IDLE: Duration = Duration::from_secs(10);
/// A newcomer that knows of a cluster has been greeted by one of its members by then.
const VISIT_DUE: Duration = Duration::from_secs(10);

/// Sees to it all until the member stops.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let duties = async {
        tokio::join!(biased; spread(&cluster), attend(&cluster), rollback::watch(&cluster), survivors::watch(&cluster))
    };
    cluster.ambient.unless_stopped(duties).await;
}

async fn spread(cluster: &Arc<Cluster>) {
    let mut rumor = Rumor::default();
    loop {
        let others: Vec<_> = cluster.view().reachable().filter(|&it| it != cluster.me).collect();
        let (hearers, pause) = cluster.ambient.draw(|rng| rumor.round(&others, rng));
        for hearer in hearers {
            let this = cluster.clone();
            cluster
                .ambient
                .tasks
                .spawn(async move { drop(this.ambient.unless_stopped(this.greet(hearer)).await) });
        }
        if timeout(pause, cluster.chain.news.notified()).await.is_ok() {
            rumor.news();
        }
    }
}

async fn attend(cluster: &Cluster) {
    if cluster.view().configuration.role(cluster.me).is_none() {
        let by = if cluster.config.share.joins_manually { " with `chinwag join`" } else { "" };
        tracing::info!("waits to be admitted{by}, and owns nothing until then");
    }
    let (mut steward, mut pause, mut visit_due) =
        (Steward::default(), PAUSE_FIRST, Some(Instant::now() + VISIT_DUE));
    loop {
        let is_done = if cluster.view().configuration.members().is_empty() {
            visit_due = Some(Instant::now() + VISIT_DUE);
            found(cluster).await;
            false
        } else {
            [confirm(cluster).await, steward.attend(cluster).await, take_leave(cluster)] == [true; 3]
        };
        if visit_due.take_if(|due| *due <= Instant::now()).is_some() {
            warn_if_unreachable(cluster);
            warn_of_zone_mismatch(cluster);
        }
        let woken = timeout(if is_done { PAUSE_IDLE } else { pause }, cluster.chain.duties.notified()).await;
        pause = if woken.is_ok() { PAUSE_FIRST } else { PAUSE_MAX.min(pause * 2) };
    }
}

/// Founds a cluster if this member is the first of its seeds, most of them answer, and none knows of one. Silence is no answer:
/// a founder that lost its disk must not found again behind a cut.
async fn found(cluster: &Cluster) {
    let (view, others) = (cluster.view(), cluster.other_seeds());
    if cluster.seeds.lock().first() != Some(&view.address(cluster.me)) {
        return;
    }
    let greet = |&seed| async move { timeout(PATIENCE, cluster.greet_at(seed)).await.ok()? };
    let answers = join_all(others.iter().flatten().map(greet)).await;
    let is_most = 2 * (answers.iter().flatten().count() + 1) > others.len() + 1;
    if is_most && cluster.view().configuration.members().is_empty() {
        let founded = cluster.config.founded(cluster.chain.ledger.lock().identity);
        if let Err(error) = cluster.learn(&Arc::new(founded)) {
            tracing::warn!(%error, "cannot found a cluster");
        }
    }
}

/// Makes sure once that nothing was decided while this member was away; whether that is done.
async fn confirm(cluster: &Cluster) -> bool {
    if !cluster.is_confirmed() && is_newest(cluster).await {
        cluster.chain.is_confirmed.store(true, Relaxed);
    }
    cluster.is_confirmed()
}

/// Whether a majority of the voters has this member's configuration and nothing after it. Where they lost their votes, all members
/// together can say so too.
async fn is_newest(cluster: &Cluster) -> bool {
    let (view, mut reports) = (cluster.view(), Reports::new());
    let newest = &view.configuration;
    for asked in [Vec::from_iter(newest.voters()), Vec::from_iter(newest.present())] {
        let asked = asked.into_iter().filter(|it| view.is_reachable(*it) && !reports.contains_key(it));
        let mut greetings: FuturesUnordered<_> =
            asked.map(|it| async move { (it, cluster.greet(it).await) }).collect();
        while let Some((member, report)) = greetings.next().await {
            reports.extend(
                report
                    .filter(|it| it.version == *newest.version() && !it.has_accepted)
                    .map(|it| (member, it)),
            );
            if newest.has_majority(&reports) || newest.present().all(|it| reports.contains_key(&it)) {
                return true;
            }
            if cluster.view().configuration.version() != newest.version() {
                return false;
            }
        }
        if !newest.voters().all(|it| reports.contains_key(&it)) {
            break;
        }
    }
    false
}

/// Lets a member that is gone end, once it holds no keys, hints or registers; false while it waits for that.
fn take_leave(cluster: &Cluster) -> bool {
    let identity = cluster.chain.ledger.lock().identity;
    if cluster.dismissed.is_cancelled() || !cluster.view().configuration.has_dismissed(cluster.me, identity) {
        return true;
    }
    let report = cluster.own_report();
    let has_no_registers = cluster.store.registers().trees().is_ok_and(|trees| trees.is_empty());
    if report.to_hand_over == 0 && report.hints == 0 && has_no_registers {
        cluster.dismissed.cancel();
    }
    cluster.dismissed.is_cancelled()
}

fn warn_if_unreachable(cluster: &Cluster) {
    let view = cluster.view();
    if let Some(address) =
        view.address(cluster.me).filter(|_| cluster.visits.value() == 0 && view.reachable().count() > 1)
    {
        tracing::warn!(
            "this member reaches others, and none has reached it at {address} (UDP): give an address that they can with --advertise"
        );
    }
}

fn warn_of_zone_mismatch(cluster: &Cluster) {
    let configuration = &cluster.view().configuration;
    if configuration.role(cluster.me).is_none() && configuration.has_zone_mismatch(&cluster.own_report()) {
        tracing::warn!(
            "this node is not admitted automatically, because either all nodes or none should have a --zone: see `chinwag status`"
        );
    }
}
