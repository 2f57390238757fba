//! The commands that list a database's keys, and the table of `SCAN` cursors.

use std::collections::BTreeMap;
use std::mem;

use bytes::Bytes;
use chinwag_client::typed::{TypedOp, TypedReply};
use chinwag_client::{KeyPage, PAGE_KEYS_MAX};
use ring::digest::{SHA256, digest};
use tokio::time::Instant;

use super::backend::Backend;
use super::commands::{ScanOptions, type_name};
use super::error::{CommandError, CommandResult, ErrorPrefix};
use super::execute::apply_each;
use super::glob::Glob;
use super::reply::Reply;
use crate::limits::{COMMAND_TIMEOUT, MemoryCharge};

/// The memory for each of the two generations of cursors.
const GENERATION_BYTES_MAX: usize = 2 << 20;
/// The number of keys that `FLUSHDB` deletes within one timeout, unless the connection is ordered.
const DELETE_BATCH: usize = 32;

#[derive(Debug)]
pub(super) enum KeyspaceCommand {
    Scan(ScanOptions),
    Keys(Glob),
    Size,
    Flush,
    FlushAll,
}

impl KeyspaceCommand {
    pub(super) async fn execute(
        self,
        mut backend: Backend,
        memory: &mut MemoryCharge,
    ) -> CommandResult<Reply> {
        match self {
            Self::Scan(options) => scan(&backend, options, memory).await,
            Self::Keys(pattern) => {
                let mut listing = FullListing::new(pattern);
                let mut keys = Vec::new();
                while let Some(page) = listing.next_page(&mut backend).await? {
                    if !memory.try_add(page.iter().map(|key| size_of::<Bytes>() + key.len()).sum()) {
                        return Err(CommandError::memory_quota());
                    }
                    keys.extend(page);
                }
                Ok(Reply::array(keys))
            }
            Self::Size => {
                let mut listing = FullListing::new(Glob::any());
                let mut count = 0;
                while let Some(page) = listing.next_page(&mut backend).await? {
                    count += page.len();
                }
                Ok(Reply::unsigned(count))
            }
            Self::Flush | Self::FlushAll => {
                let databases = match self {
                    Self::FlushAll => {
                        backend.gateway.resp.databases.all(&backend.gateway.settings.client).await?
                    }
                    _ => vec![backend.database.clone()],
                };
                databases.iter().try_for_each(|database| backend.login.require_write(database, b""))?;
                let mut has_deleted = false;
                for database in databases {
                    backend.database = database;
                    let result = flush(&mut backend, memory, &mut has_deleted).await;
                    result.map_err(|error| if has_deleted { error.after_write() } else { error })?;
                }
                Ok(Reply::OK)
            }
        }
    }
}

/// Lists up to `limit` keys, and keeps those that match. An incomplete page is an error, because a reply cannot
/// be marked as incomplete.
async fn list(backend: &Backend, pattern: &Glob, after: Bytes, limit: usize) -> CommandResult<KeyPage> {
    let client = backend.client()?;
    let request = client.list(pattern.prefix().to_vec()).after(after).limit(limit);
    let mut page = backend.before_deadline(request).await.flatten().map_err(CommandError::from_read_error)?;
    if let Some(reason) = page.incomplete {
        return Err(CommandError::new(ErrorPrefix::TryAgain, format!("cannot list all keys: {reason}")));
    }
    page.keys.retain(|key| pattern.matches(key));
    Ok(page)
}

/// A listing of a whole database. Its duration depends on the number of keys, so each page renews the deadline.
struct FullListing {
    pattern: Glob,
    after: Option<Bytes>,
}

impl FullListing {
    fn new(pattern: Glob) -> Self {
        Self { pattern, after: Some(Bytes::new()) }
    }

    async fn next_page(&mut self, backend: &mut Backend) -> CommandResult<Option<Vec<Bytes>>> {
        let Some(after) = self.after.take() else { return Ok(None) };
        let page = list(backend, &self.pattern, after, PAGE_KEYS_MAX).await?;
        backend.deadline = Instant::now() + COMMAND_TIMEOUT;
        self.after = page.next;
        Ok(Some(page.keys))
    }
}

