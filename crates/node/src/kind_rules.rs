//! The requests that each kind of bucket can honor. Nodes alone enforce these rules.

use bytes::Bytes;
use chinwag_protocol::features::check_operations;
use chinwag_protocol::typed::{TypedError, TypedOp};
use chinwag_protocol::wire::{
    ErrorResponse, ReadSelection, VALUE_BYTES_LIMIT, WriteBasis, WriteIdentity, WriteRequest,
};

use crate::buckets::{BucketKind, siblings_limit};
use crate::key_location::KeyLocation;
use crate::typed::longest_value;

impl KeyLocation {
    /// Fails unless the key's bucket has the contents that `selection` asks for.
    pub(crate) fn check_read(&self, selection: &ReadSelection) -> Result<(), ErrorResponse> {
        match selection {
            ReadSelection::Versions { .. } => self.check_is_register(false),
            ReadSelection::Register => self.check_is_register(true),
            ReadSelection::Replies { operations, .. } if !operations.iter().all(TypedOp::is_read) => {
                Err(ErrorResponse::invalid("a read has an operation that changes the key"))
            }
            ReadSelection::Replies { operations, condition } => {
                condition.iter().try_for_each(|_| self.check_is_register(true))?;
                self.check_list(operations, 0)
            }
        }
    }

    /// Fails unless the key's bucket can honor every part of `write`. See [`Self::value_limit`] for `node_limit`.
    pub(crate) fn check_write(&self, write: &WriteRequest, node_limit: usize) -> Result<(), ErrorResponse> {
        self.check_is_register(write.is_for_register())?;
        self.check_identity_and_basis(write)?;
        if !self.bucket.kind.has_siblings() || write.wants_replies {
            self.check_list(&write.operations, node_limit)?;
        } else if write.operations != [TypedOp::Delete] {
            let values = write.operations.iter().map(|operation| operation.as_plain_write()?.value);
            let values = Option::<Vec<_>>::from_iter(values).ok_or_else(|| {
                ErrorResponse::invalid("a write to a siblings bucket must have either values or one delete")
            })?;
            self.check_siblings(&values, node_limit)?;
        }
        if write.operations.iter().all(TypedOp::is_read) {
            return Err(ErrorResponse::invalid("a write has no operation that changes the key"));
        }
        Ok(())
    }

    /// Fails unless the key is a register exactly if the request `is_for_register`.
    pub(crate) fn check_is_register(&self, is_for_register: bool) -> Result<(), ErrorResponse> {
        match (self.bucket.kind.has_registers(), is_for_register) {
            (true, false) => Err(self.register_error()),
            (false, true) => Err(ErrorResponse::wrong_kind(format!(
                "register operations are not supported in bucket {:?}, which is of kind {}",
                self.bucket.name, self.bucket.kind
            ))
            .with_hint(
                "use get and put, or create a register bucket with `chinwag bucket create NAME --kind register`",
            )),
            (true, true) | (false, false) => Ok(()),
        }
    }

    /// Returns the error for a get or put of a key that is a register.
    pub(crate) fn register_error(&self) -> ErrorResponse {
        ErrorResponse::wrong_kind(format!(
            "bucket {:?} is a register bucket, which does not support this operation",
            self.bucket.name
        ))
        .with_hint("use the register operations (read, write and compare-and-set)")
    }

    fn check_identity_and_basis(&self, write: &WriteRequest) -> Result<(), ErrorResponse> {
        let (name, kind) = (&self.bucket.name, self.bucket.kind);
        if matches!(write.identity, Some(WriteIdentity::IdempotencyKey(_))) && !kind.has_siblings() {
            return Err(ErrorResponse::wrong_kind(format!(
                "bucket {name:?} is of kind {kind}, which cannot recognize a repeated write"
            ))
            .with_hint("send the write without an idempotency key"));
        }
        match (&write.basis, kind) {
            (Some(WriteBasis::Condition(_)), _) => self.check_is_register(true),
            (None, BucketKind::Siblings) if write.is_delete() && !write.wants_replies => {
                Err(ErrorResponse::wrong_kind("a delete in a siblings bucket requires a causal context")
                    .with_hint("get the key first, and pass the returned context with the delete"))
            }
            (Some(WriteBasis::Context(_)), BucketKind::Siblings) | (None, _) => Ok(()),
            (Some(WriteBasis::Context(_)), _) => {
                let kind =
                    if kind == BucketKind::Lww { "last-writer-wins".to_owned() } else { kind.to_string() };
                Err(ErrorResponse::wrong_kind(format!(
                    "bucket {name:?} is a {kind} bucket, which does not accept a causal context"
                ))
                .with_hint("send the write without a context"))
            }
        }
    }

    /// Checks a list of operations against the bucket's kind, settings and value size limit.
    pub(crate) fn check_list(&self, operations: &[TypedOp], node_limit: usize) -> Result<(), ErrorResponse> {
        check_operations(operations, &self.bucket.name, self.bucket.kind, self.bucket.loose_conditions)?;
        operations.iter().filter_map(longest_value).try_for_each(|value| self.check_value(value, node_limit))
    }

    /// Checks that one write can make `values` the siblings of the key.
    pub(crate) fn check_siblings(&self, values: &[&Bytes], node_limit: usize) -> Result<(), ErrorResponse> {
        let (count, limit) = (values.len(), siblings_limit(&self.bucket).unwrap_or(1));
        if !(1..=limit).contains(&count) {
            return Err(ErrorResponse::invalid(format!(
                "the write has {count} siblings, but must have from 1 to {limit}"
            )));
        }
        values.iter().try_for_each(|value| self.check_value(value, node_limit))?;
        let total_bytes = values.iter().map(|value| value.len()).sum();
        TypedError::check_size(total_bytes, VALUE_BYTES_LIMIT)
            .map(drop)
            .map_err(|error| ErrorResponse::invalid(error.to_string()))
    }

    /// Returns the bucket's limit on the size of a value, or `node_limit` if the bucket has none.
    pub(crate) fn value_limit(&self, node_limit: usize) -> usize {
        self.bucket.value_bytes_max.unwrap_or(node_limit)
    }

    /// Fails if `value` exceeds the [limit](Self::value_limit).
    pub(crate) fn check_value(&self, value: &[u8], node_limit: usize) -> Result<(), ErrorResponse> {
        let (bytes, limit) = (value.len(), self.value_limit(node_limit));
        if bytes > limit {
            return Err(ErrorResponse::invalid(format!(
                "the value is too large: {bytes} bytes exceeds the limit of {limit} bytes"
            )));
        }
        Ok(())
    }
}
