//! The number of keys and bytes that the store holds in each bucket.
//!
//! Each write updates counters in memory, which are saved from time to time and when the store closes. The counters are thus exact
//! unless the store has crashed, has lost records, or was last opened by a release without them. A *recount* then reads all records
//! once, while the old counters serve as an estimate.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::replica::StoreState;
use super::scan::{PAGE, read_state};
use super::{RegisterPresence, Store, metadata};
use crate::engine::{ColumnFamily, ReadError, WriteBatch};
use crate::format;
use crate::key::{BucketId, RegisterKey, StoreKey};
use crate::version::KeyState;

/// The name of the metadata record that holds the [`SavedSizes`].
const METADATA_NAME: &str = "own/sizes";

/// The amount of data in some keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataSize {
    /// The number of keys that have a value. An expired value counts until its bytes are freed.
    pub keys: u64,
    /// The length of those keys and of all their siblings, members and fields, in bytes, without metadata or compression.
    pub bytes: u64,
}

/// The result of [`Store::sizes`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSizes {
    /// The size of each bucket. A bucket that is missing has no keys.
    pub buckets: BTreeMap<BucketId, DataSize>,
    /// True if the sizes may be wrong until the [recount](Store::recount_sizes) has finished.
    pub is_estimate: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct SavedSizes {
    buckets: BTreeMap<BucketId, DataSize>,
    /// The generation of the store, if the store was closing and the sizes were exact.
    exact_after: Option<u64>,
}

/// The counters, which key states and registers share. A change must be recorded under the lock that its commit holds.
#[derive(Debug, Default)]
pub(super) struct SizeCounters(Mutex<CounterState>);

#[derive(Debug, Default)]
struct CounterState {
    buckets: BTreeMap<BucketId, DataSize>,
    is_changed: bool,
    recount: Option<Recount>,
    /// The number of losses that the store had found when the counters were loaded, or when the latest recount began.
    known_losses: u64,
}

#[derive(Debug)]
struct Recount {
    /// The next record to read. Key states come before registers.
    next: (ColumnFamily, Bytes),
    /// The sizes of the records before `next`.
    buckets: BTreeMap<BucketId, DataSize>,
}

impl DataSize {
    pub(super) fn of_state(key: &StoreKey, state: Option<&KeyState>) -> Self {
        let has_value =
            |state: &&KeyState| state.siblings().iter().any(|it| !it.is_tombstone() && !it.is_freed());
        state
            .filter(has_value)
            .map_or_else(Self::default, |state| Self::of_key(&key.key, state.value_bytes()))
    }

    pub(super) fn of_register(key: &RegisterKey, presence: RegisterPresence) -> Self {
        match presence {
            RegisterPresence::Absent => Self::default(),
            RegisterPresence::Present { value_bytes, .. } => Self::of_key(key.key(), value_bytes),
        }
    }

    const fn of_key(key: &[u8], value_bytes: usize) -> Self {
        Self { keys: 1, bytes: (key.len() + value_bytes) as u64 }
    }

    /// Replaces a part of this size. An estimate may lack that part.
    const fn replace(&mut self, before: Self, after: Self) {
        self.keys = (self.keys + after.keys).saturating_sub(before.keys);
        self.bytes = (self.bytes + after.bytes).saturating_sub(before.bytes);
    }
}

impl Recount {
    const fn new() -> Self {
        Self { next: (ColumnFamily::Keys, Bytes::new()), buckets: BTreeMap::new() }
    }
}

impl SizeCounters {
    /// Records that the size of the record at `place`, a column family and a raw key, changes from `before` to `after`.
    pub(super) fn record(
        &self,
        place: (ColumnFamily, &[u8]),
        bucket: BucketId,
        before: DataSize,
        after: DataSize,
    ) {
        if before == after {
            return;
        }
        let state = &mut *self.0.lock();
        state.is_changed = true;
        state.buckets.entry(bucket).or_default().replace(before, after);
        if let Some(Recount { next: (family, raw_key), buckets }) = &mut state.recount
            && place < (*family, &raw_key[..])
        {
            buckets.entry(bucket).or_default().replace(before, after);
        }
    }
}

impl Store {
    /// Returns the size of each bucket on this node, without its hints. Reads nothing from the disk.
    #[must_use]
    pub fn sizes(&self) -> StoredSizes {
        let inner = self.lock();
        let state = inner.sizes.0.lock();
        let is_estimate = state.recount.is_some() || state.known_losses != inner.losses_found();
        StoredSizes { buckets: state.buckets.clone(), is_estimate }
    }

