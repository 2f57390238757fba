//! The commands that list a database's keys.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use chinwag_client::typed::{TypedOp, TypedReply};
use chinwag_client::window::{BASE_OPERATIONS, Windowed};
use chinwag_client::{KeyPage, PAGE_KEYS_MAX};
use chinwag_protocol::auth::AnnouncedChange;
use chinwag_protocol::memory::MemoryCharge;
use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;

use super::backend::Backend;
use super::commands::{KeyspaceCommand, ScanOptions, type_name};
use super::error::{CommandError, CommandResult, ErrorPrefix};
use super::glob::Glob;
use super::multi_key::{RenewedDeadline, apply_each};
use super::reply::Reply;
use crate::shared::limits::COMMAND_TIMEOUT;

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
                let (change, databases) = match self {
                    Self::FlushAll => (
                        AnnouncedChange::FlushAll,
                        backend.state.databases.all(&backend.gateway.settings.client).await?,
                    ),
                    _ => (AnnouncedChange::FlushDb, vec![backend.database.clone()]),
                };
                databases.iter().try_for_each(|database| backend.login.require_write(database, b""))?;
                let mut has_deleted = false;
                for database in databases {
                    backend.login.announce(change, &database)?;
                    backend.database = database;
                    let result = flush(&mut backend, &mut has_deleted).await;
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

/// Deletes all keys of the backend's database. Sets `has_deleted` if a key may have been deleted.
async fn flush(backend: &mut Backend, has_deleted: &mut bool) -> CommandResult<()> {
    let mut listing = FullListing::new(Glob::any());
    while let Some(page) = listing.next_page(backend).await? {
        let deadline = RenewedDeadline::new(backend);
        let group = backend.admitted_together();
        let has_failed = AtomicBool::new(false);
        let mut keys = page.into_iter();
        let deletes = stream::iter(std::iter::from_fn(|| {
            let key = keys.next().filter(|_| !has_failed.load(Relaxed))?;
            Some(deadline.apply(&group, key, vec![TypedOp::Delete]))
        }));
        // The delete of a typed key reads its value, which may be large.
        let mut deletes =
            Windowed::new(deletes).starting_at(0).with_base(backend.login.window_base(BASE_OPERATIONS));
        let mut outcome = Ok(());
        // The deletes in flight must finish before a later command starts.
        while let Some(results) = deletes.next().await {
            let result = results.and_then(|results| results.into_iter().try_for_each(|it| it.map(drop)));
            *has_deleted |= result.as_ref().err().is_none_or(|error| error.prefix == ErrorPrefix::Unknown);
            outcome = outcome.and(result);
            has_failed.store(outcome.is_err(), Relaxed);
        }
        outcome?;
        backend.deadline = deadline.get();
    }
    Ok(())
}

async fn scan(backend: &Backend, options: ScanOptions, memory: &mut MemoryCharge) -> CommandResult<Reply> {
    let cursors = &backend.state.cursors;
    let scope = format!("{}\0{}\0", backend.login.principal.name(), backend.database.bucket);
    let after = cursors.lock().get(&scope, options.cursor).ok_or_else(|| {
        CommandError::refused(
            "invalid cursor: it has expired, or belongs to another server, database or credential",
        )
        .with_hint("start again with the cursor 0, and send the whole scan to one server")
    })?;
    let mut page = list(backend, &options.pattern, after, options.count.min(PAGE_KEYS_MAX)).await?;
    if let Some(wanted) = options.type_name {
        let reads = page.keys.iter().map(|key| (key.clone(), TypedOp::Read)).collect();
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
