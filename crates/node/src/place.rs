//! Where a key lives: its bucket, its position on the ring, and the tree it counts in. Refuses to know who is there.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::Founding;
use chinwag_membership::chain::Slot;
use chinwag_merkle::TreeId;
use chinwag_protocol::wire::{Consistency, Refusal};
use chinwag_storage::{BucketId, StoreKey};

use crate::buckets::{self, Bucket, Buckets, Kind};

/// A key and where it lives.
#[derive(Debug, Clone)]
pub(crate) struct Place {
    pub(crate) key: StoreKey,
    pub(crate) bucket: Arc<Bucket>,
    /// Its partition and N: who owns it.
    pub(crate) tree: TreeId,
}

/// The slot of the ring whose keys a tree accounts for.
pub(crate) const fn slot_of(TreeId { partition, n }: TreeId) -> Slot {
    Slot { partition, n }
}

/// The other way round.
pub(crate) const fn tree_of(Slot { partition, n }: Slot) -> TreeId {
    TreeId { partition, n }
}

impl Buckets {
    /// The bucket of that name, `default` if none is given.
    pub(crate) fn bucket(&self, name: Option<&str>) -> Result<&Arc<Bucket>, Refusal> {
        let name = name.unwrap_or(buckets::DEFAULT);
        self.named(name).ok_or_else(|| {
            let known: Vec<_> = self.to_vec().into_iter().map(|it| it.name).collect();
            Refusal::invalid(format!("there is no bucket {name:?}: there are {}", known.join(", ")))
        })
    }

    /// Where `key`, as a client writes it, lives.
    pub(crate) fn place(
        &self,
        founding: &Founding,
        bucket: Option<&str>,
        key: &Bytes,
    ) -> Result<Place, Refusal> {
        let bucket = self.bucket(bucket)?.clone();
        let key = match founding.key_space.parse(key).map_err(|error| Refusal::invalid(error.to_string()))? {
            Cow::Borrowed(_) => key.clone(),
            Cow::Owned(stored) => stored.into(),
        };
        let position = founding.partitioner.position(&key);
        let partition = founding.partitions.of(position).0;
        let tree = TreeId { partition, n: bucket.copies(founding.n).get() };
        Ok(Place { key: StoreKey::new(BucketId::of(&bucket.name), position.0, key), bucket, tree })
    }
}

impl Place {
    /// Refuses a register to gets and puts.
    pub(crate) fn unless_register(self) -> Result<Self, Refusal> {
        if self.bucket.kind != Kind::Register {
            return Ok(self);
        }
        Err(Refusal::wrong_kind(format!(
            "the keys of the bucket {} are registers: use read, write and cas",
            self.bucket.name
        )))
    }

    /// Refuses a value that is longer than its bucket allows, or else the member.
    pub(crate) fn check_value(&self, value: Option<&Bytes>, members_limit: usize) -> Result<(), Refusal> {
        let limit = self.bucket.value_bytes_max.unwrap_or(members_limit);
        match value.map_or(0, Bytes::len) {
            bytes if bytes > limit => {
                Err(Refusal::invalid(format!("the value has {bytes} bytes, the limit is {limit}")))
            }
            _ => Ok(()),
        }
    }

    /// How many replicas `consistency` asks for.
    pub(crate) fn needed(&self, consistency: Consistency) -> Result<usize, Refusal> {
        needed(consistency, self.tree.n, &self.bucket.name)
    }
}

/// How many of a bucket's `n` replicas `consistency` asks for.
pub(crate) fn needed(consistency: Consistency, n: u8, bucket: &str) -> Result<usize, Refusal> {
    consistency.needed(n).map(usize::from).ok_or_else(|| {
            Refusal::invalid(format!(
                "consistency {consistency} asks for more replicas than there are: keys have N = {n} in the bucket {bucket}"
            ))
        })
}
