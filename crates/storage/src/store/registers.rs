//! Owns where votes on registers rest: apart from key states, as a promise cannot be merged, and in no hash tree. Refuses to know
//! what a vote says, and to take a damaged one for none.

use super::vote_damage::{Integrity, VoteDamage};
use super::{Journals, Store, WriteError, admit_from_reserve, index};
use crate::engine::{Batch, Commit, Engine, Page, ReadError, Table};
use crate::format;
use crate::key::RegisterKey;
use bytes::Bytes;
use chinwag_merkle::TreeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A page ends after so many records, or with the one that takes it beyond so many bytes.
const PAGE_RECORDS: usize = 256;
const PAGE_BYTES: usize = 256 << 10;
/// Records read from the engine at once: few, as each may be long.
const SCAN_RECORDS: usize = 16;

/// A store's registers: a record for each, a floor for each tree, and an index of those that hold no value. Whoever changes one
/// by what it has read sees to it that nobody comes between.
///
/// # Errors
/// Of all methods: see [`ReadError`] and [`WriteError`]. A record that is not what was written is `Damaged`, and
/// reading it marks its replica group as [damaged](Self::is_damaged).
#[derive(Debug)]
pub struct RegisterTables {
    engine: Arc<dyn Engine>,
    journals: Arc<Journals>,
    damage: Arc<VoteDamage>,
}

/// Some of one tree's registers, in order.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RegisterPage<T> {
    /// The sound ones.
    pub records: Vec<(RegisterKey, T)>,
    /// Whether any were left out for being damaged.
    pub is_damaged: bool,
    /// After which place the next page begins; `None` at the end.
    pub next: Option<Bytes>,
}

/// Changes of registers that take effect together.
#[derive(Debug, Default)]
pub struct RegisterBatch {
    batch: Batch,
    /// For the journals.
    changed: Vec<RegisterKey>,
}

impl Store {
    /// Its registers.
    #[must_use]
    pub fn registers(&self) -> RegisterTables {
        let replica = self.lock();
        RegisterTables {
            engine: self.engine.clone(),
            journals: replica.journals.clone(),
            damage: replica.votes.clone(),
        }
    }
}

impl RegisterBatch {
    /// Writes a register's record, or removes it.
    pub fn set(&mut self, key: &RegisterKey, record: Option<&impl Serialize>) {
        format::set(&mut self.batch, Table::Registers, key.0.clone(), record);
    }

    /// Notes since when a register holds no value, in milliseconds since 1970, or that this is no longer so.
    pub fn set_absence(&mut self, key: &RegisterKey, since: Option<u64>) {
        format::set(&mut self.batch, Table::Absences, key.0.clone(), since.as_ref());
    }

    /// Notes for listings and watches that a register holds something else than before.
    pub fn note_change(&mut self, key: &RegisterKey, had_value: bool, has_value: bool) {
        if !(had_value && has_value) {
            index::set_register(&mut self.batch, key, has_value);
        }
        self.changed.push(key.clone());
    }

    /// Writes a tree's floor, or removes it.
    pub fn set_floor(&mut self, tree: TreeId, floor: Option<&impl Serialize>) {
        format::set(
            &mut self.batch,
            Table::Registers,
            Bytes::copy_from_slice(&RegisterKey::prefix(tree)),
            floor,
        );
    }
}

impl RegisterTables {
    /// A register's record.
    pub fn get<T: DeserializeOwned>(&self, key: &RegisterKey) -> Result<Option<T>, ReadError> {
        self.read(key.tree(), &key.0)
    }

    /// A tree's floor.
    pub fn floor<T: DeserializeOwned>(&self, tree: TreeId) -> Result<Option<T>, ReadError> {
        self.read(tree, &RegisterKey::prefix(tree))
    }

    /// Submits a batch. The commit resolves once it survives a loss of power, whatever durability the engine has.
    pub fn commit(&self, RegisterBatch { batch, changed }: RegisterBatch) -> Result<Commit, WriteError> {
        if batch.changes().all(|(.., record)| record.is_none()) {
            admit_from_reserve(&*self.engine)?;
        } else {
            self.engine.admit()?;
        }
        let _changing = self.damage.lock_records();
        Ok(self.journals.commit(batch.synced(), changed.iter().map(|it| (it.bucket(), it.key()))))
    }

