//! The key cache: recently used key states in memory. The cache is write-through, so it always agrees with
//! the engine.

use crate::key::StoreKey;
use crate::memory::fits;
use crate::version::KeyState;
use chinwag_merkle::EntryHash;
use quick_cache::unsync::Cache;
use quick_cache::{Lifecycle, OptionsBuilder, Weighter};
use siphasher::sip128::{Hasher128, SipHasher13};
use std::fmt;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The overhead of one cache entry in bytes: 64 in the array of entries, 8 for its share of the ghost entries,
/// and up to 16 in the hash table.
const ENTRY_BYTES: u64 = 88;
/// Buffers are rounded up to a multiple of at least this size. The slack lets a causal context grow in place.
const CAPACITY_STEP_MIN: usize = 32;
/// The cache keeps one ghost entry, the key of an evicted state, for every eight states. A key that returns
/// while it has a ghost entry is kept longer.
const GHOSTS_PER_STATE: f64 = 0.125;
/// One of this many parts of the cache is for states that were used only once. `quick_cache` permanently
/// rounds the other parts down at each resize, so all capacities are multiples of this number.
const PARTS: u8 = 32;
/// A state whose values average at least this many bytes is cached decoded, which takes hardly more memory.
const SHARED_BYTES_MIN: usize = 4 << 10;
/// A state with at least this many siblings is cached decoded, because decoding it would dominate each
/// request.
const DECODED_SIBLINGS_MIN: usize = 32;
/// The allocations of a decoded sibling that [`KeyState::weight`] omits: a typed element and its buffers.
const DECODED_SIBLING_BYTES: usize = 192;
/// Under memory pressure, the cache keeps at least its configured size divided by this number.
const MIN_CAPACITY_DIVISOR: u64 = 8;
/// States below this size share allocator pages with so many others that evicting them returns no
/// memory to the operating system until nearly all are gone.
const RETURNED_BYTES_MIN: u64 = 4 << 10;

/// A cache of recently read or written key states, bounded in bytes. Entries are indexed by a keyed hash of
/// their key, so that clients cannot choose keys that collide.
pub(super) struct KeyCache {
    states: StateCache,
    large_states: LargeStates,
    /// The configured capacity, which applies without memory pressure.
    bytes_max: u64,
    hasher: SipHasher13,
    /// Whether [`reserve_when_half_full`](Self::reserve_when_half_full) has sized the tables of `states`.
    is_reserved: bool,
}

/// The hash of a key. The alignment of a `u128` would add 16 bytes to each entry.
type KeyHash = (u64, u64);

type StateCache =
    Cache<KeyHash, CacheEntry, EntryWeighter, BuildHasherDefault<PassThroughHasher>, LargeStates>;

fn new_state_cache(bytes: u64, large_states: LargeStates) -> StateCache {
    let options = OptionsBuilder::new()
        .weight_capacity(round_to_parts(bytes))
        .hot_allocation(1.0 - 1.0 / f64::from(PARTS))
        .ghost_allocation(GHOSTS_PER_STATE)
        .build();
    let options = options.expect("the cache options are valid");
    Cache::with_options(options, EntryWeighter, BuildHasherDefault::new(), large_states)
}

fn round_to_parts(bytes: u64) -> u64 {
    bytes - bytes % u64::from(PARTS)
}

/// Rounds `bytes` up as mimalloc and jemalloc do, to one of four sizes between two powers of two, so that the
/// cache counts the memory that a buffer really takes.
fn allocation_size(bytes: usize) -> usize {
    bytes.next_multiple_of(CAPACITY_STEP_MIN.max(bytes.next_power_of_two() / 8))
}

/// A cached state and the Merkle entry hash of its record, which is expensive to recompute.
pub(super) struct CacheEntry {
    stored: CachedState,
    pub(super) entry_hash: EntryHash,
}

enum CachedState {
    /// The body of the state's record, which is several times smaller than the decoded state. Padding for a
    /// longer body may follow.
    Encoded(Box<[u8]>),
    /// A decoded state, which is shared with readers and writers instead of copied.
    Decoded(Arc<KeyState>),
}

