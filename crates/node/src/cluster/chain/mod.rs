//! This member's end of the chain of configurations: learns them, keeps them, and says how it stands under the newest.
//!
//! A configuration counts from the moment it is learned, and is on its way to the disk by then. Batches become durable in
//! order, so whatever is acknowledged or reported under it waits for it.
//!
//! Reading order: `ledger` (the rules of voting), this file, `deciding`, `duties` (what each member does unasked), `steward`.
//! For registers: `seating` (when this member may vote on them) and `rollback`. For a cluster that was bootstrapped
//! twice: `survivors`.

mod deciding;
mod duties;
mod ledger;
mod noting;
mod rollback;
mod seating;
mod steward;
pub(crate) mod survivors;

pub(crate) use deciding::no_majority;
pub(crate) use duties::run;
pub(crate) use ledger::Ledger;
pub(crate) use noting::{check_buckets, note};
pub(crate) use seating::Unseated;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_membership::chain::{Configuration, Report, Reports, Role, Rule, Slot, Version};
use chinwag_merkle::TreeId;
use chinwag_storage::{Store, WriteError};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::Cluster;
use super::view::View;
use super::wire::{MemberRequest, MemberResponse};
use crate::ambient::Failure;
use crate::place::tree_of;
use rollback::Rollback;
use seating::Seating;

/// Who has not answered a greeting or given a vote by then is done without.
const PATIENCE: Duration = Duration::from_secs(2);

/// What a member keeps of the chain.
#[derive(Debug)]
pub(super) struct Chain {
    ledger: Mutex<Ledger>,
    /// Whether it has made sure, since its start, that it missed no decision.
    is_confirmed: AtomicBool,
    /// The round of its last ballot. Held while it proposes, so that it does not outbid itself.
    round: tokio::sync::Mutex<u64>,
    /// Whether the last catching up with a member succeeded. Held during the next, which all requests share that need it.
    catching_up: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<bool>>>>,
    /// Those that follow another chain, so that each is spoken of once.
    foreigners: Mutex<BTreeSet<NodeId>>,
    /// See [`Report::trouble`].
    trouble: Mutex<Option<String>>,
    seating: Seating,
    rollback: Rollback,
    /// Notified when a peer turns out to follow another cluster.
    other_cluster_seen: Notify,
    news: Notify,
    duties: Notify,
}

impl Chain {
    pub(super) fn new(ledger: Ledger, me: NodeId, store: &Store) -> Self {
        let is_confirmed = AtomicBool::new(ledger.configuration.present().eq([me]));
        Self {
            ledger: Mutex::new(ledger),
            is_confirmed,
            round: tokio::sync::Mutex::default(),
            catching_up: Mutex::default(),
            foreigners: Mutex::default(),
            trouble: Mutex::default(),
            seating: Seating::new(store),
            rollback: Rollback::new(store),
            other_cluster_seen: Notify::new(),
            news: Notify::new(),
            duties: Notify::new(),
        }
    }

    /// Has the member look at its duties now.
    pub(super) fn wake(&self) {
        self.duties.notify_one();
        self.seating.due.notify_one();
        self.rollback.due.notify_one();
    }

    /// Has the member spread its configuration.
    pub(super) fn tell_news(&self) {
        self.news.notify_one();
    }
}

