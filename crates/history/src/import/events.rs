//! Pairs Jepsen invocation events with their completions. Events are ordered by their position in the file;
//! timestamps are used only for measurements.

use std::collections::BTreeMap;

use super::edn::Edn;
use super::{CallOutcome, ImportError};
use crate::text::counted;

/// The largest accepted time since the first event, in nanoseconds (about 36 years).
pub(super) const TIME_MAX_NS: u64 = 1 << 60;

/// Fields that identify a summary, the results of a sweep, and the report of a check.
const CHINWAG_RESULT_FIELDS: [&str; 3] = ["schema_version", "stale_rate", "verdict"];

const NO_INVOCATION: &str = "the response has no matching invocation by the same process";

/// One Jepsen event.
#[derive(Debug, Clone)]
pub(super) struct JepsenEvent {
    pub(super) line: usize,
    pub(super) process: Edn,
    /// Whether the event names its process.
    pub(super) has_process: bool,
    pub(super) kind: Edn,
    /// The operation's name. Elle's histories omit it.
    pub(super) f: Option<String>,
    pub(super) key: Option<Edn>,
    pub(super) value: Edn,
    /// The timestamp in nanoseconds.
    pub(super) time: Option<u64>,
    /// The event's `:index`, if present.
    pub(super) index: Option<u64>,
    /// Whether the event has `:final? true`.
    pub(super) is_final: bool,
}

/// An invocation and its completion.
#[derive(Debug)]
pub(super) struct EventPair {
    pub(super) line: usize,
    /// The line of the invocation, or the event's index if events share lines.
    pub(super) id: u64,
    pub(super) process: u32,
    pub(super) f: Option<String>,
    pub(super) key: Option<Edn>,
    /// The invocation's value.
    pub(super) input: Edn,
    /// The completion's value.
    pub(super) output: Edn,
    pub(super) start: u64,
    pub(super) end: Option<u64>,
    /// The line of the completion event, of any type.
    pub(super) completion_line: Option<usize>,
    pub(super) outcome: CallOutcome,
    /// Whether either event has `:final? true`.
    pub(super) is_final: bool,
}

/// Pairs up the events of one file.
#[derive(Debug, Default)]
pub(super) struct EventPairer {
    pairs: Vec<EventPair>,
    /// The completions before the first invocation, each with its id and its outcome.
    leading_completions: Vec<(JepsenEvent, u64, CallOutcome)>,
    /// For each process, the index of its pending invocation.
    pending: BTreeMap<Edn, usize>,
    processes: BTreeMap<Edn, u32>,
    /// The number of events, including those of the nemesis.
    event_count: u64,
    /// The number of events of each process that is not a client.
    other_processes: BTreeMap<Edn, u64>,
    /// The number of client events with a timestamp.
    timed_events: u64,
    client_events: u64,
    /// The first timestamp. Timestamps may have any origin, such as the Unix epoch.
    origin_ns: Option<u64>,
    /// The earliest time that the next event can be assigned.
    next_ns: u64,
    line: usize,
    shares_lines: bool,
}

/// The paired events of a file.
#[derive(Debug)]
pub(super) struct PairedEvents {
    pub(super) pairs: Vec<EventPair>,
    pub(super) event_count: u64,
    pub(super) is_timed: bool,
    /// False if the file has only completions. The times of the pairs are then positions in the file.
    pub(super) has_invocations: bool,
    other_processes: BTreeMap<Edn, u64>,
}

impl PairedEvents {
    /// Describes the parts of the history that cannot be checked.
    pub(super) fn describe_unchecked(&self) -> Vec<String> {
        let mut notes = Vec::from_iter(self.describe_other_processes());
        if !self.has_invocations {
            notes
                .push("the real-time order of operations, because the history has no invocations".to_owned());
        }
        let failed = self.pairs.iter().filter(|pair| pair.is_final && pair.outcome != CallOutcome::Answered);
        if let reads @ 1.. = failed.count() {
            notes.push(format!("{} without a result", counted(reads, "final read")));
        }
        notes
    }

