//! The process of an adapter: its pipes, its shutdown, and the report of its failure.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::connection::{AdapterConnection, CLOSE_TIMEOUT};
use crate::error::{AdapterFault, ExternalStoreError};
use crate::stores::StoreUrl;

const RESPONSE_BYTES_MAX: u64 = 64 << 20;
/// The number of lines of standard error that are kept, and the length at which a line is split.
const STDERR_LINES: usize = 20;
const STDERR_LINE_BYTES_MAX: u64 = 1000;
/// The time that a failed adapter has to clean up and exit.
const FAILED_EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `work` with a connection to a new adapter process, and then stops that process. A failure of the
/// adapter ends `work` early, and replaces its result. The passwords of `url` are removed from the adapter's
/// errors and logs.
pub(super) async fn supervise<T>(
    program: &OsString,
    arguments: &[OsString],
    url: Option<&StoreUrl>,
    work: impl AsyncFnOnce(&Arc<AdapterConnection>) -> Result<T, ExternalStoreError>,
) -> Result<T, ExternalStoreError> {
    let mut process =
        AdapterProcess::spawn(Command::new(program).args(arguments), url).map_err(|source| {
            ExternalStoreError::AdapterProgram { program: program.display().to_string(), source }
        })?;
    let connection = &process.connection;
    let outcome = tokio::select! {
        biased;
        result = Box::pin(work(connection)) => connection.fault_before_close().map_or(Ok(result), Err),
        Some(fault) = connection.monitor() => Err(fault),
    };
    // The end of its standard input tells the adapter to clean up and exit.
    process.stdin_task.abort();
    let exit =
        timeout(if outcome.is_ok() { CLOSE_TIMEOUT } else { FAILED_EXIT_TIMEOUT }, process.child.wait())
            .await;
    let stderr = process.kill().await;
    let fault = match (outcome, exit) {
        (Ok(result), _) => return result,
        (Err(AdapterFault::ClosedPipe), Ok(Ok(status))) => AdapterFault::Exited(status),
        (Err(fault), _) => fault,
    };
    Err(ExternalStoreError::AdapterFailed { fault, stderr })
}

struct AdapterProcess {
    group: ProcessGroup,
    child: Child,
    connection: Arc<AdapterConnection>,
    stderr_tail: Arc<Mutex<VecDeque<String>>>,
    stdin_task: AbortOnDropHandle<()>,
    _stdout_task: AbortOnDropHandle<()>,
    stderr_task: AbortOnDropHandle<()>,
}

impl AdapterProcess {
    fn spawn(command: &mut Command, url: Option<&StoreUrl>) -> io::Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // A separate process group includes the adapter's children, and does not receive Ctrl-C.
        let mut child = command.process_group(0).spawn()?;
        let leader =
            child.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("a new child has an id");
        let stdin = child.stdin.take().expect("standard input is piped");
        let stdout = child.stdout.take().expect("standard output is piped");
        let stderr = child.stderr.take().expect("standard error is piped");
        let (sender, lines) = mpsc::unbounded_channel();
        let connection = Arc::new(AdapterConnection::new(sender, url.cloned()));
        let stderr_tail = Arc::default();
        Ok(Self {
            stdin_task: spawn(write_requests(lines, stdin, connection.clone())),
            _stdout_task: spawn(read_responses(stdout, connection.clone())),
            stderr_task: spawn(read_stderr(stderr, Arc::clone(&stderr_tail), connection.clone())),
            group: ProcessGroup(leader),
            child,
            connection,
            stderr_tail,
        })
    }

    /// Kills the process group, and returns the last lines of standard error.
    async fn kill(mut self) -> String {
        drop(self.group);
        // A descendant that has left the group can keep the pipe open.
        timeout(FAILED_EXIT_TIMEOUT, async { tokio::join!(self.child.wait(), self.stderr_task) }).await.ok();
        self.stderr_tail.lock().make_contiguous().join("\n")
    }
}

/// A process group that is killed when this value is dropped.
struct ProcessGroup(Pid);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // The call fails if all processes have already exited.
        kill_process_group(self.0, Signal::KILL).ok();
    }
}

fn spawn(task: impl Future<Output = ()> + Send + 'static) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(task))
}

async fn write_requests(
    mut lines: mpsc::UnboundedReceiver<String>,
    mut stdin: ChildStdin,
    connection: Arc<AdapterConnection>,
) {
    while let Some(line) = lines.recv().await {
        if stdin.write_all(line.as_bytes()).await.is_err() {
            connection.fail(AdapterFault::ClosedPipe);
        }
    }
}

async fn read_responses(stdout: ChildStdout, connection: Arc<AdapterConnection>) {
    let mut stdout = BufReader::new(stdout);
    while let Some(line) = read_line(&mut stdout, RESPONSE_BYTES_MAX).await {
        if let Err(fault) = connection.receive(&line) {
            connection.fail(fault);
        }
    }
    connection.fail(AdapterFault::ClosedPipe);
}

async fn read_stderr(
    stderr: ChildStderr,
    tail: Arc<Mutex<VecDeque<String>>>,
    connection: Arc<AdapterConnection>,
) {
    let mut stderr = BufReader::new(stderr);
    while let Some(line) = read_line(&mut stderr, STDERR_LINE_BYTES_MAX).await {
        let line = connection.redact(String::from_utf8_lossy(&line).trim_end());
        tracing::info!(target: "adapter", "{line}");
        let mut tail = tail.lock();
        if tail.len() == STDERR_LINES {
            tail.pop_front();
        }
        tail.push_back(line);
    }
}

/// Reads a line, or its first `limit` bytes. Returns `None` if the pipe is closed.
async fn read_line(pipe: &mut BufReader<impl AsyncRead + Unpin>, limit: u64) -> Option<Vec<u8>> {
    let mut line = Vec::new();
    let len = pipe.take(limit).read_until(b'\n', &mut line).await.ok()?;
    (len > 0).then_some(line)
}
