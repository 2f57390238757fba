//! Interprets paired events as operations: finds each operation's key and effect. The workloads of Jepsen,
//! Knossos, Porcupine and Maelstrom are recognized by their operation names, and unsupported workloads are
//! reported by name.

use std::collections::BTreeSet;

use super::edn::Edn;
use super::events::{EventPair, PairedEvents};
use super::{
    CallAction, CallOutcome, FileInterpretation, ImportError, ImportedCall, ImportedHistory, appends,
};
use crate::history::DataModel;
use crate::text::counted;

/// Unsupported workloads, each recognized by an operation name that only it uses.
const UNSUPPORTED_WORKLOADS: [(&str, &str); 11] = [
    ("transfer", "bank accounts"),
    ("enqueue", "a queue"),
    ("dequeue", "a queue"),
    ("drain", "a queue"),
    ("generate", "unique ids"),
    ("echo", "an echo service"),
    ("assign", "a Kafka-style log"),
    ("subscribe", "a Kafka-style log"),
    ("send", "a Kafka-style log"),
    ("poll", "a Kafka-style log"),
    ("delete", "key deletions"),
];

/// The operations that only counters have. `:add` changes a counter if reads return numbers.
const COUNTER_OPERATIONS: [&str; 4] = ["inc", "increment", "dec", "decrement"];

/// The value of a locked mutex. A mutex is checked as a register on which `acquire` is a compare-and-set from
/// nil to this value.
const LOCKED: &str = "held";

/// Returns true if the operations are transactions of micro-operations, such as `[[:r 1 nil] [:append 2 3]]`.
pub(super) fn are_transactions(pairs: &[EventPair]) -> bool {
    let is_micro_op = |part: &Edn| match part {
        Edn::Sequence(words) => matches!(words.first().and_then(Edn::keyword), Some("r" | "w" | "append")),
        _ => false,
    };
    pairs.iter().any(|pair| match &pair.input {
        Edn::Sequence(parts) if !parts.is_empty() => parts.iter().all(is_micro_op),
        _ => pair.f.as_deref() == Some("txn"),
    })
}

/// Converts paired events to calls, and records in `interpretation` where the keys were found.
pub(super) fn import_calls(
    paired: PairedEvents,
    mut interpretation: FileInterpretation,
) -> Result<ImportedHistory, ImportError> {
    let PairedEvents { mut pairs, event_count, is_timed, has_invocations, .. } = paired;
    if !has_invocations {
        clear_read_inputs(&mut pairs);
    }
    let layout = key_layout(&pairs)?;
    interpretation.read_as.push(layout.description().to_owned());
    if layout == KeyLayout::InValue {
        pairs.iter_mut().try_for_each(extract_key)?;
    }
    drop_unsupported_keys(&mut pairs, &mut interpretation);
    let model = infer_model(&pairs)?;
    if !has_invocations {
        make_concurrent(&mut pairs, model);
    }
    let final_reads = pairs.iter().filter(|pair| pair.is_final).map(|pair| pair.id).collect();
    let calls: Result<Vec<ImportedCall>, ImportError> =
        pairs.into_iter().map(|pair| import_call(pair, model)).collect();
    let mut calls = calls?;
    let has_known_writers = appends::resolve(&mut calls);
    Ok(ImportedHistory {
        calls,
        final_reads,
        model,
        events: event_count,
        skipped: 0,
        is_timed,
        has_invocations,
        has_known_writers,
        clock_bound_ns: 0,
        initial_writes: 0,
        interpretation,
    })
}

fn is_read(pair: &EventPair) -> bool {
    matches!(pair.f.as_deref(), Some("read" | "get"))
}

