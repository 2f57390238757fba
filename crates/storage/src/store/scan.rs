//! Paged scans over the store's records. Corrupt records are reported and skipped.

use super::nonblocking::require;
use super::replica::StoreState;
use super::scrub::entries_within;
use super::{StateBytes, Store};
use crate::engine::{ColumnFamily, Engine, EngineRead, ReadError, ReadKind, RecordPage, ScanLimit};
use crate::format::{self, RecordError};
use crate::key::{BucketId, StoreKey};
use crate::version::KeyState;
use bytes::Bytes;
use chinwag_merkle::{
    Digest, EntryHash, LEAF_KEYS_MAX, LeafIndex, MerkleLeaf, PrefixInterval, ReplicaGroup, TreeEntry,
    TreeKey, entry_hash,
};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3Default;

/// The size of a page, and of one step of background work. Requests wait while a page is read.
pub(super) const PAGE: ScanLimit = ScanLimit { records: 512, bytes: 256 << 10 };

/// One page of keys with their states. `S` is [`StateBytes`] if the states are not decoded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StatePage<S = Arc<KeyState>> {
    /// The keys and their states. A page ends at the requested limit or at about 256 KiB. It ends sooner, and
    /// may be empty, where many keys were removed a short time ago.
    pub states: Vec<(StoreKey, S)>,
    /// The last key that was examined, to pass as `after` for the next page; `None` on the last page.
    pub next: Option<StoreKey>,
}

impl StatePage {
    /// The total size of the page's keys and values, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.states.iter().map(|(key, state)| (key.key.len() + state.value_bytes()) as u64).sum()
    }
}

/// One replica's page of the keys that a bucket has in a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionPage {
    /// The keys and their states, in key order.
    pub states: Vec<(StoreKey, Arc<KeyState>)>,
    /// The key that ends the page, if its state is [oversized](KeyState::is_oversized). Such a key has an empty
    /// state in `states`.
    pub oversized: Option<StoreKey>,
    /// The last key that was examined; `None` on the last page.
    pub next: Option<StoreKey>,
    /// The result of [`Store::read`] for every other key in the page's range.
    pub absent: KeyState,
    /// A hash of the records that were read, and of `next`. Pages with equal hashes differ at most in `absent`.
    #[serde(with = "postcard::fixint::le")]
    pub hash: u128,
}

impl PartitionPage {
    /// The state of `key`, if the page has a record of it.
    #[must_use]
    pub fn state_of(&self, key: &StoreKey) -> Option<&KeyState> {
        let index = self.states.binary_search_by(|(stored, _)| stored.cmp(key)).ok()?;
        Some(&self.states[index].1)
    }
}

impl Store {
    /// Returns up to `limit` keys of one bucket in a replica group, starting after the key `after`, or at the
    /// first key.
    ///
    /// # Errors
    /// See [`ReadError`]. Unlike the other scans, this one fails if it finds a corrupt record.
    pub fn partition_page(
        &self,
        group: ReplicaGroup,
        bucket: BucketId,
        after: Option<&StoreKey>,
        limit: usize,
    ) -> Result<PartitionPage, ReadError> {
        let family = ColumnFamily::Keys;
        let mut inner = self.lock();
        let loss_count = inner.loss_count(group);
        let mut page = StatePageBuilder::<Arc<KeyState>>::new(limit);
        let mut hasher = Xxh3Default::new();
        let read_and_hash = |raw_key: &Bytes, record: &Bytes| {
            let state = read_state(raw_key, record)?;
            for part in [raw_key, format::body(record)] {
                hasher.update(&(part.len() as u64).to_le_bytes());
                hasher.update(part);
            }
            Ok(state)
        };
        if let Some(interval) = inner.forest.layout().interval_of(group)
            && after.is_none_or(|key| key.position <= interval.last())
        {
            let resumed = after.map(|key| format::successor(&format::state_key(key)));
            let from = format::position_bound(bucket, interval.first()).max(resumed.unwrap_or_default());
            page.fill(
                &mut inner,
                family,
                from,
                format::after_position(bucket, interval.last()).as_deref(),
                read_and_hash,
            )?;
        }
        if inner.loss_count(group) != loss_count {
            return Err(ReadError::Corrupt {
                family,
                reason: "a record of the partition was lost".to_owned(),
            });
        }
        let StatePage { mut states, next } = page.finish();
        next.iter().for_each(|key| hasher.update(&format::state_key(key)));
        let oversized = states.pop_if(|(_, state)| state.is_oversized()).map(|(key, _)| key);
        states.extend(oversized.clone().map(|key| (key, Arc::default())));
        Ok(PartitionPage {
            states,
            oversized,
            next,
            absent: KeyState::context_only(inner.clock(group).clone()),
            hash: hasher.digest128(),
        })
    }

