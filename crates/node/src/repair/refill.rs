//! Registers that change hands, or were lost here: an acceptor copies others before it votes, and a former one drops its copy.
//! Whom it copies is `Configuration::sources`' to say.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_consensus::register::Floor;
use chinwag_membership::NodeId;
use chinwag_membership::chain::{Fence, Role, Rule, Seat};
use chinwag_merkle::TreeId;
use chinwag_sorted::SortedSet;
use chinwag_storage::WriteError;
use futures_util::future::{join_all, try_join_all};
use tokio::time::timeout;

use super::Repair;
use crate::cluster::chain::Unseated;
use crate::cluster::wire::{Fetched, MemberResponse};
use crate::place::slot_of;

/// The pause after a pass that left something: it doubles from the first to the longest.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The most trees that are copied at once.
const AT_ONCE: usize = 32;
/// How long a page may take, beside those of the other trees.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a tree was not copied.
#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error("{0} does not give its copy: {1}")]
    Source(NodeId, String),
    #[error(transparent)]
    Store(#[from] WriteError),
}

/// Refills and drops until the member stops.
pub(crate) async fn run(repair: Arc<Repair>) {
    let cluster = &repair.cluster;
    let working = async {
        let (mut pause, mut tidied, mut failed) = (PAUSE_FIRST, None, SortedSet::new());
        loop {
            let (unseated, version) = (cluster.unseated(), cluster.view().configuration.version().clone());
            if unseated.is_empty() {
                if tidied.as_ref() != Some(&version) {
                    tidied = drop_unowned(&repair).await.ok().map(|()| version);
                }
                pause = PAUSE_FIRST;
                cluster.seating_due().await;
                continue;
            }
            if pause == PAUSE_FIRST && unseated.iter().any(|it| it.needs_epoch) {
                tracing::warn!(
                    partitions = unseated.len(),
                    "has lost its votes on registers, and gives none until it is refilled"
                );
            }
            refill(&repair, unseated, &mut failed).await;
            if cluster.unseated().is_empty() {
                tracing::info!("votes on all the registers that it owns");
            }
            timeout(pause, cluster.seating_due()).await.ok();
            pause = PAUSE_MAX.min(pause * 2);
        }
    };
    repair.ambient.unless_stopped(working).await;
}

/// Takes the seats that can be taken with those that are there, first the ones that proposers wait for. Sources that `failed` in the
/// last pass are avoided.
async fn refill(repair: &Repair, mut unseated: Vec<Unseated>, failed: &mut SortedSet<NodeId>) {
    let (cluster, view) = (&repair.cluster, repair.cluster.view());
    let needs_epoch = unseated.extract_if(.., |it| it.needs_epoch).count() > 0;
    let reports = cluster.poll(unseated.iter().flat_map(|it| view.owners(it.tree)).collect()).await;
    let mut reliable = reports.clone();
    reliable.retain(|member, _| !failed.remove(member));
    let sources = |it: &Unseated| {
        let all = || view.owners(it.tree).filter(|&it| it != cluster.me).collect();
        let sources = if it.is_salvaged || Rule::Seal.is_off() {
            Some(all())
        } else {
            [&reliable, &reports]
                .into_iter()
                .find_map(|among| view.configuration.sources(slot_of(it.tree), cluster.me, among))
        };
        Some((*it, sources.filter(|_| view.fence(it.tree) == it.fence)?))
    };
    let mut due: Vec<(Unseated, Vec<NodeId>)> = unseated.iter().filter_map(sources).collect();
    while !due.is_empty() {
        due.sort_by_key(|(it, _)| cluster.is_wanted(it.tree));
        let some = due.split_off(due.len().saturating_sub(AT_ONCE));
        let mut copied = Vec::new();
        for outcome in join_all(some.iter().map(|(it, sources)| copy(repair, *it, sources))).await {
            match outcome.inspect_err(|error| tracing::debug!(%error, "registers were not copied")) {
                Ok(unseated) => copied.push(unseated),
                Err(CopyError::Source(source, _)) => drop(failed.insert(source)),
                Err(CopyError::Store(_)) => {}
            }
        }
        cluster.take_seats(&copied);
        due.retain(|(_, sources)| !sources.iter().any(|it| failed.contains(it)));
    }
    if needs_epoch && let Err(refusal) = cluster.renew().await {
        tracing::debug!(reason = %refusal.message, "registers cannot be refilled yet");
    }
}

