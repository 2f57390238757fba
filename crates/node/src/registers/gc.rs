//! Garbage collection of registers: removes the records of registers that have had no value for a while, and
//! reclaims their disk space. Each acceptor scans its own records, so a register that one acceptor misses is
//! collected by another. The deletion procedure follows Rystsov, "CASPaxos: Replicated State Machines without
//! logs" (2018).

use std::sync::Arc;
use std::time::Duration;

use chinwag_consensus::register::{ProposerResult, RegisterOperation};
use chinwag_merkle::ReplicaGroup;
use chinwag_storage::{ReadError, RegisterKey};
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::RegisterService;
use crate::cluster::PEER_TIMEOUT;

/// The pause between two passes.
const PAUSE: Duration = Duration::from_secs(10);
/// How long a deleted register remembers its last operations before its first acceptor collects it. The
/// second acceptor waits twice as long, and so on.
const GRACE_MS: u64 = 30_000;
/// The maximum number of registers that are collected concurrently.
const CONCURRENT_MAX: usize = 64;
/// Disk space is reclaimed once this many registers have been collected and a whole pass has collected no
/// more.
const RECLAIMED_MIN: u64 = 1_000;

/// Collects garbage until the node stops.
pub(crate) async fn run(registers: Arc<RegisterService>) {
    let acceptor = &registers.acceptor;
    let collecting = async {
        let mut reclaimed = 0;
        loop {
            let collected = acceptor.collected.value();
            sleep(PAUSE).await;
            for group in acceptor.take_gc_candidates() {
                if collect_group(&registers, group).await != Ok(true) {
                    acceptor.add_gc_candidate(group);
                }
                tokio::task::yield_now().await;
            }
            let is_quiet = acceptor.collected.value() == collected;
            if is_quiet
                && collected - reclaimed >= RECLAIMED_MIN
                && acceptor.tables.reclaim(collected - reclaimed)
            {
                reclaimed = collected;
            }
        }
    };
    registers.context.run_until_cancelled(collecting).await;
}

/// Collects the registers of `group` whose grace period has passed. Returns true if the group has nothing to
/// collect, now or later.
async fn collect_group(registers: &RegisterService, group: ReplicaGroup) -> Result<bool, ReadError> {
    let mut after = None;
    let mut is_clean = true;
    loop {
        let view = registers.peers.view();
        let acceptors = view.placement(group).read_replicas();
        let Some(rank) = acceptors.iter().position(|&node| node == registers.peers.me) else {
            return Ok(true);
        };
        // Collect nothing while an acceptor is unreachable, because it could resurrect the register.
        if !acceptors.iter().all(|&it| view.is_reachable(it)) {
            return Ok(false);
        }
        let mut page = registers.acceptor.tables.tombstones(group, after)?;
        is_clean &= page.records.is_empty();
        let now_ms = registers.context.cluster_time.now_ms();
        page.records.retain(|(_, since_ms)| now_ms.abs_diff(*since_ms) >= GRACE_MS * (rank as u64 + 1));
        for batch in page.records.chunks(CONCURRENT_MAX) {
            join_all(batch.iter().map(|(key, _)| start_collection(registers, key))).await;
        }
        after = page.next;
        if after.is_none() {
            return Ok(is_clean);
        }
        tokio::task::yield_now().await;
    }
}

fn start_collection(registers: &RegisterService, key: &RegisterKey) -> oneshot::Receiver<ProposerResult> {
    let (sender, receiver) = oneshot::channel();
    registers.paxos.propose(
        key.clone(),
        RegisterOperation::GarbageCollect,
        Instant::now() + PEER_TIMEOUT,
        |result| drop(sender.send(result)),
    );
    receiver
}
