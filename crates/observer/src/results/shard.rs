//! Shards: deterministic shares of a sweep or a soak run, and the files that hold their results.

mod upgrade;

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::files::{
    ResultFileError, build_id, check_writable, fingerprint, read_checksummed, write_checksummed,
};
use super::soak::SoakReport;
use super::sweep::SweepReport;
use crate::spec::{ExperimentSpec, SeedRange, SweepGrid};

/// The largest number of shards.
const SHARDS_MAX: usize = 100_000;
/// The version of the shard format. Files of version 1 precede release 0.2, and do not state their version.
const FORMAT_VERSION: u64 = 3;
const EXTENSION: &str = "shard";

/// One of several shares of the work. Indexes start at 0, like those of a Kubernetes Indexed Job. A shard is
/// parsed from the text `INDEX/COUNT`, such as `0/4`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    pub(super) index: usize,
    pub(super) count: usize,
}

/// A [`Shard`] cannot be parsed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseShardError {
    /// The text is not two valid numbers with a slash between them.
    #[error("expected INDEX/COUNT, such as 0/4, where COUNT is from 1 to {SHARDS_MAX}")]
    Malformed,
    /// The index is not below the count. The variant holds the last valid shard.
    #[error("the shard index is too high: shards are numbered from 0, so the last one is {0}")]
    IndexTooHigh(Shard),
}

impl Shard {
    /// All of the work.
    pub const WHOLE: Self = Self { index: 0, count: 1 };

    /// Returns this shard's items. The shards take turns.
    pub(crate) fn select<I: IntoIterator>(self, items: I) -> impl Iterator<Item = I::Item> {
        items.into_iter().skip(self.index).step_by(self.count)
    }

    /// Returns true if `path` has the extension of shard files.
    pub(super) fn is_file_name(path: &Path) -> bool {
        path.extension().is_some_and(|extension| extension == EXTENSION)
    }
}

impl FromStr for Shard {
    type Err = ParseShardError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('/').map(|(index, count)| (index.parse(), count.parse())) {
            Some((Ok(index), Ok(count @ 1..=SHARDS_MAX))) if index < count => Ok(Self { index, count }),
            Some((Ok(_), Ok(count @ 1..=SHARDS_MAX))) => {
                Err(ParseShardError::IndexTooHigh(Self { index: count - 1, count }))
            }
            _ => Err(ParseShardError::Malformed),
        }
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.index, self.count)
    }
}

/// The results in a shard file.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardResults {
    /// The results of a sweep.
    Sweep(SweepReport),
    /// The results of a soak run.
    Soak(SoakReport),
}

/// The results of a shard. The file is written only after the shard has finished.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ShardFile<T> {
    format_version: u64,
    pub(super) shard: Shard,
    /// The version of chinwag.
    version: String,
    /// A description of the whole job and of the build, which is equal in all shards that belong together.
    pub(super) job: Value,
    pub(super) results: T,
}

impl<T: DeserializeOwned> ShardFile<T> {
    pub(super) fn read(path: &Path) -> Result<Self, ResultFileError> {
        #[derive(Deserialize)]
        struct Header {
            format_version: Option<u64>,
        }

        let json = read_checksummed(path)?;
        let malformed = |source| ResultFileError::Format { path: path.to_owned(), source };
        let header: Header = serde_json::from_str(&json).map_err(malformed)?;
        match header.format_version.unwrap_or(1) {
            FORMAT_VERSION => serde_json::from_str(&json).map_err(malformed),
            2 => {
                let mut file = serde_json::from_str(&json).map_err(malformed)?;
                upgrade::upgrade(&mut file).and_then(|()| serde_json::from_value(file)).map_err(malformed)
            }
            found => Err(ResultFileError::Version { path: path.to_owned(), found, expected: FORMAT_VERSION }),
        }
    }
}

/// Writes a shard file. The writer is created before the simulations, so that an error wastes no work.
#[derive(Debug)]
pub struct ShardWriter {
    shard: Shard,
    job: Value,
    path: PathBuf,
}

impl ShardWriter {
    /// Creates the writer for one shard of the sweep `grid`. The file will be `INDEX-of-COUNT.shard` in
    /// `directory`.
    ///
    /// # Errors
    /// [`ResultFileError`] if `directory` is not writable, or the build cannot be identified.
    pub fn for_sweep(shard: Shard, directory: &Path, grid: &SweepGrid) -> Result<Self, ResultFileError> {
        let plan = json!({ "command": "sweep", "axes": grid.axes, "sampling": grid.sampling });
        Self::new(shard, directory, grid.points.iter().map(|point| &point.spec), &plan)
    }

    /// Creates the writer for one shard of a soak run. `seeds` are those of all shards together.
    ///
    /// # Errors
    /// See [`for_sweep`](Self::for_sweep).
    pub fn for_soak(
        shard: Shard,
        directory: &Path,
        treatments: &[ExperimentSpec],
        seeds: SeedRange,
    ) -> Result<Self, ResultFileError> {
        let plan = json!({ "command": "soak", "seeds": seeds.to_string() });
        Self::new(shard, directory, treatments.iter(), &plan)
    }

    /// Identifies the build, and checks that `directory` is writable. `configurations` are those of the whole job,
    /// and `plan` has the job's other parameters.
    fn new<'a>(
        shard: Shard,
        directory: &Path,
        configurations: impl Iterator<Item = &'a ExperimentSpec>,
        plan: &Value,
    ) -> Result<Self, ResultFileError> {
        check_writable(directory)?;
        let configurations: Vec<Value> = configurations.map(ExperimentSpec::effective_settings).collect();
        // The hash detects every difference. The first configuration's settings usually explain the difference.
        let job = json!({
            "build": build_id()?,
            "shards": shard.count,
            "plan": plan,
            "settings": configurations.first(),
            "settings_hash": fingerprint(&json!(configurations).to_string()),
        });
        Ok(Self {
            shard,
            job,
            path: directory.join(format!("{}-of-{}.{EXTENSION}", shard.index, shard.count)),
        })
    }

    /// Writes the file, and returns its path.
    ///
    /// # Errors
    /// [`ResultFileError::Write`] if a file or directory cannot be written.
    pub fn write(self, results: &ShardResults) -> Result<PathBuf, ResultFileError> {
        let Self { shard, job, path } = self;
        write_checksummed(
            &path,
            &ShardFile {
                format_version: FORMAT_VERSION,
                shard,
                version: env!("CARGO_PKG_VERSION").to_owned(),
                job,
                results,
            },
        )?;
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_shard_is_rejected_by_its_version() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0-of-1.shard");
        write_checksummed(&path, &json!({ "shard": Shard::WHOLE, "job": {}, "results": {} })).unwrap();
        let message = ShardFile::<ShardResults>::read(&path).unwrap_err().to_string();
        assert!(
            message.ends_with("has format version 1, but this chinwag reads only the versions 2 to 3"),
            "{message}"
        );
    }

    #[test]
    fn shards_are_numbered_from_zero_and_take_turns() {
        let share = |text: &str| text.parse().map(|shard: Shard| Vec::from_iter(shard.select(1..=4)));
        assert_eq!(["0/3", "1/3", "2/3", "5/6"].map(share), [vec![1, 4], vec![2], vec![3], vec![]].map(Ok));
        assert!(share("3/3").unwrap_err().to_string().ends_with("the last one is 2/3"));
        for text in ["", "1", "0/0", "-1/2", "0/100001"] {
            assert_eq!(share(text), Err(ParseShardError::Malformed), "{text}");
        }
    }
}
