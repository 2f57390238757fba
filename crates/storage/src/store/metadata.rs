//! Named records in which the store and its node keep state that belongs to no key.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::replica::{RecordLookup, StoreState};
use crate::engine::{ColumnFamily, ReadError, WriteBatch};
use crate::format::{self, metadata_key};

/// Adds the record `name` to `batch`.
pub(super) fn put(batch: &mut WriteBatch, name: &str, value: &[u8]) {
    let key = metadata_key(name);
    let record = format::encode_record(ColumnFamily::Meta, &key, &Bytes::copy_from_slice(value));
    batch.put(ColumnFamily::Meta, key, record);
}

/// Adds the record `name` to `batch`, with `value` in the postcard format.
pub(super) fn put_encoded(batch: &mut WriteBatch, name: &str, value: &impl Serialize) {
    put(batch, name, &postcard::to_vec(value).expect("metadata always serializes"));
}

impl StoreState {
    /// Returns the record `name`, or `None` if the record is missing or corrupt.
    pub(super) fn metadata(&mut self, name: &str) -> Result<Option<Bytes>, ReadError> {
        match self.read(ColumnFamily::Meta, &metadata_key(name))? {
            RecordLookup::Record { body, .. } => Ok(Some(body)),
            RecordLookup::Missing | RecordLookup::Corrupt => Ok(None),
        }
    }

    /// Returns the value that [`put_encoded`] has stored, or `None` if the record is missing or corrupt.
    pub(super) fn decoded_metadata<T: DeserializeOwned>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>, ReadError> {
        Ok(self.metadata(name)?.and_then(|bytes| postcard::from_bytes(&bytes).ok()))
    }
}
