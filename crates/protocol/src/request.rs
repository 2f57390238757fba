//! The table of all client requests. Each row has a request's fields, its handler, its lane and its permission.

mod table;

use std::collections::BTreeMap;

use bytes::Bytes;
use table::requests;

use crate::admin::{BucketSettings, ReplicationChange, RingChange};
use crate::auth::AccessLevel::{Read, Write};
use crate::auth::Permission::{Admin, Authenticated, Monitor};
use crate::auth::{AccessRequest, Announcement, Permission};
use crate::bulk::{BulkRequest, ExportRequest};
use crate::erasure::ErasureRequest;
use crate::listing::{CompareRequest, ListRequest, PollRequest};
use crate::read::ReadRequest;
use crate::register::OperationId;
use crate::stall::WriteScope;
use crate::wire::{RepairScope, WatchCursor};
use crate::write::WriteRequest;
use RequestLane::{Control, Key, Probe, Scan, Transfer};

/// The way in which a request waits for its turn at a node, and in which its client waits for the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestLane<'a> {
    /// The request takes turns with those of other keys. Holds the key, and the timeout in milliseconds.
    Key(&'a [u8], u32),
    /// All listings together take turns like the requests of one key. Holds the timeout in milliseconds.
    Scan(u32),
    /// The request waits as long as one for an idle key would, but is never rejected for the backlog.
    Probe,
    /// The request passes the others, and has no timeout.
    Control,
    /// Like `Control`, for a request whose duration depends on the amount of data. The node sends keepalives until it responds,
    /// and the client waits for as long as they arrive.
    Transfer,
}

