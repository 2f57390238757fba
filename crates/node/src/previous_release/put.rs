//! The write of a key that is not a register, as the clients and the forwarding nodes of release 0.5 send it.

use bytes::Bytes;
use chinwag_protocol::session::WireSessionToken;
use chinwag_protocol::typed::{Expiry, TypedOp, TypedReply, TypedValue};
use chinwag_protocol::wire::{
    PlainWrite, PutResponse, RequestOptions, WriteBasis, WriteIdentity, WriteRequest,
};
use chinwag_storage::EntryName;
use chinwag_topology::{Capability, ClusterVersion};
use serde::{Deserialize, Serialize};

use crate::buckets::Bucket;
use crate::typed;

#[derive(Debug, Serialize, Deserialize)]
pub struct PutRequest {
    bucket: Option<String>,
    key: Bytes,
    mutation: Mutation,
    options: RequestOptions,
    session: Option<WireSessionToken>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Mutation {
    Put { value: Option<Bytes>, context: Option<Bytes>, expiry: Option<Expiry>, idempotency_key: Option<u64> },
    Apply(Vec<TypedOp>),
    PutSiblings { values: Vec<(Bytes, Expiry)>, context: Bytes, idempotency_key: u64 },
}

impl From<PutRequest> for WriteRequest {
    fn from(PutRequest { bucket, key, mutation, options, session }: PutRequest) -> Self {
        let wants_replies = matches!(mutation, Mutation::Apply(_));
        let (operations, context, idempotency_key) = match mutation {
            Mutation::Put { value, context, expiry, idempotency_key } => {
                (vec![TypedOp::plain_write(value, expiry)], context, idempotency_key)
            }
            Mutation::Apply(operations) => (operations, None, None),
            Mutation::PutSiblings { values, context, idempotency_key } => {
                let set = |(value, expiry)| TypedOp::plain_write(Some(value), Some(expiry));
                (values.into_iter().map(set).collect(), Some(context), Some(idempotency_key))
            }
        };
        Self {
            wants_replies,
            basis: context.map(WriteBasis::Context),
            identity: idempotency_key.map(WriteIdentity::IdempotencyKey),
            session,
            ..Self::new(bucket, key, operations, options)
        }
    }
}

impl PutRequest {
    /// Converts a validated write, without its deadline. Returns `None` if release 0.5 has no such write.
    pub(super) fn of(write: WriteRequest) -> Option<Self> {
        let context = match write.basis {
            Some(WriteBasis::Context(context)) => Some(context),
            Some(WriteBasis::Condition(_)) | None => None,
        };
        let idempotency_key = match write.identity {
            Some(WriteIdentity::IdempotencyKey(key)) => Some(key),
            _ => None,
        };
        let mutation = match &write.operations[..] {
            _ if write.wants_replies => Mutation::Apply(write.operations),
            [only] => {
                let PlainWrite { value, expiry } = only.as_plain_write()?;
                Mutation::Put { value: value.cloned(), context, expiry, idempotency_key }
            }
            several => {
                let writes = several.iter().map(TypedOp::as_plain_write);
                let values = writes.map(|write| Some((write?.value?.clone(), write?.expiry?)));
                let values = Option::from_iter(values)?;
                Mutation::PutSiblings { values, context: context?, idempotency_key: idempotency_key? }
            }
        };
        Some(Self {
            bucket: write.bucket,
            key: write.key,
            mutation,
            options: write.options,
            session: write.session,
        })
    }
}

/// The reads in a forwarded list that a node of release 0.5 cannot answer, each with its position. Such a node can only return the
/// whole value, from which the forwarding node then answers the reads.
#[derive(Debug, Default)]
pub(crate) struct ReplacedReads(Vec<(usize, TypedOp)>);

impl ReplacedReads {
    /// Replaces those reads in `write`, if a cluster with this `version` may have nodes of release 0.5.
    pub(crate) fn of(write: &mut WriteRequest, version: ClusterVersion) -> Self {
        if version.supports(Capability::ForwardedReads) {
            return Self::default();
        }
        let reads = write.operations.iter_mut().enumerate();
        let reads = reads.filter(|(_, operation)| operation.is_read() && **operation != TypedOp::Read);
        Self(reads.map(|(index, read)| (index, std::mem::replace(read, TypedOp::Read))).collect())
    }

    /// Returns `response` with the replies to the original reads.
    pub(crate) fn answer(self, mut response: PutResponse, bucket: &Bucket) -> PutResponse {
        for (index, read) in self.0 {
            let Some(reply) = response.replies.get_mut(index) else { continue };
            let Ok(TypedReply::Value(value, _)) = reply else { continue };
            let entries = match value.take() {
                None => Vec::new(),
                Some(TypedValue::String(value)) => vec![(EntryName::String, value)],
                Some(TypedValue::Set(members)) => {
                    members.into_iter().map(|member| (EntryName::Member(member), Bytes::new())).collect()
                }
                Some(TypedValue::Hash(fields)) => {
                    fields.into_iter().map(|(name, value)| (EntryName::Field(name), value)).collect()
                }
            };
            let mut key = typed::string_key(None, None, 0);
            entries.into_iter().for_each(|(name, value)| key.insert(name, value));
            *reply = typed::answer(key, bucket, &[read]).remove(0);
        }
        response
    }
}
