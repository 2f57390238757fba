//! State transfer for registers. A node that becomes an acceptor, or has lost its acceptor state, copies the
//! state of other acceptors before it votes. A former acceptor drops its copy.
//! `ClusterConfiguration::transfer_sources` chooses the acceptors to copy from. This is the membership change
//! of Rystsov, "CASPaxos: Replicated State Machines without logs" (2018), applied per replica group.
//!
//! An acceptor with a corrupt disk recovers in the same way. If too few acceptors are intact, it fetches from
//! all of them, and `ClusterConfiguration::copies_to_merge` decides for each key range whether their partial
//! copies are enough.
//!
//! A node that has lost its data directory, and cannot vote again yet, copies the registers of one acceptor. Only a forced
//! recovery uses that copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_consensus::register::{GcWatermark, RegisterRecord};
use chinwag_membership::NodeId;
use chinwag_merkle::ReplicaGroup;
use chinwag_safety::without_rule;
use chinwag_storage::{Commit, RegisterPage, VoteIntegrity, WriteError};
use chinwag_topology::{AcceptorStatus, EpochTag, RangeCopy, RingStatus};
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::{self, StreamExt as _};
use tokio::time::{Instant, timeout};

use super::RegisterService;
use crate::cluster::topology::{PendingAcceptor, has_diverged};
use crate::cluster::wire::{FetchRegistersResponse, PeerResponse};

/// The initial pause after a pass that left work unfinished. The pause doubles up to `PAUSE_MAX`.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The maximum number of replica groups that are transferred concurrently.
const CONCURRENT_TRANSFERS_MAX: usize = 32;
/// The longest pause before partial copies that were not enough are fetched again.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The reason why the state transfer of a replica group failed.
#[derive(Debug, thiserror::Error)]
enum StateTransferError {
    #[error("state transfer from {0} failed: {1}")]
    Source(NodeId, String),
    #[error("cannot copy some registers, because too few of their replicas have an intact copy")]
    TooFewCopies,
    #[error(transparent)]
    Store(#[from] WriteError),
}

/// The failures of earlier passes.
#[derive(Debug, Default)]
struct TransferFailures {
    /// The sources that failed in the last pass. Other sources are preferred.
    sources: BTreeSet<NodeId>,
    /// The replica groups that had too few copies.
    backoffs: BTreeMap<ReplicaGroup, Backoff>,
}

#[derive(Debug)]
struct Backoff {
    /// The attempt that failed. A new epoch or an operator's decision ends the pause.
    attempt: PendingAcceptor,
    pause: Duration,
    until: Instant,
}

impl TransferFailures {
    fn back_off(&mut self, attempt: PendingAcceptor) {
        let earlier = self.backoffs.get(&attempt.group).filter(|backoff| backoff.attempt == attempt);
        let pause = earlier.map_or(PAUSE_MAX, |backoff| BACKOFF_MAX.min(backoff.pause * 2));
        self.backoffs.insert(attempt.group, Backoff { attempt, pause, until: Instant::now() + pause });
    }

