//! Scripts as tests: checks a script's expectations and recorded output, and reports in JUnit XML.

use std::fmt;
use std::time::Duration;

use crate::challenge::Challenge;
use crate::script::{Script, ScriptError, ScriptLine};
use crate::session::CommandOutput;
use crate::text::{escape_xml, join, or_else};

/// The result of running a script as a test.
#[derive(Debug, Clone)]
pub struct ScriptCheck {
    /// The reasons why the test failed, in the order of their lines. Empty if the test passed.
    pub problems: Vec<ScriptProblem>,
    /// The script with the actual output recorded below each command. `None` if the script could not run.
    pub updated_source: Option<String>,
}

/// A reason why a script fails as a test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScriptProblem {
    /// The script could not be read, for this reason.
    Unreadable(String),
    /// The script has an invalid line.
    Invalid(ScriptError),
    /// The condition of this `expect` does not hold. The text describes what was found.
    UnmetExpectation(ScriptLine, String),
    /// This command printed the given text, which differs from its recorded output.
    OutputDiffers(ScriptLine, String),
    /// The script has neither an `expect` nor recorded output, so it could never fail.
    NothingChecked,
    /// The script does not solve its challenge. The text has the verdict on each goal.
    NotSolved(String),
}

impl ScriptCheck {
    /// Runs the script `source`. If the script has any recorded output, the output of every command is
    /// compared.
    pub fn run(source: &str) -> Self {
        Self::try_run(source).unwrap_or_else(Self::invalid)
    }

    /// Runs the script `source` as a solution of `challenge`. Only the challenge's goals are checked, and
    /// `updated_source` is `source` itself.
    pub fn grade(challenge: &Challenge, source: &str) -> Self {
        let last_output = challenge
            .solution(source)
            .and_then(|script| script.run().try_fold(CommandOutput::default(), |_, result| Ok(result?.1)));
        last_output.map_or_else(Self::invalid, |CommandOutput { is_solved, text, .. }| Self {
            problems: if is_solved { Vec::new() } else { vec![ScriptProblem::NotSolved(text)] },
            updated_source: Some(source.to_owned()),
        })
    }

    fn invalid(error: ScriptError) -> Self {
        Self { problems: vec![ScriptProblem::Invalid(error)], updated_source: None }
    }

    fn try_run(source: &str) -> Result<Self, ScriptError> {
        let script = Script::parse(source)?;
        let has_recorded_output = script.lines().iter().any(|line| !line.recorded_output.is_empty());
        let mut problems = Vec::new();
        let mut updated = String::new();
        for result in script.run() {
            let (line, output) = result?;
            updated += &format!("{}\n{}", line.text, textwrap::indent(&output.text, "> "));
            problems.extend(
                output.unmet_expectation.map(|found| ScriptProblem::UnmetExpectation(line.clone(), found)),
            );
            if has_recorded_output && output.text != line.recorded_output {
                problems.push(ScriptProblem::OutputDiffers(line.clone(), output.text));
            }
        }
        if !has_recorded_output && script.expectations == 0 {
            problems.push(ScriptProblem::NothingChecked);
        }
        Ok(Self { problems, updated_source: Some(updated) })
    }

    /// Returns true if the script ran to its end, whether or not it passed.
    pub const fn has_run(&self) -> bool {
        self.updated_source.is_some()
    }
}

impl fmt::Display for ScriptProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let block = |text: &str| or_else(join(text.lines(), "\n            "), "(no output)");
        match self {
            Self::Unreadable(reason) => f.write_str(reason),
            Self::Invalid(invalid) => {
                write!(f, "{invalid}\n  {}", invalid.line.text.trim())?;
                invalid.error.hint.iter().try_for_each(|hint| write!(f, "\nhint: {hint}"))
            }
            Self::UnmetExpectation(line, found) => {
                write!(
                    f,
                    "line {}: expectation failed\n  command:  {}\n  found:    {}",
                    line.number,
                    line.text.trim(),
                    block(found)
                )
            }
            Self::OutputDiffers(line, found) => write!(
                f,
                "line {}: the output differs\n  command:  {}\n  expected: {}\n  found:    {}",
                line.number,
                line.text.trim(),
                block(&line.recorded_output),
                block(found)
            ),
            Self::NotSolved(verdicts) => f.write_str(verdicts.trim_end()),
            Self::NothingChecked => f.write_str(
                "the script checks nothing\nhint: add an `expect`, or record the output with --update",
            ),
        }
    }
}

/// Returns a JUnit XML report. Each case has a script's name, its result, and the real time that it took.
pub fn junit_report(cases: &[(String, ScriptCheck, Duration)]) -> String {
    let errors = cases.iter().filter(|(_, check, _)| !check.has_run()).count();
    let failures = cases.iter().filter(|(_, check, _)| check.has_run() && !check.problems.is_empty()).count();
    let mut lines = vec![
        r#"<?xml version="1.0" encoding="UTF-8"?>"#.to_owned(),
        "<testsuites>".to_owned(),
        format!(
            r#"  <testsuite name="chinwag lab" tests="{}" failures="{failures}" errors="{errors}">"#,
            cases.len()
        ),
    ];
    for (name, check, time) in cases {
        lines.push(format!(
            r#"    <testcase classname="lab" name="{}" time="{:.3}">"#,
            escape_xml(name),
            time.as_secs_f64()
        ));
        let details = escape_xml(&join(&check.problems, "\n"));
        if let Some(message) = details.lines().next() {
            let tag = if check.has_run() { "failure" } else { "error" };
            lines.push(format!(r#"      <{tag} message="{message}">{details}</{tag}>"#));
        }
        lines.push("    </testcase>".to_owned());
    }
    lines.join("\n") + "\n  </testsuite>\n</testsuites>\n"
}
