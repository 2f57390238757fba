//! Builds the history of an application from two sources. The nodes know the versions that each attempt has read or
//! written. Only the devices know when a request began and ended, and whether a response has arrived.
//!
//! All attempts with one idempotency key are one write, although each attempt may have created a version with a dot of
//! its own. The history names such a write by its first dot.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use chinwag_client::typed::{Expiry, TypedReply};
use chinwag_client::{Consistency, RequestError};
use chinwag_history::history::{Operation, OperationOutcome, RecordedDot};
use chinwag_node::{Bucket, buckets};
use chinwag_protocol::register::RegisterOutcome;
use chinwag_protocol::wire::{KeyRequest, PlainWrite, Request, Response, WriteBasis, WriteIdentity};
use ring::digest::{SHA256, digest};
use serde::Deserialize;

use crate::failure::FailureCode;
use crate::history::{LabHistory, RecordedRequest, is_rejected, new_record};
use crate::language::command::KeyOperation;
use crate::text::utf8;

/// A longer value is recorded as its hash.
const VALUE_BYTES_MAX: usize = 64;

/// One HTTP request: the index of its [`DeviceRequest`], and its number among the attempts at that request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(super) struct AttemptId(usize, u32);

/// One request with all its attempts, as its device has seen it.
#[derive(Debug, Deserialize)]
pub(super) struct DeviceRequest {
    device: String,
    /// `None` for a listing or a watch.
    pub(super) is_write: Option<bool>,
    pub(super) sent_ns: u64,
    pub(super) done_ns: u64,
    /// The number of the last attempt.
    attempts: u32,
    /// `None` if the application has stopped waiting, or is still waiting.
    pub(super) has_failed: Option<bool>,
    /// The index of the application's operation to which the request belongs, if any.
    pub(super) operation: Option<usize>,
}

/// The reads and writes that have reached the nodes, in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct AttemptLog {
    buckets: BTreeMap<String, Bucket>,
    attempts: Vec<Attempt>,
}

/// The part of one attempt that concerns one key.
#[derive(Debug, Clone)]
struct Attempt {
    id: AttemptId,
    record: RecordedRequest,
    idempotency_key: Option<u64>,
    sent_context: Option<Bytes>,
    returned_context: Bytes,
    has_error: bool,
}

impl AttemptLog {
    pub(super) fn add_buckets(&mut self, buckets: &[Bucket]) {
        self.buckets.extend(buckets.iter().map(|bucket| (bucket.name.clone(), bucket.clone())));
    }

    pub(super) fn is_for_register(&self, request: &KeyRequest) -> bool {
        self.bucket_of(request).is_some_and(|bucket| bucket.kind.has_registers())
    }

    fn bucket_of(&self, request: &KeyRequest) -> Option<&Bucket> {
        self.buckets.get(request.target().0.unwrap_or(buckets::DEFAULT))
    }

    /// Logs a request that has reached `node`. Returns its index, or `None` unless it reads or writes one key.
    pub(super) fn begin(&mut self, id: AttemptId, node: &str, request: &Request) -> Option<usize> {
        let Request::Key(request) = request else { return None };
        let (bucket, (_, key)) = (self.bucket_of(request)?, request.target());
        // The checker has no model of a key that expires, of a list on a register, or of several operations in one write.
        let mut has_model = bucket.ttl.is_none();
        let (options, operation, idempotency_key, sent_context) = match request {
            KeyRequest::Read(read) => (read.options, KeyOperation::Get, None, None),
            KeyRequest::Write(write) => {
                let plain =
                    write.as_plain_write().filter(|_| !(write.wants_replies && bucket.kind.is_typed()));
                let operation = if let Some(PlainWrite { value, expiry }) = plain {
                    has_model &= matches!(expiry, None | Some(Expiry::Never));
                    value.map_or(KeyOperation::Delete, |value| KeyOperation::Put {
                        value: shortened(utf8(value)),
                        is_blind: false,
                        ttl: None,
                    })
                } else {
                    has_model &= bucket.kind.is_typed() && write.operations.len() == 1;
                    KeyOperation::Typed(write.operations.first()?.clone())
                };
                let idempotency_key = write.identity.and_then(|identity| match identity {
                    WriteIdentity::IdempotencyKey(key) => Some(key),
                    WriteIdentity::KeyedOperation(id) => Some(id.client),
                    WriteIdentity::Operation { .. } => None,
                });
                let context = match &write.basis {
                    Some(WriteBasis::Context(context)) => Some(context.clone()),
                    Some(WriteBasis::Condition(_)) | None => None,
                };
                (write.options, operation, idempotency_key, context)
            }
            KeyRequest::Resolve { .. } => return None,
        };
        let level = if bucket.kind.has_registers() { Consistency::Quorum } else { options.consistency };
        let key = format!("{}/{}", bucket.name, key.escape_ascii());
        let mut record = new_record("", node, level, &key, &operation, bucket.kind);
        record.model = record.model.filter(|_| has_model);
        record.members = record.members.into_iter().map(shortened).collect();
        record.operation.outcome = no_response();
        self.attempts.push(Attempt {
            id,
            record,
            idempotency_key,
            sent_context,
            returned_context: Bytes::new(),
            has_error: false,
        });
        Some(self.attempts.len() - 1)
    }

