//! Test helpers for child processes that end with the test, and for polling until a condition holds.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::panic::Location;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, WaitOptions, waitpid};
use serde_json::Value;
use tokio::time::{Instant, sleep};

/// The binary under test.
const CHINWAG: &str = env!("CARGO_BIN_EXE_chinwag");
/// The timeout of every wait in a test. It is far longer than even a loaded machine needs.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The polling interval for a process's exit.
const PROCESS_POLL_INTERVAL: Duration = Duration::from_millis(5);
const STATE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns a `chinwag` command without the `CHINWAG_*` variables that the developer's shell may have set.
pub(crate) fn chinwag() -> Command {
    let mut command = Command::new(CHINWAG);
    for (variable, _) in
        std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"CHINWAG_"))
    {
        command.env_remove(variable);
    }
    // The default depends on the machine.
    command.env("CHINWAG_GATEWAY_THREADS", "2").stdin(Stdio::null());
    command
}

/// A child process, killed when dropped.
#[derive(Debug)]
pub(crate) struct Process(Child);

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().unwrap_or_else(|error| {
            let program = command.get_program().display();
            panic!("cannot start {program}: {error}; `.ci/run long` installs the programs of the long suite")
        }))
    }

    /// Starts a server, and waits until it prints a line that contains `marker`. Also returns the rest of
    /// that line.
    pub(crate) async fn spawn_until_output(command: &mut Command, marker: &str) -> (Self, String) {
        let stdout = tempfile::NamedTempFile::new().expect("a temporary file can be made");
        let process = Self::spawn(command.stdout(stdout.reopen().expect("it is there")));
        let mut rest = None;
        wait_until(marker, async || {
            let text = std::fs::read_to_string(&stdout).unwrap_or_default();
            rest = text.split_once(marker).and_then(|(_, tail)| Some(tail.split_once('\n')?.0.to_owned()));
            satisfied(rest.is_some(), text)
        })
        .await;
        (process, rest.unwrap_or_default())
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    /// Sends the signal with this name, such as `TERM`.
    pub(crate) fn signal(&self, signal: &str) {
        let kill = format!("kill -{signal} {}", self.id());
        assert!(
            Command::new("sh").args(["-c", &kill]).status().is_ok_and(|it| it.success()),
            "{kill} failed"
        );
    }

    /// Sends SIGSTOP, and waits until all threads have stopped. On a busy machine, they run for a while after the signal.
    pub(crate) fn pause(&self) {
        self.signal("STOP");
        let (_, status) = waitpid(Some(Pid::from_child(&self.0)), WaitOptions::UNTRACED).unwrap().unwrap();
        assert!(status.stopped(), "{status:?}");
    }

    /// Returns the exit status, if the process has exited.
    pub(crate) fn try_wait(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().expect("a child process can be waited for")
    }

    /// Sends SIGKILL, and waits until the process has exited and released its sockets and locks.
    pub(crate) fn kill(&mut self) {
        // The process may have exited already.
        self.0.kill().ok();
        self.0.wait().expect("a killed process ends");
    }

    /// Closes the process's standard input, and waits for it to exit.
    pub(crate) fn close_input_and_wait(&mut self) {
        drop(self.0.stdin.take());
        self.0.wait().expect("a child process can be waited for");
    }

    /// Waits for the process to exit. Panics if that takes longer than `timeout`.
    pub(crate) async fn wait(&mut self, timeout: Duration) -> ExitStatus {
        let started = Instant::now();
        loop {
            if let Some(status) = self.try_wait() {
                return status;
            }
            assert!(started.elapsed() < timeout, "the process is still running after {timeout:?}");
            sleep(PROCESS_POLL_INTERVAL).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: String,
}

impl CommandOutput {
    /// Runs `command` to completion, with `input` on its standard input.
    pub(crate) async fn run(command: &mut Command, input: &[u8]) -> Self {
        // Unlike pipes, files never block the writer, and reach their end without being closed.
        let file = || tempfile::tempfile().expect("a temporary file can be made");
        let duplicate = |file: &File| file.try_clone().expect("a file can be duplicated");
        let mut stdin = file();
        let mut stdout = file();
        let mut stderr = file();
        stdin.write_all(input).expect("a temporary file can be written");
        stdin.rewind().expect("a file can be rewound");
        command.stdin(stdin).stdout(duplicate(&stdout)).stderr(duplicate(&stderr));
        let status = Process::spawn(command).wait(WAIT_TIMEOUT).await;
        let stdout = contents(&mut stdout);
        let stderr = contents(&mut stderr);
        Self { code: status.code(), stdout, stderr: String::from_utf8_lossy(&stderr).into_owned() }
    }

    /// Returns the standard output. Panics unless the command succeeded.
    pub(crate) fn text(&self) -> &str {
        assert_eq!(self.code, Some(0), "{self:?}");
        std::str::from_utf8(&self.stdout).expect("what is printed here is text")
    }

    /// Parses the standard output as one JSON value, whatever the exit code.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.stdout).unwrap_or_else(|error| panic!("no JSON ({error}): {self:?}"))
    }

    /// Parses the standard output as one JSON value per line. Panics unless the command succeeded.
    pub(crate) fn json_lines(&self) -> Vec<Value> {
        let line = |line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        self.text().lines().map(line).collect()
    }

    /// Asserts that the exit code is `code`, and that standard error contains each of `words`.
    #[track_caller]
    pub(crate) fn assert_failed(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, Some(code), "{self:?}");
        for word in words {
            assert!(self.stderr.contains(word), "nothing is said of `{word}`: {}", self.stderr);
        }
    }
}

fn contents(file: &mut File) -> Vec<u8> {
    let mut bytes = Vec::new();
    file.rewind().expect("a file can be rewound");
    file.read_to_end(&mut bytes).expect("a temporary file can be read");
    bytes
}

/// Polls `check` until it returns `Ok`. After `WAIT_TIMEOUT`, panics with the last error, which describes the
/// observed state.
#[track_caller]
pub(crate) fn wait_until<T>(
    description: &str,
    mut check: impl AsyncFnMut() -> Result<T, String>,
) -> impl Future<Output = T> {
    let caller = Location::caller();
    async move {
        let started = Instant::now();
        loop {
            let observed = match check().await {
                Ok(value) => return value,
                Err(observed) => observed,
            };
            let waited = started.elapsed();
            assert!(
                waited < WAIT_TIMEOUT,
                "{caller}: waited {WAIT_TIMEOUT:?} until {description}; last seen: {observed}"
            );
            sleep(STATE_POLL_INTERVAL).await;
        }
    }
}

/// Returns one of the sizes in a process's `status` file (see proc(5)) in MiB, or `None` without `/proc`.
pub(crate) fn resident_mib(pid: u32, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    Some(status.split_once(field)?.1.split_whitespace().next()?.parse::<u64>().ok()? >> 10)
}

/// Builds the result of a `wait_until` check: `Ok` if `condition`, and otherwise a description of `observed`.
pub(crate) fn satisfied(condition: bool, observed: impl std::fmt::Debug) -> Result<(), String> {
    if condition { Ok(()) } else { Err(format!("{observed:?}")) }
}
