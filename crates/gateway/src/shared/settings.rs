//! The configuration of a gateway.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;

use chinwag_client::Client;
use chinwag_client::metrics::Metric;
use chinwag_protocol::auth::Authorizer;
use chinwag_protocol::memory::MemoryPool;
use chinwag_protocol::stall::StallDetector;
use hyper::http::Uri;
use hyper::http::uri::Authority;
use serde::Deserialize;
use tokio::runtime::Handle;

use super::limits::BODIES_BYTES_MAX;

/// The configuration of a gateway.
#[derive(Debug)]
pub struct GatewaySettings {
    /// The client through which the gateway reaches the cluster.
    pub client: Client,
    /// The client for register buckets. It should send each register's operations to the same replica as
    /// other clients do, because proposers on several nodes keep aborting each other's rounds.
    pub register_client: Client,
    /// Names in the `Host` header that are served without a token on a listener without TLS, besides loopback
    /// addresses and `localhost`. They are compared without regard to case or port.
    pub allowed_hosts: Vec<String>,
    /// The origins of the web pages that may use the HTTP API (CORS).
    pub allowed_origins: Vec<Origin>,
    /// The address that Sentinel clients are given for this gateway. The default is the address that the client
    /// has connected to.
    pub resp_address: Option<HostPort>,
    /// The maximum number of HTTP and RESP connections, of which one client address can use about half. Up to 64
    /// further connections serve only health checks and metrics.
    pub connections_max: usize,
    /// Whether the gateway runs inside a node, to which `client` is connected. It then serves that node's
    /// metrics with its own.
    pub is_embedded: bool,
    /// The stall detector of the node in which the gateway runs. By default, the gateway runs a detector of its own.
    pub stall_detector: Option<Arc<StallDetector>>,
    /// The runtimes among which the connections are divided. The stall detector must watch their threads. By default, the
    /// runtime that accepts the connections also serves them.
    pub runtimes: Vec<Handle>,
    /// The memory for requests and responses. A gateway in a node uses that node's pool. The default has 64 MiB.
    pub memory: MemoryPool,
    /// Returns the memory that the process occupies, in bytes, if it is known.
    pub resident_bytes: fn() -> Option<u64>,
    /// Returns the metrics of the process. A gateway in a node serves those that the node reports instead.
    pub process_metrics: fn() -> Vec<Metric>,
    /// Checks the tokens and requests of clients against the cluster's roles and credentials.
    pub authorizer: Authorizer,
}

impl GatewaySettings {
    /// Returns the settings of a standalone gateway that uses `client` for all buckets, accepts 512 connections,
    /// and allows no other hosts or origins.
    pub fn new(client: Client, authorizer: Authorizer) -> Self {
        Self {
            register_client: client.clone(),
            client,
            allowed_hosts: Vec::new(),
            allowed_origins: Vec::new(),
            resp_address: None,
            connections_max: 512,
            is_embedded: false,
            stall_detector: None,
            runtimes: Vec::new(),
            memory: MemoryPool::new(BODIES_BYTES_MAX).with_watch_capacity(3 * BODIES_BYTES_MAX),
            resident_bytes: || None,
            process_metrics: Vec::new,
            authorizer,
        }
    }
}

/// The origin of a web page (RFC 6454) as a browser sends it, such as `https://app.example` or
/// `http://localhost:5173`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Origin(String);

/// The text is not an [`Origin`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected SCHEME://HOST or SCHEME://HOST:PORT without a path or a wildcard, such as https://app.example"
)]
pub struct OriginError;

impl Origin {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Origin {
    type Err = OriginError;

    fn from_str(text: &str) -> Result<Self, OriginError> {
        let uri: Uri = text.to_ascii_lowercase().parse().or(Err(OriginError))?;
        let (scheme, authority) = uri.scheme_str().zip(uri.authority()).ok_or(OriginError)?;
        if uri.path() != "/" || uri.query().is_some() || text.contains(['*', '@', '#']) {
            return Err(OriginError);
        }
        // A browser omits the scheme's default port.
        let has_default_port =
            matches!((scheme, authority.port_u16()), ("http", Some(80)) | ("https", Some(443)));
        Ok(Self(format!(
            "{scheme}://{}",
            if has_default_port { authority.host() } else { authority.as_str() }
        )))
    }
}

impl TryFrom<String> for Origin {
    type Error = OriginError;

    fn try_from(text: String) -> Result<Self, OriginError> {
        text.parse()
    }
}

/// A host name or an IP address, and a port. The text form is `HOST:PORT`, with an IPv6 address in brackets.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct HostPort {
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// The text is not a [`HostPort`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected HOST:PORT, such as db1.example:6379")]
pub struct HostPortError;

impl FromStr for HostPort {
    type Err = HostPortError;

    fn from_str(text: &str) -> Result<Self, HostPortError> {
        let authority: Authority = text.parse().or(Err(HostPortError))?;
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let port = authority.port_u16().filter(|&port| port != 0 && !host.is_empty() && !text.contains('@'));
        Ok(Self { host, port: port.ok_or(HostPortError)? })
    }
}

impl TryFrom<String> for HostPort {
    type Error = HostPortError;

    fn try_from(text: String) -> Result<Self, HostPortError> {
        text.parse()
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        Self { host: address.ip().to_canonical().to_string(), port: address.port() }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// A protocol that a gateway serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// The HTTP API, the metrics and the dashboard.
    Http,
    /// The Redis protocol, in versions 2 and 3.
    Resp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "HTTP",
            Self::Resp => "the Redis protocol",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_normalized_as_a_browser_sends_them() {
        for (text, origin) in [
            ("HTTPS://App.Example:443/", Some("https://app.example")),
            ("http://localhost:5173", Some("http://localhost:5173")),
            ("app.example", None),
            ("*", None),
            ("https://*.example", None),
            ("https://app.example/notes", None),
        ] {
            assert_eq!(text.parse().ok().as_ref().map(Origin::as_str), origin, "{text}");
        }
    }

    #[test]
    fn address_needs_a_host_and_a_port() {
        for text in ["db1.example:6379", "[::1]:1"] {
            assert_eq!(text.parse::<HostPort>().unwrap().to_string(), text);
        }
        for text in ["db1.example", ":6379", "db1:0", "redis://db1:6379"] {
            assert_eq!(text.parse::<HostPort>(), Err(HostPortError), "{text}");
        }
    }
}