requests! {
    /// A request about one key.
    Key(KeyRequest) {
        /// Reads a key.
        Read(read: ReadRequest) => read, Key(&read.key, read.options.timeout_ms), read_permission(read);
        /// Changes a key.
        Write(write: WriteRequest)
            => write, Key(&write.key, write.options.timeout_ms), ("put", Permission::keys(Write, &write.bucket, &write.key));
        /// Determines whether a change of a register was applied, and cancels the change if it was not.
        Resolve {
            /// The register's bucket. `None` means `default`.
            bucket: Option<String>,
            /// The register's key.
            key: Bytes,
            /// The id of the change.
            id: OperationId,
            /// How long the coordinator may take, in milliseconds.
            timeout_ms: u32,
        } => resolve, Key(key, *timeout_ms), ("resolve", Permission::keys(Write, bucket, key));
    }

    /// A request about many keys.
    Keys(KeysRequest) {
        /// Returns one page of keys.
        List(page: ListRequest) => list, Scan(page.coverage.timeout_ms), ("list", page.permission());
        /// Returns one page of the keys that are in conflict.
        ListConflicts(page: ListRequest) => list_conflicts, Scan(page.coverage.timeout_ms), ("list", page.permission());
        /// A long poll for changed keys.
        Poll(poll: Box<PollRequest>)
            => poll, Control, ("watch", Permission::keys(Read, &poll.changes.coverage.bucket, poll.changes.keys.bytes()));
        /// Returns one page of the keys that a watch must read from its new replicas.
        Compare(compare: Box<CompareRequest>)
            => compare, Scan(compare.page.coverage.timeout_ms), ("watch", compare.page.permission());
        /// Records in the audit log that the client is about to change many keys.
        Announce(announcement: Box<Announcement>) => announce, Control, announcement.permission();
        /// Syncs the recent writes to a bucket, whatever the nodes' durability. Fails if a power loss may have taken any of them.
        Sync {
            /// The bucket.
            bucket: String,
            /// The common prefix of the written keys, for which the client needs the permission to write.
            prefix: Bytes,
            /// The time since the first of the writes, in milliseconds. All of them must have had a strict quorum.
            age_ms: u64,
        } => sync, Control, ("sync", Permission::Keys { level: Write, bucket, prefix });
        /// Exports or imports the keys of a bucket.
        Bulk(request: Box<BulkRequest>) => bulk, Transfer, bulk_permission(request);
        /// Returns the start of an erasure. Changes nothing.
        BeginErasure => begin_erasure, Control, ("erase", Admin);
        /// Takes a part of a step of an erasure.
        Erase(request: Box<ErasureRequest>) => erase, Transfer, ("erase", Admin);
    }

    /// A request for the information with which a client finds its nodes.
    Routing(RoutingRequest) {
        /// Returns this node's member list.
        Members => members, Control, ("members", Authenticated);
        /// Returns a bucket's kind, and the replicas of each partition.
        Ring {
            /// The bucket. `None` means `default`.
            bucket: Option<String>,
        } => ring, Control, ("ring", Authenticated);
        /// Returns the position, partition and preference list of a key.
        Locate {
            /// The key's bucket. `None` means `default`.
            bucket: Option<String>,
            /// The key.
            key: Bytes,
        } => locate, Control, ("locate", Permission::keys(Read, bucket, key));
        /// Returns the zones of this node and of all members.
        Zones => zones, Control, ("zones", Authenticated);
        /// Returns the addresses at which the reachable members serve the Redis protocol.
        RespAddresses => resp_addresses, Control, ("resp-addresses", Authenticated);
        /// A readiness check. It fails unless this node is a member of the ring, and has copied the data that it has lost
        /// with a data directory.
        Ready => ready, Probe, ("ready", Authenticated);
        /// Returns a unique operation id, from which a client derives the ids of its register changes.
        FirstId => first_id, Control, ("operation-id", Authenticated);
    }

    /// A request about buckets.
    Bucket(BucketRequest) {
        /// Returns the settings of all buckets.
        Buckets => buckets, Control, ("buckets", Authenticated);
        /// Creates a bucket, unless it already exists with the same settings.
        CreateBucket(settings: BucketSettings) => create_bucket, Control, settings_permission("create-bucket", settings);
        /// Changes the limits of a bucket.
        SetBucket(settings: BucketSettings) => set_bucket, Control, settings_permission("set-bucket", settings);
        /// Deletes the bucket of this name, with all its keys.
        DeleteBucket(name: String) => delete_bucket, Control, ("delete-bucket", Permission::bucket_admin(name));
        /// Returns the sizes of the buckets, and the free space of the members' disks.
        Sizes => sizes, Control, ("sizes", Monitor);
        /// Returns the keys that have lately cost the cluster the most.
        HotKeys {
            /// The bucket whose keys are returned. `None` means all buckets, and needs a grant on all of them.
            bucket: Option<String>,
        } => hot_keys, Control, ("hot-keys", Permission::Keys { level: Read, bucket: bucket.as_deref().unwrap_or("*"), prefix: &[] });
    }

    /// A request about the node that receives it.
    Node(NodeRequest) {
        /// Returns this node's metrics.
        Metrics => metrics, Control, ("metrics", Monitor);
        /// A long poll for membership changes since the previous response.
        WatchMembers {
            /// The `cursor` of the previous response. With `None`, the node responds immediately with its member list.
            after: Option<WatchCursor>,
            /// The maximum time to wait for a change, in milliseconds.
            wait_ms: u32,
        } => watch_members, Control, ("watch-members", Monitor);
        /// Returns one page of the records that this node stores.
        Dump {
            /// The previous page's `next`, or `None` for the first page.
            after: Option<Bytes>,
        } => dump, Control, ("dump", Admin);
        /// Runs one round of anti-entropy with the peers and partitions in the scope.
        Repair(scope: RepairScope) => repair, Transfer, ("repair", Admin);
        /// Returns when this node's Merkle trees were last compared with, and equal to, those of its peers.
        AntiEntropy {
            /// The partition to report. `None` means all partitions.
            partition: Option<u16>,
        } => anti_entropy, Control, ("anti-entropy-status", Monitor);
        /// Reports Redis commands that a gateway has refused, so that the cluster's status can show them. Each command's name has
        /// the number of refusals since the gateway's previous report.
        ReportRefusals(refusals: BTreeMap<String, u64>) => report_refusals, Control, ("report-refusals", Monitor);
    }

    /// A request about the whole cluster.
    Cluster(ClusterRequest) {
        /// Returns the status of the cluster.
        Status {
            /// If true, every member first probes its links. Otherwise only the members of a small cluster do.
            probes_links: bool,
        } => status, Control, ("status", Monitor);
        /// Returns the state of the links between all members.
        Links => links, Control, ("links", Monitor);
        /// Creates a cluster, unless this node or a node that it knows belongs to one.
        Init => init, Control, ("init", Admin);
        /// Adds, decommissions or removes nodes. The response is sent once the new configuration is decided; partitions move
        /// afterwards.
        ChangeRing(change: RingChange) => change_ring, Control, ("change-ring", Admin);
        /// Changes a replication factor, and responds as `ChangeRing` does.
        ChangeReplication(change: ReplicationChange) => change_replication, Control, ("change-replication", Admin);
        /// Raises the cluster version to the newest one that this node supports.
        Upgrade => upgrade, Control, ("upgrade", Admin);
        /// Makes this node the only voter, to recover from the permanent loss of a majority of the voters.
        Recover {
            /// Only checks whether the recovery would proceed.
            dry_run: bool,
        } => recover, Control, ("recover", Admin);
        /// Resumes the registers that have lost too many replicas, from the copies that remain.
        Salvage {
            /// Only reports the affected partitions.
            dry_run: bool,
        } => salvage, Control, ("salvage", Admin);
        /// Lets the partitions whose replicas have all lost their data directories continue without that data.
        AcceptLostPartitions {
            /// Only reports the lost partitions.
            dry_run: bool,
        } => accept_lost_partitions, Control, ("accept-lost-partitions", Admin);
        /// Reads or changes roles and credentials.
        Access(request: AccessRequest) => access, Control, ("access-policy", Admin);
    }
}

