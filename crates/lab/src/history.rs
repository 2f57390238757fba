//! The history of the clients' requests, and its translation for the consistency checker of `chinwag-history`.
//!
//! The checker takes one data model at a time, and needs every put to have its own value. A script may mix
//! buckets of all kinds and repeat values, so the keys are divided by model, and each value is recorded with the
//! number of its put, as in `milk#3`.

mod record;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_history::explain::missed_writes;
use chinwag_history::history::{DataModel, History, HistoryHeader, Operation, OperationOutcome, RecordedDot};
use chinwag_node::BucketKind;
use serde_json::json;

pub(crate) use self::record::{RecordedRequest, describe_request, new_record};
pub(crate) use self::verdict::{HistoryCondition, HistoryProperty, RequestFilter};
use crate::failure::{Failure, FailureCode};
use crate::text::{join, quote, row, table, utf8};

/// The data models that a lab's keys can have, by name.
pub(crate) const MODELS: [(&str, DataModel); 4] = [
    ("siblings", DataModel::Siblings),
    ("register", DataModel::Register),
    ("counter", DataModel::Counter),
    ("set", DataModel::Set),
];

/// The reads and writes of one cluster's clients, in the order of their start.
#[derive(Debug, Default)]
pub(crate) struct LabHistory {
    requests: Vec<RecordedRequest>,
    /// The clients in the order of their first requests.
    clients: Vec<String>,
    /// The shortest delete retention of any bucket with siblings.
    delete_retention: Option<Duration>,
}

impl LabHistory {
    /// Records a bucket that the clients may use.
    pub(crate) fn add_bucket(&mut self, kind: BucketKind, delete_retention: Duration) {
        if kind.has_siblings() {
            self.delete_retention =
                Some(delete_retention.min(self.delete_retention.unwrap_or(Duration::MAX)));
        }
    }

    /// Adds a request that has begun, and assigns its number and its session.
    pub(crate) fn begin(&mut self, request: &mut RecordedRequest) {
        request.operation.id =
            self.requests.last().map_or(1, |last| last.operation.id + last.members.len().max(1) as u64);
        if !self.clients.contains(&request.client) {
            self.clients.push(request.client.clone());
        }
        let earlier_clients = self.clients.iter().take_while(|client| **client != request.client);
        request.operation.session = earlier_clients.map(|_| 1).sum();
        self.requests.push(request.clone());
    }

    /// Replaces the record of a request that has ended.
    pub(crate) fn finish(&mut self, request: RecordedRequest) {
        let index = self.index_of(request.operation.id);
        self.requests[index] = request;
    }

    pub(crate) fn mark_stale(&mut self, read: u64) {
        let index = self.index_of(read);
        self.requests[index].result += " (stale)";
    }

    /// Returns true if some request may have written `value` to `key`.
    pub(crate) fn has_put(&self, key: &str, value: &str) -> bool {
        let mut puts =
            self.requests.iter().filter(|request| !is_rejected(&request.operation)).map(|it| &it.operation);
        puts.any(|put| put.key == key && put.value.as_deref() == Some(value))
    }

    /// Returns the request to which the operation `id` belongs.
    pub(crate) fn request(&self, id: u64) -> &RecordedRequest {
        &self.requests[self.index_of(id)]
    }

    fn index_of(&self, id: u64) -> usize {
        self.requests.partition_point(|request| request.operation.id <= id) - 1
    }

    /// Returns the data model of each key. A key has none if its writes imply none, or several.
    fn models(&self) -> BTreeMap<&str, Option<DataModel>> {
        let (writes, others): (Vec<_>, Vec<_>) = self
            .requests
            .iter()
            .partition(|request| request.operation.is_write() && !is_rejected(&request.operation));
        let mut models = BTreeMap::new();
        for write in writes {
            let model = models.entry(write.operation.key.as_str()).or_insert(write.model);
            *model = model.filter(|_| *model == write.model);
        }
        for read in others.into_iter().filter(|request| !request.operation.is_write()) {
            models.entry(read.operation.key.as_str()).or_insert(read.model);
        }
        models
    }

    /// Returns the checker's history of the selected keys, all of which must have `model`.
    fn of_model(&self, model: DataModel, is_selected: impl Fn(&str) -> bool) -> History {
        let belongs = |request: &&RecordedRequest| {
            let fits = request.model == Some(model) || !request.operation.is_write();
            fits && is_selected(&request.operation.key)
        };
        let mut operations =
            Vec::from_iter(self.requests.iter().filter(belongs).flat_map(|it| it.operations()));
        if !model.is_mergeable() {
            number_values(&mut operations);
        }
        let configuration = json!({ "clients": self.clients });
        let delete_retention_ns =
            self.delete_retention.unwrap_or_default().as_nanos().try_into().unwrap_or(u64::MAX);
        let header = HistoryHeader { model, configuration, delete_retention_ns, ..HistoryHeader::default() };
        History { header, operations, ..History::default() }
    }

    /// Returns the history of each data model that the clients have used, with the model's name.
    fn by_model(&self) -> Vec<(&'static str, History)> {
        let models = self.models();
        let history_of = |model| self.of_model(model, |key| models.get(key) == Some(&Some(model)));
        let histories = MODELS.into_iter().map(|(name, model)| (name, history_of(model)));
        histories.filter(|(_, history)| !history.operations.is_empty()).collect()
    }

