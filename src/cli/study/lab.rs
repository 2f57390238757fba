//! `chinwag lab`: runs a script, checks scripts (`check`), grades a solution (`challenge`), opens a
//! prompt (`prompt`), or serves a page (`web`).

mod challenge;
mod check;
mod prompt;
mod web;

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use chinwag_lab::{
    Challenge, CommandOutput, LESSONS, LabGuide, Lesson, Script, ScriptError, ScriptLine, ScriptProblem,
};
use chinwag_text::input;

use self::prompt::LabPrompt;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::study::report_path::report_path;

/// The path that stands for standard input.
const STDIN: &str = "-";

/// Script, break and watch a simulated cluster, or take a lesson or a challenge
///
/// The lab runs real nodes on a simulated network. Simulated time advances only when a command has to wait
/// for something. A script prints the same output every time that it runs. Without a script, the lab opens a
/// prompt, where `help` lists the commands. If standard input is not a terminal, the lab reads a script from
/// standard input.
///
/// The exit code is 1 if an expectation failed or a challenge is not solved, and 2 if a script is invalid. A
/// failed request is ordinary output, and does not affect the exit code.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Take the first lesson
  chinwag lab --lesson 1

  # Try the first challenge
  chinwag lab --challenge 1

  # Grade all solutions in a directory
  chinwag lab --challenge stale-read --check homework

  # Run a script, and show each command above its output
  chinwag lab --echo cart.lab

  # Use the lab in a browser
  chinwag lab --web

  # Save a script as a page that replays it
  chinwag lab cart.lab --html cart.html

  # Run all scripts in a directory as tests
  chinwag lab --check scripts --junit report.xml")]
pub(crate) struct LabCommand {
    /// Script to run, or - for standard input
    #[arg(group = "mode")]
    script: Option<PathBuf>,

    /// Print each command of the script before its output
    #[arg(long, conflicts_with_all = ["check", "lesson", "lessons", "challenges"])]
    echo: bool,

    /// Take the lesson with this number or name
    #[arg(long, group = "mode", value_parser = find_lesson)]
    lesson: Option<&'static Lesson>,

    /// List the lessons
    #[arg(long, group = "mode")]
    lessons: bool,

    /// Begin the challenge with this number, name or path, or grade the given scripts as its solutions
    #[arg(long, conflicts_with_all = ["lesson", "lessons", "challenges", "update"])]
    challenge: Option<String>,

    /// List the challenges
    #[arg(long, group = "mode", conflicts_with_all = ["web", "port", "html", "update", "junit"])]
    challenges: bool,

    /// Serve the lab to a browser on 127.0.0.1, starting with the given script, lesson or challenge
    #[arg(long, conflicts_with_all = ["check", "update", "junit", "lessons", "echo"])]
    web: bool,

    /// With --web: listen on this port [default: a free port]
    #[arg(long, requires = "web", conflicts_with_all = ["check", "lessons", "echo", "html"])]
    port: Option<u16>,

    /// Save the script or lesson as a self-contained page that replays it
    #[arg(long, value_name = "FILE", requires = "mode", conflicts_with_all = ["check", "lessons", "web"], value_parser = report_path("html"))]
    html: Option<PathBuf>,

    /// Run these scripts, and the *.lab files below these directories, as tests
    #[arg(long, group = "mode", value_name = "PATH", num_args = 1..)]
    check: Vec<PathBuf>,

    /// With --check: record each command's output in the script, as its expected output
    #[arg(long, requires = "check", conflicts_with_all = ["script", "lesson", "lessons"])]
    update: bool,

    /// With --check: write a JUnit XML report
    #[arg(long, value_name = "FILE", requires = "check", conflicts_with_all = ["script", "lesson", "lessons"], value_parser = report_path("xml"))]
    junit: Option<PathBuf>,

    /// Do not read or write the prompt's history file ($XDG_STATE_HOME/chinwag/lab-history)
    #[arg(long)]
    no_history: bool,
}

#[derive(Debug, thiserror::Error)]
enum LabError {
    #[error("cannot read {}: {}", source_name(.0), .1)]
    Read(PathBuf, #[source] io::Error),
    #[error("cannot write {}: {}", .0.display(), .1)]
    Write(PathBuf, #[source] io::Error),
    #[error("{}, {}\n  {}", source_name(.0), .1, .1.line.text.trim())]
    Script(PathBuf, Box<ScriptError>),
    #[error("there are no *.lab files below {}", .0.display())]
    NoScripts(PathBuf),
    #[error("there is no lesson `{}`; the lessons are numbered from 1 to {}", .0, LESSONS.len())]
    UnknownLesson(String),
    #[error("`{0}` is neither a built-in challenge nor a file")]
    UnknownChallenge(String),
    #[error("{} is not a challenge, because its last command is not `allow`", .0.display())]
    NotAChallenge(PathBuf),
    #[error("cannot listen on 127.0.0.1:{0}: {1}")]
    Listen(u16, #[source] io::Error),
}

impl Diagnostic for LabError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Script(_, invalid) => invalid.error.hint.clone(),
            Self::Read(path, _) => {
                let lesson = Lesson::find(path.to_str()?)?;
                Some(format!("to take the lesson, run `chinwag lab --lesson {}`", lesson.name))
            }
            Self::UnknownChallenge(_) => Some("`chinwag lab --challenges` lists the challenges".to_owned()),
            Self::NotAChallenge(_) => {
                Some("end the set-up with `goal` and `allow`; see `help allow`".to_owned())
            }
            Self::Listen(port, _) => (*port != 0).then(|| "leave out --port to use a free port".to_owned()),
            Self::Write(..) | Self::NoScripts(_) | Self::UnknownLesson(_) => None,
        }
    }
}

