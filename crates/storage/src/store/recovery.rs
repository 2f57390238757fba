//! The store's response to data that the engine has lost: it withdraws every claim that the lost records supported.
//!
//! | Lost table | Response |
//! |---|---|
//! | keys, replica clocks | The replica groups forget their clocks and count as incomplete, so anti-entropy refills them. |
//! | Merkle leaves and marks | The trees are rebuilt from the keys. |
//! | hints | The backlogs are counted again. Anti-entropy delivers the lost writes. |
//! | registers | The key ranges are marked, and the node does not vote there until it has copied them. |
//! | index, register tombstones | Both are rebuilt from the keys and the registers. |
//! | change logs | A gap is recorded, so that watches start again from a listing. |
//!
//! The engine restores metadata by itself. Each step may be repeated, which happens if a crash or an error interrupts it.

use std::collections::BTreeSet;

use super::bound::buckets_of_keys;
use super::replica::Replica;
use super::scan::Records;
use super::{Store, WriteError};
use crate::engine::{Batch, Commit, KeyRange, Losses, ReadError, Table};
use crate::format;
use crate::key::{BucketId, RegisterKey};
use crate::version::Causal;
use chinwag_merkle::{Tree, TreeId};

/// Losses that the store has responded to. Pass them to [`Store::finish_recovery`] once `commit` has resolved.
#[derive(Debug)]
pub struct Recovery {
    /// The damage.
    pub losses: Losses,
    /// Resolves when the response is durable.
    pub commit: Commit,
}

/// The work that follows from some losses.
#[derive(Debug, Default)]
struct Response {
    /// The replica groups whose keys or clocks are lost.
    incomplete: BTreeSet<TreeId>,
    /// The replica groups whose Merkle trees are rebuilt.
    rebuilt: BTreeSet<TreeId>,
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
    pub fn recover(&self) -> Result<Option<Recovery>, WriteError> {
        let mut replica = self.lock();
        if !replica.is_recovery_unfinished && !self.engine.has_new_losses() {
            return Ok(None);
        }
        let losses = self.engine.take_losses();
        let commit = replica.recover(&losses)?;
        Ok(Some(Recovery { losses, commit }))
    }

    /// Lets the engine forget losses whose [`Recovery::commit`] has resolved.
    pub fn finish_recovery(&self, losses: &Losses) {
        self.engine.forget_losses(losses);
    }

    /// Lets the engine verify about `bytes` more of its files in the background.
    pub fn scrub_files(&self, bytes: u64) {
        self.engine.scrub(bytes);
    }

    /// The most recent corruption that was found since the store was opened, described for an operator.
    /// [`Counters::bad_records`](super::Counters::bad_records) has the number of all.
    #[must_use]
    pub fn last_corruption(&self) -> Option<String> {
        self.lock().last_corruption.clone()
    }
}

impl Replica {
    /// Withdraws the claims that `losses` affect. Nothing in memory relies on a lost range afterwards, even after an error.
    pub(super) fn recover(&mut self, losses: &Losses) -> Result<Commit, ReadError> {
        self.is_recovery_unfinished = true;
        self.recoveries += 1;
        let response = self.plan_response(losses);
        self.votes.mark_lost(losses, self.contents.layout());
        self.withdraw_claims(&response);
        if losses.is_tail_uncertain {
            let trees: Vec<_> = self.filled.iter().map(|(tree, _)| (tree, None)).collect();
            self.set_filled(&trees);
        }
        if response.rebuilds_index {
            self.restart_index();
        }
        if response.resets_watches {
            self.journals.record_gap();
        }

        let mut batch = Batch::default();
        self.remove_rows(&mut batch, Table::Clocks, &response.incomplete)?;
        self.remove_rows(&mut batch, Table::Sums, &response.rebuilt)?;
        self.remove_rows(&mut batch, Table::Marks, &response.rebuilt)?;
        buckets_of_keys(&*self.engine)?.into_iter().for_each(|bucket| self.contents.add_bucket(bucket));
        if response.recounts_hints {
            self.recover_hints()?;
        }
        self.is_recovery_unfinished = false;
        self.counters.bad_records += losses.corruptions.len() as u64;
        self.last_corruption = losses.corruptions.last().cloned().or_else(|| self.last_corruption.take());
        Ok(self.engine.commit(batch.synced()))
    }

