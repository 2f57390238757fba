//! Carries ballots and votes between members, and tries again. What is to be decided is the caller's.

use std::sync::Arc;
use std::time::Duration;

use chinwag_consensus::{Answer, Ask, Ballot, Reply};
use chinwag_membership::NodeId;
use chinwag_membership::chain::{Configuration, Reports, Role, Rule, Version};
use chinwag_protocol::wire::Refusal;
use futures_util::stream::{FuturesUnordered, StreamExt};
use rand::RngExt;
use tokio::time::{Instant, sleep, timeout};

use super::PATIENCE;
use super::ledger::{Attempt, Turn, Value};
use crate::cluster::Cluster;
use crate::cluster::view::View;
use crate::cluster::wire::{MemberRequest, MemberResponse};
use crate::notes;

/// No ballot for an operator's change begins later than this.
const DECISION_TIMEOUT: Duration = Duration::from_secs(10);
/// Who was outbid waits for up to this long, so that one of two rivals gets through.
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// What is to follow a view's configuration; `None` if there is nothing left to decide.
type Wish<'a> = dyn FnMut(&View, &Reports) -> Result<Option<Configuration>, Refusal> + Send + 'a;

impl Cluster {
    /// Answers a proposer, once the vote is durable.
    pub(crate) async fn vote(&self, after: &Version, ask: Ask<Value>) -> MemberResponse {
        let (answer, commit) = {
            let mut ledger = self.chain.ledger.lock();
            if ledger.configuration.voters().count() > 1 && !self.chain.rollback.is_ruled_out() {
                return MemberResponse::Failed(
                    "it has yet to check its data directory for a rollback".to_owned(),
                );
            }
            self.chain.rollback.due.notify_one();
            match ledger.vote(self.me, after, ask) {
                None => return MemberResponse::OtherEpoch,
                Some(Reply::AtOnce(answer)) => return MemberResponse::Voted(answer),
                Some(Reply::Synced(answer)) => {
                    (answer, self.store.put_note(notes::LEDGER, &notes::encode(&*ledger)))
                }
            }
        };
        let durable = match commit {
            Ok(commit) => commit.await.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        durable.map_or_else(MemberResponse::Failed, |()| MemberResponse::Voted(answer))
    }

    /// Has what `wish` makes of the newest configuration decided, and tells everybody. If another's is decided first, `wish` is
    /// asked again about that one.
    pub(crate) async fn decide(&self, wish: &mut Wish<'_>) -> Result<(), Refusal> {
        let decided = self.ambient.unless_stopped(self.propose_until_decided(wish)).await;
        decided.unwrap_or_else(|| {
            Err(Refusal::unknown("the node stopped before the voters decided: ask another"))
        })
    }

    async fn propose_until_decided(&self, wish: &mut Wish<'_>) -> Result<(), Refusal> {
        let (deadline, mut proposed) = (Instant::now() + DECISION_TIMEOUT, None);
        while Instant::now() < deadline {
            let (view, reports) = self.poll_all().await;
            let wanted = wish(&view, &reports)?;
            // Also if all seems to be so already: a minority may have missed the decision that undid it.
            if let Some(reason) = no_majority(&view, &reports).filter(|_| proposed.is_none()) {
                return Err(Refusal::unavailable(reason));
            }
            let Some(wanted) = wanted else { return Ok(()) };
            let wanted =
                proposed.replace(wanted.clone()).filter(|_| Rule::Reevaluate.is_off()).unwrap_or(wanted);
            if self.propose(&view.configuration, wanted).await {
                self.poll(reports.into_keys().collect()).await;
                return Ok(());
            }
            sleep(self.ambient.draw(|rng| BACKOFF_MAX.mul_f64(rng.random()))).await;
        }
        Err(Refusal::unknown("the voters did not decide in time, and may yet: ask again"))
    }

    /// Runs one ballot; whether it decided `wanted`.
    pub(super) async fn propose(&self, newest: &Configuration, wanted: Configuration) -> bool {
        let mut round = self.chain.round.lock().await;
        *round = round.saturating_add(1);
        let (member, boot) = (self.chain.ledger.lock().identity, self.store.identity().generation);
        let (at, wanted) =
            (Ballot { epoch: newest.version().epoch(), round: *round, member, boot }, Arc::new(wanted));
        let (mut attempt, ask) = Attempt::begin(newest, wanted.clone(), at);
        let (mut votes, mut turn) = (FuturesUnordered::new(), Some(Turn::Ask(ask)));
        loop {
            match turn {
                Some(Turn::Ask(ask)) => {
                    votes.extend(
                        attempt
                            .voters
                            .iter()
                            .map(|&voter| self.ask_vote(voter, newest.version(), ask.clone())),
                    );
                }
                Some(Turn::Decided(decided)) => return self.learn(&decided).is_ok() && decided == wanted,
                Some(Turn::Outbid(highest)) => {
                    *round = highest;
                    return false;
                }
                None => {}
            }
            let Some(vote) = votes.next().await else { return false };
            turn = vote.and_then(|(voter, answer)| attempt.handle(voter, answer));
        }
    }

    async fn ask_vote(
        &self,
        voter: NodeId,
        after: &Version,
        ask: Ask<Value>,
    ) -> Option<(NodeId, Answer<Value>)> {
        let asking = async {
            if voter == self.me {
                return Ok(self.vote(after, ask).await);
            }
            self.ask(voter, &MemberRequest::Vote { voter, after: after.clone(), ask }).await
        };
        let Ok(Ok(MemberResponse::Voted(answer))) = timeout(PATIENCE, asking).await else { return None };
        Some((voter, answer))
    }

    /// Makes this member the only voter, on top of the newest configuration that anybody within reach knows. If nobody knows one,
    /// it founds a cluster.
    pub(crate) async fn recover(&self, dry_run: bool) -> Result<(), Refusal> {
        let (view, reports) = self.poll_all().await;
        let (newest, identity) = (&view.configuration, self.chain.ledger.lock().identity);
        if newest.has_majority(&reports) {
            return Err(Refusal::invalid("a majority of the voters answers: there is nothing to recover"));
        }
        let recovered = match newest.role(self.me) {
            _ if newest.members().is_empty() => self.config.founded(identity),
            Some(Role::Active | Role::Leaving) => {
                newest.recovered(self.me, identity, self.ambient.draw(|rng| rng.random()))
            }
            Some(Role::Left | Role::Removed) | None => {
                return Err(Refusal::invalid("this is not a member of the cluster: recover on one that is"));
            }
        };
        if dry_run {
            return Ok(());
        }
        self.learn(&Arc::new(recovered)).map_err(|error| Refusal::internal(error.to_string()))
    }
}

/// Why nothing can be decided, and what to do about it; `None` if something can.
pub(crate) fn no_majority(view: &View, reports: &Reports) -> Option<String> {
    let configuration = &view.configuration;
    let missing = configuration.voters().filter_map(|voter| match reports.get(&voter) {
        None => Some(format!("{} does not answer", view.name(voter))),
        Some(it) if !configuration.is_voter(voter, it.identity) => {
            Some(format!("{} has lost its vote with its disk", view.name(voter)))
        }
        Some(_) => None,
    });
    let missing = missing.collect::<Vec<_>>().join(", ");
    (!configuration.has_majority(reports)).then(|| {
        format!(
            "nothing can be decided without a majority of the voters ({missing}): \
             if they will not come back, see `chinwag recover`"
        )
    })
}
