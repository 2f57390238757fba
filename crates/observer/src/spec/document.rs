//! The parsed TOML of an experiment file. Overrides and sweeps edit the document before it is validated, and
//! every value remembers its origin, so one validation serves the file, the flags and the swept values.

use std::ops::Range;
use std::path::{Path, PathBuf};

use chinwag_fuzz_net::{Scenario, ScenarioError};
use serde::de::{DeserializeOwned, IntoDeserializer as _};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::error::{InvalidSetting, SpecError, SpecProblem};
use super::schema::{W_ALIAS, full_path};

/// A TOML value and its position in [`Document::text`].
pub(super) type SpannedValue<'a> = Spanned<DeValue<'a>>;

/// Pairs of paths that set the same thing. A file may use only one path of a pair, and overriding one removes
/// the other.
pub(super) const ALTERNATIVES: [[&str; 2]; 2] =
    [["replication.consistency", "replication.r"], ["topology.nodes", "topology.preset"]];

/// A value that replaces a setting of an experiment file.
#[derive(Debug, Clone, PartialEq)]
pub struct Override {
    origin: String,
    pub(super) path: String,
    /// The value, as TOML.
    value: String,
}

impl Override {
    /// Sets the setting at the dotted `path`, such as `replication.n` or `step.0.at`. The names of the tables
    /// `topology`, `replication` and `workload` may be omitted. Errors name `origin`, such as `--n`.
    pub fn new(origin: impl Into<String>, path: &str, value: impl Into<toml::Value>) -> Self {
        Self { origin: origin.into(), path: full_path(path), value: value.into().to_string() }
    }
}

/// Returns true if setting `path` also replaces the value at `other`.
pub(super) fn replaces(path: &str, other: &str) -> bool {
    other.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        || alternatives(path).any(|alternative| alternative == other)
}

/// Returns both paths of the pair of [`ALTERNATIVES`] that has `path`, if there is one.
pub(super) fn alternatives(path: &str) -> impl Iterator<Item = &str> {
    ALTERNATIVES.into_iter().filter(move |pair| pair.contains(&path)).flatten()
}

/// An editable TOML document.
#[derive(Debug, Clone)]
pub(super) struct Document<'a> {
    path: &'a Path,
    /// The file's text, followed by one empty line for each override. An override's value is positioned on
    /// that line.
    text: String,
    /// The number and the origin of each line that is not in the file.
    origins: Vec<(usize, String)>,
    root: DeTable<'a>,
}

impl<'a> Document<'a> {
    pub(super) fn parse(path: &'a Path, text: &'a str) -> Result<Self, SpecError> {
        let mut document = Self { path, text: text.to_owned(), origins: Vec::new(), root: DeTable::new() };
        let root = DeTable::parse(text).map_err(|error| document.malformed(&error))?;
        document.root = root.into_inner();
        let [alias, setting] = W_ALIAS;
        if let Some(value) = document.take(alias) {
            if document.is_set(setting) {
                return Err(
                    document.error(setting, SpecProblem::Exclusive(alias.to_owned(), setting.to_owned()))
                );
            }
            document.set(setting, value)?;
        }
        Ok(document)
    }

