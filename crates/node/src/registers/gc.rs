//! Garbage collection of registers: deletes expired values, removes the records of registers that have had no
//! value for a while, and reclaims their disk space. Each acceptor scans its own records, so a register that one
//! acceptor misses is collected by another. The deletion procedure follows Rystsov, "CASPaxos: Replicated State
//! Machines without logs" (2018).

use std::sync::Arc;
use std::time::Duration;

use chinwag_consensus::register::{ProposerResult, RegisterOperation};
use chinwag_merkle::ReplicaGroup;
use chinwag_storage::{ReadError, RegisterAbsence, RegisterKey};
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::RegisterService;
use super::paxos::ChangeDetails;
use crate::cluster::PEER_TIMEOUT;

/// The shortest pause between two passes.
const PAUSE: Duration = Duration::from_secs(10);
/// Each register that a pass has examined lengthens the next pause by this time. A pass examines all values that
/// will expire, so millions of them would otherwise keep the node busy.
const PAUSE_PER_REGISTER: Duration = Duration::from_micros(50);
/// How long the second acceptor leaves an expired value to the first. The third waits twice as long, and so on.
const EXPIRY_STAGGER_MS: u64 = 15_000;
/// How long a deleted register remembers its last operations before its first acceptor collects it. The
/// second acceptor waits twice as long, and so on.
const GRACE_MS: u64 = 30_000;
/// The maximum number of registers that are collected concurrently.
const CONCURRENT_MAX: usize = 64;

/// Collects garbage until the node stops.
pub(crate) async fn run(registers: Arc<RegisterService>) {
    let acceptor = &registers.acceptor;
    let collecting = async {
        let mut examined = 0;
        loop {
            sleep(PAUSE + PAUSE_PER_REGISTER * std::mem::take(&mut examined)).await;
            for group in acceptor.take_gc_candidates().await {
                if collect_group(&registers, group, &mut examined).await != Ok(true) {
                    acceptor.add_gc_candidate(group);
                }
                tokio::task::yield_now().await;
            }
        }
    };
    registers.context.run_until_cancelled(collecting).await;
}

/// Visits the registers of `group` that have expired or whose grace period has passed, and adds the number of
/// candidates to `examined`. Returns true if the group has nothing to collect, now or later.
async fn collect_group(
    registers: &RegisterService,
    group: ReplicaGroup,
    examined: &mut u32,
) -> Result<bool, ReadError> {
    let mut after = None;
    let mut is_clean = true;
    loop {
        let view = registers.peers.view();
        let acceptors = view.placement(group).read_replicas();
        let Some(rank) = acceptors.iter().position(|&node| node == registers.peers.me) else {
            return Ok(true);
        };
        let reachable = acceptors.iter().filter(|&&it| view.is_reachable(it)).count();
        if 2 * reachable <= acceptors.len() {
            return Ok(false);
        }
        let page = registers
            .context
            .prefetcher
            .run(|| registers.acceptor.tables.absences(group, after.clone()))
            .await?;
        is_clean &= page.records.is_empty();
        *examined = examined.saturating_add(page.records.len().try_into().unwrap_or(u32::MAX));
        let now_ms = registers.context.cluster_time.now_ms();
        let due_operation = |absence| match absence {
            RegisterAbsence::ExpiresAt(time_ms) => {
                let is_due = now_ms >= time_ms.saturating_add(EXPIRY_STAGGER_MS * rank as u64);
                is_due.then_some(RegisterOperation::Expire)
            }
            RegisterAbsence::Since(time_ms) => {
                let is_due = now_ms.abs_diff(time_ms) >= GRACE_MS * (rank as u64 + 1);
                // An acceptor that is unreachable could resurrect the register.
                (is_due && reachable == acceptors.len()).then_some(RegisterOperation::GarbageCollect)
            }
        };
        let due = page.records.iter().filter_map(|(key, absence)| Some((key, due_operation(*absence)?)));
        for batch in Vec::from_iter(due).chunks(CONCURRENT_MAX) {
            join_all(batch.iter().map(|(key, operation)| start(registers, key, operation.clone()))).await;
        }
        after = page.next;
        if after.is_none() {
            return Ok(is_clean);
        }
        tokio::task::yield_now().await;
    }
}

fn start(
    registers: &RegisterService,
    key: &RegisterKey,
    operation: RegisterOperation,
) -> oneshot::Receiver<ProposerResult> {
    let (sender, receiver) = oneshot::channel();
    let deadline = Instant::now() + PEER_TIMEOUT;
    registers.paxos.propose(key.clone(), operation, ChangeDetails::default(), deadline, |result| {
        drop(sender.send(result))
    });
    receiver
}