impl From<ReadRequest> for Request {
    fn from(read: ReadRequest) -> Self {
        KeyRequest::Read(read).into()
    }
}

impl From<WriteRequest> for Request {
    fn from(write: WriteRequest) -> Self {
        KeyRequest::Write(write).into()
    }
}

impl Request {
    /// Returns the timeout in milliseconds, if the request's [lane](Self::lane) has one.
    pub fn timeout_ms(&self) -> Option<u32> {
        match self.lane() {
            Key(_, timeout_ms) | Scan(timeout_ms) => Some(timeout_ms),
            Probe | Control | Transfer => None,
        }
    }

    /// Returns true if the request only reads keys, so that it may be executed again.
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Key(KeyRequest::Read(_)) | Self::Node(NodeRequest::Dump { .. }))
            || matches!(self.lane(), Scan(_))
    }

    /// Returns the write, if the request is one.
    pub const fn as_write(&self) -> Option<&WriteRequest> {
        if let Self::Key(KeyRequest::Write(write)) = self { Some(write) } else { None }
    }

    /// Returns the versions that the request can replace. Only a write replaces any.
    pub fn write_scope(&self) -> WriteScope {
        self.as_write().map_or(WriteScope::Seen, WriteRequest::scope)
    }
}

impl KeyRequest {
    /// Returns the request's bucket, which is `None` for `default`, and its key.
    pub fn target(&self) -> (Option<&str>, &Bytes) {
        match self {
            Self::Read(ReadRequest { bucket, key, .. })
            | Self::Write(WriteRequest { bucket, key, .. })
            | Self::Resolve { bucket, key, .. } => (bucket.as_deref(), key),
        }
    }
}

impl ListRequest {
    fn permission(&self) -> Permission<'_> {
        Permission::keys(Read, &self.coverage.bucket, &self.prefix)
    }
}

/// Accepting a loss weakens the guarantees of other clients' sessions.
fn read_permission(read: &ReadRequest) -> (&'static str, Permission<'_>) {
    if read.accept_loss {
        ("accept-loss", Admin)
    } else {
        ("get", Permission::keys(Read, &read.bucket, &read.key))
    }
}

/// A database number directs the writes of other Redis clients to the bucket.
fn settings_permission<'a>(
    action: &'static str,
    settings: &'a BucketSettings,
) -> (&'static str, Permission<'a>) {
    if settings.db.is_some() {
        ("assign-db", Admin)
    } else {
        (action, Permission::bucket_admin(&settings.name))
    }
}

fn bulk_permission(request: &BulkRequest) -> (&'static str, Permission<'_>) {
    match request {
        BulkRequest::Catalog => ("begin-transfer", Admin),
        BulkRequest::Export(ExportRequest { bucket, .. }) | BulkRequest::FindEmpty { bucket, .. } => {
            ("export", Permission::Keys { level: Read, bucket: &bucket.name, prefix: &[] })
        }
        BulkRequest::Prepare { .. } => ("prepare-import", Admin),
        BulkRequest::CheckBuckets(_) => ("check-import", Admin),
        BulkRequest::Finish { .. } => ("finish-import", Admin),
        BulkRequest::Decode { bucket, .. } => ("decode-backup", Permission::bucket_admin(bucket)),
        // The importer chooses the dots, which other buckets share through their replica groups.
        BulkRequest::Import(_) => ("import", Admin),
    }
}
