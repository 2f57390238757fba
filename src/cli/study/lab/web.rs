//! `chinwag lab --web` and `chinwag lab --html`.

use std::path::Path;

use chinwag_lab::{LabGuide, LabRecording, LabServer, RecordingError};

use super::{LabError, write_file};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;

impl Diagnostic for RecordingError {
    fn hint(&self) -> Option<String> {
        Self::hint(self).map(str::to_owned)
    }
}

/// Serves the lab's page until the process is interrupted.
pub(super) fn serve(port: u16, guide: Option<LabGuide>) -> Result<Exit, CliError> {
    let server = LabServer::bind(port).map_err(|error| LabError::Listen(port, error))?;
    let recording = guide.map_or_else(LabRecording::sandbox, LabRecording::start)?;
    output::print(&format!("The lab is running at {}\n", server.url()))?;
    output::print_stderr("Open that address in a browser. Ctrl-C stops the lab.");
    server.serve(recording);
    Ok(Exit::Success)
}

/// Runs the commands of `guide`, and writes their replay.
pub(super) fn write_replay(guide: LabGuide, destination: &Path) -> Result<(), CliError> {
    let mut recording = LabRecording::start(guide)?;
    recording.finish_guide()?;
    write_file(destination, &recording.to_html())?;
    output::print_stderr(&format!("wrote {}", destination.display()));
    Ok(())
}