    /// Takes one step of making the [sizes](Self::sizes) exact, which reads up to 512 records or about 256 KiB. Returns true if the
    /// caller should call again.
    ///
    /// # Errors
    /// See [`ReadError`]. The next call repeats the step.
    pub fn recount_sizes(&self) -> Result<bool, ReadError> {
        let inner = self.lock();
        let losses = inner.losses_found();
        let _no_votes_meanwhile = inner.vote_losses.lock_records();
        let state = &mut *inner.sizes.0.lock();
        if std::mem::replace(&mut state.known_losses, losses) != losses {
            state.recount = Some(Recount::new());
        }
        let Some(Recount { next: (family, from), buckets }) = &mut state.recount else { return Ok(false) };
        let page = self.engine.scan_page(*family, from, None, PAGE)?;
        for (bucket, size) in
            page.records.iter().filter_map(|(raw_key, record)| inner.size_of(*family, raw_key, record))
        {
            buckets.entry(bucket).or_default().replace(DataSize::default(), size);
        }
        match page.next {
            Some(next) => *from = next,
            None if *family == ColumnFamily::Keys => {
                (*family, *from) = (ColumnFamily::Registers, Bytes::new())
            }
            None => (state.buckets, state.recount, state.is_changed) = (std::mem::take(buckets), None, true),
        }
        Ok(state.recount.is_some())
    }

    /// Saves the [sizes](Self::sizes) if they have changed, as the estimate with which the store starts after a crash.
    pub fn save_sizes(&self) {
        let inner = self.lock();
        if inner.sizes.0.lock().is_changed {
            inner.save_sizes(None);
        }
    }

    /// Saves the sizes of a store that changes no further record.
    pub(super) fn close_sizes(&self) {
        let is_exact = !self.sizes().is_estimate;
        let inner = self.lock();
        inner.save_sizes(is_exact.then_some(inner.identity.generation));
    }
}

impl StoreState {
    /// Loads the sizes of a store whose `previous_generation` is 0 if the store is new.
    pub(super) fn load_sizes(&mut self, previous_generation: u64, is_intact: bool) -> Result<(), ReadError> {
        let SavedSizes { buckets, exact_after } = self.decoded_metadata(METADATA_NAME)?.unwrap_or_default();
        let is_exact = is_intact && (previous_generation == 0 || exact_after == Some(previous_generation));
        *self.sizes.0.lock() = CounterState {
            buckets,
            is_changed: false,
            recount: (!is_exact).then(Recount::new),
            known_losses: self.losses_found(),
        };
        Ok(())
    }

    /// True if the stored sizes are those of a clean shutdown of `generation`.
    pub(super) fn has_final_sizes_of(&mut self, generation: u64) -> Result<bool, ReadError> {
        let saved: SavedSizes = self.decoded_metadata(METADATA_NAME)?.unwrap_or_default();
        Ok(saved.exact_after == Some(generation))
    }

    fn save_sizes(&self, exact_after: Option<u64>) {
        if self.engine.admit().is_err() {
            return;
        }
        let buckets = {
            let state = &mut *self.sizes.0.lock();
            state.is_changed = false;
            state.buckets.retain(|bucket, _| !self.deleted_buckets.contains(bucket));
            state.buckets.clone()
        };
        let mut batch = WriteBatch::default().with_expendable_metadata();
        metadata::put_encoded(&mut batch, METADATA_NAME, &SavedSizes { buckets, exact_after });
        drop(self.engine.commit(batch));
    }

    fn losses_found(&self) -> u64 {
        self.counters.corrupt_records + self.vote_losses.additions()
    }

    /// Returns `None` for a corrupt record, and for the garbage collection watermark of a replica group.
    fn size_of(&self, family: ColumnFamily, raw_key: &Bytes, record: &Bytes) -> Option<(BucketId, DataSize)> {
        if family == ColumnFamily::Keys {
            let (key, state) = read_state(raw_key, record).ok()?;
            return Some((key.bucket, DataSize::of_state(&key, Some(&state))));
        }
        let presence = (self.register_presence)(format::checked_body(family, raw_key, record).ok()?);
        let key = RegisterKey::try_from(raw_key.clone()).ok()?;
        Some((key.bucket(), DataSize::of_register(&key, presence)))
    }
}
