//! Maps a key to its bucket, its position on the ring and its replica group.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::ClusterParameters;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::StoreKey;
use chinwag_topology::ReplicaGroup;

use crate::buckets::{self, Bucket, Buckets, bucket_id};

/// A key with its bucket and replica group.
#[derive(Debug, Clone)]
pub(crate) struct KeyLocation {
    pub(crate) key: StoreKey,
    pub(crate) bucket: Arc<Bucket>,
    /// The key's partition and replication factor, which determine its primaries.
    pub(crate) group: ReplicaGroup,
}

impl Buckets {
    /// Returns the bucket with this name, or `default` if no name is given.
    pub(crate) fn bucket(&self, name: Option<&str>) -> Result<&Arc<Bucket>, ErrorResponse> {
        let name = name.unwrap_or(buckets::DEFAULT);
        self.by_name(name).ok_or_else(|| {
            let known: Vec<_> = self.to_vec().into_iter().map(|it| it.name).collect();
            ErrorResponse::invalid(format!("bucket {name:?} does not exist"))
                .with_hint(format!("existing buckets: {}", known.join(", ")))
        })
    }

    /// Locates `key`, given as the client wrote it.
    pub(crate) fn locate(
        &self,
        parameters: &ClusterParameters,
        bucket: Option<&str>,
        key: &Bytes,
    ) -> Result<KeyLocation, ErrorResponse> {
        let bucket = self.bucket(bucket)?.clone();
        let key = match parameters.key_space.parse(key)? {
            Cow::Borrowed(_) => key.clone(),
            Cow::Owned(stored) => stored.into(),
        };
        let position = parameters.partitioner.position(&key);
        let partition = parameters.partitions.of(position).0;
        let group = ReplicaGroup { partition, class: bucket.class(parameters) };
        Ok(KeyLocation { key: StoreKey::new(bucket_id(&bucket), position.0, key), bucket, group })
    }
}
