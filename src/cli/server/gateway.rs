//! `chinwag gateway`: an HTTP and Redis-protocol front end for a cluster.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use chinwag_gateway::{BindError, GatewayListener, HostPort, Origin, PolicyFollower, Protocol};
use chinwag_server::GatewayOptions;

use crate::cli::connection::ConnectionArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit, SignalError};
use crate::cli::log::{LogFormat, Logger};
use crate::cli::signals::{ServerAction, ServerSignals};
use crate::cli::{open_files, output, unoptimized};

/// The highest default of `--connections-max`. A container may have a practically unlimited number of files.
const DEFAULT_CONNECTIONS_MAX: usize = 24_000;

/// Run a standalone gateway for HTTP and Redis clients
///
/// The gateway serves keys, the cluster's status and the dashboard, like `chinwag node --http`, but is not a
/// member of the cluster. The gateway routes each request to the key's replicas, and keeps working when a
/// node is down. Its /metrics endpoint reports only the gateway's own metrics; scrape each node separately.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Serve HTTP to the applications on this machine
  chinwag gateway --connect 10.0.0.1,10.0.0.2

  # Also serve Redis clients
  chinwag gateway --connect 10.0.0.1,10.0.0.2 --resp 127.0.0.1:6379

  # Serve HTTPS to other machines
  chinwag gateway --http 0.0.0.0:8443 --http-cert cert.pem --http-key key.pem")]
pub(crate) struct GatewayCommand {
    /// Address to listen on for HTTP, as IP:PORT. A non-loopback address requires --http-cert and --http-key
    #[arg(long, env = "CHINWAG_HTTP", value_name = "ADDR", default_value = "127.0.0.1:8001")]
    http: SocketAddr,

    /// Address on which to serve the Redis protocol, as IP:PORT [default: disabled]
    ///
    /// A non-loopback address requires --http-cert and --http-key, which apply to both protocols. See
    /// docs/how-to/redis.md.
    #[arg(long, env = "CHINWAG_RESP", value_name = "ADDR")]
    resp: Option<SocketAddr>,

    /// PEM file with the TLS certificate chain. With TLS, every request needs a bearer token from
    /// `chinwag auth credential create`
    #[arg(long, env = "CHINWAG_HTTP_CERT", value_name = "FILE", requires = "http_key")]
    http_cert: Option<PathBuf>,

    /// PEM file with the private key of the TLS certificate
    #[arg(long, env = "CHINWAG_HTTP_KEY", value_name = "FILE", requires = "http_cert")]
    http_key: Option<PathBuf>,

    /// Host header value to accept without a token, in addition to localhost and loopback addresses; may be
    /// repeated
    ///
    /// Use this flag if the gateway serves HTTP without TLS behind a reverse proxy.
    #[arg(long, env = "CHINWAG_HTTP_ALLOW_HOST", value_name = "NAME", value_delimiter = ',')]
    #[arg(hide_short_help = true)]
    http_allow_host: Vec<String>,

    /// Origin of web pages that may use the HTTP API (CORS), as SCHEME://HOST:PORT; may be repeated
    ///
    /// Without TLS, such a page can read and write all keys. With TLS, the page also needs a token.
    #[arg(long, env = "CHINWAG_HTTP_ALLOW_ORIGIN", value_name = "ORIGIN", value_delimiter = ',')]
    #[arg(hide_short_help = true)]
    http_allow_origin: Vec<Origin>,

    /// Address that Redis Sentinel clients are given, as HOST:PORT [default: the address that they connected to]
    #[arg(
        long,
        env = "CHINWAG_RESP_ADVERTISE",
        value_name = "ADDR",
        requires = "resp",
        hide_short_help = true
    )]
    resp_advertise: Option<HostPort>,

    /// Maximum number of HTTP and Redis connections [default: half of the open-file limit, at most 24000]
    ///
    /// The value cannot exceed half of the open-file limit. One client address can use about half of the
    /// connections. Health checks and metrics are served even at the limit.
    #[arg(long, env = "CHINWAG_CONNECTIONS_MAX", value_name = "COUNT")]
    #[arg(hide_short_help = true)]
    connections_max: Option<NonZeroUsize>,

    /// Log filter: a level such as debug, or a comma-separated list of MODULE=LEVEL [default: info]
    #[arg(long, env = "CHINWAG_LOG", value_name = "FILTER")]
    log: Option<String>,
    /// Format of log lines [default: text]
    #[arg(long, env = "CHINWAG_LOG_FORMAT", value_name = "FORMAT", hide_short_help = true)]
    log_format: Option<LogFormat>,
    /// File to append the log to; reopened on SIGHUP [default: standard error]
    #[arg(long, env = "CHINWAG_LOG_FILE", value_name = "FILE", hide_short_help = true)]
    log_file: Option<PathBuf>,

    #[command(flatten)]
    connection: ConnectionArgs,
}

