//! The workload's client for linearizable registers. A write that is based on an earlier operation becomes
//! a compare-and-set.

use std::time::Duration;

use chinwag_client::{Client, Expectation, RegisterError, VersionedValue};
use chinwag_history::history::{Operation, OperationKind, OperationOutcome, RecordedDot, RecordedVersion};
use futures_util::future::BoxFuture;

use super::store_client::{
    OpaqueContext, OperationFailure, OperationFuture, ReplicaDump, SessionHandle, StoreClient,
};
use crate::workload::value_name;

/// A client for a bucket of kind `register`. The history records a register version as a dot of actor 0.
#[derive(Debug, Clone)]
pub struct RegisterClient(pub Client);

impl StoreClient for RegisterClient {
    fn get<'a>(
        &'a self,
        operation: &'a mut Operation,
        timeout: Duration,
        _: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            let found = self.0.clone().with_timeout(timeout).read(operation.key.clone()).await?;
            Ok(OpaqueContext::new(record_read(operation, found)))
        })
    }

    fn write<'a>(
        &'a self,
        operation: &'a mut Operation,
        value: Option<Vec<u8>>,
        basis: Option<(u64, OpaqueContext)>,
        timeout: Duration,
        _: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            let client = self.0.clone().with_timeout(timeout);
            let key = operation.key.clone();
            let deletes = value.is_none();
            let mut change = match value {
                Some(value) => client.write(key, value),
                None => client.delete_register(key),
            };
            if let Some((id, context)) = basis
                && let Some(expect) = context.get::<Expectation>()
            {
                (operation.basis, change) = (Some(id), change.expecting(expect));
            }
            match change.await {
                Ok(version) => {
                    (operation.outcome, operation.dot) =
                        (OperationOutcome::Ok, Some(RecordedDot::from((0, version))));
                    operation.store_order = Some(version);
                    let expect = if deletes { Expectation::Absent } else { Expectation::Version(version) };
                    Ok(OpaqueContext::new(expect))
                }
                // A failed compare-and-set is recorded as a read. If its value is ever observed, the checker
                // finds no write for it.
                Err(RegisterError::Mismatch { current }) => {
                    (operation.kind, operation.value, operation.basis) = (OperationKind::Get, None, None);
                    Ok(OpaqueContext::new(record_read(operation, current)))
                }
                Err(RegisterError::NotApplied(error)) => Err(OperationFailure {
                    outcome: OperationOutcome::Rejected { reason: error.to_string() },
                    should_fail_over: error.is_node_failure(),
                }),
                Err(RegisterError::Unknown { reason, .. }) => Err(OperationFailure {
                    outcome: OperationOutcome::Unknown { reason: reason.message() },
                    should_fail_over: reason.is_node_failure(),
                }),
            }
        })
    }

    fn ping(&self) -> BoxFuture<'_, bool> {
        self.0.ping()
    }

    /// The state of a single acceptor is not meaningful by itself.
    fn dump<'a>(&'a self, _: &'a [String]) -> BoxFuture<'a, Option<ReplicaDump>> {
        Box::pin(async move { None })
    }
}

/// Records a read's result in `operation`, and returns the precondition for a write based on it: the version
/// if that is even, and otherwise the value.
fn record_read(operation: &mut Operation, found: Option<VersionedValue>) -> Expectation {
    let Some(VersionedValue { value, version, .. }) = found else {
        operation.outcome = OperationOutcome::NotFound;
        return Expectation::Absent;
    };
    operation.outcome = OperationOutcome::Ok;
    operation.returned =
        vec![RecordedVersion { value: Some(value_name(&value)), dot: RecordedDot::from((0, version)) }];
    operation.store_order = Some(version);
    if version % 2 == 0 { Expectation::Version(version) } else { Expectation::Value(value) }
}
