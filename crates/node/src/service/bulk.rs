//! The export and import of buckets, from which clients build backups, restores and copies.
//!
//! An export is a strict quorum read of a range of keys. A replica sends its keys only if they differ from
//! those of the coordinator. An import replicates a page of keys whose versions already have their dots.
//! The node keeps no state between requests, and holds one page at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::{ClusterParameters, PartitionId};
use chinwag_merkle::ReplicaGroup;
use chinwag_protocol::bulk::{
    BULK_KEYS_MAX, BucketCatalog, BucketRef, BulkRequest, BulkResponse, EmptyPartitions, ExportPage,
    ExportRequest, ExportedData, ExportedKey, ImportRequest,
};
use chinwag_protocol::listing::Coverage;
use chinwag_protocol::wire::{Consistency, ErrorResponse};
use chinwag_storage::{
    Actor, Dot, HlcTimestamp, IndexPage, KeyState, PartitionPage, ReadError, RegisterKey, StoreKey,
    StoredSibling,
};
use futures_util::future::try_join_all;
use rand::RngExt;

use super::NodeService;
use super::coverage::placements;
use crate::background::KEYS_PER_PAGE;
use crate::buckets::{Bucket, BucketKind, bucket_id};
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{ScanRequest, ScanResponse};
use crate::coordinator::TRANSFER_TIMEOUT_MS;
use crate::coordinator::import::ImportedPage;

/// An exported page ends once it has this many bytes.
const PAGE_BYTES: usize = 4 << 20;
/// The dot of the first sibling of an exported key. The source's dots would only take space.
pub(super) const FIRST_EXPORTED_DOT: Dot = Dot::new(Actor(0), 1);

impl NodeService {
    pub(super) async fn handle_bulk(&self, request: BulkRequest) -> Result<BulkResponse, ErrorResponse> {
        match request {
            BulkRequest::Catalog => self.catalog().await.map(BulkResponse::Catalog),
            BulkRequest::Export(request) => self.export(request).await.map(BulkResponse::Exported),
            BulkRequest::FindEmpty { bucket, consistency } => {
                self.find_empty(bucket, consistency).await.map(BulkResponse::Empty)
            }
            BulkRequest::Prepare { bucket, nonce } => {
                self.prepare_bucket_for_import(&bucket, nonce).await?;
                self.catalog().await.map(BulkResponse::Catalog)
            }
            BulkRequest::CheckBuckets(buckets) => {
                self.check_buckets_for_import(buckets).await?;
                self.catalog().await.map(BulkResponse::Catalog)
            }
            BulkRequest::Import(request) => self.import(request).await.map(|()| BulkResponse::Imported),
            BulkRequest::Decode { bucket, keys } => self.decode_keys(&bucket, keys).await,
            BulkRequest::Finish { bucket, nonce } => {
                self.finish_import(&bucket, nonce).await?;
                self.catalog().await.map(BulkResponse::Catalog)
            }
        }
    }

    async fn catalog(&self) -> Result<BucketCatalog, ErrorResponse> {
        let (view, _) = self.topology.collect_all_reports().await;
        Ok(BucketCatalog {
            buckets: view.buckets()?.to_vec(),
            cluster: view.configuration.id().cluster_id().unwrap_or_default(),
            time_ms: self.context.cluster_time.now_ms(),
            nonce: self.context.with_rng(|rng| rng.random()),
            parameters: ClusterParameters {
                initial_n: view.configuration.default_replication_factor(),
                ..self.config.parameters.clone()
            },
        })
    }

    async fn find_empty(
        &self,
        bucket: BucketRef,
        consistency: Consistency,
    ) -> Result<EmptyPartitions, ErrorResponse> {
        let mut empty = EmptyPartitions::default();
        let view = self.peers.view();
        check_bucket(&view, &bucket)?;
        let coverage = Coverage { bucket: Some(bucket.name), consistency, timeout_ms: TRANSFER_TIMEOUT_MS };
        let result = self.query_all_replicas(&coverage, None, ScanRequest::Occupied).await?;
        let mut needed = BTreeSet::from_iter(result.without_quorum(None).map(|(group, _)| group.partition));
        for (response, incomplete) in result.responses.values().flatten() {
            let ScanResponse::Occupied(occupied) = response else { return Ok(empty) };
            needed.extend(occupied.iter().chain(incomplete));
        }
        for ((group, placement), counted) in
            placements(&result.view, &result.bucket).zip(result.counted_replicas())
        {
            if !needed.contains(&group.partition) {
                empty.all.insert(group.partition);
                let is_degraded =
                    counted.len() < placement.read_replicas().len() && !result.bucket.kind.has_registers();
                empty.degraded.extend(is_degraded.then_some(group.partition));
            }
        }
        Ok(empty)
    }

