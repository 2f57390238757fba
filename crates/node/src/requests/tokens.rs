//! Opens and seals the tokens of sessions, and keeps them small: finds out what no session need wait for any more. That is what is
//! **stable**, as all owners have seen it, and what was lost and **given up**. Refuses to ask anybody while no session is here.
//!
//! A floor that is dropped still holds, by two rules for the reads of sessions. Only complete owners count: whoever is new or has
//! lost its disk is filled by all others first. And only under a configuration as recent as the token's: earlier owners may
//! never have had it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_membership::chain::Epoch;
use chinwag_merkle::TreeId;
use chinwag_protocol::session::{Guarantees, TOKEN_BYTES_MAX, WireToken};
use chinwag_protocol::wire::{Refusal, RefusalCode};
use chinwag_storage::{Actor, ContextKey, Floors, SessionPast, Store, TreeClocks};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::session::{Missing, Session};
use crate::cluster::Cluster;
use crate::cluster::view::View;
use crate::cluster::wire::Clocks;
use crate::notes;
use crate::replica::settled::{Settled, unite};

/// The pause between two inquiries about the floors that have passed through this member.
const PAUSE: Duration = Duration::from_millis(250);
/// How long a member may take to tell its clocks.
const PATIENCE: Duration = Duration::from_secs(1);
/// Members answer at different moments, between which a disk may be lost or a hint delivered. What they say is believed once
/// it has held in so many rounds, one after the other.
const ROUNDS: usize = 2;

/// This member's part in sessions, beyond single requests.
#[derive(Debug)]
pub(crate) struct Tokens {
    key: ContextKey,
    cluster: Arc<Cluster>,
    store: Arc<Store>,
    settled: Arc<Settled>,
    given_up: Mutex<Arc<Missing>>,
}

impl Tokens {
    pub(crate) fn new(
        key: ContextKey,
        cluster: Arc<Cluster>,
        store: Arc<Store>,
        settled: Arc<Settled>,
    ) -> Self {
        // Without the note a loss is reported once more.
        let noted = store.note(notes::GIVEN_UP).ok().flatten().and_then(|it| postcard::from_bytes(&it).ok());
        let given_up: Arc<Missing> = noted.unwrap_or_default();
        settled.add(&given_up.versions);
        Self { key, cluster, store, settled, given_up: Mutex::new(given_up) }
    }

    pub(super) fn open(&self, &WireToken { guarantees, ref sealed }: &WireToken) -> Result<Session, Refusal> {
        let past = if sealed.is_empty() {
            Ok(SessionPast::default())
        } else {
            self.key.open_session(sealed, guarantees.into())
        };
        let cluster = self.cluster.view().configuration.version().cluster();
        match past {
            Ok(past) if past.cluster.zip(cluster).is_none_or(|(its, ours)| its == ours) => {
                Ok(Session { guarantees, past: SessionPast { cluster: past.cluster.or(cluster), ..past } })
            }
            Ok(_) | Err(_) => Err(Refusal::invalid(
                "the session's token was not made by this cluster, or was altered: begin a new session",
            )),
        }
    }

    /// Drops what the session need not wait for any more, and seals the rest.
    pub(super) fn seal(&self, session: &mut Session) -> Bytes {
        let SessionPast { before_reads, before_writes, .. } = &mut session.past;
        self.settled.prune(before_reads);
        if session.guarantees == Guarantees::CAUSAL {
            before_writes.clone_from(before_reads);
        } else {
            self.settled.prune(before_writes);
        }
        let epoch = self.cluster.view().configuration.version().epoch();
        for floors in [before_reads, before_writes] {
            floors.epoch = floors.epoch.max(epoch);
        }
        self.key.seal_session(
            &session.past,
            session.guarantees.into(),
            session.guarantees == Guarantees::CAUSAL,
        )
    }

    pub(super) fn given_up(&self) -> Arc<Missing> {
        self.given_up.lock().clone()
    }

    /// Learns what is stable, for ever.
    pub(crate) async fn watch_owners(&self) {
        loop {
            self.settled.due().await;
            sleep(PAUSE).await;
            self.settled.add(&self.stable(&self.settled.take_open()).await);
        }
    }

