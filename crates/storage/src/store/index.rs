//! Owns the index: the keys that have a value, in their own order and not that of the ring. It changes in the batch that changes
//! the key, and holds no versions, so that a value which takes the place of another costs it nothing.

use super::identity::put_note;
use super::replica::Replica;
use super::scan::{Records, read_state};
use super::{Store, StoreOpenError};
use crate::engine::{Batch, Commit, Engine, ReadError, Table};
use crate::format::{self, IndexBody};
use crate::key::{BucketId, Layout, RegisterKey, StoreKey};
use crate::version::KeyState;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The note that the index is whole. No backup has it, and it goes when writes were lost.
const WHOLE: &str = "own/indexed";
/// Records that are indexed in one batch when the index is made anew.
const BATCH_RECORDS: u64 = 4096;

/// Some keys of a bucket that have a value here, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexPage {
    /// Each with its partition.
    pub keys: Vec<(Bytes, u16)>,
    /// The last key that was looked at, if there are more.
    pub next: Option<Bytes>,
}

impl Store {
    /// Looks at up to `limit` keys that begin with `prefix` and come after `after`, and leaves out those that have expired by `now`,
    /// in milliseconds since 1970.
    ///
    /// # Errors
    /// See [`ReadError`]. An index that is damaged is made anew at the next start.
    pub fn list(
        &self,
        bucket: BucketId,
        prefix: &[u8],
        after: &[u8],
        limit: usize,
        now: u64,
    ) -> Result<IndexPage, ReadError> {
        let (table, first) = (Table::Index, format::index_key(bucket, prefix));
        let (to, from) =
            (format::after_prefix(&first), first.max(format::successor(&format::index_key(bucket, after))));
        let (records, mut page) =
            (self.engine.scan(table, &from, to.as_deref(), limit.saturating_add(1))?, IndexPage::default());
        for (place, record) in records.iter().take(limit) {
            let IndexBody { partition, expires_at } = format::open(table, place, record).map_err(|bad| {
                if self.lock().count_bad(table, place, &bad) {
                    let mut batch = Batch::default();
                    batch.remove(Table::Meta, format::note_key(WHOLE));
                    drop(self.engine.commit(batch));
                }
                ReadError::Damaged { table, reason: bad.to_string() }
            })?;
            let key = place.slice(size_of::<BucketId>()..);
            page.next = (records.len() > limit).then(|| key.clone());
            page.keys.extend(expires_at.is_none_or(|it| now < it).then_some((key, partition)));
        }
        Ok(page)
    }
}

impl Replica {
    /// Commits a batch that changes a key, with what the index and the journal are to say of it.
    pub(super) fn commit_indexed(
        &self,
        mut batch: Batch,
        key: &StoreKey,
        before: Option<&KeyState>,
        after: Option<&KeyState>,
    ) -> Commit {
        let [was, is] = [before, after].map(|state| entry(self.contents.layout(), key, state?));
        // What seems to be new may take the place of a damaged record.
        if before.is_none() || was != is {
            set(&mut batch, key.bucket, &key.key, is);
        }
        let is_news = match after {
            Some(after) => before.is_none_or(|it| it.siblings() != after.siblings()),
            // That a tombstone goes is none.
            None => was.is_some(),
        };
        self.journals.commit(batch, is_news.then_some((key.bucket, &key.key[..])))
    }
}

/// `None` if all its versions are tombstones.
fn entry(layout: &Layout, key: &StoreKey, state: &KeyState) -> Option<IndexBody> {
    Some(IndexBody { partition: layout.tree_of(key).partition, expires_at: state.over_at() })
        .filter(|it| it.expires_at != Some(0))
}

pub(super) fn set_register(batch: &mut Batch, key: &RegisterKey, has_value: bool) {
    set(
        batch,
        key.bucket(),
        key.key(),
        has_value.then(|| IndexBody { partition: key.tree().partition, expires_at: None }),
    );
}

fn set(batch: &mut Batch, bucket: BucketId, key: &[u8], entry: Option<IndexBody>) {
    format::set(batch, Table::Index, format::index_key(bucket, key), entry.as_ref());
}

/// Makes the index anew unless it is noted to be whole. Blocks.
pub(super) fn ensure(engine: &dyn Engine, layout: &Layout) -> Result<(), StoreOpenError> {
    if engine.get(Table::Meta, &format::note_key(WHOLE))?.is_some() {
        return Ok(());
    }
    let (mut batch, mut count) = (Batch::default(), 0_u64);
    for table in [Table::Index, Table::Keys, Table::Registers, Table::Absences] {
        let mut records = Records::new(table, Bytes::new(), None);
        while let Some((place, record)) = records.next(engine)? {
            match table {
                Table::Index => batch.remove(table, place),
                Table::Keys if let Ok((key, state)) = read_state(&place, &record) => {
                    set(&mut batch, key.bucket, &key.key, entry(layout, &key, &state))
                }
                Table::Registers | Table::Absences
                    if format::is_sound(table, &place, &record)
                        && let Ok(key) = place.clone().try_into() =>
                {
                    set_register(&mut batch, &key, table == Table::Registers);
                }
                // A bad record is reported when it is read for itself.
                _ => {}
            }
            count += 1;
            if count.is_multiple_of(BATCH_RECORDS) {
                engine.commit(std::mem::take(&mut batch).synced()).wait()?;
            }
            if count.is_multiple_of(64 * BATCH_RECORDS) {
                tracing::info!(records = count, "making the index of keys, once");
            }
        }
    }
    put_note(&mut batch, WHOLE, &[]);
    drop(engine.commit(batch));
    Ok(())
}
