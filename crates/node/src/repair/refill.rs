//! Registers that change hands, or were lost here: an acceptor copies others before it votes, and a former one drops its copy.
//! Whom it copies is `Configuration::sources`' to say.
//!
//! An acceptor with disk damage copies in the same way. If too few acceptors are whole, it asks all of them, and
//! `Configuration::copies_to_merge` decides for each key range whether their partial copies are enough.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_consensus::register::{Floor, Record};
use chinwag_membership::NodeId;
use chinwag_membership::chain::{Fence, RangeCopy, Role, Rule, Seat};
use chinwag_merkle::TreeId;
use chinwag_storage::{Integrity, RegisterPage, WriteError};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, timeout};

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
/// The longest pause before partial copies that were not enough are fetched again.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Why a tree was not copied.
#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error("{0} does not give its copy: {1}")]
    Source(NodeId, String),
    #[error("too few acceptors have intact votes in some key range")]
    TooFewCopies,
    #[error(transparent)]
    Store(#[from] WriteError),
}

/// The failures of earlier passes.
#[derive(Debug, Default)]
struct Failures {
    /// The sources that failed in the last pass. Other sources are preferred.
    sources: BTreeSet<NodeId>,
    /// The replica groups that had too few copies.
    backoffs: BTreeMap<TreeId, Backoff>,
}

#[derive(Debug)]
struct Backoff {
    /// The attempt that failed. A new epoch or an operator's decision ends the pause.
    attempt: Unseated,
    pause: Duration,
    until: Instant,
}

impl Failures {
    fn back_off(&mut self, attempt: Unseated) {
        let earlier = self.backoffs.get(&attempt.tree).filter(|backoff| backoff.attempt == attempt);
        let pause = earlier.map_or(PAUSE_MAX, |backoff| BACKOFF_MAX.min(backoff.pause * 2));
        self.backoffs.insert(attempt.tree, Backoff { attempt, pause, until: Instant::now() + pause });
    }

    fn is_backing_off(&self, attempt: &Unseated) -> bool {
        let backoff = self.backoffs.get(&attempt.tree);
        backoff.is_some_and(|backoff| backoff.attempt == *attempt && Instant::now() < backoff.until)
    }
}