    /// Resolves once all commits so far have.
    pub fn barrier(&self) -> Commit {
        self.engine.commit(Batch::default())
    }

    /// The records of a tree beyond `after`, or its first.
    pub fn records<T: DeserializeOwned>(
        &self,
        tree: TreeId,
        after: Option<Bytes>,
    ) -> Result<RegisterPage<T>, ReadError> {
        self.page(Table::Registers, tree, after)
    }

    /// Like [`records`](Self::records), but the page ends where the integrity of the votes changes. The group's floor is
    /// part of the first page's range.
    pub fn votes<T: DeserializeOwned>(
        &self,
        tree: TreeId,
        after: Option<Bytes>,
    ) -> Result<(RegisterPage<T>, Integrity), ReadError> {
        let mut page = self.records(tree, after.clone())?;
        let (integrity, last) = self.damage.extent(tree, after.as_ref());
        if let Some(last) = last.filter(|last| page.next.as_ref().is_none_or(|next| last < next)) {
            page.records.retain(|(key, _)| key.0 <= last);
            page.next = Some(last);
        }
        page.is_damaged = integrity != Integrity::Intact;
        Ok((page, integrity))
    }

    /// True if votes of this replica group may be lost. The node must not vote there until it has copied the group from
    /// other acceptors and has called [`mark_repaired`](Self::mark_repaired). The mark survives restarts.
    #[must_use]
    pub fn is_damaged(&self, tree: TreeId) -> bool {
        self.damage.is_damaged(tree)
    }

    /// How often damage to votes was found since the store was opened. A copy is complete only if the count has not
    /// changed since the copy began.
    #[must_use]
    pub fn damage_count(&self) -> u64 {
        self.damage.additions()
    }

    /// Removes the damage mark of each replica group for which `is_repaired` is true.
    pub fn mark_repaired(&self, is_repaired: impl Fn(TreeId) -> bool) {
        self.damage.clear(is_repaired);
    }

    /// Likewise the registers that hold no value, and since when.
    pub fn absences(&self, tree: TreeId, after: Option<Bytes>) -> Result<RegisterPage<u64>, ReadError> {
        self.page(Table::Absences, tree, after)
    }

    /// The trees of which anything is here, found by leaping from one to the next.
    pub fn trees(&self) -> Result<Vec<TreeId>, ReadError> {
        let (mut trees, mut from) = (Vec::new(), [0; 3]);
        while let Some((place, _)) = self.engine.scan(Table::Registers, &from, None, 1)?.first()
            && let [high, low, n, ..] = place[..]
            && n < u8::MAX
        {
            trees.push(TreeId { partition: u16::from_be_bytes([high, low]), n });
            from = [high, low, n + 1];
        }
        Ok(trees)
    }

    /// Removes a page of a tree's registers beyond `after` and up to `until`, or only the damaged ones among them. Returns where to
    /// go on.
    pub fn drop_page(
        &self,
        tree: TreeId,
        after: Option<Bytes>,
        until: Option<&Bytes>,
        only_damaged: bool,
    ) -> Result<(Option<Bytes>, Commit), ReadError> {
        let _changing = self.damage.lock_records();
        let ((page, next), mut batch) = (self.scan(Table::Registers, tree, after)?, Batch::default());
        let is_within = |place: &Bytes| until.is_none_or(|it| place <= it);
        for (place, record) in page.into_iter().filter(|(place, _)| is_within(place)) {
            if !only_damaged || !format::is_sound(Table::Registers, &place, &record) {
                if let Ok(key) = place.clone().try_into() {
                    index::set_register(&mut batch, &key, false);
                }
                batch.remove(Table::Absences, place.clone());
                batch.remove(Table::Registers, place);
            }
        }
        Ok((next.filter(is_within), self.engine.commit(batch)))
    }

    /// See [`Engine::reclaim`].
    #[must_use]
    pub fn reclaim(&self, removed: u64) -> bool {
        self.engine.reclaim(removed)
    }

    fn read<T: DeserializeOwned>(&self, tree: TreeId, place: &[u8]) -> Result<Option<T>, ReadError> {
        let table = Table::Registers;
        let body = self.engine.get(table, place)?.map(|record| format::open(table, place, &record));
        body.transpose().map_err(|bad| {
            self.damage.mark_corrupt(tree, place);
            ReadError::Damaged { table, reason: bad.to_string() }
        })
    }

