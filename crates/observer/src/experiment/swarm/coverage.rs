//! The coverage of the swarm test: the requests that it sends, and the pairs of feature and fault that a run has
//! exercised.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use chinwag_protocol::staleness::MaxStaleness;
use chinwag_protocol::typed::{Expiry, TypedOp};
use chinwag_protocol::wire::{
    BucketRequest, ClusterRequest, KeyRequest, KeysRequest, NodeRequest, PlainWrite, ReadSelection, Request,
    RoutingRequest, WriteIdentity, WriteRequest,
};
use serde::{Deserialize, Serialize};
use strum::VariantArray as _;

use super::{SwarmFault, SwarmFeature};

/// For each fault and feature, the number of seeds that sent a request of the feature during the fault.
/// `Display` formats the numbers as a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwarmCoverage(BTreeMap<SwarmFault, BTreeMap<SwarmFeature, u64>>);

impl SwarmCoverage {
    /// Records that one seed has used `feature` during `faults`.
    pub(super) fn record(&mut self, feature: SwarmFeature, faults: &BTreeSet<SwarmFault>) {
        for &fault in faults {
            self.0.entry(fault).or_default().insert(feature, 1);
        }
    }

    /// Adds the coverage of other seeds.
    pub fn merge(&mut self, other: &Self) {
        for (&fault, features) in &other.0 {
            for (&feature, seeds) in features {
                *self.0.entry(fault).or_default().entry(feature).or_default() += seeds;
            }
        }
    }
}

impl fmt::Display for SwarmCoverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const COLUMNS: usize = 8;
        writeln!(f, "Seeds that used each feature during each fault:")?;
        for features in SwarmFeature::VARIANTS.chunks(COLUMNS) {
            write!(f, "\n{:17}", "")?;
            features.iter().try_for_each(|feature| write!(f, "  {feature}"))?;
            for fault in SwarmFault::VARIANTS {
                write!(f, "\n{fault:17}")?;
                for feature in features {
                    let seeds = self.0.get(fault).and_then(|features| features.get(feature)).unwrap_or(&0);
                    write!(f, "  {seeds:>0$}", feature.to_string().len())?;
                }
            }
            writeln!(f)?;
        }
        let exercised: usize = self.0.values().map(BTreeMap::len).sum();
        let all = SwarmFault::VARIANTS.len() * SwarmFeature::VARIANTS.len();
        writeln!(f, "\n{exercised} of {all} pairs of feature and fault were exercised.")
    }
}

