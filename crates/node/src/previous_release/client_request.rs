//! The requests of the clients of release 0.5.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use chinwag_consensus::register::RegisterUpdate;
use chinwag_protocol::admin::{self, ReplicationChange, RingChange};
use chinwag_protocol::auth::{AccessRequest, Announcement};
use chinwag_protocol::bulk::{self, BucketRef, ExportRequest, ExportedKey, ImportRequest};
use chinwag_protocol::codec;
use chinwag_protocol::erasure::ErasureRequest;
use chinwag_protocol::listing::{self, ChangesRequest, CompareRequest, ListRequest};
use chinwag_protocol::register::{Expectation, OperationId};
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::staleness::MaxStaleness;
use chinwag_protocol::typed::{Expiry, TypedOp};
use chinwag_protocol::wire::{
    self, BucketRequest, ClusterRequest, Consistency, KeyRequest, KeysRequest, NodeRequest, ReadRequest,
    ReadSelection, RepairScope, RequestOptions, RoutingRequest, WatchCursor, WriteBasis, WriteIdentity,
    WriteRequest,
};
use chinwag_topology::format_1::{EncodedBucket, EncodedKind};
use chinwag_topology::{ReadFanout, ReadRepair};
use serde::{Deserialize, Serialize};

use super::put::PutRequest;

/// A request from a client of release 0.5.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PreviousRequest(Request);

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Get {
        bucket: Option<String>,
        key: Bytes,
        options: RequestOptions,
        local: bool,
        max_staleness: MaxStaleness,
        include_metadata: bool,
        session: Option<WireSessionToken>,
        accept_loss: bool,
        entries: Vec<Bytes>,
    },
    Put(PutRequest),
    Members,
    Ring {
        bucket: Option<String>,
    },
    Locate {
        bucket: Option<String>,
        key: Bytes,
    },
    Dump {
        after: Option<Bytes>,
    },
    Repair(RepairScope),
    AntiEntropy {
        partition: Option<u16>,
    },
    Metrics,
    WatchMembers {
        after: Option<WatchCursor>,
        wait_ms: u32,
    },
    Status,
    ChangeRing(RingChange),
    Recover {
        dry_run: bool,
    },
    Buckets,
    CreateBucket(BucketSettings),
    SetBucket(BucketSettings),
    Ready,
    Register(RegisterRequest),
    FirstId,
    Salvage {
        dry_run: bool,
    },
    List(ListRequest),
    Reserved,
    Zones,
    Access(AccessRequest),
    Bulk(Box<BulkRequest>),
    DeleteBucket(String),
    RespAddresses,
    ReportRefusals(BTreeMap<String, u64>),
    ListConflicts(ListRequest),
    Links,
    Upgrade,
    ChangeReplication(ReplicationChange),
    QuickStatus,
    Poll(Box<PollRequest>),
    Compare(Box<CompareRequest>),
    HotKeys {
        bucket: Option<String>,
    },
    Sizes,
    Announce(Box<Announcement>),
    BeginErasure,
    Erase(Box<ErasureRequest>),
}