    /// Returns the keys of the selected reads that the checker cannot judge.
    fn unjudged_keys(&self, is_selected: impl Fn(&Operation) -> bool) -> Option<String> {
        let models = self.models();
        let reads = self
            .requests
            .iter()
            .map(|request| &request.operation)
            .filter(|it| it.is_answered_read() && is_selected(it));
        let keys = BTreeSet::from_iter(reads.map(|read| &*read.key).filter(|key| models[key].is_none()));
        (!keys.is_empty()).then(|| join(keys.into_iter().map(quote), ", "))
    }

    /// Returns the acknowledged writes that `read` has missed, in the order of their acknowledgement.
    pub(crate) fn missed_by(&self, read: &Operation) -> Vec<&RecordedRequest> {
        let Some(&Some(model)) = self.models().get(read.key.as_str()) else { return Vec::new() };
        let history = self.of_model(model, |key| key == read.key);
        let missed = missed_writes(&history, read);
        let mut requests = Vec::from_iter(missed.into_iter().map(|write| self.request(write.id)));
        requests.dedup_by_key(|request| request.operation.id);
        requests
    }

    /// Lists all requests, and the verdict on each property.
    pub(crate) fn describe(&self) -> String {
        if self.requests.is_empty() {
            return "no requests".to_owned();
        }
        let rows = self.requests.iter().map(RecordedRequest::row);
        let verdicts = HistoryProperty::ALL
            .map(|property| self.verdict(property, &RequestFilter::default()).summary(property));
        let heading = row(["number", "start", "end", "request", "result"]);
        format!(
            "{}\n\n{}{}",
            table([heading].into_iter().chain(rows)),
            verdicts.join("\n"),
            self.repetition_note()
        )
    }

    /// Returns a further line of output if two puts wrote the same value to a key, and otherwise an empty string.
    fn repetition_note(&self) -> &'static str {
        let has_versions =
            |request: &&RecordedRequest| request.model.is_some_and(|model| !model.is_mergeable());
        let puts = self.requests.iter().filter(has_versions).map(|request| &request.operation);
        let mut written = BTreeSet::new();
        if puts.filter(|put| put.value.is_some()).all(|put| written.insert((&put.key, &put.value))) {
            return "";
        }
        "\nnote: some puts wrote equal values, which the checker treats as different versions"
    }

    /// Returns the contents of a history file, and a remark on the keys that it omits. `model` selects the keys,
    /// and may be `None` if all keys have one model.
    pub(crate) fn export(&self, model: Option<DataModel>) -> Result<(String, String), Failure> {
        let mut histories = self.by_model();
        histories.retain(|(_, history)| model.is_none_or(|model| model == history.header.model));
        let history = match &histories[..] {
            [(_, history)] => history,
            [] => return Err(FailureCode::Invalid.because("there are no requests that the file could hold")),
            _ => {
                let options = join(histories.iter().map(|(name, _)| format!("`model={name}`")), " or ");
                let failure = FailureCode::Invalid.because("the keys have several data models");
                return Err(failure.with_hint(&format!("add {options}")));
            }
        };
        let file = history.write(Vec::new()).expect("writing to memory does not fail");
        // The format cannot express a member that was added to sets twice.
        History::read(&file[..])
            .map_err(|error| FailureCode::Invalid.because(format!("the file would be invalid: {error}")))?;
        let omitted =
            self.unjudged_keys(|_| true).map(|keys| format!("the file omits {keys}; see `help history`"));
        Ok((utf8(&file), omitted.unwrap_or_default()))
    }
}

pub(crate) fn is_rejected(operation: &Operation) -> bool {
    matches!(operation.outcome, OperationOutcome::Rejected { .. })
}

/// Appends the number of its put to each written and each returned value.
fn number_values(operations: &mut [Operation]) {
    let mut puts: BTreeMap<(String, String), Vec<&mut Operation>> = BTreeMap::new();
    let mut reads = Vec::new();
    for operation in operations {
        let Some(value) = operation.value.take() else {
            reads.push(operation);
            continue;
        };
        operation.value = Some(format!("{value}#{}", operation.id));
        if !is_rejected(operation) {
            puts.entry((operation.key.clone(), value)).or_default().push(operation);
        }
    }
    for read in reads {
        for version in &mut read.returned {
            let equal = version.value.clone().and_then(|value| puts.get_mut(&(read.key.clone(), value)));
            if let Some(put) = equal.and_then(|equal| find_writer(equal, version.dot, read.done)) {
                put.dot.get_or_insert(version.dot);
                version.value.clone_from(&put.value);
            }
        }
    }
}

/// Returns the put that created the version `dot`, which a read returned at `done_ns`. `puts` are the puts of that
/// version's value, in the order of their start. A put without a response has no dot, so the earliest is chosen.
fn find_writer<'a>(
    puts: &'a mut [&mut Operation],
    dot: RecordedDot,
    done_ns: Option<u64>,
) -> Option<&'a mut Operation> {
    let begun = &puts[..puts.partition_point(|put| Some(put.sent) < done_ns)];
    let with_dot = |dot| begun.iter().position(|put| put.dot == dot);
    // A put that was forwarded twice has a second dot.
    let index = with_dot(Some(dot)).or_else(|| with_dot(None)).or_else(|| begun.len().checked_sub(1))?;
    Some(puts[index])
}