// These matches have no wildcard, so a new request or operation does not compile until it is listed here.
#[deny(clippy::wildcard_enum_match_arm)]
impl SwarmFeature {
    /// Returns a feature whose cases send requests of this type.
    ///
    /// # Errors
    /// Returns the reason if no case sends such requests.
    pub fn of_request(request: &Request) -> Result<Self, &'static str> {
        match request {
            Request::Key(KeyRequest::Read(read)) => Ok(match (&read.selection, read.max_staleness) {
                (ReadSelection::Register, _) => Self::Registers,
                (_, MaxStaleness::Bound(_)) => Self::BoundedReads,
                (ReadSelection::Versions { .. }, _) => Self::Siblings,
                (ReadSelection::Replies { .. }, _) => Self::Sets,
            }),
            Request::Key(KeyRequest::Write(write)) => Self::of_write(write),
            Request::Key(KeyRequest::Resolve { .. }) | Request::Routing(RoutingRequest::FirstId) => {
                Ok(Self::Registers)
            }
            Request::Keys(request) => Ok(match request {
                KeysRequest::List(_) | KeysRequest::Poll(_) | KeysRequest::Compare(_) => Self::Listings,
                KeysRequest::ListConflicts(_) => Self::Conflicts,
                KeysRequest::Announce(_) | KeysRequest::Sync { .. } => Self::LiveRestores,
                KeysRequest::Bulk(_) => Self::Backups,
                KeysRequest::BeginErasure | KeysRequest::Erase(_) => Self::Erasure,
            }),
            Request::Bucket(BucketRequest::CreateBucket(_) | BucketRequest::DeleteBucket(_)) => {
                Ok(Self::BucketDeletion)
            }
            Request::Cluster(ClusterRequest::Access(_)) => Ok(Self::Revocation),
            Request::Routing(
                RoutingRequest::Members
                | RoutingRequest::Ring { .. }
                | RoutingRequest::Locate { .. }
                | RoutingRequest::Ready,
            )
            | Request::Bucket(
                BucketRequest::Buckets
                | BucketRequest::SetBucket(_)
                | BucketRequest::Sizes
                | BucketRequest::HotKeys { .. },
            )
            | Request::Node(
                NodeRequest::Metrics
                | NodeRequest::Dump { .. }
                | NodeRequest::Repair(_)
                | NodeRequest::AntiEntropy { .. },
            )
            | Request::Cluster(
                ClusterRequest::Status { .. } | ClusterRequest::Links | ClusterRequest::Upgrade,
            ) => Ok(Self::Administration),
            Request::Cluster(ClusterRequest::ChangeRing(_) | ClusterRequest::ChangeReplication(_)) => {
                Err("ring changes are injected as the faults `decommission`, `removal` and `resize`")
            }
            Request::Cluster(ClusterRequest::Recover { .. } | ClusterRequest::Salvage { .. }) => {
                Err("a forced recovery gives up the guarantees that the cases check")
            }
            Request::Cluster(ClusterRequest::AcceptLostPartitions { .. }) => {
                Err("the check of disasters sends the request, after it has wiped several directories")
            }
            Request::Cluster(ClusterRequest::Init) => Err("the cases start from a static member list"),
            Request::Routing(RoutingRequest::RespAddresses)
            | Request::Node(NodeRequest::ReportRefusals(_)) => {
                Err("the request concerns only Redis front ends")
            }
            Request::Node(NodeRequest::WatchMembers { .. }) | Request::Routing(RoutingRequest::Zones) => {
                Err("the request only reads the state of one node")
            }
        }
    }

    fn of_write(write: &WriteRequest) -> Result<Self, &'static str> {
        let plain = write.as_plain_write();
        let expires =
            matches!(plain, Some(PlainWrite { expiry: Some(expiry), .. }) if expiry != Expiry::Never);
        Ok(match (write.is_for_register(), plain) {
            (true, None) => Self::RegisterLists,
            (true, Some(_)) if expires => Self::ExpiringRegisters,
            (true, Some(_)) => Self::Registers,
            _ if write.wants_replies => {
                return write
                    .operations
                    .first()
                    .map_or(Err("a request without operations is invalid"), Self::of_operation);
            }
            (false, None) => Self::LiveRestores,
            (false, Some(_)) if matches!(write.identity, Some(WriteIdentity::IdempotencyKey(_))) => {
                Self::IdempotentPuts
            }
            (false, Some(_)) if expires => Self::Ttls,
            (false, Some(_)) => Self::Siblings,
        })
    }

    const fn of_operation(operation: &TypedOp) -> Result<Self, &'static str> {
        match operation {
            TypedOp::Set(..) => Ok(Self::Overwrites),
            TypedOp::Increment { .. } => Ok(Self::Counters),
            TypedOp::AddMembers(_) => Ok(Self::Sets),
            TypedOp::SetFields(_) => Ok(Self::Hashes),
            TypedOp::Delete | TypedOp::RemoveMembers(_) | TypedOp::RemoveFields(_) => Ok(Self::Deletes),
            TypedOp::Expire(..) => Ok(Self::TtlChanges),
            TypedOp::SetIf(..) | TypedOp::DeleteIf(_) | TypedOp::Append(_) => Ok(Self::RegisterLists),
            TypedOp::Read | TypedOp::ReadEntries(_) | TypedOp::Contains(_) | TypedOp::Count => {
                Err("the operation changes no value")
            }
            TypedOp::GetDelete | TypedOp::GetExpire(_) => {
                Err("the operation stores the same change as `Delete` or `Expire`")
            }
        }
    }
}