    /// Returns the partitions in which this node may have a record of `bucket`.
    pub(super) async fn occupied_partitions(
        &self,
        view: &ClusterView,
        bucket: &Bucket,
    ) -> Result<Vec<u16>, ReadError> {
        let id = bucket_id(bucket);
        let mut occupied = Vec::new();
        if bucket.kind.has_registers() {
            for (group, _) in
                placements(view, bucket).filter(|(_, placement)| placement.contains(self.peers.me))
            {
                let page = self
                    .context
                    .background
                    .run(|| self.registers.stored_keys(group, id, &Bytes::new()))
                    .await?;
                occupied.extend((!page.keys.is_empty() || page.next.is_some()).then_some(group.partition));
            }
        } else {
            while let Some(next) = self
                .context
                .background
                .run(|| self.store.next_occupied_partition(id, occupied.last().copied()))
                .await?
            {
                occupied.push(next);
            }
        }
        Ok(occupied)
    }

    async fn export(&self, request: ExportRequest) -> Result<ExportPage, ErrorResponse> {
        let ExportRequest { bucket, partition, after, consistency } = request;
        check_bucket(&self.peers.view(), &bucket)?;
        if !self.config.parameters.partitions.contains(PartitionId(partition)) {
            return Err(ErrorResponse::invalid(format!("partition {partition} does not exist")));
        }
        let coverage = Coverage { bucket: Some(bucket.name), consistency, timeout_ms: TRANSFER_TIMEOUT_MS };
        // Level `one` is the last resort after a disaster, and saves the data of any replica that responds.
        let is_strict = consistency != Consistency::One;
        let scan = ScanRequest::Partition { partition, after, is_strict, known_hash: None };
        let result = self.query_all_replicas(&coverage, Some(partition), scan).await?;
        let shortfall = result.shortfall(Some(partition));
        if let Some(reason) = &shortfall
            && (is_strict
                || result.bucket.kind.has_registers()
                || result.responses.values().all(Result::is_err))
        {
            return Err(ErrorResponse::unavailable(reason.clone()));
        }
        let mut states = Vec::new();
        let mut registers = Vec::new();
        let mut absent = Vec::new();
        for (response, incomplete) in result.responses.values().flatten() {
            match response {
                _ if incomplete.contains(&partition) && shortfall.is_none() => {}
                ScanResponse::States(page) => states.push(&**page),
                ScanResponse::SameStates { absent: on_replica } => absent.push(on_replica),
                ScanResponse::Index(page) => registers.push(page),
                ScanResponse::ChangeLog(_)
                | ScanResponse::Changes(_)
                | ScanResponse::Versions(_)
                | ScanResponse::Occupied(_) => {}
            }
        }
        let group = self.group_of(&result.bucket, partition);
        if result.bucket.kind.has_registers() {
            return self.export_registers(group, &result.bucket, &registers).await;
        }
        let is_degraded = states.len() + absent.len()
            < self.peers.view().placement(group).read_replicas().len()
            || !is_strict && !self.topology.is_confirmed();
        let mut pages = Vec::from_iter(states.into_iter().map(|page| (page, &page.absent)));
        for absent in absent {
            let own_page = result.own_page(self.peers.me).ok_or_else(|| {
                ErrorResponse::internal("a replica referred to a page that the coordinator has not read")
            })?;
            pages.push((own_page, absent));
        }
        // A wall clock that is ahead must not remove keys from a backup.
        let now_ms = self.context.cluster_time.reliable_ms().unwrap_or(0);
        let mut page = self
            .context
            .background
            .run(|| merge_pages(&pages, &result.bucket, now_ms, self.replica.max_timestamp()))
            .await;
        page.keys.iter_mut().for_each(|exported| exported.key = self.client_key(&exported.key));
        Ok(ExportPage { is_degraded, shortfall: shortfall.or(page.shortfall), ..page })
    }