    fn plan_response(&self, losses: &Losses) -> Response {
        let mut response = Response::default();
        for lost in &losses.ranges {
            let by_prefix = || {
                let is_affected =
                    |tree: &TreeId| lost.keys.overlaps(&KeyRange::prefixed(&RegisterKey::prefix(*tree)));
                self.contents.layout().trees().filter(is_affected)
            };
            match lost.table {
                Table::Keys => {
                    response.incomplete.extend(self.trees_of_keys(&lost.keys));
                    response.rebuilds_index = true;
                    response.resets_watches = true;
                }
                Table::Clocks => response.incomplete.extend(by_prefix()),
                Table::Sums | Table::Marks => response.rebuilt.extend(by_prefix()),
                Table::Hints => response.recounts_hints = true,
                Table::Registers => {
                    response.rebuilds_index = true;
                    response.resets_watches = true;
                }
                Table::Index | Table::Absences => response.rebuilds_index = true,
                Table::Journal => response.resets_watches = true,
                Table::Meta => {}
            }
        }
        response.rebuilt.extend(response.incomplete.iter().copied());
        response
    }

    /// The replica groups that may have had a key in `keys`, a range of [`Table::Keys`].
    fn trees_of_keys(&self, keys: &KeyRange) -> Vec<TreeId> {
        let layout = self.contents.layout();
        // A range that spans buckets may have held all keys of a bucket, which leaves no trace of that bucket here.
        let bucket =
            keys.from.first_chunk().filter(|id| keys.to.as_ref().is_some_and(|to| to.starts_with(*id)));
        let Some(bucket) = bucket.map(|id| BucketId(u32::from_be_bytes(*id))) else {
            return layout.trees().collect();
        };
        let is_affected = |tree: &TreeId| {
            layout.interval_of(*tree).is_some_and(|interval| {
                let from = format::position_bound(bucket, interval.first());
                keys.overlaps(&KeyRange { from, to: format::after_position(bucket, interval.last()) })
            })
        };
        layout.trees().filter(|tree| tree.n == layout.n_of(bucket)).filter(is_affected).collect()
    }

    fn withdraw_claims(&mut self, response: &Response) {
        self.set_filled(&response.incomplete.iter().map(|&tree| (tree, None)).collect::<Vec<_>>());
        for &tree in &response.incomplete {
            self.forget_clock(tree);
            self.unsaved.remove(tree);
        }
        if !response.incomplete.is_empty() {
            self.hot.forget(u64::MAX);
            self.renew_actor(&Causal::EMPTY);
        }
        for &tree in &response.rebuilt {
            *self.losses.entry(tree).or_default() += 1;
            if let Some(interval) = self.contents.layout().interval_of(tree) {
                self.contents.add_tree(tree, Tree::restore(interval, [], []));
            }
        }
        self.contents.now().inspect(|&now| self.contents.settle(now));
    }

    /// Adds the removal of all rows of `trees` in `table`, whose keys begin with their replica group, to `batch`.
    fn remove_rows(
        &self,
        batch: &mut Batch,
        table: Table,
        trees: &BTreeSet<TreeId>,
    ) -> Result<(), ReadError> {
        for &tree in trees {
            let KeyRange { from, to } = KeyRange::prefixed(&RegisterKey::prefix(tree));
            let mut records = Records::new(table, from, to);
            while let Some((key, _)) = records.next(&*self.engine)? {
                batch.remove(table, key);
            }
        }
        Ok(())
    }
}
