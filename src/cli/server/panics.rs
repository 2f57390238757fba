//! The panic hook of long-running servers.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::{panic, process, thread};

/// The exit code after a panic. It is the code with which a Rust program ends when its main thread panics.
const EXIT_CODE: i32 = 101;

/// Installs a hook that logs a panic in any thread or task and exits the process, whether or not the build
/// unwinds.
///
/// A server that has lost a task would otherwise keep running and report itself healthy. Exiting at once is
/// safe, because the storage engine recovers from a crash at any point.
pub(super) fn exit_on_panic() {
    panic::set_hook(Box::new(|panic| {
        let message = panic.payload_as_str().unwrap_or("no message");
        let location = panic.location().map_or_else(|| "an unknown location".to_owned(), ToString::to_string);
        let thread = thread::current();
        let mut report = format!(
            "thread {} panicked at {location}: {message}. This is a bug in chinwag; exiting",
            thread.name().unwrap_or("<unnamed>")
        );
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            report.push_str(&format!("\n{backtrace}"));
        }
        if tracing::enabled!(tracing::Level::ERROR) {
            tracing::error!("{report}");
        } else {
            crate::cli::output::print_error(&report, None);
        }
        process::exit(EXIT_CODE);
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Set in the child process that panics.
    const CHILD: &str = "CHINWAG_TEST_PANIC";

    #[test]
    fn a_panic_in_a_detached_task_is_reported_and_ends_the_process() {
        if std::env::var_os(CHILD).is_some() {
            exit_on_panic();
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            // Without the hook, tokio catches the panic and this process succeeds.
            drop(runtime.block_on(runtime.spawn(async { panic!("the task is broken") })));
            return;
        }
        let this_test = thread::current().name().unwrap().to_owned();
        let child = process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", &this_test, "--nocapture"])
            .env(CHILD, "1")
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&child.stderr);
        assert_eq!(child.status.code(), Some(EXIT_CODE), "{stderr}");
        assert!(
            stderr.contains(concat!("panicked at ", file!())) && stderr.contains("the task is broken"),
            "{stderr}"
        );
    }
}
