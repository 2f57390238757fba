//! This member's votes on registers: loads them, has the rules applied, stores them. Refuses to know whether it may vote: whoever
//! does holds that still for the time of a call.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chinwag_consensus::register::{self, Answer, Ask, Floor, Record, Version, is_absent};
use chinwag_merkle::TreeId;
use chinwag_storage::{
    Commit, Integrity, ReadError, RegisterBatch, RegisterKey, RegisterPage, RegisterTables, WriteError,
};
use parking_lot::Mutex;

use crate::count::Counter;

/// The acceptor's side of all registers.
#[derive(Debug)]
pub(crate) struct Registers {
    pub(crate) tables: RegisterTables,
    /// Records that were dropped since the start because they held nothing.
    pub(crate) forgotten: Counter,
    /// As they are stored, once they were read.
    floors: Mutex<BTreeMap<TreeId, Floor>>,
    /// The trees that may have records without a value; `None` for all.
    to_sweep: Mutex<Option<BTreeSet<TreeId>>>,
}

impl Registers {
    pub(super) fn new(tables: RegisterTables) -> Self {
        Self { tables, forgotten: Counter::default(), floors: Mutex::default(), to_sweep: Mutex::default() }
    }

    /// The answer to a proposer, and what it must wait for. `now` is wall time in milliseconds.
    pub(crate) fn answer(
        &self,
        key: &RegisterKey,
        ask: Ask,
        now: u64,
    ) -> Result<(Answer, Commit), WriteError> {
        let (mut record, mut floor) = (self.tables.get(key)?, self.floor(key.tree())?);
        let before = record.clone();
        let effect = register::answer(&mut record, &mut floor, ask);
        let mut stored = None;
        if effect.is_changed {
            let mut batch = RegisterBatch::default();
            self.set(&mut batch, key, record.as_ref(), before.as_ref(), now);
            stored = Some(if record.is_some() {
                self.tables.commit(batch)?
            } else {
                self.commit_with_floor(batch, key.tree(), floor).inspect(|_| self.forgotten.increment())?
            });
        }
        let commit = if effect.awaits_sync {
            stored.unwrap_or_else(|| self.tables.barrier())
        } else {
            Commit::settled(Ok(()))
        };
        Ok((effect.answer, commit))
    }

    /// A page of a replica group's votes for an acceptor to copy, the group's floor, and how far both can be trusted.
    pub(crate) fn page(
        &self,
        tree: TreeId,
        after: Option<Bytes>,
    ) -> Result<(RegisterPage<Record>, Floor, Integrity), ReadError> {
        // The floor is read first, because reading a corrupt one changes the integrity of the first page.
        let floor = unless_damaged(self.floor(tree))?;
        let (page, integrity) = self.tables.votes(tree, after)?;
        Ok((page, floor, integrity))
    }

    /// Merges another acceptor's votes into this node's. A corrupt record of its own counts as missing.
    pub(crate) fn copy(
        &self,
        tree: TreeId,
        records: Vec<(RegisterKey, Record)>,
        mut floor: Floor,
        now: u64,
    ) -> Result<Commit, WriteError> {
        let mut batch = RegisterBatch::default();
        for (key, other) in records.into_iter().filter(|(key, _)| key.tree() == tree) {
            let own: Option<Record> = unless_damaged(self.tables.get(&key))?;
            if let Some(better) = register::copy(own.as_ref(), other) {
                self.set(&mut batch, &key, Some(&better), own.as_ref(), now);
            }
        }
        floor.raise(unless_damaged(self.floor(tree))?);
        self.commit_with_floor(batch, tree, floor)
    }

    /// Raises the versions of all registers of `tree`, present and future, to at least `version`. See
    /// [`register::raise_version`]. This node must not be voting on `tree`.
    pub(crate) async fn raise_versions(
        &self,
        tree: TreeId,
        version: Version,
        epoch: u64,
        now_ms: u64,
    ) -> Result<(), WriteError> {
        let mut after = None;
        loop {
            let (page, ..) = self.page(tree, after)?;
            let raise = |(key, record)| Some((key, register::raise_version(&record, version, epoch)?));
            let raised = page.records.into_iter().filter_map(raise).collect();
            // After a failed commit the store rejects every later write, including the one that lets this node vote.
            self.copy(tree, raised, Floor::of_version(version), now_ms)?.await.ok();
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Drops the registers beyond `after` and up to `until`, or only the damaged ones, of a tree that this member does not vote on.
    pub(crate) async fn drop_range(
        &self,
        tree: TreeId,
        mut after: Option<Bytes>,
        until: Option<&Bytes>,
        only_damaged: bool,
    ) -> Result<(), WriteError> {
        loop {
            let (next, commit) = self.tables.drop_page(tree, after, until, only_damaged)?;
            after = next;
            if after.is_none() {
                return Ok(());
            }
            // After a failure the next read is refused.
            commit.await.ok();
        }
    }

    /// Drops all of such a tree.
    pub(crate) async fn drop_tree(&self, tree: TreeId) -> Result<(), WriteError> {
        self.drop_range(tree, None, None, false).await?;
        let mut batch = RegisterBatch::default();
        batch.set_floor(tree, None::<&Floor>);
        self.floors.lock().remove(&tree);
        self.tables.commit(batch).map(drop)
    }

    /// The trees that may have got records without a value since the last call.
    pub(crate) fn take_trees_to_sweep(&self) -> Vec<TreeId> {
        let mut to_sweep = self.to_sweep.lock();
        let trees = to_sweep.take().map(Vec::from_iter).or_else(|| self.tables.trees().ok());
        *to_sweep = trees.as_ref().map(|_| BTreeSet::new());
        trees.unwrap_or_default()
    }

    pub(crate) fn sweep_later(&self, tree: TreeId) {
        if let Some(trees) = &mut *self.to_sweep.lock() {
            trees.insert(tree);
        }
    }

    fn set(
        &self,
        batch: &mut RegisterBatch,
        key: &RegisterKey,
        record: Option<&Record>,
        before: Option<&Record>,
        now: u64,
    ) {
        batch.set(key, record);
        let [was, is] = [before, record].map(|it| register::value(it?));
        if was != is {
            batch.note_change(key, was.is_some(), is.is_some());
        }
        if record.is_some_and(is_absent) {
            batch.set_absence(key, Some(now));
            self.sweep_later(key.tree());
        } else if before.is_some_and(is_absent) {
            batch.set_absence(key, None);
        }
    }

    fn floor(&self, tree: TreeId) -> Result<Floor, ReadError> {
        let mut floors = self.floors.lock();
        if let Some(floor) = floors.get(&tree) {
            return Ok(*floor);
        }
        Ok(*floors.entry(tree).or_insert(self.tables.floor(tree)?.unwrap_or_default()))
    }

    fn commit_with_floor(
        &self,
        mut batch: RegisterBatch,
        tree: TreeId,
        floor: Floor,
    ) -> Result<Commit, WriteError> {
        batch.set_floor(tree, Some(&floor));
        let commit = self.tables.commit(batch)?;
        self.floors.lock().insert(tree, floor);
        Ok(commit)
    }
}

/// True if the encoded record of a register holds a value.
pub(crate) fn has_value(record: &[u8]) -> bool {
    postcard::from_bytes::<Record>(record).is_ok_and(|record| !is_absent(&record))
}

/// Replaces a corrupt record by the default. The store has marked its replica group as damaged by then.
fn unless_damaged<T: Default>(read: Result<T, ReadError>) -> Result<T, ReadError> {
    match read {
        Err(ReadError::Damaged { .. }) => Ok(T::default()),
        read => read,
    }
}
