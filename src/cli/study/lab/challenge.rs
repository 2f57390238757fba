//! `chinwag lab --challenge`: finds a challenge, and grades one solution.

use std::path::Path;

use chinwag_lab::{BuiltInChallenge, CHALLENGES, Challenge, ChallengeError, LabGuide, Script};

use super::{LabError, echo_command, read_script, script_guide};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;

/// Returns the built-in challenge with this number or name, or else the challenge in the file with this path.
pub(super) fn load(name: &str) -> Result<(Challenge, LabGuide), LabError> {
    let path = Path::new(name);
    let challenge = match BuiltInChallenge::find(name) {
        Some(built_in) => built_in.challenge(),
        None if !path.exists() => return Err(LabError::UnknownChallenge(name.to_owned())),
        None => Challenge::parse(&read_script(path)?).map_err(|error| match error {
            ChallengeError::Script(error) => LabError::Script(path.to_owned(), error),
            ChallengeError::NoAllow => LabError::NotAChallenge(path.to_owned()),
        })?,
    };
    let guide = script_guide(challenge.script(), path);
    Ok((challenge, guide))
}

/// Runs `solution`, which was read from `path`, and prints its output and the verdict. The solution's own
/// expectations do not count, and it writes no files.
pub(super) fn grade(solution: &Script, path: &Path, echo: bool) -> Result<Exit, CliError> {
    let invalid = |error| LabError::Script(path.to_owned(), Box::new(error));
    let mut is_solved = false;
    for result in solution.run() {
        let (line, printed) = result.map_err(invalid)?;
        if echo {
            echo_command(line)?;
        }
        output::print(&printed.text)?;
        is_solved = printed.is_solved;
    }
    Ok(if is_solved { Exit::Success } else { Exit::ExpectationFailed })
}

pub(super) fn list() -> String {
    CHALLENGES.iter().map(|it| format!("{:>2}  {:<21}{}\n", it.number, it.name, it.title())).collect()
}
