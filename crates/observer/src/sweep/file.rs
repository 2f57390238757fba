//! The parser of sweep files. In the TOML, each key has a value or a list of values, and the sweep is their
//! cross product. Unknown keys and invalid values are reported with their line, and impossible combinations
//! are skipped.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use chinwag_node::membership::N_MAX;
use serde::de::DeserializeOwned;
use toml::{Spanned, Value};

use super::{KEYS, Sweep, SweepPoint};
use crate::history::{ConsistencyLevel, ParseLevelError};

/// The largest cluster. Thousands of simulations of a larger one would take too long.
const MAX_NODES: u16 = 50;
/// The highest crash or recovery rate per minute. At higher rates a node is effectively never up, or never
/// down.
const MAX_PER_MINUTE: f64 = 60.0;
/// The default number of seeds. Fewer give wide confidence intervals for differences.
const DEFAULT_SEEDS: u32 = 10;

/// An error in a sweep file. Nothing was run.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct SweepError {
    /// The line number, starting at 1.
    pub line: usize,
    /// The problem on that line.
    pub problem: SweepErrorKind,
}

/// The kinds of error in a sweep file.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum SweepErrorKind {
    /// The file is not valid TOML.
    #[error("{0}")]
    Malformed(String),
    /// The key is not a sweep setting.
    #[error("there is no setting {key:?}: there are seeds, {}", KEYS.join(", "))]
    UnknownKey {
        /// The key.
        key: String,
    },
    /// The value is invalid for its key.
    #[error("{key}: {reason}")]
    InvalidValue {
        /// The key.
        key: &'static str,
        /// Why the value is invalid, and which values are allowed.
        reason: SweepValueError,
    },
    /// `level` is set together with `r` or `w`.
    #[error("level is r and w at once: leave out {0}, or level")]
    LevelConflict(&'static str),
    /// Every combination of the values is impossible.
    #[error("no combination is possible: n must be at most nodes, and r and w at most n")]
    NoValidCombination,
}

/// The reason why a value in a sweep file is invalid. Values are quoted as TOML.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum SweepValueError {
    /// The value does not have the form that its key requires. Holds the TOML parser's message.
    #[error("{0}")]
    Malformed(String),
    /// The value is not a consistency level.
    #[error(transparent)]
    Level(#[from] ParseLevelError),
    /// The value is not an integer, or is out of range.
    #[error("{value} is no whole number from {min} to {max}")]
    NotAnIntegerInRange {
        /// The value.
        value: String,
        /// The smallest valid value.
        min: i64,
        /// The largest valid value.
        max: i64,
    },
    /// The value is not a number, or is out of range.
    #[error("{value} is no number from {min} to {max}")]
    NotANumberInRange {
        /// The value.
        value: String,
        /// The smallest valid value.
        min: f64,
        /// The largest valid value.
        max: f64,
    },
    /// A list holds this value more than once.
    #[error("{0} is there twice")]
    Duplicate(String),
    /// A list has no values.
    #[error("the list is empty: give a value, or leave the key out")]
    EmptyList,
    /// `seeds` is a list of several values.
    #[error("give one number: all configurations run with the same seeds")]
    SeveralSeedCounts,
}

impl Sweep {
    /// Parses a sweep from TOML.
    ///
    /// # Errors
    /// [`SweepError`] with the line of the first problem found.
    pub fn parse(text: &str) -> Result<Self, SweepError> {
        let mut file = SweepParser::read(text)?;
        if file.values.contains_key("level")
            && let Some(key) = ["r", "w"].into_iter().find(|key| file.values.contains_key(*key))
        {
            return Err(file.error(key, SweepErrorKind::LevelConflict(key)));
        }
        let seeds = file.take("seeds", integer_in(2..=1000))?;
        let seeds = match seeds.as_slice() {
            [] => DEFAULT_SEEDS,
            [seeds] => *seeds,
            _ => {
                let reason = SweepValueError::SeveralSeedCounts;
                return Err(file.error("seeds", SweepErrorKind::InvalidValue { key: "seeds", reason }));
            }
        };
        file.cross("nodes", integer_in(1..=MAX_NODES), |point, nodes| point.nodes = nodes)?;
        file.cross("n", integer_in(1..=N_MAX), |point, n| point.n = n)?;
        file.cross("r", level, |point, r| point.r = r)?;
        file.cross("w", level, |point, w| point.w = w)?;
        file.cross("level", level, |point, level| (point.r, point.w) = (level, level))?;
        file.cross("clients", integer_in(1..=1000), |point, clients| point.clients = clients)?;
        file.cross("pattern", deserialize, |point, pattern| point.pattern = pattern)?;
        file.cross("delay", deserialize, |point, delay| point.delay = delay)?;
        file.cross("drop", number_in(0.0, 0.9), |point, drop| point.drop = drop)?;
        file.cross("down", number_in(0.0, MAX_PER_MINUTE), |point, down| point.down = down)?;
        file.cross("up", number_in(0.1, MAX_PER_MINUTE), |point, up| point.up = up)?;
        file.cross("gets", integer_in(seeds..=10_000_000), |point, gets| point.gets = gets)?;
        file.finish(seeds)
    }
}