    /// Describes the events that were skipped because their process is not a number. Returns `None` if there
    /// are none.
    fn describe_other_processes(&self) -> Option<String> {
        const NAMED_MAX: usize = 3;
        let events: u64 = self.other_processes.values().sum();
        let mut names: Vec<_> = self.other_processes.keys().take(NAMED_MAX).map(Edn::to_string).collect();
        names.extend((self.other_processes.len() > NAMED_MAX).then(|| "and others".to_owned()));
        (events > 0)
            .then(|| format!("{} of non-client processes: {}", counted(events, "event"), names.join(", ")))
    }
}

impl JepsenEvent {
    /// Parses the map that Jepsen, Knossos and Elle write for an event.
    pub(super) fn from_edn(line: usize, form: &Edn) -> Result<Self, ImportError> {
        let field = |key: &str| form.get(key).filter(|value| **value != Edn::Nil).cloned();
        let missing = |what: &str| match form.get("valid?").or_else(|| form.get("workload")) {
            Some(_) => ImportError::new(line, "the file contains Jepsen's results, not a history")
                .with_hint("check history.edn in the same directory"),
            None if CHINWAG_RESULT_FIELDS.iter().any(|name| form.get(name).is_some()) => {
                ImportError::format("the file contains chinwag's results, not a history")
                    .with_hint("pass the directory of a run, or the history file in that directory")
            }
            None => ImportError::new(
                line,
                format!("{what}: expected a map such as {{:process 0, :type :invoke, :f :read}}"),
            ),
        };
        if !matches!(form, Edn::Map(_)) {
            return Err(missing("invalid event"));
        }
        let time = match field("time") {
            None => None,
            Some(Edn::Number(text)) => Some(nanoseconds(&text)),
            Some(other) => {
                return Err(ImportError::new(
                    line,
                    format!("invalid :time `{other}`: expected a number of nanoseconds"),
                ));
            }
        };
        Ok(Self {
            line,
            kind: field("type").ok_or_else(|| missing("the event has no :type"))?,
            // Elle assigns events without a process to a single process.
            process: field("process").unwrap_or_else(|| Edn::Number("0".to_owned())),
            has_process: field("process").is_some(),
            f: field("f").map(|f| f.keyword().map_or_else(|| f.to_string(), str::to_owned)),
            key: field("key"),
            value: field("value").unwrap_or(Edn::Nil),
            time,
            index: field("index").and_then(|index| index.to_string().parse().ok()),
            is_final: field("final?").is_some_and(|flag| flag.to_string() == "true"),
        })
    }

    /// Returns true for a client's event. Clients are numbered; named processes, such as the nemesis, are not
    /// clients.
    fn is_from_client(&self) -> bool {
        matches!(self.process, Edn::Number(_))
    }
}

/// Parses a timestamp. Negative times become 0.
fn nanoseconds(text: &str) -> u64 {
    match text.parse() {
        Ok(time) => time,
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "`as` ends at both ends of the range"
        )]
        Err(_no_integer) => text.parse::<f64>().map_or(0, |time| time as u64),
    }
}

impl EventPairer {
    pub(super) fn push(&mut self, event: JepsenEvent) -> Result<(), ImportError> {
        let malformed = |what: String| ImportError::new(event.line, what);
        self.event_count += 1;
        self.shares_lines |= event.line == std::mem::replace(&mut self.line, event.line);
        if !event.is_from_client() {
            *self.other_processes.entry(event.process).or_default() += 1;
            return Ok(());
        }
        let id = event.index.unwrap_or(self.event_count);
        let time = self.assign_time(event.time).ok_or_else(|| {
            malformed(
                ":time is more than 36 years after the first event; its unit must be nanoseconds".to_owned(),
            )
        })?;
        let outcome = match event.kind.keyword() {
            Some("invoke") => return self.invoke(event, id, time),
            Some("ok") => CallOutcome::Answered,
            Some("fail") => CallOutcome::Failed,
            Some("info") => CallOutcome::Unknown,
            _ => {
                let what = format!("invalid :type `{}`: expected :invoke, :ok, :fail or :info", event.kind);
                return Err(malformed(what));
            }
        };
        if self.pairs.is_empty() {
            self.leading_completions.push((event, id, outcome));
            return Ok(());
        }
        let Some(pair_index) = self.pending.remove(&event.process) else {
            // A client may log an `:info` event that belongs to no operation.
            return match outcome {
                CallOutcome::Unknown => Ok(()),
                _ => Err(malformed(NO_INVOCATION.to_owned())),
            };
        };
        let pair = &mut self.pairs[pair_index];
        if event.f.is_some() && event.f != pair.f {
            return Err(malformed("the response has a different :f than its invocation".to_owned()));
        }
        pair.outcome = outcome;
        pair.is_final |= event.is_final;
        pair.completion_line = Some(event.line);
        if outcome != CallOutcome::Unknown {
            pair.end = Some(time);
            pair.output = event.value;
        }
        Ok(())
    }

