//! Coordinates a get with a maximum staleness. One replica answers alone if its [safe time](super::safe_time)
//! proves the bound: the coordinator itself, or else the nearest replica. In every other case, the get continues
//! as a strict read.

use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::staleness::{MaxStaleness, Staleness};
use chinwag_protocol::wire::{Consistency, ErrorResponse, GetResponse, ReadRequest, RequestOptions};
use chinwag_safety::without_rule;
use chinwag_storage::DotSet;
use tokio::time::{Instant, timeout_at};

use super::Coordinator;
use super::get::FoundState;
use super::outcomes::Responder;
use super::session::SessionRead;
use crate::buckets::Bucket;
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{BoundedRead, BoundedState};
use crate::key_location::KeyLocation;

/// A get with a maximum staleness, before a replica or a strict read has answered it.
pub(super) struct BoundedGet {
    pub(super) location: KeyLocation,
    pub(super) options: RequestOptions,
    pub(super) session: Option<Box<SessionRead>>,
    pub(super) responder: Responder,
}

/// Returns the maximum staleness of `get` in `bucket`, if it has one. Fails if the get asks for a
/// maximum staleness that cannot apply, or that would not cover a write with the get's own options.
pub(super) fn max_staleness_of(
    get: &ReadRequest,
    bucket: &Bucket,
) -> Result<Option<Duration>, ErrorResponse> {
    // A node without hinted handoff is no exception, because its peers may still coordinate sloppy writes.
    let covers_writes = bucket.read_policy.max_staleness.is_some()
        || get.options.strict
        || get.options.consistency == Consistency::All;
    match get.max_staleness {
        MaxStaleness::Bound(_) if bucket.kind.has_registers() => Err(ErrorResponse::invalid(format!(
            "bucket {:?} is a register bucket, whose reads are linearizable and have no maximum staleness",
            bucket.name
        ))
        .with_hint("omit the maximum staleness, or use a bucket of another kind")),
        MaxStaleness::Bound(_) if get.local => Err(ErrorResponse::invalid(
            "a local read contacts no other node, and so cannot bound its staleness",
        )
        .with_hint("ask for either a local read or a maximum staleness")),
        MaxStaleness::Bound(_) if !covers_writes => Err(sloppy_writes_error(&bucket.name)),
        MaxStaleness::Bound(bound) => Ok(Some(bound)),
        MaxStaleness::BucketDefault if !get.local && !get.options.strict => {
            Ok(bucket.read_policy.max_staleness)
        }
        MaxStaleness::BucketDefault | MaxStaleness::Off => Ok(None),
    }
}

impl Coordinator {
    /// Starts a get whose result may be at most `max_staleness` old.
    pub(super) fn start_bounded_get(
        &self,
        view: Arc<ClusterView>,
        mut get: BoundedGet,
        max_staleness: Duration,
    ) {
        get.options.consistency = level_for_bound(get.options.consistency, &view, &get.location);
        let rule = match self.quorum_rule(&view, &get.location, get.options) {
            Ok(rule) => rule,
            Err(error) => return get.responder.reject(&self.outcomes, error),
        };
        get.responder.set_max_staleness(max_staleness);
        let KeyLocation { group, ref key, .. } = get.location;
        let me = self.peers.me;
        let deadline = get.responder.deadline().end();
        let read =
            BoundedRead { key: key.clone(), rule, max_staleness, is_session_read: get.session.is_some() };
        let dependencies = get.session.as_ref().and_then(|read| read.dependencies(group));
        if max_staleness.is_zero() {
            self.continue_as_strict_read(view, get, deadline);
        } else if view.placement(group).read_replicas().contains(&me) {
            let proven = self.safe_times.read(&view, group, &read, dependencies.as_ref());
            self.finish_bounded_get(view, get, proven.map(|proven| (me, proven)), deadline);
        } else if let Some(this) = self.this.upgrade() {
            self.context.tasks.spawn(async move {
                let request = this.read_from_nearest(&view, &get.location, read, dependencies, deadline);
                let Some(proven) = this.context.run_until_cancelled(request).await else { return };
                this.finish_bounded_get(view, get, proven, deadline);
            });
        }
    }