/// Gives the reads of a history without invocations the input that their invocations would have had:
/// `[key nil]` if the values of all operations are pairs, and otherwise nil.
fn clear_read_inputs(pairs: &mut [EventPair]) {
    let has_keys =
        pairs.iter().all(|pair| matches!(KeyLayout::implied_by(pair), None | Some(KeyLayout::InValue)));
    for read in pairs.iter_mut().filter(|pair| is_read(pair)) {
        match &mut read.input {
            Edn::Sequence(items) if has_keys => items[1] = Edn::Nil,
            input => *input = Edn::Nil,
        }
    }
}

/// Makes the operations of a history without invocations concurrent. Only the final reads follow the other
/// operations: the marked reads, and the last read of each counter or set.
fn make_concurrent(pairs: &mut [EventPair], model: DataModel) {
    let duration = pairs.last().map_or(0, |last| last.start + 1);
    let mut read_keys = BTreeSet::new();
    for pair in pairs.iter_mut().rev() {
        if is_read(pair) && ((model.is_mergeable() && read_keys.insert(pair.key.clone())) || pair.is_final) {
            pair.start += 2 * duration;
        }
        pair.end = pair.end.map(|_| pair.start + duration);
    }
}

/// Where a history stores the key of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyLayout {
    /// There is only one key.
    Single,
    /// In the field `:key`.
    Field,
    /// In each value, as `[key value]`, which is how `jepsen.independent` writes it.
    InValue,
}

impl KeyLayout {
    const ALL: [Self; 3] = [Self::Single, Self::Field, Self::InValue];

    const fn description(self) -> &'static str {
        match self {
            Self::Single => "all operations are on one key",
            Self::Field => "keys are in the field :key",
            Self::InValue => "values are [key value] pairs",
        }
    }

    /// Describes an operation in this layout, for error messages.
    const fn shape(self) -> &'static str {
        match self {
            Self::Single => "no key",
            Self::Field => "a :key field",
            Self::InValue => "a [key value] pair as :value",
        }
    }

    /// Returns the layout that an operation implies, or `None` if its two-element value could also be a plain
    /// value.
    fn implied_by(pair: &EventPair) -> Option<Self> {
        if pair.key.is_some() {
            return Some(Self::Field);
        }
        let Edn::Sequence(items) = &pair.input else { return Some(Self::Single) };
        let [first, second] = &items[..] else { return Some(Self::Single) };
        let is_pair = |form: &Edn| form.items().is_some_and(|items| items.len() == 2);
        match pair.f.as_deref() {
            Some("cas") if !is_pair(second) => Some(Self::Single),
            // This may be a compare-and-set on a single register whose old value is nil or a pair.
            Some("cas") if *first == Edn::Nil || is_pair(first) => None,
            Some("cas") => Some(Self::InValue),
            Some("write" | "put" | "add" | "remove" | "append" | "broadcast") => None,
            _ => (*second == Edn::Nil).then_some(Self::InValue),
        }
    }
}

/// Returns the layout that all operations agree on. Otherwise the error names the first operation that
/// differs from the majority.
fn key_layout(pairs: &[EventPair]) -> Result<KeyLayout, ImportError> {
    let implied = || pairs.iter().filter_map(|pair| Some((pair, KeyLayout::implied_by(pair)?)));
    let count = |layout| implied().filter(|(_, actual)| *actual == layout).count();
    let ambiguous = pairs.len() - implied().count();
    // Once any operation has its key in its value, the ambiguous operations count towards that layout.
    let support = |layout| match count(layout) {
        implied @ 1.. if layout == KeyLayout::InValue => implied + ambiguous,
        implied => implied,
    };
    let majority =
        KeyLayout::ALL.into_iter().rev().max_by_key(|&layout| support(layout)).unwrap_or(KeyLayout::Single);
    let Some((outlier, actual)) = implied().find(|(_, actual)| *actual != majority) else {
        return Ok(majority);
    };
    let what = format!(
        "this operation has {}, but {} others have {}",
        actual.shape(),
        support(majority),
        majority.shape()
    );
    Err(ImportError::new(outlier.line, what).with_hint("correct or remove this operation"))
}

