//! The built-in lessons, and their pages in the manual.
//!
//! A lesson is an ordinary script. Its first comment is the title, its other comments are prose, and a
//! comment that begins with `#?` asks the reader for a prediction. Its `expect` lines keep the prose true, and
//! are not shown to the reader.

use serde::Serialize;

use crate::language::SyntaxError;
use crate::session::Lab;

/// A built-in lesson.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lesson {
    /// The lesson's position in [`LESSONS`], from 1.
    pub number: usize,
    /// The lesson's short name, such as `stale-read`.
    pub name: &'static str,
    /// The lesson's script.
    pub source: &'static str,
    /// The page of the manual that explains the topic, relative to `docs/concepts/`.
    concept_page: &'static str,
}

/// One part of a lesson.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", content = "text", rename_all = "kebab-case")]
pub enum LessonStep {
    /// A paragraph, in which backticks enclose code.
    Prose(String),
    /// A question that the reader should answer before the following commands run.
    Predict(String),
    /// The answer that a reader has given to the preceding question.
    Prediction(String),
    /// A line for [`Lab::execute`].
    Command(String),
}

impl LessonStep {
    /// Divides the lines of a script into commands and paragraphs.
    pub(crate) fn parse<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<Self> {
        let mut lines = lines.peekable();
        let mut steps = Vec::new();
        while let Some(line) = lines.next() {
            let mut paragraph = |prefix: &str| {
                let mut text = line[prefix.len()..].to_owned();
                while let Some(next) = lines.next_if(|next| next.starts_with(prefix)) {
                    text.extend([" ", &next[prefix.len()..]]);
                }
                text
            };
            if line.starts_with("#? ") {
                steps.push(Self::Predict(paragraph("#? ")));
            } else if line.starts_with("#! ") {
                steps.push(Self::Prediction(paragraph("#! ")));
            } else if line.starts_with("# ") {
                steps.push(Self::Prose(paragraph("# ")));
            } else if !line.is_empty() && !line.starts_with('#') {
                steps.push(Self::Command(line.to_owned()));
            }
        }
        steps
    }
}

macro_rules! lesson {
    ($number:literal, $name:literal, $concept_page:literal) => {
        Lesson {
            number: $number,
            name: $name,
            source: include_str!(concat!("../lessons/", $name, ".lab")),
            concept_page: $concept_page,
        }
    };
}

/// All lessons, in the order in which they build on each other.
pub const LESSONS: &[Lesson] = &[
    lesson!(1, "stale-read", "staleness.md"),
    lesson!(2, "quorums", "quorums.md"),
    lesson!(3, "read-repair", "quorums.md#read-repair"),
    lesson!(4, "hinted-handoff", "quorums.md#hinted-handoff"),
    lesson!(5, "anti-entropy", "anti-entropy.md"),
    lesson!(6, "siblings", "siblings.md"),
    lesson!(7, "tombstones", "siblings.md#deletes"),
    lesson!(8, "clock-skew", "clocks.md"),
    lesson!(9, "sessions", "consistency.md#sessions"),
    lesson!(10, "causal", "consistency.md#sessions"),
    lesson!(11, "gossip", "membership.md"),
    lesson!(12, "registers", "registers.md"),
    lesson!(13, "data-types", "data-types.md"),
    lesson!(14, "bounded-staleness", "bounded-staleness.md"),
];

impl Lesson {
    /// Returns the lesson with this number or name.
    pub fn find(number_or_name: &str) -> Option<&'static Self> {
        LESSONS
            .iter()
            .find(|lesson| lesson.name == number_or_name || number_or_name.parse() == Ok(lesson.number))
    }

    /// Returns the lesson's title.
    pub fn title(&self) -> &'static str {
        self.source.lines().next().unwrap_or_default().trim_start_matches("# ")
    }

    /// Returns the parts that the reader sees, in order.
    pub fn steps(&self) -> Vec<LessonStep> {
        let mut steps = LessonStep::parse(self.source.lines().skip(1));
        steps.retain(|step| !matches!(step, LessonStep::Command(line) if line.starts_with("expect ")));
        steps
    }

    /// Runs the lesson, and returns its page of the manual in Markdown. The commands and the paragraph that
    /// follow a question are collapsed.
    ///
    /// # Errors
    /// Returns [`SyntaxError`] if the lesson has an invalid line.
    pub fn page(&self) -> Result<String, SyntaxError> {
        let Self { number, name, concept_page, .. } = self;
        let mut page = format!(
            "# {}\n\n<!-- Generated from crates/lab/lessons/{name}.lab by: UPDATE_DOCS=1 cargo test -p chinwag-lab --features long generated -->\n\n\
             To take this lesson in [the lab](../how-to/lab.md), run `chinwag lab --lesson {number}`.\n\n",
            self.title()
        );
        let mut lab = Lab::new();
        let mut transcript = String::new();
        let mut is_in_answer = false;
        let further_reading =
            LessonStep::Prose(format!("The [concept page](../concepts/{concept_page}) has the details."));
        for step in self.steps().into_iter().chain([further_reading]) {
            if !matches!(step, LessonStep::Command(_)) && !transcript.is_empty() {
                page += &format!("```text\n{}```\n\n", std::mem::take(&mut transcript));
            }
            match step {
                LessonStep::Command(line) => {
                    transcript += &format!("lab> {line}\n{}", lab.execute(&line)?.text)
                }
                LessonStep::Predict(question) => {
                    page += &format!(
                        "**Predict:** {question}\n\n<details>\n<summary>Show the answer</summary>\n\n"
                    );
                    is_in_answer = true;
                }
                LessonStep::Prose(text) | LessonStep::Prediction(text) => {
                    page += &format!("{text}\n\n");
                    if std::mem::take(&mut is_in_answer) {
                        page += "</details>\n\n";
                    }
                }
            }
        }
        Ok(format!("{}\n", page.trim_end()))
    }
}
