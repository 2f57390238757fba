//! The storage side of a CASPaxos acceptor (Rystsov, "CASPaxos: Replicated State Machines without logs",
//! 2018): loads a register's record, applies the acceptor rules, and stores the result. The caller must check
//! that this node may vote, and keep that from changing during the call.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chinwag_consensus::register::{
    self, AcceptorRequest, AcceptorResponse, GcWatermark, RegisterRecord, RegisterValue, RegisterVersion,
};
use chinwag_merkle::ReplicaGroup;
use chinwag_storage::{
    Commit, ReadError, RegisterBatch, RegisterKey, RegisterPage, RegisterPresence, RegisterStore,
    VoteIntegrity, WriteError,
};
use parking_lot::Mutex;

use crate::counters::Counter;
use crate::prefetch::{ParkedRequest, Prefetcher};

/// This node's acceptor state for all registers.
#[derive(Debug)]
pub(crate) struct RegisterAcceptor {
    pub(crate) tables: RegisterStore,
    prefetcher: Arc<Prefetcher>,
    /// The number of empty records that have been garbage collected since the start.
    pub(crate) collected: Counter,
    /// A cache of the stored GC watermarks.
    gc_watermarks: Mutex<BTreeMap<ReplicaGroup, GcWatermark>>,
    /// The replica groups that may have records without a value, or values that expire. `None` means all groups.
    gc_candidates: Mutex<Option<BTreeSet<ReplicaGroup>>>,
}

impl RegisterAcceptor {
    pub(super) fn new(tables: RegisterStore, prefetcher: Arc<Prefetcher>) -> Self {
        Self {
            tables,
            prefetcher,
            collected: Counter::default(),
            gc_watermarks: Mutex::default(),
            gc_candidates: Mutex::default(),
        }
    }

    /// Handles a proposer's request. Returns the response, and the commit that must be durable before the
    /// response is sent. `now_ms` is the wall clock time.
    pub(crate) fn handle_request(
        &self,
        key: &RegisterKey,
        request: AcceptorRequest,
        now_ms: u64,
    ) -> Result<(AcceptorResponse, Commit), WriteError> {
        let mut record = self.tables.get(key)?;
        let mut gc_watermark = self.gc_watermark(key.group())?;
        let before = record.clone();
        let effect = register::handle_request(&mut record, &mut gc_watermark, request);
        let mut stored = None;
        if effect.is_changed {
            let mut batch = RegisterBatch::default();
            self.set(&mut batch, key, record.as_ref(), before.as_ref(), now_ms);
            stored = Some(if record.is_some() {
                self.tables.commit(batch)?
            } else {
                self.commit_with_watermark(batch, key.group(), gc_watermark)
                    .inspect(|_| self.collected.increment())?
            });
        }
        let commit = if effect.awaits_sync {
            stored.unwrap_or_else(|| self.tables.barrier())
        } else {
            Commit::resolved(Ok(()))
        };
        Ok((effect.response, commit))
    }

    /// Returns a page of a replica group's votes for a state transfer, the group's GC watermark, and the
    /// integrity of both.
    pub(crate) fn page(
        &self,
        group: ReplicaGroup,
        after: Option<Bytes>,
    ) -> Result<(RegisterPage<RegisterRecord>, GcWatermark, VoteIntegrity), ReadError> {
        // Read the watermark first, because reading a corrupt one changes the integrity of the first page.
        let gc_watermark = default_if_corrupt(self.gc_watermark(group))?;
        let (page, integrity) = self.tables.votes(group, after)?;
        Ok((page, gc_watermark, integrity))
    }

    /// Merges another acceptor's votes into this node's. A corrupt local record counts as missing.
    pub(crate) fn merge_records(
        &self,
        group: ReplicaGroup,
        records: Vec<(RegisterKey, RegisterRecord)>,
        mut gc_watermark: GcWatermark,
        now_ms: u64,
    ) -> Result<Commit, WriteError> {
        let mut batch = RegisterBatch::default();
        for (key, other) in records.into_iter().filter(|(key, _)| key.group() == group) {
            let own: Option<RegisterRecord> = default_if_corrupt(self.tables.get(&key))?;
            if let Some(better) = register::merge_transferred(own.as_ref(), other) {
                self.set(&mut batch, &key, Some(&better), own.as_ref(), now_ms);
            }
        }
        gc_watermark.raise(default_if_corrupt(self.gc_watermark(group))?);
        self.commit_with_watermark(batch, group, gc_watermark)
    }