/// Moves the key out of an operation's `[key value]` invocation and response.
fn extract_key(pair: &mut EventPair) -> Result<(), ImportError> {
    let split_key = |both: &mut Edn| match std::mem::replace(both, Edn::Nil) {
        Edn::Sequence(mut items) if items.len() == 2 => {
            *both = items.pop().unwrap_or(Edn::Nil);
            items.pop()
        }
        _ => None,
    };
    pair.key = split_key(&mut pair.input);
    let (CallOutcome::Answered, Some(completion_line)) = (pair.outcome, pair.completion_line) else {
        return Ok(());
    };
    let what = match split_key(&mut pair.output) {
        key if key == pair.key => return Ok(()),
        Some(_) => "has a different key",
        None => "has no [key value] pair as :value",
    };
    Err(ImportError::new(
        completion_line,
        format!("this response to the invocation on line {} {what}", pair.line),
    ))
}

fn is_supported(f: &str) -> bool {
    matches!(f, "read" | "get" | "write" | "put" | "cas" | "append" | "acquire" | "release")
        || matches!(f, "add" | "broadcast" | "remove")
        || COUNTER_OPERATIONS.contains(&f)
}

/// Drops every key that has an unsupported operation, because that operation may have changed the key. Does
/// nothing if no key would remain.
fn drop_unsupported_keys(pairs: &mut Vec<EventPair>, interpretation: &mut FileInterpretation) {
    let unknown = || pairs.iter().filter(|pair| !is_supported(pair.f.as_deref().unwrap_or_default()));
    let keys: BTreeSet<Option<Edn>> = unknown().map(|pair| pair.key.clone()).collect();
    let Some(first) = unknown().next().filter(|_| pairs.iter().any(|pair| !keys.contains(&pair.key))) else {
        return;
    };
    interpretation.excluded_keys = keys.len() as u64;
    interpretation.not_checked.push(format!(
        "{} with operations such as `:{}` (line {})",
        counted(interpretation.excluded_keys, "key"),
        first.f.as_deref().unwrap_or_default(),
        first.line
    ));
    pairs.retain(|pair| !keys.contains(&pair.key));
}

/// Infers the data model from the operation names and the results of reads.
fn infer_model(pairs: &[EventPair]) -> Result<DataModel, ImportError> {
    let unsupported =
        |pair: &EventPair, what: &str| ImportError::Unsupported { line: pair.line, what: what.to_owned() };
    let mut model = DataModel::Register;
    for pair in pairs {
        let f = pair.f.as_deref().unwrap_or_default();
        match f {
            _ if COUNTER_OPERATIONS.contains(&f) => return Ok(DataModel::Counter),
            "add" | "broadcast" | "remove" => model = DataModel::Set,
            _ if is_supported(f) => {}
            _ => {
                let known = UNSUPPORTED_WORKLOADS.iter().find(|(name, _)| *name == f);
                let what = known.map_or_else(|| format!("`:{f}`"), |(_, what)| format!("{what} (`:{f}`)"));
                return Err(unsupported(pair, &what));
            }
        }
    }
    let mut reads = pairs.iter().filter(|pair| is_read(pair));
    let appends = pairs.iter().any(|pair| pair.f.as_deref() == Some("append"));
    if model == DataModel::Set {
        let reads_numbers = reads.any(|read| matches!(read.output, Edn::Number(_)));
        return Ok(if reads_numbers { DataModel::Counter } else { model });
    }
    let Some(read) = reads.find(|read| read.output.items().is_some()) else { return Ok(model) };
    let written_values: Vec<&Edn> = pairs.iter().filter_map(written_value).collect();
    if appends {
        Ok(DataModel::List)
    } else if written_values.is_empty() {
        // Reads returned collections and no operation writes, so treat the key as a set.
        Ok(DataModel::Set)
    } else if written_values.iter().any(|value| value.items().is_some())
        || read.output.items().is_some_and(|items| items.iter().any(|item| !written_values.contains(&item)))
    {
        Ok(model)
    } else {
        Err(unsupported(read, "a read of all written values (Jepsen's comments workload)"))
    }
}

