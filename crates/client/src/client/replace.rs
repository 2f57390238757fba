//! Replaces or deletes a key in a bucket of any kind, with an ordinary write that is based on a strict read.
//!
//! A write that fails is sent again as it was, and the key is not read again. The write therefore never covers more than the read.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::Guarantees;
use chinwag_protocol::admin::BucketKind;
use chinwag_protocol::auth::{AnnouncedChange, Announcement};
use chinwag_protocol::bulk::SavedValue;
use chinwag_protocol::register::Expectation;
use chinwag_protocol::typed::{Expiry, TypedOp, TypedValue};
use chinwag_protocol::wire::{ErrorCode, ErrorResponse, KeysRequest, Response, WriteBasis, WriteIdentity};
use tokio::time::Instant;

use super::failover::repeat_while_transient;
use super::{
    Client, GetResult, RegisterChange, RegisterError, RequestError, SessionToken, VersionedValue,
    unexpected_response,
};

/// The contact node waits for 3 s for a member that does not respond.
const SYNC_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// A client of one bucket whose requests are strict.
#[derive(Debug)]
pub(super) struct KeyReplacer {
    client: Client,
    pub(super) kind: BucketKind,
    created_at: Instant,
}

/// The result of a read, on which a write is based.
#[derive(Debug)]
pub(super) enum CurrentValue {
    /// The session orders a last-writer-wins write after the version that was read, whatever the coordinator's clock says.
    Merging(Box<GetResult>, Option<SessionToken>),
    Register(Option<VersionedValue>),
}

impl CurrentValue {
    pub(super) fn exists(&self) -> bool {
        match self {
            Self::Merging(found, _) => found.exists(),
            Self::Register(found) => found.is_some(),
        }
    }

    /// Returns true if the key has the values and the expiry time of `saved`. Equal siblings count as one.
    pub(super) fn equals(&self, saved: &SavedValue) -> bool {
        let found = match self {
            Self::Merging(found, _) => found,
            Self::Register(found) => {
                return found
                    .as_ref()
                    .is_some_and(|it| it.ttl.is_none() && *saved == SavedValue::Register(it.value.clone()));
            }
        };
        let expiry = found.ttl.map_or(Expiry::Never, |ttl| Expiry::AtMs(ttl.expires_at_ms));
        let values = BTreeSet::from_iter(found.siblings.iter().map(|sibling| &sibling.value));
        match saved {
            SavedValue::Siblings(saved) => {
                let last_expiry = saved
                    .iter()
                    .map(|&(_, expiry)| expiry)
                    .max_by_key(|it| it.time_ms(0).unwrap_or(u64::MAX));
                values == saved.iter().map(|(value, _)| value).collect() && last_expiry == Some(expiry)
            }
            SavedValue::Lww(value, saved_expiry)
            | SavedValue::Typed(TypedValue::String(value), saved_expiry) => {
                values == [value].into() && *saved_expiry == expiry
            }
            SavedValue::Typed(collection, saved_expiry) => {
                found.collection.as_ref() == Some(collection) && *saved_expiry == expiry
            }
            SavedValue::Register(_) => false,
        }
    }
}

impl KeyReplacer {
    /// Finds the kind of the bucket of `client`.
    pub(super) async fn new(client: &Client) -> Result<Self, RequestError> {
        Ok(Self { kind: client.fetch_kind().await?, client: client.strict(true), created_at: Instant::now() })
    }

    /// Records in the contact node's audit log that the keys with `prefix` are about to change.
    pub(super) async fn announce(&self, change: AnnouncedChange, prefix: &Bytes) -> Result<(), RequestError> {
        let Self { client, .. } = self;
        let announcement =
            Announcement { change, bucket: client.bucket_name().to_owned(), prefix: prefix.clone() };
        match client.send(KeysRequest::Announce(announcement.into()), client.timeout).await? {
            Response::Done => Ok(()),
            other => Err(unexpected_response(other)),
        }
    }

