//! Converts the inputs of version 0.2.0 to their current form.

use chinwag_node::{BucketKind, ReadRepair};
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Returns the parser of a node's read repair setting. In the environment of a 0.2.0 node, `CHINWAG_READ_REPAIR=on`
/// meant background read repair.
pub(super) fn read_repair_parser() -> impl TypedValueParser<Value = ReadRepair> {
    let names = ReadRepair::ALL.map(|repair| PossibleValue::new(repair.name()));
    PossibleValuesParser::new(names.into_iter().chain([PossibleValue::new("on").hide(true)])).map(|text| {
        ReadRepair::ALL.into_iter().find(|repair| repair.name() == text).unwrap_or(ReadRepair::Background)
    })
}

/// Returns the kind of the default bucket if the variable `CHINWAG_LAST_WRITE_WINS` of version 0.2.0 selects one.
pub(super) fn kind_from_environment() -> Option<BucketKind> {
    let value = std::env::var("CHINWAG_LAST_WRITE_WINS").ok()?.to_lowercase();
    ["y", "yes", "t", "true", "on", "1"].contains(&value.as_str()).then_some(BucketKind::Lww)
}

/// Converts a node's configuration file, and leaves a current file unchanged. Keys and values keep their
/// positions, so that an error names the right line.
///
/// In version 0.2.0, keys had hyphens, `read_repair = "background"` was `read-repair = "on"`, and
/// `kind = "lww"` was `last-write-wins = true`. The Helm chart still writes keys with hyphens, so that it can
/// run an image of that version.
pub(super) fn upgrade_node_file(file: &mut DeTable<'_>) {
    upgrade_last_write_wins(file);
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

fn upgrade_last_write_wins(file: &mut DeTable<'_>) {
    const KEY: &str = "last-write-wins";
    let Some(value) = file.get(KEY) else { return };
    let span = value.span();
    match value.get_ref().as_bool() {
        Some(false) => {}
        Some(true) if !file.contains_key("kind") => {
            let lww = Spanned::new(span.clone(), DeValue::String("lww".into()));
            file.insert(Spanned::new(span, "kind".into()), lww);
            // The old setting overrode the kind in `[buckets.default]`.
            if let Some(default) =
                table_mut(file, "buckets").and_then(|buckets| table_mut(buckets, "default"))
            {
                default.remove("kind");
            }
        }
        // The key stays, and is reported as unknown.
        _ => return,
    }
    file.remove(KEY);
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
