//! Histories of transactions, such as `[[:append 1 2] [:r 3 nil]]`, told to the checker that judges them: the crate `adya`, which
//! looks for the cycles that each level of isolation forbids, as Elle does.

use std::collections::BTreeSet;

use super::edn::Edn;
use super::events::EventPair;
use super::{CallOutcome, FileInterpretation, ImportError, initial};
use adya::History;
use adya::history::{Id, Interner, Mop, Op, OpType, ReadValue, Scalar};

/// A history of transactions. Each goes by the line of its answer, or where events share lines by that event's number.
#[derive(Debug, Clone)]
pub struct ImportedTransactions {
    pub(crate) history: History,
    /// Whether keys are lists that are appended to; otherwise they are registers.
    pub(crate) are_lists: bool,
    /// How many there are.
    pub(crate) count: u64,
    /// Keys whose parts are left out, as it is not known which write a read of them returned.
    pub(crate) ambiguous_keys: u64,
    /// Whether an answered one read any other key.
    pub(crate) has_reads: bool,
    /// How the file was understood.
    pub(crate) interpretation: FileInterpretation,
}

/// Tells the transactions as events again, in their order.
pub(super) fn import_transactions(
    mut pairs: Vec<EventPair>,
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
        // What was never answered may have happened, like what ended with `:info`.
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
            what: "a history whose transactions both write and append".to_owned(),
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
        count: pairs.len() as u64,
        ambiguous_keys: ambiguous.len() as u64,
        interpretation,
    })
}

/// The values that reads of registers returned, and that no transaction writes to their key.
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

/// The keys to which a value was written more than once, or of which a read returned a list where others hold none, or the other
/// way round. For a single one of them the crate would say of all keys that nothing is wrong. The `initial` value
/// counts as written.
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

/// One part: `[:r key values]`, `[:w key value]` or `[:append key value]`.
fn micro_op(micro_op: &Edn, interner: &mut Interner, line: usize) -> Result<Mop, ImportError> {
    let Some([name, key, value]) = micro_op.items() else {
        return Err(ImportError::new(
            line,
            format!("`{micro_op}` is no part of a transaction: one is [:r key nil]"),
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
            format!("`{name}` is no part of a transaction: it is :r, :w or :append"),
        )),
    }
}

/// A key or value by its text in EDN, so that equal ones are one.
fn scalar(form: &Edn) -> Scalar {
    let text = form.to_string();
    text.parse().map_or(Scalar::Str(text), Scalar::Int)
}
