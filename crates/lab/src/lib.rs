//! The lab: real chinwag nodes on a simulated network, driven by a small command language. Simulated time
//! passes only while a command runs, and the same commands always give the same output.
//!
//! ```
//! let mut lab = chinwag_lab::Lab::new();
//! for line in ["cluster a b c consistency=one", "client x at a", "client y at c", "hold a -> c"] {
//!     lab.execute(line)?;
//! }
//! assert_eq!(lab.execute("x put cart milk")?.text, "ok\n");
//! assert!(lab.execute("y get cart")?.text.starts_with("cart has no value\nstale: missed `x put cart milk`"));
//! assert_eq!(lab.execute("expect not linearizable")?.unmet_expectation, None);
//! # Ok::<_, chinwag_lab::SyntaxError>(())
//! ```
//!
//! In reading order: `language` parses a line into a command, `session` passes the command to `simulation`,
//! and `simulation` executes it on a [`SimCluster`](chinwag_sim::SimCluster). `messages` records
//! and holds the nodes' messages, which `diagram` draws. `history` records the clients' requests for the
//! consistency checker. `script`, `check`, `lesson` and `challenge` handle whole files.
//! `web` shows a lab in a browser, and `dev` runs the same commands on a live cluster for applications.
//! `application` lets an application in another process use a simulated cluster.
//!
//! This crate is internal to chinwag, and has no stable API.

mod application;
mod challenge;
mod check;
mod dev;
mod diagram;
mod failure;
mod history;
mod http;
mod language;
mod lesson;
mod messages;
mod names;
mod script;
mod session;
mod simulation;
mod text;
mod web;

pub use application::{ExperimentLoader, serve_application};
pub use challenge::{BuiltInChallenge, CHALLENGES, Challenge, ChallengeError};
pub use check::{ScriptCheck, ScriptProblem, junit_report};
pub use dev::{DevCluster, DevController, DevDescription, DevError, DevNodeUrls, DevSettings};
pub use language::{SyntaxError, reference_page};
pub use lesson::{LESSONS, Lesson, LessonStep};
pub use messages::{LabMessage, MessageState, MessageTopic};
pub use script::{Script, ScriptError, ScriptLine};
pub use session::{CommandOutput, Lab, OutputFile};
pub use simulation::{
    ClientSnapshot, KeySnapshot, LabSnapshot, LinkSnapshot, NodeSnapshot, ProcessState, VersionSnapshot,
};
pub use text::{quote, wrap};
pub use web::{LabGuide, LabRecording, LabServer, RecordingError};
