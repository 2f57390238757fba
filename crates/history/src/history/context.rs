//! Dots and causal contexts as they appear in a history. Contexts are opaque to clients, so the program that
//! records a history decodes them for analysis.

use serde::{Deserialize, Serialize};

/// The id of one version: the actor that coordinated the write, and that actor's sequence number. Sequence
/// numbers are per partition, so a dot is unique only within its key's partition. Serialized as `[actor,
/// seq]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct RecordedDot {
    /// The actor that coordinated the write.
    pub actor: u64,
    /// The actor's sequence number, starting at 1.
    pub seq: u64,
}

impl RecordedDot {
    /// The placeholder for stores that do not assign dots.
    pub const NONE: Self = Self { actor: 0, seq: 0 };
}

impl From<(u64, u64)> for RecordedDot {
    fn from((actor, seq): (u64, u64)) -> Self {
        Self { actor, seq }
    }
}

impl From<RecordedDot> for (u64, u64) {
    fn from(dot: RecordedDot) -> Self {
        (dot.actor, dot.seq)
    }
}

/// A causal context: a version vector plus individual dots beyond it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedContext {
    /// The version vector: each actor with the sequence number up to which all of its dots are covered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vv: Vec<(u64, u64)>,
    /// Individual dots beyond `vv`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dots: Vec<RecordedDot>,
}

impl RecordedContext {
    /// Returns true if the context covers `dot`.
    #[must_use]
    pub fn covers(&self, dot: RecordedDot) -> bool {
        self.vv.iter().any(|&(actor, seq)| actor == dot.actor && dot.seq <= seq) || self.dots.contains(&dot)
    }
}