impl CacheEntry {
    pub(super) fn state(&self) -> Arc<KeyState> {
        match &self.stored {
            CachedState::Encoded(body) => Arc::new(
                postcard::from_bytes(body).expect("the cache contains only validly encoded key states"),
            ),
            CachedState::Decoded(state) => Arc::clone(state),
        }
    }

    /// Returns the entry's memory use in bytes, which does not change while the entry is cached.
    fn weight(&self) -> u64 {
        let bytes = match &self.stored {
            CachedState::Encoded(body) => body.len(),
            CachedState::Decoded(state) => state.weight() + DECODED_SIBLING_BYTES * state.siblings().len(),
        };
        ENTRY_BYTES + bytes as u64
    }
}

impl KeyCache {
    pub(super) fn new(bytes: u64, seed: u64) -> Self {
        let large_states = LargeStates::default();
        Self {
            states: new_state_cache(bytes, large_states.clone()),
            large_states,
            bytes_max: bytes,
            hasher: SipHasher13::new_with_keys(seed, 0),
            is_reserved: false,
        }
    }

    /// Lowers the capacity to `bytes` below the current size, but by no more than the large states take beyond their
    /// minimum. Returns false if the cache did not shrink.
    pub(super) fn shrink_by(&mut self, bytes: u64) -> bool {
        let returnable = self.large_states.bytes().saturating_sub(self.bytes_max / MIN_CAPACITY_DIVISOR);
        if returnable > 0 {
            self.resize(self.states.weight().saturating_sub(bytes.min(returnable)));
        }
        returnable > 0
    }

    /// Raises the capacity by `bytes`, up to the configured size.
    pub(super) fn grow_by(&mut self, bytes: u64) {
        self.resize(self.states.capacity().saturating_add(bytes).min(self.bytes_max));
    }

    /// Evicts `bytes` of the coldest states. If that empties the cache, its hash table is freed too.
    pub(super) fn evict(&mut self, bytes: u64) {
        let capacity = self.states.capacity();
        if self.states.weight() > bytes {
            self.resize(self.states.weight() - bytes);
            self.resize(capacity);
        } else {
            self.large_states = LargeStates::default();
            self.states = new_state_cache(capacity, self.large_states.clone());
            self.is_reserved = false;
        }
    }

    fn resize(&mut self, bytes: u64) {
        self.states.set_capacity(round_to_parts(bytes));
    }

    /// The approximate memory use of the cached states, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.states.weight()
    }

    /// Caches `state`, whose encoding is `body`.
    pub(super) fn insert(
        &mut self,
        key: &StoreKey,
        state: &Arc<KeyState>,
        body: &[u8],
        entry_hash: EntryHash,
    ) {
        self.reserve_when_half_full();
        let hash = self.hash(key);
        let siblings = state.siblings().len();
        if siblings >= DECODED_SIBLINGS_MIN || body.len() >= SHARED_BYTES_MIN * siblings.max(1) {
            return self
                .insert_entry(hash, CacheEntry { stored: CachedState::Decoded(state.clone()), entry_hash });
        }
        if let Some(mut entry) = self.states.get_mut(&hash)
            && let CachedState::Encoded(before) = &mut entry.stored
            && fits(body, before.len())
        {
            before[..body.len()].copy_from_slice(body);
            entry.entry_hash = entry_hash;
            return;
        }
        let capacity = allocation_size(body.len());
        let mut buffer = Vec::with_capacity(capacity);
        buffer.extend_from_slice(body);
        buffer.resize(capacity, 0);
        self.insert_entry(hash, CacheEntry { stored: CachedState::Encoded(buffer.into()), entry_hash });
    }

    fn insert_entry(&mut self, hash: KeyHash, entry: CacheEntry) {
        self.large_states.add(&entry);
        self.states.insert(hash, entry);
    }

    /// Sizes the tables for a full cache, with a margin. A table exists twice while it grows, and a full cache
    /// would have no room for the copy.
    fn reserve_when_half_full(&mut self) {
        if !self.is_reserved && self.states.weight() > self.bytes_max / 2 {
            self.states.reserve(self.states.len() * 5 / 4);
            self.is_reserved = true;
        }
    }

    pub(super) fn remove(&mut self, key: &StoreKey) {
        if let Some((_, entry)) = self.states.remove(&self.hash(key)) {
            self.large_states.subtract(&entry);
        }
    }

    pub(super) fn get(&self, key: &StoreKey) -> Option<&CacheEntry> {
        self.states.get(&self.hash(key))
    }

    fn hash(&self, key: &StoreKey) -> KeyHash {
        let mut hasher = self.hasher;
        hasher.write(&key.position.to_le_bytes());
        hasher.write_u64(key.bucket.0.into());
        hasher.write(&key.key);
        hasher.finish128().as_u64()
    }
}

