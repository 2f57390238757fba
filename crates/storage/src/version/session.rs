//! Owns what a session's token holds, and its sealed form. Refuses to know what a read or write adds to it.
//!
//! It is sealed as a context is (`token`), for the session's guarantees in place of a key.

use super::{ContextError, ContextKey, Floors, Stamp};
use bytes::Bytes;

/// What a session has seen and done, as far as it still matters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionPast {
    /// The id of the cluster in which it began, once that has one.
    pub cluster: Option<u64>,
    /// What its own reads must have seen.
    pub before_reads: Floors,
    /// What the readers of its writes must have seen: it is stored with each of them.
    pub before_writes: Floors,
}

impl SessionPast {
    /// The stamp that its next write must be later than.
    #[must_use]
    pub fn stamp(&self) -> Option<Stamp> {
        self.before_reads.stamp.max(self.before_writes.stamp)
    }

    /// The wall time at which its reads happen if the clock says `now`: what has expired for it stays so.
    #[must_use]
    pub fn time(&self, now: u64) -> u64 {
        now.max(self.before_reads.expired)
    }
}

impl ContextKey {
    /// The token of a session with these `guarantees`. The key must be another than that of contexts. In a session that
    /// `is_causal` the two floors are the same, and are sealed once.
    #[must_use]
    pub fn seal_session(&self, past: &SessionPast, guarantees: u8, is_causal: bool) -> Bytes {
        debug_assert!(!is_causal || past.before_reads == past.before_writes);
        let other = (!is_causal).then_some(&past.before_writes);
        self.seal_for(&(past.cluster, &past.before_reads, other), &[&[guarantees]])
    }

    /// What is inside such a token.
    ///
    /// # Errors
    /// See [`ContextError`]; the token may hold any bytes.
    pub fn open_session(&self, token: &[u8], guarantees: u8) -> Result<SessionPast, ContextError> {
        let (cluster, before_reads, other): (_, Floors, Option<Floors>) =
            self.open_for(token, &[&[guarantees]])?;
        Ok(SessionPast {
            cluster,
            before_writes: other.unwrap_or_else(|| before_reads.clone()),
            before_reads,
        })
    }
}
