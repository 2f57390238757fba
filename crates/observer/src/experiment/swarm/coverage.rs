//! The coverage of the swarm test: the requests that it sends, and the pairs of feature and fault that a run has
//! exercised.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use chinwag_protocol::register::{RegisterOperation, RegisterRequest};
use chinwag_protocol::staleness::MaxStaleness;
use chinwag_protocol::typed::{Expiry, TypedOp};
use chinwag_protocol::wire::{Mutation, PutRequest, Request};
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
            Request::Get { max_staleness: MaxStaleness::Bound(_), .. } => Ok(Self::BoundedReads),
            Request::Put(PutRequest { mutation: Mutation::Put { idempotency_key: Some(_), .. }, .. }) => {
                Ok(Self::IdempotentPuts)
            }
            Request::Register(RegisterRequest { operation: RegisterOperation::Apply(_), .. }) => {
                Ok(Self::RegisterLists)
            }
            Request::Register(request) if request.expiry != Expiry::Never => Ok(Self::ExpiringRegisters),
            Request::Get { .. }
            | Request::Put(PutRequest { mutation: Mutation::Put { expiry: None, .. }, .. }) => {
                Ok(Self::Siblings)
            }
            Request::Put(PutRequest { mutation: Mutation::Put { .. }, .. }) => Ok(Self::Ttls),
            Request::Put(PutRequest { mutation: Mutation::PutSiblings { .. }, .. })
            | Request::Announce(_)
            | Request::Sync { .. } => Ok(Self::LiveRestores),
            Request::BeginErasure | Request::Erase(_) => Ok(Self::Erasure),
            Request::Put(PutRequest { mutation: Mutation::Apply(operations), .. }) => {
                operations.first().map_or(Err("a request without operations is invalid"), Self::of_operation)
            }
            Request::Register(_) | Request::FirstId => Ok(Self::Registers),
            Request::List(_) | Request::Poll(_) | Request::Compare(_) => Ok(Self::Listings),
            Request::Reserved => Err("no supported release sends the request"),
            Request::CreateBucket(_) | Request::DeleteBucket(_) => Ok(Self::BucketDeletion),
            Request::ListConflicts(_) => Ok(Self::Conflicts),
            Request::Access(_) => Ok(Self::Revocation),
            Request::Bulk(_) => Ok(Self::Backups),
            Request::Members
            | Request::Ring { .. }
            | Request::Locate { .. }
            | Request::Dump { .. }
            | Request::Repair(_)
            | Request::AntiEntropy { .. }
            | Request::Metrics
            | Request::Status
            | Request::QuickStatus
            | Request::Links
            | Request::HotKeys { .. }
            | Request::Sizes
            | Request::Upgrade
            | Request::Buckets
            | Request::SetBucket(_)
            | Request::Ready => Ok(Self::Administration),
            Request::ChangeRing(_) | Request::ChangeReplication(_) => {
                Err("ring changes are injected as the faults `decommission`, `removal` and `resize`")
            }
            Request::Recover { .. } | Request::Salvage { .. } => {
                Err("a forced recovery gives up the guarantees that the cases check")
            }
            Request::AcceptLostPartitions { .. } => {
                Err("the check of disasters sends the request, after it has wiped several directories")
            }
            Request::Init => Err("the cases start from a static member list"),
            Request::RespAddresses | Request::ReportRefusals(_) => {
                Err("the request concerns only Redis front ends")
            }
            Request::WatchMembers { .. } | Request::Zones => {
                Err("the request only reads the state of one node")
            }
        }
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
