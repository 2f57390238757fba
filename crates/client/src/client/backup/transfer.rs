//! The two halves of a backup, restore or copy: reading a partition, and writing keys to a bucket.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::{ClusterParameters, PartitionId};
use chinwag_protocol::bulk::{
    Bucket, BucketCatalog, BucketRef, BulkRequest, BulkResponse, EmptyPartitions, ExportPage, ExportRequest,
    ExportedData, ExportedKey, ImportRequest,
};
use chinwag_protocol::wire::{Consistency, ErrorResponse, KeysRequest, Response};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, TryStreamExt as _};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::TransferError;
use crate::client::failover::repeat_while_transient;
use crate::client::{Client, RequestError, Transport, unexpected_response};
use crate::connections::NodeConnection;
use crate::route::RouteTo;

/// The time within which a request must reach a node. The response has no deadline.
const BULK_TIMEOUT: Duration = Duration::from_secs(30);
/// An import sends this many pages at once. Each partition has its own pages, and the pages in flight share their syncs.
const CONCURRENT_PAGES_MAX: usize = 64;
/// An import sends fewer pages at once if they have this many bytes.
const CONCURRENT_BYTES_MAX: usize = 256 << 10;

impl Client {
    pub(super) async fn catalog(&self) -> Result<BucketCatalog, RequestError> {
        self.request_catalog(BulkRequest::Catalog, Duration::ZERO).await
    }

    /// Fails unless the cluster would accept all these new or changed buckets.
    pub(super) async fn check_buckets(&self, buckets: Vec<Bucket>) -> Result<(), RequestError> {
        self.request_catalog(BulkRequest::CheckBuckets(buckets), self.timeout).await.map(drop)
    }

    /// Returns true if `bucket` was deleted, even if another bucket has its name now.
    pub(super) async fn is_deleted(&self, bucket: &Bucket) -> Result<bool, RequestError> {
        Ok(self.catalog().await?.bucket(&bucket.name).map(BucketRef::from) != Some(bucket.into()))
    }

    /// Returns the partitions of `bucket` that may have records, and the other partitions that are degraded.
    pub(super) async fn partitions_to_export(
        &self,
        catalog: &BucketCatalog,
        bucket: &Bucket,
    ) -> [BTreeSet<u16>; 2] {
        let request = BulkRequest::FindEmpty { bucket: bucket.into(), consistency: self.consistency };
        let empty = match self.send_bulk(request, Duration::ZERO).await {
            Ok(Response::Bulk(BulkResponse::Empty(empty))) => empty,
            // The exports of the partitions report a lasting problem.
            Ok(_) | Err(_) => EmptyPartitions::default(),
        };
        let all = catalog.parameters.partitions.iter().map(|partition| partition.0);
        [all.filter(|partition| !empty.all.contains(partition)).collect(), empty.degraded]
    }

    async fn request_catalog(
        &self,
        request: BulkRequest,
        retry_for: Duration,
    ) -> Result<BucketCatalog, RequestError> {
        match self.send_bulk(request, retry_for).await? {
            Response::Bulk(BulkResponse::Catalog(catalog)) => Ok(catalog),
            other => Err(unexpected_response(other)),
        }
    }

    /// Sends a request, and repeats it until `retry_for` has passed since its first transient failure.
    pub(super) async fn send_bulk(
        &self,
        request: BulkRequest,
        retry_for: Duration,
    ) -> Result<Response, RequestError> {
        let send = || {
            self.send_with_failover(
                self.bulk_coordinators(&request),
                KeysRequest::Bulk(Box::new(request.clone())).into(),
                BULK_TIMEOUT,
            )
        };
        repeat_while_transient(retry_for, send).await
    }