    /// Returns up to `limit` keys in order of bucket, ring position and key, starting after the key `after`,
    /// or at the first key.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn scan(&self, after: Option<&StoreKey>, limit: usize) -> Result<StatePage, ReadError> {
        let from = after.map_or_else(Bytes::new, |key| format::successor(&format::state_key(key)));
        let mut page = StatePageBuilder::new(limit);
        page.fill(&mut self.lock(), ColumnFamily::Keys, from, None, read_state)?;
        Ok(page.finish())
    }

    /// Returns up to `limit` keys of a replica group at `positions`, which must be in ascending order. Keys
    /// are in order of position, bucket and key, starting after the key `after`, or at the first key. The
    /// result is paged because any number of keys may share a position.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn states_at(
        &self,
        group: ReplicaGroup,
        positions: &[u128],
        after: Option<&StoreKey>,
        limit: usize,
    ) -> Result<StatePage<StateBytes>, ReadError> {
        let mut inner = self.lock();
        let buckets: Vec<_> = inner.forest.buckets_of(group).collect();
        let mut ranges = Vec::new();
        for &position in positions {
            for &bucket in &buckets {
                let from = match after
                    .map(|after| ((position, bucket).cmp(&(after.position, after.bucket)), after))
                {
                    Some((Ordering::Less, _)) => continue,
                    Some((Ordering::Equal, after)) => format::successor(&format::state_key(after)),
                    Some((Ordering::Greater, _)) | None => format::position_bound(bucket, position),
                };
                ranges.push((from, format::after_position(bucket, position)));
            }
        }
        let family = ColumnFamily::Keys;
        let reads =
            ranges.iter().cloned().map(|(key, to)| EngineRead { family, key, scan: Some((to, PAGE)) });
        require(&*self.engine, ReadKind::Scan, reads)?;
        let mut page = StatePageBuilder::new(limit);
        for (from, to) in ranges {
            page.fill(&mut inner, family, from, to.as_deref(), StateBytes::read)?;
        }
        Ok(page.finish())
    }

    /// The number of keys that collide at one ring position, if they exceed the capacity of a Merkle leaf.
    /// The tree then has only their combined digest. Returns 0 if the tree can tell the keys apart.
    #[must_use]
    pub fn collision_count(&self, group: ReplicaGroup, position: u128) -> u64 {
        let leaf = self.lock().forest.with_tree(group, |tree| tree.leaf_index().leaf_at(position)).flatten();
        let is_oversized = |leaf: &MerkleLeaf| leaf.interval.is_point() && leaf.digest.count > LEAF_KEYS_MAX;
        leaf.filter(is_oversized).map_or(0, |leaf| leaf.digest.count)
    }

    /// The Merkle entry hash of `key` with `state`.
    #[must_use]
    pub fn entry_hash(&self, key: &StoreKey, state: &KeyState) -> EntryHash {
        StateBytes::new(state).entry_hash(self.lock().forest.tree_key(), key)
    }

    /// Returns the stored states of the next of `keys`: up to `limit` states or about 256 KiB, but at least
    /// one if any is left.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub(super) fn states_of_keys(
        &self,
        keys: &mut impl Iterator<Item = StoreKey>,
        limit: usize,
    ) -> Result<StatePage<StateBytes>, ReadError> {
        let mut page = StatePageBuilder::new(limit);
        while !page.is_at_limit()
            && let Some(key) = keys.next()
        {
            if let Some(state) = self.get(&key)? {
                page.push(key, StateBytes::new(&state));
            }
        }
        Ok(page.finish())
    }

    /// Returns up to `limit` keys of a replica group in order of bucket, ring position and key, starting
    /// after the key `after`, or at the first key.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn states_of(
        &self,
        group: ReplicaGroup,
        after: Option<&StoreKey>,
        limit: usize,
    ) -> Result<StatePage, ReadError> {
        self.lock().page_of_group(group, after, limit, read_state)
    }

    /// Returns the replica groups whose Merkle trees do not match their records, which indicates a bug or
    /// corruption. Groups whose dirty leaves are not yet [rebuilt](Self::rebuild_dirty_leaves) are skipped.
    /// Reads every record, one group at a time; intended for tests and experiments.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn mismatched_groups(&self) -> Result<Vec<ReplicaGroup>, ReadError> {
        let mut mismatched = Vec::new();
        let groups = self.lock().forest.layout().groups();
        for group in groups {
            // The lock is held for the whole group, so that no write separates the tree from its records.
            let inner = self.lock();
            let StoreState { engine, forest, .. } = &*inner;
            if !forest.is_clean(group) {
                continue;
            }
            let Some(leaf_index) = forest.with_tree(group, |tree| tree.leaf_index().clone()) else {
                continue;
            };
            let tree_key = forest.tree_key();
            let buckets = forest.buckets_of(group);
            let records = entries(&**engine, tree_key, buckets, leaf_index.interval())?;
            if !digests_match(&leaf_index, &records) {
                mismatched.push(group);
            }
        }
        Ok(mismatched)
    }
}

