//! Converts the configuration file and the environment variables of a 0.2.0 node to their current form.

use std::ffi::OsStr;

use chinwag_node::ReadRepair;
use clap::builder::{BoolishValueParser, PossibleValue, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, Command};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::NodeCommandError;

/// Wraps the parser of a node's read repair setting. In the environment of a 0.2.0 node, `CHINWAG_READ_REPAIR=on`
/// meant background read repair. The flag does not accept that value.
#[derive(Clone)]
pub(super) struct ReadRepairParser<P>(pub(super) P);

impl<P: TypedValueParser<Value = ReadRepair>> TypedValueParser for ReadRepairParser<P> {
    type Value = ReadRepair;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> clap::error::Result<ReadRepair> {
        self.0.parse_ref(command, arg, value)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> clap::error::Result<ReadRepair> {
        if source == ValueSource::EnvVariable && value == "on" {
            return Ok(ReadRepair::Background);
        }
        self.parse_ref(command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}

/// Returns the value of the variable `CHINWAG_LAST_WRITE_WINS` of version 0.2.0, or false if it is not set.
pub(super) fn last_write_wins_variable() -> Result<bool, NodeCommandError> {
    let Some(value) = std::env::var_os("CHINWAG_LAST_WRITE_WINS") else { return Ok(false) };
    BoolishValueParser::new()
        .parse_ref(&Command::default(), None, &value)
        .map_err(|_not_a_boolean| NodeCommandError::LastWriteWinsVariable(value))
}

/// Converts a node's configuration file, and leaves a current file unchanged. Keys and values keep their
/// positions, so that an error names the right line.
///
/// In version 0.2.0, keys had hyphens, and `read_repair = "background"` was `read-repair = "on"`. The Helm chart
/// still writes keys with hyphens, so that it can run an image of that version.
pub(super) fn upgrade_node_file(file: &mut DeTable<'_>) {
    if let Some(value) = file.get_mut("read-repair")
        && value.get_ref().as_str() == Some("on")
    {
        *value.get_mut() = DeValue::String("background".into());
    }
    replace_hyphens(file);
    if let Some(buckets) = table_mut(file, "buckets") {
        for (_name, bucket) in buckets.iter_mut() {
            if let DeValue::Table(bucket) = bucket.get_mut() {
                replace_hyphens(bucket);
            }
        }
    }
}

/// Removes the key `last-write-wins`, and returns its value. If the value is not a boolean, or if the file also has
/// the key `kind`, the old key stays, and is reported as unknown.
pub(super) fn take_last_write_wins(file: &mut DeTable<'_>) -> bool {
    const KEY: &str = "last-write-wins";
    match file.get(KEY).and_then(|value| value.get_ref().as_bool()) {
        Some(value) if !file.contains_key("kind") => {
            file.remove(KEY);
            value
        }
        _ => false,
    }
}

/// Replaces the hyphens in the keys of `table` with underscores. If the table has both spellings of a key, the
/// old one stays, and is reported as unknown.
fn replace_hyphens(table: &mut DeTable<'_>) {
    for key in Vec::from_iter(table.keys().cloned()) {
        let current = key.get_ref().replace('-', "_");
        if !table.contains_key(current.as_str())
            && let Some(value) = table.remove(&key)
        {
            table.insert(Spanned::new(key.span(), current.into()), value);
        }
    }
}

fn table_mut<'t, 'a>(parent: &'t mut DeTable<'a>, key: &str) -> Option<&'t mut DeTable<'a>> {
    match parent.get_mut(key)?.get_mut() {
        DeValue::Table(table) => Some(table),
        _ => None,
    }
}
