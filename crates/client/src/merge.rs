//! Values whose siblings merge by themselves (state-based CRDTs): a set, a map and a counter. They are stored as JSON, and the Python
//! client reads and writes the same.
//!
//! Each is a table in which the greater of two entries stays. No entry ever goes, not even that of an item which was removed: a value
//! grows with all that it has held, until its key is deleted.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::MergeError;
use crate::system::random;

/// A value that can take in its siblings.
pub trait Merge: Default + Serialize + DeserializeOwned {
    /// Takes in another. It must be commutative, associative and idempotent, and the default must change nothing.
    fn merge(&mut self, other: Self);

    /// The one value that these siblings make.
    ///
    /// # Errors
    /// If one of them is not of this type.
    fn of<V: AsRef<[u8]>>(siblings: &[V]) -> Result<Self, MergeError> {
        let mut merged = Self::default();
        for sibling in siblings {
            merged.merge(serde_json::from_slice(sibling.as_ref())?);
        }
        Ok(merged)
    }
}

/// For [`Client::update`](crate::Client::update): merges the siblings, and applies `change` to the result.
pub fn with<T: Merge>(mut change: impl FnMut(&mut T)) -> impl FnMut(&[Bytes]) -> Result<Bytes, MergeError> {
    move |siblings| {
        let mut value = T::of(siblings)?;
        change(&mut value);
        Ok(serde_json::to_vec(&value)?.into())
    }
}

/// A set of texts: the causal-length set of Yu and Rostad (PaPoC 2020). Of concurrent changes to one item, that which has seen more
/// changes to it wins.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Set {
    /// How often each item has come or gone: it is there if that is odd.
    set: BTreeMap<String, u64>,
}

impl Set {
    /// Adds an item, unless it is there.
    pub fn insert(&mut self, item: impl Into<String>) {
        *self.set.entry(item.into()).or_default() |= 1;
    }

    /// Removes an item, if it is there.
    pub fn remove(&mut self, item: &str) {
        if let Some(length) = self.set.get_mut(item) {
            *length = length.saturating_add(*length % 2);
        }
    }

    /// Its items, in order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.set.iter().filter(|(_, length)| *length % 2 == 1).map(|(item, _)| item.as_str())
    }
}

/// Texts by name. Changes to different names all stay. Of concurrent changes to one name, that which has seen more changes to it
/// wins, and then the greater text; a removal is the least.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Map {
    /// How often each was changed, and to what.
    map: BTreeMap<String, (u64, Option<String>)>,
}

impl Map {
    /// Gives a name its text.
    pub fn insert(&mut self, name: impl Into<String>, text: impl Into<String>) {
        let entry = self.map.entry(name.into()).or_default();
        *entry = (entry.0.saturating_add(1), Some(text.into()));
    }

    /// Removes a name, if it is there.
    pub fn remove(&mut self, name: &str) {
        if let Some(entry @ (_, Some(_))) = self.map.get_mut(name) {
            *entry = (entry.0.saturating_add(1), None);
        }
    }

    /// A name's text.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.map.get(name)?.1.as_deref()
    }

    /// Its names and texts, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.map.iter().filter_map(|(name, (_, text))| Some((name.as_str(), text.as_deref()?)))
    }
}

/// A counter kept as the set of its increments, so that each counts once however often it arrives, and whatever its writer had read.
/// Each takes 17 bytes or more: for more than some thousands, keep a number in a register.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Counter {
    /// By a random name.
    counter: BTreeMap<String, i64>,
}

impl Counter {
    /// Adds an amount, which may be negative.
    pub fn add(&mut self, amount: i64) {
        self.counter.insert(URL_SAFE_NO_PAD.encode(random::<9>()), amount);
    }

    /// The sum.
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

    /// At one of three replicas: take in another, then change a name with a text or without.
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