impl PreviousRequest {
    /// Returns `None` for a request that no client of release 0.5 sends.
    pub(super) fn into_current(self) -> Option<wire::Request> {
        Some(match self.0 {
            Request::Get {
                bucket,
                key,
                options,
                local,
                max_staleness,
                include_metadata,
                session,
                accept_loss,
                entries,
            } => {
                let read = ReadRequest::new(bucket, key, ReadSelection::Versions { entries }, options);
                ReadRequest { session, local, max_staleness, include_metadata, accept_loss, ..read }.into()
            }
            Request::Put(put) => WriteRequest::from(put).into(),
            Request::Register(request) => request.into_current()?.into(),
            Request::List(page) => KeysRequest::List(page).into(),
            Request::ListConflicts(page) => KeysRequest::ListConflicts(page).into(),
            Request::Poll(poll) => {
                let PollRequest { changes, unverified, avoided, epoch } = *poll;
                KeysRequest::Poll(listing::PollRequest { changes, unverified, avoided, epoch: epoch? }.into())
                    .into()
            }
            Request::Compare(compare) => KeysRequest::Compare(compare).into(),
            Request::Announce(announcement) => KeysRequest::Announce(announcement).into(),
            Request::Bulk(request) => KeysRequest::Bulk(Box::new((*request).into())).into(),
            Request::BeginErasure => KeysRequest::BeginErasure.into(),
            Request::Erase(request) => KeysRequest::Erase(request).into(),
            Request::Members => RoutingRequest::Members.into(),
            Request::Ring { bucket } => RoutingRequest::Ring { bucket }.into(),
            Request::Locate { bucket, key } => RoutingRequest::Locate { bucket, key }.into(),
            Request::Zones => RoutingRequest::Zones.into(),
            Request::RespAddresses => RoutingRequest::RespAddresses.into(),
            Request::Ready => RoutingRequest::Ready.into(),
            Request::FirstId => RoutingRequest::FirstId.into(),
            Request::Buckets => BucketRequest::Buckets.into(),
            Request::CreateBucket(settings) => BucketRequest::CreateBucket(settings.into()).into(),
            Request::SetBucket(settings) => BucketRequest::SetBucket(settings.into()).into(),
            Request::DeleteBucket(name) => BucketRequest::DeleteBucket(name).into(),
            Request::Sizes => BucketRequest::Sizes.into(),
            Request::HotKeys { bucket } => BucketRequest::HotKeys { bucket }.into(),
            Request::Metrics => NodeRequest::Metrics.into(),
            Request::WatchMembers { after, wait_ms } => NodeRequest::WatchMembers { after, wait_ms }.into(),
            Request::Dump { after } => NodeRequest::Dump { after }.into(),
            Request::Repair(scope) => NodeRequest::Repair(scope).into(),
            Request::AntiEntropy { partition } => NodeRequest::AntiEntropy { partition }.into(),
            Request::ReportRefusals(refusals) => NodeRequest::ReportRefusals(refusals).into(),
            Request::Status => ClusterRequest::Status { probes_links: true }.into(),
            Request::QuickStatus => ClusterRequest::Status { probes_links: false }.into(),
            Request::Links => ClusterRequest::Links.into(),
            Request::ChangeRing(change) => ClusterRequest::ChangeRing(change).into(),
            Request::ChangeReplication(change) => ClusterRequest::ChangeReplication(change).into(),
            Request::Upgrade => ClusterRequest::Upgrade.into(),
            Request::Recover { dry_run } => ClusterRequest::Recover { dry_run }.into(),
            Request::Salvage { dry_run } => ClusterRequest::Salvage { dry_run }.into(),
            Request::Access(request) => ClusterRequest::Access(request).into(),
            Request::Reserved => return None,
        })
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct RegisterRequest {
    bucket: Option<String>,
    key: Bytes,
    operation: RegisterOperation,
    expiry: Expiry,
    timeout_ms: u32,
    session: Option<WireSessionToken>,
}

#[derive(Debug, Serialize, Deserialize)]
enum RegisterOperation {
    Read,
    RegisterUpdate(RegisterChange),
    Resolve(OperationId),
    GarbageCollect,
    Expire,
    Apply(RegisterList),
    ForgetReplies(u64),
}

#[derive(Debug, Serialize, Deserialize)]
struct RegisterChange {
    id: OperationId,
    acked_before_us: u64,
    expect: Option<Expectation>,
    value: Option<Bytes>,
    expires_at_ms: Option<u64>,
    dependencies: Bytes,
}

#[derive(Debug, Serialize, Deserialize)]
struct RegisterList {
    id: OperationId,
    acked_before_us: u64,
    expect: Option<Expectation>,
    operations: Bytes,
}

impl RegisterRequest {
    fn into_current(self) -> Option<KeyRequest> {
        let Self { bucket, key, operation, expiry, timeout_ms, session } = self;
        let options = RequestOptions {
            consistency: Consistency::Quorum,
            strict: false,
            timeout_ms,
            trace: None,
            staleness: false,
        };
        let (id, acked_before_us, expect, operations, wants_replies) = match operation {
            RegisterOperation::Read => {
                let read = ReadRequest::new(bucket, key, ReadSelection::Register, options);
                return Some(KeyRequest::Read(ReadRequest { session, ..read }));
            }
            RegisterOperation::Resolve(id) => {
                return Some(KeyRequest::Resolve { bucket, key, id, timeout_ms });
            }
            RegisterOperation::RegisterUpdate(RegisterChange {
                id, acked_before_us, expect, value, ..
            }) => (id, acked_before_us, expect, vec![TypedOp::plain_write(value, Some(expiry))], false),
            RegisterOperation::Apply(RegisterList { id, acked_before_us, expect, operations }) => {
                (id, acked_before_us, expect, codec::decode(&operations).ok()?, true)
            }
            RegisterOperation::GarbageCollect
            | RegisterOperation::Expire
            | RegisterOperation::ForgetReplies(_) => {
                return None;
            }
        };
        let identity = match acked_before_us {
            RegisterUpdate::KEYED => WriteIdentity::KeyedOperation(id),
            _ => WriteIdentity::Operation { id, acked_before_us },
        };
        Some(KeyRequest::Write(WriteRequest {
            wants_replies,
            basis: expect.map(WriteBasis::Condition),
            identity: Some(identity),
            session,
            ..WriteRequest::new(bucket, key, operations, options)
        }))
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct PollRequest {
    changes: ChangesRequest,
    unverified: BTreeSet<u64>,
    avoided: BTreeSet<u64>,
    epoch: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
enum BulkRequest {
    Catalog,
    Export(ExportRequest),
    Prepare { bucket: EncodedBucket, nonce: u64 },
    Import(ImportRequest),
    Finish { bucket: BucketRef, nonce: u64 },
    CheckBuckets(Vec<EncodedBucket>),
    FindEmpty { bucket: BucketRef, consistency: Consistency },
    Decode { bucket: String, keys: Vec<ExportedKey> },
}

impl From<BulkRequest> for bulk::BulkRequest {
    fn from(request: BulkRequest) -> Self {
        match request {
            BulkRequest::Catalog => Self::Catalog,
            BulkRequest::Export(export) => Self::Export(export),
            BulkRequest::Prepare { bucket, nonce } => Self::Prepare { bucket: bucket.into(), nonce },
            BulkRequest::Import(import) => Self::Import(import),
            BulkRequest::Finish { bucket, nonce } => Self::Finish { bucket, nonce },
            BulkRequest::CheckBuckets(buckets) => {
                Self::CheckBuckets(buckets.into_iter().map(Into::into).collect())
            }
            BulkRequest::FindEmpty { bucket, consistency } => Self::FindEmpty { bucket, consistency },
            BulkRequest::Decode { bucket, keys } => Self::Decode { bucket, keys },
        }
    }
}

/// The kind also holds the delete retention.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct BucketSettings {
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

impl From<admin::BucketSettings> for BucketSettings {
    fn from(settings: admin::BucketSettings) -> Self {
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

impl From<BucketSettings> for admin::BucketSettings {
    fn from(encoded: BucketSettings) -> Self {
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
