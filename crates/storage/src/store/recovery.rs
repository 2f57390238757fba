//! The store's response to data that the engine has lost: it withdraws every claim that the lost records
//! supported.
//!
//! | Lost column family | Response |
//! |---|---|
//! | keys, replica clocks | The replica groups clear their clocks and count as incomplete, so anti-entropy repairs them. |
//! | keys, rolled back with their clocks | All replica groups count as incomplete, but keep their clocks. |
//! | Merkle leaf digests and dirty marks | The trees are rebuilt from the keys. |
//! | hints | The backlogs are counted again. Anti-entropy delivers the lost writes. |
//! | registers | The key ranges are marked, and the node does not vote there until it has copied them. |
//! | index, register tombstones | Both are rebuilt from the keys and the registers. |
//! | change logs | A gap is recorded, so that watches start again from a listing. |
//!
//! The engine restores metadata by itself. Each step may be repeated, which happens if a crash or an error
//! interrupts it.

use std::collections::BTreeSet;

use chinwag_merkle::{MerkleTree, ReplicaGroup};

use super::replica::StoreState;
use super::scan::RecordCursor;
use super::stored_layout::buckets_of_keys;
use super::{Store, WriteError};
use crate::engine::{ColumnFamily, Commit, KeyRange, LossReport, ReadError, WriteBatch};
use crate::format;
use crate::key::{BucketId, RegisterKey};
use crate::version::DotSet;

/// Losses that the store has responded to. Pass them to [`Store::finish_recovery`] once `commit` has
/// resolved.
#[derive(Debug)]
pub struct LossRecovery {
    /// The losses that the engine reported.
    pub losses: LossReport,
    /// Resolves when the response is durable.
    pub commit: Commit,
}

/// The work that follows from some losses.
#[derive(Debug, Default)]
struct RecoveryPlan {
    /// The replica groups whose keys or clocks are lost.
    incomplete: BTreeSet<ReplicaGroup>,
    /// The replica groups whose Merkle trees are rebuilt.
    rebuilt: BTreeSet<ReplicaGroup>,
    recounts_hints: bool,
    rebuilds_index: bool,
    resets_watches: bool,
}

impl Store {
    /// Responds to damage that the engine has found since the last call. Returns `None` if there is none.
    ///
    /// The caller must keep votes on registers from being read during the call.
    ///
    /// # Errors
    /// See [`WriteError`]. The claims are already withdrawn in memory, and the next call finishes the work.
    pub fn recover(&self) -> Result<Option<LossRecovery>, WriteError> {
        let mut inner = self.lock();
        if !inner.is_recovery_unfinished && !self.engine.has_new_losses() {
            return Ok(None);
        }
        let losses = self.engine.take_losses();
        let commit = inner.recover(&losses)?;
        Ok(Some(LossRecovery { losses, commit }))
    }

    /// Lets the engine forget losses whose [`LossRecovery::commit`] has resolved.
    pub fn finish_recovery(&self, losses: &LossReport) {
        self.engine.forget_losses(losses);
    }

    /// Lets the engine verify about `bytes` more of its files in the background.
    pub fn scrub_files(&self, bytes: u64) {
        self.engine.scrub(bytes);
    }

    /// The most recent corruption that was found since the store was opened, described for an operator.
    /// [`StoreCounters::corrupt_records`](super::StoreCounters::corrupt_records) has the number of all.
    #[must_use]
    pub fn last_corruption(&self) -> Option<String> {
        self.lock().last_corruption.clone()
    }
}

impl StoreState {
    /// Withdraws the claims that `losses` affect. Nothing in memory relies on a lost range afterwards, even
    /// after an error.
    pub(super) fn recover(&mut self, losses: &LossReport) -> Result<Commit, ReadError> {
        self.is_recovery_unfinished = true;
        let plan = self.plan_recovery(losses);
        self.vote_losses.mark_lost(losses, self.forest.layout());
        self.withdraw_claims(&plan);
        if losses.is_tail_uncertain || losses.are_keys_rolled_back {
            self.withdraw_synced_epochs();
        }
        if plan.rebuilds_index {
            self.restart_index();
        }
        if plan.resets_watches {
            self.change_logs.record_gap();
        }

        let mut batch = WriteBatch::default();
        self.remove_rows(&mut batch, ColumnFamily::Clocks, &plan.incomplete)?;
        self.remove_rows(&mut batch, ColumnFamily::LeafDigests, &plan.rebuilt)?;
        self.remove_rows(&mut batch, ColumnFamily::DirtyLeaves, &plan.rebuilt)?;
        buckets_of_keys(&*self.engine)?.into_iter().for_each(|bucket| self.forest.add_bucket(bucket));
        if plan.recounts_hints {
            self.recover_hints()?;
        }
        self.is_recovery_unfinished = false;
        self.counters.corrupt_records += losses.corruptions.len() as u64;
        self.last_corruption = losses.corruptions.last().cloned().or_else(|| self.last_corruption.take());
        Ok(self.engine.commit(batch.synced()))
    }