async fn flush(
    backend: &mut Backend,
    memory: &mut MemoryCharge,
    has_deleted: &mut bool,
) -> CommandResult<()> {
    let mut listing = FullListing::new(Glob::any());
    while let Some(page) = listing.next_page(backend).await? {
        for keys in page.chunks(if backend.login.is_ordered { 1 } else { DELETE_BATCH }) {
            let deletes = keys.iter().map(|key| (key.clone(), TypedOp::Delete.into())).collect();
            apply_each(backend, deletes, memory).await?;
            *has_deleted = true;
            backend.deadline = Instant::now() + COMMAND_TIMEOUT;
        }
    }
    Ok(())
}

async fn scan(backend: &Backend, options: ScanOptions, memory: &mut MemoryCharge) -> CommandResult<Reply> {
    let cursors = &backend.gateway.resp.cursors;
    let scope = format!("{}\0{}\0", backend.login.principal.name(), backend.database.bucket);
    let after = cursors.lock().get(&scope, options.cursor).ok_or_else(|| {
        CommandError::invalid(
            "invalid cursor: it has expired, or belongs to another server, database or credential",
        )
        .with_hint("start again with the cursor 0, and send the whole scan to one server")
    })?;
    let mut page = list(backend, &options.pattern, after, options.count.min(PAGE_KEYS_MAX)).await?;
    if let Some(wanted) = options.type_name {
        let reads = page.keys.iter().map(|key| (key.clone(), TypedOp::Read.into())).collect();
        let mut values = apply_each(backend, reads, memory).await?.into_iter();
        page.keys.retain(|_| match values.next() {
            Some(TypedReply::Value(Some(value), _)) => {
                wanted.eq_ignore_ascii_case(type_name(&value).as_bytes())
            }
            _ => false,
        });
    }
    let next = page.next.map_or(0, |after| cursors.lock().insert(&scope, &after));
    Ok(Reply::array([Reply::Bulk(next.to_string().into()), Reply::array(page.keys)]))
}

/// Maps each recent cursor to the key after which its scan continues. Clients require cursors to be integers.
///
/// A cursor is a hash of its key and its scope, which names the credential and the bucket. A cursor from another
/// gateway or an earlier process is therefore either unknown or correct.
#[derive(Debug, Default)]
pub(super) struct CursorTable {
    current: BTreeMap<u64, Bytes>,
    current_bytes: usize,
    /// The generation that is dropped when the current one is full.
    previous: BTreeMap<u64, Bytes>,
}

impl CursorTable {
    fn insert(&mut self, scope: &str, after: &[u8]) -> u64 {
        if self.current_bytes >= GENERATION_BYTES_MAX {
            *self = Self { previous: mem::take(&mut self.current), ..Self::default() };
        }
        let cursor = Self::cursor(scope, after);
        self.current.insert(cursor, Bytes::copy_from_slice(after));
        self.current_bytes += size_of::<(u64, Bytes)>() + after.len();
        cursor
    }

    fn get(&self, scope: &str, cursor: u64) -> Option<Bytes> {
        if cursor == 0 {
            return Some(Bytes::new());
        }
        let after = self.current.get(&cursor).or_else(|| self.previous.get(&cursor))?;
        (Self::cursor(scope, after) == cursor).then(|| after.clone())
    }

    /// Returns a number from 1 to 2^52, which JavaScript can represent exactly.
    fn cursor(scope: &str, after: &[u8]) -> u64 {
        let hash = digest(&SHA256, &[scope.as_bytes(), after].concat());
        let first = hash.as_ref().first_chunk().expect("a SHA-256 hash has 32 bytes");
        (u64::from_be_bytes(*first) >> 12) + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_is_valid_in_its_scope_for_two_generations() {
        let mut table = CursorTable::default();
        let cursor = table.insert("alice", b"key");
        assert_eq!(table.get("bob", cursor), None);
        for _ in 0..3 {
            assert_eq!(table.get("alice", cursor), Some("key".into()));
            table.insert("bob", &vec![0; GENERATION_BYTES_MAX]);
        }
        assert_eq!(table.get("alice", cursor), None);
    }
}
