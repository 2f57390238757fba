//! `chinwag lab --web` and `chinwag lab --html`.

use std::path::Path;

use chinwag_lab::{LabGuide, LabRecording, LabServer, Lesson, RecordingError, Script};

use super::{LabCommand, LabError, load_script, run_script, source_name, write_file};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;

impl Diagnostic for RecordingError {
    fn hint(&self) -> Option<String> {
        Self::hint(self).map(str::to_owned)
    }
}

/// Serves the lab's page until the process is interrupted.
pub(super) fn serve(port: u16, lesson: Option<&Lesson>, script: Option<&Path>) -> Result<Exit, CliError> {
    let server = LabServer::bind(port).map_err(|error| LabError::Listen(port, error))?;
    let recording = match (lesson, script) {
        (Some(lesson), _) => LabRecording::start(LabGuide::from_lesson(lesson))?,
        (None, Some(path)) => LabRecording::start(script_guide(&load_script(path)?, path))?,
        (None, None) => LabRecording::sandbox()?,
    };
    output::print(&format!("The lab is running at {}\n", server.url()))?;
    output::print_stderr("Open that address in a browser. Ctrl-C stops the lab.");
    server.serve(recording);
    Ok(Exit::Success)
}

/// Writes the replay of the command's lesson or script. A script first runs as usual, so that its output, its
/// files and its exit code are the same as without `--html`.
pub(super) fn write_replay(command: &LabCommand, destination: &Path) -> Result<Exit, CliError> {
    let (guide, exit) = if let Some(lesson) = command.lesson {
        (LabGuide::from_lesson(lesson), Exit::Success)
    } else {
        let path = command.script_path();
        let script = load_script(path)?;
        (script_guide(&script, path), run_script(&script, path, command.echo)?)
    };
    let mut recording = LabRecording::start(guide)?;
    recording.finish_guide()?;
    write_file(destination, &recording.to_html())?;
    output::print_stderr(&format!("wrote {}", destination.display()));
    Ok(exit)
}

/// Returns the script's guide. The default title omits the directory, because a replay may be published.
fn script_guide(script: &Script, path: &Path) -> LabGuide {
    LabGuide::from_script(script, &source_name(path.file_name().map_or(path, Path::new)))
}
