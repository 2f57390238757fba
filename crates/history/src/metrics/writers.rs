//! An index from values to the writes that wrote them. In chinwag's own histories each value has one write;
//! imported histories may repeat values.

use std::collections::BTreeMap;

use super::write_set::WriteIndex;

/// The writes to one key, by value.
#[derive(Debug, Default)]
pub(crate) struct WritesByValue<'a> {
    unique: BTreeMap<&'a str, WriteIndex>,
    /// All writes of each value that was written more than once.
    repeated: BTreeMap<&'a str, Vec<WriteIndex>>,
}

impl<'a> WritesByValue<'a> {
    pub(crate) fn new(values: impl Iterator<Item = (&'a str, WriteIndex)>) -> Self {
        let mut writers = Self::default();
        for (value, write_index) in values {
            if let Some(first) = writers.unique.insert(value, write_index) {
                writers.repeated.entry(value).or_insert_with(|| vec![first]).push(write_index);
            }
        }
        writers.unique.retain(|value, _| !writers.repeated.contains_key(value));
        writers
    }

    /// Returns the write of a value that was written exactly once.
    pub(crate) fn unique_writer(&self, value: &str) -> Option<WriteIndex> {
        self.unique.get(value).copied()
    }

    /// Returns the writes of a value that was written more than once.
    pub(crate) fn repeated_writers(&self, value: &str) -> &[WriteIndex] {
        self.repeated.get(value).map_or(&[], Vec::as_slice)
    }
}