    fn is_backing_off(&self, attempt: &PendingAcceptor) -> bool {
        let backoff = self.backoffs.get(&attempt.group);
        backoff.is_some_and(|backoff| backoff.attempt == *attempt && Instant::now() < backoff.until)
    }
}

/// Transfers and drops acceptor state until the node stops.
pub(crate) async fn run(registers: Arc<RegisterService>) {
    let RegisterService { peers, topology, .. } = &*registers;
    let working = async {
        let mut pause = PAUSE_FIRST;
        let mut cleaned_up = None;
        let mut failed = TransferFailures::default();
        let mut has_warned = false;
        loop {
            let pending = topology.pending_acceptors();
            let version = peers.view().configuration.id().clone();
            // A full disk may need the space of the unowned registers for its transfers.
            let may_clean_up = pending.is_empty() || pause == PAUSE_MAX;
            if may_clean_up && cleaned_up.as_ref() != Some(&version) {
                cleaned_up = (drop_unowned(&registers).await == Ok(true)).then_some(version);
            }
            if pending.is_empty() {
                pause = PAUSE_FIRST;
                match cleaned_up {
                    Some(_) => topology.pending_acceptors_changed().await,
                    None => drop(timeout(PAUSE_MAX, topology.pending_acceptors_changed()).await),
                }
                continue;
            }
            if pause == PAUSE_FIRST && pending.iter().any(|it| it.needs_epoch) {
                has_warned = true;
                tracing::warn!(
                    partitions = pending.len(),
                    "this node may have lost register state; it will not take part in register \
                        operations on these partitions until it \
                     has copied the state from its peers"
                );
            }
            copy_without_votes(&registers, &pending).await;
            transfer_pending(&registers, pending, &mut failed).await;
            // The many transfers of a rebalance are not logged.
            if topology.pending_acceptors().is_empty() && std::mem::take(&mut has_warned) {
                tracing::info!(
                    "state transfer complete; this node now takes part in consensus for all of its registers"
                );
            }
            timeout(pause, topology.pending_acceptors_changed()).await.ok();
            pause = PAUSE_MAX.min(pause * 2);
        }
    };
    registers.context.run_until_cancelled(working).await;
}

/// Transfers the pending replica groups for which enough sources are reachable, and promotes this node to
/// their acceptor. Groups that proposers are waiting for go first. Sources that failed in the last pass are
/// avoided.
async fn transfer_pending(
    registers: &RegisterService,
    mut pending: Vec<PendingAcceptor>,
    failed: &mut TransferFailures,
) {
    let RegisterService { peers, topology, .. } = registers;
    let view = peers.view();
    let needs_epoch = pending.extract_if(.., |it| it.needs_epoch).count() > 0;
    pending.retain(|it| !failed.is_backing_off(it));
    let reports = topology
        .collect_reports(pending.iter().flat_map(|acceptor| view.primaries(acceptor.group)).collect())
        .await;
    let returned = if pending.iter().any(|it| it.is_salvaged) {
        returned_nodes(registers).await
    } else {
        BTreeSet::new()
    };
    let mut reliable = reports.clone();
    reliable.retain(|node, _| !failed.sources.remove(node));
    let sources = |acceptor: &PendingAcceptor| {
        let all = || view.primaries(acceptor.group).filter(|&it| it != peers.me);
        let uses_all = acceptor.is_salvaged;
        without_rule!(TransferFromSealed, let uses_all = true);
        let sources = if uses_all {
            Some(all().chain(returned.iter().copied()).collect())
        } else {
            let group = acceptor.group;
            let intact_copies = |among| view.configuration.transfer_sources(group, peers.me, among);
            let partial_copies =
                || view.configuration.have_all_replicas_reported(group, &reports).then(|| all().collect());
            intact_copies(&reliable).or_else(|| intact_copies(&reports)).or_else(partial_copies)
        };
        Some((*acceptor, sources.filter(|_| view.epoch_tag(acceptor.group) == acceptor.epoch_tag)?))
    };
    let mut due: Vec<(PendingAcceptor, Vec<NodeId>)> = pending.iter().filter_map(sources).collect();
    while !due.is_empty() {
        due.sort_by_key(|(acceptor, _)| topology.is_vote_requested(acceptor.group));
        let batch = due.split_off(due.len().saturating_sub(CONCURRENT_TRANSFERS_MAX));
        let mut transferred = Vec::new();
        let outcomes =
            join_all(batch.iter().map(|(acceptor, sources)| transfer_group(registers, *acceptor, sources)))
                .await;
        for ((attempt, _), outcome) in batch.into_iter().zip(outcomes) {
            match outcome.inspect_err(|error| tracing::debug!(%error, "register state transfer failed")) {
                Ok(()) => transferred.push(attempt),
                Err(StateTransferError::Source(source, _)) => drop(failed.sources.insert(source)),
                Err(StateTransferError::TooFewCopies) => failed.back_off(attempt),
                Err(StateTransferError::Store(_)) => {}
            }
        }
        topology.promote_to_acceptor(&transferred);
        due.retain(|(_, sources)| !sources.iter().any(|it| failed.sources.contains(it)));
    }
    if needs_epoch && let Err(error) = topology.renew_epoch().await {
        tracing::debug!(reason = %error.message, "register state transfer cannot start yet");
    }
}

/// Returns the removed nodes that are running again in this cluster. They may hold the last copy of a register.
async fn returned_nodes(registers: &RegisterService) -> BTreeSet<NodeId> {
    let view = registers.peers.view();
    let is_removed = |node: &NodeId| view.configuration.ring_status(*node) == Some(RingStatus::Removed);
    let mut nodes: BTreeSet<_> = view.reachable().filter(is_removed).collect();
    for (node, report) in registers.topology.collect_reports(nodes.clone()).await {
        if has_diverged(view.configuration.id(), &report.configuration_id) {
            nodes.remove(&node);
        }
    }
    nodes
}

/// Transfers one replica group, one key range at a time. Local state in a range is dropped only after all
/// sources have sent that range, because it may be the last copy.
async fn transfer_group(
    registers: &RegisterService,
    pending: PendingAcceptor,
    sources: &[NodeId],
) -> Result<(), StateTransferError> {
    let PendingAcceptor { group, status, is_salvaged, .. } = pending;
    let acceptor = &registers.acceptor;
    let me = registers.peers.me;
    let view = registers.peers.view();
    let mut after = None;
    loop {
        let fetches = sources.iter().map(|&source| fetch_page(registers, pending, source, after.clone()));
        let mut pages: BTreeMap<_, _> = sources.iter().copied().zip(try_join_all(fetches).await?).collect();
        let own = registers
            .context
            .prefetcher
            .run(|| acceptor.page(group, after.clone()))
            .await
            .map_err(WriteError::from)?;
        pages.insert(me, to_response(status, own));
        let until = pages.values().filter_map(|fetched| fetched.page.next.clone()).min();
        let copies = pages.iter().map(|(&id, fetched)| {
            (id, RangeCopy { status: fetched.status, is_uncertain: fetched.page.is_damaged })
        });
        let mut merged = view.configuration.copies_to_merge(group, me, status, &copies.collect());
        without_rule!(TransferFromSealed, {
            let own = (status == AcceptorStatus::Former).then_some(me);
            merged = Some(sources.iter().copied().chain(own).collect());
        });
        if is_salvaged {
            merged = Some(pages.keys().copied().collect());
        }
        let merged = merged.ok_or(StateTransferError::TooFewCopies)?;
        // Stale local records may belong to registers that have since been deleted and garbage collected.
        let is_stale = !merged.contains(&me) || is_salvaged;
        without_rule!(DiscardStaleState, let is_stale = false);
        if is_stale {
            acceptor.drop_range(group, after, until.as_ref(), is_salvaged).await?;
        }
        // Rewrite the local GC watermark even if there is no source, because it may be corrupt.
        let mut commit = acceptor.merge_records(
            group,
            Vec::new(),
            GcWatermark::default(),
            registers.context.cluster_time.now_ms(),
        )?;
        for (_, fetched) in pages.into_iter().filter(|(id, _)| *id != me && merged.contains(id)) {
            commit = merge_page(registers, group, fetched)?;
        }
        // After a failed commit the store rejects all writes, including the promotion to acceptor.
        commit.await.ok();
        after = until;
        if after.is_none() {
            break;
        }
    }
    if is_salvaged {
        // The lost votes may have had any version that was issued. No register changes as often as once per
        // microsecond.
        let version = registers.context.cluster_time.high_water().time_us;
        acceptor
            .raise_versions(
                group,
                version,
                view.placement(group).epoch(),
                registers.context.cluster_time.now_ms(),
            )
            .await?;
    }
    Ok(())
}

/// Copies the registers that this node has lost with its data directory, so that they survive the loss of their source.
async fn copy_without_votes(registers: &RegisterService, pending: &[PendingAcceptor]) {
    let sources = registers.topology.uncopied_registers();
    let copies = Vec::from_iter(pending.iter().filter_map(|&it| Some((it, *sources.get(&it.group)?))));
    let copy = async |(pending, source)| {
        if let Err(error) = copy_group(registers, pending, source).await {
            tracing::debug!(%error, "cannot copy registers");
        }
    };
    stream::iter(copies).for_each_concurrent(CONCURRENT_TRANSFERS_MAX, copy).await;
}

async fn copy_group(
    registers: &RegisterService,
    pending: PendingAcceptor,
    source: NodeId,
) -> Result<(), StateTransferError> {
    let mut after = None;
    // With any other status, this node's own records may count in a state transfer.
    let mut has_more = pending.status == AcceptorStatus::NoState;
    while has_more {
        let fetched = fetch_page(registers, pending, source, after).await?;
        after = fetched.page.next.clone();
        // After a failed commit the store rejects all writes, so the next attempt reports the error.
        let Ok(()) = merge_page(registers, pending.group, fetched)?.await else { return Ok(()) };
        has_more = after.is_some();
    }
    registers.topology.record_register_copy(pending.group);
    Ok(())
}

fn merge_page(
    registers: &RegisterService,
    group: ReplicaGroup,
    FetchRegistersResponse { mut page, gc_watermark, .. }: FetchRegistersResponse,
) -> Result<Commit, WriteError> {
    let view = registers.peers.view();
    page.records.retain(|(key, _)| !view.is_deleted_bucket(key.bucket()));
    registers.acceptor.merge_records(
        group,
        page.records,
        gc_watermark,
        registers.context.cluster_time.now_ms(),
    )
}

async fn fetch_page(
    registers: &RegisterService,
    pending: PendingAcceptor,
    source: NodeId,
    after: Option<Bytes>,
) -> Result<FetchRegistersResponse, StateTransferError> {
    let fetched =
        registers.topology.replica_rpc().fetch_registers(source, pending.group, pending.epoch_tag, after);
    fetched.await.map_err(|error| StateTransferError::Source(source, error.to_string()))
}

/// Converts a page to the form that peers see. A range with lost votes is reported as having no state, and an
/// uncertain range as corrupt.
fn to_response(
    status: AcceptorStatus,
    (page, gc_watermark, integrity): (RegisterPage<RegisterRecord>, GcWatermark, VoteIntegrity),
) -> FetchRegistersResponse {
    let status = match integrity {
        VoteIntegrity::Intact | VoteIntegrity::Uncertain => status,
        VoteIntegrity::Lost => AcceptorStatus::NoState,
    };
    FetchRegistersResponse { status, page, gc_watermark }
}

/// Drops the registers that other nodes now own. Returns false if some must be kept for now.
async fn drop_unowned(registers: &RegisterService) -> Result<bool, WriteError> {
    let RegisterService { peers, topology, .. } = registers;
    let acceptor = &registers.acceptor;
    let groups = acceptor.stored_groups().await?;
    // The cluster did not wait for a removed node, so that node may hold the last copy. It first checks that
    // the primaries have theirs.
    let is_removed = peers.view().configuration.ring_status(peers.me) == Some(RingStatus::Removed);
    let primaries =
        groups.iter().filter(|_| is_removed).flat_map(|&group| Vec::from_iter(peers.view().primaries(group)));
    let reports = topology.collect_reports(primaries.collect()).await;
    let mut is_done = true;
    for group in groups {
        let view = peers.view();
        let is_replicated = || view.configuration.catching_up(group, &reports).next().is_none();
        match view.configuration.ring_status(peers.me) {
            None => {}
            Some(_) if view.placement(group).contains(peers.me) => {}
            Some(RingStatus::Removed) if !is_replicated() => is_done = false,
            Some(RingStatus::Active | RingStatus::Leaving | RingStatus::Left | RingStatus::Removed) => {
                acceptor.drop_group(group).await?
            }
        }
    }
    Ok(is_done)
}

/// Serves one page of a state transfer. Responds once the page is durable, along with the configuration under
/// which this node rejects earlier proposers.
pub(crate) async fn serve(
    registers: &RegisterService,
    group: ReplicaGroup,
    epoch_tag: EpochTag,
    after: Option<Bytes>,
) -> PeerResponse {
    let read = || {
        registers
            .topology
            .as_transfer_source(group, epoch_tag, || registers.acceptor.page(group, after.clone()))
    };
    let fetched = match registers.context.prefetcher.run(read).await {
        Ok((status, Ok(page))) => to_response(status, page),
        Ok((_, Err(error))) => return PeerResponse::Failed(error.to_string()),
        Err(rejection) => return rejection.into(),
    };
    if fetched.page.is_damaged {
        registers.topology.notify_possible_corruption();
    }
    without_rule!(PersistBeforeReport, return PeerResponse::RegistersFetched(Box::new(fetched)));
    match registers.acceptor.tables.barrier().await {
        Ok(()) => PeerResponse::RegistersFetched(Box::new(fetched)),
        Err(error) => PeerResponse::Failed(error.to_string()),
    }
}