impl Cluster {
    /// Whether this member knows that it was not removed while it was away.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.chain.is_confirmed.load(Relaxed)
    }

    /// Whether what this member holds of a tree is all that a read expects of it, or why a strict read is refused.
    pub(crate) fn is_complete(&self, view: &View, tree: TreeId, is_strict: bool) -> Result<bool, String> {
        view.check_no_survivors().map_err(|refusal| refusal.message)?;
        if is_strict && !self.is_confirmed() && !Rule::Confirm.is_off() {
            return Err("it has not reached a majority of the voters since its start".to_owned());
        }
        Ok(self.store.filled(tree).is_some() || !view.is_owner(tree, self.me) || Rule::Filled.is_off())
    }

    /// What this member owns and has yet to compare with all other owners, each with whether its copy was complete before.
    pub(crate) fn to_fill(&self, view: &View) -> BTreeMap<Slot, bool> {
        let mut to_fill = BTreeMap::new();
        for (slot, placement) in
            view.configuration.placements().filter(|(slot, _)| view.keeps(tree_of(*slot), self.me))
        {
            let stays = placement.replicas().contains(&self.me) && !Rule::FillAnew.is_off();
            let filled = self.store.filled(tree_of(slot));
            if filled.is_none_or(|epoch| stays && epoch < placement.named()) {
                to_fill.insert(slot, filled.is_some());
            }
        }
        to_fill
    }

    /// What this member keeps anything of and does not own.
    pub(crate) fn to_hand_over(&self, view: &View) -> Vec<TreeId> {
        self.store.trees_kept().into_iter().filter(|&it| !view.keeps(it, self.me)).collect()
    }

    /// How this member stands. Not all of it may be durable yet.
    pub(crate) fn own_report(&self) -> Report {
        let (ledger, view, share) = (self.chain.ledger.lock(), self.view(), &self.config.share);
        Report {
            identity: ledger.identity,
            version: view.configuration.version().clone(),
            has_accepted: ledger.accepted().is_some(),
            zone: share.zone.clone(),
            weight: share.weight,
            joins_manually: share.joins_manually,
            to_fill: self.to_fill(&view),
            seats: self.reported_seats(&ledger),
            to_hand_over: self.to_hand_over(&view).len() as u64,
            keys: self.store.len(),
            hints: self.store.backlogs().iter().map(|it| it.hints).sum(),
            trouble: self.trouble(),
        }
    }

    /// See [`Report::trouble`].
    fn trouble(&self) -> Option<String> {
        let corruption = self.store.last_corruption().map(|last| {
            let count = self.store.counters().bad_records;
            format!(
                "found corrupt data on its disk ({count} so far; most recently: {last}). Any lost records are \
                 copied from other replicas automatically. Check the disk"
            )
        });
        let obstacle =
            self.store.admit().err().map(|it| it.to_string()).or_else(|| self.chain.trouble.lock().clone());
        let obstacle = obstacle.map(|reason| format!("holds moves up: {reason}"));
        corruption.into_iter().chain(obstacle).reduce(|first, second| format!("{first}. It also {second}"))
    }

    /// Notes for its reports why this member gets no further with a move, or that it does.
    pub(crate) fn note_trouble(&self, trouble: Option<String>) {
        *self.chain.trouble.lock() = trouble;
    }

    /// Goes by a decided configuration from now on, if it is news.
    fn learn(&self, decided: &Arc<Configuration>) -> Result<(), WriteError> {
        let mut ledger = self.chain.ledger.lock();
        let Some(learned) = ledger.learning(decided, self.me) else { return Ok(()) };
        let (before, version) = (ledger.configuration.clone(), decided.version());
        if version.cluster() != before.version().cluster() {
            if let Err(reason) = check_buckets(&self.config, &self.store, &before, decided) {
                self.ambient.fail(Failure::Refused(reason));
                return Ok(());
            }
            tracing::info!("follows the cluster {:016x}", version.cluster().unwrap_or_default());
        }
        note(&self.store, self.me, &before, &learned)?;
        *ledger = learned;
        self.update_view(|view| view.under(decided.clone()));
        self.chain.tell_news();
        log(&before, decided);
        Ok(())
    }

    /// Answers a greeting, once all that it says is durable.
    pub(crate) async fn answer_greeting(
        &self,
        theirs: &Version,
        configuration: Option<Arc<Configuration>>,
    ) -> MemberResponse {
        if let Some(Err(error)) = configuration.map(|it| self.learn(&it)) {
            return MemberResponse::Failed(error.to_string());
        }
        self.notice_other_cluster(theirs);
        let (report, own) = (Box::new(self.own_report()), self.view().configuration.clone());
        let configuration = Some(own).filter(|own| may_be_news(own.version(), theirs));
        let durable = if Rule::SyncReport.is_off() { Ok(()) } else { self.store.barrier().await };
        match durable {
            Ok(()) => MemberResponse::Greeted { member: self.me, report, configuration },
            Err(error) => MemberResponse::Failed(error.to_string()),
        }
    }

    /// Compares configurations with whoever is at `address`, so that both have the newer; who it is, and how it stands then.
    async fn greet_at(&self, address: SocketAddr) -> Option<(NodeId, Report)> {
        let mut offer = None;
        loop {
            let (version, is_last) = (self.view().configuration.version().clone(), offer.is_some());
            let answer =
                self.call(address, &MemberRequest::Greet { version, configuration: offer }).await.ok()?;
            let MemberResponse::Greeted { member, report, configuration } = answer else { return None };
            configuration.as_ref().map(|it| self.learn(it)).transpose().ok()?;
            self.check_for_survivor(member, &report, configuration.as_deref());
            let own = self.view().configuration.clone();
            if is_last || !may_be_news(own.version(), &report.version) {
                if is_foreign(own.version(), &report.version) && self.chain.foreigners.lock().insert(member) {
                    tracing::warn!(%address, "a member follows another cluster: see `chinwag status`");
                }
                return Some((member, *report));
            }
            self.store.barrier().await.ok()?;
            offer = Some(own);
        }
    }

    /// The same with a member, which may be this one; `None` if it does not answer in time.
    async fn greet(&self, member: NodeId) -> Option<Report> {
        let greeting = async {
            if member == self.me {
                let report = self.own_report();
                return self.store.barrier().await.ok().map(|()| report);
            }
            let (met, report) = self.greet_at(self.view().address(member)?).await?;
            (met == member).then_some(report)
        };
        timeout(PATIENCE, greeting).await.ok()?
    }

    /// Greets those of `members` that can be reached, all at once.
    pub(crate) async fn poll(&self, members: BTreeSet<NodeId>) -> Reports {
        let view = self.view();
        let reachable = members.into_iter().filter(|&it| view.is_reachable(it));
        let greetings = reachable.map(|member| async move { Some((member, self.greet(member).await?)) });
        join_all(greetings).await.into_iter().flatten().collect()
    }

    /// Greets everybody who can be reached, until all have answered under one configuration; that one, and what they said.
    pub(crate) async fn poll_all(&self) -> (Arc<View>, Reports) {
        loop {
            let view = self.view();
            let reports = self.poll(view.reachable().collect()).await;
            if self.view().configuration.version() == view.configuration.version() {
                return (view, reports);
            }
        }
    }

    /// Has this member or the other, whichever is behind, learn the newer configuration; whether they then agree.
    pub(crate) async fn catch_up(&self, member: NodeId) -> bool {
        let shared = self.chain.catching_up.lock().entry(member).or_default().clone();
        let Ok(mut agree) = shared.try_lock() else { return *shared.lock().await };
        *agree =
            self.greet(member).await.is_some_and(|it| it.version == *self.view().configuration.version());
        *agree
    }
}

/// Whether a member at `theirs` could have use for the configuration at `own`.
fn may_be_news(own: &Version, theirs: &Version) -> bool {
    own.epoch() > 0 && own != theirs && !theirs.follows(own)
}

/// Whether both know of a cluster, and neither will ever follow the other.
pub(crate) fn is_foreign(own: &Version, theirs: &Version) -> bool {
    let both_know = *own != Version::default() && *theirs != Version::default();
    both_know && own != theirs && !own.follows(theirs) && !theirs.follows(own)
}

/// Tells the operator what was decided.
fn log(before: &Configuration, now: &Configuration) {
    let epoch = now.version().epoch();
    for (_, member) in now.members().iter().filter(|(id, it)| before.role(**id) != Some(it.role)) {
        let what = match member.role {
            Role::Active => "is a member",
            Role::Leaving => "is leaving",
            Role::Left | Role::Removed if before.members().is_empty() => continue,
            Role::Left => "has handed over and is no member any more",
            Role::Removed => "was removed",
        };
        tracing::info!(epoch, "{} {what}", member.name);
    }
    if now.phase() != before.phase() {
        tracing::info!(epoch, "{}", now.phase());
    }
}
