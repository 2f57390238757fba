//! Conditions on the numbers in a run's summary. Conditions address the summary as generic JSON, so this
//! module names only the field that holds the results of all seeds.

use std::fmt;
use std::str::FromStr;

use serde_json::Value;

use crate::experiment::ExperimentResults;
use crate::measures::{Figure, Measure};
use crate::summary::RunSummary;

/// The JSON pointer to the figures of all seeds, which take precedence over the details of the first seed.
const ALL_SEEDS: &str = "/results/all_seeds/whole_run";
/// The fields of a summary that cover all seeds.
const POOLED_FIELDS: [&str; 2] = ["results", "stale"];

fn to_json(summary: &RunSummary) -> Value {
    serde_json::to_value(summary).expect("every map of a summary has string keys")
}

/// A condition of the form `PATH OP NUMBER`, such as `stale.rate > 0.1%`.
#[derive(Debug, Clone, PartialEq)]
pub struct Threshold {
    /// The only treatment to which the condition applies, if the path began with `treatments.NAME`.
    treatment: Option<String>,
    path: String,
    comparison: Comparison,
    bound: f64,
    /// The number as the user wrote it.
    text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Above,
    AtLeast,
    Below,
    AtMost,
}

/// The two-character operators come first, so that `>=` is not parsed as `>`.
const COMPARISONS: [(&str, Comparison); 4] = [
    (">=", Comparison::AtLeast),
    ("<=", Comparison::AtMost),
    (">", Comparison::Above),
    ("<", Comparison::Below),
];

/// The unit suffixes of a number, with their multipliers. A summary holds times in milliseconds.
const UNITS: [(&str, f64); 4] = [("%", 0.01), ("ms", 1.0), ("us", 0.001), ("s", 1000.0)];

/// A condition cannot be parsed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ThresholdError {
    /// The condition has no comparison operator or no path.
    #[error(
        "invalid condition `{0}`: expected a field path, an operator (>, >=, < or <=) and a number, such as \
         `stale.rate > 0.1%`"
    )]
    Comparison(String),
    /// The right-hand side is not a finite number.
    #[error("invalid number `{0}`: expected a value such as 0.001, 0.1% or 10ms")]
    Number(String),
}

/// A condition cannot be evaluated, because its path does not lead to a number in the summary.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ThresholdPathError {
    /// The summary has no such field.
    #[error("the summary has no field `{path}`")]
    Field {
        /// The dotted path.
        path: String,
        /// The names that exist in place of the missing one, separated by commas.
        known: Option<String>,
    },
    /// The field is not a number.
    #[error("the summary's field `{0}` is not a number")]
    Number(String),
}

/// A condition that holds.
#[derive(Debug, Clone, PartialEq)]
pub struct MetThreshold<'a> {
    threshold: &'a Threshold,
    /// The value in the summary, or `None` if it was not measured.
    value: Option<f64>,
}

impl FromStr for Threshold {
    type Err = ThresholdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = COMPARISONS.iter().find_map(|(sign, comparison)| {
            let (path, number) = text.split_once(sign)?;
            Some((path.trim(), *comparison, number.trim()))
        });
        let (path, comparison, number) = found.ok_or_else(|| ThresholdError::Comparison(text.to_owned()))?;
        if path.is_empty() {
            return Err(ThresholdError::Comparison(text.to_owned()));
        }
        let (digits, factor) = UNITS
            .iter()
            .find_map(|(unit, factor)| Some((number.strip_suffix(unit)?.trim(), *factor)))
            .unwrap_or((number, 1.0));
        let bound = digits.parse::<f64>().ok().filter(|bound| bound.is_finite());
        let bound = bound.ok_or_else(|| ThresholdError::Number(number.to_owned()))?;
        let (treatment, path) = match path.strip_prefix("treatments.").and_then(|rest| rest.split_once('.')) {
            Some((treatment, path)) => (Some(treatment.to_owned()), path),
            None => (None, path),
        };
        Ok(Self {
            treatment,
            path: path.to_owned(),
            comparison,
            bound: bound * factor,
            text: number.to_owned(),
        })
    }
}

impl Threshold {
    /// Checks the path before an experiment runs. A path into a consistency level is not checked, because the
    /// levels are known only after the run.
    ///
    /// # Errors
    /// [`ThresholdPathError::Field`] if no summary can have the field.
    pub fn validate(&self) -> Result<(), ThresholdPathError> {
        let mut empty = ExperimentResults::default().summarize(String::new(), String::new());
        let figure = Figure { count: Some(0), ..Figure::default() };
        empty.results.all_seeds.whole_run = Measure::ALL.iter().map(|&measure| (measure, figure)).collect();
        match self.evaluate(&to_json(&empty)) {
            Err(missing @ ThresholdPathError::Field { known: Some(_), .. }) => Err(missing),
            _ => Ok(()),
        }
    }

