//! Evaluates the conditions of `expect`, and the goals of a challenge.

use std::collections::BTreeSet;

use super::settle::member;
use super::stores::KeySnapshot;
use super::{Reply, Simulation};
use crate::failure::{Failure, FailureCode};
use crate::language::command::Assertion;
use crate::text::{counted, key_values, or_else};

/// Whether a condition holds, and the description of what was found.
type Finding = (bool, String);

impl Simulation {
    /// Describes what was found if `assertion` does not hold, or if it cannot be evaluated.
    pub(crate) fn counterexample(&self, assertion: &Assertion) -> Option<String> {
        let (holds, found) = self
            .evaluate(assertion)
            .unwrap_or_else(|failure| (false, format!("{}{}", failure.message, failure.hint_line())));
        (!holds).then_some(found)
    }

    pub(super) fn judge(&mut self) {
        let findings = Vec::from_iter(self.goals.iter().map(|&goal| (goal, self.history.evaluate(goal))));
        self.output.is_solved = findings.iter().all(|(_, (holds, _))| *holds);
        self.output.print(if self.output.is_solved { "solved" } else { "not solved" });
        for (goal, (holds, found)) in findings {
            let verdict = if holds { "met" } else { "not met" };
            self.output.print(&format!("goal `{goal}` is {verdict}\n{}", textwrap::indent(&found, "  ")));
        }
    }

    fn evaluate(&self, assertion: &Assertion) -> Result<Finding, Failure> {
        Ok(match assertion {
            Assertion::Values(expected) => self.test_values(|values| values == expected),
            Assertion::OneOf(allowed) => {
                self.test_values(|values| matches!(values, [value] if allowed.contains(value)))
            }
            Assertion::Ok => self.test_result(Result::is_ok),
            Assertion::Error(code) => self.test_result(|result| {
                result.as_ref().is_err_and(|failure| code.is_none_or(|code| code == failure.code))
            }),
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
            Assertion::History(condition) => self.history.evaluate(*condition),
            Assertion::Output(text) => {
                (self.last_text.contains(text), or_else(self.last_text.trim_end().to_owned(), "no output"))
            }
        })
    }

    fn test_result(&self, holds: impl Fn(&Result<Reply, Failure>) -> bool) -> Finding {
        match &self.last_result {
            Some(result) => (holds(result), self.describe(result)),
            None => (false, "no result yet".to_owned()),
        }
    }

    fn test_values(&self, holds: impl Fn(&[String]) -> bool) -> Finding {
        self.test_result(|result| matches!(result, Ok(Reply::Values { values, .. }) if holds(values)))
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