/// Refills and drops until the member stops.
pub(crate) async fn run(repair: Arc<Repair>) {
    let cluster = &repair.cluster;
    let working = async {
        let (mut pause, mut tidied, mut failed) = (PAUSE_FIRST, None, Failures::default());
        loop {
            let (unseated, version) = (cluster.unseated(), cluster.view().configuration.version().clone());
            if unseated.is_empty() {
                if tidied.as_ref() != Some(&version) {
                    tidied = (drop_unowned(&repair).await == Ok(true)).then_some(version);
                }
                pause = PAUSE_FIRST;
                match tidied {
                    Some(_) => cluster.seating_due().await,
                    None => drop(timeout(PAUSE_MAX, cluster.seating_due()).await),
                }
                continue;
            }
            if pause == PAUSE_FIRST && unseated.iter().any(|it| it.needs_epoch) {
                tracing::warn!(
                    partitions = unseated.len(),
                    "this node may have lost votes on registers, and gives none until it has copied them from other nodes"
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
async fn refill(repair: &Repair, mut unseated: Vec<Unseated>, failed: &mut Failures) {
    let (cluster, view) = (&repair.cluster, repair.cluster.view());
    let needs_epoch = unseated.extract_if(.., |it| it.needs_epoch).count() > 0;
    unseated.retain(|it| !failed.is_backing_off(it));
    let reports = cluster.poll(unseated.iter().flat_map(|it| view.owners(it.tree)).collect()).await;
    let mut reliable = reports.clone();
    reliable.retain(|member, _| !failed.sources.remove(member));
    let sources = |it: &Unseated| {
        let all = || view.owners(it.tree).filter(|&it| it != cluster.me).collect();
        let sources = if it.is_salvaged || Rule::Seal.is_off() {
            Some(all())
        } else {
            let slot = slot_of(it.tree);
            let whole_copies = |among| view.configuration.sources(slot, cluster.me, among);
            let partial_copies = || view.configuration.have_all_owners_reported(slot, &reports).then(all);
            whole_copies(&reliable).or_else(|| whole_copies(&reports)).or_else(partial_copies)
        };
        Some((*it, sources.filter(|_| view.fence(it.tree) == it.fence)?))
    };
    let mut due: Vec<(Unseated, Vec<NodeId>)> = unseated.iter().filter_map(sources).collect();
    while !due.is_empty() {
        due.sort_by_key(|(it, _)| cluster.is_wanted(it.tree));
        let some = due.split_off(due.len().saturating_sub(AT_ONCE));
        let mut copied = Vec::new();
        let outcomes = join_all(some.iter().map(|(it, sources)| copy(repair, *it, sources))).await;
        for ((attempt, _), outcome) in some.into_iter().zip(outcomes) {
            match outcome.inspect_err(|error| tracing::debug!(%error, "registers were not copied")) {
                Ok(()) => copied.push(attempt),
                Err(CopyError::Source(source, _)) => drop(failed.sources.insert(source)),
                Err(CopyError::TooFewCopies) => failed.back_off(attempt),
                Err(CopyError::Store(_)) => {}
            }
        }
        cluster.take_seats(&copied);
        due.retain(|(_, sources)| !sources.iter().any(|it| failed.sources.contains(it)));
    }
    if needs_epoch && let Err(refusal) = cluster.renew().await {
        tracing::debug!(reason = %refusal.message, "registers cannot be refilled yet");
    }
}

/// Copies a tree stretch by stretch. Nothing of its own goes before all sources have given that stretch: it may be the last copy.
async fn copy(repair: &Repair, unseated: Unseated, sources: &[NodeId]) -> Result<(), CopyError> {
    let Unseated { tree, seat, is_salvaged, .. } = unseated;
    let registers = &repair.replica.registers;
    let me = repair.cluster.me;
    let view = repair.cluster.view();
    let mut after = None;
    loop {
        let fetches = sources.iter().map(|&source| fetch(repair, unseated, source, after.clone()));
        let mut pages: BTreeMap<_, _> = sources.iter().copied().zip(try_join_all(fetches).await?).collect();
        let own = registers.page(tree, after.clone()).map_err(WriteError::from)?;
        pages.insert(me, describe(seat, own));
        let until = pages.values().filter_map(|fetched| fetched.page.next.clone()).min();
        let copies =
            pages.iter().map(|(&id, it)| (id, RangeCopy { seat: it.seat, is_uncertain: it.page.is_damaged }));
        let mut merged = view.configuration.copies_to_merge(slot_of(tree), me, seat, &copies.collect());
        if is_salvaged {
            merged = Some(pages.keys().copied().collect());
        } else if Rule::Seal.is_off() {
            merged = Some(sources.iter().copied().chain((seat == Seat::Former).then_some(me)).collect());
        }
        let merged = merged.ok_or(CopyError::TooFewCopies)?;
        // What it has from earlier times may have been deleted and forgotten since.
        if (!merged.contains(&me) || is_salvaged) && !Rule::Wipe.is_off() {
            registers.drop_range(tree, after, until.as_ref(), is_salvaged).await?;
        }
        // Its floor is written anew even without a source: it may be damaged.
        let mut commit = registers.copy(tree, Vec::new(), Floor::default(), repair.ambient.now())?;
        for (_, Fetched { page, floor, .. }) in
            pages.into_iter().filter(|(id, _)| *id != me && merged.contains(id))
        {
            commit = registers.copy(tree, page.records, floor, repair.ambient.now())?;
        }
        // After a failure nothing more is taken, a seat neither.
        commit.await.ok();
        after = until;
        if after.is_none() {
            break;
        }
    }
    if is_salvaged {
        // The lost votes may have had any version that was issued. No register changes as often as once per microsecond.
        let version = repair.ambient.clocks.now().saturating_mul(1000);
        registers.raise_versions(tree, version, view.placement(tree).changed(), repair.ambient.now()).await?;
    }
    Ok(())
}

async fn fetch(
    repair: &Repair,
    unseated: Unseated,
    source: NodeId,
    after: Option<Bytes>,
) -> Result<Fetched, CopyError> {
    match timeout(PAGE_TIMEOUT, repair.cluster.fetch(source, unseated.tree, unseated.fence, after)).await {
        Ok(fetched) => fetched.map_err(|error| CopyError::Source(source, error.to_string())),
        Err(late) => Err(CopyError::Source(source, late.to_string())),
    }
}

/// A page as other nodes see it. A range with lost votes is described as vacant, and an uncertain one as damaged. Nodes of
/// version 0.1.1 reject both.
fn describe(seat: Seat, (page, floor, integrity): (RegisterPage<Record>, Floor, Integrity)) -> Fetched {
    let seat = match integrity {
        Integrity::Intact | Integrity::Uncertain => seat,
        Integrity::Lost => Seat::Vacant,
    };
    Fetched { seat, page, floor }
}

/// Drops the registers that other nodes own by now. Returns false if some must be kept for the time being.
async fn drop_unowned(repair: &Repair) -> Result<bool, WriteError> {
    let (cluster, registers) = (&repair.cluster, &repair.replica.registers);
    let trees = registers.tables.trees()?;
    // Nobody waited for a removed node, so it may have the last copy. It asks whether the owners have their own.
    let is_removed = cluster.view().configuration.role(cluster.me) == Some(Role::Removed);
    let owners =
        trees.iter().filter(|_| is_removed).flat_map(|&tree| Vec::from_iter(cluster.view().owners(tree)));
    let reports = cluster.poll(owners.collect()).await;
    let mut is_done = true;
    for tree in trees {
        let view = cluster.view();
        let is_replicated = || view.configuration.unseated(slot_of(tree), &reports).next().is_none();
        match view.configuration.role(cluster.me) {
            None => {}
            Some(_) if view.placement(tree).has(cluster.me) => {}
            Some(Role::Removed) if !is_replicated() => is_done = false,
            Some(Role::Active | Role::Leaving | Role::Left | Role::Removed) => {
                registers.drop_tree(tree).await?
            }
        }
    }
    Ok(is_done)
}

/// Answers one that copies, once the page is durable, and the configuration by which this member refuses earlier proposers.
pub(crate) async fn serve(
    repair: &Repair,
    tree: TreeId,
    fence: Fence,
    after: Option<Bytes>,
) -> MemberResponse {
    let fetched = match repair.cluster.as_source(tree, fence, || repair.replica.registers.page(tree, after)) {
        Ok((seat, Ok(page))) => describe(seat, page),
        Ok((_, Err(error))) => return MemberResponse::Failed(error.to_string()),
        Err(refusal) => return refusal.into(),
    };
    if fetched.page.is_damaged {
        repair.cluster.votes_may_be_damaged();
    }
    let durable = if Rule::SyncReport.is_off() { Ok(()) } else { repair.store.barrier().await };
    match durable {
        Ok(()) => MemberResponse::Fetched(Box::new(fetched)),
        Err(error) => MemberResponse::Failed(error.to_string()),
    }
}
