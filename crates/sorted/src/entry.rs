//! A key that was looked up once, and may be given a value.

use crate::map::{Place, SortedMap};

/// The place of a key in a map.
#[derive(Debug)]
pub struct Entry<'a, K, V> {
    pub(crate) map: &'a mut SortedMap<K, V>,
    pub(crate) key: K,
    /// Where it is, or else where it would be.
    pub(crate) found: Result<Place, Place>,
}

impl<'a, K, V> Entry<'a, K, V> {
    /// Its value, which is `value` if it had none.
    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    /// Its value, which is the default if it had none.
    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }

    /// Its value, which is made if it had none.
    pub fn or_insert_with(self, make: impl FnOnce() -> V) -> &'a mut V {
        self.or_insert_with_key(|_| make())
    }

    /// The same for who makes it of the key.
    pub fn or_insert_with_key(self, make: impl FnOnce(&K) -> V) -> &'a mut V {
        match self.found {
            Ok(place) => self.map.value_at(place),
            Err(place) => {
                let value = make(&self.key);
                self.map.insert_at(place, self.key, value)
            }
        }
    }

    /// Changes its value, if it has one.
    pub fn and_modify(self, change: impl FnOnce(&mut V)) -> Self {
        if let Ok(place) = self.found {
            change(self.map.value_at(place));
        }
        self
    }
}
