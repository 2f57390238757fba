//! Owns who a data directory is: its id, its generation, its actor. Refuses to decide when an actor is used up; the
//! replica does.
//!
//! An actor is drawn at every open and never written down, so no two lives of a directory give the same dot. A mark of a
//! clean stop, by which the next life might go on with the actor of the last, would be copied with the directory: whoever
//! restores such a copy would find the mark and give dots again that were given since. Nothing in a directory tells a
//! copy from its original. An actor that gives no dot leaves no trace; one that does costs a run in the clocks,
//! and on disk a record of its own that no other's writes touch.

use crate::engine::{ColumnFamily, WriteBatch};
use crate::format::{self, IDENTITY, IdentityBody, metadata_key};
use crate::key::GroupLayout;
use crate::version::Actor;
use bytes::Bytes;

/// Who a data directory is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreIdentity {
    /// Drawn at random when the directory was created. A wiped directory is another one.
    pub directory: u64,
    /// Higher at every open than at any before, also after the directory was wiped, as long as
    /// [`StoreOptions::first_generation`](super::StoreOptions::first_generation) follows wall time.
    pub generation: u64,
    /// Who gives this store's dots now: another at every open, and after anything was found lost.
    pub actor: Actor,
}

/// Notes who the directory is now, and how its keys belong to trees.
pub(super) fn put_identity(batch: &mut WriteBatch, identity: &StoreIdentity, layout: &GroupLayout) {
    let StoreIdentity { directory, generation, actor: _ } = *identity;
    let (partitions, n, bucket_n) = (layout.partitions(), layout.n(), layout.bucket_n().clone());
    let body = IdentityBody { directory, generation, partitions, n, bucket_n };
    batch.put(ColumnFamily::Meta, IDENTITY, format::encode_record(ColumnFamily::Meta, IDENTITY, &body));
}

pub(super) fn put_metadata(batch: &mut WriteBatch, name: &str, value: &[u8]) {
    let key = metadata_key(name);
    let record = format::encode_record(ColumnFamily::Meta, &key, &Bytes::copy_from_slice(value));
    batch.put(ColumnFamily::Meta, key, record);
}
