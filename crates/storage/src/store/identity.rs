//! The identity of a data directory: its id, its generation and its actor.
//!
//! A new actor is generated at every open and is never stored in the identity, so no two generations of a
//! directory issue the same dot. A clean-shutdown flag that let the next generation reuse the actor would be
//! copied with the directory, and a restored copy would then reissue dots that the original has issued since.
//! Nothing in a directory distinguishes a copy from its original.
//!
//! An actor that issues no dot leaves no trace. One that does costs a run in the replica clocks, and its own
//! record on disk, which the writes of other actors do not touch.

use crate::engine::{ColumnFamily, WriteBatch};
use crate::format::{self, IDENTITY, IdentityBody};
use crate::key::GroupLayout;
use crate::version::Actor;

/// The identity of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreIdentity {
    /// A random id, generated when the directory was created. A wiped directory gets a new id.
    pub directory: u64,
    /// Increases at every open. It also increases after a wipe, as long as
    /// [`StoreOptions::first_generation`](super::StoreOptions::first_generation) follows the wall clock.
    pub generation: u64,
    /// The actor that issues this store's dots. It changes at every open, and whenever the store finds that
    /// it has lost writes.
    pub actor: Actor,
}

/// Adds the directory's identity and its assignment of keys to replica groups to `batch`.
pub(super) fn put_identity(batch: &mut WriteBatch, identity: &StoreIdentity, layout: &GroupLayout) {
    let StoreIdentity { directory, generation, actor: _ } = *identity;
    let partitions = layout.partitions();
    let class = layout.class();
    let bucket_classes = layout.bucket_classes().clone();
    let body = IdentityBody { directory, generation, partitions, class, bucket_classes };
    batch.put(ColumnFamily::Meta, IDENTITY, format::encode_record(ColumnFamily::Meta, IDENTITY, &body));
}
