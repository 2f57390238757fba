//! Warnings about an unoptimized build, such as that of `cargo run`. In other builds, these functions do
//! nothing.

use super::output;

/// `cfg!(debug_assertions)` would also be true in the `long` profile, which is optimized.
const IS_UNOPTIMIZED: bool = matches!(env!("CHINWAG_OPT_LEVEL").as_bytes(), b"0");
const HINT: &str = "for an optimized build, use `cargo install --path .` or `cargo run --release`";

/// Warns before a measurement in real time.
pub(crate) fn warn_before_measurement() {
    warn("the measured latency, throughput and staleness are not representative");
}

/// Writes the warning to a server's log.
pub(crate) fn warn_in_log() {
    if IS_UNOPTIMIZED {
        tracing::warn!(hint = HINT, "this build is unoptimized, and serves requests slowly");
    }
}

/// Warns on standard error, and names the `consequence` for the command.
pub(crate) fn warn(consequence: &str) {
    if IS_UNOPTIMIZED {
        output::print_stderr(&format!("warning: this build is unoptimized, so {consequence}\nhint: {HINT}"));
    }
}