    /// Returns the replicas that should coordinate `request` in place of the contact node. A replica exports
    /// a partition without fetching its keys from other nodes.
    fn bulk_coordinators(&self, request: &BulkRequest) -> Vec<Arc<NodeConnection>> {
        match (&self.transport, request) {
            // At the other levels, the result depends on the coordinator's zone or on its view of the
            // cluster.
            (Transport::Quic(connections), BulkRequest::Export(export))
                if !export.consistency.is_local() && export.consistency != Consistency::One =>
            {
                let partition = RouteTo::Partition(PartitionId(export.partition));
                connections.replicas(&Some(export.bucket.name.clone()), partition, self.timeout)
            }
            _ => Vec::new(),
        }
    }
}

/// Reads the keys that a bucket has in one partition.
pub(super) struct PartitionExport<'a> {
    client: &'a Client,
    pub(super) partition: u16,
    /// The request for the next page; `None` after the last page.
    request: Option<ExportRequest>,
}

impl<'a> PartitionExport<'a> {
    pub(super) fn new(client: &'a Client, bucket: &Bucket, partition: u16) -> Self {
        let consistency = client.consistency;
        Self {
            client,
            partition,
            request: Some(ExportRequest { bucket: bucket.into(), partition, after: None, consistency }),
        }
    }

    /// Returns the next page, or an error if that page may lack keys.
    pub(super) async fn next_complete_page(&mut self) -> Result<Option<ExportPage>, RequestError> {
        match self.next_page(self.client.timeout).await? {
            Some(ExportPage { shortfall: Some(reason), .. }) => {
                Err(ErrorResponse::unavailable(reason).into())
            }
            page => Ok(page),
        }
    }

    /// Returns the next page together with this export, so that the pages of many exports can be awaited at
    /// once.
    pub(super) async fn into_next_page(
        mut self,
        retry_for: Duration,
    ) -> (Self, Result<Option<ExportPage>, RequestError>) {
        let page = self.next_page(retry_for).await;
        (self, page)
    }

    async fn next_page(&mut self, retry_for: Duration) -> Result<Option<ExportPage>, RequestError> {
        let Some(request) = self.request.clone() else { return Ok(None) };
        match self.client.send_bulk(BulkRequest::Export(request.clone()), retry_for).await? {
            Response::Bulk(BulkResponse::Exported(page)) => {
                self.request = page.next.clone().map(|next| ExportRequest { after: Some(next), ..request });
                Ok(Some(page))
            }
            other => Err(unexpected_response(other)),
        }
    }
}

/// Fails unless `target`, a bucket of `catalog`, is empty, has the kind of `source`, and has no unfinished
/// import.
pub(super) async fn check_target(
    client: &Client,
    catalog: &BucketCatalog,
    source: &Bucket,
    target: &Bucket,
) -> Result<(), TransferError> {
    let name = target.name.clone();
    if target.kind != source.kind {
        return Err(TransferError::WrongKind { name, found: target.kind, required: source.kind });
    }
    let mut has_tombstones = false;
    let mut has_retained_deletes = false;
    let [partitions, _] = client.partitions_to_export(catalog, target).await;
    for partition in partitions {
        let mut export = PartitionExport::new(client, target, partition);
        while let Some(page) = export.next_complete_page().await? {
            if page.keys.iter().any(ExportedKey::has_value) {
                return Err(TransferError::NotEmpty(name));
            }
            has_tombstones |= page.has_tombstones;
            has_retained_deletes |= !page.keys.is_empty();
        }
    }
    if target.lifecycle.is_importing {
        Err(TransferError::UnfinishedImport(name))
    } else if has_retained_deletes {
        Err(TransferError::HasRetainedDeletes(name))
    } else if has_tombstones && target.kind.uses_timestamps() {
        Err(TransferError::HasTombstones(name))
    } else {
        Ok(())
    }
}

