//! [`LabRecording`]: a lab that keeps each command's output and the state that the command left.

use serde::Serialize;

use super::guide::LabGuide;
use super::page;
use crate::language::command::{Command, Statement};
use crate::language::{Parser, SyntaxError};
use crate::messages::MessageTopic;
use crate::session::{CommandOutput, Lab};
use crate::simulation::LabSnapshot;

/// The number of messages of each topic that a frame keeps. A `settle` can send thousands.
const MESSAGES_PER_TOPIC_MAX: usize = 40;
/// The size of the frames as JSON at which a recording accepts no more commands.
const RECORDING_MIB_MAX: usize = 128;
/// The commands with which the page starts if the user has chosen no lesson or script.
const SANDBOX: [&str; 3] = ["cluster a b c", "client x at a", "client y at c"];

/// A [`Lab`] with the state after each of its commands, for display in a browser. Like a lab, a recording must
/// not be used or dropped within a tokio runtime.
///
/// ```
/// use chinwag_lab::{LabGuide, LabRecording, Script};
///
/// let script = Script::parse("cluster a b c\nkill c")?;
/// let mut recording = LabRecording::start(LabGuide::from_script(&script, "A crash"))?;
/// recording.finish_guide()?;
/// assert!(recording.to_html().contains("kill c"));
/// # Ok::<_, Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
pub struct LabRecording {
    lab: Lab,
    guide: LabGuide,
    /// The number of leading frames that came from the guide. The later frames are the user's own commands.
    guided_frames: usize,
    frames: Vec<Frame>,
}

/// One command, its output, and the state after it.
#[derive(Debug, Serialize)]
struct Frame {
    command: String,
    output: CommandOutput,
    /// The topics of which `output` has only the first messages.
    truncated_topics: Vec<MessageTopic>,
    snapshot: Option<LabSnapshot>,
    /// The user's prediction of the results of the following commands.
    prediction: Option<String>,
    #[serde(skip)]
    json_bytes: usize,
}

/// The part of a recording that a page does not have yet.
#[derive(Debug, Serialize)]
pub(super) struct RecordingUpdate<'a> {
    guide: &'a LabGuide,
    guided_frames: usize,
    /// The number of frames that the page keeps. `frames` replaces the others.
    kept_frames: usize,
    frames: &'a [Frame],
}

/// The effect of a request on a recording.
#[derive(Debug)]
pub(super) enum RecordingEffect {
    /// The frames after this number of frames were replaced.
    Kept(usize),
    /// A command has inspected an earlier state, with this output. The recording is unchanged.
    Inspected(CommandOutput),
}

/// A command was not executed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordingError {
    /// The line is invalid, or describes a cluster that cannot start.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    /// The command has a line break, so an exported script would not reproduce it.
    #[error("a command must be a single line")]
    LineBreak,
    /// The command does not change the cluster, but would change the output of commands that are already recorded.
    #[error("this command works only after the last command")]
    NotAtEnd,
    /// The recording, with this number of commands, is as large as a browser can be expected to load.
    #[error("the recording has reached its limit of {RECORDING_MIB_MAX} MiB after {0} commands")]
    TooLarge(usize),
}

impl RecordingError {
    /// Returns a remedy, if one is known.
    pub fn hint(&self) -> Option<&str> {
        match self {
            Self::Syntax(error) => error.hint.as_deref(),
            Self::LineBreak => None,
            Self::NotAtEnd => Some("move the slider to the end; Undo removes the last command"),
            Self::TooLarge(_) => {
                Some("all stores are recorded after each command; use fewer commands or keys")
            }
        }
    }
}

impl LabRecording {
    /// Starts a recording with three nodes, two clients and no guide.
    ///
    /// # Errors
    /// Returns [`RecordingError::Syntax`] if the cluster cannot start.
    pub fn sandbox() -> Result<Self, RecordingError> {
        let mut recording = Self::default();
        for (count, command) in SANDBOX.into_iter().enumerate() {
            recording.record(count, command)?;
        }
        Ok(recording)
    }

    /// Starts a recording, and executes the first command of `guide`, or the whole set-up of a challenge.
    ///
    /// # Errors
    /// Returns [`RecordingError::Syntax`] if the cluster cannot start.
    pub fn start(guide: LabGuide) -> Result<Self, RecordingError> {
        let mut recording = Self { guide, ..Self::default() };
        for _ in 0..recording.guide.setup_steps.max(1) {
            recording.advance_guide()?;
        }
        Ok(recording)
    }

    /// Executes the remaining commands of the guide.
    ///
    /// # Errors
    /// Stops if a cluster cannot start or the recording is too large. The earlier commands remain recorded.
    pub fn finish_guide(&mut self) -> Result<(), RecordingError> {
        while self.guided_frames < self.guide.steps.len() {
            self.advance_guide()?;
        }
        Ok(())
    }

    /// Returns a self-contained HTML page that replays the executed commands without a server.
    pub fn to_html(&self) -> String {
        page::replay(&self.update_after(0))
    }

    /// Executes the guide's next command, if there is one. The user's own commands are undone first, because
    /// they could make the guide's prose untrue. Returns the number of unchanged frames.
    pub(super) fn advance_guide(&mut self) -> Result<usize, RecordingError> {
        let Some(step) = self.guide.steps.get(self.guided_frames).cloned() else {
            return Ok(self.frames.len());
        };
        let unchanged = self.record(self.guided_frames, &step.command)?;
        self.guided_frames += 1;
        Ok(unchanged)
    }

