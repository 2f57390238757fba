//! `chinwag lab --check`: runs scripts as tests.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Instant;

use chinwag_lab::{Challenge, ScriptCheck, ScriptProblem, junit_report};
use chinwag_text::terminal;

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
    for path in find_scripts(paths, challenge.is_some())? {
        let started = Instant::now();
        let (check, is_updated) = check_script(&path, challenge, update)?;
        let (verdict, exit) = match check.problems[..] {
            [] => ("ok", Exit::Success),
            _ if check.has_run() => ("FAILED", Exit::ExpectationFailed),
            _ => ("ERROR", Exit::Failed),
        };
        let name = source_name(&path);
        let mut text = format!(
            "{verdict:<8}{}{}\n",
            terminal::inline(&name),
            if is_updated { " (updated)" } else { "" }
        );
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

/// Replaces each directory in `paths` with the scripts below it. If `is_grading`, names the other files, which may be
/// solutions with a wrong name.
fn find_scripts(paths: &[PathBuf], is_grading: bool) -> Result<Vec<PathBuf>, CliError> {
    let is_script =
        |path: &PathBuf| path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("lab"));
    let mut scripts = Vec::new();
    for path in paths {
        if !path.is_dir() {
            scripts.push(path.clone());
            continue;
        }
        let files = files_below(path).map_err(|error| LabError::Read(path.clone(), error))?;
        let (found, others): (Vec<_>, Vec<_>) = files.into_iter().partition(is_script);
        let is_hidden = |file: &Path| {
            file.iter().skip(path.iter().count()).any(|name| name.as_encoded_bytes().starts_with(b"."))
        };
        for other in others.iter().filter(|file| is_grading && !is_hidden(file)) {
            output::print(&format!(
                "skipped {} (the name does not end in .lab)\n",
                terminal::inline(&other.to_string_lossy())
            ))?;
        }
        if found.is_empty() {
            return Err(LabError::NoScripts(path.clone()).into());
        }
        scripts.extend(found);
    }
    Ok(scripts)
}

fn files_below(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            files.extend(files_below(&path)?);
        } else {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
