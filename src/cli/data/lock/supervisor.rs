//! The two helper stages between `chinwag register lock` and its command, on Linux.
//!
//! ```text
//! chinwag register lock ─► chinwag lock-helper supervise ─► chinwag lock-helper exec, which becomes the command
//! ```
//!
//! The supervisor exists because a killed `chinwag register lock` cannot clean up. It adopts the command's
//! orphans, exits only after the last of them, and kills them all if `chinwag register lock` dies. The second
//! stage makes the command die if the supervisor is killed too.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use std::{io, thread};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, getppid, setpgid, wait};
use signal_hook::iterator::Signals;

use super::processes::{self, ProcessTable};
use super::{LockCommandError, exit_of};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;

/// The time between SIGTERM and SIGKILL for the processes that an interrupted command leaves behind.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The pause between two attempts to kill all descendants, which may have forked meanwhile.
pub(super) const KILL_INTERVAL: Duration = Duration::from_millis(10);
/// Termination requests. These signals go to all descendants, as they would from a terminal; other signals go
/// only to the command.
const TERMINATING: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

/// Internal helper process of `chinwag register lock`
#[derive(Debug, clap::Args)]
pub(crate) struct LockHelperCommand {
    stage: HelperStage,
    /// Process ID of the parent process
    parent: i32,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum HelperStage {
    Supervise,
    Exec,
}

/// Returns a process builder that runs `command` under a supervisor on Linux, and directly on other systems.
pub(super) fn supervised(command: &[OsString]) -> Command {
    if cfg!(target_os = "linux") { helper("supervise", command) } else { direct(command) }
}

fn helper(stage: &str, command: &[OsString]) -> Command {
    // This path stays valid when an upgrade replaces the binary.
    let mut helper = Command::new("/proc/self/exe");
    helper.arg0("chinwag").args(["lock-helper", stage, &std::process::id().to_string(), "--"]).args(command);
    helper
}

fn direct(command: &[OsString]) -> Command {
    let mut direct = Command::new(&command[0]);
    direct.args(&command[1..]);
    direct
}

impl LockHelperCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let outcome = match self.stage {
            HelperStage::Supervise => self.supervise(),
            HelperStage::Exec => self.exec(),
        };
        outcome.map_err(|error| LockCommandError::Run(self.command[0].clone(), error).into())
    }

    fn is_orphan(&self) -> bool {
        Pid::as_raw(getppid()) != self.parent
    }

    fn exec(&self) -> io::Result<Exit> {
        processes::signal_on_parent_death(Signal::KILL)?;
        if self.is_orphan() { Ok(Exit::Failed) } else { Err(direct(&self.command).exec()) }
    }

    fn supervise(&self) -> io::Result<Exit> {
        let always = [Signal::CHILD, Signal::CONT, Signal::TERM].map(Signal::as_raw);
        let mut signals = Signals::new(processes::forwarded_signals().into_iter().chain(always))?;
        processes::adopt_orphans()?;
        // This signal also wakes a supervisor that is stopped.
        processes::signal_on_parent_death(Signal::CONT)?;
        if self.is_orphan() {
            return Ok(Exit::Failed);
        }
        let mut tree = ProcessTree {
            command: Pid::from_child(&helper("exec", &self.command).spawn()?),
            status: None,
            is_interrupted: false,
            is_ending: false,
        };
        // The command stays in the process group of `chinwag register lock`, with its terminal. The
        // supervisor must survive a kill of that group.
        setpgid(None, None).ok();
        loop {
            for signal in signals.wait().filter_map(processes::signal_of) {
                if self.is_orphan() {
                    kill_descendants();
                } else if signal != Signal::CHILD {
                    tree.forward(signal);
                }
            }
            if let Some(status) = tree.reap() {
                return Ok(exit_of(status.exit_status(), status.terminating_signal()));
            }
        }
    }
}

/// The command and its descendants.
struct ProcessTree {
    command: Pid,
    /// The command's exit status, once it has exited.
    status: Option<WaitStatus>,
    /// Whether the command was asked to terminate, or was killed by a signal.
    is_interrupted: bool,
    /// Whether the remaining processes have been sent SIGTERM.
    is_ending: bool,
}

impl ProcessTree {
    fn forward(&mut self, signal: Signal) {
        let is_terminating = TERMINATING.contains(&signal);
        self.is_interrupted |= is_terminating;
        let is_for_all = is_terminating || self.status.is_some();
        processes::send(&if is_for_all { descendants() } else { vec![self.command] }, signal);
    }

    /// Reaps the children that have exited. Returns the command's status once no descendant is left.
    fn reap(&mut self) -> Option<WaitStatus> {
        let was_running = self.status.is_none();
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((child, status))) if child == self.command => {
                    self.is_interrupted |= status.signaled();
                    self.status = Some(status);
                }
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => break,
                Err(_no_child) => return self.status,
            }
        }
        if self.status.is_some() && self.is_interrupted && !self.is_ending {
            self.is_ending = true;
            processes::send(&descendants(), Signal::TERM);
            thread::spawn(|| {
                thread::sleep(GRACE_PERIOD);
                kill_descendants();
            });
        } else if self.status.is_some() && was_running {
            output::print_stderr(
                "the command has exited; holding the lock until its background processes exit",
            );
        }
        None
    }
}

fn descendants() -> Vec<Pid> {
    let table = ProcessTable::read();
    let children = table.children(getpid()).to_vec();
    table.with_descendants(children)
}

fn kill_descendants() {
    while let running @ [_, ..] = &descendants()[..] {
        processes::send(running, Signal::KILL);
        thread::sleep(KILL_INTERVAL);
    }
}