    /// Logs the node's response to the request with this `index`.
    pub(super) fn finish(&mut self, index: usize, response: &Response) {
        let Attempt { record, returned_context, has_error, .. } = &mut self.attempts[index];
        match response {
            Response::Get(found) => {
                let siblings = found.siblings.iter().map(|sibling| (sibling.dot, &sibling.value));
                record.set_found(siblings, found.collection.as_ref(), found.metadata.clone());
                returned_context.clone_from(&found.context);
            }
            Response::Put(written) => {
                record.set_written(written.dot, written.timestamp, written.replicas.clone());
                if let [Ok(TypedReply::Integer(count))] = written.replies[..] {
                    record.set_changed_members(count);
                }
                returned_context.clone_from(&written.context);
            }
            Response::Register(register) => match &register.outcome {
                RegisterOutcome::Found(found) => {
                    record.set_register(found.as_ref().map(|it| (it.version, &it.value)))
                }
                RegisterOutcome::Applied(version) | RegisterOutcome::Replied(Some(version), _) => {
                    record.set_register_version(*version)
                }
                RegisterOutcome::Mismatch(_)
                | RegisterOutcome::Cancelled
                | RegisterOutcome::Replied(None, _) => {
                    record.set_failure(&FailureCode::Mismatch.because("the condition did not hold"))
                }
                RegisterOutcome::Forgotten(_) => {}
            },
            Response::Error(error) => {
                record.set_failure(&RequestError::from(error.clone()).into());
                *has_error = true;
            }
            _ => {}
        }
        for version in &mut record.operation.returned {
            version.value = version.value.take().map(shortened);
        }
    }

    /// Returns the indexes of the batches that have succeeded as a whole, but have failed for some key.
    pub(super) fn partly_failed(&self, requests: &[DeviceRequest]) -> BTreeSet<usize> {
        let has_failed = |attempt: &&Attempt| {
            attempt.has_error
                && requests.get(attempt.id.0).is_some_and(|request| request.has_received(attempt.id))
        };
        self.attempts.iter().filter(has_failed).map(|attempt| attempt.id.0).collect()
    }

    /// Returns the history of `requests`. It omits the failed requests that certainly had no effect. Also returns
    /// the index of the request for each id in that history.
    pub(super) fn history(&self, requests: &[DeviceRequest]) -> (LabHistory, BTreeMap<u64, usize>) {
        let mut attempts = Vec::from_iter(
            self.attempts.iter().filter_map(|attempt| attempt.seen_from(requests.get(attempt.id.0)?)),
        );
        learn_dots(&mut attempts);
        unify_dots(&mut attempts);
        attempts.sort_by_key(|attempt| attempt.record.operation.sent);

        let mut history = LabHistory::default();
        self.buckets.values().for_each(|bucket| history.add_bucket(bucket.kind, bucket.delete_retention));
        let mut keyed_writes = BTreeMap::new();
        let mut contexts: BTreeMap<_, u64> = BTreeMap::new();
        let mut request_indexes = BTreeMap::new();
        for Attempt {
            id: AttemptId(request_index, _),
            mut record,
            idempotency_key,
            sent_context,
            returned_context,
            ..
        } in attempts
        {
            let key = record.operation.key.clone();
            let retry_key = idempotency_key
                .filter(|_| !is_rejected(&record.operation))
                .map(|number| (key.clone(), number));
            let is_answered = record.operation.is_answered();
            if let Some(&id) = retry_key.as_ref().and_then(|retry_key| keyed_writes.get(retry_key)) {
                record = with_retry(history.request(id).clone(), record.operation);
                history.finish(record.clone());
            } else {
                record.operation.basis =
                    sent_context.and_then(|context| contexts.get(&(key.clone(), context)).copied());
                history.begin(&mut record);
                request_indexes.insert(record.operation.id, request_index);
                keyed_writes.extend(retry_key.map(|retry_key| (retry_key, record.operation.id)));
            }
            // Of the operations that have returned equal contexts, the first one to end precedes every use.
            if is_answered {
                let first = contexts.entry((key, returned_context)).or_insert(record.operation.id);
                if record.operation.done < history.request(*first).operation.done {
                    *first = record.operation.id;
                }
            }
        }
        (history, request_indexes)
    }
}