impl StoreState {
    /// Implements [`Store::states_of`], and decodes each record of the page with `read`.
    pub(super) fn page_of_group<S: PagedState>(
        &mut self,
        group: ReplicaGroup,
        after: Option<&StoreKey>,
        limit: usize,
        mut read: impl FnMut(&Bytes, &Bytes) -> Result<(StoreKey, S::Read), RecordError>,
    ) -> Result<StatePage<S>, ReadError> {
        let mut page = StatePageBuilder::new(limit);
        let Some(interval) = self.forest.layout().interval_of(group) else { return Ok(page.finish()) };
        let buckets: Vec<_> = self.forest.buckets_of(group).collect();
        for bucket in buckets.into_iter().filter(|&bucket| after.is_none_or(|after| bucket >= after.bucket)) {
            let from = match after.filter(|after| after.bucket == bucket) {
                Some(after) => format::successor(&format::state_key(after)),
                None => format::position_bound(bucket, interval.first()),
            };
            page.fill(
                self,
                ColumnFamily::Keys,
                from,
                format::after_position(bucket, interval.last()).as_deref(),
                &mut read,
            )?;
        }
        Ok(page.finish())
    }
}

/// True if the digest of every leaf, and the root digest, matches `records`, which must be in order of
/// position.
fn digests_match(leaf_index: &LeafIndex, records: &[TreeEntry]) -> bool {
    let digest_of = |entries: &[TreeEntry]| entries.iter().map(|entry| entry.entry_hash).collect::<Digest>();
    leaf_index.total() == digest_of(records)
        && leaf_index.leaves().all(|leaf| leaf.digest == digest_of(entries_within(records, leaf.interval)))
}

/// A form in which a page holds states.
pub(super) trait PagedState: From<Self::Read> {
    /// The result of reading one record.
    type Read;

    /// The approximate size in memory, in bytes.
    fn bytes(&self) -> usize;
}

impl PagedState for Arc<KeyState> {
    type Read = KeyState;

    fn bytes(&self) -> usize {
        self.weight()
    }
}

impl PagedState for StateBytes {
    type Read = Self;

    fn bytes(&self) -> usize {
        self.as_bytes().len()
    }
}

/// Builds a `StatePage`.
pub(super) struct StatePageBuilder<S> {
    states: Vec<(StoreKey, S)>,
    limit: usize,
    bytes: usize,
    /// The key after which the next page begins, once this page has ended.
    next: Option<StoreKey>,
}

impl<S: PagedState> StatePageBuilder<S> {
    pub(super) fn new(limit: usize) -> Self {
        Self { states: Vec::new(), limit: limit.max(1), bytes: 0, next: None }
    }

