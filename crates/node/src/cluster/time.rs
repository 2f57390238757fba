//! Asks the others what time it is. What follows from their answers is [`Clocks`](crate::clocks::Clocks)' to say.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::MemberState;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep, timeout};

use super::Cluster;
use super::view::View;
use crate::clocks::{ASK_TIMEOUT, ASKED_MAX, FIRST_INTERVAL, Told};

/// Compares clocks with the others until the member stops.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut pause = FIRST_INTERVAL;
    loop {
        compare(&cluster).await;
        pause = cluster.ambient.clocks.pause_after(pause);
        tokio::select! {
            biased;
            () = cluster.ambient.stop.cancelled() => return,
            () = cluster.ambient.clocks.due.notified() => pause = FIRST_INTERVAL,
            () = sleep(pause) => {}
        }
    }
}

/// Where other members have connected from since this one started, the latest few, until it knows the time. One that lost
/// its disk, and whose seeds are out of reach, has met nobody: these can tell it the time all the same.
#[derive(Debug, Default)]
pub(super) struct Visitors(Mutex<VecDeque<SocketAddr>>);

impl Cluster {
    /// Takes in that a member has connected from `address`, where it takes requests as well.
    pub(crate) fn visited(&self, address: SocketAddr) {
        self.visits.increment();
        if self.ambient.clocks.agreed().is_some() {
            return;
        }
        let mut visitors = self.visitors.0.lock();
        visitors.retain(|it| *it != address);
        visitors.push_front(address);
        visitors.truncate(ASKED_MAX);
        drop(visitors);
        self.ambient.clocks.due.notify_one();
    }

    /// What this member says when it is asked for the time.
    pub(crate) fn tell_time(&self) -> Told {
        self.ambient.clocks.tell(self.me, self.others(&self.view()).len() + 1)
    }

    /// The other members that have not left.
    fn others(&self, view: &View) -> Vec<NodeId> {
        let others = view.listed().filter(|(id, it)| *id != self.me && it.info.state != MemberState::Left);
        others.map(|(id, _)| id).collect()
    }

    /// Where to ask for the time.
    fn who_may_tell(&self, view: &View, others: &[NodeId]) -> BTreeSet<SocketAddr> {
        let reachable = others.iter().filter(|it| view.is_reachable(**it));
        let reachable: Vec<SocketAddr> = reachable.filter_map(|it| view.address(*it)).collect();
        let mut asked: BTreeSet<SocketAddr> =
            self.ambient.draw(|rng| reachable.sample(rng, ASKED_MAX).copied().collect());
        if self.ambient.clocks.agreed().is_none() {
            asked.extend(self.visitors.0.lock().iter());
        }
        asked
    }
}

async fn compare(cluster: &Cluster) {
    let (view, clocks, me) = (cluster.view(), &cluster.ambient.clocks, cluster.me);
    let others = cluster.others(&view);
    let began = Instant::now();
    let asking = cluster.who_may_tell(&view, &others).into_iter().map(|address| async move {
        let told = timeout(ASK_TIMEOUT, cluster.ask_time(address)).await.ok()?.ok()?;
        Some((told.by, clocks.heard(began, told)))
    });
    let answers = join_all(asking).await.into_iter().flatten().collect();
    // Whoever was given a seed is not alone, though it has met nobody yet.
    let has_seeds = !cluster.other_seeds().is_empty();
    let others_met = others.len().max(usize::from(has_seeds));
    clocks.conclude(began, &answers, others_met + 1);
    clocks.forget_all_but(&others);
    for (member, ahead) in clocks.newly_wrong(me) {
        let (member, by) = (view.name(member), Duration::from_millis(ahead.unsigned_abs()));
        let way = if ahead > 0 { "ahead of" } else { "behind" };
        if clocks.agreed().is_some() {
            tracing::warn!(%member, "its clock is {by:?} {way} the cluster's time: set it");
        } else {
            tracing::warn!(%member, "its clock is {by:?} {way} this member's: one of them is wrong, and too few can say which");
        }
    }
}
