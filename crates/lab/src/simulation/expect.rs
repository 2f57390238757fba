//! Evaluates the conditions of `expect`, and the goals of a challenge.

use std::collections::BTreeSet;

use super::settle::member;
use super::stores::KeySnapshot;
use super::{Reply, Simulation};
use crate::failure::{Failure, FailureCode};
use crate::history::RequestFilter;
use crate::language::command::{Assertion, ExpectedResult};
use crate::text::{counted, key_values, or_else};

/// Whether a condition holds, and the description of what was found.
type Finding = (bool, String);

impl Simulation {
    /// Describes what was found if `assertion` does not hold, or if it cannot be evaluated.
    pub(crate) fn counterexample(&self, assertion: &Assertion) -> Option<String> {
        let (holds, found) = self.evaluate(assertion, &self.last_text);
        (!holds).then_some(found)
    }

    pub(super) fn judge(&mut self) {
        let findings = Vec::from_iter(
            self.goals.iter().map(|(text, goal)| (text, self.evaluate(goal, &self.judged_text))),
        );
        self.output.is_solved = findings.iter().all(|(_, (holds, _))| *holds);
        self.output.print(if self.output.is_solved { "solved" } else { "not solved" });
        for (goal, (holds, found)) in findings {
            let verdict = if holds { "met" } else { "not met" };
            self.output.print(&format!("goal `{goal}` is {verdict}\n{}", textwrap::indent(&found, "  ")));
        }
    }

    /// `output` is the text in which the condition `output` searches.
    fn evaluate(&self, assertion: &Assertion, output: &str) -> Finding {
        self.try_evaluate(assertion, output)
            .unwrap_or_else(|failure| (false, format!("{}{}", failure.message, failure.hint_line())))
    }

    fn try_evaluate(&self, assertion: &Assertion, output: &str) -> Result<Finding, Failure> {
        Ok(match assertion {
            Assertion::Result(filter, expected) => match self.last_result_of(filter) {
                Some(Ok(Reply::Done(text)))
                    if !filter.is_empty()
                        && matches!(expected, ExpectedResult::Values(_) | ExpectedResult::OneOf(_)) =>
                {
                    (false, format!("{text} (the last selected request is not a get)"))
                }
                Some(result) => (is_expected(result, expected), self.describe(result)),
                None => (false, "no result yet".to_owned()),
            },
            Assertion::Same(key) => self.compare_replicas(key.as_deref())?,
            Assertion::Different(key) => {
                self.compare_replicas(key.as_deref()).map(|(are_same, found)| (!are_same, found))?
            }
            Assertion::Stored { node, key, values } => {
                let stored = self.contents(node)?.keys.get(key).map(KeySnapshot::values).unwrap_or_default();
                (stored == *values, key_values(key, &stored))
            }
            Assertion::Hints { node, count } => {
                let hints = self.contents(node)?.hints.values().flatten().count();
                (hints == *count, counted(hints, "hint"))
            }
            Assertion::Tombstones { node, count } => {
                let tombstones =
                    self.contents(node)?.keys.values().filter(|key| key.values().is_empty()).count();
                (tombstones == *count, counted(tombstones, "tombstone"))
            }
            Assertion::Member { node, peer, state } => match member(self.running_node(node)?, peer) {
                Some(found) => (found.state == *state, format!("{node} considers {peer} {}", found.state)),
                None => (false, format!("{node} does not know {peer}")),
            },
            Assertion::History(condition) => self.history.evaluate(condition),
            Assertion::Output(text) => {
                (output.contains(text), or_else(output.trim_end().to_owned(), "no output"))
            }
        })
    }

    fn last_result_of(&self, filter: &RequestFilter) -> Option<&Result<Reply, Failure>> {
        if filter.is_empty() {
            return self.last_result.as_ref();
        }
        self.results.iter().rfind(|(client, key, _)| filter.selects(client, key)).map(|(.., result)| result)
    }

    /// Finds out whether the running replicas of `key`, or of every key, have the same values.
    fn compare_replicas(&self, key: Option<&str>) -> Result<Finding, Failure> {
        let running = BTreeSet::from_iter(self.cluster.running().map(|(name, _)| name));
        if running.is_empty() {
            return Err(FailureCode::Unavailable.because("no node is running"));
        }
        Ok(match self.difference(&running, |stored| key.is_none_or(|key| key == stored.key))? {
            Some(difference) => (false, difference),
            None => (true, "all running replicas have the same values".to_owned()),
        })
    }
}

fn is_expected(result: &Result<Reply, Failure>, expected: &ExpectedResult) -> bool {
    match (result, expected) {
        (Ok(Reply::Values { values, .. }), ExpectedResult::Values(expected)) => values == expected,
        (Ok(Reply::Values { values, .. }), ExpectedResult::OneOf(allowed)) => {
            matches!(&values[..], [value] if allowed.contains(value))
        }
        (Ok(_), ExpectedResult::Ok) => true,
        (Err(failure), ExpectedResult::Error(code)) => code.is_none_or(|code| code == failure.code),
        _ => false,
    }
}
