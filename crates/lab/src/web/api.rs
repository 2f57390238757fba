//! The requests of the live page. The format is private to the page, which the same binary serves.

use serde::Deserialize;
use serde_json::{Value, json};

use super::guide::LabGuide;
use super::recording::{LabRecording, RecordingEffect, RecordingError};
use crate::challenge::{BuiltInChallenge, CHALLENGES};
use crate::lesson::{LESSONS, Lesson};

#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub(super) enum PageRequest {
    /// Returns the lessons, the challenges and the whole recording.
    Load,
    /// Returns the candidates for the last word of `line`.
    Complete { line: String },
    /// Returns the recording as an HTML file.
    Replay,
    /// Records the user's prediction after `after` commands, provided that the page shows the current revision.
    Predict { revision: u64, after: usize, prediction: String },
    /// Changes the recording, provided that the page shows its current revision.
    Change { revision: u64, change: RecordingChange },
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum RecordingChange {
    Execute { after: usize, command: String },
    Advance,
    Undo,
    Lesson(String),
    Challenge(String),
    Sandbox,
}

#[derive(Debug, thiserror::Error)]
enum ChangeError {
    #[error(transparent)]
    Recording(#[from] RecordingError),
    #[error("there is no lesson `{0}`")]
    UnknownLesson(String),
    #[error("there is no challenge `{0}`")]
    UnknownChallenge(String),
    #[error("the command was not run, because the lab has changed in another tab or has restarted")]
    OutdatedPage,
}

impl ChangeError {
    fn hint(&self) -> Option<&str> {
        match self {
            Self::Recording(error) => error.hint(),
            Self::UnknownLesson(_) => Some("choose one from the Lessons menu"),
            Self::UnknownChallenge(_) => Some("choose one from the Challenges menu"),
            Self::OutdatedPage => Some("this page now shows the current state; try again"),
        }
    }
}

/// The recording that all tabs share.
pub(super) struct PageBackend {
    recording: LabRecording,
    /// The number of changes that were attempted.
    revision: u64,
}

impl PageBackend {
    pub(super) const fn new(recording: LabRecording) -> Self {
        Self { recording, revision: 0 }
    }

    pub(super) fn handle(&mut self, request: PageRequest) -> Value {
        match request {
            PageRequest::Load => json!({
                "lessons": Vec::from_iter(LESSONS.iter().map(Lesson::title)),
                "challenges": Vec::from_iter(CHALLENGES.iter().map(BuiltInChallenge::title)),
                "revision": self.revision,
                "update": self.recording.update_after(0),
            }),
            PageRequest::Complete { line } => {
                let (offset, candidates) = self.recording.lab().completer()(&line);
                json!({ "before": line[..offset], "candidates": candidates })
            }
            PageRequest::Replay => json!({ "html": self.recording.to_html() }),
            PageRequest::Predict { revision, after, prediction } => {
                if revision == self.revision {
                    self.recording.predict(after, prediction);
                }
                Value::Null
            }
            PageRequest::Change { revision, change } => {
                let result = self.apply(revision, change);
                let kept_frames = match &result {
                    Ok(RecordingEffect::Kept(unchanged)) => *unchanged,
                    Ok(RecordingEffect::Inspected(output)) => {
                        return json!({ "revision": self.revision, "inspection": output });
                    }
                    Err(ChangeError::OutdatedPage) => 0,
                    Err(_) => self.recording.frame_count(),
                };
                let error =
                    result.err().map(|error| json!({ "message": error.to_string(), "hint": error.hint() }));
                json!({
                    "revision": self.revision,
                    "update": self.recording.update_after(kept_frames),
                    "error": error,
                })
            }
        }
    }

    fn apply(&mut self, revision: u64, change: RecordingChange) -> Result<RecordingEffect, ChangeError> {
        if revision != self.revision {
            return Err(ChangeError::OutdatedPage);
        }
        self.revision += 1;
        let kept_frames = match change {
            RecordingChange::Execute { after, command } => {
                return Ok(self.recording.execute(after, &command)?);
            }
            RecordingChange::Advance => self.recording.advance_guide()?,
            RecordingChange::Undo => self.recording.undo()?,
            RecordingChange::Lesson(name) => {
                let lesson = Lesson::find(&name).ok_or(ChangeError::UnknownLesson(name))?;
                self.recording = LabRecording::start(LabGuide::from_lesson(lesson))?;
                0
            }
            RecordingChange::Challenge(name) => {
                let built_in = BuiltInChallenge::find(&name).ok_or(ChangeError::UnknownChallenge(name))?;
                let guide = LabGuide::from_script(built_in.challenge().script(), built_in.name);
                self.recording = LabRecording::start(guide)?;
                0
            }
            RecordingChange::Sandbox => {
                self.recording = LabRecording::sandbox()?;
                0
            }
        };
        Ok(RecordingEffect::Kept(kept_frames))
    }
}
