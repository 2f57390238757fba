//! `chinwag lag`: measures how long the replicas of a running store take to show a write.

mod endpoint;
mod text;

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use chinwag_adapters::{ExternalStoreError, LagMonitor, LagReport, LagSettings, LagVerdict};
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::time::sleep;

use super::experiment::ExperimentCommandError;
use super::experiment::external_target::{ExternalTarget, LoadedStore, TargetParser};
use super::store_access::StoreAccessArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;

const DEFAULT_DURATION: Duration = Duration::from_secs(20);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Measure how far the replicas of a running store are behind
///
/// The command discovers the replicas from the URL that your application uses. It writes one key of its own
/// to the primary, and reads that key from each replica until the replica shows the write. The report has the
/// lag of these small writes at each replica, and the resolution of the measurement. The command follows
/// failovers, changes no setting and no schema, and deletes its data at the end. If the store needs a table
/// or privileges, the command prints the statements to run once (see docs/how-to/lag.md).
///
/// Exits with 4 if no replica was found, if a replica was not measured or did not catch up, or if --max-lag
/// cannot be decided. Exits with 5 if --max-lag was exceeded.
#[derive(Debug, clap::Args)]
#[command(mut_arg("tls_ca", |arg| arg.hide_short_help(false)))]
#[command(after_long_help = "Examples:
  # Measure the standbys of PostgreSQL
  chinwag lag postgres://app@db.example.com/shop

  # Fail a script if a replica that Sentinel knows is more than half a second behind
  chinwag lag redis+sentinel://10.0.0.1,10.0.0.2/mymaster --max-lag 500ms

  # Keep running, and serve Prometheus metrics
  chinwag lag rediss://cache.example.com --tls-ca ca.pem --listen 127.0.0.1:7090")]
pub(crate) struct LagCommand {
    /// URL of the store: postgres, mysql, redis, redis+sentinel, valkey, mongodb, etcd, couchdb or chinwag
    ///
    /// The URL may list a reader endpoint, and nodes that cannot be discovered, separated by commas.
    /// `exec:PROGRAM URL` uses your own adapter. The environment variable keeps a password out of the process
    /// list.
    #[arg(value_name = "URL", env = "CHINWAG_STORE", hide_env_values = true)]
    #[arg(value_parser = TargetParser(str::parse))]
    store: ExternalTarget,

    /// Time for which to write [default: 20s, or no limit with --listen]
    ///
    /// The replicas then have up to 10 s to show the last writes. Ctrl-C ends the run early, with a report.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    duration: Option<Duration>,

    /// Exit with 5 if a read misses a write that is older than this
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    max_lag: Option<Duration>,

    /// Keep running, and serve Prometheus metrics at this address, without authentication
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,

    /// Mean time between two writes
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "200ms")]
    interval: Duration,

    /// Timeout of each request
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "3s")]
    timeout: Duration,

    /// Print the report as JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    access: StoreAccessArgs,
}

#[derive(Debug, thiserror::Error)]
enum LagCommandError {
    #[error("expected a time from 10ms to 1 year, such as 500ms or 2m")]
    InvalidTime,
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, #[source] io::Error),
}

impl Diagnostic for LagCommandError {
    fn hint(&self) -> Option<String> {
        matches!(self, Self::Listen(..)).then(|| "choose another address with --listen".to_owned())
    }
}

#[derive(Serialize)]
struct JsonReport<'a> {
    store: String,
    #[serde(flatten)]
    report: &'a LagReport,
    visible_within_ms: Option<f64>,
}

fn parse_time(text: &str) -> Result<Duration, LagCommandError> {
    let range = Duration::from_millis(10)..=Duration::from_hours(366 * 24);
    humantime::parse_duration(text)
        .ok()
        .filter(|time| range.contains(time))
        .ok_or(LagCommandError::InvalidTime)
}

impl LagCommand {
    /// Whether the command runs as a service, and therefore logs changes of the store.
    pub(crate) fn is_continuous(&self) -> bool {
        self.listen.is_some()
    }

    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        if !self.store.is_already_running() {
            return Err(ExternalStoreError::NotRunning.into());
        }
        self.store.with_store(Some(&self.access), async |loaded| self.measure(loaded).await).await
    }

    async fn measure(&self, loaded: &LoadedStore<'_>) -> Result<Exit, CliError> {
        let duration = self.duration.or_else(|| (!self.is_continuous()).then_some(DEFAULT_DURATION));
        let monitor =
            LagMonitor::new(LagSettings { duration, interval: self.interval, timeout: self.timeout });
        let listener = self.bind().await?;
        let (context, _data) = loaded.new_context()?;
        let meanwhile = async {
            match (&listener, duration) {
                (Some(listener), _) => endpoint::serve(listener, &monitor).await,
                (None, Some(duration)) if !self.json => show_progress(&monitor, duration).await,
                (None, _) => pending().await,
            }
        };
        let result = tokio::select! {
            biased;
            result = monitor.run(&loaded.store, &context) => result,
            never = meanwhile => match never {},
        };
        let report = monitor.report();
        // The results up to a failure of the adapter are valid.
        if result.is_ok() || report.writes.acknowledged > 0 {
            self.print(&report)?;
        }
        result.map_err(ExperimentCommandError::from)?;
        if let Some(limit) = self.max_lag {
            text::limit_failures(&report, limit).for_each(|line| output::print_stderr(&line));
        }
        Ok(match report.verdict(self.max_lag) {
            LagVerdict::Within => Exit::Success,
            LagVerdict::Undecided => Exit::Undecided,
            LagVerdict::Exceeded => Exit::Violation,
        })
    }

    async fn bind(&self) -> Result<Option<TcpListener>, LagCommandError> {
        let Some(requested) = self.listen else { return Ok(None) };
        let listen_error = |source| LagCommandError::Listen(requested, source);
        let listener = TcpListener::bind(requested).await.map_err(listen_error)?;
        let address = listener.local_addr().map_err(listen_error)?;
        output::print_stderr(&format!("Serving metrics at http://{address}/metrics"));
        Ok(Some(listener))
    }

    fn print(&self, report: &LagReport) -> Result<(), CliError> {
        let store = self.store.to_string();
        if self.json {
            output::print_json(&JsonReport { store, report, visible_within_ms: report.visible_within_ms() })
        } else {
            output::print(&text::describe(&store, report))
        }
    }
}

async fn show_progress(monitor: &LagMonitor, duration: Duration) -> Infallible {
    let progress = ProgressReporter::new(duration.as_secs());
    loop {
        let report = monitor.report();
        let elapsed = Duration::from_secs_f64(report.duration_ms / 1e3);
        progress.show(elapsed.as_secs(), &text::progress(&report, elapsed, duration));
        sleep(PROGRESS_INTERVAL).await;
    }
}