    /// Assigns an event its time since the first event. Times increase strictly, even if the timestamps do
    /// not. Returns `None` if the timestamp is out of range.
    fn assign_time(&mut self, time: Option<u64>) -> Option<u64> {
        self.client_events += 1;
        self.timed_events += u64::from(time.is_some());
        let since = time.map_or(0, |time| time.saturating_sub(*self.origin_ns.get_or_insert(time)));
        if since > TIME_MAX_NS {
            return None;
        }
        let assigned_ns = since.max(self.next_ns);
        self.next_ns = assigned_ns + 1;
        Some(assigned_ns)
    }

    fn invoke(&mut self, event: JepsenEvent, id: u64, start: u64) -> Result<(), ImportError> {
        let unmatched =
            self.leading_completions.drain(..).find(|(.., outcome)| *outcome != CallOutcome::Unknown);
        if let Some((completion, ..)) = unmatched {
            return Err(ImportError::new(completion.line, NO_INVOCATION));
        }
        let process = self.process_number(event.process.clone());
        if let Some(&pending) = self.pending.get(&event.process) {
            let what = format!(
                "the process invokes an operation while its operation on line {} is still pending",
                self.pairs[pending].line
            );
            return Err(ImportError::new(event.line, what));
        }
        self.pending.insert(event.process, self.pairs.len());
        self.pairs.push(EventPair {
            line: event.line,
            id,
            process,
            f: event.f,
            key: event.key,
            input: event.value,
            output: Edn::Nil,
            start,
            end: None,
            completion_line: None,
            outcome: CallOutcome::Unknown,
            is_final: event.is_final,
        });
        Ok(())
    }

    fn process_number(&mut self, process: Edn) -> u32 {
        let next = u32::try_from(self.processes.len()).expect("there are fewer processes than lines");
        *self.processes.entry(process).or_insert(next)
    }

    /// Adds the operation of a completion in a history without invocations.
    fn add_completion(&mut self, event: JepsenEvent, id: u64, outcome: CallOutcome) {
        let start = 2 * self.pairs.len() as u64;
        let is_known = outcome != CallOutcome::Unknown;
        // An operation without a process or without a known outcome precedes no other operation.
        let process =
            if event.has_process && is_known { event.process } else { Edn::Symbol(start.to_string()) };
        let process = self.process_number(process);
        self.pairs.push(EventPair {
            line: event.line,
            id,
            process,
            f: event.f,
            key: event.key,
            output: if is_known { event.value.clone() } else { Edn::Nil },
            input: event.value,
            start,
            end: is_known.then_some(start + 1),
            completion_line: Some(event.line),
            outcome,
            is_final: event.is_final,
        });
    }

    pub(super) fn finish(mut self) -> PairedEvents {
        let has_invocations = self.leading_completions.is_empty();
        for (event, id, outcome) in std::mem::take(&mut self.leading_completions) {
            self.add_completion(event, id, outcome);
        }
        if !self.shares_lines {
            for pair in &mut self.pairs {
                pair.id = pair.line as u64;
            }
        }
        let is_timed = has_invocations && self.timed_events > 0 && self.timed_events == self.client_events;
        PairedEvents {
            pairs: self.pairs,
            event_count: self.event_count,
            is_timed,
            has_invocations,
            other_processes: self.other_processes,
        }
    }
}