    /// Raises the versions of all registers of `group`, present and future, to at least `version`. See
    /// [`register::raise_version`]. This node must not be voting on `group`.
    pub(crate) async fn raise_versions(
        &self,
        group: ReplicaGroup,
        version: RegisterVersion,
        epoch: u64,
        now_ms: u64,
    ) -> Result<(), WriteError> {
        let mut after = None;
        loop {
            let (page, ..) = self.prefetcher.run(|| self.page(group, after.clone())).await?;
            let raise = |(key, record)| Some((key, register::raise_version(&record, version, epoch)?));
            let raised = page.records.into_iter().filter_map(raise).collect();
            // After a failed commit the store rejects every later write, including the one that lets this
            // node vote.
            self.merge_records(group, raised, GcWatermark::of_version(version), now_ms)?.await.ok();
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Drops the registers after `after` and up to `until`, or only the corrupt ones among them. This node
    /// must not be voting on `group`.
    pub(crate) async fn drop_range(
        &self,
        group: ReplicaGroup,
        mut after: Option<Bytes>,
        until: Option<&Bytes>,
        only_corrupt: bool,
    ) -> Result<(), WriteError> {
        loop {
            let (next, commit) = self
                .prefetcher
                .run(|| self.tables.drop_page(group, after.clone(), until, only_corrupt))
                .await?;
            after = next;
            if after.is_none() {
                return Ok(());
            }
            // After a failed commit, the next read fails.
            commit.await.ok();
        }
    }

    /// Drops all registers of `group` and its GC watermark. This node must not be voting on `group`.
    pub(crate) async fn drop_group(&self, group: ReplicaGroup) -> Result<(), WriteError> {
        self.drop_range(group, None, None, false).await?;
        let mut batch = RegisterBatch::default();
        batch.set_gc_watermark(group, None::<&GcWatermark>);
        self.gc_watermarks.lock().remove(&group);
        self.tables.commit(batch).map(drop)
    }

    /// Returns and clears the set of replica groups that may have gained records that need garbage collection.
    pub(crate) async fn take_gc_candidates(&self) -> Vec<ReplicaGroup> {
        let candidates = self.gc_candidates.lock().replace(BTreeSet::new());
        match candidates {
            Some(groups) => Vec::from_iter(groups),
            None => self
                .stored_groups()
                .await
                .inspect_err(|_| *self.gc_candidates.lock() = None)
                .unwrap_or_default(),
        }
    }

    /// Like [`RegisterStore::groups`], but does not block the thread.
    pub(super) async fn stored_groups(&self) -> Result<Vec<ReplicaGroup>, ReadError> {
        let mut groups = Vec::new();
        while let Some(group) =
            self.prefetcher.run(|| self.tables.group_after(groups.last().copied())).await?
        {
            groups.push(group);
        }
        Ok(groups)
    }

    /// Parks a request for a vote on `key`, if the vote needs a slow disk.
    pub(crate) fn park(&self, key: &RegisterKey) -> Option<ParkedRequest> {
        if !self.prefetcher.is_active() {
            return None;
        }
        let reads = self.tables.slow_reads(key, !self.gc_watermarks.lock().contains_key(&key.group()));
        self.prefetcher.park(&Bytes::copy_from_slice(key.as_ref()), reads)
    }

    pub(crate) fn add_gc_candidate(&self, group: ReplicaGroup) {
        if let Some(groups) = &mut *self.gc_candidates.lock() {
            groups.insert(group);
        }
    }

    fn set(
        &self,
        batch: &mut RegisterBatch,
        key: &RegisterKey,
        record: Option<&RegisterRecord>,
        before: Option<&RegisterRecord>,
        now_ms: u64,
    ) {
        batch.set(key, record);
        let [old_value, new_value] = [before, record].map(|it| register::accepted_value(it?));
        if old_value != new_value {
            batch.record_change(key, presence(old_value.as_ref()), presence(new_value.as_ref()));
        }
        let absence = |record: Option<_>, value| record.and_then(|_| presence(value).absence(now_ms));
        if let Some(absence) = absence(record, new_value.as_ref()) {
            batch.set_absence(key, Some(absence));
            self.add_gc_candidate(key.group());
        } else if absence(before, old_value.as_ref()).is_some() {
            batch.set_absence(key, None);
        }
    }

    fn gc_watermark(&self, group: ReplicaGroup) -> Result<GcWatermark, ReadError> {
        let mut gc_watermarks = self.gc_watermarks.lock();
        if let Some(gc_watermark) = gc_watermarks.get(&group) {
            return Ok(*gc_watermark);
        }
        Ok(*gc_watermarks.entry(group).or_insert(self.tables.gc_watermark(group)?.unwrap_or_default()))
    }

    fn commit_with_watermark(
        &self,
        mut batch: RegisterBatch,
        group: ReplicaGroup,
        gc_watermark: GcWatermark,
    ) -> Result<Commit, WriteError> {
        batch.set_gc_watermark(group, Some(&gc_watermark));
        let commit = self.tables.commit(batch)?;
        self.gc_watermarks.lock().insert(group, gc_watermark);
        Ok(commit)
    }
}

fn presence(value: Option<&RegisterValue>) -> RegisterPresence {
    value.map_or(RegisterPresence::Absent, |value| RegisterPresence::Present {
        expires_at_ms: value.expires_at_ms,
        value_bytes: value.value.len(),
    })
}

/// Returns whether the encoded record of a register holds a value.
pub(crate) fn encoded_presence(record: &[u8]) -> RegisterPresence {
    presence(postcard::from_bytes(record).ok().and_then(|record| register::accepted_value(&record)).as_ref())
}

/// Replaces a corrupt record with the default. The store has already marked its replica group as corrupt.
fn default_if_corrupt<T: Default>(read: Result<T, ReadError>) -> Result<T, ReadError> {
    match read {
        Err(ReadError::Corrupt { .. }) => Ok(T::default()),
        read => read,
    }
}
