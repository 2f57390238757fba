//! The creation of a new version on the replica that coordinates a put.

use bytes::Bytes;
use chinwag_protocol::wire::{ErrorCode, ErrorResponse, VALUE_BYTES_LIMIT};
use chinwag_safety::without_rule;
use chinwag_storage::{
    AdmissionError, ClientContext, Content, DotSet, KeyState, NewSiblings, StorePutResult, StoredSibling,
    TypedKey, WriteError, WrittenAt,
};

use super::Replica;
use crate::buckets::{BucketKind, SIBLINGS_MAX};
use crate::key_location::KeyLocation;

/// An upper bound on the size of a sibling's overhead: its dot and its length.
const SIBLING_OVERHEAD_BYTES: usize = 32;
/// The sibling count at which the node warns that some client does not resolve siblings.
const SIBLING_WARNING_THRESHOLD: u64 = 25;

impl Replica {
    /// Creates the new versions for a put, according to the bucket's kind.
    pub(crate) fn put(
        &self,
        location: &KeyLocation,
        context: Option<&ClientContext>,
        versions: NewSiblings,
    ) -> Result<StorePutResult, ErrorResponse> {
        let now_ms = self.context.cluster_time.now_ms();
        match location.bucket.kind {
            BucketKind::Siblings => {
                let added = (1 + versions.others.len(), versions.value_bytes());
                let check = |state: &KeyState, replaced: &DotSet| {
                    check_siblings(location, state, replaced, added, now_ms)
                };
                // A clock that may be wrong must neither remove values nor shorten the retention of a delete.
                let reliable_ms = self.context.cluster_time.reliable_ms();
                let expired_by_ms = reliable_ms.unwrap_or(0);
                let written_at = match (&versions.first.content, reliable_ms) {
                    (Content::Tombstone, None) => WrittenAt::Unconfirmed(now_ms),
                    _ => WrittenAt::Wall(now_ms),
                };
                let written =
                    self.store.put_if(&location.key, context, versions, written_at, expired_by_ms, check);
                let written = written.map_err(|error| cannot_write(&error))??;
                self.record_sibling_count(location, written.state.visible_siblings(now_ms).count());
                Ok(written)
            }
            BucketKind::Lww => {
                self.context.cluster_time.persist_high_water(&self.store);
                let written = self
                    .store
                    .put_lww(&location.key, versions.first, self.hlc.now())
                    .map_err(|error| cannot_write(&error))?;
                if let Some(timestamp) = written.timestamp {
                    self.hlc.observe(timestamp);
                }
                Ok(written)
            }
            BucketKind::Register => Err(location.register_error()),
            BucketKind::Typed => {
                Err(ErrorResponse::internal("a typed bucket cannot store a value that has no data type"))
            }
        }
    }

    /// Creates the new versions for a typed write; see `Store::put_typed`.
    pub(crate) fn put_typed(
        &self,
        location: &KeyLocation,
        now_ms: u64,
        setback_ms: u64,
        change: impl FnOnce(&mut TypedKey, &KeyState) -> Result<Bytes, ErrorResponse>,
    ) -> Result<StorePutResult, ErrorResponse> {
        self.context.cluster_time.persist_high_water(&self.store);
        self.store
            .put_typed(&location.key, now_ms, setback_ms, change)
            .map_err(|error| cannot_write(&error))?
    }

    /// Merges the result of the read that precedes a typed write; see `Store::merge_read`.
    pub(crate) fn merge_read(
        &self,
        location: &KeyLocation,
        records: &KeyState,
        visible: &KeyState,
    ) -> Result<(), ErrorResponse> {
        self.store.merge_read(&location.key, records, visible).map_err(|error| cannot_write(&error))
    }

    /// Records a key's sibling count, and warns the first time that any key reaches
    /// `SIBLING_WARNING_THRESHOLD`.
    fn record_sibling_count(&self, location: &KeyLocation, siblings: usize) {
        let previous_peak = self.peak_siblings.value();
        self.peak_siblings.record(siblings);
        if previous_peak < SIBLING_WARNING_THRESHOLD
            && self.peak_siblings.value() >= SIBLING_WARNING_THRESHOLD
        {
            tracing::warn!(
                bucket = location.bucket.name,
                key = %location.key.key.escape_ascii(),
                siblings,
                hint = "check that each put passes the causal context that the preceding get returned",
                "a key is accumulating siblings"
            );
        }
    }
}

/// Rejects a put that would leave more siblings than the bucket allows, or more bytes than fit into one
/// message. Only the siblings that a reader sees at `now_ms` count, so a put that replaces all of those is
/// always accepted.
fn check_siblings(
    location: &KeyLocation,
    state: &KeyState,
    replaced: &DotSet,
    (added_count, value_bytes): (usize, usize),
    now_ms: u64,
) -> Result<(), ErrorResponse> {
    let counted =
        Vec::from_iter(state.visible_siblings(now_ms).filter(|sibling| !replaced.contains(sibling.dot)));
    without_rule!(LimitsIgnoreInvisibleState,
        let counted = Vec::from_iter(state.siblings().iter().filter(|it| !replaced.contains(it.dot))));
    let size = |sibling: &&StoredSibling| {
        SIBLING_OVERHEAD_BYTES + sibling.content.value_bytes() + sibling.dependencies.len()
    };
    let (count, bytes) = (counted.len(), counted.iter().map(size).sum::<usize>());
    let limit = location.bucket.siblings_max.unwrap_or(SIBLINGS_MAX);
    let total_bytes = bytes + value_bytes;
    let description = if count + added_count > limit {
        format!("too many siblings: this write would leave {}, and the limit is {limit}", count + added_count)
    } else if count > 0 && total_bytes > VALUE_BYTES_LIMIT {
        format!(
            "the key's siblings are too large: this write would leave {total_bytes} bytes, and the limit \
             is {VALUE_BYTES_LIMIT}"
        )
    } else {
        return Ok(());
    };
    Err(ErrorResponse::invalid(description).with_hint(
        "to replace the siblings, get the key and pass its context with the put; to avoid siblings, use \
         a last-writer-wins bucket",
    ))
}

/// Converts the reason why this node's storage engine rejects writes.
pub(crate) fn write_rejection(error: &AdmissionError) -> ErrorResponse {
    let message = error.to_string();
    match error {
        AdmissionError::NoSpace { .. } => ErrorResponse::new(ErrorCode::DiskFull, message)
            .with_hint("free space on the full disk, for example by deleting a bucket, or enlarge the disk"),
        AdmissionError::Busy => ErrorResponse::overloaded(message).with_hint("retry after a short delay"),
        AdmissionError::Stalled { .. } | AdmissionError::Poisoned | AdmissionError::Closed => {
            ErrorResponse::unavailable(message)
        }
    }
}

/// Converts a store's write error. A rejected write has changed nothing.
fn cannot_write(error: &WriteError) -> ErrorResponse {
    let message = format!("the coordinator cannot write: {error}");
    match error {
        WriteError::Rejected(cause) => ErrorResponse { message, ..write_rejection(cause) },
        _ => ErrorResponse::unavailable(message),
    }
}