    /// Decodes the records from `from` (inclusive) to `to` (exclusive) with `read`, and adds them until the
    /// page is full. Corrupt records are reported and skipped.
    pub(super) fn fill(
        &mut self,
        inner: &mut StoreState,
        family: ColumnFamily,
        mut from: Bytes,
        to: Option<&[u8]>,
        mut read: impl FnMut(&Bytes, &Bytes) -> Result<(StoreKey, S::Read), RecordError>,
    ) -> Result<(), ReadError> {
        while self.next.is_none() {
            let limit = ScanLimit {
                records: self.limit - self.states.len(),
                bytes: PAGE.bytes.saturating_sub(self.bytes),
            };
            let page = inner.engine.scan_page(family, &from, to, limit)?;
            let mut records = page.records.iter();
            while !self.is_at_limit()
                && let Some((raw_key, record)) = records.next()
            {
                match read(raw_key, record) {
                    Ok((key, state)) => self.push(key, state.into()),
                    Err(error) => inner.report_corrupt(family, raw_key, &error),
                }
            }
            let Some(unread) = records.next().map(|(raw_key, _)| raw_key).or(page.next.as_ref()) else {
                break;
            };
            self.next = match page.last_examined(limit) {
                _ if self.is_at_limit() => self.states.last().map(|(key, _)| key.clone()),
                raw_key => raw_key.and_then(|raw_key| format::parse_store_key(family, raw_key)),
            };
            from = unread.clone();
        }
        Ok(())
    }

    fn is_at_limit(&self) -> bool {
        self.states.len() >= self.limit || self.bytes >= PAGE.bytes
    }

    fn push(&mut self, key: StoreKey, state: S) {
        self.bytes += key.key.len() + state.bytes();
        self.states.push((key, state));
    }

    pub(super) fn finish(self) -> StatePage<S> {
        StatePage { states: self.states, next: self.next }
    }
}

/// The Merkle entries of all intact records in `interval`. A corrupt record has no entry, so other replicas
/// see a difference and repair it.
fn entries(
    engine: &dyn Engine,
    tree_key: &TreeKey,
    buckets: impl IntoIterator<Item = BucketId>,
    interval: PrefixInterval,
) -> Result<Vec<TreeEntry>, ReadError> {
    let mut entries = Vec::new();
    for bucket in buckets {
        let from = format::position_bound(bucket, interval.first());
        let mut records =
            RecordCursor::new(ColumnFamily::Keys, from, format::after_position(bucket, interval.last()));
        while let Some((key, record)) = records.next(engine)? {
            if let Ok((StoreKey { position, .. }, _)) = read_state(&key, &record) {
                entries.push(TreeEntry { position, entry_hash: entry_hash_of(tree_key, &key, &record) });
            }
        }
    }
    entries.sort_unstable();
    Ok(entries)
}

/// The Merkle entry hash of a key's record.
pub(super) fn entry_hash_of(tree_key: &TreeKey, key: &[u8], record: &[u8]) -> EntryHash {
    entry_hash(tree_key, key, format::body(record))
}

/// Decodes the key and the state of a record in `ColumnFamily::Keys`.
pub(super) fn read_state(key: &Bytes, record: &Bytes) -> Result<(StoreKey, KeyState), RecordError> {
    let state = format::decode_record(ColumnFamily::Keys, key, record)?;
    let key = format::parse_state_key(key).ok_or(RecordError::Truncated)?;
    Ok((key, state))
}

/// A cursor over the records of a column family, which reads them one page at a time. The time of one call is not
/// bounded, so background work reads single pages instead.
pub(super) struct RecordCursor {
    family: ColumnFamily,
    page: std::vec::IntoIter<(Bytes, Bytes)>,
    /// The first key of the next page; `None` after the last page.
    from: Option<Bytes>,
    to: Option<Bytes>,
}

impl RecordCursor {
    pub(super) fn new(family: ColumnFamily, from: Bytes, to: Option<Bytes>) -> Self {
        Self { family, page: RecordPage::new().into_iter(), from: Some(from), to }
    }

    pub(super) fn next(&mut self, engine: &dyn Engine) -> Result<Option<(Bytes, Bytes)>, ReadError> {
        while self.page.len() == 0
            && let Some(from) = self.from.take()
        {
            let page = engine.scan_page(self.family, &from, self.to.as_deref(), PAGE)?;
            self.from = page.next;
            self.page = page.records.into_iter();
        }
        Ok(self.page.next())
    }
}