/// The state of parsing a sweep file.
struct SweepParser<'a> {
    text: &'a str,
    /// The keys that have not been consumed yet. `starts` holds the byte offset of each key's value.
    values: BTreeMap<String, Spanned<Value>>,
    starts: BTreeMap<String, usize>,
    configurations: Vec<SweepPoint>,
    swept: Vec<&'static str>,
}

impl<'a> SweepParser<'a> {
    fn read(text: &'a str) -> Result<Self, SweepError> {
        let values: BTreeMap<String, Spanned<Value>> = toml::from_str(text).map_err(|error| SweepError {
            line: line(text, error.span().map_or(0, |span| span.start)),
            problem: SweepErrorKind::Malformed(error.message().to_owned()),
        })?;
        let starts = values.iter().map(|(key, value)| (key.clone(), value.span().start)).collect();
        Ok(Self { text, values, starts, configurations: vec![SweepPoint::default()], swept: Vec::new() })
    }

    /// Removes a key and returns its parsed values. The result is empty if the key is absent.
    fn take<T: PartialEq>(
        &mut self,
        key: &'static str,
        read: impl Fn(Value) -> Result<T, SweepValueError>,
    ) -> Result<Vec<T>, SweepError> {
        let given = match self.values.remove(key).map(Spanned::into_inner) {
            None => return Ok(Vec::new()),
            Some(Value::Array(list)) => list,
            Some(value) => vec![value],
        };
        let invalid = |reason| self.error(key, SweepErrorKind::InvalidValue { key, reason });
        let mut values = Vec::new();
        for value in given {
            let text = value.to_string();
            let value = read(value).map_err(invalid)?;
            if values.contains(&value) {
                return Err(invalid(SweepValueError::Duplicate(text)));
            }
            values.push(value);
        }
        if values.is_empty() {
            return Err(invalid(SweepValueError::EmptyList));
        }
        Ok(values)
    }

    /// Replaces the configurations by their cross product with the values of `key`.
    fn cross<T: Clone + PartialEq>(
        &mut self,
        key: &'static str,
        read: impl Fn(Value) -> Result<T, SweepValueError>,
        set: impl Fn(&mut SweepPoint, T),
    ) -> Result<(), SweepError> {
        let values = self.take(key, read)?;
        if values.is_empty() {
            return Ok(());
        }
        if values.len() > 1 {
            self.swept.push(key);
        }
        let with = |configuration: &SweepPoint, value: &T| {
            let mut configuration = configuration.clone();
            set(&mut configuration, value.clone());
            configuration
        };
        let crossed =
            self.configurations.iter().flat_map(|point| values.iter().map(move |value| with(point, value)));
        self.configurations = crossed.collect();
        Ok(())
    }

    fn finish(self, seeds: u32) -> Result<Sweep, SweepError> {
        if let Some(key) = self.values.keys().next() {
            return Err(self.error(key, SweepErrorKind::UnknownKey { key: key.to_owned() }));
        }
        let all = self.configurations.len();
        let mut configurations = self.configurations;
        configurations.retain(|point| u16::from(point.n) <= point.nodes);
        let with_enough_nodes = configurations.len();
        configurations.retain(|point| {
            [point.r, point.w].iter().all(|level| {
                level.required_responses(point.n.into()).is_none_or(|count| count <= usize::from(point.n))
            })
        });
        if configurations.is_empty() {
            return Err(SweepError { line: 1, problem: SweepErrorKind::NoValidCombination });
        }
        Ok(Sweep {
            seeds,
            swept: self.swept,
            skipped_for_nodes: all - with_enough_nodes,
            skipped_for_quorum: with_enough_nodes - configurations.len(),
            configurations,
        })
    }

    fn error(&self, key: &str, problem: SweepErrorKind) -> SweepError {
        SweepError { line: line(self.text, self.starts.get(key).copied().unwrap_or(0)), problem }
    }
}

fn line(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|&byte| byte == b'\n').count()
}

fn deserialize<T: DeserializeOwned>(value: Value) -> Result<T, SweepValueError> {
    value.try_into().map_err(|error: toml::de::Error| SweepValueError::Malformed(error.message().to_owned()))
}

/// Parses a consistency level: a name, or a number with or without quotes.
fn level(value: Value) -> Result<ConsistencyLevel, SweepValueError> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    Ok(text.parse()?)
}

fn integer_in<T>(range: RangeInclusive<T>) -> impl Fn(Value) -> Result<T, SweepValueError>
where
    T: TryFrom<i64> + Into<i64> + PartialOrd + Copy,
{
    move |value: Value| {
        let number = value
            .as_integer()
            .and_then(|integer| T::try_from(integer).ok())
            .filter(|integer| range.contains(integer));
        number.ok_or_else(|| SweepValueError::NotAnIntegerInRange {
            value: value.to_string(),
            min: (*range.start()).into(),
            max: (*range.end()).into(),
        })
    }
}

fn number_in(min: f64, max: f64) -> impl Fn(Value) -> Result<f64, SweepValueError> {
    move |value: Value| {
        let number = value.as_float().or_else(|| value.as_integer().map(|it| it as f64));
        let number = number.filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| SweepValueError::NotANumberInRange { value: value.to_string(), min, max })
    }
}
