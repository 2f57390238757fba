//! Has registers forgotten that have held nothing for a while, and their space given back. Each acceptor looks at its own
//! records, so what one has missed is made up for.

use std::sync::Arc;
use std::time::Duration;

use chinwag_consensus::register::{ProposerResult, RegisterOperation};
use chinwag_merkle::TreeId;
use chinwag_storage::{ReadError, RegisterKey};
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::paxos::PaxosDriver;
use crate::cluster::PEER_TIMEOUT;

/// The pause between two passes.
const PAUSE: Duration = Duration::from_secs(10);
/// For so long a deleted register remembers its last operations, in milliseconds. Then its first owner sweeps it; the
/// second waits twice as long, and so on.
const GRACE_MS: u64 = 30_000;
/// The most registers that are swept at once.
const CONCURRENT_MAX: usize = 64;
/// The disk is tidied up once so many registers are gone, and no more have followed for a pause.
const RECLAIMED_MIN: u64 = 1_000;

/// Sweeps until the member stops.
pub(crate) async fn run(paxos: Arc<PaxosDriver>) {
    let registers = &paxos.replica.registers;
    let collecting = async {
        let mut reclaimed = 0;
        loop {
            let collected = registers.collected.value();
            sleep(PAUSE).await;
            for group in registers.take_gc_candidates() {
                if collect_group(&paxos, group).await != Ok(true) {
                    registers.add_gc_candidate(group);
                }
                tokio::task::yield_now().await;
            }
            let is_quiet = registers.collected.value() == collected;
            if is_quiet
                && collected - reclaimed >= RECLAIMED_MIN
                && registers.tables.reclaim(collected - reclaimed)
            {
                reclaimed = collected;
            }
        }
    };
    paxos.context.run_until_cancelled(collecting).await;
}

/// Sweeps what is due of a tree; whether there was nothing to sweep, now or later.
async fn collect_group(paxos: &Arc<PaxosDriver>, group: TreeId) -> Result<bool, ReadError> {
    let (mut after, mut is_clean) = (None, true);
    loop {
        let view = paxos.cluster.view();
        let acceptors = view.placement(group).read_replicas();
        let Some(rank) = acceptors.iter().position(|&node| node == paxos.cluster.me) else { return Ok(true) };
        // Nothing is forgotten that an absent owner could bring back.
        if !acceptors.iter().all(|&it| view.is_reachable(it)) {
            return Ok(false);
        }
        let mut page = paxos.replica.registers.tables.tombstones(group, after)?;
        is_clean &= page.records.is_empty();
        let now_ms = paxos.context.now_ms();
        page.records.retain(|(_, since_ms)| now_ms.abs_diff(*since_ms) >= GRACE_MS * (rank as u64 + 1));
        for batch in page.records.chunks(CONCURRENT_MAX) {
            join_all(batch.iter().map(|(key, _)| start_collection(paxos, key))).await;
        }
        after = page.next;
        if after.is_none() {
            return Ok(is_clean);
        }
        tokio::task::yield_now().await;
    }
}

fn start_collection(paxos: &Arc<PaxosDriver>, key: &RegisterKey) -> oneshot::Receiver<ProposerResult> {
    let (sender, receiver) = oneshot::channel();
    paxos.propose(key.clone(), RegisterOperation::GarbageCollect, Instant::now() + PEER_TIMEOUT, |result| {
        drop(sender.send(result))
    });
    receiver
}