    /// Returns the name and the value of each treatment for which the condition holds. The condition also
    /// holds if the value was not measured.
    ///
    /// # Errors
    /// [`ThresholdPathError`] if the path leads to a number in none of the summaries.
    pub fn check<'a>(
        &self,
        summaries: &'a [RunSummary],
    ) -> Result<Vec<(&'a str, MetThreshold<'_>)>, ThresholdPathError> {
        let treatments = summaries.iter().map(|summary| (summary.treatment.as_str(), to_json(summary)));
        self.evaluate_each(&Vec::from_iter(treatments))
    }

    /// Returns true if `summary` is that of several seeds, but has the condition's number only for the first.
    #[must_use]
    pub fn covers_only_first_seed(&self, summary: &RunSummary) -> bool {
        let field = self.field();
        summary.is_repeated() && !POOLED_FIELDS.contains(&field) && field.parse::<Measure>().is_err()
    }

    /// Returns the first segment of the path.
    fn field(&self) -> &str {
        self.path.split('.').next().unwrap_or_default()
    }

    /// Evaluates the condition against the named summaries, and returns the treatments for which it holds.
    /// The path must exist in at least one summary; a path into a level exists only where that level was
    /// used.
    fn evaluate_each<'a>(
        &self,
        treatments: &[(&'a str, Value)],
    ) -> Result<Vec<(&'a str, MetThreshold<'_>)>, ThresholdPathError> {
        let selected =
            treatments.iter().filter(|(name, _)| self.treatment.as_deref().is_none_or(|only| only == *name));
        let mut outcomes: Vec<_> = selected.map(|(name, summary)| (*name, self.evaluate(summary))).collect();
        if outcomes.iter().any(|(_, outcome)| outcome.is_ok()) {
            return Ok(outcomes
                .into_iter()
                .filter_map(|(name, outcome)| Some((name, outcome.ok()??)))
                .collect());
        }
        Err(outcomes.pop().and_then(|(_, outcome)| outcome.err()).unwrap_or_else(|| {
            ThresholdPathError::Field {
                path: format!("treatments.{}", self.treatment.as_deref().unwrap_or_default()),
                known: Some(treatments.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ")),
            }
        }))
    }

    /// Evaluates the condition against a summary, and returns `Some` if it holds. A number that was not
    /// measured (`null`) could be anything, so the condition then holds.
    fn evaluate(&self, summary: &Value) -> Result<Option<MetThreshold<'_>>, ThresholdPathError> {
        let figures = summary.pointer(ALL_SEEDS).unwrap_or(&Value::Null);
        let found = match self.find(figures) {
            Err(_) if summary.get(self.field()).is_some() || self.field().parse::<Measure>().is_err() => {
                self.find(summary)
            }
            found => found,
        };
        let value = match found? {
            Value::Null => None,
            Value::Number(number) => number.as_f64(),
            _ => return Err(ThresholdPathError::Number(self.path.clone())),
        };
        let holds = value.is_none_or(|value| match self.comparison {
            Comparison::Above => value > self.bound,
            Comparison::AtLeast => value >= self.bound,
            Comparison::Below => value < self.bound,
            Comparison::AtMost => value <= self.bound,
        });
        Ok(holds.then_some(MetThreshold { threshold: self, value }))
    }

    /// Follows the path: into objects by field name, and into arrays by index or by an element's `level`
    /// field.
    fn find<'a>(&self, summary: &'a Value) -> Result<&'a Value, ThresholdPathError> {
        let mut current = summary;
        for segment in self.path.split('.') {
            let next = match current {
                Value::Object(fields) => fields.get(segment),
                Value::Array(items) => {
                    segment.parse::<usize>().ok().and_then(|index| items.get(index)).or_else(|| {
                        items.iter().find(|item| item.get("level").and_then(Value::as_str) == Some(segment))
                    })
                }
                _ => None,
            };
            current = next.ok_or_else(|| ThresholdPathError::Field {
                path: self.path.clone(),
                known: child_names(current),
            })?;
        }
        Ok(current)
    }
}

/// Lists the path segments that are valid below `value`, for error messages.
fn child_names(value: &Value) -> Option<String> {
    let names: Vec<&str> = match value {
        Value::Object(fields) => fields.keys().map(String::as_str).collect(),
        Value::Array(items) => items.iter().filter_map(|item| item.get("level")?.as_str()).collect(),
        _ => Vec::new(),
    };
    (!names.is_empty()).then(|| names.join(", "))
}

