//! The messages with which a client erases deleted, replaced and expired values from the files of all members.
//!
//! The client takes each [step](ErasureStep) on all members before it takes the next one. The nodes keep no state between requests.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The start of an erasure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureStart {
    /// The cluster time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The epoch of the cluster's configuration.
    pub epoch: u64,
    /// The names of all members.
    pub members: Vec<String>,
}

/// A step of an erasure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErasureStep {
    /// Each member confirms that it runs, and that the time of the start has passed on all clocks.
    Check,
    /// Each member delivers its hints.
    DeliverHints,
    /// Each member runs anti-entropy with all its peers. Afterwards, no replica accepts a replaced version again.
    Repair,
    /// Each member removes its expired values, the losers of conflicts in typed keys, and the records of deleted buckets.
    RemoveRecords,
    /// Each member brings its votes on registers up to date.
    UpdateAcceptors,
    /// Each member waits for the requests that it has started, and delivers the hints that those requests have left.
    DeliverLateHints,
    /// Each member flushes its write-ahead log, and rewrites the SSTables that hold a value to erase.
    RewriteFiles,
}

impl ErasureStep {
    /// All steps, in the order in which an erasure takes them.
    pub const ALL: [Self; 7] = [
        Self::Check,
        Self::DeliverHints,
        Self::Repair,
        Self::RemoveRecords,
        Self::UpdateAcceptors,
        Self::DeliverLateHints,
        Self::RewriteFiles,
    ];
}

impl fmt::Display for ErasureStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Check => "checking the members",
            Self::DeliverHints => "delivering hints",
            Self::Repair => "repairing replicas",
            Self::RemoveRecords => "removing expired values",
            Self::UpdateAcceptors => "updating the acceptors of registers",
            Self::DeliverLateHints => "delivering late hints",
            Self::RewriteFiles => "rewriting files",
        })
    }
}

/// A request for one part of a step on one member. The node that receives the request passes it to that member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureRequest {
    /// The member's name.
    pub member: String,
    /// See [`ErasureStart::time_ms`].
    pub started_at_ms: u64,
    /// See [`ErasureStart::epoch`]. The request fails if the member has another epoch.
    pub epoch: u64,
    /// The step.
    pub step: ErasureStep,
    /// The previous response's `next`, or 0 for the first part.
    pub part: u32,
}

/// The response to an [`ErasureRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureResponse {
    /// Identifies the member's process. A restart can take back the earlier steps.
    pub boot_id: u64,
    /// The next part, or `None` if the member has finished the step.
    pub next: Option<u32>,
    /// The share of the step that the member has finished, from 0 to 100.
    pub percent: u32,
}
