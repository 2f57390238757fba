//! A lesson or a script, divided into the steps that the page presents one at a time.

use serde::Serialize;

use crate::lesson::{Lesson, LessonStep};
use crate::script::Script;

/// The commands that a [`LabRecording`](crate::LabRecording) follows, with the prose around them. The default
/// guide is empty.
#[derive(Debug, Clone, Default, Serialize)]
pub struct LabGuide {
    title: Option<String>,
    /// The number of the built-in lesson.
    lesson: Option<usize>,
    /// The prose and questions before the first command.
    introduction: Vec<LessonStep>,
    pub(super) steps: Vec<GuideStep>,
    /// The number of leading steps that are the set-up of a challenge, which the user cannot undo.
    pub(super) setup_steps: usize,
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct GuideStep {
    pub(super) command: String,
    /// The prose and questions between this command and the next.
    notes: Vec<LessonStep>,
}

impl LabGuide {
    /// Returns the guide of a built-in lesson.
    pub fn from_lesson(lesson: &Lesson) -> Self {
        Self { lesson: Some(lesson.number), ..Self::new(lesson.title(), lesson.steps()) }
    }

    /// Returns the guide of a script, whose comments become prose and questions as in a lesson. If the script
    /// begins with one comment line and a blank line, that comment replaces `default_title`.
    pub fn from_script(script: &Script, default_title: &str) -> Self {
        let lines = Vec::from_iter(script.lines().iter().map(|line| line.text.trim()));
        let (title, body) = match lines.as_slice() {
            [first, "", body @ ..] if first.starts_with("# ") => (first.trim_start_matches("# "), body),
            all => (default_title, all),
        };
        Self::new(title, LessonStep::parse(body.iter().copied()))
    }

    /// Returns the title, unless the guide is empty.
    pub fn title(&self) -> Option<&str> {
        self.title.as_deref()
    }

    /// Returns the prose, the questions and the commands, in order.
    pub fn parts(&self) -> Vec<LessonStep> {
        let steps = self.steps.iter().flat_map(|step| {
            [LessonStep::Command(step.command.clone())].into_iter().chain(step.notes.clone())
        });
        self.introduction.iter().cloned().chain(steps).collect()
    }

    fn new(title: &str, parts: Vec<LessonStep>) -> Self {
        let mut guide = Self { title: Some(title.to_owned()), ..Self::default() };
        for part in parts {
            match (part, guide.steps.last_mut()) {
                (LessonStep::Command(command), _) => {
                    guide.steps.push(GuideStep { command, notes: Vec::new() })
                }
                (note, Some(step)) => step.notes.push(note),
                (note, None) => guide.introduction.push(note),
            }
        }
        let allow =
            guide.steps.iter().position(|step| step.command.split_whitespace().next() == Some("allow"));
        guide.setup_steps = allow.map_or(0, |index| index + 1);
        guide
    }
}
