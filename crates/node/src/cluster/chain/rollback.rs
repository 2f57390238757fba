//! Notices that this member's directory was put back to an earlier state, and has forgotten votes on registers or on
//! the configuration.
//!
//! Nothing in a directory tells a copy from its original, so the others remember: soon after it has voted a member raises its
//! [`Mark`] and tells them. Before its first vote it asks what they remember. A rollback that takes back no mark, or whose
//! witnesses are all away, goes unnoticed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_membership::chain::{Configuration, Identity, Rule, Seats};
use chinwag_storage::{Store, WriteError};
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::PATIENCE;
use crate::ambient::Failure;
use crate::cluster::Cluster;
use crate::cluster::wire::{Mark, MemberRequest, MemberResponse};
use crate::notes;
use crate::transport::data::CONNECT_PATIENCE;

/// A mark is raised this often at most.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after nobody has answered a member that starts.
const RETRY: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Rollback {
    /// This member has voted, or its view is another.
    pub(super) due: Notify,
    /// The last mark of each member's directory, this one's too.
    marks: Mutex<BTreeMap<NodeId, (Identity, Mark)>>,
    is_ruled_out: AtomicBool,
}

impl Rollback {
    pub(super) fn new(store: &Store) -> Self {
        // Without the note it is taken for rolled back, which is the safe side.
        let marks = store.note(notes::MARKS).ok().flatten().and_then(|it| postcard::from_bytes(&it).ok());
        Self {
            due: Notify::new(),
            marks: Mutex::new(marks.unwrap_or_default()),
            is_ruled_out: AtomicBool::new(false),
        }
    }

    /// Whether others were asked since the start.
    pub(super) fn is_ruled_out(&self) -> bool {
        self.is_ruled_out.load(Relaxed)
    }
}

/// The nodes that vote on anything, and so remember each other's marks: all if there are registers, else the voters.
fn witnesses(configuration: &Configuration) -> Vec<NodeId> {
    match configuration.register_placements().next() {
        Some(_) => configuration.present().collect(),
        None => configuration.voters().collect(),
    }
}

/// Compares marks for ever, once this node votes on anything.
pub(super) async fn watch(cluster: &Cluster) {
    let rollback = &cluster.chain.rollback;
    while !witnesses(&cluster.view().configuration).contains(&cluster.me) {
        rollback.due.notified().await;
    }
    let found = rollback.marks.lock().get(&cluster.me).map_or_else(Mark::default, |(_, mark)| *mark);
    while !compare(cluster, found, found).await {
        sleep(RETRY).await;
    }
    let generation = cluster.store.identity().generation;
    for mark in (0..).map(|count| Mark { generation, count }) {
        let identity = cluster.chain.ledger.lock().identity;
        if cluster.note_mark(cluster.me, identity, mark).is_ok() && cluster.store.barrier().await.is_ok() {
            compare(cluster, found, mark).await;
        }
        sleep(INTERVAL).await;
        rollback.due.notified().await;
    }
}

/// Tells the others `mark`, of a directory that had `found` at the start; whether any of them answered.
async fn compare(cluster: &Cluster, found: Mark, mark: Mark) -> bool {
    let (view, identity) = (cluster.view(), cluster.chain.ledger.lock().identity);
    let request = MemberRequest::Mark { member: cluster.me, identity, found, mark };
    let others: Vec<_> = witnesses(&view.configuration).into_iter().filter(|&it| it != cluster.me).collect();
    let asked = others.iter().filter_map(|&it| cluster.way_to(&view, it));
    let mut answers: FuturesUnordered<_> =
        asked.map(|it| timeout(PATIENCE, cluster.call(it, &request))).collect();
    let mut has_heard = others.is_empty();
    while let Some(answer) = timeout(CONNECT_PATIENCE, answers.next()).await.transpose() {
        match answer {
            Ok(Ok(Ok(MemberResponse::RolledBack(true)))) if !Rule::Rollback.is_off() => {
                if let Err(error) = cluster.become_another() {
                    cluster.ambient.fail(Failure::Store(error.to_string()));
                }
                return false;
            }
            Ok(Ok(Ok(MemberResponse::RolledBack(_)))) => has_heard = true,
            // The rest is away, or slow: it is still heard, but no longer waited for.
            Err(_silence) if has_heard => cluster.rule_out_rollback(),
            _ => {}
        }
    }
    if has_heard {
        cluster.rule_out_rollback();
    }
    cluster.chain.rollback.is_ruled_out()
}

impl Cluster {
    /// True if this node is to vote on anything, and has yet to ask the others whether its directory was rolled back.
    pub(crate) fn is_checking_for_rollback(&self) -> bool {
        !self.chain.rollback.is_ruled_out() && witnesses(&self.view().configuration).contains(&self.me)
    }

    /// Whether another member's directory was known to be further. If not its mark is remembered; if so the evidence stays.
    pub(crate) fn hear_mark(&self, member: NodeId, identity: Identity, found: Mark, mark: Mark) -> bool {
        let known = self.chain.rollback.marks.lock().get(&member).copied();
        let is_further = |known: Mark| known > mark || known > found && known.generation != mark.generation;
        let is_rolled_back = known.is_some_and(|(its, known)| its == identity && is_further(known));
        if !is_rolled_back {
            // If the disk takes nothing it is remembered until this member stops.
            self.note_mark(member, identity, mark).ok();
        }
        is_rolled_back
    }

    fn note_mark(&self, member: NodeId, identity: Identity, mark: Mark) -> Result<(), WriteError> {
        let mut marks = self.chain.rollback.marks.lock();
        marks.insert(member, (identity, mark));
        self.store.put_note(notes::MARKS, &notes::encode(&*marks)).map(drop)
    }

    fn rule_out_rollback(&self) {
        if !self.chain.rollback.is_ruled_out.swap(true, Relaxed) {
            self.chain.seating.due.notify_one();
        }
    }

    /// Goes on as if the disk had been lost, but for the data that is on it.
    fn become_another(&self) -> Result<(), WriteError> {
        tracing::error!(
            "the data directory is older than other members remember it: this member does not vote until it is refilled"
        );
        let mut ledger = self.chain.ledger.lock();
        (ledger.identity, ledger.seats) = (self.ambient.draw(|rng| rng.random()), Seats::default());
        self.chain.seating.renewed.lock().clear();
        self.chain.wake();
        self.store
            .set_filled(&self.store.trees_kept().into_iter().map(|tree| (tree, None)).collect::<Vec<_>>())?;
        self.store.put_note(notes::IDENTITY, &notes::encode(&ledger.identity)).map(drop)
    }
}
