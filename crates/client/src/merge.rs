//! State-based CRDTs whose siblings merge automatically: a set, a map and a counter. They are stored as JSON,
//! in the same format as the Python client uses.
//!
//! Each type is a map that merges by keeping the greater of two entries. Entries are never dropped, even for
//! removed items, so a value grows with everything it has ever contained until its key is deleted.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::MergeError;
use crate::system::random;

/// A value that can be merged with its siblings.
pub trait Merge: Default + Serialize + DeserializeOwned {
    /// Merges `other` into `self`. The operation must be commutative, associative and idempotent, with the
    /// default value as its identity.
    fn merge(&mut self, other: Self);

    /// Decodes `siblings` from JSON and merges them. Returns the default value if there are none.
    ///
    /// # Errors
    /// [`MergeError`] if a sibling is not the JSON encoding of this type.
    fn of<V: AsRef<[u8]>>(siblings: &[V]) -> Result<Self, MergeError> {
        let mut merged = Self::default();
        for sibling in siblings {
            merged.merge(serde_json::from_slice(sibling.as_ref())?);
        }
        Ok(merged)
    }
}

/// Returns a merge function for [`Client::update`](crate::Client::update) that merges the siblings and
/// applies `change` to the result. An absent key starts as `T::default()`.
///
/// # Errors
/// The returned function fails if a sibling is not the JSON encoding of `T`, or if the result cannot be
/// encoded.
pub fn with<T: Merge>(mut change: impl FnMut(&mut T)) -> impl FnMut(&[Bytes]) -> Result<Bytes, MergeError> {
    move |siblings| {
        let mut value = T::of(siblings)?;
        change(&mut value);
        Ok(serde_json::to_vec(&value)?.into())
    }
}

/// A set of strings: the causal-length set of Yu and Rostad (PaPoC 2020). Among concurrent changes to one
/// item, the one that has seen the most changes to that item wins. The default is the empty set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Set {
    /// The causal length of each item: how often it was added or removed. The item is present if the number
    /// is odd.
    set: BTreeMap<String, u64>,
}

impl Set {
    /// Adds `item`, unless it is present.
    pub fn insert(&mut self, item: impl Into<String>) {
        *self.set.entry(item.into()).or_default() |= 1;
    }

    /// Removes `item`, if it is present.
    pub fn remove(&mut self, item: &str) {
        if let Some(length) = self.set.get_mut(item) {
            *length = length.saturating_add(*length % 2);
        }
    }

    /// Returns the items in sorted order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.set.iter().filter(|(_, length)| *length % 2 == 1).map(|(item, _)| item.as_str())
    }
}

/// A map from strings to strings. Concurrent changes to different names are all kept. Among concurrent
/// changes to one name, the one that has seen the most changes to that name wins. Ties go to the greater
/// string, and a removal loses every tie. The default is the empty map.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Map {
    /// The number of changes to each name, and its value (`None` if removed).
    map: BTreeMap<String, (u64, Option<String>)>,
}

impl Map {
    /// Sets the value of `name` to `text`.
    pub fn insert(&mut self, name: impl Into<String>, text: impl Into<String>) {
        let entry = self.map.entry(name.into()).or_default();
        *entry = (entry.0.saturating_add(1), Some(text.into()));
    }

    /// Removes `name`, if it is present.
    pub fn remove(&mut self, name: &str) {
        if let Some(entry @ (_, Some(_))) = self.map.get_mut(name) {
            *entry = (entry.0.saturating_add(1), None);
        }
    }

    /// Returns the value of `name`, if it is present.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.map.get(name)?.1.as_deref()
    }

    /// Returns the names and their values, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.map.iter().filter_map(|(name, (_, text))| Some((name.as_str(), text.as_deref()?)))
    }
}

/// A counter that is stored as the set of its increments. Each increment counts exactly once, however often
/// it is delivered and whatever its writer had read. The default is zero.
///
/// Each increment takes at least 17 bytes. For more than a few thousand increments, keep a number in a
/// register instead.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Counter {
    /// The increments, by random id.
    counter: BTreeMap<String, i64>,
}

impl Counter {
    /// Adds `amount`, which may be negative.
    pub fn add(&mut self, amount: i64) {
        self.counter.insert(URL_SAFE_NO_PAD.encode(random::<9>()), amount);
    }

    /// Returns the sum of all increments.
    pub fn value(&self) -> i128 {
        self.counter.values().map(|&amount| i128::from(amount)).sum()
    }
}

impl Merge for Set {
    fn merge(&mut self, other: Self) {
        keep_greater(&mut self.set, other.set);
    }
}

impl Merge for Map {
    fn merge(&mut self, other: Self) {
        keep_greater(&mut self.map, other.map);
    }
}

impl Merge for Counter {
    fn merge(&mut self, other: Self) {
        keep_greater(&mut self.counter, other.counter);
    }
}

fn keep_greater<V: Ord>(ours: &mut BTreeMap<String, V>, theirs: BTreeMap<String, V>) {
    for (name, entry) in theirs {
        if ours.get(&name) < Some(&entry) {
            ours.insert(name, entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// A step at one of three replicas: merge another replica, then insert a name (with a text) or remove it
    /// (without).
    type MergeStep = (usize, usize, String, Option<String>);

    fn assert_semilattice_laws<T: Merge + Clone + PartialEq + std::fmt::Debug>(
        steps: &[MergeStep],
        change: impl Fn(&mut T, &str, Option<&str>),
    ) {
        let join = |a: &T, b: &T| T::of(&[a, b].map(|value| serde_json::to_vec(value).unwrap())).unwrap();
        let mut replicas = <[T; 3]>::default();
        for (target, source, name, text) in steps {
            let seen = join(&replicas[*target], &replicas[*source]);
            replicas[*target] = seen.clone();
            change(&mut replicas[*target], name, text.as_deref());
            assert_eq!(
                join(&replicas[*target], &seen),
                replicas[*target],
                "a change outlasts what it has seen"
            );
            let [a, b, c] = &replicas;
            assert_eq!(join(a, b), join(b, a));
            assert_eq!(join(&join(a, b), c), join(a, &join(b, c)));
            assert_eq!([&join(a, a), &join(a, &T::default())], [a, a]);
        }
    }

    proptest! {
        #[test]
        fn merges_are_joins(steps in vec((0..3_usize, 0..3_usize, "[ab]", prop::option::of("[xy]?")), 1..20)) {
            assert_semilattice_laws(&steps, |set: &mut Set, name, text| {
                if text.is_some() { set.insert(name) } else { set.remove(name) }
                assert_eq!(set.iter().any(|it| it == name), text.is_some());
            });
            assert_semilattice_laws(&steps, |map: &mut Map, name, text| {
                if let Some(text) = text { map.insert(name, text) } else { map.remove(name) }
                assert_eq!([map.get(name), map.iter().find(|it| it.0 == name).map(|it| it.1)], [text; 2]);
            });
            assert_semilattice_laws(&steps, |counter: &mut Counter, _, _| {
                let before = counter.value();
                counter.add(-2);
                assert_eq!(counter.value(), before - 2);
            });
        }
    }

    #[test]
    fn json_format_matches_python_client_and_rejects_other_types() {
        assert!(Set::of(&[r#"{"set":{"a":1,"b":2}}"#]).unwrap().iter().eq(["a"]));
        assert!(
            Map::of(&[r#"{"map":{"a":[1,""]}}"#, r#"{"map":{"a":[1,null]}}"#])
                .unwrap()
                .iter()
                .eq([("a", "")])
        );
        Counter::of(&[r#"{"set":{"a":1}}"#]).unwrap_err();
    }
}
