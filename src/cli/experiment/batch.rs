//! The code that `sweep`, `advise` and `soak` share to run many simulations: worker threads, the result cache,
//! and shards.

mod cache;
mod files;
mod runner;
mod shard;
mod workers;

pub(super) use files::{ResultFileError, check_writable, write_atomically};
pub(super) use runner::{TrialArgs, TrialRunner};
pub(super) use shard::{Shard, ShardFile, ShardWriter};
pub(super) use workers::{WorkerArgs, WorkerEvent, Workers, time_left};
