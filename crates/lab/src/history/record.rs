//! The record of one request, and the translation of each kind of response into that record.

use std::collections::BTreeMap;

use bytes::Bytes;
use chinwag_client::typed::{TypedOp, TypedValue};
use chinwag_client::wire::{CausalMetadata, WireDot};
use chinwag_client::{Consistency, RegisterVersion};
use chinwag_history::history::{
    ConsistencyLevel, DataModel, Operation, OperationKind, OperationOutcome, RecordedContext, RecordedDot,
    RecordedVersion,
};
use chinwag_node::BucketKind;

use crate::failure::{Failure, FailureCode};
use crate::language::command::KeyOperation;
use crate::messages::describe::typed_request;
use crate::text::{NANOS_PER_MILLI, quote, seconds, utf8};

/// One request of a client.
#[derive(Debug, Clone)]
pub(crate) struct RecordedRequest {
    pub(crate) client: String,
    /// The request in words, such as `put cart milk`.
    pub(crate) description: String,
    /// The result in words. It is empty while the request runs.
    pub(crate) result: String,
    /// The data model that the request implies for its key. `None` if the checker has no such model.
    pub(crate) model: Option<DataModel>,
    /// The members that the request adds to a set or discards. Each is an operation of its own.
    pub(crate) members: Vec<String>,
    /// The request with the values that the script used. Its id is the request's number.
    pub(crate) operation: Operation,
    /// For an acknowledged write, the nodes that its coordinator could not reach, each with the reason.
    pub(crate) unreachable: BTreeMap<String, String>,
}

impl RecordedRequest {
    /// Returns the request as a line of a script, in backticks.
    pub(crate) fn command(&self) -> String {
        format!("`{} {}`", self.client, self.description)
    }

    pub(super) fn operations(&self) -> Vec<Operation> {
        if self.members.is_empty() {
            return vec![self.operation.clone()];
        }
        let for_member = |(id, member): (u64, &String)| Operation {
            id,
            value: Some(member.clone()),
            ..self.operation.clone()
        };
        (self.operation.id..).zip(&self.members).map(for_member).collect()
    }

    pub(super) fn row(&self) -> Vec<String> {
        let time = |ns: u64| seconds(ns / NANOS_PER_MILLI);
        let Operation { id, sent, done, .. } = self.operation;
        let request = format!("{} {}", self.client, self.description);
        let end = done.map_or_else(|| "running".to_owned(), time);
        vec![id.to_string(), time(sent), end, request, self.result.clone()]
    }

    /// Records the response to a get. Each member of a set counts as a version.
    pub(crate) fn set_found<'a>(
        &mut self,
        siblings: impl Iterator<Item = (WireDot, &'a Bytes)>,
        collection: Option<&TypedValue>,
        metadata: Option<CausalMetadata>,
    ) {
        let version = |value: Option<&Bytes>, dot| RecordedVersion { value: value.map(|it| utf8(it)), dot };
        let returned: Vec<_> = if let Some(TypedValue::Set(members)) = collection {
            members.iter().map(|member| version(Some(member), RecordedDot::NONE)).collect()
        } else {
            let values = siblings.map(|(dot, value)| version(Some(value), dot.into()));
            let tombstones = metadata.iter().flat_map(|metadata| &metadata.tombstones);
            values.chain(tombstones.map(|&dot| version(None, dot.into()))).collect()
        };
        let has_value = returned.iter().any(|version| version.value.is_some());
        self.operation.outcome = if has_value { OperationOutcome::Ok } else { OperationOutcome::NotFound };
        self.operation.returned = returned;
        if let Some(CausalMetadata { vv, dots, replicas, .. }) = metadata {
            self.operation.seen =
                Some(RecordedContext { vv, dots: dots.into_iter().map(RecordedDot::from).collect() });
            self.operation.replicas = replicas;
        }
    }

    /// Records the value that a register had. Its version takes the place of a dot.
    pub(crate) fn set_register(&mut self, found: Option<(RegisterVersion, &Bytes)>) {
        self.set_found(found.map(|(version, value)| ((0, version), value)).into_iter(), None, None);
    }

