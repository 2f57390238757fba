//! Tests that run whole simulations through the public interface.

// This makes the lints treat the helper functions as test code.
#![cfg(test)]
#![cfg_attr(
    not(feature = "long"),
    allow(dead_code, unused_imports, reason = "some helpers serve only long tests")
)]

mod advise;
#[cfg(feature = "long")]
mod calibration;
mod connections;
mod doubles;
mod experiment;
mod settings;
mod shrink;
mod stored_state;
mod swarm;
mod sweep;
mod validation;

use chinwag_observer::spec::ExperimentFile;

/// Parses the experiment file `text`. The known answers leave out the time of a sync, so a sync takes no time unless the
/// file says so.
fn parse(text: impl Into<String>) -> ExperimentFile {
    ExperimentFile::parse("x.toml", text).unwrap().with_default("simulation.sync_time", "0s")
}