/// Writes exported keys to one bucket, and assigns their dots.
///
/// The dots depend only on the nonce, the buckets and the order of the keys. An import that is repeated with the
/// same nonce and keys therefore writes the same versions. Replicas ignore versions that they have seen, so the
/// repetition creates no siblings, and does not undo the writes and deletes that clients have made meanwhile.
pub(super) struct BucketImport<'a> {
    client: &'a Client,
    parameters: ClusterParameters,
    bucket: BucketRef,
    nonce: u64,
    actor: u64,
    /// The number of dots that were assigned in each partition of the target.
    assigned: BTreeMap<PartitionId, u64>,
    /// The unfinished writes of pages. Each returns the size of its page.
    writes: FuturesUnordered<BoxFuture<'a, Result<usize, RequestError>>>,
    /// The total size of the pages in `writes`, in bytes.
    pending_bytes: usize,
}

impl<'a> BucketImport<'a> {
    /// Creates the bucket `target` if necessary. It receives the keys of the bucket called `source`.
    pub(super) async fn prepare(
        client: &'a Client,
        source: &str,
        target: Bucket,
        nonce: u64,
    ) -> Result<Self, TransferError> {
        let name = target.name.clone();
        let catalog =
            client.request_catalog(BulkRequest::Prepare { bucket: target, nonce }, client.timeout).await?;
        let bucket = BucketRef::from(catalog.bucket(&name).ok_or(TransferError::NoBucket(name))?);
        let identity = format!("{source}/{}/{}", bucket.name, bucket.incarnation);
        let actor = xxh3_64_with_seed(identity.as_bytes(), nonce);
        Ok(Self {
            client,
            parameters: catalog.parameters,
            bucket,
            nonce,
            actor,
            assigned: BTreeMap::new(),
            writes: FuturesUnordered::new(),
            pending_bytes: 0,
        })
    }

    /// Adds one page of keys to the import. The page may not be written until a later call, or until the import finishes.
    pub(super) async fn write(&mut self, keys: Vec<ExportedKey>) -> Result<(), RequestError> {
        if keys.is_empty() {
            return Ok(());
        }
        let bytes = keys.iter().map(ExportedKey::bytes).sum();
        let keys = keys.into_iter().map(|key| self.assign_dots(key)).collect::<Result<_, _>>()?;
        let page = ImportRequest { bucket: self.bucket.clone(), actor: self.actor, keys };
        let client = self.client;
        self.pending_bytes += bytes;
        self.writes.push(Box::pin(async move {
            match client.send_bulk(BulkRequest::Import(page), client.timeout).await? {
                Response::Bulk(BulkResponse::Imported) => Ok(bytes),
                other => Err(unexpected_response(other)),
            }
        }));
        while self.writes.len() >= CONCURRENT_PAGES_MAX || self.pending_bytes >= CONCURRENT_BYTES_MAX {
            self.finish_next_write().await?;
        }
        Ok(())
    }

    /// Waits until all pages are written.
    pub(super) async fn flush(&mut self) -> Result<(), RequestError> {
        while !self.writes.is_empty() {
            self.finish_next_write().await?;
        }
        Ok(())
    }

    async fn finish_next_write(&mut self) -> Result<(), RequestError> {
        self.pending_bytes -= self.writes.try_next().await?.unwrap_or_default();
        Ok(())
    }

    /// Ends the import. Fails if the bucket was deleted meanwhile.
    pub(super) async fn finish(mut self) -> Result<(), RequestError> {
        self.flush().await?;
        let request = BulkRequest::Finish { bucket: self.bucket, nonce: self.nonce };
        self.client.request_catalog(request, self.client.timeout).await.map(drop)
    }

    /// Reserves a dot for each sibling of a key. Returns the first sequence number and the key.
    fn assign_dots(&mut self, exported: ExportedKey) -> Result<(u64, ExportedKey), RequestError> {
        let (ExportedData::Siblings { count, .. } | ExportedData::RetainedDelete { count, .. }) =
            exported.data
        else {
            return Ok((0, exported));
        };
        let ClusterParameters { partitions, partitioner, key_space, .. } = &self.parameters;
        let key = key_space.parse(&exported.key).map_err(ErrorResponse::from)?;
        let assigned = self.assigned.entry(partitions.of(partitioner.position(&key))).or_default();
        let first = *assigned + 1;
        *assigned += u64::from(count);
        Ok((first, exported))
    }
}