    pub(crate) fn set_written(&mut self, dot: WireDot, store_order: Option<u64>, replicas: Vec<String>) {
        self.operation.outcome = OperationOutcome::Ok;
        self.operation.dot = Some(dot.into());
        self.operation.store_order = store_order;
        self.operation.replicas = replicas;
    }

    /// Records that the change of a register has created `version`.
    pub(crate) fn set_register_version(&mut self, version: RegisterVersion) {
        self.set_written((0, version), Some(version), Vec::new());
    }

    /// Corrects the outcome of a removal from a set, which has found only `count` of its members.
    pub(crate) fn set_changed_members(&mut self, count: i64) {
        if (self.operation.kind, self.model) == (OperationKind::Delete, Some(DataModel::Set)) {
            self.operation.outcome = match usize::try_from(count) {
                Ok(0) => OperationOutcome::NotFound,
                Ok(count) if count == self.members.len() => OperationOutcome::Ok,
                _ => OperationOutcome::Unknown { reason: "only some members were found".to_owned() },
            };
        }
    }

    pub(crate) fn set_failure(&mut self, failure: &Failure) {
        let reason = failure.message.clone();
        self.operation.outcome = match failure.code {
            FailureCode::Unknown | FailureCode::Internal => OperationOutcome::Unknown { reason },
            _ => OperationOutcome::Rejected { reason },
        };
    }
}

pub(crate) fn describe_request(key: &str, operation: &KeyOperation) -> String {
    let key = quote(key);
    match operation {
        KeyOperation::Get => format!("get {key}"),
        KeyOperation::Put { value, .. } => format!("put {key} {}", quote(value)),
        KeyOperation::Delete => format!("delete {key}"),
        KeyOperation::Cas { expected, value } => {
            format!("cas {key} {} {}", quote(expected.as_deref().unwrap_or("-")), quote(value))
        }
        KeyOperation::Typed(operation) => typed_request(&key, operation),
        KeyOperation::List => format!("list {key}"),
    }
}

/// Returns the record of a request that `client` is about to send to `node`, for a bucket of `kind`.
pub(crate) fn new_record(
    client: &str,
    node: &str,
    level: Consistency,
    key: &str,
    operation: &KeyOperation,
    kind: BucketKind,
) -> RecordedRequest {
    use OperationKind::{Delete, Get, Put};
    let of_bucket = Some(if kind.has_siblings() { DataModel::Siblings } else { DataModel::Register });
    let (operation_kind, model, value, members) = match operation {
        KeyOperation::Get | KeyOperation::List => (Get, of_bucket, None, &[][..]),
        KeyOperation::Put { value, ttl, .. } => {
            (Put, of_bucket.filter(|_| ttl.is_none()), Some(value.clone()), &[][..])
        }
        KeyOperation::Cas { value, .. } => (Put, of_bucket, Some(value.clone()), &[][..]),
        // A typed delete removes only what its coordinator has seen, which none of the checker's models allows.
        KeyOperation::Delete => (Delete, of_bucket.filter(|_| !kind.is_typed()), None, &[][..]),
        KeyOperation::Typed(TypedOp::Increment { field: None, by }) => {
            (Put, Some(DataModel::Counter), Some(by.to_string()), &[][..])
        }
        KeyOperation::Typed(TypedOp::AddMembers(members)) => (Put, Some(DataModel::Set), None, &members[..]),
        KeyOperation::Typed(TypedOp::RemoveMembers(members)) => {
            (Delete, Some(DataModel::Set), None, &members[..])
        }
        KeyOperation::Typed(_) => (Put, None, None, &[][..]),
    };
    let level = level.to_string().parse::<ConsistencyLevel>().expect("a history can express every level");
    RecordedRequest {
        client: client.to_owned(),
        description: describe_request(key, operation),
        result: String::new(),
        model,
        members: members.iter().map(|member| utf8(member)).collect(),
        operation: Operation { value, ..Operation::new(0, 0, node, operation_kind, level, key) },
        unreachable: BTreeMap::new(),
    }
}
