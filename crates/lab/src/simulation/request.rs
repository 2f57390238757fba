//! One request of a client: sends it with the client library, and records it for the history.

use std::time::Duration;

use bytes::Bytes;
use chinwag_client::typed::{Expiry, TypedOp};
use chinwag_client::{Client, Context, Expectation, RegisterError, Session, VersionedValue};
use chinwag_history::history::OperationKind;
use chinwag_node::BucketKind;

use super::Reply;
use crate::failure::{Failure, FailureCode};
use crate::history::RecordedRequest;
use crate::language::command::KeyOperation;
use crate::messages::SharedTraffic;
use crate::messages::describe::GET_TRACE;
use crate::text::{join, or_else, quote, typed_value, utf8};

/// One request with the client state that it may change.
#[derive(Debug)]
pub(super) struct KeyRequest {
    pub(super) client: Client,
    pub(super) session: Option<Session>,
    /// The client's causal context for the key, with the number of the request that returned it.
    pub(super) context: Option<(u64, Context)>,
    pub(super) kind: BucketKind,
    /// The key without its bucket. The record has the key as the script wrote it.
    pub(super) key: Bytes,
    pub(super) record: RecordedRequest,
}

pub(super) type FinishedRequest = (KeyRequest, Result<Reply, Failure>);

impl KeyRequest {
    /// Returns false for a listing, which the history omits.
    pub(super) const fn is_recorded(&self) -> bool {
        self.record.operation.id != 0
    }

    /// Sends the request. `traffic` provides the time of the response.
    pub(super) async fn send(mut self, operation: KeyOperation, traffic: SharedTraffic) -> FinishedRequest {
        let result = match (operation, self.kind.has_registers()) {
            (KeyOperation::Get, false) => self.get().await,
            (KeyOperation::Get, true) => self.read_register().await,
            (KeyOperation::Put { value, ttl, .. }, false) => self.write(Some(value), ttl).await,
            (KeyOperation::Put { value, ttl, .. }, true) => {
                self.change_register(Some(value), None, ttl).await
            }
            (KeyOperation::Delete, false) => self.write(None, None).await,
            (KeyOperation::Delete, true) => self.change_register(None, None, None).await,
            (KeyOperation::Cas { .. }, false) => Err(FailureCode::Invalid
                .because(format!("`cas` needs a register, but the bucket's kind is {}", self.kind))
                .with_hint("create the cluster or a bucket with `kind=register`")),
            (KeyOperation::Cas { expected, value }, true) => {
                let expectation = expected.map_or(Expectation::Absent, |old| Expectation::Value(old.into()));
                self.change_register(Some(value), Some(expectation), None).await
            }
            (KeyOperation::Typed(operation), _) => self.apply(operation).await,
            (KeyOperation::List, _) => self.list().await,
        };
        self.record.operation.done = Some(traffic.lock().log.next_timestamp_ns());
        if let Err(failure) = &result
            && failure.code != FailureCode::Mismatch
        {
            self.record.set_failure(failure);
        }
        (self, result)
    }

    /// Returns the key as the script wrote it, with its bucket.
    fn name(&self) -> &str {
        &self.record.operation.key
    }

    fn keep_context(&mut self, context: Context) {
        self.context = self.kind.has_siblings().then_some((self.record.operation.id, context));
    }

    fn record_register(&mut self, found: Option<&VersionedValue>) {
        self.record.set_register(found.map(|it| (it.version, &it.value)));
    }

    async fn get(&mut self) -> Result<Reply, Failure> {
        let get = match &mut self.session {
            Some(session) => session.get(self.key.clone()),
            None => self.client.get(self.key.clone()),
        };
        let found = get.include_metadata(true).trace(GET_TRACE).await?;
        let siblings = found.siblings.iter().map(|sibling| (sibling.dot, &sibling.value));
        self.record.set_found(siblings, found.collection.as_ref(), found.metadata);
        self.keep_context(found.context);
        let mut values = Vec::from_iter(found.siblings.iter().map(|sibling| utf8(&sibling.value)));
        values.extend(found.collection.as_ref().map(typed_value));
        values.sort();
        let staleness = found.staleness_bound.map(|bound| format!("at most {} ms stale", bound.as_millis()));
        let conflict = (!found.conflicting_deletes.is_empty()).then(|| "concurrently deleted".to_owned());
        Ok(Reply::Values {
            key: self.name().to_owned(),
            values,
            notes: conflict.into_iter().chain(staleness).collect(),
        })
    }