/// Copies a tree stretch by stretch. Nothing of its own goes before all sources have given that stretch: it may be the last copy.
async fn copy(repair: &Repair, unseated: Unseated, sources: &[NodeId]) -> Result<Unseated, CopyError> {
    let (Unseated { tree, seat, is_salvaged, .. }, registers) = (unseated, &repair.replica.registers);
    let take = |records, floor| {
        registers.copy(tree, records, floor, repair.ambient.now(), || repair.cluster.vacate(tree))
    };
    let mut after = None;
    loop {
        let fetched =
            try_join_all(sources.iter().map(|&it| fetch(repair, unseated, it, after.clone()))).await?;
        let until = fetched.iter().filter_map(|it| it.page.next.clone()).min();
        // What it has from earlier times may have been deleted and forgotten since.
        if (seat != Seat::Former || is_salvaged) && !Rule::Wipe.is_off() {
            registers.drop_range(tree, after, until.as_ref(), is_salvaged).await?;
        }
        // Its floor is written anew even without a source: it may be damaged.
        let mut commit = take(Vec::new(), Floor::default())?;
        for Fetched { page, floor, .. } in fetched {
            commit = take(page.records, floor)?;
        }
        // After a failure nothing more is taken, a seat neither.
        commit.await.ok();
        after = until;
        if after.is_none() {
            return Ok(unseated);
        }
    }
}

async fn fetch(
    repair: &Repair,
    unseated: Unseated,
    source: NodeId,
    after: Option<Bytes>,
) -> Result<Fetched, CopyError> {
    let why = match timeout(PAGE_TIMEOUT, repair.cluster.fetch(source, unseated.tree, unseated.fence, after))
        .await
    {
        Ok(Ok(it)) if unseated.is_salvaged || !it.page.is_damaged && it.seat != Seat::Vacant => {
            return Ok(it);
        }
        Ok(Ok(_)) => "it has lost some of it".to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(late) => late.to_string(),
    };
    Err(CopyError::Source(source, why))
}

/// Drops the registers that others own by now. One that was removed keeps them: nobody may have copied them.
async fn drop_unowned(repair: &Repair) -> Result<(), WriteError> {
    let (cluster, registers) = (&repair.cluster, &repair.replica.registers);
    for tree in registers.tables.trees()? {
        let view = cluster.view();
        if view.configuration.role(cluster.me).is_some_and(|it| it != Role::Removed)
            && !view.placement(tree).has(cluster.me)
        {
            registers.drop_tree(tree).await?;
        }
    }
    Ok(())
}

/// Answers one that copies, once the page is durable, and the configuration by which this member refuses earlier proposers.
pub(crate) async fn serve(
    repair: &Repair,
    tree: TreeId,
    fence: Fence,
    after: Option<Bytes>,
) -> MemberResponse {
    let fetched = match repair.cluster.as_source(tree, fence, || repair.replica.registers.page(tree, after)) {
        Ok((seat, Ok((page, floor)))) => Fetched { seat, page, floor },
        Ok((_, Err(error))) => return MemberResponse::Failed(error.to_string()),
        Err(refusal) => return refusal.into(),
    };
    if fetched.page.is_damaged {
        repair.cluster.vacate(tree);
    }
    let durable = if Rule::SyncReport.is_off() { Ok(()) } else { repair.store.barrier().await };
    match durable {
        Ok(()) => MemberResponse::Fetched(Box::new(fetched)),
        Err(error) => MemberResponse::Failed(error.to_string()),
    }
}
