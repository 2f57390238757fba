//! Administrative requests. All are idempotent, so they can be retried after any error.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::admin::{
    BucketSettings, ClusterLinks, ClusterStatus, RebalancePlan, ReplicationChange, RingChange,
};
use chinwag_protocol::hot_keys::HotKeyReport;
use chinwag_protocol::sizes::ClusterSizes;
use chinwag_protocol::wire::{
    AntiEntropyStatus, BucketRequest, ClusterRequest, DumpPage, NodeRequest, RepairReport, RepairScope,
    Response, RoutingRequest,
};

use super::{Client, RequestError, unexpected_response};
#[cfg(doc)]
use crate::ErrorCode;

/// Longer than the time that a node spends on trying to commit a reconfiguration.
const RECONFIGURATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The administrative requests of a [`Client`]: the cluster's status, ring changes, buckets, repairs, roles,
/// credentials and [backups](crate::backup). They use the client's connections, identity and timeout.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct AdminClient<'a> {
    pub(super) client: &'a Client,
}

impl Client {
    /// Returns the administrative requests of this client.
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::admin::{BucketKind, BucketSettings};
    /// # async fn example(client: chinwag_client::Client) -> Result<(), chinwag_client::RequestError> {
    /// let kind = Some(BucketKind::Typed);
    /// let carts = BucketSettings { name: "carts".into(), kind, ..Default::default() };
    /// client.admin().create_bucket(carts).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub const fn admin(&self) -> AdminClient<'_> {
        AdminClient { client: self }
    }
}