    /// Reads the registers of which any acceptor in `pages` has a record.
    async fn export_registers(
        &self,
        group: ReplicaGroup,
        bucket: &Bucket,
        pages: &[&IndexPage],
    ) -> Result<ExportPage, ErrorResponse> {
        let all_keys = pages.iter().flat_map(|page| &page.keys).map(|indexed| &indexed.key);
        let (keys, next) = common_range(all_keys, pages.iter().filter_map(|page| page.next.as_ref()));
        let reads =
            keys.iter().map(|key| self.registers.export(RegisterKey::of(group, bucket_id(bucket), key)));
        let values = try_join_all(reads).await?;
        let exported = keys.into_iter().zip(values).filter_map(|(key, value)| {
            Some(ExportedKey { key: self.client_key(key), data: ExportedData::Register(value?) })
        });
        Ok(ExportPage { keys: exported.collect(), next: next.cloned(), ..ExportPage::default() })
    }

    /// Reads this replica's part of an exported page.
    pub(super) async fn scan_partition(
        &self,
        bucket: &Bucket,
        partition: u16,
        after: Option<Bytes>,
        known_hash: Option<u128>,
    ) -> Result<ScanResponse, ReadError> {
        let group = self.group_of(bucket, partition);
        if bucket.kind.has_registers() {
            let after = after.unwrap_or_default();
            let read = || self.registers.stored_keys(group, bucket_id(bucket), &after);
            return self.context.prefetcher.run(read).await.map(ScanResponse::Index);
        }
        let id = bucket_id(bucket);
        let after =
            after.map(|key| StoreKey::new(id, self.config.parameters.partitioner.position(&key).0, key));
        let read = || {
            let page = self.store.partition_page(group, id, after.as_ref(), KEYS_PER_PAGE)?;
            if known_hash == Some(page.hash) {
                return Ok(ScanResponse::SameStates { absent: page.absent });
            }
            Ok(ScanResponse::States(Box::new(page)))
        };
        self.context.background.run(read).await
    }

    fn group_of(&self, bucket: &Bucket, partition: u16) -> ReplicaGroup {
        ReplicaGroup { partition, class: bucket.class(self.peers.view().configuration.parameters()) }
    }

    async fn import(
        &self,
        ImportRequest { bucket, actor, keys }: ImportRequest,
    ) -> Result<(), ErrorResponse> {
        let view = &self.peers.view();
        check_bucket(view, &bucket)?;
        check_page_size(keys.len())?;
        let mut registers = Vec::new();
        let mut pages = BTreeMap::<ReplicaGroup, ImportedPage>::new();
        for (seq, ExportedKey { key, data }) in keys {
            let location = view.locate(Some(&bucket.name), &key)?;
            match data {
                ExportedData::Register(value) if location.bucket.kind.has_registers() => {
                    registers.push(async move { self.registers.import(&location, value).await });
                }
                data => {
                    let state = imported_state(data, location.bucket.kind, Dot::new(Actor(actor), seq))?;
                    pages.entry(location.group).or_default().push((location, Arc::new(state)));
                }
            }
        }
        try_join_all(registers).await?;
        try_join_all(pages.into_values().map(|page| self.coordinator.clone().import(page))).await.map(drop)
    }
}

pub(super) fn check_page_size(keys: usize) -> Result<(), ErrorResponse> {
    if keys > BULK_KEYS_MAX {
        return Err(ErrorResponse::invalid(format!(
            "the import has too many keys: {keys} exceeds the limit of {BULK_KEYS_MAX}"
        )));
    }
    Ok(())
}

/// Decodes an exported key of a bucket of `kind`, and numbers its versions from `first_dot` on.
pub(super) fn imported_state(
    data: ExportedData,
    kind: BucketKind,
    first_dot: Dot,
) -> Result<KeyState, ErrorResponse> {
    let state = match data {
        ExportedData::Siblings { count, state } | ExportedData::RetainedDelete { count, state }
            if !kind.has_registers() =>
        {
            let state = postcard::from_bytes::<KeyState>(&state).ok();
            state.filter(|state| u32::try_from(state.siblings().len()) == Ok(count))
        }
        ExportedData::Register(_) | ExportedData::Siblings { .. } | ExportedData::RetainedDelete { .. } => {
            None
        }
    };
    state.and_then(|state| state.renumbered(first_dot)).ok_or_else(|| {
        ErrorResponse::invalid(format!("the imported data is not valid for a bucket of kind {kind}"))
            .with_hint(
                "check that this cluster does not run an older version of chinwag than the source cluster",
            )
    })
}

/// Fails if the bucket was deleted, even if another bucket has its name now.
pub(super) fn check_bucket(view: &ClusterView, bucket: &BucketRef) -> Result<(), ErrorResponse> {
    if view.buckets()?.bucket(Some(&bucket.name))?.lifecycle.incarnation == bucket.incarnation {
        return Ok(());
    }
    Err(ErrorResponse::invalid(format!("bucket {:?} was deleted during the operation", bucket.name)))
}

