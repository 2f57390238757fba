//! The proposer for reconfiguration: runs Paxos ballots for the next configuration and retries them. It also
//! serves vote requests. Callers supply the value to propose.

use std::sync::Arc;
use std::time::Duration;

use chinwag_consensus::{AcceptorReply, Ballot, PaxosRequest, PaxosResponse};
use chinwag_membership::NodeId;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_safety::without_rule;
use chinwag_topology::{
    BallotAction, ClusterConfiguration, ConfigurationId, NodeReports, ProposedConfiguration,
    ReconfigurationBallot, RingStatus,
};
use futures_util::stream::{FuturesUnordered, StreamExt};
use rand::RngExt;
use tokio::time::{Instant, sleep, timeout};

use super::RPC_TIMEOUT;
use super::Topology;
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{PeerRequest, PeerResponse};
use crate::metadata;

/// No new ballot is started for a change after this long.
const DECISION_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum random backoff after a failed ballot, so that one of two competing proposers succeeds.
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// Computes the configuration that should follow the view's. Returns `None` if there is nothing left to
/// decide.
pub(crate) type ProposalFn<'a> =
    dyn FnMut(&ClusterView, &NodeReports) -> Result<Option<ClusterConfiguration>, ErrorResponse> + Send + 'a;

impl Topology {
    /// Handles a proposer's request. Responds once the vote is durable.
    pub(crate) async fn vote(
        &self,
        after: &ConfigurationId,
        request: PaxosRequest<ProposedConfiguration>,
    ) -> PeerResponse {
        let (response, commit) = {
            let mut voter_state = self.voter_state.lock();
            if voter_state.configuration.voters().count() > 1 && !self.rollback.is_ruled_out() {
                return PeerResponse::Failed(
                    "the node has not yet verified that its data directory is up to date".to_owned(),
                );
            }
            self.rollback.due.notify_one();
            match voter_state.vote(self.me, after, request) {
                None => return PeerResponse::EpochMismatch,
                Some(AcceptorReply::Immediate(response)) => return PeerResponse::Voted(response),
                Some(AcceptorReply::AfterSync(response)) => {
                    (response, self.store.put_metadata(metadata::VOTER_STATE, &voter_state.to_record()))
                }
            }
        };
        let durable = match commit {
            Ok(commit) => commit.await.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        durable.map_or_else(PeerResponse::Failed, |()| PeerResponse::Voted(response))
    }

    /// Proposes the configuration that `proposal_fn` derives from the newest one, and announces the decision
    /// to all reachable nodes. If another proposal is decided first, `proposal_fn` is called again with that
    /// configuration.
    pub(crate) async fn decide(&self, proposal_fn: &mut ProposalFn<'_>) -> Result<(), ErrorResponse> {
        let decided = self.context.run_until_cancelled(self.propose_until_decided(proposal_fn)).await;
        decided.unwrap_or_else(|| {
            Err(ErrorResponse::unknown("the node stopped before the configuration change was decided")
                .with_hint("repeat the request on another node"))
        })
    }

    async fn propose_until_decided(&self, proposal_fn: &mut ProposalFn<'_>) -> Result<(), ErrorResponse> {
        let deadline = Instant::now() + DECISION_TIMEOUT;
        let mut proposed = None;
        while Instant::now() < deadline {
            let (view, reports) = self.collect_all_reports().await;
            let wanted = proposal_fn(&view, &reports)?;
            // Require a majority even if nothing seems to need changing: a minority may have missed a
            // decision that undid the change.
            if let Some(error) = explain_no_majority(&view, &reports).filter(|_| proposed.is_none()) {
                return Err(error);
            }
            let Some(wanted) = wanted else { return Ok(()) };
            let previous = proposed.replace(wanted.clone());
            without_rule!(RecomputeLostProposal, let wanted = previous.unwrap_or(wanted));
            if self.propose(&view.configuration, wanted).await {
                self.collect_reports(reports.into_keys().collect()).await;
                return Ok(());
            }
            sleep(self.context.with_rng(|rng| BACKOFF_MAX.mul_f64(rng.random()))).await;
        }
        Err(ErrorResponse::unknown("the configuration change timed out, but may still take effect")
            .with_hint("the request is safe to repeat"))
    }

    /// Runs one ballot. Returns true if the ballot decided `wanted`.
    pub(super) async fn propose(&self, newest: &ClusterConfiguration, wanted: ClusterConfiguration) -> bool {
        let mut round = self.round.lock().await;
        *round = round.saturating_add(1);
        let member = self.voter_state.lock().storage_id;
        let boot = self.store.identity().generation;
        let ballot = Ballot { epoch: newest.id().epoch(), round: *round, member, generation: boot };
        let wanted = Arc::new(wanted);
        let (mut attempt, request) = ReconfigurationBallot::begin(newest, wanted.clone(), ballot);
        let mut votes = FuturesUnordered::new();
        let mut action = Some(BallotAction::Broadcast(request));
        loop {
            match action {
                Some(BallotAction::Broadcast(request)) => {
                    votes.extend(
                        attempt
                            .voters
                            .iter()
                            .map(|&voter| self.request_vote(voter, newest.id(), request.clone())),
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
        after: &ConfigurationId,
        request: PaxosRequest<ProposedConfiguration>,
    ) -> Option<(NodeId, PaxosResponse<ProposedConfiguration>)> {
        let rpc = async {
            if voter == self.me {
                return Ok(self.vote(after, request).await);
            }
            self.replica_rpc()
                .send_and_wait(voter, &PeerRequest::Vote { voter, after: after.clone(), request })
                .await
        };
        let Ok(Ok(PeerResponse::Voted(response))) = timeout(RPC_TIMEOUT, rpc).await else { return None };
        Some((voter, response))
    }

    /// Disaster recovery: makes this node the only voter, starting from the newest configuration that any
    /// reachable node has.
    pub(crate) async fn recover(&self, dry_run: bool) -> Result<(), ErrorResponse> {
        let (view, reports) = self.collect_all_reports().await;
        view.check_has_cluster()?;
        let newest = &view.configuration;
        let identity = self.voter_state.lock().storage_id;
        if newest.has_majority(&reports) {
            return Err(ErrorResponse::invalid(
                "recovery is not needed: a majority of the voters is reachable",
            ));
        }
        let recovered = match newest.ring_status(self.me) {
            Some(RingStatus::Active | RingStatus::Leaving) => {
                newest.recovered(self.me, identity, self.context.with_rng(|rng| rng.random()))
            }
            Some(RingStatus::Left | RingStatus::Removed) | None => {
                return Err(ErrorResponse::invalid("this node is not a member of the cluster")
                    .with_hint("run the recovery on a node that is a member"));
            }
        };
        if dry_run {
            return Ok(());
        }
        self.learn(&Arc::new(recovered)).map_err(|error| ErrorResponse::internal(error.to_string()))?;
        self.store.barrier().await.map_err(|error| ErrorResponse::internal(error.to_string()))
    }
}

/// Returns an error with the cause and the remedy if no majority of the voters has reported, and `None`
/// otherwise.
pub(crate) fn explain_no_majority(view: &ClusterView, reports: &NodeReports) -> Option<ErrorResponse> {
    let configuration = &view.configuration;
    let missing = configuration.voters().filter_map(|voter| match reports.get(&voter) {
        None => Some(format!("{} is not responding", view.name(voter))),
        Some(report) if !configuration.is_voter(voter, report.storage_id) => {
            Some(format!("{} has lost its data directory", view.name(voter)))
        }
        Some(_) => None,
    });
    let missing = missing.collect::<Vec<_>>().join(", ");
    (!configuration.has_majority(reports)).then(|| {
        ErrorResponse::unavailable(format!(
            "the cluster configuration cannot change without a majority of the voters ({missing})"
        ))
        .with_hint(
            "start the missing voters with their data directories or, if those are permanently lost, see \
             `chinwag cluster recover --help`",
        )
    })
}
