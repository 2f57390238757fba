//! The settings that determine the seeds of a sweep: `seeds`, `precision` and `max_seeds`.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::document::{Document, Override};
use super::error::{SpecError, SpecProblem};
use super::file::ExperimentFile;
use super::values::{ParseSettingError, displayed, label, parsed, some_integer, some_parsed};

/// The valid numbers of seeds. One seed allows no confidence interval.
pub(super) const SEEDS: RangeInclusive<u64> = 2..=1000;
pub(super) const DEFAULT_SEEDS: u64 = 10;
pub(super) const DEFAULT_MAX_SEEDS: u64 = 1000;
/// The highest valid `max_seeds`.
pub(super) const MAX_SEEDS_LIMIT: i64 = 100_000;

/// The maximum number of seeds in a range.
const RANGE_SEEDS_MAX: u64 = 100_000_000;

/// The keys of `[sweep]` that are not swept settings.
const KEYS: [&str; 3] = ["seeds", "precision", "max_seeds"];

/// One or more consecutive seeds.
///
/// ```
/// use chinwag_observer::spec::SeedRange;
///
/// assert_eq!("3".parse::<SeedRange>()?.range(), 1..=3);
/// assert_eq!("11..20".parse::<SeedRange>()?.range(), 11..=20);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeedRange {
    first: u64,
    last: u64,
}

impl SeedRange {
    /// Returns the seeds from 1 to `count`, and at least the seed 1.
    #[must_use]
    pub fn up_to(count: u64) -> Self {
        Self { first: 1, last: count.max(1) }
    }

    /// Returns the lowest seed.
    #[must_use]
    pub fn first(self) -> u64 {
        self.first
    }

    /// Returns the number of seeds.
    #[must_use]
    pub fn count(self) -> u64 {
        (self.last - self.first).saturating_add(1)
    }

    /// Returns the seeds in ascending order.
    #[must_use]
    pub fn range(self) -> RangeInclusive<u64> {
        self.first..=self.last
    }
}

impl FromStr for SeedRange {
    type Err = ParseSettingError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (first, last) = text.split_once("..=").or_else(|| text.split_once("..")).unwrap_or(("1", text));
        match (first.parse(), last.parse()) {
            (Ok(first), Ok(last)) if u64::saturating_sub(last, first) >= RANGE_SEEDS_MAX => {
                Err(ParseSettingError::new(text, format!("at most {RANGE_SEEDS_MAX} seeds")))
            }
            (Ok(first), Ok(last)) if first <= last => Ok(Self { first, last }),
            _ => {
                Err(ParseSettingError::new(text, "a number of seeds such as 20, or a range such as 101..120"))
            }
        }
    }
}

impl fmt::Display for SeedRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..{}", self.first, self.last)
    }
}

/// Half the width of a confidence interval, from 0.00001 to 50 percentage points. The text form is `0.5%`. The
/// percent sign is required, because `0.5` could also be a fraction.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Precision(f64);

impl Precision {
    /// Returns the precision in percentage points.
    #[must_use]
    pub fn points(self) -> f64 {
        self.0
    }

    /// Returns the precision as a fraction: 0.005 for `0.5%`.
    #[must_use]
    pub fn fraction(self) -> f64 {
        self.0 / 100.0
    }
}

impl FromStr for Precision {
    type Err = ParseSettingError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let points = text.strip_suffix('%').and_then(|points| points.trim().parse().ok());
        points.filter(|points| (0.000_01..=50.0).contains(points)).map(Self).ok_or_else(|| {
            ParseSettingError::new(text, "0.00001% to 50% with the percent sign, such as 0.5%")
        })
    }
}

impl fmt::Display for Precision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", self.0)
    }
}

/// The seeds with which each configuration runs. [`next_batch`](Self::next_batch) applies the plan.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct SamplingPlan {
    /// The seeds that every configuration gets. Default: 1 to 10.
    #[serde(serialize_with = "displayed", deserialize_with = "parsed")]
    pub seeds: SeedRange,
    /// If set, each configuration gets further seeds until its stale rate is known this precisely.
    pub precision: Option<Precision>,
    /// The number of seeds at which a configuration stops without reaching the precision. Default: 1,000.
    pub max_seeds: u64,
}

impl Default for SamplingPlan {
    fn default() -> Self {
        Self { seeds: SeedRange::up_to(DEFAULT_SEEDS), precision: None, max_seeds: DEFAULT_MAX_SEEDS }
    }
}

/// The values of the [`KEYS`]. The other keys of the table are swept settings.
#[derive(Default, Deserialize)]
#[serde(default)]
struct SamplingSettings {
    #[serde(deserialize_with = "sweep_seeds")]
    seeds: Option<SeedRange>,
    #[serde(deserialize_with = "some_parsed")]
    precision: Option<Precision>,
    #[serde(
        deserialize_with = "some_integer::<_, _, { SamplingPlan::MIN_SEEDS.cast_signed() }, MAX_SEEDS_LIMIT>"
    )]
    max_seeds: Option<u64>,
}

impl SamplingPlan {
    /// Applies the overrides of the plan's settings, and moves those settings out of the `[sweep]` table.
    pub(super) fn take<'a>(
        document: &mut Document<'a>,
        overrides: &'a [Override],
    ) -> Result<Self, SpecError> {
        for replacement in overrides.iter().filter(|replacement| Self::has_setting(&replacement.path)) {
            document.apply(replacement)?;
        }
        let SamplingSettings { seeds, precision, max_seeds } = document.get_or_default("sweep")?;
        if max_seeds.is_some() && precision.is_none() {
            return Err(document.error("sweep.max_seeds", SpecProblem::Requires("`precision` (--precision)")));
        }
        for key in KEYS {
            document.take(&format!("sweep.{key}"));
        }
        let default = Self::default();
        Ok(Self {
            seeds: seeds.unwrap_or(default.seeds),
            precision,
            max_seeds: max_seeds.unwrap_or(default.max_seeds),
        })
    }

    /// Returns true if the setting at the dotted `path` belongs to the plan.
    pub(super) fn has_setting(path: &str) -> bool {
        path.strip_prefix("sweep.").is_some_and(|key| KEYS.contains(&key))
    }
}

impl ExperimentFile {
    /// Returns the seeds and the precision of the `[sweep]` table, with `overrides` applied.
    ///
    /// # Errors
    /// [`SpecError`] if one of those settings is invalid.
    pub fn sampling_plan(&self, overrides: &[Override]) -> Result<SamplingPlan, SpecError> {
        SamplingPlan::take(&mut self.document()?, overrides)
    }
}

fn sweep_seeds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SeedRange>, D::Error> {
    let text = label(&toml::Value::deserialize(deserializer)?);
    let seeds = text.parse().ok().filter(|seeds: &SeedRange| SEEDS.contains(&seeds.count()));
    seeds.map(Some).ok_or_else(|| {
        let (min, max) = SEEDS.into_inner();
        let expected = format!("{min} to {max} seeds, as a count such as 10 or a range such as 11..20");
        D::Error::custom(ParseSettingError::new(text, expected))
    })
}
