//! Who wrote a value. It is one write wherever values are unique, as in our own histories; other tools' write some again.

use std::collections::BTreeMap;

use super::slots::Slot;

/// The writes of one key by what they wrote.
#[derive(Debug, Default)]
pub(crate) struct Writers<'a> {
    once: BTreeMap<&'a str, Slot>,
    /// All writes of each value that was written more than once.
    repeated: BTreeMap<&'a str, Vec<Slot>>,
}

impl<'a> Writers<'a> {
    pub(crate) fn of(values: impl Iterator<Item = (&'a str, Slot)>) -> Self {
        let mut writers = Self::default();
        for (value, slot) in values {
            if let Some(first) = writers.once.insert(value, slot) {
                writers.repeated.entry(value).or_insert_with(|| vec![first]).push(slot);
            }
        }
        writers.once.retain(|value, _| !writers.repeated.contains_key(value));
        writers
    }

    /// The write of a value that was written once.
    pub(crate) fn only(&self, value: &str) -> Option<Slot> {
        self.once.get(value).copied()
    }

    /// The writes of a value that was written more than once.
    pub(crate) fn several(&self, value: &str) -> &[Slot] {
        self.repeated.get(value).map_or(&[], Vec::as_slice)
    }
}
