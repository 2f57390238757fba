//! Converts client messages to and from the protocol levels of earlier releases.

use std::borrow::Cow;
use std::time::Duration;

use chinwag_topology::{ClusterVersion, EncodedKind, RAISE_VERSION_HINT, ReadFanout, ReadRepair};
use serde::{Deserialize, Serialize};

use crate::admin::{BucketSettings, ClusterStatus, MemberMove, MemberStatus, RebalancePlan};
use crate::bulk::BulkRequest;
use crate::staleness::StaleReads;
use crate::wire::{ErrorResponse, Request, Response};

/// A response whose form depends on the protocol level of its connection.
pub trait LeveledResponse: Serialize + Sized {
    /// Returns the form for a requester of the release `requester`, or `None` if the response needs no conversion.
    fn for_release(&self, requester: ClusterVersion) -> Option<Self>;
}

impl LeveledResponse for Response {
    fn for_release(&self, requester: ClusterVersion) -> Option<Self> {
        match self {
            _ if requester > ClusterVersion::V0_3 => None,
            Self::Status(status) => Some(Self::Level2Status(Box::new(ClusterStatus::clone(status).into()))),
            Self::Plan(plan) => {
                let RebalancePlan { epoch, moves, partitions_at_risk, .. } = plan.clone();
                Some(Self::Level2Plan(Level2Plan { epoch, moves, partitions_at_risk }))
            }
            _ => None,
        }
    }
}

impl Response {
    /// Converts a decoded response to the current form.
    #[must_use]
    pub fn into_current(self) -> Self {
        match self {
            Self::Level2Status(status) => Self::Status(Box::new((*status).into())),
            Self::Level2Plan(Level2Plan { epoch, moves, partitions_at_risk }) => {
                Self::Plan(RebalancePlan { epoch, moves, partitions_at_risk, ..RebalancePlan::default() })
            }
            current => current,
        }
    }
}

impl Request {
    /// Returns the form of this request that a node with the protocol level `level` can decode.
    ///
    /// # Errors
    /// Fails if the request needs a higher level. `node` names the node in the error.
    pub fn for_level(
        &self,
        level: Option<u16>,
        node: impl std::fmt::Display,
    ) -> Result<Cow<'_, Self>, ErrorResponse> {
        let action = match self {
            _ if level != Some(2) => return Ok(Cow::Borrowed(self)),
            Self::QuickStatus => return Ok(Cow::Owned(Self::Status)),
            Self::Poll(request) => return Ok(Cow::Owned(Self::Changes(request.changes.clone()))),
            Self::Compare(request) => return Ok(Cow::Owned(Self::List(request.page.clone()))),
            Self::Upgrade => "raise the cluster version",
            Self::ChangeReplication(_) => "change a replication factor",
            Self::Bulk(request) if matches!(**request, BulkRequest::FindEmpty { .. }) => {
                "find the empty partitions"
            }
            _ => return Ok(Cow::Borrowed(self)),
        };
        let message = format!("cannot {action}, because the node at {node} runs an older release");
        Err(ErrorResponse::invalid(message).with_hint(RAISE_VERSION_HINT))
    }
}

/// A [`RebalancePlan`] without its consequences for buckets, zones and consistency levels.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Level2Plan {
    epoch: u64,
    moves: Vec<MemberMove>,
    partitions_at_risk: Vec<u16>,
}

/// A [`ClusterStatus`] without the cluster version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Level2Status {
    node: String,
    cluster: Option<String>,
    epoch: u64,
    members: Vec<MemberStatus>,
    moving: u64,
    moved: u64,
    under_replicated: u64,
    in_progress: Vec<String>,
    warnings: Vec<String>,
    unsafe_to_stop: Vec<String>,
    stop_warnings: Vec<String>,
    staleness: Vec<StaleReads>,
}

impl From<ClusterStatus> for Level2Status {
    fn from(status: ClusterStatus) -> Self {
        Self {
            node: status.node,
            cluster: status.cluster,
            epoch: status.epoch,
            members: status.members,
            moving: status.moving,
            moved: status.moved,
            under_replicated: status.under_replicated,
            in_progress: status.in_progress,
            warnings: status.warnings,
            unsafe_to_stop: status.unsafe_to_stop,
            stop_warnings: status.stop_warnings,
            staleness: status.staleness,
        }
    }
}

impl From<Level2Status> for ClusterStatus {
    fn from(status: Level2Status) -> Self {
        Self {
            version: (status.epoch > 0).then(|| ClusterVersion::V0_3.to_string()),
            available_version: None,
            needs_probe: false,
            node: status.node,
            cluster: status.cluster,
            epoch: status.epoch,
            members: status.members,
            moving: status.moving,
            moved: status.moved,
            under_replicated: status.under_replicated,
            in_progress: status.in_progress,
            warnings: status.warnings,
            unsafe_to_stop: status.unsafe_to_stop,
            stop_warnings: status.stop_warnings,
            staleness: status.staleness,
        }
    }
}

/// The encoding of [`BucketSettings`], in which the kind also holds the delete retention.
#[derive(Serialize, Deserialize)]
pub(crate) struct EncodedBucketSettings {
    name: String,
    kind: Option<EncodedKind>,
    n: Option<u8>,
    ttl: Option<Duration>,
    value_bytes_max: Option<usize>,
    siblings_max: Option<usize>,
    db: Option<u32>,
    moves_db: bool,
    loose_conditions: Option<bool>,
    read_fanout: Option<ReadFanout>,
    speculative_retry: Option<Duration>,
    read_repair: Option<ReadRepair>,
    max_staleness: Option<Duration>,
}

impl From<BucketSettings> for EncodedBucketSettings {
    fn from(settings: BucketSettings) -> Self {
        let kind = match settings.delete_retention {
            None => settings.kind.map(EncodedKind::from),
            Some(retention) => Some(EncodedKind::WithDeleteRetention(settings.kind, retention)),
        };
        Self {
            kind,
            name: settings.name,
            n: settings.n,
            ttl: settings.ttl,
            value_bytes_max: settings.value_bytes_max,
            siblings_max: settings.siblings_max,
            db: settings.db,
            moves_db: settings.moves_db,
            loose_conditions: settings.loose_conditions,
            read_fanout: settings.read_fanout,
            speculative_retry: settings.speculative_retry,
            read_repair: settings.read_repair,
            max_staleness: settings.max_staleness,
        }
    }
}

impl From<EncodedBucketSettings> for BucketSettings {
    fn from(encoded: EncodedBucketSettings) -> Self {
        let (kind, delete_retention) = encoded.kind.map(EncodedKind::into_parts).unwrap_or_default();
        Self {
            kind,
            delete_retention,
            name: encoded.name,
            n: encoded.n,
            ttl: encoded.ttl,
            value_bytes_max: encoded.value_bytes_max,
            siblings_max: encoded.siblings_max,
            db: encoded.db,
            moves_db: encoded.moves_db,
            loose_conditions: encoded.loose_conditions,
            read_fanout: encoded.read_fanout,
            speculative_retry: encoded.speculative_retry,
            read_repair: encoded.read_repair,
            max_staleness: encoded.max_staleness,
        }
    }
}
