//! `chinwag lab --check`: runs scripts as tests.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Instant;

use chinwag_lab::{Challenge, ScriptCheck, ScriptProblem, junit_report};

use super::{LabError, STDIN, read_script, source_name, write_file};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;

/// Checks the scripts at `paths`, or grades them as solutions of `challenge`. Prints a line for each and a summary.
pub(super) fn run(
    paths: &[PathBuf],
    challenge: Option<&Challenge>,
    update: bool,
    junit: Option<&Path>,
) -> Result<Exit, CliError> {
    let mut cases = Vec::new();
    let mut worst = Exit::Success;
    for path in find_scripts(paths)? {
        let started = Instant::now();
        let (check, is_updated) = check_script(&path, challenge, update)?;
        let (verdict, exit) = match check.problems[..] {
            [] => ("ok", Exit::Success),
            _ if check.has_run() => ("FAILED", Exit::ExpectationFailed),
            _ => ("ERROR", Exit::Failed),
        };
        let name = source_name(&path);
        let mut text = format!("{verdict:<8}{name}{}\n", if is_updated { " (updated)" } else { "" });
        for problem in &check.problems {
            text.extend(problem.to_string().lines().map(|line| format!("  {line}\n")));
        }
        output::print(&text)?;
        worst = worst.max(exit);
        cases.push((name, check, started.elapsed()));
    }
    let passed = cases.iter().filter(|(_, check, _)| check.problems.is_empty()).count();
    output::print(&format!("\n{passed} passed, {} failed\n", cases.len() - passed))?;
    if let Some(path) = junit {
        write_file(path, &junit_report(&cases))?;
    }
    Ok(worst)
}

/// Returns the result of one script, and whether its file was rewritten.
fn check_script(
    path: &Path,
    challenge: Option<&Challenge>,
    update: bool,
) -> Result<(ScriptCheck, bool), LabError> {
    let source = match read_script(path) {
        Ok(source) => source,
        Err(error) => {
            let problems = vec![ScriptProblem::Unreadable(error.to_string())];
            return Ok((ScriptCheck { problems, updated_source: None }, false));
        }
    };
    let check = challenge
        .map_or_else(|| ScriptCheck::run(&source), |challenge| ScriptCheck::grade(challenge, &source));
    match &check.updated_source {
        Some(updated) if update && path != STDIN && *updated != source => {
            write_file(path, updated)?;
            // Expectations may still fail, and their line numbers have changed.
            Ok((ScriptCheck::run(updated), true))
        }
        _ => Ok((check, false)),
    }
}

/// Replaces each directory in `paths` with the scripts below it.
fn find_scripts(paths: &[PathBuf]) -> Result<Vec<PathBuf>, LabError> {
    let mut scripts = Vec::new();
    for path in paths {
        let found = if path.is_dir() { scripts_below(path) } else { Ok(vec![path.clone()]) };
        let found = found.map_err(|error| LabError::Read(path.clone(), error))?;
        if found.is_empty() {
            return Err(LabError::NoScripts(path.clone()));
        }
        scripts.extend(found);
    }
    Ok(scripts)
}

fn scripts_below(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut scripts = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            scripts.extend(scripts_below(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "lab") {
            scripts.push(path);
        }
    }
    scripts.sort();
    Ok(scripts)
}
