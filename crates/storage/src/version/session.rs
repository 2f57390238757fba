//! The contents of a session token, and its authenticated encoding.
//!
//! The token carries the state for the session guarantees of Terry et al., *Session Guarantees for Weakly
//! Consistent Replicated Data*, 1994. The coordinator updates it after each read and write. It is sealed like
//! a context token (`token`), but bound to the session's guarantees instead of a key.

use super::{ContextKey, ContextTokenError, Dependencies, HlcTimestamp};
use bytes::Bytes;

/// The reads and writes of a session that still constrain its later requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionState {
    /// The id of the cluster in which the session began; `None` until that cluster has an id.
    pub cluster: Option<u64>,
    /// The versions that a replica must have seen before it serves this session's reads.
    pub read_dependencies: Dependencies,
    /// The versions that readers of this session's writes must have seen. They are stored with each of its
    /// writes.
    pub write_dependencies: Dependencies,
}

impl SessionState {
    /// The HLC timestamp that the session's next write must exceed, if any.
    #[must_use]
    pub fn timestamp(&self) -> Option<HlcTimestamp> {
        self.read_dependencies.timestamp.max(self.write_dependencies.timestamp)
    }

    /// The wall time at which the session's reads evaluate expiry, given the current wall time `now_ms`, both
    /// in milliseconds since 1970. A value that the session has seen expired stays expired.
    #[must_use]
    pub fn read_time_ms(&self, now_ms: u64) -> u64 {
        now_ms.max(self.read_dependencies.expired_ms)
    }

    /// Forgets that values were seen to expire after `max_ms`, in milliseconds since 1970. Such an observation
    /// came from a clock that was ahead.
    pub fn limit_read_time(&mut self, max_ms: u64) {
        for dependencies in [&mut self.read_dependencies, &mut self.write_dependencies] {
            dependencies.expired_ms = dependencies.expired_ms.min(max_ms);
        }
    }
}

impl ContextKey {
    /// Creates the token of a session with these `guarantees`. This key must differ from the one that seals
    /// contexts. If `is_causal` is true, the read and write dependencies are equal and are encoded only once.
    #[must_use]
    pub fn seal_session(&self, state: &SessionState, guarantees: u8, is_causal: bool) -> Bytes {
        debug_assert!(!is_causal || state.read_dependencies == state.write_dependencies);
        let other = (!is_causal).then_some(&state.write_dependencies);
        self.seal_for(&(state.cluster, &state.read_dependencies, other), &[&[guarantees]])
    }

    /// Verifies and decodes a session token that was sealed for `guarantees`.
    ///
    /// # Errors
    /// See [`ContextTokenError`]. `token` may be untrusted input.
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