impl DeviceRequest {
    fn has_received(&self, AttemptId(_, number): AttemptId) -> bool {
        self.has_failed == Some(false) && number == self.attempts
    }
}

impl Attempt {
    /// Returns this attempt with the times and the outcome that its device has seen, unless the attempt has neither
    /// changed the key nor produced the device's result.
    fn seen_from(&self, request: &DeviceRequest) -> Option<Self> {
        let is_received = request.has_received(self.id);
        let may_have_written = self.record.operation.is_write() && !is_rejected(&self.record.operation);
        let mut attempt = (is_received || may_have_written).then(|| self.clone())?;
        attempt.record.client.clone_from(&request.device);
        let operation = &mut attempt.record.operation;
        (operation.intended, operation.sent, operation.done) =
            (request.sent_ns, request.sent_ns, Some(request.done_ns));
        if !is_received {
            operation.outcome = no_response();
        }
        Some(attempt)
    }
}

/// Adds a later attempt to `write`. The write ends with its first acknowledgement.
fn with_retry(mut write: RecordedRequest, retry: Operation) -> RecordedRequest {
    let first = &write.operation;
    if retry.answered_at().unwrap_or(u64::MAX) <= first.answered_at().unwrap_or(u64::MAX) {
        let &Operation { id, session, intended, sent, basis, dot, .. } = first;
        write.operation = Operation { id, session, intended, sent, basis, dot: retry.dot.or(dot), ..retry };
    }
    write
}

/// A write that has timed out reports no dot. Assigns each unexplained version that a read has returned to the earliest
/// such write of that value.
fn learn_dots(attempts: &mut [Attempt]) {
    let operations = attempts.iter().map(|attempt| &attempt.record.operation);
    let mut known = BTreeSet::from_iter(operations.filter_map(|it| Some((it.key.clone(), it.dot?))));
    let (writes, reads): (Vec<_>, Vec<_>) =
        attempts.iter_mut().partition(|attempt| attempt.record.operation.is_write());
    let mut without_dot = BTreeMap::<_, Vec<_>>::new();
    for write in writes.into_iter().rev().filter(|write| write.idempotency_key.is_some()) {
        let write = &mut write.record.operation;
        if write.dot.is_none() && !is_rejected(write) {
            without_dot.entry((write.key.clone(), write.value.clone())).or_default().push(write);
        }
    }
    for read in reads.iter().map(|read| &read.record.operation) {
        for version in read.returned.iter().filter(|version| known.insert((read.key.clone(), version.dot))) {
            if let Some(write) =
                without_dot.get_mut(&(read.key.clone(), version.value.clone())).and_then(Vec::pop)
            {
                write.dot = Some(version.dot);
            }
        }
    }
}

/// Replaces the dots of all attempts at one write with the first of these dots, also in the results of reads.
fn unify_dots(attempts: &mut [Attempt]) {
    let mut first_dots = BTreeMap::new();
    let mut aliases = BTreeMap::<String, BTreeMap<RecordedDot, RecordedDot>>::new();
    for Attempt { record: RecordedRequest { operation, .. }, idempotency_key, .. } in &mut *attempts {
        let (Some(dot), Some(number)) = (&mut operation.dot, *idempotency_key) else { continue };
        let first = *first_dots.entry((operation.key.clone(), number)).or_insert(*dot);
        if *dot != first {
            aliases.entry(operation.key.clone()).or_default().insert(std::mem::replace(dot, first), first);
        }
    }
    for read in attempts.iter_mut().map(|attempt| &mut attempt.record.operation) {
        let (Some(aliases), Some(seen)) = (aliases.get(&read.key), &mut read.seen) else { continue };
        for version in &mut read.returned {
            version.dot = *aliases.get(&version.dot).unwrap_or(&version.dot);
        }
        for (&alias, &first) in aliases {
            if seen.covers(alias) && !seen.covers(first) {
                seen.dots.push(first);
            }
        }
    }
}

fn no_response() -> OperationOutcome {
    OperationOutcome::Unknown { reason: "no response has reached the device".to_owned() }
}

fn shortened(value: String) -> String {
    if value.len() <= VALUE_BYTES_MAX {
        value
    } else {
        format!("sha256:{}", BASE64_STANDARD.encode(digest(&SHA256, value.as_bytes())))
    }
}
