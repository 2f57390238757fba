//! Import of transactional histories, such as `[[:append 1 2] [:r 3 nil]]`. They are converted for the `adya`
//! crate, which, like Elle, searches for the dependency cycles that each isolation level forbids.

use std::collections::BTreeSet;

use adya::History;
use adya::history::{Id, Interner, Mop, Op, OpType, ReadValue, Scalar};

use super::edn::Edn;
use super::events::{EventPair, PairedEvents};
use super::{CallOutcome, FileInterpretation, ImportError, initial};

/// An imported history of transactions. A transaction is identified by the line of its response, or by that
/// event's index if events share lines.
#[derive(Debug, Clone)]
pub struct ImportedTransactions {
    pub(crate) history: History,
    /// Whether the keys are append-only lists. Otherwise they are registers.
    pub(crate) are_lists: bool,
    /// The number of transactions.
    pub(crate) count: u64,
    /// The number of keys that were skipped because their reads cannot be traced to writes.
    pub(crate) ambiguous_keys: u64,
    /// Whether any successful transaction read a key that was not skipped.
    pub(crate) has_reads: bool,
    /// Whether the file shows when transactions began. Otherwise their real-time order is unknown.
    pub(crate) has_invocations: bool,
    /// How the file was interpreted.
    pub(crate) interpretation: FileInterpretation,
}

/// Converts paired events to the event history of the `adya` crate.
pub(super) fn import_transactions(
    PairedEvents { mut pairs, has_invocations, .. }: PairedEvents,
    initial: Option<&Edn>,
    mut interpretation: FileInterpretation,
) -> Result<ImportedTransactions, ImportError> {
    let unwritten = unwritten_reads(&mut pairs);
    match initial {
        // The checker's registers start with nil.
        Some(initial) => unwritten.filter(|value| *value == initial).for_each(|value| *value = Edn::Nil),
        None => {
            interpretation.suspected_initial = initial::only_value(unwritten.map(|value| value.to_string()))
        }
    }
    let mut interner = Interner::default();
    let mut events = Vec::with_capacity(2 * pairs.len());
    for pair in &pairs {
        let mut op = |kind, index: u64, form: &Edn| -> Result<Op, ImportError> {
            let micro_ops = form.items().unwrap_or_default();
            let value: Result<_, _> =
                micro_ops.iter().map(|micro_op| self::micro_op(micro_op, &mut interner, pair.line)).collect();
            Ok(Op { index, kind, process: Some(pair.process.into()), value: value?, time: None })
        };
        events.push((pair.start, op(OpType::Invoke, pair.id, &pair.input)?));
        // A transaction without a completion may have taken effect, like one that ended with `:info`.
        let (id, time) =
            pair.completion.map_or((pair.id, u64::MAX), |completion| (completion.id, completion.time));
        let completed = match pair.outcome {
            CallOutcome::Answered => op(OpType::Ok, id, &pair.output),
            CallOutcome::Failed => op(OpType::Fail, id, &pair.input),
            CallOutcome::Unknown => op(OpType::Info, id, &pair.input),
        };
        events.push((time, completed?));
    }
    events.sort_by_cached_key(|(time, _)| *time);
    let mut ops: Vec<Op> = events.into_iter().map(|(_, op)| op).collect();
    let micro_ops = || ops.iter().flat_map(|op| &op.value);
    let are_lists = micro_ops().any(|micro_op| matches!(micro_op, Mop::Append { .. }));
    if are_lists && micro_ops().any(|micro_op| matches!(micro_op, Mop::Write { .. })) {
        let line = pairs.first().map_or(1, |pair| pair.line);
        return Err(ImportError::Unsupported {
            line,
            what: "transactions that mix writes and appends".to_owned(),
        });
    }
    if !are_lists {
        interpretation.read_as.push(initial::describe(initial));
    } else if initial.is_some() {
        return Err(initial::without_registers());
    }
    let ambiguous = find_ambiguous_keys(&ops, are_lists, initial.map(|value| interner.intern(scalar(value))));
    for op in &mut ops {
        op.value.retain(|micro_op| !ambiguous.contains(&micro_op.key()));
    }
    let is_read = |micro_op: &Mop| matches!(micro_op, Mop::Read { .. });
    Ok(ImportedTransactions {
        has_reads: ops.iter().any(|op| op.kind == OpType::Ok && op.value.iter().any(is_read)),
        history: History::from_ops(ops, interner),
        are_lists,
        has_invocations,
        count: pairs.len() as u64,
        ambiguous_keys: ambiguous.len() as u64,
        interpretation,
    })
}

