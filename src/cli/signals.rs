//! Signal handling for long-running commands.
//!
//! SIGINT (Ctrl-C), SIGTERM and a hangup of the terminal request a graceful shutdown. SIGQUIT (`Ctrl-\`)
//! keeps its default action, an immediate exit with a core dump. A server treats a SIGHUP that does not come
//! from its terminal as a request to reload its files.
//!
//! Until a command listens for a shutdown signal, that signal ends the process at once. This also holds for process 1 of
//! a container, to which the kernel delivers no signal that lacks a handler.

use std::ffi::c_int;
use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::{SigId, flag, low_level};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The handlers that stand in for the default actions in process 1, each with its signal.
static DEFAULT_HANDLERS: Mutex<Vec<(c_int, SigId)>> = Mutex::new(Vec::new());

/// In process 1, makes the terminating signals end the process with the exit code that a shell reports for them. The
/// program calls this function before anything else.
pub(crate) fn emulate_default_actions() -> io::Result<()> {
    if std::process::id() != 1 {
        return Ok(());
    }
    for number in [SIGTERM, SIGINT, SIGHUP, SIGQUIT] {
        if !is_ignored(SignalKind::from_raw(number)) {
            let handler = flag::register_conditional_shutdown(number, 128 + number, Arc::new(true.into()))?;
            DEFAULT_HANDLERS.lock().push((number, handler));
        }
    }
    Ok(())
}

/// Ends the emulation of the default actions of `signals`. Call this function after installing a handler for them.
pub(crate) fn take_over(signals: &[c_int]) {
    for (_, handler) in DEFAULT_HANDLERS.lock().extract_if(.., |(number, _)| signals.contains(number)) {
        low_level::unregister(handler);
    }
}

fn listen(kind: SignalKind) -> io::Result<Signal> {
    signal(kind).inspect(|_| take_over(&[kind.as_raw_value()]))
}

/// Waits for SIGINT (Ctrl-C). Fails if the signal handler cannot be installed.
pub(crate) async fn interrupt_signal() -> io::Result<()> {
    listen(SignalKind::interrupt())?.recv().await;
    Ok(())
}

/// Waits for the first shutdown signal. Fails if the signal handlers cannot be installed.
pub(crate) async fn shutdown_signal() -> io::Result<()> {
    ShutdownSignals::new()?.recv().await;
    Ok(())
}

/// Listens for the shutdown signals. Until a listener is created, each of these signals terminates the
/// process at once.
#[derive(Debug)]
pub(crate) struct ShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if the process inherited SIGHUP as ignored, as under `nohup`, and so is meant to outlive its
    /// terminal.
    hangup: Option<Signal>,
}

impl ShutdownSignals {
    pub(crate) fn new() -> io::Result<Self> {
        let hangup = SignalKind::hangup();
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: if is_ignored(hangup) { None } else { Some(listen(hangup)?) },
        })
    }

    /// Waits for the next shutdown signal.
    pub(crate) async fn recv(&mut self) {
        let Self { interrupt, terminate, hangup } = self;
        let hung_up = async {
            match hangup {
                Some(signal) => signal.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = hung_up => {}
        }
    }
}

/// The action that a signal or the refresh timer asks of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerAction {
    Shutdown,
    /// Reopen the log and reread all files.
    Reload,
    /// Reread the secret and the certificate. This happens periodically, because the tools that renew them in
    /// a container send no signal.
    Refresh,
}

/// Turns signals and a refresh timer into a server's actions.
#[derive(Debug)]
pub(crate) struct ServerSignals {
    pub(crate) shutdown: ShutdownSignals,
    hangup: Signal,
    ends_with_terminal: bool,
    is_starting: Arc<AtomicBool>,
}

impl ServerSignals {
    const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

    /// Starts listening. Until the server has [started](Self::mark_started), a reload is postponed, and a shutdown
    /// signal ends the process at once and with success. A recovery may be interrupted at any point.
    pub(crate) fn new() -> io::Result<Self> {
        let ends_with_terminal = !is_ignored(SignalKind::hangup()) && has_terminal();
        let is_starting = Arc::new(AtomicBool::new(true));
        for number in [SIGINT, SIGTERM].into_iter().chain(ends_with_terminal.then_some(SIGHUP)) {
            flag::register_conditional_shutdown(number, 0, is_starting.clone())?;
        }
        let shutdown = ShutdownSignals { hangup: None, ..ShutdownSignals::new()? };
        Ok(Self { shutdown, hangup: listen(SignalKind::hangup())?, ends_with_terminal, is_starting })
    }

    /// Makes all later shutdowns graceful. Call this method before announcing the server, because a script that reads
    /// the announcement may stop the server at once.
    pub(crate) fn mark_started(&self) {
        self.is_starting.store(false, Ordering::SeqCst);
    }

    pub(crate) async fn next(&mut self) -> ServerAction {
        let action = tokio::select! {
            biased;
            () = self.shutdown.recv() => return ServerAction::Shutdown,
            _ = self.hangup.recv() => ServerAction::Reload,
            () = tokio::time::sleep(Self::REFRESH_INTERVAL) => return ServerAction::Refresh,
        };
        if self.ends_with_terminal && !has_terminal() { ServerAction::Shutdown } else { action }
    }
}

/// Whether any standard stream is a terminal. A terminal that has hung up no longer counts as one.
fn has_terminal() -> bool {
    io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal()
}

/// Whether this process ignores a signal, according to the `SigIgn` field of `status` in proc(5). Returns
/// `false` on systems without that file.
pub(crate) fn is_ignored(kind: SignalKind) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    ignores(&status, kind.as_raw_value())
}

fn ignores(status: &str, signal: i32) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| (mask >> (signal - 1)) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_parsed_from_sigign_mask() {
        let status = "Name:\tchinwag\nSigBlk:\t0000000000000001\nSigIgn:\t0000000000001002\n";
        assert_eq!([1, 2, 13].map(|signal| ignores(status, signal)), [false, true, true]);
        assert!(!ignores("", 1), "nobody says so");
    }
}
