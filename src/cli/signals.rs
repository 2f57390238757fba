//! Signal handling for long-running commands.
//!
//! SIGINT (Ctrl-C), SIGTERM and a hangup of the terminal request a graceful shutdown. SIGQUIT (`Ctrl-\`)
//! keeps its default action, an immediate exit with a core dump. A server treats a SIGHUP that does not come
//! from its terminal as a request to reload its files.

use std::io::{self, IsTerminal};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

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
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: if is_ignored(hangup) { None } else { Some(signal(hangup)?) },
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
}

impl ServerSignals {
    const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

    pub(crate) fn new() -> io::Result<Self> {
        let mut shutdown = ShutdownSignals::new()?;
        let ends_with_terminal = shutdown.hangup.take().is_some() && has_terminal();
        Ok(Self { shutdown, hangup: signal(SignalKind::hangup())?, ends_with_terminal })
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