    /// Returns the top-level keys.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.root.keys().map(|key| key.get_ref().as_ref())
    }

    pub(super) fn get(&self, path: &str) -> Option<&SpannedValue<'a>> {
        let mut segments = path.split('.');
        let first = self.root.get(segments.next()?)?;
        segments.try_fold(first, |value, segment| match value.get_ref() {
            DeValue::Array(list) => list.get(segment.parse::<usize>().ok()?),
            table => table.get(segment),
        })
    }

    /// Moves a value out of the document.
    pub(super) fn take(&mut self, path: &str) -> Option<SpannedValue<'a>> {
        let Some((table, key)) = path.split_once('.') else { return self.root.remove(path) };
        match self.root.get_mut(table)?.get_mut() {
            DeValue::Table(table) => table.remove(key),
            _ => None,
        }
    }

    /// Sets a value, and creates the tables above it.
    pub(super) fn set(&mut self, path: &str, value: SpannedValue<'a>) -> Result<(), SpecError> {
        for other in alternatives(path) {
            self.take(other);
        }
        let span = value.span();
        let mut segments = path.split('.');
        let first = entry(&mut self.root, segments.next().unwrap_or_default(), &span);
        let slot = segments.try_fold(first, |parent, segment| match parent.get_mut() {
            DeValue::Table(table) => Some(entry(table, segment, &span)),
            DeValue::Array(list) => list.get_mut(segment.parse::<usize>().ok()?),
            _ => None,
        });
        match slot {
            Some(slot) => *slot = value,
            None => return Err(self.error_at(span.start, SpecProblem::NoSuchPath(path.to_owned()))),
        }
        Ok(())
    }

    pub(super) fn apply(&mut self, Override { origin, path, value }: &'a Override) -> Result<(), SpecError> {
        self.text.push('\n');
        let offset = self.text.len();
        self.origins.push((self.line(offset), origin.clone()));
        let value = DeValue::parse(value)
            .map_err(|error| self.error_at(offset, SpecProblem::Malformed(error.message().to_owned())))?;
        self.set(path, moved_to(offset, value))
    }

    /// Returns true if the document has a value at `path` or at an [alternative](ALTERNATIVES) of it.
    pub(super) fn is_set(&self, path: &str) -> bool {
        alternatives(path).chain([path]).any(|path| self.get(path).is_some())
    }

    /// Returns true if the value at `path` was written in the file, and not set by an override.
    pub(super) fn is_from_file(&self, path: &str) -> bool {
        let line = self.get(path).map(|value| self.line(value.span().start));
        line.is_some_and(|line| self.origins.iter().all(|(origin_line, _)| *origin_line != line))
    }

    /// Returns the file that the setting at `path` names. A name in the experiment file is relative to that
    /// file.
    pub(super) fn file_path(&self, path: &str) -> Result<PathBuf, SpecError> {
        let name: PathBuf = self.get_or_default(path)?;
        Ok(if self.is_from_file(path) { self.path.with_file_name("").join(name) } else { name })
    }

    pub(super) fn deserialize<T: DeserializeOwned>(&self, value: &SpannedValue<'a>) -> Result<T, SpecError> {
        T::deserialize(value.clone().into_deserializer()).map_err(|error| {
            let offset = error.span().unwrap_or_else(|| value.span()).start;
            self.error_at(offset, SpecProblem::Malformed(error.message().to_owned()))
        })
    }

    /// Deserializes the value at `path`, or returns the default if there is none.
    pub(super) fn get_or_default<T: DeserializeOwned + Default>(&self, path: &str) -> Result<T, SpecError> {
        self.get(path).map_or_else(|| Ok(T::default()), |value| self.deserialize(value))
    }

    /// Reads the scenario from all top-level keys except `other_keys`.
    pub(super) fn scenario(&self, other_keys: &[&str]) -> Result<Scenario, SpecError> {
        let mut table = self.root.clone();
        for key in other_keys {
            table.remove(*key);
        }
        Scenario::from_table(table, &self.text).map_err(|error| self.scenario_error(error))
    }

    pub(super) fn scenario_error(&self, error: ScenarioError) -> SpecError {
        self.error_on_line(error.line, SpecProblem::Scenario(error.problem))
    }

    pub(super) fn locate(&self, invalid: InvalidSetting) -> SpecError {
        self.error(invalid.path, invalid.problem)
    }

    /// Creates an error at the setting `path`, which may have been left at its default.
    pub(super) fn error(&self, path: &str, problem: SpecProblem) -> SpecError {
        match self.get(path) {
            Some(value) => self.error_at(value.span().start, problem),
            None => SpecError { location: format!("{}, {path}", self.path.display()), problem },
        }
    }

    pub(super) fn error_at(&self, offset: usize, problem: SpecProblem) -> SpecError {
        self.error_on_line(self.line(offset), problem)
    }

    fn malformed(&self, error: &toml::de::Error) -> SpecError {
        self.error_at(
            error.span().map_or(0, |span| span.start),
            SpecProblem::Malformed(error.message().to_owned()),
        )
    }

    fn error_on_line(&self, line: usize, problem: SpecProblem) -> SpecError {
        let location = match self.origins.iter().find(|(origin_line, _)| *origin_line == line) {
            Some((_, origin)) => origin.clone(),
            None => format!("{}, line {line}", self.path.display()),
        };
        SpecError { location, problem }
    }

    fn line(&self, offset: usize) -> usize {
        1 + self.text.bytes().take(offset).filter(|&byte| byte == b'\n').count()
    }
}

/// Returns the value of `key`, after inserting an empty table at `span` if the key is absent.
fn entry<'t, 'a>(table: &'t mut DeTable<'a>, key: &str, span: &Range<usize>) -> &'t mut SpannedValue<'a> {
    table
        .entry(Spanned::new(span.clone(), key.to_owned().into()))
        .or_insert_with(|| Spanned::new(span.clone(), DeValue::Table(DeTable::new())))
}

/// Positions a value and everything inside it at `offset`.
fn moved_to(offset: usize, value: SpannedValue<'_>) -> SpannedValue<'_> {
    let value = match value.into_inner() {
        DeValue::Array(list) => DeValue::Array(list.into_iter().map(|item| moved_to(offset, item)).collect()),
        DeValue::Table(table) => {
            let entries = table.into_iter().map(|(key, value)| {
                (Spanned::new(offset..offset, key.into_inner()), moved_to(offset, value))
            });
            DeValue::Table(entries.collect())
        }
        scalar => scalar,
    };
    Spanned::new(offset..offset, value)
}
