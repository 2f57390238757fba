//! The command that runs under a lock, with all its descendants.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::sync::Arc;
use std::{io, thread};

use chinwag_client::RegisterVersion;
use rustix::process::{Pid, Signal, getpid};
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::iterator::{Handle, SignalsInfo};
use signal_hook::low_level::raise;
use signal_hook::low_level::siginfo::{Cause, Origin};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::exit_of;
use super::processes::{self, ProcessTable};
use super::supervisor::{KILL_INTERVAL, supervised};
use crate::cli::failure::Exit;
use crate::cli::signals::take_over;

/// A terminal sends these signals to the whole process group, so the command has already received them.
const FROM_TERMINAL: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::WINCH];
/// The job-control signals that stop a process.
const STOPPING: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];

/// A running command. It runs under a supervisor, which is the direct child of this process. The signals that
/// this process receives are forwarded to the job.
pub(super) struct Job {
    child: Child,
    processes: Arc<JobProcesses>,
    forwarding: Handle,
}

/// Identifies the processes that belong to a job.
struct JobProcesses {
    child: Pid,
    /// The children that this process had before the job started. It inherits them from a shell that runs
    /// `exec chinwag register lock`.
    unrelated: Vec<Pid>,
}

impl Job {
    /// Starts `command` with the fencing token in its environment.
    pub(super) fn start(command: &[OsString], fencing_token: RegisterVersion) -> io::Result<Self> {
        let forwarded = processes::forwarded_signals();
        let mut signals = SignalsInfo::<WithOrigin>::new(&forwarded)?;
        take_over(&forwarded);
        processes::adopt_orphans()?;
        let unrelated = ProcessTable::read().children(getpid()).to_vec();
        let child = Command::from(supervised(command))
            .env("CHINWAG_FENCING_TOKEN", fencing_token.to_string())
            .spawn()?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let job_processes = Arc::new(JobProcesses { child: pid.expect("a new child has a pid"), unrelated });
        let job = Self { child, processes: job_processes.clone(), forwarding: signals.handle() };
        thread::spawn(move || signals.forever().for_each(|origin| job_processes.forward(&origin)));
        Ok(job)
    }

    /// Waits until no process of the job is left, and returns the command's exit code. Cancel-safe.
    pub(super) async fn wait(&mut self) -> io::Result<Exit> {
        let status = self.child.wait().await?;
        self.forwarding.close();
        // The child is the supervisor, which normally exits only after all of the job's processes have ended.
        // If a signal killed the supervisor, some of them may still be running, so kill them here.
        if status.signal().is_some() {
            self.kill().await;
        }
        Ok(exit_of(status.code(), status.signal()))
    }

    /// Sends SIGTERM to the job.
    pub(super) fn terminate(&self) {
        if self.child.id().is_some() {
            processes::send(&[self.processes.child], Signal::TERM);
        }
    }

    /// Kills every process of the job, and waits until none is left.
    pub(super) async fn kill(&mut self) {
        self.child.kill().await.ok();
        while let running @ [_, ..] = &self.processes.running()[..] {
            processes::send(running, Signal::KILL);
            sleep(KILL_INTERVAL).await;
        }
    }
}

impl JobProcesses {
    fn running(&self) -> Vec<Pid> {
        let table = ProcessTable::read();
        let children = table.children(getpid()).iter().filter(|child| !self.unrelated.contains(child));
        let children = children.copied().collect();
        table.with_descendants(children)
    }

    fn forward(&self, origin: &Origin) {
        let Some(signal) = processes::signal_of(origin.signal) else { return };
        if STOPPING.contains(&signal) {
            // A stopped `chinwag register lock` does not renew its lease, so the job must stop too.
            let mut stopped = self.running();
            stopped.push(self.child);
            processes::send(&stopped, Signal::STOP);
            raise(Signal::STOP.as_raw()).ok();
            processes::send(&stopped, Signal::CONT);
        } else if origin.cause != Cause::Kernel || !FROM_TERMINAL.contains(&signal) {
            processes::send(&[self.child], signal);
        }
    }
}
