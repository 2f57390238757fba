//! The lab's interactive prompt, and lessons and challenges in the terminal.

use std::fs::File;
use std::io::Write as _;

use chinwag_lab::{LESSONS, Lab, LabGuide, Lesson, LessonStep, SyntaxError, wrap};
use chinwag_text::{shell, terminal};
use console::Style;

use super::{LabError, challenge, emit, find_lesson, lesson_list};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::input::{InputLine, PromptInput};
use crate::cli::output;

pub(super) const PROMPT: &str = "lab> ";

const GREETING: &str = "\
This is the chinwag lab: real nodes on a simulated network.
Type `lesson 1` to learn, `challenge 1` to practice, `cluster a b c` to
experiment, or `help` for all commands. Tab completes a word, and Ctrl-D leaves.
";

impl Diagnostic for SyntaxError {
    fn hint(&self) -> Option<String> {
        self.hint.clone()
    }
}

/// A lab that reads its commands from the user.
pub(super) struct LabPrompt {
    lab: Lab,
    input: PromptInput,
}

impl LabPrompt {
    pub(super) fn open(with_history: bool) -> Result<Self, CliError> {
        Ok(Self { lab: Lab::new(), input: PromptInput::open(with_history.then_some("lab-history"))? })
    }

    /// Runs `lesson` or begins `challenge`, if given, and then reads commands. Outside a terminal, a lesson is only
    /// printed.
    pub(super) fn run(
        mut self,
        lesson: Option<&Lesson>,
        challenge: Option<&LabGuide>,
    ) -> Result<Exit, CliError> {
        match (lesson, challenge) {
            (Some(lesson), _) => self.teach(lesson)?,
            (None, Some(challenge)) => self.begin_challenge(challenge)?,
            (None, None) => output::print_stderr(GREETING),
        }
        if lesson.is_none() || self.input.is_terminal() {
            self.read_commands()?;
        }
        self.input.close();
        Ok(Exit::Success)
    }

    fn read_commands(&mut self) -> Result<(), CliError> {
        loop {
            self.input.set_completer(self.lab.completer());
            let text = match self.input.read_line(PROMPT)? {
                InputLine::Text(text) => text,
                InputLine::Cancelled => continue,
                InputLine::End => return Ok(()),
            };
            // Pasted text may have several lines.
            for line in text.lines().map(str::trim) {
                let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
                let result = match (first, rest.trim()) {
                    ("quit", _) | ("exit", "") => return Ok(()),
                    ("lesson" | "lessons", "") => output::print(&lesson_list()),
                    ("lesson", name) => {
                        find_lesson(name).map_err(CliError::from).and_then(|lesson| self.teach(lesson))
                    }
                    ("challenge" | "challenges", "") => output::print(&challenge::list()),
                    ("challenge", name) => challenge::load(name)
                        .map_err(CliError::from)
                        .and_then(|(_, guide)| self.begin_challenge(&guide)),
                    ("save", "") => self.execute("help save"),
                    ("save", path) => self.save(path.trim_matches(['"', '\''])),
                    _ => self.execute(line),
                };
                if let Err(error) = result {
                    output::print_error(&error.to_string(), error.hint().as_deref());
                }
            }
        }
    }

    fn execute(&mut self, line: &str) -> Result<(), CliError> {
        let printed = self.lab.execute(line)?;
        if let Some(found) = &printed.unmet_expectation {
            output::print_error(&format!("expectation failed; found: {found}"), None);
        }
        emit(&printed)
    }

    fn save(&self, path: &str) -> Result<(), CliError> {
        File::create_new(path)
            .and_then(|mut file| file.write_all(self.lab.script().as_bytes()))
            .map_err(|error| LabError::Write(path.into(), error))?;
        output::print(&format!("wrote {path}; run it with `chinwag lab {}`\n", shell::quote(path)))
    }

    fn teach(&mut self, lesson: &Lesson) -> Result<(), CliError> {
        if !self.present(&format!("Lesson {}: {}", lesson.number, lesson.title()), &lesson.steps())? {
            return output::print("You have left the lesson. Its cluster is still running.\n");
        }
        if self.input.is_terminal() {
            let next = LESSONS.get(lesson.number).map(|next| format!(" `lesson {}` continues.", next.number));
            output::print(&format!(
                "\nThe cluster is still running. `help` lists the commands.{}\n",
                next.unwrap_or_default()
            ))?;
        }
        Ok(())
    }

    fn begin_challenge(&mut self, guide: &LabGuide) -> Result<(), CliError> {
        self.present(&format!("Challenge: {}", guide.title().unwrap_or_default()), &guide.parts())?;
        output::print("\n`judge` checks the goals, and `save FILE` writes your solution.\n")
    }

    /// Prints the prose of `steps`, and executes their commands. Returns false if the user has stopped early.
    fn present(&mut self, title: &str, steps: &[LessonStep]) -> Result<bool, CliError> {
        print_styled(&format!("{title}\n"), &Style::new().bold())?;
        let mut follows_command = false;
        for step in steps {
            match step {
                LessonStep::Prose(text) | LessonStep::Prediction(text) => {
                    output::print(&format!("\n{}", wrap(text, "")))?
                }
                LessonStep::Predict(question) => {
                    let text = wrap(&format!("Predict: {question}"), "");
                    print_styled(&format!("\n{text}"), &Style::new().bold())?;
                    if !self.await_prediction(question)? {
                        return Ok(false);
                    }
                }
                LessonStep::Command(line) => {
                    let gap = if follows_command { "" } else { "\n" };
                    output::print(&format!("{gap}{PROMPT}"))?;
                    print_styled(&format!("{line}\n"), &Style::new().cyan())?;
                    self.execute(line)?;
                }
            }
            follows_command = matches!(step, LessonStep::Command(_));
        }
        Ok(true)
    }

    /// Waits for the user's answer, which is not graded, and keeps it for `save`. Returns false if the user wants to
    /// leave the lesson.
    fn await_prediction(&mut self, question: &str) -> Result<bool, CliError> {
        if !self.input.is_terminal() {
            return Ok(true);
        }
        let answer = match self.input.read_line("Your answer (Enter continues, Ctrl-C stops): ")? {
            InputLine::Text(text) if text.trim() != "quit" => text,
            _ => return Ok(false),
        };
        self.lab.execute(&format!("#? {question}"))?;
        for line in answer.trim().lines() {
            self.lab.execute(&format!("#! {line}"))?;
        }
        Ok(true)
    }
}

/// Prints `text`, in `style` if standard output is a terminal. [`output::print`] would escape the style's codes.
fn print_styled(text: &str, style: &Style) -> Result<(), CliError> {
    output::print_bytes(style.apply_to(terminal::block(text)).to_string().as_bytes())
}