impl fmt::Debug for KeyCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyCache")
            .field("states", &self.states.len())
            .field("bytes", &self.states.weight())
            .finish()
    }
}

struct EntryWeighter;

impl Weighter<KeyHash, CacheEntry> for EntryWeighter {
    fn weight(&self, _: &KeyHash, entry: &CacheEntry) -> u64 {
        entry.weight()
    }
}

/// The total weight of the cached states of at least [`RETURNED_BYTES_MIN`]. Clones share the total.
#[derive(Clone, Default)]
struct LargeStates(Arc<AtomicU64>);

impl LargeStates {
    fn bytes(&self) -> u64 {
        self.0.load(Relaxed)
    }

    fn add(&self, entry: &CacheEntry) {
        if let weight @ RETURNED_BYTES_MIN.. = entry.weight() {
            self.0.fetch_add(weight, Relaxed);
        }
    }

    fn subtract(&self, entry: &CacheEntry) {
        if let weight @ RETURNED_BYTES_MIN.. = entry.weight() {
            self.0.fetch_sub(weight, Relaxed);
        }
    }
}

impl Lifecycle<KeyHash, CacheEntry> for LargeStates {
    type RequestState = ();

    /// The cache also calls this method for an entry that it replaces or rejects.
    fn on_evict(&self, (): &mut (), _: KeyHash, entry: CacheEntry) {
        self.subtract(&entry);
    }
}

/// A pass-through hasher for keys that are already hashes.
#[derive(Default)]
struct PassThroughHasher([u8; 8]);

