//! Owns the chunks: where a key is, and how they grow and go.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::{Bound, Index, RangeBounds};

use crate::entry::Entry;
use crate::iter::{IntoIter, Iter, Keys, Range};

/// A chunk is split at this size. In tests it is small, so that few entries make many chunks.
const CHUNK_BYTES: usize = if cfg!(test) { 0 } else { 8 << 10 };
/// So many entries fit into a chunk, however large they are.
const CHUNK_ENTRIES_MIN: usize = 8;

/// A map in the order of its keys. A lookup is two binary searches.
#[derive(Clone)]
pub struct SortedMap<K, V> {
    /// In order. None is empty, unless it is the only one.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// Where an entry is, or would be.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) chunk: usize,
    pub(crate) index: usize,
}

impl<K, V> SortedMap<K, V> {
    /// An empty map, which has no memory of its own.
    pub const fn new() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }

    /// How many entries there are.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether there is none.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// The entries, by rising key.
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { range: Range::all(&self.chunks), left: self.len }
    }

    /// The same with values that can be changed.
    pub fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = (&K, &mut V)> {
        self.chunks.iter_mut().flatten().map(|(key, value)| (&*key, value))
    }

    /// The keys, rising.
    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys(self.iter())
    }

    /// The values, by rising key.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + ExactSizeIterator + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// The same to be changed.
    pub fn values_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut V> {
        self.chunks.iter_mut().flatten().map(|(_, value)| value)
    }

    /// Gives the keys away, rising.
    pub fn into_keys(self) -> impl ExactSizeIterator<Item = K> {
        self.into_iter().map(|(key, _)| key)
    }

    /// Gives the values away, by rising key.
    pub fn into_values(self) -> impl ExactSizeIterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    /// The entry with the least key.
    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.chunks.first()?.first().map(|(key, value)| (key, value))
    }

    /// The entry with the greatest key.
    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.chunks.last()?.last().map(|(key, value)| (key, value))
    }

    /// Removes the entry with the least key.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        (!self.is_empty()).then(|| self.remove_at(Place::default()))
    }

    /// The same if its key is `due`.
    pub fn pop_first_if(&mut self, due: impl FnOnce(&K) -> bool) -> Option<(K, V)> {
        due(self.first_key_value()?.0).then(|| self.remove_at(Place::default()))
    }

    /// Removes the entries that are `wanted` and returns them, by rising key.
    pub fn take_if(&mut self, mut wanted: impl FnMut(&K, &mut V) -> bool) -> Vec<(K, V)> {
        let mut taken = Vec::new();
        for chunk in &mut self.chunks {
            taken.extend(chunk.extract_if(.., |(key, value)| wanted(key, value)));
        }
        self.tidy();
        taken
    }

    /// Removes the entries that `keep` does not want. It is asked by rising key.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        for chunk in &mut self.chunks {
            chunk.retain_mut(|(key, value)| keep(key, value));
        }
        self.tidy();
    }

    pub(crate) fn value_at(&mut self, Place { chunk, index }: Place) -> &mut V {
        &mut self.chunks[chunk][index].1
    }

    pub(crate) fn insert_at(&mut self, Place { mut chunk, mut index }: Place, key: K, value: V) -> &mut V {
        let most = CHUNK_ENTRIES_MIN.max(CHUNK_BYTES / size_of::<(K, V)>().max(1));
        if self.chunks.is_empty() {
            self.chunks = vec![Vec::new()];
        } else if self.chunks[chunk].len() >= most {
            // Keys that come in order leave full chunks behind.
            let stays = if index == most && chunk + 1 == self.chunks.len() { most } else { most / 2 };
            let upper = self.chunks[chunk].split_off(stays);
            self.chunks.insert(chunk + 1, upper);
            if index >= stays {
                (chunk, index) = (chunk + 1, index - stays);
            }
        }
        self.len += 1;
        self.chunks[chunk].insert(index, (key, value));
        self.value_at(Place { chunk, index })
    }

    fn remove_at(&mut self, Place { chunk, index }: Place) -> (K, V) {
        self.len -= 1;
        let entry = self.chunks[chunk].remove(index);
        if self.chunks[chunk].is_empty() && !self.is_empty() {
            self.chunks.remove(chunk);
        }
        entry
    }

    /// After entries have gone from any chunks.
    fn tidy(&mut self) {
        self.chunks.retain(|chunk| !chunk.is_empty());
        self.len = self.chunks.iter().map(Vec::len).sum();
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// The same with the key as it is kept.
    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let Place { chunk, index } = self.find(key).ok()?;
        let (key, value) = &self.chunks[chunk][index];
        Some((key, value))
    }

    /// The value of a key, to be changed.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let place = self.find(key).ok()?;
        Some(self.value_at(place))
    }

    /// Whether a key has a value.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    /// Gives a key a value, and returns the one that it had.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok(place) => Some(std::mem::replace(self.value_at(place), value)),
            Err(place) => {
                self.insert_at(place, key, value);
                None
            }
        }
    }

    /// The place of a key, whether or not it has a value.
    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { found: self.find(&key), key, map: self }
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let place = self.find(key).ok()?;
        Some(self.remove_at(place).1)
    }

    /// The entries with these keys, rising; none if the range ends before it starts.
    pub fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, keys: R) -> Range<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let place = |key, is_after: bool| match self.find(key) {
            Ok(Place { chunk, index }) => Place { chunk, index: index + usize::from(is_after) },
            Err(place) => place,
        };
        let start = match keys.start_bound() {
            Bound::Included(key) => place(key, false),
            Bound::Excluded(key) => place(key, true),
            Bound::Unbounded => Place::default(),
        };
        let end = match keys.end_bound() {
            Bound::Included(key) => place(key, true),
            Bound::Excluded(key) => place(key, false),
            Bound::Unbounded => Place {
                chunk: self.chunks.len().saturating_sub(1),
                index: self.chunks.last().map_or(0, Vec::len),
            },
        };
        Range::between(&self.chunks, start, end)
    }

    /// The entries from a key on, rising, with values that can be changed.
    pub fn iter_mut_from(&mut self, key: &K) -> impl Iterator<Item = (&K, &mut V)> + use<'_, K, V> {
        let (Ok(Place { chunk, index }) | Err(Place { chunk, index })) = self.find(key);
        self.chunks[chunk..].iter_mut().flatten().skip(index).map(|(key, value)| (&*key, value))
    }

    /// Where a key is, or else where it would be.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Place, Place>
    where
        K: Borrow<Q>,
    {
        let Some((_, later)) = self.chunks.split_first() else { return Err(Place::default()) };
        let chunk = later.partition_point(|chunk| chunk[0].0.borrow() <= key);
        match self.chunks[chunk].binary_search_by(|(it, _)| it.borrow().cmp(key)) {
            Ok(index) => Ok(Place { chunk, index }),
            Err(index) => Err(Place { chunk, index }),
        }
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().zip(other).all(|(ours, theirs)| ours == theirs)
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: PartialOrd, V: PartialOrd> PartialOrd for SortedMap<K, V> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        self.iter().partial_cmp(other)
    }
}

impl<K: Ord, V: Ord> Ord for SortedMap<K, V> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.iter().cmp(other)
    }
}

impl<K: Hash, V: Hash> Hash for SortedMap<K, V> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len.hash(state);
        self.iter().for_each(|entry| entry.hash(state));
    }
}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SortedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the key has a value")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SortedMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> IntoIter<K, V> {
        IntoIter { front: Vec::new().into_iter(), chunks: self.chunks.into_iter(), left: self.len }
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}
