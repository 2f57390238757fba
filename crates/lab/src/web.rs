//! The lab in a browser.
//!
//! `recording` keeps the state of the cluster after each command, and `guide` supplies the commands of a lesson
//! or a script. `page` assembles the front end, which either embeds a finished recording or sends the requests
//! of `api` to `server`.

mod api;
mod guide;
mod page;
mod recording;
mod server;

pub use guide::LabGuide;
pub use recording::{LabRecording, RecordingError};
pub use server::LabServer;
