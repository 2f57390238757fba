//! The kinds of bucket that can execute each [operation](TypedOp). Nodes enforce this table, and the Redis gateway
//! explains it.

use crate::admin::BucketKind::{self, Register, Typed};
use crate::typed::{NAMES_MAX, OPERATIONS_MAX, SetOptions, TypedOp};
use crate::wire::ErrorResponse;

/// A feature that only some kinds of bucket can provide correctly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketFeature {
    /// Sets and hashes.
    Collections,
    /// Increments.
    Counters,
    /// Changes of a key's expiry that keep its value, and the reverse.
    ExpiryChanges,
    /// Writes that depend on whether the key exists, or that return the previous value.
    Conditions,
    /// Writes that depend on the key's value.
    CompareAndSet,
}

impl BucketFeature {
    /// Returns the kinds of bucket that have the feature with their default settings.
    pub const fn kinds(self) -> &'static [BucketKind] {
        match self {
            Self::Collections => &[Typed],
            Self::Counters | Self::ExpiryChanges => &[Typed, Register],
            Self::Conditions | Self::CompareAndSet => &[Register],
        }
    }

    /// Returns true if a bucket of `kind` with that value of the setting `loose_conditions` has the feature.
    pub fn is_offered_by(self, kind: BucketKind, has_loose_conditions: bool) -> bool {
        self.kinds().contains(&kind) || self == Self::Conditions && has_loose_conditions
    }

    /// Explains why `subject`, such as the name of a command, cannot run in `bucket`.
    pub fn explain_absence(self, subject: &str, bucket: &str, kind: BucketKind) -> String {
        let purpose = match self {
            Self::Collections => "store sets and hashes",
            Self::Counters => "count concurrent increments",
            Self::ExpiryChanges => "keep a key's expiry separate from its value",
            Self::Conditions => "let only one of several concurrent clients succeed",
            Self::CompareAndSet => "exclude concurrent writes",
        };
        let kinds = Vec::from_iter(self.kinds().iter().map(BucketKind::to_string)).join(" or ");
        format!(
            "{subject} needs a bucket of kind {kinds} to {purpose}, but bucket `{bucket}` has kind {kind}"
        )
    }

    /// Returns the features that `operation` needs.
    pub fn of(operation: &TypedOp) -> impl Iterator<Item = Self> + use<> {
        let (own, options) = match operation {
            TypedOp::Read | TypedOp::ReadEntries(_) | TypedOp::Delete => (None, None),
            TypedOp::Set(_, options) => (None, Some(*options)),
            TypedOp::SetIf(.., options) => (Some(Self::CompareAndSet), Some(*options)),
            TypedOp::DeleteIf(_) | TypedOp::Append(_) => (Some(Self::CompareAndSet), None),
            TypedOp::GetDelete => (Some(Self::Conditions), None),
            TypedOp::Increment { field: None, .. } => (Some(Self::Counters), None),
            TypedOp::Expire(..) | TypedOp::GetExpire(_) => (Some(Self::ExpiryChanges), None),
            TypedOp::Increment { field: Some(_), .. }
            | TypedOp::AddMembers(_)
            | TypedOp::RemoveMembers(_)
            | TypedOp::SetFields(_)
            | TypedOp::RemoveFields(_)
            | TypedOp::Contains(_)
            | TypedOp::Count => (Some(Self::Collections), None),
        };
        let SetOptions { get, if_exists, keep_ttl, .. } = options.unwrap_or_default();
        let conditions = (get || if_exists.is_some()).then_some(Self::Conditions);
        [own, conditions, keep_ttl.then_some(Self::ExpiryChanges)].into_iter().flatten()
    }
}

/// Checks that a bucket can apply `operations` to one key as a list.
///
/// # Errors
/// Fails with the code `wrong-kind` if the bucket lacks a feature, and with `invalid` if the list is empty or too long.
pub fn check_operations(
    operations: &[TypedOp],
    bucket: &str,
    kind: BucketKind,
    has_loose_conditions: bool,
) -> Result<(), ErrorResponse> {
    let mut features = operations.iter().flat_map(BucketFeature::of);
    if let Some(feature) = features.find(|feature| !feature.is_offered_by(kind, has_loose_conditions)) {
        let hint = match (feature, kind) {
            (BucketFeature::Conditions, Typed) => {
                "use a bucket of kind register, or enable the bucket setting `loose_conditions`".to_owned()
            }
            _ => format!(
                "create such a bucket with `chinwag bucket create NAME --kind {}`",
                feature.kinds()[0]
            ),
        };
        return Err(ErrorResponse::wrong_kind(feature.explain_absence("this operation", bucket, kind))
            .with_hint(hint));
    }
    if kind.has_siblings() {
        return Err(ErrorResponse::wrong_kind(format!(
            "a list of operations needs a bucket without siblings, but bucket `{bucket}` has kind {kind}"
        ))
        .with_hint("use get, put and delete"));
    }
    if !(1..=OPERATIONS_MAX).contains(&operations.len()) {
        return Err(ErrorResponse::invalid(format!(
            "a request must have from 1 to {OPERATIONS_MAX} operations, but has {}",
            operations.len()
        )));
    }
    let names: usize = operations.iter().map(TypedOp::name_count).sum();
    if names > NAMES_MAX {
        return Err(ErrorResponse::invalid(format!(
            "the request has {names} members or fields, which exceeds the limit of {NAMES_MAX}"
        )));
    }
    Ok(())
}