    /// What all owners have seen of the actors in these floors.
    async fn stable(&self, floors: &Floors) -> TreeClocks {
        let (view, mut questions) = (self.cluster.view(), BTreeMap::<NodeId, Vec<_>>::new());
        for (tree, actor) in
            floors.actors().filter(|(tree, _)| view.owners(*tree).all(|it| view.is_reachable(it)))
        {
            view.owners(tree).for_each(|owner| questions.entry(owner).or_default().push((tree, actor)));
        }
        let mut stable = TreeClocks::new();
        for _ in 0..ROUNDS {
            let answers =
                join_all(questions.iter().map(|(&owner, actors)| self.ask(&view, owner, actors))).await;
            for (actors, answer) in questions.values().zip(answers) {
                let mut seen = answer.map(|it| it.seen).unwrap_or_default();
                for tree in actors.chunk_by(|a, b| a.0 == b.0).map(|it| it[0].0) {
                    let seen = seen.remove(&tree).unwrap_or_default();
                    stable.entry(tree).and_modify(|it| it.intersect(&seen)).or_insert(seen);
                }
            }
        }
        stable
    }

    /// What of `missing` no member has or will have; `None` if there is nothing such, or if not all of them can tell.
    pub(super) async fn lost(&self, mut missing: Missing) -> Option<Missing> {
        let view = self.cluster.view();
        if missing.epoch <= view.configuration.version().epoch() {
            missing.epoch = 0;
        }
        let members: BTreeSet<_> = view.configuration.present().chain(view.reachable()).collect();
        let actors = missing
            .versions
            .iter()
            .flat_map(|(&tree, dots)| dots.runs().map(move |(first, _)| (tree, first.actor)));
        let actors: Vec<_> = actors.collect();
        for _ in 0..ROUNDS {
            if missing.is_nothing() || !members.iter().all(|&it| view.is_reachable(it)) {
                return None;
            }
            for answer in join_all(members.iter().map(|&it| self.ask(&view, it, &actors))).await {
                for (tree, seen) in answer.filter(|it| it.is_all)?.seen {
                    missing.versions.entry(tree).or_default().subtract(&seen);
                }
            }
        }
        Some(missing).filter(|it| !it.is_nothing())
    }

    async fn ask(&self, view: &View, member: NodeId, actors: &[(TreeId, Actor)]) -> Option<Clocks> {
        let fence = view.configuration.version().fence();
        timeout(PATIENCE, self.cluster.clocks(member, fence, actors.to_vec())).await.ok()?.ok()
    }

    /// Has all members give up what is `lost`. One that does not hear of it goes on reporting the loss.
    pub(super) async fn give_up_everywhere(&self, lost: &Missing) {
        let view = self.cluster.view();
        let others = view.reachable().filter(|&it| it != self.cluster.me);
        self.give_up(lost.versions.clone(), lost.epoch);
        join_all(
            others.map(|it| timeout(PATIENCE, self.cluster.give_up(it, lost.versions.clone(), lost.epoch))),
        )
        .await;
    }

    /// Lets no session wait for these versions any more, nor for a configuration up to this one.
    pub(crate) fn give_up(&self, versions: TreeClocks, epoch: Epoch) {
        let (lost, mut given_up) = (Missing { versions, epoch }, self.given_up.lock());
        tracing::warn!(lost = %lost.in_words(), "a loss was accepted: sessions no longer wait for it");
        self.settled.add(&lost.versions);
        let given_up = Arc::make_mut(&mut given_up);
        unite(&mut given_up.versions, &lost.versions);
        given_up.epoch = given_up.epoch.max(epoch);
        if let Err(error) = self.store.put_note(notes::GIVEN_UP, &notes::encode(given_up)) {
            tracing::warn!(%error, "after a restart it will be reported again");
        }
    }
}

/// Refuses a token of so many bytes if that is too many.
pub(super) fn check_size(bytes: usize) -> Result<(), Refusal> {
    if bytes <= TOKEN_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the session's token would have {bytes} bytes, the limit is {TOKEN_BYTES_MAX}: it keeps what not all owners have \
         yet. Try again once `chinwag status` shows them all up, or begin a new session"
    );
    Err(Refusal::new(RefusalCode::TokenTooLarge, message))
}
