//! Import of the reports of etcd's robustness tests. A report has one JSON object per client request, in the
//! shape of a Porcupine operation with call and return times. Each key is checked as a separate register.
//! Revoking a lease may delete its keys. Other lease requests, compactions and reads of old revisions are
//! counted and skipped.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::edn::Edn;
use super::file_format::FileFormat;
use super::{
    CallAction, CallOutcome, FileInterpretation, ImportError, ImportedCall, ImportedHistory, RegisterValue,
};
use crate::history::DataModel;

/// One line of `operations.json`, without the fields that the check does not need.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EtcdOperation {
    #[serde(alias = "ClientID")]
    client_id: i64,
    input: EtcdRequest,
    call: i64,
    output: EtcdResponse,
    #[serde(rename = "Return")]
    returned: i64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EtcdRequest {
    r#type: String,
    #[serde(default)]
    range: Option<RangeRequest>,
    #[serde(default)]
    txn: Option<TxnRequest>,
    #[serde(default)]
    lease_revoke: Option<LeaseRevoke>,
}

#[derive(Debug, Deserialize)]
struct LeaseRevoke {
    #[serde(default, rename = "LeaseID")]
    lease: i64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RangeRequest {
    start: String,
    #[serde(default)]
    end: String,
    #[serde(default)]
    revision: i64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TxnRequest {
    #[serde(default)]
    operations_on_success: Option<Vec<TxnOperation>>,
    #[serde(default)]
    operations_on_failure: Option<Vec<TxnOperation>>,
}

/// One operation of a transaction. Its type says which field is set.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TxnOperation {
    r#type: String,
    #[serde(default)]
    range: Option<RangeRequest>,
    #[serde(default)]
    put: Option<PutRequest>,
    #[serde(default)]
    delete: Option<DeleteRequest>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PutRequest {
    key: String,
    #[serde(default)]
    value: ValueOrHash,
    /// The lease id, or 0 for none.
    #[serde(default, rename = "LeaseID")]
    lease: i64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DeleteRequest {
    key: String,
}

/// A value, or its hash if it is long.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ValueOrHash {
    #[serde(default)]
    value: String,
    #[serde(default)]
    hash: u32,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EtcdResponse {
    #[serde(default)]
    txn: Option<TxnResponse>,
    #[serde(default)]
    range: Option<RangeResponse>,
    #[serde(default)]
    revision: i64,
    #[serde(default)]
    error: String,
    #[serde(default)]
    client_error: String,
    /// The request is known to have taken effect, although its client got no response.
    #[serde(default, alias = "PartialResponse")]
    persisted: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TxnResponse {
    #[serde(default)]
    failure: bool,
    #[serde(default)]
    results: Option<Vec<RangeResponse>>,
}

#[derive(Debug, Default, Deserialize)]
struct RangeResponse {
    #[serde(default, rename = "KVs")]
    pairs: Option<Vec<KeyValue>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KeyValue {
    key: String,
    #[serde(default)]
    value: ValueOrHash,
}

/// Collects the operations of all clients.
#[derive(Debug, Default)]
pub(super) struct EtcdImporter {
    calls: Vec<ImportedCall>,
    processes: BTreeMap<i64, u32>,
    /// The keys and values put with each lease.
    leased: BTreeMap<i64, Vec<(String, RegisterValue)>>,
    /// The revoked leases, each with a call that holds the time of the revocation.
    revoked: Vec<(i64, ImportedCall)>,
    last_id: u64,
    event_count: u64,
    skipped: u64,
}

impl ValueOrHash {
    fn text(&self) -> RegisterValue {
        Some(if self.hash == 0 {
            Edn::Text(self.value.clone()).to_string()
        } else {
            format!("#hash {}", self.hash)
        })
    }
}

impl RangeResponse {
    /// Returns the value of `key` in the result.
    fn value_of(&self, key: &str) -> RegisterValue {
        self.pairs.iter().flatten().find(|pair| pair.key == key).and_then(|pair| pair.value.text())
    }
}

impl EtcdImporter {
    /// Adds one operation.
    pub(super) fn push(&mut self, line: usize, object: serde_json::Value) -> Result<(), ImportError> {
        let operation: EtcdOperation = serde_json::from_value(object).map_err(|error| {
            ImportError::new(line, format!("invalid operation in an etcd robustness report: {error}"))
        })?;
        self.event_count += 1;
        let next = u32::try_from(self.processes.len()).expect("there are fewer clients than lines");
        let process = *self.processes.entry(operation.client_id).or_insert(next);
        let time = |time: i64| u64::try_from(time).unwrap_or(0);
        let outcome = operation.output.outcome();
        // Operations that share a line get consecutive ids.
        self.last_id = (line as u64).max(self.last_id + 1);
        let call = |key, action| ImportedCall {
            id: self.last_id,
            process,
            key,
            start: time(operation.call),
            end: (outcome != CallOutcome::Unknown).then(|| time(operation.returned)),
            outcome,
            action,
        };
        for put in operation.puts().filter(|put| put.lease != 0) {
            self.leased.entry(put.lease).or_default().push((put.key.clone(), put.value.text()));
        }
        let actions = operation.actions();
        match &operation.input.lease_revoke {
            Some(revoke) if outcome != CallOutcome::Failed => {
                self.revoked.push((revoke.lease, call(String::new(), CallAction::Write(None))));
            }
            _ => self.skipped += u64::from(actions.is_empty()),
        }
        self.calls.extend(actions.into_iter().map(|(key, action)| call(key, action)));
        Ok(())
    }

    pub(super) fn finish(mut self) -> ImportedHistory {
        for (lease, revoke) in self.revoked {
            // Revoking a lease deletes a key unless the key was overwritten without the lease, so each delete
            // has an unknown outcome.
            for (key, value) in self.leased.get(&lease).into_iter().flatten().cloned() {
                let action = CallAction::CompareAndSet(value, None);
                self.calls.push(ImportedCall {
                    key,
                    action,
                    end: None,
                    outcome: CallOutcome::Unknown,
                    ..revoke
                });
            }
        }
        self.calls.sort_by_cached_key(|call| (call.start, call.id));
        // Timestamps may have any origin.
        let origin_ns = self.calls.first().map_or(0, |call| call.start);
        for call in &mut self.calls {
            call.start -= origin_ns;
            call.end = call.end.map(|end| end.saturating_sub(origin_ns));
        }
        ImportedHistory {
            calls: self.calls,
            model: DataModel::Register,
            events: self.event_count,
            skipped: self.skipped,
            is_timed: true,
            has_invocations: true,
            has_known_writers: true,
            clock_bound_ns: 0,
            initial_writes: 0,
            final_reads: [].into(),
            interpretation: FileInterpretation {
                read_as: vec![FileFormat::Etcd.description().to_owned()],
                ..FileInterpretation::default()
            },
        }
    }
}

impl EtcdResponse {
    fn outcome(&self) -> CallOutcome {
        if !self.client_error.is_empty() {
            CallOutcome::Failed
        } else if !self.error.is_empty() || self.persisted {
            CallOutcome::Unknown
        } else {
            CallOutcome::Answered
        }
    }
}

impl EtcdOperation {
    /// Returns the puts of both branches of the transaction.
    fn puts(&self) -> impl Iterator<Item = &PutRequest> {
        let parts =
            self.input.txn.iter().flat_map(|txn| [&txn.operations_on_success, &txn.operations_on_failure]);
        parts.flatten().flatten().filter_map(|part| part.put.as_ref())
    }

    /// Returns the operation's effect on each key.
    fn actions(&self) -> Vec<(String, CallAction)> {
        // Serializable reads may be stale and reads of an old revision are, so both are skipped.
        let is_current = |range: &RangeRequest| range.revision == 0 && self.output.revision >= 0;
        let none = RangeResponse::default();
        match (&self.input.range, &self.input.txn) {
            (Some(range), _) if self.input.r#type == "range" && is_current(range) => {
                reads(range, self.output.range.as_ref().unwrap_or(&none))
            }
            (_, Some(txn)) if self.input.r#type == "txn" => {
                let response = self.output.txn.as_ref();
                let failed = response.is_some_and(|txn| txn.failure);
                let executed = if failed { &txn.operations_on_failure } else { &txn.operations_on_success };
                let results = response.and_then(|txn| txn.results.as_deref()).unwrap_or_default();
                let parts = executed.iter().flatten().enumerate();
                parts.flat_map(|(index, part)| part.actions(results.get(index).unwrap_or(&none))).collect()
            }
            _ => Vec::new(),
        }
    }
}

impl TxnOperation {
    fn actions(&self, result: &RangeResponse) -> Vec<(String, CallAction)> {
        match (self.r#type.as_str(), &self.put, &self.delete, &self.range) {
            ("put-operation", Some(put), ..) => vec![(put.key.clone(), CallAction::Write(put.value.text()))],
            ("delete-operation", _, Some(delete), _) => vec![(delete.key.clone(), CallAction::Write(None))],
            ("range-operation", .., Some(range)) => reads(range, result),
            _ => Vec::new(),
        }
    }
}

/// Converts a range request to a read of its single key, or to one read per key that it returned.
fn reads(range: &RangeRequest, result: &RangeResponse) -> Vec<(String, CallAction)> {
    if range.end.is_empty() {
        return vec![(range.start.clone(), CallAction::Read(result.value_of(&range.start)))];
    }
    let pairs = result.pairs.iter().flatten();
    pairs.map(|pair| (pair.key.clone(), CallAction::Read(pair.value.text()))).collect()
}
