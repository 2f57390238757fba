//! Lets the steps of a background deletion share their syncs.

use std::collections::VecDeque;

use chinwag_storage::{Commit, CommitError};

/// The most steps that may wait for the disk. The batch of a step has the keys of a few dozen records.
const PENDING_MAX: usize = 128;

/// The commits of a task's latest steps, oldest first.
#[derive(Debug, Default)]
pub(super) struct PendingCommits(VecDeque<Commit>);

impl PendingCommits {
    /// Adds a commit, and waits for the oldest one if there are too many.
    pub(super) async fn push(&mut self, commit: Commit) -> Result<(), CommitError> {
        self.0.push_back(commit);
        if self.0.len() > PENDING_MAX
            && let Some(oldest) = self.0.pop_front()
        {
            oldest.await?;
        }
        Ok(())
    }

    /// Waits for all commits.
    pub(super) async fn finish(self) -> Result<(), CommitError> {
        for commit in self.0 {
            commit.await?;
        }
        Ok(())
    }
}
