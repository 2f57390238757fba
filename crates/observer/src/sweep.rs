//! Sweeps: the same load on simulated clusters that differ in their settings, the cross product of all values given. It says
//! what a sweep is and what its results mean; where they are kept and how many run at once is the caller's.
//!
//! The load: each client reads a key and writes it back, twice a second on average and at random times. There are five keys, all
//! from the start, chosen as YCSB's `zipfian` does: among so few, nearly alike. Every configuration runs with the same seeds. What a seed decides (when who asks for which key, and
//! as far as the settings allow the fates of packets and the crashes) is the same for all, so that two configurations are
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

pub use file::{SweepError, SweepErrorKind};
pub use results::{SweepResultsError, csv, read_results};
pub use run::{LatencyPercentiles, PointResult, SweepRun};
pub use statistics::{
    MeanEstimate, PairedDifference, QuorumChoice, SettingEffect, SettingValue, SweepSummary, pool_over_seeds,
};
pub(crate) use text::cells;

/// What is to run.
#[derive(Debug, Clone, PartialEq)]
pub struct Sweep {
    /// Every configuration runs with the seeds from 1 to this.
    pub seeds: u32,
    /// All that are possible, in the order of the file's values, the last key's changing fastest.
    pub configurations: Vec<SweepPoint>,
    /// The settings with several values, in the order of [`KEYS`].
    pub swept: Vec<&'static str>,
    /// How many combinations are impossible because a read or a write would wait for more answers than a key has replicas.
    pub skipped_for_quorum: usize,
    /// How many are because a key would have more replicas than there are members.
    pub skipped_for_nodes: usize,
}

/// What a sweep file may set. `level` stands for `r` and `w` at once.
pub const KEYS: [&str; 12] =
    ["nodes", "n", "r", "w", "level", "clients", "pattern", "delay", "drop", "down", "up", "gets"];

/// The settings of one simulated cluster and its load.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SweepPoint {
    /// Members.
    pub nodes: u16,
    /// Replicas of each key.
    pub n: u8,
    /// The answers a read waits for.
    pub r: ConsistencyLevel,
    /// The answers a write waits for.
    pub w: ConsistencyLevel,
    /// Sessions, each with its own member to ask.
    pub clients: u32,
    /// Where the keys live.
    pub pattern: KeyPattern,
    /// How long a packet between two members travels.
    pub delay: Latency,
    /// The chance that one is lost.
    pub drop: f64,
    /// How many times a minute a member crashes.
    pub down: f64,
    /// How many times a minute one that is down would come back: it is away for `1 / up` minutes on average.
    pub up: f64,
    /// Reads over all seeds.
    pub gets: u32,
}

/// Where the keys of a load live.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyPattern {
    /// Each on a preference list of its own, as far as there are so many.
    Distributed,
    /// All on the same.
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
    /// The value of one of [`KEYS`], as people read it.
    ///
    /// # Panics
    /// If it is none of them.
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
