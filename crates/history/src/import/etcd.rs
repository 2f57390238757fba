//! The reports of etcd's robustness tests: one JSON object for each request of a client, as porcupine's operations are, with
//! when it was sent and answered. Keys are judged one by one, as registers. A lease that is revoked may take its keys with it.
//! Other requests about leases, compactions and reads of the past are counted and left out.

use std::collections::BTreeMap;

use super::edn::Edn;
use super::form::Form;
use super::{Act, Ending, ImportError, Imported, ImportedCall, Interpretation, Value};
use crate::history::Model;
use serde::Deserialize;

/// One line of `operations.json`. Fields that are not needed are left out.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Operation {
    #[serde(alias = "ClientID")]
    client_id: i64,
    input: Request,
    call: i64,
    output: Response,
    #[serde(rename = "Return")]
    returned: i64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Request {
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
    operations_on_success: Option<Vec<Part>>,
    #[serde(default)]
    operations_on_failure: Option<Vec<Part>>,
}

/// One part of a transaction: which field counts is told by its type.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Part {
    r#type: String,
    #[serde(default)]
    range: Option<RangeRequest>,
    #[serde(default)]
    put: Option<Put>,
    #[serde(default)]
    delete: Option<Delete>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Put {
    key: String,
    #[serde(default)]
    value: Written,
    /// 0 for none.
    #[serde(default, rename = "LeaseID")]
    lease: i64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Delete {
    key: String,
}

/// A value, or its hash if it is long.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Written {
    #[serde(default)]
    value: String,
    #[serde(default)]
    hash: u32,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Response {
    #[serde(default)]
    txn: Option<TxnResponse>,
    #[serde(default)]
    range: Option<Found>,
    #[serde(default)]
    revision: i64,
    #[serde(default)]
    error: String,
    #[serde(default)]
    client_error: String,
    /// It is known to have happened, though its client was not answered.
    #[serde(default, alias = "PartialResponse")]
    persisted: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TxnResponse {
    #[serde(default)]
    failure: bool,
    #[serde(default)]
    results: Option<Vec<Found>>,
}

#[derive(Debug, Default, Deserialize)]
struct Found {
    #[serde(default, rename = "KVs")]
    pairs: Option<Vec<KeyValue>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KeyValue {
    key: String,
    #[serde(default)]
    value: Written,
}

/// Gathers the operations of all clients.
#[derive(Debug, Default)]
pub(super) struct Reports {
    calls: Vec<ImportedCall>,
    processes: BTreeMap<i64, u32>,
    /// What was put with each lease: key and value.
    leased: BTreeMap<i64, Vec<(String, Value)>>,
    /// The leases revoked, each with a call that says when.
    revoked: Vec<(i64, ImportedCall)>,
    last_id: u64,
    seen: u64,
    left_out: u64,
}

impl Written {
    fn text(&self) -> Value {
        Some(if self.hash == 0 {
            Edn::Text(self.value.clone()).to_string()
        } else {
            format!("#hash {}", self.hash)
        })
    }
}

impl Found {
    /// What a read of one key found.
    fn of(&self, key: &str) -> Value {
        self.pairs.iter().flatten().find(|pair| pair.key == key).and_then(|pair| pair.value.text())
    }
}

impl Reports {
    /// Takes one operation.
    pub(super) fn push(&mut self, line: usize, object: serde_json::Value) -> Result<(), ImportError> {
        let operation: Operation = serde_json::from_value(object).map_err(|error| {
            ImportError::new(line, format!("no operation of etcd's robustness tests: {error}"))
        })?;
        self.seen += 1;
        let next = u32::try_from(self.processes.len()).expect("there are fewer clients than lines");
        let process = *self.processes.entry(operation.client_id).or_insert(next);
        let time = |time: i64| u64::try_from(time).unwrap_or(0);
        let ending = operation.output.ending();
        // Reports that share a line are counted on from it.
        self.last_id = (line as u64).max(self.last_id + 1);
        let call = |key, act| ImportedCall {
            id: self.last_id,
            process,
            key,
            start: time(operation.call),
            end: (ending != Ending::Unknown).then(|| time(operation.returned)),
            ending,
            act,
        };
        for put in operation.puts().filter(|put| put.lease != 0) {
            self.leased.entry(put.lease).or_default().push((put.key.clone(), put.value.text()));
        }
        let acts = operation.acts();
        match &operation.input.lease_revoke {
            Some(revoke) if ending != Ending::Failed => {
                self.revoked.push((revoke.lease, call(String::new(), Act::Write(None))));
            }
            _ => self.left_out += u64::from(acts.is_empty()),
        }
        self.calls.extend(acts.into_iter().map(|(key, act)| call(key, act)));
        Ok(())
    }

    pub(super) fn finish(mut self) -> Imported {
        for (lease, revoke) in self.revoked {
            // A key is gone with its lease, unless it was put again without it: so each may have been deleted or not.
            for (key, value) in self.leased.get(&lease).into_iter().flatten().cloned() {
                let act = Act::CompareAndSet(value, None);
                self.calls.push(ImportedCall { key, act, end: None, ending: Ending::Unknown, ..revoke });
            }
        }
        self.calls.sort_by_cached_key(|call| (call.start, call.id));
        // Times may count from any moment.
        let zero = self.calls.first().map_or(0, |call| call.start);
        for call in &mut self.calls {
            call.start -= zero;
            call.end = call.end.map(|end| end.saturating_sub(zero));
        }
        Imported {
            calls: self.calls,
            model: Model::Register,
            events: self.seen,
            left_out: self.left_out,
            is_timed: true,
            is_told: true,
            is_skewed: false,
            initial_writes: 0,
            interpretation: Interpretation {
                read_as: vec![Form::Etcd.description().to_owned()],
                ..Interpretation::default()
            },
        }
    }
}

impl Response {
    fn ending(&self) -> Ending {
        if !self.client_error.is_empty() {
            Ending::Failed
        } else if !self.error.is_empty() || self.persisted {
            Ending::Unknown
        } else {
            Ending::Answered
        }
    }
}

impl Operation {
    /// All that it may have put.
    fn puts(&self) -> impl Iterator<Item = &Put> {
        let parts =
            self.input.txn.iter().flat_map(|txn| [&txn.operations_on_success, &txn.operations_on_failure]);
        parts.flatten().flatten().filter_map(|part| part.put.as_ref())
    }

    /// What it did, key by key.
    fn acts(&self) -> Vec<(String, Act)> {
        // A read that asked for no agreement may be old, and one of the past is.
        let is_now = |range: &RangeRequest| range.revision == 0 && self.output.revision >= 0;
        let none = Found::default();
        match (&self.input.range, &self.input.txn) {
            (Some(range), _) if self.input.r#type == "range" && is_now(range) => {
                reads(range, self.output.range.as_ref().unwrap_or(&none))
            }
            (_, Some(txn)) if self.input.r#type == "txn" => {
                let response = self.output.txn.as_ref();
                let failed = response.is_some_and(|txn| txn.failure);
                let done = if failed { &txn.operations_on_failure } else { &txn.operations_on_success };
                let results = response.and_then(|txn| txn.results.as_deref()).unwrap_or_default();
                let parts = done.iter().flatten().enumerate();
                parts.flat_map(|(at, part)| part.acts(results.get(at).unwrap_or(&none))).collect()
            }
            _ => Vec::new(),
        }
    }
}

impl Part {
    fn acts(&self, found: &Found) -> Vec<(String, Act)> {
        match (self.r#type.as_str(), &self.put, &self.delete, &self.range) {
            ("put-operation", Some(put), ..) => vec![(put.key.clone(), Act::Write(put.value.text()))],
            ("delete-operation", _, Some(delete), _) => vec![(delete.key.clone(), Act::Write(None))],
            ("range-operation", .., Some(range)) => reads(range, found),
            _ => Vec::new(),
        }
    }
}

/// A read of one key, or of those that it found of many.
fn reads(range: &RangeRequest, found: &Found) -> Vec<(String, Act)> {
    if range.end.is_empty() {
        return vec![(range.start.clone(), Act::Read(found.of(&range.start)))];
    }
    let pairs = found.pairs.iter().flatten();
    pairs.map(|pair| (pair.key.clone(), Act::Read(pair.value.text()))).collect()
}
