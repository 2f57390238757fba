//! The workload's client for the counters and sets of a typed bucket.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::Client;
use chinwag_client::typed::{TypedOp, TypedValue};
use chinwag_history::history::{Operation, OperationKind, OperationOutcome, RecordedDot, RecordedVersion};
use futures_util::future::BoxFuture;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::store_client::{
    OpaqueContext, OperationFuture, ReplicaDump, SessionHandle, StoreClient, traced_apply, traced_get,
};
use crate::workload::value_name;

/// The amounts of increments. They are random, so that a total identifies the increments in it. They are also
/// nearly equal, so that one concurrent increment cannot hide several that a read has missed.
const AMOUNTS: Range<i64> = 10_000_000_000..10_100_000_000;

/// The type of the keys that a workload keeps in a typed bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkloadDataType {
    /// Every write adds an amount that identifies it. The counter of a key that ends in an odd digit is a
    /// field of a hash.
    Counter,
    /// A put adds a unique member, and a delete removes a member that its session has just read.
    Set,
}

/// A client for a bucket of kind `typed`. The context of a read is a member that a delete can remove.
#[derive(Debug)]
pub(super) struct TypedClient {
    pub(super) client: Client,
    pub(super) data_type: WorkloadDataType,
}

impl StoreClient for TypedClient {
    fn get<'a>(
        &'a self,
        operation: &'a mut Operation,
        timeout: Duration,
        session: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            let found = traced_get(&self.client, operation, timeout, session).await?;
            let values = found.into_value().map(flatten).unwrap_or_default();
            let version =
                |value: &Bytes| RecordedVersion { value: Some(value_name(value)), dot: RecordedDot::NONE };
            operation.returned = values.iter().map(version).collect();
            // Varying the choice removes both old and recent members. The read before a write has an even id.
            let choice = (operation.id / 2).checked_rem(values.len() as u64);
            let chosen = (0..).zip(values).find(|(index, _)| Some(*index) == choice);
            Ok(chosen.map(|(_, member)| OpaqueContext::new(member)).unwrap_or_default())
        })
    }

    fn write<'a>(
        &'a self,
        operation: &'a mut Operation,
        value: Option<Vec<u8>>,
        basis: Option<(u64, OpaqueContext)>,
        timeout: Duration,
        session: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            let read_member = basis.and_then(|(_, context)| context.get::<Bytes>());
            let change = match (self.data_type, value, read_member) {
                (WorkloadDataType::Counter, ..) => {
                    let amount = StdRng::seed_from_u64(operation.id).random_range(AMOUNTS);
                    (operation.kind, operation.value) = (OperationKind::Put, Some(amount.to_string()));
                    let is_hash = operation.key.ends_with(['1', '3', '5', '7', '9']);
                    TypedOp::Increment { field: is_hash.then(|| "count".into()), by: amount }
                }
                (WorkloadDataType::Set, Some(member), _) => TypedOp::AddMembers(vec![member.into()]),
                (WorkloadDataType::Set, None, Some(member)) => {
                    operation.value = Some(value_name(&member));
                    TypedOp::RemoveMembers(vec![member])
                }
                // The session knows no member that it could remove.
                (WorkloadDataType::Set, None, _) => {
                    operation.kind = OperationKind::Get;
                    return self.get(operation, timeout, session).await;
                }
            };
            let reply = traced_apply(&self.client, operation, change, timeout, session).await?;
            let is_absent = operation.kind == OperationKind::Delete && reply == 0;
            operation.outcome = if is_absent { OperationOutcome::NotFound } else { OperationOutcome::Ok };
            Ok(OpaqueContext::default())
        })
    }

    fn ping(&self) -> BoxFuture<'_, bool> {
        self.client.ping()
    }

    fn dump<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, Option<ReplicaDump>> {
        StoreClient::dump(&self.client, keys)
    }
}

/// Returns a string, the members of a set, or the values of a hash's fields.
pub(super) fn flatten(value: TypedValue) -> Vec<Bytes> {
    match value {
        TypedValue::String(string) => vec![string],
        TypedValue::Set(members) => members.into_iter().collect(),
        TypedValue::Hash(fields) => fields.into_values().collect(),
    }
}
