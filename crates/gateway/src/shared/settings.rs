//! The configuration of a gateway.

use std::fmt;

use chinwag_client::Client;
use chinwag_client::auth::Authorizer;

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
    /// The maximum number of HTTP and RESP connections, of which one client address can use about half. Up to 64
    /// further connections serve only health checks and metrics.
    pub connections_max: usize,
    /// Whether the gateway runs inside a node, to which `client` is connected. It then serves that node's
    /// metrics with its own.
    pub is_embedded: bool,
    /// Checks the tokens and requests of clients against the cluster's roles and credentials.
    pub authorizer: Authorizer,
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
