//! Results and their files: the directory of a run, the reports of sweeps and of soak runs, shard files,
//! and conditions on a summary. This module runs no simulations; [`batch`](crate::batch) does.
//!
//! ```no_run
//! use chinwag_observer::results::{RunFile, Threshold, locate, read_summaries};
//!
//! let latest = locate("chinwag-out".as_ref(), RunFile::Summary)?;
//! let summaries = read_summaries(&latest.path)?;
//! let threshold: Threshold = "stale.rate > 1%".parse()?;
//! for (treatment, met) in threshold.check(&summaries)? {
//!     println!("{treatment}: {met}");
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub(crate) mod files;
mod merge;
mod run_directory;
mod runs;
mod shard;
mod single_run;
mod soak;
mod sweep;
mod threshold;

pub use files::{ResultFileError, check_writable, temp_file_beside};
pub use merge::{MergeShardsError, ShardProblem, merge_shards};
pub use run_directory::{RunDirectory, report_page};
pub use runs::{
    DEFAULT_RUNS_DIRECTORY, LocateRunError, LocatedFile, ReadSummaryError, RunFile, locate, parse_summaries,
    read_summaries,
};
pub use shard::{ParseShardError, Shard, ShardResults, ShardWriter};
pub use single_run::FailingSeed;
pub(crate) use soak::SeedRecord;
pub use soak::SoakReport;
pub use sweep::SweepReport;
pub use threshold::{MetThreshold, Threshold, ThresholdError, ThresholdPathError};