impl LabCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let (challenge, challenge_guide) =
            self.challenge.as_deref().map(challenge::load).transpose()?.unzip();
        let is_interactive = self.script.is_none() && io::stdin().is_terminal();
        if self.lessons || self.challenges {
            output::print(&if self.lessons { lesson_list() } else { challenge::list() })?;
            Ok(Exit::Success)
        } else if !self.check.is_empty() {
            check::run(&self.check, challenge.as_ref(), self.update, self.junit.as_deref())
        } else if self.web {
            let guide = match &self.script {
                Some(path) => Some(script_guide(&load_script(path, challenge.as_ref())?, path)),
                None => challenge_guide.or_else(|| self.lesson.map(LabGuide::from_lesson)),
            };
            web::serve(self.port.unwrap_or(0), guide)
        } else if let Some((lesson, destination)) = self.lesson.zip(self.html.as_ref()) {
            web::write_replay(LabGuide::from_lesson(lesson), destination).map(|()| Exit::Success)
        } else if self.lesson.is_some() || is_interactive {
            LabPrompt::open(!self.no_history)?.run(self.lesson, challenge_guide.as_ref())
        } else {
            let path = self.script_path();
            let script = load_script(path, challenge.as_ref())?;
            let run = if challenge.is_some() { challenge::grade } else { run_script };
            let exit = run(&script, path, self.echo)?;
            if let Some(destination) = &self.html {
                web::write_replay(script_guide(&script, path), destination)?;
            }
            Ok(exit)
        }
    }

    fn script_path(&self) -> &Path {
        self.script.as_deref().unwrap_or_else(|| Path::new(STDIN))
    }
}

/// Reads a script. A solution of `challenge` gets the challenge's set-up and a final `judge`.
fn load_script(path: &Path, challenge: Option<&Challenge>) -> Result<Script, LabError> {
    let source = read_script(path)?;
    let script = challenge.map_or_else(|| Script::parse(&source), |challenge| challenge.solution(&source));
    script.map_err(|error| LabError::Script(path.to_owned(), Box::new(error)))
}

fn run_script(script: &Script, path: &Path, echo: bool) -> Result<Exit, CliError> {
    let invalid = |error| LabError::Script(path.to_owned(), Box::new(error));
    let mut exit = Exit::Success;
    for result in script.run() {
        let (line, printed) = result.map_err(invalid)?;
        if echo {
            echo_command(line)?;
        }
        emit(&printed)?;
        if let Some(found) = printed.unmet_expectation {
            let problem = ScriptProblem::UnmetExpectation(line.clone(), found);
            output::print_error(&format!("{}, {problem}", source_name(path)), None);
            exit = Exit::ExpectationFailed;
        }
    }
    Ok(exit)
}

/// Prints `line` after the prompt if it is a command or a prediction.
fn echo_command(line: &ScriptLine) -> Result<(), CliError> {
    let text = line.text.trim();
    if line.is_command() || text.starts_with("#! ") {
        output::print(&format!("{}{text}\n", prompt::PROMPT))?;
    }
    Ok(())
}

/// Returns the script's guide. The default title omits the directory, because a replay may be published.
fn script_guide(script: &Script, path: &Path) -> LabGuide {
    LabGuide::from_script(script, &source_name(path.file_name().map_or(path, Path::new)))
}

/// Prints a command's text, and writes the file that it has produced.
fn emit(printed: &CommandOutput) -> Result<(), CliError> {
    output::print(&printed.text)?;
    if let Some(file) = &printed.file {
        write_file(Path::new(&file.path), &file.contents)?;
        output::print_stderr(&format!("wrote {}", file.path));
    }
    Ok(())
}

fn read_script(path: &Path) -> Result<String, LabError> {
    let text = if path == STDIN {
        input::SCRIPT.stream(io::stdin()).into_text()
    } else {
        input::SCRIPT.read_text(path)
    };
    text.map_err(|error| LabError::Read(path.to_owned(), error))
}

fn write_file(path: &Path, contents: &str) -> Result<(), LabError> {
    std::fs::write(path, contents).map_err(|error| LabError::Write(path.to_owned(), error))
}

fn source_name(path: &Path) -> String {
    if path == STDIN { "standard input".to_owned() } else { path.display().to_string() }
}

fn find_lesson(number_or_name: &str) -> Result<&'static Lesson, LabError> {
    Lesson::find(number_or_name).ok_or_else(|| LabError::UnknownLesson(number_or_name.to_owned()))
}

fn lesson_list() -> String {
    LESSONS
        .iter()
        .map(|lesson| format!("{:>2}  {:<19}{}\n", lesson.number, lesson.name, lesson.title()))
        .collect()
}
