//! An operator's requests. Each can be repeated after any error: what is so already is passed over.

use std::time::Duration;

use chinwag_protocol::admin::{BucketSettings, ClusterStatus, RebalancePlan, RingChange};
use chinwag_protocol::wire::{Request, Response};

use super::{Client, RequestError, unexpected_response};

/// Longer than a member tries to have something decided.
const RECONFIGURATION_TIMEOUT: Duration = Duration::from_secs(30);

impl Client {
    /// How the cluster stands: the coordinator asks all members.
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed.
    pub async fn status(&self) -> Result<ClusterStatus, RequestError> {
        self.request_status(Request::Status, self.timeout).await
    }

    /// Whether the coordinator is admitted, and sure that it has the newest ring. It asks nobody for this.
    ///
    /// # Errors
    /// [`RequestError`] says why not.
    pub async fn ready(&self) -> Result<(), RequestError> {
        self.send(Request::Ready, self.timeout).await.map(drop)
    }

    /// Has the cluster decide who comes and goes. Partitions move afterwards, as [`status`](Self::status) shows.
    ///
    /// # Errors
    /// [`RequestError::Invalid`] says why it cannot be; `Unavailable`, that no majority of the voters answers.
    pub async fn change_ring(&self, change: RingChange) -> Result<RebalancePlan, RequestError> {
        match self.send(Request::ChangeRing(change), RECONFIGURATION_TIMEOUT).await? {
            Response::Plan(plan) => Ok(plan),
            other => Err(unexpected_response(other)),
        }
    }

    /// Makes the coordinator the only voter, or with `dry_run` finds out whether it would. What only the lost voters knew to
    /// be decided is forgotten.
    ///
    /// # Errors
    /// [`RequestError::Invalid`] while a majority of the voters answers, or if the coordinator is not a member.
    pub async fn recover(&self, dry_run: bool) -> Result<ClusterStatus, RequestError> {
        self.request_status(Request::Recover { dry_run }, RECONFIGURATION_TIMEOUT).await
    }

    /// Lets the registers that have lost too many copies go on from the newest that is left, or with `dry_run` only finds them. Returns
    /// their partitions. Acknowledged writes to these may be undone. Their versions are raised above all that were issued.
    ///
    /// # Errors
    /// [`RequestError`]; ask again.
    pub async fn salvage_registers(&self, dry_run: bool) -> Result<Vec<u16>, RequestError> {
        match self.send(Request::Salvage { dry_run }, RECONFIGURATION_TIMEOUT).await? {
            Response::Salvage(partitions) => Ok(partitions),
            other => Err(unexpected_response(other)),
        }
    }

    /// All buckets, in name order.
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed.
    pub async fn buckets(&self) -> Result<Vec<BucketSettings>, RequestError> {
        self.request_buckets(Request::Buckets, self.timeout).await
    }

    /// Makes a bucket; returns all of them.
    ///
    /// # Errors
    /// As [`change_ring`](Self::change_ring); `Invalid` too if it is there with other settings.
    pub async fn create_bucket(&self, bucket: BucketSettings) -> Result<Vec<BucketSettings>, RequestError> {
        self.request_buckets(Request::CreateBucket(bucket), RECONFIGURATION_TIMEOUT).await
    }

    /// Changes the limits of a bucket; returns all of them.
    ///
    /// # Errors
    /// As [`change_ring`](Self::change_ring); `Invalid` too if there is no such bucket.
    pub async fn set_bucket(&self, bucket: BucketSettings) -> Result<Vec<BucketSettings>, RequestError> {
        self.request_buckets(Request::SetBucket(bucket), RECONFIGURATION_TIMEOUT).await
    }

    async fn request_status(
        &self,
        request: Request,
        timeout: Duration,
    ) -> Result<ClusterStatus, RequestError> {
        match self.send(request, timeout).await? {
            Response::Status(status) => Ok(*status),
            other => Err(unexpected_response(other)),
        }
    }

    async fn request_buckets(
        &self,
        request: Request,
        timeout: Duration,
    ) -> Result<Vec<BucketSettings>, RequestError> {
        match self.send(request, timeout).await? {
            Response::Buckets(buckets) => Ok(buckets),
            other => Err(unexpected_response(other)),
        }
    }
}