    /// Makes all writes so far, whose keys must begin with `prefix`, survive a power loss.
    pub(super) async fn sync(&self, prefix: &Bytes) -> Result<(), RequestError> {
        let Self { client, created_at, .. } = self;
        let send = || {
            let age_ms = created_at.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
            let request =
                KeysRequest::Sync { bucket: client.bucket_name().to_owned(), prefix: prefix.clone(), age_ms };
            client.send(request, client.timeout.max(SYNC_TIMEOUT_MIN))
        };
        match repeat_while_transient(client.timeout, send).await {
            Ok(Response::Done) => Ok(()),
            Ok(other) => Err(unexpected_response(other)),
            // The cluster has version 0.5, or the bucket was deleted.
            Err(error) if error.code() == ErrorCode::Invalid => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn read(&self, key: &Bytes) -> Result<CurrentValue, RequestError> {
        let Self { client, kind, .. } = self;
        let read = || async move {
            Ok(match kind {
                BucketKind::Register => CurrentValue::Register(client.read(key.clone()).await?),
                BucketKind::Lww => {
                    let mut session = client.session(Guarantees::WRITES_FOLLOW_READS);
                    CurrentValue::Merging(session.get(key.clone()).await?.into(), Some(session.token()))
                }
                BucketKind::Siblings | BucketKind::Typed => {
                    CurrentValue::Merging(client.get(key.clone()).await?.into(), None)
                }
            })
        };
        repeat_while_transient(client.timeout, read).await
    }

    /// Replaces `current` with `new`, or deletes the key. `idempotency_key` must identify this call. Returns false, and changes nothing,
    /// if the key is a register that another client has changed since the read.
    pub(super) async fn write(
        &self,
        key: &Bytes,
        current: &CurrentValue,
        new: Option<SavedValue>,
        idempotency_key: u64,
    ) -> Result<bool, RequestError> {
        let client = &self.client;
        let (found, session) = match (current, &new) {
            (CurrentValue::Merging(found, session), _) => (found, session),
            (CurrentValue::Register(found), Some(SavedValue::Register(value))) => {
                return swap(client.write(key.clone(), value.clone()), found.as_ref()).await;
            }
            (CurrentValue::Register(found), None) => {
                return swap(client.delete_register(key.clone()), found.as_ref()).await;
            }
            (CurrentValue::Register(_), Some(_)) => return Err(kind_changed()),
        };
        let operations = match new {
            None => vec![TypedOp::Delete],
            Some(SavedValue::Siblings(values)) => values
                .into_iter()
                .map(|(value, expiry)| TypedOp::plain_write(Some(value), Some(expiry)))
                .collect(),
            Some(SavedValue::Lww(value, expiry)) => vec![TypedOp::plain_write(Some(value), Some(expiry))],
            Some(SavedValue::Typed(value, expiry)) => value.into_assignment(expiry),
            Some(SavedValue::Register(_)) => return Err(kind_changed()),
        };
        let mut write = client.new_write(key.clone(), operations);
        write.wants_replies = self.kind.is_typed();
        if self.kind.has_siblings() {
            write.basis = Some(WriteBasis::Context(found.context.sealed()));
            write.identity = (!write.is_delete()).then_some(WriteIdentity::IdempotencyKey(idempotency_key));
        }
        let write = &write;
        let send = || async move {
            client.send_write(write.clone(), session.clone().map(|SessionToken(token)| token).as_mut()).await
        };
        let replies = repeat_while_transient(client.timeout, send).await?.replies;
        match replies.into_iter().find_map(Result::err) {
            Some(error) => Err(ErrorResponse::invalid(error.to_string()).into()),
            None => Ok(true),
        }
    }
}

/// Applies `change` if the register still has the version of `found`. The change repeats its own attempts.
async fn swap(change: RegisterChange<'_>, found: Option<&VersionedValue>) -> Result<bool, RequestError> {
    let expectation = found.map_or(Expectation::Absent, |found| Expectation::Version(found.version));
    match change.expecting(expectation).expiry(Expiry::Never).await {
        Ok(_) => Ok(true),
        Err(RegisterError::Mismatch { .. }) => Ok(false),
        Err(RegisterError::NotApplied(error)) => Err(error),
        Err(RegisterError::Unknown { reason, .. }) => Err(ErrorResponse::unknown(reason.message()).into()),
    }
}

fn kind_changed() -> RequestError {
    ErrorResponse::wrong_kind("the bucket was replaced by one of another kind").into()
}