impl AdminClient<'_> {
    /// Creates a cluster on the contact node, which the other waiting nodes then join. Returns false, and changes nothing,
    /// if that node or a node that it knows already belongs to a cluster. Concurrent calls on nodes that reach each other
    /// create one cluster. The timeout is 30 s, whatever the client's timeout is.
    ///
    /// # Errors
    /// [`ErrorCode::Unavailable`] if a seed of the contact node has not responded within about 5 s; the message names the
    /// seed, and nothing was changed. Another [`RequestError`] if the contact node does not respond. A retry is safe.
    pub async fn init_cluster(self) -> Result<bool, RequestError> {
        match self.client.send(ClusterRequest::Init, RECONFIGURATION_TIMEOUT).await? {
            Response::Initialized { created } => Ok(created),
            other => Err(unexpected_response(other)),
        }
    }

    /// Returns the cluster's status, which the contact node collects from all members. The status shows the cluster's
    /// [health](ClusterStatus::health), and never reports that a node is safe to stop.
    ///
    /// # Errors
    /// [`RequestError`] if no node responds within the client's timeout (5 s by default). Nothing was
    /// changed.
    pub async fn status(self) -> Result<ClusterStatus, RequestError> {
        self.request_status(ClusterRequest::Status { probes_links: false }, self.client.timeout).await
    }

    /// Like [`status`](Self::status), but every member probes all its links first. Use this request before you stop
    /// the contact node. Its cost grows with the square of the number of members.
    ///
    /// # Errors
    /// The errors of [`status`](Self::status).
    pub async fn probed_status(self) -> Result<ClusterStatus, RequestError> {
        self.request_status(ClusterRequest::Status { probes_links: true }, self.client.timeout).await
    }

    /// Returns the keys of `bucket`, or of all buckets, that have lately cost the cluster the most. The credential must be allowed
    /// to read all keys of those buckets.
    ///
    /// # Errors
    /// [`RequestError`] if the bucket does not exist, or if no node responds within the client's timeout (5 s by default).
    /// Nothing was changed.
    pub async fn hot_keys(self, bucket: Option<String>) -> Result<HotKeyReport, RequestError> {
        match self.client.send(BucketRequest::HotKeys { bucket }, self.client.timeout).await? {
            Response::HotKeys(report) => Ok(report),
            other => Err(unexpected_response(other)),
        }
    }

    /// Returns the approximate keys and bytes of each bucket, and the free disk space of each member.
    ///
    /// # Errors
    /// [`RequestError`] if no node responds within the client's timeout (5 s by default). Nothing was changed.
    pub async fn sizes(self) -> Result<ClusterSizes, RequestError> {
        match self.client.send(BucketRequest::Sizes, self.client.timeout).await? {
            Response::Sizes(sizes) => Ok(sizes),
            other => Err(unexpected_response(other)),
        }
    }

    /// Returns the state, the round-trip time and the loss of the links between all members. Up to five members probe their
    /// links for this request, which takes up to two seconds if a link or a member does not respond. A larger cluster
    /// returns its last measurements, which [`probed_status`](Self::probed_status) renews.
    ///
    /// # Errors
    /// [`RequestError`] if no node responds within the client's timeout (5 s by default). Nothing was changed.
    pub async fn links(self) -> Result<ClusterLinks, RequestError> {
        match self.client.send(ClusterRequest::Links, self.client.timeout).await? {
            Response::Links(links) => Ok(links),
            other => Err(unexpected_response(other)),
        }
    }

    /// Checks that the contact node is a member of a cluster, and has copied the data that it has lost with a data
    /// directory. The node does not contact its peers for this check.
    ///
    /// # Errors
    /// [`ErrorCode::Unavailable`] with the reason if the node is not ready, or another [`RequestError`] if
    /// no node responds within the client's timeout (5 s by default).
    pub async fn ready(self) -> Result<(), RequestError> {
        self.client.send(RoutingRequest::Ready, self.client.timeout).await.map(drop)
    }

    /// Joins, decommissions or removes members in one reconfiguration, and returns the rebalance plan. The
    /// partitions move afterwards; [`status`](Self::status) shows the progress. The timeout is 30 s, whatever
    /// the client's timeout is.
    ///
    /// # Errors
    /// - [`ErrorCode::Invalid`]: the change is not possible; the message gives the reason.
    /// - [`ErrorCode::Unavailable`]: no majority of the voters is reachable.
    /// - [`ErrorCode::Unknown`]: the voters did not decide in time, and may still do so. A retry is safe.
    pub async fn change_ring(self, change: RingChange) -> Result<RebalancePlan, RequestError> {
        self.request_plan(ClusterRequest::ChangeRing(change)).await
    }

    /// Raises or lowers the replication factor of a bucket while requests continue, and returns the rebalance plan.
    ///
    /// # Errors
    /// The errors of [`change_ring`](Self::change_ring).
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::admin::ReplicationChange;
    /// # async fn example(client: chinwag_client::Client) -> Result<(), chinwag_client::RequestError> {
    /// let change = ReplicationChange { bucket: "default".into(), n: 3, dry_run: true, ..Default::default() };
    /// println!("{:?} would change", client.admin().change_replication(change).await?.buckets);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn change_replication(self, change: ReplicationChange) -> Result<RebalancePlan, RequestError> {
        self.request_plan(ClusterRequest::ChangeReplication(change)).await
    }

    async fn request_plan(self, request: ClusterRequest) -> Result<RebalancePlan, RequestError> {
        match self.client.send(request, RECONFIGURATION_TIMEOUT).await? {
            Response::Plan(plan) => Ok(plan),
            other => Err(unexpected_response(other)),
        }
    }

    /// Raises the cluster version to the newest one that the contact node supports, and returns the cluster's
    /// status. Afterwards, **no node can go back to an older release**. The call changes nothing if the cluster has
    /// that version already. The timeout is 30 s, whatever the client's timeout is.
    ///
    /// # Errors
    /// - [`ErrorCode::Invalid`]: a member runs an older release or does not respond; the message names the member.
    /// - [`ErrorCode::Unavailable`]: the node knows no cluster, or no majority of the voters is reachable.
    /// - [`ErrorCode::Unknown`]: the voters did not decide in time, and may still do so. A retry is safe.
    pub async fn upgrade(self) -> Result<ClusterStatus, RequestError> {
        self.request_status(ClusterRequest::Upgrade, RECONFIGURATION_TIMEOUT).await
    }

    /// Makes the contact node the only voter, to recover from the loss of a majority of the voters.
    /// Reconfigurations that only the lost voters knew of are discarded. With `dry_run`, only checks that
    /// recovery is possible. The timeout is 30 s, whatever the client's timeout is.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`] if a majority of the voters is reachable or the node is not a member, or
    /// another [`RequestError`] if the node fails or does not respond in time.
    pub async fn recover(self, dry_run: bool) -> Result<ClusterStatus, RequestError> {
        self.request_status(ClusterRequest::Recover { dry_run }, RECONFIGURATION_TIMEOUT).await
    }

    /// Recovers the registers that have lost too many replicas, from the newest surviving state, and returns
    /// their partitions. With `dry_run`, only finds the partitions. The timeout is 30 s, whatever the
    /// client's timeout is.
    ///
    /// Acknowledged writes to these registers may be rolled back. Their versions are raised above all
    /// versions that were issued before.
    ///
    /// # Errors
    /// [`ErrorCode::Unknown`] if a replica does not respond, or another [`RequestError`] if the contact
    /// node does not. Some registers may have been recovered; a retry is safe.
    pub async fn salvage_registers(self, dry_run: bool) -> Result<Vec<u16>, RequestError> {
        match self.client.send(ClusterRequest::Salvage { dry_run }, RECONFIGURATION_TIMEOUT).await? {
            Response::Salvage(partitions) => Ok(partitions),
            other => Err(unexpected_response(other)),
        }
    }

    /// Lets the partitions whose replicas have all lost their data directories serve requests again, without that data,
    /// and returns those partitions. With `dry_run`, only finds the partitions. The timeout is 30 s, whatever the client's
    /// timeout is.
    ///
    /// # Errors
    /// [`ErrorCode::Unknown`] if a replica does not respond, or another [`RequestError`] if the contact node does not. The
    /// loss of some partitions may have been accepted; a retry is safe.
    pub async fn accept_lost_partitions(self, dry_run: bool) -> Result<Vec<u16>, RequestError> {
        match self
            .client
            .send(ClusterRequest::AcceptLostPartitions { dry_run }, RECONFIGURATION_TIMEOUT)
            .await?
        {
            Response::Salvage(partitions) => Ok(partitions),
            other => Err(unexpected_response(other)),
        }
    }

    /// Returns the addresses at which the reachable members serve the Redis protocol, each as `HOST:PORT`.
    ///
    /// # Errors
    /// [`RequestError`] if no node serves the request within the client's timeout (5 s by default).
    pub async fn resp_addresses(self) -> Result<Vec<String>, RequestError> {
        match self.client.send(RoutingRequest::RespAddresses, self.client.timeout).await? {
            Response::RespAddresses(addresses) => Ok(addresses),
            other => Err(unexpected_response(other)),
        }
    }

    /// Reports how often a gateway has refused each Redis command since its previous report. The cluster's
    /// [status](Self::status) then warns about those commands.
    ///
    /// # Errors
    /// [`RequestError`] if no node serves the request within the client's timeout (5 s by default).
    pub async fn report_refusals(self, refusals: BTreeMap<String, u64>) -> Result<(), RequestError> {
        self.client.send(NodeRequest::ReportRefusals(refusals), self.client.timeout).await.map(drop)
    }

    /// Returns the settings of all buckets, sorted by name.
    ///
    /// # Errors
    /// [`RequestError`] if no node serves the request within the client's timeout (5 s by default). Nothing
    /// was changed.
    pub async fn buckets(self) -> Result<Vec<BucketSettings>, RequestError> {
        self.request_buckets(BucketRequest::Buckets, self.client.timeout).await
    }

    /// Creates a bucket, and returns the settings of all buckets. Settings that are `None` get their
    /// defaults. Succeeds if the bucket already exists with the same settings. The timeout is 30 s, whatever
    /// the client's timeout is.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`] if a setting is invalid or the bucket exists with other settings. The other
    /// errors are those of [`change_ring`](Self::change_ring).
    pub async fn create_bucket(self, bucket: BucketSettings) -> Result<Vec<BucketSettings>, RequestError> {
        self.request_buckets(BucketRequest::CreateBucket(bucket), RECONFIGURATION_TIMEOUT).await
    }

    /// Changes the limits of a bucket, and returns the settings of all buckets. Settings that are `None` stay
    /// as they are. The timeout is 30 s, whatever the client's timeout is.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`] if a setting is invalid or the bucket does not exist. The other errors are
    /// those of [`change_ring`](Self::change_ring).
    pub async fn set_bucket(self, bucket: BucketSettings) -> Result<Vec<BucketSettings>, RequestError> {
        self.request_buckets(BucketRequest::SetBucket(bucket), RECONFIGURATION_TIMEOUT).await
    }

    /// Deletes a bucket with all its keys, and returns the settings of the remaining buckets. Each node removes
    /// its records in the background, or when it next starts. Succeeds if the bucket was already deleted. The
    /// timeout is 30 s, whatever the client's timeout is.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`] if the bucket is `default` or has never existed.
    /// [`ErrorCode::Unavailable`] if a quorum of some key's replicas does not respond, and
    /// [`ErrorCode::Unknown`] if such a quorum stops responding during the deletion. The other errors are
    /// those of [`change_ring`](Self::change_ring).
    pub async fn delete_bucket(self, name: impl Into<String>) -> Result<Vec<BucketSettings>, RequestError> {
        self.request_buckets(BucketRequest::DeleteBucket(name.into()), RECONFIGURATION_TIMEOUT).await
    }

    /// Returns one page of the keys that the contact node stores locally. Pass `None` for the first page, and
    /// then each page's `next`.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`] if `after` is not a page cursor, or another [`RequestError`] if the node
    /// cannot read its store or does not respond within the client's timeout (5 s by default). Nothing was
    /// changed.
    pub async fn dump(self, after: Option<Bytes>) -> Result<DumpPage, RequestError> {
        match self.client.send(NodeRequest::Dump { after }, self.client.timeout).await? {
            Response::Dump(page) => Ok(page),
            other => Err(unexpected_response(other)),
        }
    }

    /// Makes the contact node run one round of anti-entropy with each peer that shares a partition with it,
    /// and waits for the result. The timeout is 10 minutes, whatever the client's timeout is.
    ///
    /// # Errors
    /// [`ErrorCode::Unavailable`] if the node has not joined the cluster, or another [`RequestError`] if
    /// it fails or does not respond in time. An interrupted repair keeps the progress that it made, and is
    /// safe to repeat.
    pub async fn repair(self) -> Result<RepairReport, RequestError> {
        self.repair_within(RepairScope::default()).await
    }

    /// Runs a [repair](Self::repair) that is limited to one peer or to a range of partitions. The default
    /// scope covers all peers and partitions. The repair has no timeout while it makes progress.
    ///
    /// # Errors
    /// The errors of [`repair`](Self::repair), and [`ErrorCode::Invalid`] if `scope` names an unknown peer
    /// or partition.
    pub async fn repair_within(self, scope: RepairScope) -> Result<RepairReport, RequestError> {
        match self.client.send(NodeRequest::Repair(scope), self.client.timeout).await? {
            Response::Repair(report) => Ok(report),
            other => Err(unexpected_response(other)),
        }
    }

    /// Returns when the contact node's Merkle trees last matched those of each peer, for one partition or,
    /// given `None`, for all.
    ///
    /// # Errors
    /// [`RequestError`] if no node responds within the client's timeout (5 s by default). Nothing was
    /// changed.
    pub async fn anti_entropy(self, partition: Option<u16>) -> Result<Vec<AntiEntropyStatus>, RequestError> {
        match self.client.send(NodeRequest::AntiEntropy { partition }, self.client.timeout).await? {
            Response::AntiEntropy(pairs) => Ok(pairs),
            other => Err(unexpected_response(other)),
        }
    }

    async fn request_status(
        self,
        request: ClusterRequest,
        timeout: Duration,
    ) -> Result<ClusterStatus, RequestError> {
        match self.client.send(request, timeout).await? {
            Response::Status(status) => Ok(*status),
            other => Err(unexpected_response(other)),
        }
    }

    async fn request_buckets(
        self,
        request: BucketRequest,
        timeout: Duration,
    ) -> Result<Vec<BucketSettings>, RequestError> {
        match self.client.send(request, timeout).await? {
            Response::Buckets(buckets) => Ok(buckets),
            other => Err(unexpected_response(other)),
        }
    }
}