/// Returns the values of register reads that no transaction wrote to that key.
fn unwritten_reads(pairs: &mut [EventPair]) -> impl Iterator<Item = &mut Edn> {
    let written =
        pairs.iter().flat_map(|pair| pair.input.items().unwrap_or_default()).filter_map(|micro_op| {
            let [name, key, value] = micro_op.items()? else { return None };
            (name.keyword() == Some("w")).then(|| (key.clone(), value.clone()))
        });
    let written: BTreeSet<(Edn, Edn)> = written.collect();
    let micro_ops = pairs.iter_mut().flat_map(|pair| match &mut pair.output {
        Edn::Sequence(micro_ops) => &mut micro_ops[..],
        _ => &mut [],
    });
    micro_ops.filter_map(move |micro_op| {
        let Edn::Sequence(words) = micro_op else { return None };
        let [name, key, value] = &mut words[..] else { return None };
        let is_scalar_read = name.keyword() == Some("r") && !matches!(value, Edn::Nil | Edn::Sequence(_));
        (is_scalar_read && !written.contains(&(key.clone(), value.clone()))).then_some(value)
    })
}

/// Returns the keys that cannot be checked: a value was written to the key more than once, or a read's result
/// is a list in a register history or a scalar in a list history. The `initial` value counts as written.
/// Given one such key, the `adya` crate would report the whole history as valid.
fn find_ambiguous_keys(ops: &[Op], are_lists: bool, initial: Option<Id>) -> BTreeSet<Id> {
    let mut written = BTreeSet::new();
    let mut is_unambiguous = |op: &Op, micro_op: &Mop| match micro_op {
        Mop::Append { key, value } | Mop::Write { key, value } => {
            op.kind != OpType::Invoke || Some(*value) != initial && written.insert((*key, *value))
        }
        Mop::Read { value: ReadValue::Nil, .. } => true,
        Mop::Read { value, .. } => are_lists == matches!(value, ReadValue::List(_)),
    };
    let micro_ops = ops.iter().flat_map(|op| op.value.iter().map(move |micro_op| (op, micro_op)));
    micro_ops
        .filter(|(op, micro_op)| !is_unambiguous(op, micro_op))
        .map(|(_, micro_op)| micro_op.key())
        .collect()
}

/// Parses one micro-operation: `[:r key values]`, `[:w key value]` or `[:append key value]`.
fn micro_op(micro_op: &Edn, interner: &mut Interner, line: usize) -> Result<Mop, ImportError> {
    let Some([name, key, value]) = micro_op.items() else {
        return Err(ImportError::new(
            line,
            format!("invalid transaction operation `{micro_op}`: expected a vector such as [:r key nil]"),
        ));
    };
    let key = interner.intern(scalar(key));
    match name.keyword() {
        Some("append") => Ok(Mop::Append { key, value: interner.intern(scalar(value)) }),
        Some("w") => Ok(Mop::Write { key, value: interner.intern(scalar(value)) }),
        Some("r") => {
            let value = match value {
                Edn::Nil => ReadValue::Nil,
                Edn::Sequence(items) => {
                    ReadValue::List(items.iter().map(|item| interner.intern(scalar(item))).collect())
                }
                other => ReadValue::Scalar(interner.intern(scalar(other))),
            };
            Ok(Mop::Read { key, value })
        }
        _ => Err(ImportError::new(
            line,
            format!("unknown transaction operation `{name}`: expected :r, :w or :append"),
        )),
    }
}

/// Converts a key or value by its EDN text, so that equal forms are interned once.
fn scalar(form: &Edn) -> Scalar {
    let text = form.to_string();
    text.parse().map_or(Scalar::Str(text), Scalar::Int)
}