    fn page<T: DeserializeOwned>(
        &self,
        table: Table,
        tree: TreeId,
        after: Option<Bytes>,
    ) -> Result<RegisterPage<T>, ReadError> {
        let (page, next) = self.scan(table, tree, after)?;
        let open = |(place, record): &(Bytes, Bytes)| {
            let opened = place.clone().try_into().ok().zip(format::open(table, place, record).ok());
            if opened.is_none() && table == Table::Registers {
                self.damage.mark_corrupt(tree, place);
            }
            opened
        };
        let records: Vec<_> = page.iter().filter_map(open).collect();
        Ok(RegisterPage { is_damaged: records.len() < page.len(), records, next })
    }

    fn scan(
        &self,
        table: Table,
        tree: TreeId,
        after: Option<Bytes>,
    ) -> Result<(Page, Option<Bytes>), ReadError> {
        let [floor, end] =
            [tree.n, tree.n.saturating_add(1)].map(|n| RegisterKey::prefix(TreeId { n, ..tree }));
        let (mut page, mut bytes) = (Page::new(), 0);
        let mut after = after.unwrap_or_default().max(Bytes::copy_from_slice(&floor));
        loop {
            let records = self.engine.scan(table, &format::successor(&after), Some(&end), SCAN_RECORDS)?;
            let is_last = records.len() < SCAN_RECORDS;
            for (place, record) in records {
                (bytes, after) = (bytes + place.len() + record.len(), place.clone());
                page.push((place, record));
                if page.len() == PAGE_RECORDS || bytes > PAGE_BYTES {
                    return Ok((page, Some(after)));
                }
            }
            if is_last {
                return Ok((page, None));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BucketId, MemoryEngine, StoreKey};

    const TREES: [TreeId; 3] =
        [TreeId { partition: 1, n: 3 }, TreeId { partition: 1, n: 4 }, TreeId { partition: u16::MAX, n: 3 }];

    fn key(tree: TreeId, number: u64) -> RegisterKey {
        RegisterKey::new(tree, &StoreKey::new(BucketId(2), 0, number.to_be_bytes().to_vec()))
    }

    fn filled() -> RegisterTables {
        let (tables, mut batch) = (
            Store::open(
                Arc::new(MemoryEngine::new()),
                &crate::StoreOptions::new(crate::TreeKey::new([0; 16]), 1, 1),
            )
            .unwrap()
            .registers(),
            RegisterBatch::default(),
        );
        for tree in TREES {
            batch.set_floor(tree, Some(&"floor"));
            (0..300).for_each(|it| batch.set(&key(tree, it), Some(&it)));
            batch.set_absence(&key(tree, 7), Some(1));
        }
        tables.commit(batch).unwrap().wait().unwrap();
        tables
    }

    #[test]
    fn pages_have_one_tree_whole_and_dropping_some_leaves_the_others() {
        let (tables, tree) = (filled(), TREES[0]);
        assert_eq!(key(tree, 9).as_ref(), [0, 1, 3, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 9]);
        let first = tables.records::<u64>(tree, None).unwrap();
        let second = tables.records(tree, first.next).unwrap();
        assert!(second.next.is_none() && !first.is_damaged);
        assert!(
            [first.records, second.records].concat().into_iter().eq((0..300).map(|it| (key(tree, it), it)))
        );
        assert_eq!(tables.drop_page(tree, None, Some(&key(tree, 99).0), false).unwrap().0, None);
        assert_eq!(tables.records::<u64>(tree, None).unwrap().records[0].1, 100);
        assert_eq!(tables.trees().unwrap(), TREES);
        assert_eq!(TREES.map(|it| tables.absences(it, None).unwrap().records.len()), [0, 1, 1]);
    }

    #[test]
    fn a_damaged_vote_is_not_taken_for_none() {
        let (tables, key, mut batch) = (filled(), key(TREES[0], 5), Batch::default());
        batch.put(Table::Registers, key.0.clone(), "rot");
        tables.engine.commit(batch).wait().unwrap();
        assert!(matches!(tables.get::<u64>(&key), Err(ReadError::Damaged { .. })));
        assert!(tables.records::<u64>(TREES[0], None).unwrap().is_damaged);
        drop(tables.drop_page(TREES[0], None, None, true).unwrap());
        let left = tables.records::<u64>(TREES[0], None).unwrap();
        assert_eq!((left.is_damaged, left.records[5].1), (false, 6));
    }
}