    /// Puts `value`, or deletes the key if there is no value. Supplies the context if the record has a basis.
    async fn write(&mut self, value: Option<String>, ttl: Option<Duration>) -> Result<Reply, Failure> {
        let context = self.context.clone().filter(|_| self.record.operation.basis.is_some());
        if value.is_none() && context.is_none() && self.kind.has_siblings() {
            let message =
                format!("the client has seen no version of {} that it could delete", quote(self.name()));
            return Err(FailureCode::Invalid.because(message).with_hint("get the key first"));
        }
        let key = self.key.clone();
        let mut put = match (&mut self.session, value) {
            (Some(session), Some(value)) => session.put(key, value),
            (Some(session), None) => session.delete(key, None),
            (None, Some(value)) => self.client.put(key, value),
            (None, None) => self.client.delete(key, None),
        };
        if let Some((_, context)) = context {
            put = put.context(context);
        }
        if let Some(ttl) = ttl {
            put = put.ttl(ttl);
        }
        let written = put.trace(self.record.operation.id).await?;
        self.record.set_written(written.dot, written.timestamp, written.replicas);
        self.keep_context(written.context);
        Ok(Reply::Done("ok".to_owned()))
    }

    async fn apply(&mut self, operation: TypedOp) -> Result<Reply, Failure> {
        if !self.kind.is_typed() {
            return Err(FailureCode::Invalid
                .because(format!("this command needs a typed bucket, but the bucket's kind is {}", self.kind))
                .with_hint("create the cluster or a bucket with `kind=typed`"));
        }
        let request = match &mut self.session {
            Some(session) => session.apply(self.key.clone(), [operation.clone()]),
            None => self.client.apply(self.key.clone(), [operation.clone()]),
        };
        let applied = request.trace(self.record.operation.id).await?;
        let count = applied.integer()?;
        self.record.set_written(applied.dot.unwrap_or_default(), None, applied.replicas);
        self.record.set_changed_members(count);
        Ok(match (operation, count) {
            (TypedOp::Increment { field, .. }, value) => Reply::Values {
                key: field.map_or_else(
                    || self.name().to_owned(),
                    |field| format!("{}.{}", self.name(), utf8(&field)),
                ),
                values: vec![value.to_string()],
                notes: Vec::new(),
            },
            (TypedOp::RemoveMembers(_) | TypedOp::RemoveFields(_) | TypedOp::Expire(..), 0) => {
                Reply::Done("ok, but the coordinator found nothing to change".to_owned())
            }
            _ => Reply::Done("ok".to_owned()),
        })
    }

    async fn read_register(&mut self) -> Result<Reply, Failure> {
        let found = match &mut self.session {
            Some(session) => session.read(self.key.clone()).await?,
            None => self.client.read(self.key.clone()).await?,
        };
        self.record_register(found.as_ref());
        Ok(Reply::Values {
            key: self.name().to_owned(),
            values: Vec::from_iter(found.map(|it| utf8(&it.value))),
            notes: Vec::new(),
        })
    }

    async fn change_register(
        &mut self,
        value: Option<String>,
        expectation: Option<Expectation>,
        ttl: Option<Duration>,
    ) -> Result<Reply, Failure> {
        let key = self.key.clone();
        let mut change = match (&mut self.session, value) {
            (Some(session), Some(value)) => session.write(key, value),
            (Some(session), None) => session.delete_register(key),
            (None, Some(value)) => self.client.write(key, value),
            (None, None) => self.client.delete_register(key),
        };
        if let Some(expectation) = expectation {
            change = change.expecting(expectation);
        }
        let change = change.expiry(ttl.map_or(Expiry::Never, Expiry::After));
        let result = change.await;
        if let Err(RegisterError::Mismatch { current }) = &result {
            self.record.operation.kind = OperationKind::Get;
            self.record.operation.value = None;
            self.record_register(current.as_ref());
        }
        let version = result.map_err(|error| Failure::of_register(self.name(), error))?;
        self.record.set_register_version(version);
        Ok(Reply::Done("ok".to_owned()))
    }

    async fn list(&self) -> Result<Reply, Failure> {
        let bucket_prefix = &self.name()[..self.name().len() - self.key.len()];
        let mut keys = Vec::new();
        let mut next = Some(Bytes::new());
        while let Some(after) = next {
            let page = self.client.list(self.key.clone()).after(after).await?;
            if let Some(reason) = page.incomplete {
                return Err(FailureCode::Incomplete.because(reason));
            }
            keys.extend(page.keys.iter().map(|key| quote(&format!("{bucket_prefix}{}", utf8(key)))));
            next = page.next;
        }
        Ok(Reply::Done(or_else(join(keys, "\n"), "no keys")))
    }
}
