//! What asks a command that runs for long to end: Ctrl-C, the polite kill, and the end of the terminal it was started in.
//! SIGQUIT (Ctrl-\) is left to the system, for who wants the process gone at once, with a core dump. A server takes SIGHUP
//! from anybody but its terminal as the wish that it read its files again.

use std::io::{self, IsTerminal};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Waits for the first of them. An error says that they cannot be waited for.
pub(crate) async fn shutdown_signal() -> io::Result<()> {
    ShutdownSignals::new()?.recv().await;
    Ok(())
}

/// The signals, from now on: until there is one of these, each of them ends the process at once.
#[derive(Debug)]
pub(crate) struct ShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if whoever started the process had it ignored, as `nohup` does: it is to outlive its terminal.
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

    /// Waits for the next one.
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

/// What a server is to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerAction {
    Shutdown,
    /// Reopen its log and read all its files again.
    Reload,
    /// Read its secret and certificate again. Whatever renews them in a container sends no signal.
    Refresh,
}

/// Where a server's orders come from.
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

/// One that has hung up is none.
fn has_terminal() -> bool {
    io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal()
}

/// Whether this process ignores a signal, as the kernel says in the field `SigIgn` of proc(5)'s `status`. Where there is no such
/// file it is taken to heed it.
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
