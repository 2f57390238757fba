//! Checks of imported histories. They are checked like chinwag's own histories, except that linearizability
//! is checked on the original operations, because a compare-and-set constrains the order more than a write
//! does.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::session_order::find_regressions;
use super::{Anomaly, CheckReport, CheckSettings, CheckVerdict, MissingInformation, UndecidedReason, run};
use crate::atomicity::search::Concatenate;
use crate::atomicity::{ABSENT, AFTER_ALL, RegisterAction, RegisterCall, ValueId};
use crate::compact::CompactHistory;
use crate::history::DataModel;
use crate::import::{CallAction, CallOutcome, ImportedCall, ImportedHistory};

impl ImportedHistory {
    /// Returns a copy of `settings` adapted to this history: its missing information, and its model unless
    /// that is a register.
    #[must_use]
    pub fn settings(&self, settings: &CheckSettings) -> CheckSettings {
        let mut settings = settings.clone();
        settings.missing = MissingInformation {
            times: !self.is_timed,
            invocations: !self.has_invocations,
            writers: self.model != DataModel::Counter && self.repeats_values(),
            levels: true,
            read_values: !self.has_known_writers,
            clocks: !self.is_timed && self.clock_bound_ns > 0,
            operations: self.skipped,
        };
        if self.model != DataModel::Register {
            settings.model = self.model;
        }
        settings
    }
}

/// Checks an imported history. `history` must be its [`compact_history`](ImportedHistory::compact_history), and
/// `settings` must come from its [`settings`](ImportedHistory::settings).
#[must_use]
pub fn check_imported(
    imported: &ImportedHistory,
    history: &CompactHistory,
    settings: &CheckSettings,
) -> CheckReport {
    let mut report = run::run(history, settings, Some(&CallsByKey::new(imported)));
    // The writes of initial values are not in the file.
    report.operations -= imported.initial_writes;
    report.writes -= imported.initial_writes;
    report.sessions -= u64::from(imported.initial_writes > 0);
    if let keys @ 1.. = imported.interpretation.excluded_keys {
        report.undecided.push(UndecidedReason::ExcludedKeys(keys));
        report.verdict = CheckVerdict::new(!report.anomalies.is_empty(), true);
    }
    report.interpretation = Some(imported.interpretation.clone());
    report
}

/// The imported calls that did not fail, grouped by key.
#[derive(Debug)]
pub(crate) struct CallsByKey<'a> {
    keys: BTreeMap<&'a str, Vec<&'a ImportedCall>>,
    pub(crate) history: &'a ImportedHistory,
}

impl<'a> CallsByKey<'a> {
    fn new(imported: &'a ImportedHistory) -> Self {
        let mut keys: BTreeMap<&str, Vec<&ImportedCall>> = BTreeMap::new();
        for call in imported.calls.iter().filter(|call| call.outcome != CallOutcome::Failed) {
            keys.entry(&call.key).or_default().push(call);
        }
        Self { keys, history: imported }
    }

    /// Returns true if the file marks the read with this id as final.
    pub(crate) fn is_final(&self, id: u64) -> bool {
        self.history.final_reads.contains(&id)
    }

    /// Checks read-your-writes and monotonic reads on one key, using only the order within each session.
    pub(crate) fn session_regressions(&self, key: &str) -> Vec<Anomaly> {
        match self.keys.get(key).map_or(&[][..], Vec::as_slice) {
            [ImportedCall { action: CallAction::Write(initial), .. }, calls @ ..]
                if self.history.initial_writes > 0 =>
            {
                find_regressions(calls, initial)
            }
            calls => find_regressions(calls, &None),
        }
    }

    /// Returns true if any response reveals the store's state: that of a read or of a compare-and-set.
    pub(crate) fn has_observations(&self) -> bool {
        let reveals_state = |call: &&ImportedCall| {
            call.outcome == CallOutcome::Answered
                && matches!(
                    call.action,
                    CallAction::Read(_) | CallAction::ReadAll(_) | CallAction::CompareAndSet(..)
                )
        };
        self.keys.values().flatten().any(reveals_state)
    }

    /// Returns one key's operations as register calls, and the table of their value ids.
    pub(crate) fn calls(&self, key: &str) -> (Vec<RegisterCall>, ValueTable) {
        let mut values = ValueTable::default();
        let calls = self.keys.get(key).into_iter().flatten().filter_map(|call| values.call(call)).collect();
        (calls, values)
    }
}

/// The memory limit per key, in bytes, for strings that the search creates by concatenation.
const CONCATENATED_BYTES_MAX: usize = 64 << 20;

/// The overhead of one string in bytes: its handles in the vector and the map, and the allocator's
/// bookkeeping.
const STRING_OVERHEAD_BYTES: usize = 96;

/// Maps the values of one key to numeric ids and back.
#[derive(Debug, Default)]
pub(crate) struct ValueTable {
    ids: BTreeMap<Rc<str>, ValueId>,
    texts: Vec<Rc<str>>,
    /// The memory used by strings created by concatenation, in bytes.
    concatenated_bytes: usize,
}

impl ValueTable {
    fn intern(&mut self, text: &str) -> ValueId {
        if let Some(&known) = self.ids.get(text) {
            return known;
        }
        let text: Rc<str> = text.into();
        self.texts.push(Rc::clone(&text));
        let number = ValueId::try_from(self.texts.len()).expect("a key has fewer than 2^32 values");
        self.ids.insert(text, number);
        number
    }

    fn text(&self, value: ValueId) -> &str {
        if value == ABSENT { "" } else { &self.texts[value as usize - 1] }
    }

    /// Converts an imported call. Returns `None` for an unanswered read, and for operations on sets and
    /// lists.
    fn call(&mut self, call: &ImportedCall) -> Option<RegisterCall> {
        let mut value_id = |text: &Option<String>| text.as_ref().map_or(ABSENT, |text| self.intern(text));
        let action = match &call.action {
            CallAction::Read(_) | CallAction::ReadAll(_) if call.outcome != CallOutcome::Answered => {
                return None;
            }
            CallAction::Read(value) => RegisterAction::Read(value_id(value)),
            CallAction::CompareAndSet(old, new) => {
                RegisterAction::CompareAndSet(value_id(old), value_id(new))
            }
            CallAction::Write(value) => RegisterAction::Write(value_id(value)),
            CallAction::Append(text) => RegisterAction::Append(self.intern(text)),
            CallAction::Add(_) | CallAction::Remove(_) | CallAction::ReadAll(_) => return None,
        };
        let end = call
            .end
            .filter(|_| call.outcome == CallOutcome::Answered)
            .map_or(AFTER_ALL, super::register::call_time);
        Some(RegisterCall { id: call.id, start: super::register::call_time(call.start), end, action })
    }
}

impl Concatenate for ValueTable {
    fn concatenate(&mut self, first: ValueId, second: ValueId) -> ValueId {
        let text = if first == ABSENT {
            self.text(second).to_owned()
        } else {
            // Both strings are quoted, so drop the inner quotes.
            let first = self.text(first);
            let second = self.text(second);
            format!(
                "{}{}",
                first.strip_suffix('"').unwrap_or(first),
                second.strip_prefix('"').unwrap_or(second)
            )
        };
        let known = self.texts.len();
        let number = self.intern(&text);
        if self.texts.len() > known {
            self.concatenated_bytes += text.len() + STRING_OVERHEAD_BYTES;
        }
        number
    }

    fn is_over_memory_limit(&self) -> bool {
        self.concatenated_bytes > CONCATENATED_BYTES_MAX
    }
}