impl Hasher for PassThroughHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.last_chunk().copied().unwrap_or_default();
    }

    fn finish(&self) -> u64 {
        u64::from_le_bytes(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::encode_padded;
    use crate::key::BucketId;
    use crate::version::{Actor, Content, Dot, DotSet};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    /// Caches a state with a value of `bytes` bytes, and returns the state.
    fn insert_state(cache: &mut KeyCache, key: &StoreKey, bytes: usize) -> Arc<KeyState> {
        let mut state = KeyState::default();
        state.put(&DotSet::EMPTY, Dot::new(Actor(1), 1), Content::Value(vec![7; bytes].into()), 0);
        let state = Arc::new(state);
        cache.insert(key, &state, &encode_padded(0, &state, 0), EntryHash(bytes as u128));
        state
    }

    fn key(position: u128) -> StoreKey {
        StoreKey::new(BucketId::DEFAULT, position, "key")
    }

    /// Inserts 2 MiB of states with values of `bytes` bytes, and returns the cache's size in KiB.
    fn fill(cache: &mut KeyCache, bytes: usize) -> u64 {
        for position in 0..(2 << 20) / bytes {
            insert_state(cache, &key(position as u128), bytes);
        }
        cache.bytes() >> 10
    }

    #[test]
    fn large_values_are_shared_and_interchange_with_small_ones() {
        let mut cache = KeyCache::new(1 << 20, 1);
        let value = |state: &KeyState| state.siblings()[0].content.value_at(0).unwrap().as_ptr();
        for bytes in [100, 90, SHARED_BYTES_MIN, 10 * SHARED_BYTES_MIN, SHARED_BYTES_MIN - 100, 100] {
            let state = insert_state(&mut cache, &key(1), bytes);
            let entry = cache.get(&key(1)).unwrap();
            assert_eq!((&entry.state(), entry.entry_hash), (&state, EntryHash(bytes as u128)));
            assert_eq!(value(&entry.state()) == value(&state), bytes >= SHARED_BYTES_MIN);
            let overhead_max = size_of::<crate::StoredSibling>() + 400;
            assert!((bytes..bytes + overhead_max).contains(&usize::try_from(cache.bytes()).unwrap()));
        }
    }

    #[test]
    fn tables_of_a_full_cache_are_reserved_early_and_counted() {
        for bytes in [10, 100, 300, 1000] {
            let mut cache = KeyCache::new(1 << 20, 1);
            let mut positions = 0..(5 << 18) / (bytes as u128 + 100);
            while cache.bytes() < 520 << 10 {
                insert_state(&mut cache, &key(positions.next().unwrap()), bytes);
            }
            let half_full = cache.states.memory_used().map;
            positions.for_each(|position| drop(insert_state(&mut cache, &key(position), bytes)));
            let tables = cache.states.memory_used();
            assert_eq!(tables.map, half_full, "values of {bytes} bytes");
            assert!(
                tables.total() as u64 <= ENTRY_BYTES * cache.states.len() as u64,
                "values of {bytes} bytes"
            );
        }
    }

    #[test]
    fn oversized_state_evicts_the_previous_one() {
        for capacity in [0, 1 << 20] {
            let mut cache = KeyCache::new(capacity, 1);
            insert_state(&mut cache, &key(1), 100);
            insert_state(&mut cache, &key(1), 1 << 20);
            assert!(cache.get(&key(1)).is_none());
        }
    }

    #[test]
    fn cache_of_large_states_shrinks_to_an_eighth_and_grows_back() {
        let mut cache = KeyCache::new(1 << 20, 1);
        let full = fill(&mut cache, 8 << 10);
        assert!(cache.shrink_by(512 << 10));
        assert!((490..=512).contains(&fill(&mut cache, 8 << 10)));
        assert!(cache.shrink_by(u64::MAX) && !cache.shrink_by(u64::MAX));
        assert!((112..=128).contains(&fill(&mut cache, 8 << 10)));
        cache.grow_by(u64::MAX);
        assert_eq!(fill(&mut cache, 8 << 10), full);
    }

    #[test]
    fn repeated_resizing_does_not_change_the_hit_rate() {
        let hits = |resizes| {
            let mut cache = KeyCache::new(1 << 20, 1);
            let mut rng = StdRng::seed_from_u64(1);
            for bytes in 1..resizes {
                cache.resize((1 << 20) - bytes);
                cache.grow_by(u64::MAX);
            }
            // Lower positions are requested more often.
            let keys = (0..20_000).map(|_| key((rng.random::<u16>() >> rng.random_range(2..16)).into()));
            keys.filter(|key| {
                let is_hit = cache.get(key).is_some();
                if !is_hit {
                    insert_state(&mut cache, key, 8 << 10);
                }
                is_hit
            })
            .count()
        };
        assert_eq!(hits(10_000), hits(0));
    }

    #[test]
    fn many_small_states_do_not_keep_the_large_ones_cached() {
        let mut cache = KeyCache::new(1 << 20, 1);
        for position in 0..2000 {
            insert_state(&mut cache, &key(position), if position % 4 == 0 { 8 << 10 } else { 10 });
        }
        assert!(cache.shrink_by(512 << 10));
        assert!((490..=512).contains(&(cache.bytes() >> 10)));
    }

    #[test]
    fn large_states_are_counted_until_they_leave_in_any_way() {
        let mut cache = KeyCache::new(32 << 10, 1);
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..1000 {
            let key = key(rng.random_range(0..20));
            match rng.random_range(0..20) {
                0 => cache.evict(rng.random_range(0..40 << 10)),
                1..4 => cache.remove(&key),
                _ => drop(insert_state(&mut cache, &key, 1 << rng.random_range(9..16))),
            }
            let weights = cache.states.iter().map(|(_, entry)| entry.weight());
            assert_eq!(
                cache.large_states.bytes(),
                weights.filter(|&it| it >= RETURNED_BYTES_MIN).sum::<u64>()
            );
        }
    }

    #[test]
    fn cache_of_small_states_does_not_shrink() {
        let mut cache = KeyCache::new(1 << 20, 1);
        let full = fill(&mut cache, 200);
        assert!(!cache.shrink_by(512 << 10));
        assert_eq!(cache.bytes() >> 10, full);
    }
}
