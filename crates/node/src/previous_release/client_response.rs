//! The responses to the clients of release 0.5.

use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::admin::{ClusterLinks, ClusterStatus, RebalancePlan};
use chinwag_protocol::auth::AccessResponse;
use chinwag_protocol::bulk::{self, BucketCatalog, CatalogFormat1, DecodedKey, EmptyPartitions, ExportPage};
use chinwag_protocol::erasure::{ErasureResponse, ErasureStart};
use chinwag_protocol::hot_keys::HotKeyReport;
use chinwag_protocol::listing::{self, ChangesResponse, CompareResponse, ListResponse, MinimumTokens};
use chinwag_protocol::metrics::Metric;
use chinwag_protocol::register::{OperationId, RegisterResponse};
use chinwag_protocol::sizes::ClusterSizes;
use chinwag_protocol::staleness::Staleness;
use chinwag_protocol::typed::{Ttl, TypedValue};
use chinwag_protocol::wire::{
    self, AntiEntropyStatus, CausalMetadata, DumpPage, ErrorResponse, LocateResponse, MemberInfo,
    PutResponse, RepairReport, WatchResponse, WireDot, WireSibling, ZoneInfo,
};
use serde::{Deserialize, Serialize};

use super::client_request::BucketSettings;

/// A response to a client of release 0.5.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PreviousResponse(Response);

#[derive(Debug, Serialize, Deserialize)]
enum Response {
    Get(GetResponse),
    Reserved,
    Members(Vec<MemberInfo>),
    Ring(RingInfo),
    Locate(LocateResponse),
    Dump(DumpPage),
    Repair(RepairReport),
    AntiEntropy(Vec<AntiEntropyStatus>),
    Error(ErrorResponse),
    Metrics(Vec<Metric>),
    WatchMembers(WatchResponse),
    ReservedStatus,
    ReservedPlan,
    Buckets(Vec<BucketSettings>),
    Ready,
    Register(RegisterResponse),
    FirstId(OperationId),
    Salvage(Vec<u16>),
    List(ListResponse),
    ReservedPoll,
    Zones(ZoneInfo),
    Access(AccessResponse),
    Bulk(#[serde(with = "BulkResponse")] bulk::BulkResponse),
    RespAddresses(Vec<String>),
    RefusalsReported,
    Put(PutResponse),
    Links(ClusterLinks),
    Status(Box<ClusterStatus>),
    Plan(RebalancePlan),
    Poll(PollResponse),
    Compare(CompareResponse),
    HotKeys(HotKeyReport),
    Sizes(ClusterSizes),
    Announced,
    ErasureBegun(ErasureStart),
    Erased(ErasureResponse),
}

impl From<wire::Response> for PreviousResponse {
    fn from(response: wire::Response) -> Self {
        use wire::Response as Current;
        Self(match response {
            Current::Error(error) => Response::Error(error),
            // Of the requests without a result, a client examines the response only for `Announce`.
            Current::Done | Current::Initialized { .. } => Response::Announced,
            Current::Get(found) => Response::Get(found.into()),
            Current::Put(written) => Response::Put(written),
            Current::Register(decided) => Response::Register(decided),
            Current::List(page) => Response::List(page),
            Current::Poll(listing::PollResponse { changes, minimums, is_reset, is_complete, epoch }) => {
                Response::Poll(PollResponse { changes, minimums, is_reset, is_complete, epoch: Some(epoch) })
            }
            Current::Compare(page) => Response::Compare(page),
            Current::Bulk(response) => Response::Bulk(response),
            Current::ErasureBegun(start) => Response::ErasureBegun(start),
            Current::Erased(response) => Response::Erased(response),
            Current::Members(members) => Response::Members(members),
            Current::Ring(wire::RingInfo { partitioner, n, integer_keys, kind, members, owners }) => {
                let has_registers = kind.has_registers();
                Response::Ring(RingInfo { partitioner, n, integer_keys, has_registers, members, owners })
            }
            Current::Locate(location) => Response::Locate(location),
            Current::Zones(zones) => Response::Zones(zones),
            Current::RespAddresses(addresses) => Response::RespAddresses(addresses),
            Current::FirstId(id) => Response::FirstId(id),
            Current::Buckets(buckets) => Response::Buckets(buckets.into_iter().map(Into::into).collect()),
            Current::Sizes(sizes) => Response::Sizes(sizes),
            Current::HotKeys(report) => Response::HotKeys(report),
            Current::Metrics(metrics) => Response::Metrics(metrics),
            Current::WatchMembers(changes) => Response::WatchMembers(changes),
            Current::Dump(page) => Response::Dump(page),
            Current::Repair(report) => Response::Repair(report),
            Current::AntiEntropy(status) => Response::AntiEntropy(status),
            Current::Status(status) => Response::Status(status),
            Current::Links(links) => Response::Links(links),
            Current::Plan(plan) => Response::Plan(plan),
            Current::Salvage(partitions) => Response::Salvage(partitions),
            Current::Access(response) => Response::Access(response),
        })
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct GetResponse {
    siblings: Vec<WireSibling>,
    conflicting_deletes: Vec<(WireDot, u64)>,
    context: Bytes,
    metadata: Option<CausalMetadata>,
    session: Bytes,
    waited: Option<Duration>,
    staleness: Option<Staleness>,
    staleness_bound: Option<Duration>,
    collection: Option<TypedValue>,
    ttl: Option<Ttl>,
}

impl From<wire::GetResponse> for GetResponse {
    fn from(found: wire::GetResponse) -> Self {
        Self {
            siblings: found.siblings,
            conflicting_deletes: found.conflicting_deletes,
            context: found.context,
            metadata: found.metadata,
            session: found.session,
            waited: found.waited,
            staleness: found.staleness,
            staleness_bound: found.staleness_bound,
            collection: found.collection,
            ttl: found.ttl,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct RingInfo {
    partitioner: String,
    n: u8,
    integer_keys: bool,
    has_registers: bool,
    members: Vec<String>,
    owners: Vec<Vec<u16>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct PollResponse {
    changes: ChangesResponse,
    minimums: MinimumTokens,
    is_reset: bool,
    is_complete: bool,
    epoch: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "bulk::BulkResponse")]
enum BulkResponse {
    Catalog(#[serde(with = "CatalogFormat1")] BucketCatalog),
    Exported(ExportPage),
    Imported,
    Empty(EmptyPartitions),
    Decoded { nonce: u64, keys: Vec<DecodedKey> },
}
