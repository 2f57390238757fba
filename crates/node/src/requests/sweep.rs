//! Has registers forgotten that have held nothing for a while, and their space given back. Each acceptor looks at its own
//! records, so what one has missed is made up for.

use std::sync::Arc;
use std::time::Duration;

use chinwag_consensus::register::{Ended, Operation};
use chinwag_merkle::TreeId;
use chinwag_storage::{ReadError, RegisterKey};
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::voting::Voting;
use crate::cluster::MEMBER_TIMEOUT;

/// The pause between two passes.
const PAUSE: Duration = Duration::from_secs(10);
/// For so long a deleted register remembers its last operations, in milliseconds. Then its first owner sweeps it; the
/// second waits twice as long, and so on.
const GRACE: u64 = 30_000;
/// The most registers that are swept at once.
const AT_ONCE: usize = 64;
/// The disk is tidied up once so many registers are gone, and no more have followed for a pause.
const RECLAIMED_MIN: u64 = 1_000;

/// Sweeps until the member stops.
pub(crate) async fn run(voting: Arc<Voting>) {
    let registers = &voting.replica.registers;
    let sweeping = async {
        let mut reclaimed = 0;
        loop {
            let forgotten = registers.forgotten.value();
            sleep(PAUSE).await;
            for tree in registers.take_trees_to_sweep() {
                if sweep(&voting, tree).await != Ok(true) {
                    registers.sweep_later(tree);
                }
                tokio::task::yield_now().await;
            }
            let is_over = registers.forgotten.value() == forgotten;
            if is_over
                && forgotten - reclaimed >= RECLAIMED_MIN
                && registers.tables.reclaim(forgotten - reclaimed)
            {
                reclaimed = forgotten;
            }
        }
    };
    voting.ambient.unless_stopped(sweeping).await;
}

/// Sweeps what is due of a tree; whether there was nothing to sweep, now or later.
async fn sweep(voting: &Arc<Voting>, tree: TreeId) -> Result<bool, ReadError> {
    let (mut after, mut is_clean) = (None, true);
    loop {
        let view = voting.cluster.view();
        let owners = view.placement(tree).readers();
        let Some(rank) = owners.iter().position(|&it| it == voting.cluster.me) else { return Ok(true) };
        // Nothing is forgotten that an absent owner could bring back.
        if !owners.iter().all(|&it| view.is_reachable(it)) {
            return Ok(false);
        }
        let mut page = voting.replica.registers.tables.absences(tree, after)?;
        is_clean &= page.records.is_empty();
        let now = voting.ambient.now();
        page.records.retain(|(_, since)| now.abs_diff(*since) >= GRACE * (rank as u64 + 1));
        for some in page.records.chunks(AT_ONCE) {
            join_all(some.iter().map(|(key, _)| begin(voting, key))).await;
        }
        after = page.next;
        if after.is_none() {
            return Ok(is_clean);
        }
        tokio::task::yield_now().await;
    }
}

fn begin(voting: &Arc<Voting>, key: &RegisterKey) -> oneshot::Receiver<Ended> {
    let (tell, ended) = oneshot::channel();
    voting.propose(key.clone(), Operation::Sweep, Instant::now() + MEMBER_TIMEOUT, |it| drop(tell.send(it)));
    ended
}
