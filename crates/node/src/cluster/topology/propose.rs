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

use super::RPC_TIMEOUT;
use super::voter::{BallotAction, ProposedConfiguration, ReconfigurationBallot};
use crate::cluster::Cluster;
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{PeerRequest, PeerResponse};
use crate::metadata;

/// No ballot for an operator's change begins later than this.
const DECISION_TIMEOUT: Duration = Duration::from_secs(10);
/// Who was outbid waits for up to this long, so that one of two rivals gets through.
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// What is to follow a view's configuration; `None` if there is nothing left to decide.
type ProposalFn<'a> = dyn FnMut(&ClusterView, &Reports) -> Result<Option<Configuration>, Refusal> + Send + 'a;

impl Cluster {
    /// Answers a proposer, once the vote is durable.
    pub(crate) async fn vote(&self, after: &Version, request: Ask<ProposedConfiguration>) -> PeerResponse {
        let (response, commit) = {
            let mut voter_state = self.topology.voter_state.lock();
            if voter_state.configuration.voters().count() > 1 && !self.topology.rollback.is_ruled_out() {
                return PeerResponse::Failed(
                    "it has yet to check its data directory for a rollback".to_owned(),
                );
            }
            self.topology.rollback.due.notify_one();
            match voter_state.vote(self.me, after, request) {
                None => return PeerResponse::EpochMismatch,
                Some(Reply::AtOnce(response)) => return PeerResponse::Voted(response),
                Some(Reply::Synced(response)) => (
                    response,
                    self.store.put_metadata(metadata::VOTER_STATE, &metadata::encode(&*voter_state)),
                ),
            }
        };
        let durable = match commit {
            Ok(commit) => commit.await.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        durable.map_or_else(PeerResponse::Failed, |()| PeerResponse::Voted(response))
    }

    /// Has what `proposal_fn` makes of the newest configuration decided, and tells everybody. If another's is decided first, `proposal_fn` is
    /// asked again about that one.
    pub(crate) async fn decide(&self, proposal_fn: &mut ProposalFn<'_>) -> Result<(), Refusal> {
        let decided = self.context.run_until_cancelled(self.propose_until_decided(proposal_fn)).await;
        decided.unwrap_or_else(|| {
            Err(Refusal::unknown("the node stopped before the voters decided: ask another"))
        })
    }

    async fn propose_until_decided(&self, proposal_fn: &mut ProposalFn<'_>) -> Result<(), Refusal> {
        let (deadline, mut proposed) = (Instant::now() + DECISION_TIMEOUT, None);
        while Instant::now() < deadline {
            let (view, reports) = self.collect_all_reports().await;
            let wanted = proposal_fn(&view, &reports)?;
            // Also if all seems to be so already: a minority may have missed the decision that undid it.
            if let Some(reason) = explain_no_majority(&view, &reports).filter(|_| proposed.is_none()) {
                return Err(Refusal::unavailable(reason));
            }
            let Some(wanted) = wanted else { return Ok(()) };
            let wanted =
                proposed.replace(wanted.clone()).filter(|_| Rule::Reevaluate.is_off()).unwrap_or(wanted);
            if self.propose(&view.configuration, wanted).await {
                self.collect_reports(reports.into_keys().collect()).await;
                return Ok(());
            }
            sleep(self.context.with_rng(|rng| BACKOFF_MAX.mul_f64(rng.random()))).await;
        }
        Err(Refusal::unknown("the voters did not decide in time, and may yet: ask again"))
    }

    /// Runs one ballot; whether it decided `wanted`.
    pub(super) async fn propose(&self, newest: &Configuration, wanted: Configuration) -> bool {
        let mut round = self.topology.round.lock().await;
        *round = round.saturating_add(1);
        let (member, boot) = (self.topology.voter_state.lock().storage_id, self.store.identity().generation);
        let (ballot, wanted) =
            (Ballot { epoch: newest.version().epoch(), round: *round, member, boot }, Arc::new(wanted));
        let (mut attempt, request) = ReconfigurationBallot::begin(newest, wanted.clone(), ballot);
        let (mut votes, mut action) = (FuturesUnordered::new(), Some(BallotAction::Broadcast(request)));
        loop {
            match action {
                Some(BallotAction::Broadcast(request)) => {
                    votes.extend(
                        attempt
                            .voters
                            .iter()
                            .map(|&voter| self.request_vote(voter, newest.version(), request.clone())),
                    );
                }
                Some(BallotAction::Decided(decided)) => {
                    return self.learn(&decided).is_ok() && decided == wanted;
                }
                Some(BallotAction::Preempted(highest)) => {
                    *round = highest;
                    return false;
                }
                None => {}
            }
            let Some(vote) = votes.next().await else { return false };
            action = vote.and_then(|(voter, response)| attempt.handle(voter, response));
        }
    }

    async fn request_vote(
        &self,
        voter: NodeId,
        after: &Version,
        request: Ask<ProposedConfiguration>,
    ) -> Option<(NodeId, Answer<ProposedConfiguration>)> {
        let rpc = async {
            if voter == self.me {
                return Ok(self.vote(after, request).await);
            }
            self.send_and_wait(voter, &PeerRequest::Vote { voter, after: after.clone(), request }).await
        };
        let Ok(Ok(PeerResponse::Voted(response))) = timeout(RPC_TIMEOUT, rpc).await else { return None };
        Some((voter, response))
    }

    /// Makes this member the only voter, on top of the newest configuration that anybody within reach knows. If nobody knows one,
    /// it founds a cluster.
    pub(crate) async fn recover(&self, dry_run: bool) -> Result<(), Refusal> {
        let (view, reports) = self.collect_all_reports().await;
        let (newest, identity) = (&view.configuration, self.topology.voter_state.lock().storage_id);
        if newest.has_majority(&reports) {
            return Err(Refusal::invalid("a majority of the voters answers: there is nothing to recover"));
        }
        let recovered = match newest.role(self.me) {
            _ if newest.members().is_empty() => self.config.bootstrap_configuration(identity),
            Some(Role::Active | Role::Leaving) => {
                newest.recovered(self.me, identity, self.context.with_rng(|rng| rng.random()))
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
pub(crate) fn explain_no_majority(view: &ClusterView, reports: &Reports) -> Option<String> {
    let configuration = &view.configuration;
    let missing = configuration.voters().filter_map(|voter| match reports.get(&voter) {
        None => Some(format!("{} does not answer", view.name(voter))),
        Some(report) if !configuration.is_voter(voter, report.identity) => {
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
