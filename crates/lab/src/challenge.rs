//! Challenges, and the grading of their solutions.
//!
//! A challenge is a script whose last command is `allow`. Its commands are the set-up, its `goal` commands say
//! what must hold at the end, and its comments describe the task.

use crate::language::SyntaxError;
use crate::script::{Script, ScriptError, ScriptLine};

/// A challenge that is part of chinwag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BuiltInChallenge {
    /// The challenge's position in [`CHALLENGES`], from 1.
    pub number: usize,
    /// The challenge's short name, such as `stale-read`.
    pub name: &'static str,
    /// The challenge's script.
    pub source: &'static str,
}

macro_rules! challenge {
    ($number:literal, $name:literal) => {
        BuiltInChallenge {
            number: $number,
            name: $name,
            source: include_str!(concat!("../challenges/", $name, ".lab")),
        }
    };
}

/// The built-in challenges, first those about staleness and then those about siblings.
pub const CHALLENGES: &[BuiltInChallenge] = &[
    challenge!(1, "stale-read"),
    challenge!(2, "monotonic-reads"),
    challenge!(3, "sloppy-quorum"),
    challenge!(4, "writes-follow-reads"),
    challenge!(5, "not-linearizable"),
    challenge!(6, "own-sibling"),
    challenge!(7, "unseen-sibling"),
];

impl BuiltInChallenge {
    /// Returns the challenge with this number or name.
    pub fn find(number_or_name: &str) -> Option<&'static Self> {
        CHALLENGES.iter().find(|it| it.name == number_or_name || number_or_name.parse() == Ok(it.number))
    }

    /// Returns the challenge's title.
    pub fn title(&self) -> &'static str {
        self.source.lines().next().unwrap_or_default().trim_start_matches("# ")
    }

    /// Returns the parsed challenge.
    pub fn challenge(&self) -> Challenge {
        Challenge::parse(self.source).expect("the built-in challenges are valid")
    }
}

/// A fixed set-up, the commands that a solution may use, and goals that the consistency checker judges.
///
/// ```
/// use chinwag_lab::Challenge;
///
/// let challenge = Challenge::parse(
///     "cluster a b c consistency=one\nclient x at a\ngoal stale\nallow put get move",
/// )?;
/// let solution = challenge.solution("x put k v\nx move c\nx get k")?;
/// let (_, verdict) = solution.run().last().unwrap()?;
/// assert!(verdict.is_solved);
/// assert!(challenge.solution("kill c").is_err());
/// # Ok::<_, Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct Challenge {
    script: Script,
}

/// A script is not a challenge.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChallengeError {
    /// The script has an invalid line.
    #[error(transparent)]
    Script(#[from] Box<ScriptError>),
    /// The script's last command is not `allow`.
    #[error("a challenge must end with `allow`")]
    NoAllow,
}

impl Challenge {
    /// Parses the script of a challenge without running any of it.
    ///
    /// # Errors
    /// Returns [`ChallengeError`] if a line is invalid, or if the last command is not `allow`.
    pub fn parse(source: &str) -> Result<Self, ChallengeError> {
        let script = Script::parse(source).map_err(Box::new)?;
        match script.commands().last() {
            Some(line) if line.words()[0] == "allow" => Ok(Self { script }),
            _ => Err(ChallengeError::NoAllow),
        }
    }

    /// Returns the set-up, with the comments that describe the task.
    pub const fn script(&self) -> &Script {
        &self.script
    }

    /// Parses a solution without running any of it. `source` either begins with the set-up, as an exported script
    /// does, or has only the commands that follow the set-up. The returned script has the set-up, the solution's
    /// lines and a final `judge`, whose output says whether the challenge is solved.
    ///
    /// # Errors
    /// Returns the first line that is invalid, is not allowed, or changes the set-up.
    pub fn solution(&self, source: &str) -> Result<Script, ScriptError> {
        let mut commands = ScriptLine::split(source).filter(ScriptLine::is_command).peekable();
        let mut last_setup_line = 0;
        if commands.peek().is_some_and(|first| first.words()[0] == "cluster") {
            for (expected, line) in self.script.commands().zip(commands.by_ref()) {
                if line.words() != expected.words() {
                    return Err(changed_setup(
                        &line,
                        format!("the challenge has `{}` here", expected.text.trim()),
                    ));
                }
                last_setup_line = line.number;
            }
        }
        if let Some(line) = commands.find(|line| line.words()[0] == "cluster") {
            return Err(changed_setup(&line, "a solution must use the challenge's cluster".to_owned()));
        }
        let lines = ScriptLine::split(source).filter(|line| line.number > last_setup_line);
        Script::from_lines(self.script.lines().iter().cloned().chain(lines).chain(ScriptLine::split("judge")))
    }
}

fn changed_setup(line: &ScriptLine, hint: String) -> ScriptError {
    let error = SyntaxError { message: "the solution changes the set-up".to_owned(), hint: Some(hint) };
    ScriptError { line: line.clone(), error }
}
