//! Owns what a session's token holds, and its sealed form. Refuses to know what a read or write adds to it.
//!
//! It is sealed as a context is (`token`), for the session's guarantees in place of a key.

use super::{ContextKey, ContextTokenError, Dependencies, HlcTimestamp};
use bytes::Bytes;

/// What a session has seen and done, as far as it still matters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionState {
    /// The id of the cluster in which it began, once that has one.
    pub cluster: Option<u64>,
    /// What its own reads must have seen.
    pub read_dependencies: Dependencies,
    /// What the readers of its writes must have seen: it is stored with each of them.
    pub write_dependencies: Dependencies,
}

impl SessionState {
    /// The stamp that its next write must be later than.
    #[must_use]
    pub fn timestamp(&self) -> Option<HlcTimestamp> {
        self.read_dependencies.timestamp.max(self.write_dependencies.timestamp)
    }

    /// The wall time at which its reads happen if the clock says `now_ms`: what has expired for it stays so.
    #[must_use]
    pub fn read_time_ms(&self, now_ms: u64) -> u64 {
        now_ms.max(self.read_dependencies.expired_ms)
    }
}

impl ContextKey {
    /// The token of a session with these `guarantees`. The key must be another than that of contexts. In a session that
    /// `is_causal` the two floors are the same, and are sealed once.
    #[must_use]
    pub fn seal_session(&self, state: &SessionState, guarantees: u8, is_causal: bool) -> Bytes {
        debug_assert!(!is_causal || state.read_dependencies == state.write_dependencies);
        let other = (!is_causal).then_some(&state.write_dependencies);
        self.seal_for(&(state.cluster, &state.read_dependencies, other), &[&[guarantees]])
    }

    /// What is inside such a token.
    ///
    /// # Errors
    /// See [`ContextTokenError`]; the token may hold any bytes.
    pub fn open_session(&self, token: &[u8], guarantees: u8) -> Result<SessionState, ContextTokenError> {
        let (cluster, read_dependencies, other): (_, Dependencies, Option<Dependencies>) =
            self.open_for(token, &[&[guarantees]])?;
        Ok(SessionState {
            cluster,
            write_dependencies: other.unwrap_or_else(|| read_dependencies.clone()),
            read_dependencies,
        })
    }
}
