//! `chinwag experiment probe`: measures a running store until stopped, and serves Prometheus metrics.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use chinwag_adapters::{ContinuousProbe, ProbeMetrics};
use chinwag_history::history::ConsistencyLevel;
use futures_util::future::join_all;
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use super::ExperimentCommandError;
use super::external_target::{ExternalTarget, LoadedStore, TargetParser};
use crate::cli::auth::identity::IdentityArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::{output, unoptimized};

/// The number of scrapes that are served at once, and the time that each may take.
const CONCURRENT_SCRAPES: usize = 16;
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Measure a running store continuously, and serve Prometheus metrics
///
/// For each consistency level, the probe writes one key at a low rate and reads that key from every node. It
/// reports stale reads, replication lag, latency and failed requests by node. The probe runs until it receives
/// SIGINT or SIGTERM, and then deletes its keys.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Monitor a Redis primary and its replica
  chinwag experiment probe --store redis://10.0.0.1:6379,10.0.0.2:6379

  # Monitor PostgreSQL standbys, with one write every 5 seconds
  chinwag experiment probe --store postgres://a:5432,b:5432/app --consistency standby --interval 5s")]
pub(crate) struct ProbeCommand {
    /// URL of a running store, or 'exec:PROGRAM URL'
    #[arg(long, value_name = "STORE", env = "CHINWAG_STORE", hide_env_values = true)]
    #[arg(value_parser = TargetParser(str::parse))]
    store: ExternalTarget,

    /// Address on which to serve /metrics, without authentication
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7090")]
    listen: SocketAddr,

    /// Consistency levels of reads [default: all levels of an adapter, or else one,quorum]
    #[arg(long, value_name = "LEVEL,...", value_delimiter = ',')]
    consistency: Vec<ConsistencyLevel>,

    /// Consistency level of writes [default: the store's default for the level of reads]
    #[arg(long, value_name = "LEVEL")]
    write_consistency: Option<ConsistencyLevel>,

    /// Time between two writes
    #[arg(long, value_name = "TIME", value_parser = parse_period, default_value = "1s")]
    interval: Duration,

    /// Timeout of each request
    #[arg(long, value_name = "TIME", value_parser = parse_period, default_value = "1s")]
    timeout: Duration,

    #[command(flatten)]
    identity: IdentityArgs,
}

#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("expected a time from 1ms to 1h")]
    InvalidPeriod,
    #[error("the probe needs a running store")]
    NoUrl,
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, #[source] io::Error),
}

impl Diagnostic for ProbeError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::NoUrl => "pass a URL, as in --store redis://HOST:PORT,HOST:PORT",
            Self::Listen(..) => "choose another address with --listen",
            Self::InvalidPeriod => return None,
        };
        Some(hint.to_owned())
    }
}

fn parse_period(text: &str) -> Result<Duration, ProbeError> {
    let range = Duration::from_millis(1)..=Duration::from_hours(1);
    humantime::parse_duration(text).ok().filter(|time| range.contains(time)).ok_or(ProbeError::InvalidPeriod)
}

impl ProbeCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        if !self.store.is_already_running() {
            return Err(ProbeError::NoUrl.into());
        }
        self.store.with_store(Some(&self.identity), async |loaded| self.probe(loaded).await).await
    }

    async fn probe(&self, loaded: &LoadedStore<'_>) -> Result<Exit, CliError> {
        let listen_error = |source| ProbeError::Listen(self.listen, source);
        let listener = TcpListener::bind(self.listen).await.map_err(listen_error)?;
        let address = listener.local_addr().map_err(listen_error)?;
        unoptimized::warn_before_measurement();
        output::print(&format!("Serving metrics at http://{address}/metrics\n"))?;

        let probe = ContinuousProbe {
            consistency: self.consistency.clone(),
            write_consistency: self.write_consistency,
            interval: self.interval,
            timeout: self.timeout,
        };
        let (context, _data) = loaded.new_context()?;
        let metrics = ProbeMetrics::default();
        tokio::select! {
            biased;
            result = probe.run(&loaded.store, context, &metrics) => result.map_err(ExperimentCommandError::from)?,
            _never = join_all((0..CONCURRENT_SCRAPES).map(|_| serve(&listener, &metrics))) => {}
        }
        Ok(Exit::Success)
    }
}

/// Serves one scrape after another.
async fn serve(listener: &TcpListener, metrics: &ProbeMetrics) -> Infallible {
    let service = service_fn(|request| async move {
        match request.uri().path() {
            "/metrics" => Response::builder()
                .header(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")
                .body(metrics.to_string()),
            _ => Response::builder()
                .status(StatusCode::NOT_FOUND)
                .body("The metrics are at /metrics.\n".to_owned()),
        }
    });
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let scrape =
                    http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
                // The scraper reports its own failures.
                timeout(SCRAPE_TIMEOUT, scrape).await.ok();
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}