/// Returns the distinct keys in the range that the pages of all replicas cover, and the last key of that range
/// if more keys follow. `page_ends` has the last key of each page that is not its replica's last.
fn common_range<K: Ord + Copy>(
    keys: impl Iterator<Item = K>,
    page_ends: impl Iterator<Item = K>,
) -> (Vec<K>, Option<K>) {
    let end = page_ends.min();
    let distinct: BTreeSet<K> = keys.filter(|&key| end.is_none_or(|end| key <= end)).collect();
    let keys: Vec<K> = distinct.iter().copied().take(BULK_KEYS_MAX).collect();
    let next = if keys.len() < distinct.len() { keys.last().copied() } else { end };
    (keys, next)
}

/// Merges the replicas' states of each key as a get does, and omits the keys that have neither a value nor a
/// retained delete at `now_ms`. An oversized key ends the page, and is named in its shortfall.
///
/// `replicas` has each replica's page, and its state of the keys that the page lacks. Replicas may share a
/// page.
fn merge_pages(
    replicas: &[(&PartitionPage, &KeyState)],
    bucket: &Bucket,
    now_ms: u64,
    max_timestamp: Option<HlcTimestamp>,
) -> ExportPage {
    let mut pages = Vec::from_iter(replicas.iter().map(|&(page, _)| page));
    pages.sort_by_key(|page| page.hash);
    pages.dedup_by_key(|page| page.hash);
    let all_keys = pages.iter().flat_map(|page| &page.states).map(|(key, _)| key);
    let (keys, next) = common_range(all_keys, pages.iter().filter_map(|page| page.next.as_ref()));
    let mut merged = ExportPage { next: next.map(|key| key.key.clone()), ..ExportPage::default() };
    let mut bytes = 0;
    for key in keys {
        let mut state = KeyState::default();
        for stored in pages.iter().filter_map(|page| page.state_of(key)) {
            state.merge_response(stored, max_timestamp);
        }
        for (_, absent) in replicas.iter().filter(|(page, _)| pages.len() > 1 && page.state_of(key).is_none())
        {
            state.merge(absent);
        }
        if state.is_oversized() || pages.iter().any(|page| page.oversized.as_ref() == Some(key)) {
            merged.shortfall = Some(format!(
                "the key \"{}\" is too large to export; delete the key, or merge its siblings",
                key.key.escape_ascii()
            ));
            merged.next = Some(key.key.clone());
            break;
        }
        let Some(data) = exported_data(&state, bucket, now_ms) else {
            merged.has_tombstones = true;
            continue;
        };
        let exported = ExportedKey { key: key.key.clone(), data };
        bytes += exported.bytes();
        merged.keys.push(exported);
        if bytes >= PAGE_BYTES {
            merged.next = Some(key.key.clone());
            break;
        }
    }
    merged
}

fn exported_data(state: &KeyState, bucket: &Bucket, now_ms: u64) -> Option<ExportedData> {
    let state = state.for_backup(now_ms);
    let has_value =
        !state.siblings().is_empty() && state.dead_since_ms().is_none_or(|end_ms| now_ms < end_ms);
    let is_retained = |sibling: &StoredSibling| {
        let age = Duration::from_millis(now_ms.saturating_sub(sibling.written.millis()));
        sibling.is_tombstone() && age < bucket.delete_retention
    };
    if !has_value && !state.siblings().iter().any(is_retained) {
        return None;
    }
    let state = state.renumbered(FIRST_EXPORTED_DOT).expect("sequence numbers from 1 do not overflow");
    let count = state.siblings().len().try_into().expect("a state fits into a message");
    let state = postcard::to_vec(&state).expect("a key state always serializes").into();
    Some(if has_value {
        ExportedData::Siblings { count, state }
    } else {
        ExportedData::RetainedDelete { count, state }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_range_ends_with_the_shortest_page_or_at_the_limit() {
        assert_eq!(common_range([1, 3, 1, 2, 4].into_iter(), [3, 4].into_iter()), (vec![1, 2, 3], Some(3)));
        assert_eq!(common_range(1..=BULK_KEYS_MAX, [].into_iter()).1, None);
        assert_eq!(common_range(1..=BULK_KEYS_MAX + 1, [].into_iter()).1, Some(BULK_KEYS_MAX));
    }
}
