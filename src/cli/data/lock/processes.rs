//! The process tree of a locked command, and the signals that are forwarded to it. Processes are found
//! through `/proc` (proc(5)), so descendants are known only on Linux.

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::fs;

use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::SignalKind;

use crate::cli::signals::is_ignored;

/// Signals that cannot be caught, or that report a fault or a child of this process itself.
const NOT_FORWARDED: [Signal; 7] =
    [Signal::KILL, Signal::STOP, Signal::CHILD, Signal::ILL, Signal::FPE, Signal::SEGV, Signal::BUS];
/// An upper bound on signal numbers on all systems.
const SIGNAL_MAX: c_int = 127;

/// The numbers of all signals that are forwarded. A signal that this process ignores, as under `nohup`, is
/// left out, so that the command inherits that setting.
pub(super) fn forwarded_signals() -> Vec<c_int> {
    let signals = (1..=SIGNAL_MAX).filter_map(signal_of).filter(|signal| !NOT_FORWARDED.contains(signal));
    signals.map(Signal::as_raw).filter(|&number| !is_ignored(SignalKind::from_raw(number))).collect()
}

/// Returns the signal with this number, including real-time signals.
#[cfg(target_os = "linux")]
pub(super) fn signal_of(number: c_int) -> Option<Signal> {
    rustix_libc_wrappers::process::SignalExt::from_raw(number)
}

/// Returns the signal with this number.
#[cfg(not(target_os = "linux"))]
pub(super) fn signal_of(number: c_int) -> Option<Signal> {
    Signal::from_named_raw(number)
}

/// Sends `signal` to each process. Ignores errors: a process may have exited already, or belong to another
/// user.
pub(super) fn send(processes: &[Pid], signal: Signal) {
    for &process in processes {
        kill_process(process, signal).ok();
    }
}

/// A snapshot of the running processes.
pub(super) struct ProcessTable {
    children: BTreeMap<i32, Vec<Pid>>,
}

impl ProcessTable {
    pub(super) fn read() -> Self {
        let mut children = BTreeMap::<_, Vec<_>>::new();
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let pid = entry.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?));
            let parent = pid.and_then(|_| parent_if_running(&fs::read(entry.path().join("stat")).ok()?));
            if let Some((pid, parent)) = pid.zip(parent) {
                children.entry(parent).or_default().push(pid);
            }
        }
        Self { children }
    }

    pub(super) fn children(&self, parent: Pid) -> &[Pid] {
        self.children.get(&parent.as_raw_pid()).map_or(&[], Vec::as_slice)
    }

    /// Returns `roots` and all their descendants.
    pub(super) fn with_descendants(mut self, mut roots: Vec<Pid>) -> Vec<Pid> {
        let mut visited = 0;
        while let Some(parent) = roots.get(visited) {
            roots.extend(self.children.remove(&parent.as_raw_pid()).unwrap_or_default());
            visited += 1;
        }
        roots
    }
}

/// Parses the parent's pid from the contents of `/proc/PID/stat`. Returns `None` for a zombie whose threads
/// have all exited.
fn parent_if_running(stat: &[u8]) -> Option<i32> {
    // The program's name comes first, in parentheses, and may contain any bytes.
    let after_name = stat.rsplit(|&byte| byte == b')').next()?;
    let fields: Vec<_> = str::from_utf8(after_name).ok()?.split_whitespace().collect();
    let state = *fields.first()?;
    let parent = fields.get(1)?;
    let threads = *fields.get(17)?;
    parent.parse().ok().filter(|_| state != "Z" || threads != "1")
}

/// Makes this process the parent of every orphaned descendant (`PR_SET_CHILD_SUBREAPER`).
pub(super) fn adopt_orphans() -> rustix::io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    Ok(())
}

/// Asks the kernel to send `signal` to this process when its parent exits (`PR_SET_PDEATHSIG`).
pub(super) fn signal_on_parent_death(signal: Signal) -> rustix::io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(signal))?;
    #[cfg(not(target_os = "linux"))]
    let _unsupported = signal;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_pid_is_parsed_despite_odd_program_name() {
        let stat = |state, threads| format!("7 (a) R 1 (b) {state} 42 {}{threads} 0", "0 ".repeat(15));
        let parents =
            [stat("S", 1), stat("Z", 1), stat("Z", 2)].map(|text| parent_if_running(text.as_bytes()));
        assert_eq!(parents, [Some(42), None, Some(42)]);
    }
}
