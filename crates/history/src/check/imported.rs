//! Checks of imported logs. They are judged as our own histories are; only whether a key is linearizable is asked of the
//! operations as they were, since a compare-and-set is more than a write.

use super::{Report, Settings, Undecided, Untold, Verdict, run};
use crate::atomicity::search::Texts;
use crate::atomicity::{ABSENT, AFTER, Action, Call, Value};
use crate::history::Model;
use crate::import::{Act, Ending, Imported, ImportedCall};
use crate::ledger::Ledger;
use std::collections::BTreeMap;
use std::rc::Rc;

impl Imported {
    /// The settings for this log: without what it does not tell.
    #[must_use]
    pub fn settings(&self, settings: &Settings) -> Settings {
        let mut settings = settings.clone();
        settings.untold = Untold {
            times: !self.is_timed,
            writers: self.repeats_values(),
            levels: true,
            answers: !self.is_told,
            clocks: self.is_skewed,
            operations: self.left_out,
        };
        if self.model != Model::Register {
            settings.model = self.model;
        }
        settings
    }
}

/// Checks an imported log, given as a ledger of its [`history`](Imported::history) as well, with its own
/// [`settings`](Imported::settings).
#[must_use]
pub fn check_imported(log: &Imported, ledger: &Ledger, settings: &Settings) -> Report {
    let mut report = run::run(ledger, settings, Some(&Registers::of(log)));
    // The writes of initial values are not in the file.
    report.operations -= log.initial_writes;
    report.writes -= log.initial_writes;
    report.sessions -= u64::from(log.initial_writes > 0);
    if let keys @ 1.. = log.interpretation.keys_left_out
        && report.verdict != Verdict::Unasked
    {
        report.undecided.push(Undecided::KeysLeftOut(keys));
        report.verdict = Verdict::of(!report.anomalies.is_empty(), true);
    }
    report.interpretation = Some(log.interpretation.clone());
    report
}

/// The operations of each key.
#[derive(Debug)]
pub(crate) struct Registers<'a>(BTreeMap<&'a str, Vec<&'a ImportedCall>>);

impl<'a> Registers<'a> {
    fn of(log: &'a Imported) -> Self {
        let mut keys: BTreeMap<&str, Vec<&ImportedCall>> = BTreeMap::new();
        for call in log.calls.iter().filter(|call| call.ending != Ending::Failed) {
            keys.entry(&call.key).or_default().push(call);
        }
        Self(keys)
    }

    /// Whether any answer shows what the store did: that of a read, or of a compare-and-set.
    pub(crate) fn are_shown(&self) -> bool {
        let shows = |call: &&ImportedCall| {
            call.ending == Ending::Answered
                && !matches!(call.act, Act::Write(_) | Act::Append(_) | Act::Add(_))
        };
        self.0.values().flatten().any(shows)
    }

    /// One key's operations as calls on a register.
    pub(crate) fn calls(&self, key: &str) -> (Vec<Call>, Numbers) {
        let mut numbers = Numbers::default();
        let calls = self.0.get(key).into_iter().flatten().filter_map(|call| numbers.call(call)).collect();
        (calls, numbers)
    }
}

/// The most bytes that the texts of one key may take that nobody wrote or read, but a search put together.
const TOGETHER_BYTES_MAX: usize = 64 << 20;

/// What a text takes beside its own bytes: its handles in a vector and a tree, and what the allocator adds.
const TEXT_BYTES: usize = 96;

/// The values of one key by number.
#[derive(Debug, Default)]
pub(crate) struct Numbers {
    of: BTreeMap<Rc<str>, Value>,
    texts: Vec<Rc<str>>,
    /// What those take that were put together.
    together: usize,
}

impl Numbers {
    fn number(&mut self, text: &str) -> Value {
        if let Some(&known) = self.of.get(text) {
            return known;
        }
        let text: Rc<str> = text.into();
        self.texts.push(Rc::clone(&text));
        let number = Value::try_from(self.texts.len()).expect("a key has fewer than 2^32 values");
        self.of.insert(text, number);
        number
    }

    fn text(&self, value: Value) -> &str {
        if value == ABSENT { "" } else { &self.texts[value as usize - 1] }
    }

    /// None for a read without an answer, which tells nothing.
    fn call(&mut self, call: &ImportedCall) -> Option<Call> {
        let mut number = |text: &Option<String>| text.as_ref().map_or(ABSENT, |text| self.number(text));
        let action = match &call.act {
            Act::Read(_) | Act::ReadAll(_) if call.ending != Ending::Answered => return None,
            Act::Read(value) => Action::Read(number(value)),
            Act::CompareAndSet(old, new) => Action::CompareAndSet(number(old), number(new)),
            Act::Write(value) => Action::Write(number(value)),
            Act::Append(text) => Action::Append(self.number(text)),
            Act::Add(_) | Act::ReadAll(_) => return None,
        };
        let end = call.end.filter(|_| call.ending == Ending::Answered).map_or(AFTER, super::register::time);
        Some(Call { id: call.id, start: super::register::time(call.start), end, action })
    }
}

impl Texts for Numbers {
    fn concatenated(&mut self, first: Value, second: Value) -> Value {
        let text = if first == ABSENT {
            self.text(second).to_owned()
        } else {
            // Both stand in quotes.
            let (first, second) = (self.text(first), self.text(second));
            format!(
                "{}{}",
                first.strip_suffix('"').unwrap_or(first),
                second.strip_prefix('"').unwrap_or(second)
            )
        };
        let known = self.texts.len();
        let number = self.number(&text);
        if self.texts.len() > known {
            self.together += text.len() + TEXT_BYTES;
        }
        number
    }

    fn are_too_many(&self) -> bool {
        self.together > TOGETHER_BYTES_MAX
    }
}
