//! Parameter sweeps: runs one workload on simulated clusters, for the cross product of the given settings.
//! This module defines sweeps and their results; the caller decides where to store the results and how many
//! simulations to run at once.
//!
//! In the workload, each client reads a key and writes it back, at random times and twice a second on
//! average. There are five preloaded keys, chosen with YCSB's `zipfian` distribution, which is nearly uniform
//! for so few keys.
//!
//! Every configuration runs with the same seeds. A seed determines which client accesses which key when and,
//! as far as the settings allow, the packet faults and the crashes. Two configurations can therefore be
//! compared seed by seed.

mod file;
mod results;
mod run;
mod statistics;
mod text;

use std::time::Duration;

use chinwag_fuzz_net::Latency;
use serde::{Deserialize, Serialize};

use crate::history::ConsistencyLevel;

pub use file::{SweepError, SweepErrorKind, SweepValueError};
pub use results::{SweepResultsError, csv, read_results};
pub use run::{LatencyPercentiles, PointResult, SweepRun};
pub use statistics::{
    MeanEstimate, PairedDifference, QuorumChoice, SettingEffect, SettingValue, SweepSummary, pool_over_seeds,
};
pub(crate) use text::cells;

/// A parameter sweep: the configurations to run, and the number of seeds.
#[derive(Debug, Clone, PartialEq)]
pub struct Sweep {
    /// Every configuration runs with the seeds from 1 to this number.
    pub seeds: u32,
    /// All valid configurations, in the order of the file's values, with the last key varying fastest.
    pub configurations: Vec<SweepPoint>,
    /// The settings that have several values, in the order of [`KEYS`].
    pub swept: Vec<&'static str>,
    /// The number of combinations that were skipped because R or W exceeds N.
    pub skipped_for_quorum: usize,
    /// The number of combinations that were skipped because N exceeds the number of nodes.
    pub skipped_for_nodes: usize,
}

/// The settings that a sweep file may contain. `level` sets both `r` and `w`.
pub const KEYS: [&str; 12] =
    ["nodes", "n", "r", "w", "level", "clients", "pattern", "delay", "drop", "down", "up", "gets"];

/// The settings of one simulated cluster and its workload.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SweepPoint {
    /// The number of nodes.
    pub nodes: u16,
    /// The replication factor.
    pub n: u8,
    /// The consistency level of reads.
    pub r: ConsistencyLevel,
    /// The consistency level of writes.
    pub w: ConsistencyLevel,
    /// The number of sessions. Each sends all its requests to one node.
    pub clients: u32,
    /// The placement of the keys.
    pub pattern: KeyPattern,
    /// The one-way latency of a packet between two nodes.
    pub delay: Latency,
    /// The probability that a packet between two nodes is lost.
    pub drop: f64,
    /// The number of crashes per node and minute.
    pub down: f64,
    /// The recovery rate of a crashed node, per minute: the mean downtime is `1 / up` minutes.
    pub up: f64,
    /// The total number of reads, over all seeds.
    pub gets: u32,
}

/// How the keys of a sweep's workload are placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyPattern {
    /// Each key on a different preference list, as far as there are enough lists.
    Distributed,
    /// All keys on the same preference list.
    Clustered,
}

impl Default for SweepPoint {
    fn default() -> Self {
        Self {
            nodes: 5,
            n: 3,
            r: ConsistencyLevel::One,
            w: ConsistencyLevel::One,
            clients: 16,
            pattern: KeyPattern::Distributed,
            delay: Latency::Fixed(Duration::from_millis(2)),
            drop: 0.0,
            down: 0.0,
            up: 20.0,
            gets: 1000,
        }
    }
}

impl SweepPoint {
    /// Returns the value of the setting `key`, formatted for display.
    ///
    /// # Panics
    /// If `key` is not one of [`KEYS`].
    #[must_use]
    pub fn setting(&self, key: &str) -> String {
        match key {
            "nodes" => self.nodes.to_string(),
            "n" => self.n.to_string(),
            "r" | "level" => self.r.to_string(),
            "w" => self.w.to_string(),
            "clients" => self.clients.to_string(),
            "pattern" => format!("{:?}", self.pattern).to_lowercase(),
            "delay" => self.delay.to_string(),
            "drop" => self.drop.to_string(),
            "down" => self.down.to_string(),
            "up" => self.up.to_string(),
            "gets" => self.gets.to_string(),
            other => unreachable!("{other} is no setting"),
        }
    }
}

#[cfg(test)]
mod tests;