    /// Makes all replica groups count as incomplete, until each has been compared with all other replicas.
    pub(super) fn withdraw_synced_epochs(&mut self) {
        let groups: Vec<_> = self.synced_epochs.iter().map(|(group, _)| (group, None)).collect();
        self.set_synced_epoch(&groups);
    }

    fn plan_recovery(&self, losses: &LossReport) -> RecoveryPlan {
        let mut plan = RecoveryPlan::default();
        for lost in &losses.ranges {
            let by_prefix = || {
                let is_affected = |group: &ReplicaGroup| {
                    lost.keys.overlaps(&KeyRange::prefixed(&RegisterKey::prefix(*group)))
                };
                self.forest.layout().groups().filter(is_affected)
            };
            match lost.family {
                ColumnFamily::Keys => {
                    plan.incomplete.extend(self.groups_of_keys(&lost.keys));
                    plan.rebuilds_index = true;
                    plan.resets_watches = true;
                }
                ColumnFamily::Clocks => plan.incomplete.extend(by_prefix()),
                ColumnFamily::LeafDigests | ColumnFamily::DirtyLeaves => plan.rebuilt.extend(by_prefix()),
                ColumnFamily::Hints => plan.recounts_hints = true,
                ColumnFamily::Registers => {
                    plan.rebuilds_index = true;
                    plan.resets_watches = true;
                }
                ColumnFamily::Index | ColumnFamily::RegisterTombstones => plan.rebuilds_index = true,
                ColumnFamily::ChangeLog => plan.resets_watches = true,
                ColumnFamily::Meta => {}
            }
        }
        plan.rebuilt.extend(plan.incomplete.iter().copied());
        plan
    }

    /// The replica groups that may have had a key in `keys`, a range of [`ColumnFamily::Keys`].
    fn groups_of_keys(&self, keys: &KeyRange) -> Vec<ReplicaGroup> {
        let layout = self.forest.layout();
        // A range that spans buckets may have held all keys of a bucket, which leaves no trace of that bucket
        // here.
        let bucket =
            keys.from.first_chunk().filter(|id| keys.to.as_ref().is_some_and(|to| to.starts_with(*id)));
        let Some(bucket) = bucket.map(|id| BucketId(u32::from_be_bytes(*id))) else {
            return layout.groups().collect();
        };
        let is_affected = |group: &ReplicaGroup| {
            layout.interval_of(*group).is_some_and(|interval| {
                let from = format::position_bound(bucket, interval.first());
                keys.overlaps(&KeyRange { from, to: format::after_position(bucket, interval.last()) })
            })
        };
        layout.groups().filter(|group| group.class == layout.class_of(bucket)).filter(is_affected).collect()
    }

    fn withdraw_claims(&mut self, plan: &RecoveryPlan) {
        self.set_synced_epoch(&plan.incomplete.iter().map(|&group| (group, None)).collect::<Vec<_>>());
        for &group in &plan.incomplete {
            self.reset_clock(group);
            self.unsaved.remove(group);
        }
        if !plan.incomplete.is_empty() {
            self.cache.evict(u64::MAX);
            self.renew_actor(&DotSet::EMPTY);
        }
        for &group in &plan.rebuilt {
            *self.loss_counts.entry(group).or_default() += 1;
            if let Some(interval) = self.forest.layout().interval_of(group) {
                self.forest.add_tree(group, MerkleTree::restore(interval, [], []));
            }
        }
        self.forest.now_ms().inspect(|&now_ms| self.forest.advance_time(now_ms));
    }

    /// Adds to `batch` the deletion of all records of `groups` in `family`, whose keys begin with their
    /// replica group.
    fn remove_rows(
        &self,
        batch: &mut WriteBatch,
        family: ColumnFamily,
        groups: &BTreeSet<ReplicaGroup>,
    ) -> Result<(), ReadError> {
        for &group in groups {
            let KeyRange { from, to } = KeyRange::prefixed(&RegisterKey::prefix(group));
            let mut records = RecordCursor::new(family, from, to);
            while let Some((key, _)) = records.next(&*self.engine)? {
                batch.remove(family, key);
            }
        }
        Ok(())
    }
}
