//! Initial values of registers. Other tools' histories do not record them, so the user supplies one.

use std::collections::{BTreeMap, BTreeSet};

use super::edn::{self, Edn};
use super::{CallAction, CallOutcome, EdnText, ImportError, ImportedCall, ImportedHistory};
use crate::history::DataModel;

/// Parses an initial value. Returns `None` for `nil`, which is the default.
pub(super) fn parse(text: &str) -> Result<Option<Edn>, ImportError> {
    let invalid = || {
        ImportError::format(format!("the initial value `{text}` is not one EDN value, such as 0 or \"a\""))
    };
    Ok(Some(edn::parse_only(text).ok_or_else(invalid)?).filter(|value| *value != Edn::Nil))
}

/// Returns the error for an initial value given for a history without registers.
fn without_registers() -> ImportError {
    ImportError::format("--initial does not apply to sets or lists, which always start empty")
        .with_hint("remove --initial")
}

/// Describes the initial value for the report.
fn describe(initial: Option<&Edn>) -> String {
    initial.map_or_else(
        || "registers start without a value".to_owned(),
        |value| format!("registers start with {value}"),
    )
}

/// Returns the single distinct value in `values`, if there is exactly one.
fn only_value(values: impl Iterator<Item = EdnText>) -> Option<EdnText> {
    let mut distinct: BTreeSet<EdnText> = values.collect();
    distinct.pop_first().filter(|_| distinct.is_empty())
}

/// Prepends a write of `initial` to each key of `imported`. Without an initial value, looks for reads that
/// suggest one.
pub(super) fn apply(
    mut imported: ImportedHistory,
    initial: Option<&Edn>,
) -> Result<ImportedHistory, ImportError> {
    if imported.model != DataModel::Register {
        return if initial.is_some() { Err(without_registers()) } else { Ok(imported) };
    }
    imported.interpretation.read_as.push(describe(initial));
    match initial {
        Some(value) => prepend_writes(&mut imported, value),
        None if imported.has_known_writers => {
            imported.interpretation.suspected_initial = only_value(unwritten_values(&imported.calls))
        }
        None => {}
    }
    Ok(imported)
}

/// Like [`apply`], for a CSV history. CSV values have no types, so `"a"` and `a` are the same initial value.
pub(super) fn apply_untyped(
    imported: ImportedHistory,
    initial: Option<Edn>,
) -> Result<ImportedHistory, ImportError> {
    let untyped = |value| if let Edn::Text(text) = value { Edn::Symbol(text) } else { value };
    let mut imported = apply(imported, initial.map(untyped).as_ref())?;
    // A value such as `a b` can be given only as an EDN string.
    if let Some(value) = &mut imported.interpretation.suspected_initial
        && parse(value).ok().flatten().map(|parsed| untyped(parsed).to_string()).as_ref() != Some(&*value)
    {
        *value = Edn::Text(value.clone()).to_string();
    }
    Ok(imported)
}

/// Prepends one write per key. The writes are sequential, come from a separate process, and have the id 0.
fn prepend_writes(imported: &mut ImportedHistory, value: &Edn) {
    let keys: BTreeSet<EdnText> = imported.calls.iter().map(|call| call.key.clone()).collect();
    let process = imported.calls.iter().map(|call| call.process.saturating_add(1)).max().unwrap_or(0);
    imported.initial_writes = keys.len() as u64;
    let shift = 2 * imported.initial_writes;
    for call in &mut imported.calls {
        call.start = call.start.saturating_add(shift);
        call.end = call.end.map(|end| end.saturating_add(shift));
    }
    let write = |(start, key)| ImportedCall {
        id: 0,
        process,
        key,
        start,
        end: Some(start + 1),
        outcome: CallOutcome::Answered,
        action: CallAction::Write(Some(value.to_string())),
    };
    imported.calls.splice(..0, (0..).step_by(2).zip(keys).map(write));
}

/// Returns the values that a read or a successful compare-and-set observed before any write of them had
/// begun.
fn unwritten_values(calls: &[ImportedCall]) -> impl Iterator<Item = EdnText> {
    let mut first_written = BTreeMap::new();
    for call in calls.iter().filter(|call| call.outcome != CallOutcome::Failed) {
        if let Some(Some(value)) = call.action.written() {
            first_written.entry((&call.key, value)).or_insert(call.start);
        }
    }
    calls.iter().filter(|call| call.outcome == CallOutcome::Answered).filter_map(move |call| {
        let (CallAction::Read(Some(value)) | CallAction::CompareAndSet(Some(value), _)) = &call.action else {
            return None;
        };
        let is_written = first_written.get(&(&call.key, value)).is_some_and(|&start| Some(start) <= call.end);
        (!is_written).then(|| value.clone())
    })
}