    /// Executes a command of the user in the state after the first `count` commands. Only a command that changes
    /// the cluster replaces the later commands, and the set-up of a challenge is kept. `cluster` starts a new
    /// recording.
    pub(super) fn execute(&mut self, count: usize, command: &str) -> Result<RecordingEffect, RecordingError> {
        if command.split_whitespace().next() == Some("cluster") {
            self.record(0, command)?;
            self.guide = LabGuide::default();
            return Ok(RecordingEffect::Kept(0));
        }
        let kept = count.max(self.guide.setup_steps);
        if count < self.frames.len() {
            match self.parse_after(kept, command)? {
                None
                | Some(
                    Statement::Help(_)
                    | Statement::Expect(_)
                    | Statement::Command(
                        Command::Inspect(_) | Command::Svg(..) | Command::ExportHistory(..) | Command::Judge,
                    ),
                ) => return Ok(RecordingEffect::Inspected(self.lab_after(count)?.execute(command)?)),
                Some(Statement::Allow | Statement::Command(Command::Mark | Command::Goal(..))) => {
                    return Err(RecordingError::NotAtEnd);
                }
                Some(
                    Statement::Cluster(_)
                    | Statement::Command(
                        Command::Process(_)
                        | Command::Operator(_)
                        | Command::Network(_)
                        | Command::Message(..)
                        | Command::Client(..)
                        | Command::Time(_),
                    ),
                ) => {
                    let mut lab = self.lab_after(kept)?;
                    let output = lab.execute(command)?;
                    if output.is_rejected {
                        return Ok(RecordingEffect::Inspected(output));
                    }
                    self.check_recordable(kept, command)?;
                    self.truncate(kept, lab);
                    return Ok(RecordingEffect::Kept(self.push_frame(command, output)));
                }
            }
        }
        self.record(kept, command).map(RecordingEffect::Kept)
    }

    /// Discards the last command, unless it belongs to the set-up of a challenge. Returns the number of remaining frames.
    pub(super) fn undo(&mut self) -> Result<usize, RecordingError> {
        let count = self.frames.len().saturating_sub(1).max(self.guide.setup_steps);
        self.truncate(count, self.lab_after(count)?);
        Ok(count)
    }

    /// Records the user's prediction after the first `count` commands.
    pub(super) fn predict(&mut self, count: usize, prediction: String) {
        if let Some(frame) = count.checked_sub(1).and_then(|index| self.frames.get_mut(index)) {
            frame.prediction = Some(prediction);
        }
    }

    pub(super) const fn frame_count(&self) -> usize {
        self.frames.len()
    }

    pub(super) const fn lab(&self) -> &Lab {
        &self.lab
    }

    pub(super) fn update_after(&self, kept_frames: usize) -> RecordingUpdate<'_> {
        let frames = &self.frames[kept_frames..];
        RecordingUpdate { guide: &self.guide, guided_frames: self.guided_frames, kept_frames, frames }
    }

    /// Executes `command` in place of all but the first `count` commands, and returns the number of unchanged
    /// frames. After an error, no command has been discarded.
    fn record(&mut self, count: usize, command: &str) -> Result<usize, RecordingError> {
        self.check_recordable(count, command)?;
        let output = if count < self.frames.len() {
            let mut lab = self.lab_after(count)?;
            let output = lab.execute(command)?;
            self.truncate(count, lab);
            output
        } else {
            self.lab.execute(command)?
        };
        Ok(self.push_frame(command, output))
    }

    /// Fails if `command` cannot follow the first `count` commands in the recording.
    fn check_recordable(&self, count: usize, command: &str) -> Result<(), RecordingError> {
        if command.contains('\n') {
            return Err(RecordingError::LineBreak);
        }
        if self.frames.iter().take(count).map(|frame| frame.json_bytes).sum::<usize>()
            >= RECORDING_MIB_MAX << 20
        {
            return Err(RecordingError::TooLarge(self.frames.len()));
        }
        Ok(())
    }

    /// Appends the frame of the command that the lab has just executed, and returns the number of earlier frames.
    fn push_frame(&mut self, command: &str, output: CommandOutput) -> usize {
        self.frames.push(Frame::new(command.trim().to_owned(), output, self.lab.snapshot()));
        self.frames.len() - 1
    }

    /// Parses `command` with the nodes, clients and permissions that exist after the first `count` commands.
    fn parse_after(&self, count: usize, command: &str) -> Result<Option<Statement>, SyntaxError> {
        let mut parser = Parser::default();
        for frame in self.frames.iter().take(count) {
            parser.parse(&frame.command)?;
        }
        parser.parse(command)
    }

    /// Restores an earlier state, by executing the first `count` commands in a new lab.
    fn lab_after(&self, count: usize) -> Result<Lab, SyntaxError> {
        let mut lab = Lab::new();
        for frame in &self.frames[..count] {
            lab.execute(&frame.command)?;
        }
        Ok(lab)
    }

    /// Keeps the first `count` frames, and continues with `lab`.
    fn truncate(&mut self, count: usize, lab: Lab) {
        self.lab = lab;
        self.frames.truncate(count);
        self.guided_frames = self.guided_frames.min(count);
    }
}

impl Frame {
    fn new(command: String, mut output: CommandOutput, snapshot: Option<LabSnapshot>) -> Self {
        let mut counts = [0; MessageTopic::ALL.len()];
        output.messages.retain(|message| {
            let count = &mut counts[message.topic as usize];
            *count += 1;
            *count <= MESSAGES_PER_TOPIC_MAX
        });
        output.messages.shrink_to_fit();
        let is_truncated = |topic: &MessageTopic| counts[*topic as usize] > MESSAGES_PER_TOPIC_MAX;
        let truncated_topics = MessageTopic::ALL.into_iter().filter(is_truncated).collect();
        let frame = Self { command, output, truncated_topics, snapshot, prediction: None, json_bytes: 0 };
        Self { json_bytes: page::to_json(&frame).len(), ..frame }
    }
}
