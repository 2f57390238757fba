//! Paged access to all data on a node, for dumps.

use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::{NodeId, Position};
use chinwag_protocol::codec;
use chinwag_protocol::wire::{DumpEntry, DumpPage, ErrorResponse, WireDot};
use chinwag_storage::{Content, KeyState, ReadError, StoreKey, StoredSibling};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::NodeService;

/// The maximum number of records in one page of a dump.
const DUMP_PAGE: usize = 256;
/// How long a page waits for the salvage of a corrupt file. It is shorter than a client's default timeout.
const SALVAGE_TIMEOUT: Duration = Duration::from_secs(3);
const SALVAGE_POLL: Duration = Duration::from_millis(100);

/// The position after which a dump continues: a record, or a hint for some target.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum DumpCursor {
    Record(StoreKey),
    Hint(u64, Option<StoreKey>),
}

impl NodeService {
    /// Returns one page of a dump, which lists the node's records in order and then its hints.
    pub(super) async fn dump(&self, after: Option<Bytes>) -> Result<DumpPage, ErrorResponse> {
        let cursor = read_cursor(after)?;
        after_salvage(|| self.context.prefetcher.run(|| self.dump_page(cursor.clone()))).await
    }

    /// Reads a whole dump in one step.
    pub(crate) fn dump_all(&self) -> Result<Vec<DumpEntry>, ReadError> {
        let mut entries = Vec::new();
        let mut cursor = None;
        loop {
            let page = self.dump_page(cursor)?;
            entries.extend(page.entries);
            let Some(next) = page.next else { return Ok(entries) };
            cursor = Some(codec::decode(&next).expect("this node has encoded the cursor"));
        }
    }

    fn dump_page(&self, cursor: Option<DumpCursor>) -> Result<DumpPage, ReadError> {
        let (after_record, after_hint) = match cursor {
            None => (None, None),
            Some(DumpCursor::Record(key)) => (Some(key), None),
            Some(DumpCursor::Hint(target, key)) => (None, Some((target, key))),
        };
        if after_hint.is_none() {
            let page = self.store.scan(after_record.as_ref(), DUMP_PAGE)?;
            let entries = page.states.iter().map(|(key, state)| self.entry(key, state, None)).collect();
            let next = page.next.map_or(DumpCursor::Hint(0, None), DumpCursor::Record);
            return Ok(DumpPage { entries, next: Some(codec::encode(&next)) });
        }
        let (first, after_key) = after_hint.unwrap_or_default();
        let backlogs = self.store.backlogs();
        let mut targets = backlogs.iter().map(|it| it.target).filter(|&it| it >= first);
        let Some(target) = targets.next() else { return Ok(DumpPage { entries: Vec::new(), next: None }) };
        let after = after_key.as_ref().filter(|_| target == first);
        let page = self.store.hints(target, after, DUMP_PAGE)?;
        let name = self.peers.view().name(NodeId(target));
        let entries =
            page.states.iter().map(|(key, state)| self.entry(key, state, Some(name.clone()))).collect();
        let next = match page.next {
            Some(key) => Some(DumpCursor::Hint(target, Some(key))),
            None => targets.next().map(|target| DumpCursor::Hint(target, None)),
        };
        Ok(DumpPage { entries, next: next.map(|it| codec::encode(&it)) })
    }

    fn entry(&self, key: &StoreKey, state: &KeyState, hint_for: Option<String>) -> DumpEntry {
        let parameters = &self.config.parameters;
        let now_ms = self.context.cluster_time.now_ms();
        DumpEntry {
            bucket: self.peers.view().bucket_name(key),
            key: parameters.key_space.display(&key.key).into(),
            partition: parameters.partitions.of(Position(key.position)).0,
            hint_for,
            versions: state.siblings().iter().map(|sibling| version(sibling, now_ms)).collect(),
        }
    }
}

/// Calls `read`, and again while it fails because a corrupt file is being salvaged, for up to
/// [`SALVAGE_TIMEOUT`].
async fn after_salvage<T, F: Future<Output = Result<T, ReadError>>>(
    read: impl Fn() -> F,
) -> Result<T, ErrorResponse> {
    let deadline = Instant::now() + SALVAGE_TIMEOUT;
    loop {
        match read().await {
            Err(ReadError::Salvaging { .. }) if Instant::now() < deadline => sleep(SALVAGE_POLL).await,
            result => return result.map_err(|error| ErrorResponse::internal(error.to_string())),
        }
    }
}

/// Decodes the cursor that the client received with the previous page. `None` starts from the beginning.
fn read_cursor<T: DeserializeOwned>(after: Option<Bytes>) -> Result<Option<T>, ErrorResponse> {
    let cursor = after.map(|bytes| codec::decode(&bytes)).transpose();
    cursor.map_err(|error| ErrorResponse::invalid(format!("invalid page cursor: {error}")))
}

fn version(sibling: &StoredSibling, now_ms: u64) -> (WireDot, Option<Bytes>) {
    let value = match &sibling.content {
        Content::Typed(element) => Some(element.to_string().into()),
        content => content.value_at(now_ms).cloned(),
    };
    ((sibling.dot.actor.0, sibling.dot.seq), value)
}
