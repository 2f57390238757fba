//! The lab's interactive prompt, and lessons in the terminal.

use std::fs::File;
use std::io::Write as _;

use chinwag_lab::{LESSONS, Lab, Lesson, LessonStep, SyntaxError, wrap};
use console::style;

use super::{LabError, emit, find_lesson, lesson_list};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::input::{InputLine, PromptInput};
use crate::cli::output;

pub(super) const PROMPT: &str = "lab> ";

const GREETING: &str = "\
This is the chinwag lab: real nodes on a simulated network.
Type `lesson 1` to learn, `cluster a b c` to experiment, or `help` for all
commands. Tab completes a word, and Ctrl-D leaves.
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

    /// Runs `lesson`, if given, and then reads commands. Outside a terminal, a lesson is only printed.
    pub(super) fn run(mut self, lesson: Option<&Lesson>) -> Result<Exit, CliError> {
        match lesson {
            Some(lesson) => self.teach(lesson)?,
            None => output::print_stderr(GREETING),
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
        output::print(&format!("wrote {path}; run it with `chinwag lab {path}`\n"))
    }

    fn teach(&mut self, lesson: &Lesson) -> Result<(), CliError> {
        output::print(&format!(
            "{}\n",
            style(format!("Lesson {}: {}", lesson.number, lesson.title())).bold()
        ))?;
        let mut follows_command = false;
        for step in lesson.steps() {
            match &step {
                LessonStep::Prose(text) => output::print(&format!("\n{}", wrap(text, "")))?,
                LessonStep::Predict(question) => {
                    output::print(&format!("\n{}", style(wrap(&format!("Predict: {question}"), "")).bold()))?;
                    if !self.await_prediction()? {
                        return output::print("You have left the lesson. Its cluster is still running.\n");
                    }
                }
                LessonStep::Command(line) => {
                    let gap = if follows_command { "" } else { "\n" };
                    output::print(&format!("{gap}{PROMPT}{}\n", style(line).cyan()))?;
                    self.execute(line)?;
                }
            }
            follows_command = matches!(step, LessonStep::Command(_));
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

    /// Waits for the user's answer, which is not graded. Returns false if the user wants to leave the lesson.
    fn await_prediction(&mut self) -> Result<bool, CliError> {
        if !self.input.is_terminal() {
            return Ok(true);
        }
        let answer = self.input.read_line("Your answer (Enter continues, Ctrl-C stops): ")?;
        Ok(matches!(answer, InputLine::Text(text) if text.trim() != "quit"))
    }
}