/// Returns the value that a register operation tried to write.
fn written_value(pair: &EventPair) -> Option<&Edn> {
    match pair.f.as_deref()? {
        "write" | "put" => Some(&pair.input),
        "cas" => pair.input.items()?.last(),
        _ => None,
    }
}

fn import_call(pair: EventPair, model: DataModel) -> Result<ImportedCall, ImportError> {
    let f = pair.f.as_deref().unwrap_or_default();
    // String key-value workloads represent an absent value as the empty string.
    let is_text = matches!(f, "get" | "put" | "append");
    let value = |form: &Edn| match form {
        Edn::Nil => None,
        Edn::Text(text) if is_text && text.is_empty() => None,
        other => Some(other.to_string()),
    };
    let required_value = |form: &Edn| {
        value(form).ok_or_else(|| ImportError::new(pair.line, "the element is missing or empty"))
    };
    let action = match f {
        _ if model == DataModel::Counter => counter_action(&pair)?,
        "read" | "get" if model == DataModel::Register => CallAction::Read(value(&pair.output)),
        "read" | "get" => CallAction::ReadAll(elements(&pair)?),
        "write" | "put" => CallAction::Write(value(&pair.input)),
        "add" | "broadcast" => CallAction::Add(required_value(&pair.input)?),
        "remove" => CallAction::Remove(required_value(&pair.input)?),
        "append" if model == DataModel::List => CallAction::Add(required_value(&pair.input)?),
        "append" => CallAction::Append(required_value(&pair.input)?),
        "acquire" => CallAction::CompareAndSet(None, Some(LOCKED.to_owned())),
        "release" => CallAction::CompareAndSet(Some(LOCKED.to_owned()), None),
        _ => match pair.input.items() {
            Some([old, new]) => CallAction::CompareAndSet(value(old), value(new)),
            _ => return Err(ImportError::new(pair.line, "the value of a :cas must be a pair [old new]")),
        },
    };
    Ok(ImportedCall {
        id: pair.id,
        process: pair.process,
        key: pair.key.map_or_else(String::new, |key| key.to_string()),
        start: pair.start,
        end: pair.end,
        outcome: pair.outcome,
        action,
    })
}

/// Interprets an operation on a counter. A read of nil counts as 0, and an amount of nil as 1.
fn counter_action(pair: &EventPair) -> Result<CallAction, ImportError> {
    let integer = |form: &Edn, default: i64, sign: i64| {
        let number = if *form == Edn::Nil { Some(default) } else { form.to_string().parse().ok() };
        number.and_then(|number| number.checked_mul(sign)).map(|number| number.to_string()).ok_or_else(|| {
            ImportError::new(
                pair.line,
                format!("invalid value `{form}` for a counter: expected a 64-bit integer"),
            )
        })
    };
    match pair.f.as_deref().unwrap_or_default() {
        "read" | "get" if pair.outcome != CallOutcome::Answered => Ok(CallAction::Read(None)),
        "read" | "get" => integer(&pair.output, 0, 1).map(Some).map(CallAction::Read),
        "add" | "inc" | "increment" => integer(&pair.input, 1, 1).map(CallAction::Add),
        "dec" | "decrement" => integer(&pair.input, 1, -1).map(CallAction::Add),
        f => Err(ImportError::Unsupported { line: pair.line, what: format!("a counter with `:{f}`") }),
    }
}

/// Returns the elements of a read of a set or list. Nil counts as empty.
fn elements(pair: &EventPair) -> Result<Vec<String>, ImportError> {
    match &pair.output {
        Edn::Nil => Ok(Vec::new()),
        other => match other.items() {
            Some(items) => Ok(items.iter().map(ToString::to_string).collect()),
            None => Err(ImportError::new(
                pair.line,
                format!("invalid read result `{other}`: expected a set or a list"),
            )),
        },
    }
}
