//! Converts client messages to and from protocol level 1, which is the level of version 0.2.0.

use std::time::Duration;

use bytes::Bytes;
use chinwag_topology::{EncodedKind, ReadFanout, ReadRepair};
use serde::{Deserialize, Serialize};

use crate::admin::BucketSettings;
use crate::bulk::{BulkRequest, BulkResponse, ExportedData, ExportedKey};
use crate::typed::TypedResult;
use crate::wire::{ErrorResponse, PutResponse, Request, Response, WireDot};

/// The remedy for a request that needs a newer version on a node.
pub const UPGRADE_HINT: &str = "upgrade and start all nodes, and then repeat the request";

/// A response whose form depends on the protocol level of its connection.
pub trait LeveledResponse: Serialize + Sized {
    /// Returns the form for a requester with protocol level 1, or `None` if the response is the same at that level.
    fn to_level_1(&self) -> Option<Self>;

    /// Converts a decoded response to the current form.
    #[must_use]
    fn into_current(self) -> Self;
}

impl LeveledResponse for Response {
    fn to_level_1(&self) -> Option<Self> {
        Some(match self {
            Self::Put(put) => Self::Level1Put(put.clone().into()),
            Self::Buckets(buckets) => Self::Buckets(buckets.iter().map(without_retention).collect()),
            Self::Bulk(response) => {
                let mut response = response.clone();
                match &mut response {
                    BulkResponse::Catalog(catalog) => {
                        catalog
                            .buckets
                            .iter_mut()
                            .for_each(|bucket| bucket.delete_retention = Duration::ZERO);
                    }
                    BulkResponse::Exported(page) => page.keys.iter_mut().for_each(export_at_level_1),
                    BulkResponse::Imported => {}
                }
                Self::Bulk(response)
            }
            _ => return None,
        })
    }

    fn into_current(self) -> Self {
        match self {
            Self::Level1Put(put) => Self::Put(put.into()),
            current => current,
        }
    }
}

impl Response {
    /// Adds to the response of a node with protocol level 1 what such a node cannot have checked.
    #[must_use]
    pub fn with_level_1_warnings(mut self) -> Self {
        if let Self::Status(status) = &mut self {
            status
                .stop_warnings
                .push("no links were checked, because the node runs version 0.2.0".to_owned());
        }
        self
    }
}

impl Request {
    /// Returns the form for a node with protocol level 1, or `None` if the request is the same at that level.
    ///
    /// # Errors
    /// Fails if such a node cannot do what the request asks. `node` names the node in the error.
    pub fn to_level_1(&self, node: impl std::fmt::Display) -> Result<Option<Self>, ErrorResponse> {
        let unsupported = |feature| {
            let message = format!("the node at {node} runs version 0.2.0, which does not support {feature}");
            Err(ErrorResponse::invalid(message).with_hint(UPGRADE_HINT))
        };
        Ok(Some(match self {
            Self::ListConflicts(_) => return unsupported("listing conflicts"),
            Self::Links => return unsupported("reports of links"),
            Self::CreateBucket(settings) | Self::SetBucket(settings)
                if settings.delete_retention > Some(Duration::ZERO) =>
            {
                return unsupported("a delete retention");
            }
            Self::CreateBucket(settings) => Self::CreateBucket(without_retention(settings)),
            Self::SetBucket(settings) => Self::SetBucket(without_retention(settings)),
            Self::Bulk(request) => {
                let mut request = request.clone();
                match &mut *request {
                    BulkRequest::Prepare { bucket, .. } => bucket.delete_retention = Duration::ZERO,
                    BulkRequest::Import(import) => {
                        import.keys.iter_mut().for_each(|(_, key)| export_at_level_1(key))
                    }
                    BulkRequest::CheckBuckets(_) => *request = BulkRequest::Catalog,
                    BulkRequest::Catalog | BulkRequest::Export(_) | BulkRequest::Finish { .. } => {}
                }
                Self::Bulk(request)
            }
            _ => return Ok(None),
        }))
    }
}

fn without_retention(settings: &BucketSettings) -> BucketSettings {
    BucketSettings { delete_retention: None, ..settings.clone() }
}

/// At level 1, a retained delete is transferred like a key that has a value.
fn export_at_level_1(key: &mut ExportedKey) {
    if let ExportedData::RetainedDelete { count, state } = key.data.clone() {
        key.data = ExportedData::Siblings { count, state };
    }
}

/// A [`PutResponse`] without the number of siblings and the timestamp.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Level1PutResponse {
    context: Bytes,
    dot: WireDot,
    replicas: Vec<String>,
    session: Bytes,
    replies: Vec<TypedResult>,
}

impl From<PutResponse> for Level1PutResponse {
    fn from(PutResponse { context, dot, replicas, session, replies, .. }: PutResponse) -> Self {
        Self { context, dot, replicas, session, replies }
    }
}

impl From<Level1PutResponse> for PutResponse {
    fn from(Level1PutResponse { context, dot, replicas, session, replies }: Level1PutResponse) -> Self {
        Self { context, dot, replicas, session, replies, sibling_count: None, timestamp: None }
    }
}

/// The encoding of [`BucketSettings`], which has the bytes of level 1 unless it has a delete retention.
#[derive(Serialize, Deserialize)]
pub(crate) struct EncodedBucketSettings {
    name: String,
    kind: Option<EncodedKind>,
    n: Option<u8>,
    ttl: Option<Duration>,
    value_bytes_max: Option<usize>,
    siblings_max: Option<usize>,
    db: Option<u32>,
    moves_db: bool,
    loose_conditions: Option<bool>,
    read_fanout: Option<ReadFanout>,
    speculative_retry: Option<Duration>,
    read_repair: Option<ReadRepair>,
    max_staleness: Option<Duration>,
}

impl From<BucketSettings> for EncodedBucketSettings {
    fn from(settings: BucketSettings) -> Self {
        let kind = match settings.delete_retention {
            None => settings.kind.map(EncodedKind::from),
            Some(retention) => Some(EncodedKind::WithDeleteRetention(settings.kind, retention)),
        };
        Self {
            kind,
            name: settings.name,
            n: settings.n,
            ttl: settings.ttl,
            value_bytes_max: settings.value_bytes_max,
            siblings_max: settings.siblings_max,
            db: settings.db,
            moves_db: settings.moves_db,
            loose_conditions: settings.loose_conditions,
            read_fanout: settings.read_fanout,
            speculative_retry: settings.speculative_retry,
            read_repair: settings.read_repair,
            max_staleness: settings.max_staleness,
        }
    }
}

impl From<EncodedBucketSettings> for BucketSettings {
    fn from(encoded: EncodedBucketSettings) -> Self {
        let (kind, delete_retention) = encoded.kind.map(EncodedKind::into_parts).unwrap_or_default();
        Self {
            kind,
            delete_retention,
            name: encoded.name,
            n: encoded.n,
            ttl: encoded.ttl,
            value_bytes_max: encoded.value_bytes_max,
            siblings_max: encoded.siblings_max,
            db: encoded.db,
            moves_db: encoded.moves_db,
            loose_conditions: encoded.loose_conditions,
            read_fanout: encoded.read_fanout,
            speculative_retry: encoded.speculative_retry,
            read_repair: encoded.read_repair,
            max_staleness: encoded.max_staleness,
        }
    }
}