impl Diagnostic for BindError {
    fn hint(&self) -> Option<String> {
        Self::hint(self)
    }
}

/// `--connections-max` would leave too few file descriptors for the store.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("--connections-max is {requested}, which exceeds half of the open-file limit of {open_files}")]
pub(crate) struct ConnectionLimitError {
    requested: usize,
    open_files: usize,
}

impl Diagnostic for ConnectionLimitError {
    fn hint(&self) -> Option<String> {
        Some(
            "lower the setting, or raise the hard limit with `ulimit -Hn` or systemd's LimitNOFILE"
                .to_owned(),
        )
    }
}

/// Raises the open-file limit, and returns the connection limit of this process, given the value of
/// `--connections-max`.
pub(crate) fn connection_limit(requested: Option<NonZeroUsize>) -> Result<usize, ConnectionLimitError> {
    connection_limit_within(open_files::raise_limit(), requested.map(NonZeroUsize::get))
}

fn connection_limit_within(
    open_files: usize,
    requested: Option<usize>,
) -> Result<usize, ConnectionLimitError> {
    match requested {
        None => Ok(DEFAULT_CONNECTIONS_MAX.min(open_files / 2)),
        Some(requested) if requested <= open_files / 2 => Ok(requested),
        Some(requested) => Err(ConnectionLimitError { requested, open_files }),
    }
}

/// Returns the protocols that are enabled, with their addresses.
pub(crate) fn addresses(http: Option<SocketAddr>, resp: Option<SocketAddr>) -> Vec<(Protocol, SocketAddr)> {
    let all = [(Protocol::Http, http), (Protocol::Resp, resp)];
    all.into_iter().filter_map(|(protocol, address)| Some((protocol, address?))).collect()
}

impl GatewayCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        super::panics::exit_on_panic();
        let mut signals = ServerSignals::new().map_err(SignalError)?;
        let log = Logger::start(
            self.log.as_deref().unwrap_or("info"),
            self.log_format.unwrap_or_default(),
            self.log_file.as_deref(),
        )?;
        unoptimized::warn_in_log();
        let addresses = addresses(Some(self.http), self.resp);
        let listener =
            GatewayListener::bind(&addresses, self.http_cert.as_deref().zip(self.http_key.as_deref()))?;
        let client = self.connection.client()?;
        let urls = listener.urls().join(", ");
        let follower = PolicyFollower::start(self.connection.client()?).await;
        let authorizer = follower.authorizer();
        let follower = tokio::spawn(follower.run());
        let options = GatewayOptions {
            allowed_hosts: self.http_allow_host,
            allowed_origins: self.http_allow_origin,
            resp_address: self.resp_advertise,
            connections_max: connection_limit(self.connections_max)?,
        };
        signals.mark_started();
        let gateway = listener.serve(options.into_settings(client.clone(), authorizer));
        output::print(&format!("gateway serves {urls}\n"))?;
        let probe = client.clone();
        tokio::spawn(async move {
            if let Err(error) = probe.admin().ready().await {
                tracing::warn!(
                    %error,
                    hint = error.hint(),
                    "the cluster is not ready; each request will try to connect again"
                );
            }
        });
        while let action @ (ServerAction::Reload | ServerAction::Refresh) = signals.next().await {
            if action == ServerAction::Reload
                && let Err(error) = log.reopen(self.log_file.as_deref())
            {
                tracing::warn!(
                    %error,
                    hint = error.hint(),
                    "cannot reopen the log file; keeping the previous destination"
                );
            }
            chinwag_server::reload_gateway_certificate(&gateway);
        }
        gateway.stop().await;
        follower.abort();
        client.close().await;
        Ok(Exit::Success)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_follows_the_open_file_limit() {
        assert_eq!(connection_limit_within(4096, None), Ok(2048));
        assert_eq!(connection_limit_within(usize::MAX, None), Ok(24_000));
        assert_eq!(connection_limit_within(65_536, Some(32_768)), Ok(32_768));
        connection_limit_within(1024, Some(513)).unwrap_err();
    }
}
