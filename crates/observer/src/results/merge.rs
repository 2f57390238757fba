//! Checks that a set of shards is complete, and combines their results.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::files::ResultFileError;
use super::shard::{Shard, ShardFile, ShardResults};
use crate::compare::{differing_settings, display_setting};

/// The number of differing settings that an error lists for one shard.
const DIFFERENCES_MAX: usize = 3;

/// The shards cannot be merged. Nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum MergeShardsError {
    /// The locations contain no shard file.
    #[error("found no shard files")]
    NoShards,
    /// The files are not exactly the shards of one job.
    #[error("cannot merge the shards:{}", .0.iter().map(|problem| format!("\n  {problem}")).collect::<String>())]
    Shards(Vec<ShardProblem>),
    /// The files have different kinds of results.
    #[error("cannot merge the shards of a sweep with those of a soak run")]
    MixedCommands,
    /// A shard file cannot be read.
    #[error(transparent)]
    File(#[from] ResultFileError),
}

/// A reason why a set of shards is not one complete job.
#[derive(Debug, thiserror::Error)]
pub enum ShardProblem {
    /// No file has this shard.
    #[error("shard {0} is missing")]
    Missing(Shard),
    /// Two files have the same shard.
    #[error("shard {shard} is duplicated in {} and {}", first.display(), second.display())]
    Duplicate {
        /// The shard.
        shard: Shard,
        /// One file with the shard.
        first: PathBuf,
        /// Another file with the shard.
        second: PathBuf,
    },
    /// A file belongs to another job or build.
    #[error("{} is incompatible with {}: {}", path.display(), reference.display(), differences.join("; "))]
    Incompatible {
        /// The incompatible file.
        path: PathBuf,
        /// A file of the job that most files belong to.
        reference: PathBuf,
        /// Descriptions of the first few settings that differ.
        differences: Vec<String>,
    },
}

/// Combines the shards of one sweep or soak run. Each location is a shard file, or a directory of shard
/// files. The results equal those of a run without shards.
///
/// # Errors
/// [`MergeShardsError`] if a shard is missing, duplicated, corrupt, or from another job or build.
pub fn merge_shards(locations: &[PathBuf]) -> Result<ShardResults, MergeShardsError> {
    let mut files = Vec::new();
    for location in locations {
        let read_error = |source| ResultFileError::Read { path: location.clone(), source };
        for path in shard_paths(location).map_err(read_error)? {
            files.push((ShardFile::read(&path)?, path));
        }
    }
    files.sort_by_key(|(file, path)| (file.shard.index, path.clone()));
    check_complete(&files)?;
    combine(files.into_iter().map(|(file, _)| file.results))
}

/// Returns the shard files in `location` if it is a directory, and otherwise `location` itself.
fn shard_paths(location: &Path) -> io::Result<Vec<PathBuf>> {
    if !location.is_dir() {
        return Ok(vec![location.to_owned()]);
    }
    let mut paths = location.read_dir()?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| Shard::is_file_name(path));
    Ok(paths)
}

/// Checks that `files` has every shard of one job exactly once. The job is the one that most files belong to.
fn check_complete(files: &[(ShardFile<ShardResults>, PathBuf)]) -> Result<(), MergeShardsError> {
    let mut by_job: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (position, (file, _)) in files.iter().enumerate() {
        by_job.entry(file.job.to_string()).or_default().push(position);
    }
    let largest = by_job.values().min_by_key(|positions| (Reverse(positions.len()), positions[0]));
    let (reference, reference_path) = &files[largest.ok_or(MergeShardsError::NoShards)?[0]];

    let mut problems = Vec::new();
    let mut found = BTreeMap::new();
    for (file, path) in files {
        if file.job != reference.job {
            let differences = describe_differences(&file.job, &reference.job);
            problems.push(ShardProblem::Incompatible {
                path: path.clone(),
                reference: reference_path.clone(),
                differences,
            });
        } else if let Some(first) = found.insert(file.shard.index, path.clone()) {
            problems.push(ShardProblem::Duplicate { shard: file.shard, first, second: path.clone() });
        }
    }
    let missing = (0..reference.shard.count).filter(|index| !found.contains_key(index));
    problems.extend(missing.map(|index| ShardProblem::Missing(Shard { index, ..reference.shard })));
    if problems.is_empty() { Ok(()) } else { Err(MergeShardsError::Shards(problems)) }
}

fn describe_differences(job: &Value, expected: &Value) -> Vec<String> {
    let describe = |(path, values): (String, Vec<Value>)| {
        format!("{path} is {} instead of {}", display_setting(&values[0]), display_setting(&values[1]))
    };
    differing_settings([job.clone(), expected.clone()])
        .into_iter()
        .take(DIFFERENCES_MAX)
        .map(describe)
        .collect()
}

fn combine(mut shards: impl Iterator<Item = ShardResults>) -> Result<ShardResults, MergeShardsError> {
    let mut merged = shards.next().ok_or(MergeShardsError::NoShards)?;
    for shard in shards {
        match (&mut merged, shard) {
            (ShardResults::Sweep(merged), ShardResults::Sweep(shard)) => merged.merge(shard),
            (ShardResults::Soak(merged), ShardResults::Soak(shard)) => merged.merge(shard),
            _ => return Err(MergeShardsError::MixedCommands),
        }
    }
    Ok(merged)
}