    /// Asks the nearest replica to answer alone. Returns `None` if that replica cannot prove the bound, or if its
    /// response is overdue by the delay of a speculative retry.
    async fn read_from_nearest(
        &self,
        view: &ClusterView,
        location: &KeyLocation,
        read: BoundedRead,
        dependencies: Option<DotSet>,
        deadline: Instant,
    ) -> Option<(NodeId, BoundedState)> {
        let requirement = view.configuration.read_requirement(location.group, &read.rule);
        let replicas = view.preference_list(location.group, &requirement, false, |_| true).primaries;
        let nearest =
            replicas.iter().map(|it| it.replica).min_by_key(|&node| self.peers.distance(view, node))?;
        let round_trip = self.peers.round_trip(view, nearest).unwrap_or_default();
        let overdue = Instant::now() + round_trip + location.bucket.read_policy.speculative_retry;
        let request = self.topology.replica_rpc().read_bounded(
            nearest,
            view.epoch_tag(location.group),
            read,
            dependencies,
        );
        let proven = timeout_at(overdue.min(deadline), request).await.ok()?.ok()??;
        Some((nearest, proven))
    }

    /// Responds with the state that a replica has proven, if there is one and it satisfies the session.
    fn finish_bounded_get(
        &self,
        view: Arc<ClusterView>,
        mut get: BoundedGet,
        proven: Option<(NodeId, BoundedState)>,
        deadline: Instant,
    ) {
        let satisfies_session = |(_, BoundedState { state, clock, .. }): &(NodeId, BoundedState)| {
            get.session.as_mut().is_none_or(|read| {
                let epoch = view.configuration.id().epoch();
                let max_timestamp = self.max_timestamp(&get.location);
                read.check_dependencies(get.location.group, state, clock, epoch, max_timestamp) == Ok(None)
            })
        };
        let Some((replica, BoundedState { state, clock, bound })) = proven.filter(satisfies_session) else {
            return self.continue_as_strict_read(view, get, deadline);
        };
        let BoundedGet { location, options, session, responder } = get;
        self.outcomes.bounded_by_replica.increment();
        self.pending.lock().staleness.count_bounded(&view, &location.bucket);
        let session = session.map(|read| (read, clock));
        let found = FoundState::of_replica(&state);
        let response = self.build_get_response(&location, &view, found, session, [replica], &responder);
        let staleness = options.staleness.then_some(Staleness::Unverified);
        let response = response.map(|it| GetResponse { staleness, staleness_bound: Some(bound), ..it });
        responder.respond_to_get(&self.outcomes, response);
    }

    fn continue_as_strict_read(&self, view: Arc<ClusterView>, get: BoundedGet, deadline: Instant) {
        let BoundedGet { location, options, session, responder } = get;
        self.outcomes.bounded_by_quorum.increment();
        self.start_get(
            location,
            view,
            RequestOptions { strict: true, ..options },
            deadline,
            session,
            responder,
        );
    }
}

/// Returns the error for a get whose maximum staleness would not cover the sloppy writes of `bucket`.
fn sloppy_writes_error(bucket: &str) -> ErrorResponse {
    ErrorResponse::invalid(format!(
        "bucket {bucket:?} allows sloppy writes, so a read with a maximum staleness must be strict or at `all`"
    ))
    .with_hint(format!(
        "to cover all later quorum writes, make them strict with `chinwag bucket set {bucket} --max-staleness \
         TIME`; to cover only the quorum writes that ask to be strict, make this read strict; to cover every \
         write that has reached a primary, read at consistency `all`"
    ))
}

/// Returns the level at which a get proves its bound, given its own `level`. Under `view`, a strict read at the result
/// finds all writes that a strict read at `level` finds, and also every strict quorum write.
pub(super) fn level_for_bound(level: Consistency, view: &ClusterView, location: &KeyLocation) -> Consistency {
    without_rule!(BoundCoversQuorumWrites, return level);
    let replicas = view.placement(location.group).read_replicas().len();
    let n = replicas.max(view.replication_factor(&location.bucket).into());
    match level {
        Consistency::One | Consistency::LocalOne => Consistency::Quorum,
        Consistency::Count(count) if usize::from(count.get()) <= n / 2 => Consistency::Quorum,
        Consistency::LocalQuorum => Consistency::EachQuorum,
        Consistency::Quorum | Consistency::EachQuorum | Consistency::All | Consistency::Count(_) => level,
    }
}