impl fmt::Display for MetThreshold<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Threshold { path, comparison, text, .. } = self.threshold;
        let sign = COMPARISONS.iter().find(|(_, it)| it == comparison).map_or("", |(sign, _)| sign);
        match self.value {
            Some(value) => write!(f, "{path} is {value}, which is {sign} {text}"),
            None => write!(f, "{path} was not measured, and could be {sign} {text}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde_json::json;

    use super::{Threshold, ThresholdError, ThresholdPathError};
    use crate::summary::RepeatedRun;
    use crate::summary::tests::small_results;

    fn evaluate(text: &str) -> Result<Option<String>, ThresholdPathError> {
        let summary = json!({
            "stale": { "rate": 0.12, "n": 300 },
            "converged_after_ms": null,
            "levels": [
                { "level": "one", "latency": { "p99_ms": 12.5 } },
                { "level": "quorum", "latency": { "p99_ms": 30 } },
            ],
            "program": "chinwag",
        });
        let threshold: Threshold = text.parse().unwrap();
        threshold.evaluate(&summary).map(|met| met.map(|met| met.to_string()))
    }

    #[test]
    fn conditions_are_evaluated_with_units() {
        assert_eq!(evaluate("stale.rate > 0.1%"), Ok(Some("stale.rate is 0.12, which is > 0.1%".to_owned())));
        assert_eq!(evaluate("stale.rate>12%"), Ok(None));
        assert!(evaluate("stale.rate >= 12%").unwrap().is_some());
        assert!(evaluate("stale.n < 1000").unwrap().is_some());
        assert!(evaluate("stale.n <= 299").unwrap().is_none());
        assert!(evaluate("levels.quorum.latency.p99_ms > 0.02s").unwrap().is_some());
        assert!(evaluate("levels.one.latency.p99_ms > 0.02 s").unwrap().is_none());
        assert!(evaluate("levels.1.latency.p99_ms > 29ms").unwrap().is_some());
    }

    #[test]
    fn condition_on_a_repeated_run_covers_all_seeds_or_says_that_it_does_not() {
        let mut repeated = RepeatedRun::default();
        [7, 8].into_iter().for_each(|seed| repeated.add(&small_results(seed)));
        let summaries = [repeated.finish().unwrap()];
        let conditions = ["stale.count > 1", "stale.rate > 0", "failed.count > 1", "unknown > 0"];
        for (index, text) in conditions.into_iter().enumerate() {
            let threshold: Threshold = text.parse().unwrap();
            assert_eq!(threshold.validate(), Ok(()));
            assert_eq!(threshold.covers_only_first_seed(&summaries[0]), index == 3, "{text}");
            assert_eq!(threshold.check(&summaries).unwrap().len(), 1, "{text}");
        }
        assert!("lost.rate > 0".parse::<Threshold>().unwrap().validate().is_err());
    }

    #[test]
    fn condition_holds_for_unmeasured_value() {
        let met = evaluate("converged_after_ms > 5s").unwrap().unwrap();
        assert_eq!(met, "converged_after_ms was not measured, and could be > 5s");
    }

    #[test]
    fn missing_field_error_lists_known_fields() {
        let known = Some("one, quorum".to_owned());
        assert_eq!(
            evaluate("levels.all.n > 1"),
            Err(ThresholdPathError::Field { path: "levels.all.n".to_owned(), known })
        );
        let Err(ThresholdPathError::Field { known, .. }) = evaluate("stales > 1") else {
            panic!("no such field")
        };
        assert!(known.unwrap().contains("converged_after_ms, levels"));
        assert_eq!(evaluate("program > 1"), Err(ThresholdPathError::Number("program".to_owned())));
        assert_matches!(evaluate("stale.rate.x > 1"), Err(ThresholdPathError::Field { known: None, .. }));
    }

    #[test]
    fn condition_applies_to_each_treatment_that_has_its_path() {
        let summary = |level| json!({ "rejected": 1, "levels": [{ "level": level, "rejected": 1 }] });
        let treatments = [("one", summary("one")), ("strict_all", summary("all"))];
        let failing = |text: &str| {
            let threshold: Threshold = text.parse().unwrap();
            threshold
                .evaluate_each(&treatments)
                .map(|met| met.iter().map(|(name, _)| *name).collect::<Vec<_>>())
        };
        assert_eq!(failing("rejected > 0").unwrap(), ["one", "strict_all"]);
        assert_eq!(failing("levels.one.rejected > 0").unwrap(), ["one"]);
        assert_eq!(failing("treatments.strict_all.rejected > 0").unwrap(), ["strict_all"]);
        assert!(
            failing("levels.quorum.rejected > 0").is_err() && failing("treatments.all.rejected > 0").is_err()
        );
    }

    #[test]
    fn malformed_conditions_are_rejected() {
        let parse = |text: &str| text.parse::<Threshold>().unwrap_err();
        assert_eq!(parse("stale.rate"), ThresholdError::Comparison("stale.rate".to_owned()));
        assert_eq!(parse("> 3"), ThresholdError::Comparison("> 3".to_owned()));
        assert_eq!(parse("stale.rate > often"), ThresholdError::Number("often".to_owned()));
        assert_eq!(parse("stale.rate > NaN"), ThresholdError::Number("NaN".to_owned()));
    }
}
