//! The flags shared by all client commands (nodes, secret, timeout, bucket, consistency level), and the
//! clients built from them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use chinwag_client::wire::MemberState;
use chinwag_client::{Client, Consistency, Routing};
use futures_util::future::join_all;

use super::auth::identity::IdentityArgs;
use super::failure::{CliError, Diagnostic};
use super::output;
use super::request::read_failed;

/// The port on which a node listens by default.
pub(crate) const DEFAULT_PORT: u16 = 7001;

/// The flags that tell a client command how to connect to the cluster.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ConnectionArgs {
    /// Nodes to connect to, as HOST or HOST:PORT, separated by commas and tried in order
    ///
    /// Commands that concern a single node use only the first address: status, decommission, recover, dump,
    /// repair, anti-entropy, console, metrics, get --local and members --watch.
    #[arg(
        long,
        value_name = "ADDR",
        env = "CHINWAG_CONNECT",
        value_delimiter = ',',
        default_value = "127.0.0.1:7001"
    )]
    connect: Vec<String>,

    #[command(flatten)]
    pub(crate) identity: IdentityArgs,

    /// Timeout for each request, e.g. 500ms, 5s or 2m
    #[arg(long, value_name = "TIME", env = "CHINWAG_TIMEOUT", default_value = "5s", value_parser = parse_timeout)]
    #[arg(hide_short_help = true)]
    timeout: Duration,

    /// The client's local zone
    ///
    /// At the consistency levels `local_one` and `local_quorum`, the nodes in this zone serve the request.
    /// Without this flag, those two levels use the zone of the first node that responds. At the other levels,
    /// the client prefers replicas in this zone.
    #[arg(long, value_name = "NAME", env = "CHINWAG_CLIENT_ZONE", hide_short_help = true)]
    zone: Option<String>,

    /// Node that coordinates the gets and puts of a key
    #[arg(long, value_enum, default_value_t, env = "CHINWAG_ROUTING", hide_short_help = true)]
    routing: RoutingName,
}

/// The flag that selects a bucket.
#[derive(Debug, clap::Args)]
pub(crate) struct BucketArgs {
    /// Bucket to use [default: default]
    #[arg(long, value_name = "NAME")]
    bucket: Option<String>,
}

impl BucketArgs {
    /// Scopes `client` to the bucket given by `--bucket`, if any.
    pub(crate) fn apply_to(&self, client: Client) -> Client {
        match &self.bucket {
            Some(name) => client.bucket(name),
            None => client,
        }
    }
}

/// The flag that selects the output format.
#[derive(Debug, clap::Args)]
pub(crate) struct OutputArgs {
    /// Print JSON
    ///
    /// Data that is not UTF-8 is printed as an object with the field `base64`.
    #[arg(long, help_heading = None)]
    pub(crate) json: bool,
}

/// The flags that set a request's consistency level.
#[derive(Debug, clap::Args)]
pub(crate) struct ConsistencyArgs {
    /// Number of replicas that must respond: one, quorum, all, local_one, local_quorum,
    /// each_quorum, or a number
    #[arg(long, value_name = "LEVEL", default_value_t)]
    pub(crate) consistency: Consistency,

    /// Use a strict quorum: count only the key's primaries, not fallbacks
    ///
    /// A key's primaries are the N nodes that normally store it. By default, the quorum is sloppy: if a
    /// primary is unreachable, another node (a fallback) responds in its place and counts toward the quorum.
    #[arg(long)]
    pub(crate) strict: bool,
}

/// An address cannot be used. Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AddressError {
    /// The address has no host, or an invalid port.
    #[error("invalid node address `{0}`")]
    Malformed(String),
    /// The address is a URL.
    #[error("`{0}` is a URL, not the QUIC address of a node")]
    Url(String),
    /// The host name does not resolve. The failure may be temporary.
    #[error("cannot resolve `{name}`: {source}")]
    Resolve {
        /// The address as the user gave it.
        name: String,
        /// The resolver's error.
        source: io::Error,
    },
}

impl Diagnostic for AddressError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Malformed(_) => "use HOST:PORT, or HOST for the default port 7001",
            Self::Url(_) => "use the node's --listen address, such as 127.0.0.1:7001, not its HTTP address",
            Self::Resolve { .. } => "check the host name, or use an IP address",
        };
        Some(hint.to_owned())
    }
}

/// The values of `--routing`.
#[derive(Debug, Clone, Copy, Default, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
enum RoutingName {
    /// The contacted node for the first requests and if every node has every key, and otherwise the first replica
    #[default]
    Automatic,
    /// The key's first reachable replica, where clients see each other's writes soonest
    FirstReplica,
    /// A random connected replica of the key
    RandomReplica,
}

impl ConnectionArgs {
    /// Returns a client that may use any of the `--connect` nodes.
    pub(crate) fn client(&self) -> Result<Client, CliError> {
        self.client_for_names(&self.connect)
    }

    /// Returns `count` clients for each live member that this machine can reach, and warns of the other members.
    pub(crate) async fn clients_of_live_nodes(&self, count: usize) -> Result<Vec<Client>, CliError> {
        let nodes = LiveNodes::find(&self.identity, &self.connect, self.timeout).await?;
        for node in &nodes.unreachable {
            output::print_stderr(&format!("warning: skipping node {node}, which this machine cannot reach"));
        }
        let mut contacts = Vec::from_iter(nodes.reachable.into_values().map(|address| vec![address]));
        if contacts.is_empty() {
            contacts.push(resolve_all(&self.connect)?);
        }
        (0..count).flat_map(|_| &contacts).map(|addresses| self.client_at(addresses)).collect()
    }

    /// Returns a client that tries the `--connect` nodes first, and then `others`.
    pub(crate) fn client_with_extra_nodes(
        &self,
        others: impl Iterator<Item = SocketAddr>,
    ) -> Result<Client, CliError> {
        self.client_at(&resolve_all(&self.connect)?.into_iter().chain(others).collect::<Vec<_>>())
    }

    fn client_at(&self, addresses: &[SocketAddr]) -> Result<Client, CliError> {
        client_at(&self.identity, addresses, self.timeout).inspect(|client| self.apply_routing(client))
    }

    fn apply_routing(&self, client: &Client) {
        client.set_routing(match self.routing {
            RoutingName::Automatic => Routing::Automatic,
            RoutingName::FirstReplica => Routing::FirstReplica,
            RoutingName::RandomReplica => Routing::RandomReplica,
        });
        if let Some(zone) = &self.zone {
            client.set_zone(zone);
        }
    }

    /// Returns a client of the first `--connect` node only, for commands that concern one node.
    pub(crate) fn first_node_client(&self) -> Result<Client, CliError> {
        self.client_for_names(self.connect.get(..1).unwrap_or_default())
    }

    fn client_for_names(&self, names: &[String]) -> Result<Client, CliError> {
        // Resolve the names only to report warnings and errors with hints; the client is given the names.
        resolve_all(names)?;
        let names: Vec<_> = names.iter().filter_map(|name| with_port(name).ok()).collect();
        let client = self.identity.connect(&names)?.with_timeout(self.timeout);
        self.apply_routing(&client);
        Ok(client)
    }

    /// Returns the error if no `--connect` name resolves, which may be temporary.
    pub(crate) fn resolution_error(&self) -> Option<AddressError> {
        let mut errors = self.connect.iter().map(|name| resolve(name).err());
        let first = errors.next()?.filter(|error| matches!(error, AddressError::Resolve { .. }))?;
        errors.all(|error| error.is_some()).then_some(first)
    }

    /// Whether the first `--connect` name resolves to more than one address of the same IP version.
    pub(crate) fn is_first_ambiguous(&self) -> bool {
        let (v4, v6): (BTreeSet<_>, _) =
            resolve(self.first_address()).unwrap_or_default().into_iter().partition(SocketAddr::is_ipv4);
        v4.len().max(v6.len()) > 1
    }

    /// Returns the first `--connect` value as the user gave it.
    pub(crate) fn first_address(&self) -> &str {
        self.connect.first().map_or("", String::as_str)
    }
}

/// The live members of a cluster, as this machine sees them.
#[derive(Debug)]
pub(crate) struct LiveNodes {
    /// The address at which each member responds, by name.
    pub(crate) reachable: BTreeMap<String, SocketAddr>,
    /// The other members, each as `NAME at ADDRESS`.
    pub(crate) unreachable: Vec<String>,
}

impl LiveNodes {
    /// Tries each member at its advertised address, and then at the `given` addresses, which may be forwarded ports.
    /// Prints a warning for each member that is not alive.
    pub(crate) async fn find(
        identity: &IdentityArgs,
        given: &[String],
        timeout: Duration,
    ) -> Result<Self, CliError> {
        let given = resolve_all(given)?;
        let client = client_at(identity, &given, timeout)?;
        let members = client.members().await;
        client.close().await;
        let mut members = members.map_err(read_failed)?;
        for member in members.extract_if(.., |member| member.state != MemberState::Alive) {
            output::print_stderr(&format!(
                "warning: skipping node {}, whose state is {}",
                member.name, member.state
            ));
        }
        let advertised = members.iter().map(async |member| {
            client_at(identity, &[member.address], timeout).ok()?.members().await.ok()?;
            Some((member.name.clone(), member.address))
        });
        let mut reachable = BTreeMap::from_iter(join_all(advertised).await.into_iter().flatten());
        if reachable.len() < members.len() {
            let forwarded = given.into_iter().map(async |address| {
                Some((
                    client_at(identity, &[address], timeout).ok()?.admin().status().await.ok()?.node,
                    address,
                ))
            });
            reachable.extend(join_all(forwarded).await.into_iter().flatten());
        }
        members.retain(|member| !reachable.contains_key(&member.name));
        let unreachable =
            members.iter().map(|member| format!("{} at {}", member.name, member.address)).collect();
        Ok(Self { reachable, unreachable })
    }
}

/// Returns a client of the nodes at `addresses`.
pub(crate) fn client_at(
    identity: &IdentityArgs,
    addresses: &[SocketAddr],
    timeout: Duration,
) -> Result<Client, CliError> {
    Ok(identity.connect(&Vec::from_iter(addresses.iter().map(SocketAddr::to_string)))?.with_timeout(timeout))
}

/// Resolves `names` in order. Skips names that do not resolve, warning about the first; fails only if none
/// resolves.
fn resolve_all(names: &[String]) -> Result<Vec<SocketAddr>, AddressError> {
    let mut addresses = Vec::new();
    let mut first_error = None;
    for name in names {
        match resolve(name) {
            Ok(found) => addresses.extend(found),
            Err(error) => {
                first_error.get_or_insert(error);
            }
        }
    }
    match first_error {
        Some(error) if addresses.is_empty() => Err(error),
        Some(error) => {
            output::print_stderr(&format!("warning: {error}"));
            Ok(addresses)
        }
        None => Ok(addresses),
    }
}

fn resolve(name: &str) -> Result<Vec<SocketAddr>, AddressError> {
    match with_port(name)?.to_socket_addrs() {
        Ok(addresses) => Ok(addresses.collect()),
        Err(source) => Err(AddressError::Resolve { name: name.to_owned(), source }),
    }
}

/// Normalizes an address to `HOST:PORT`, adding the default port 7001 if it has none.
pub(crate) fn with_port(address: &str) -> Result<String, AddressError> {
    with_port_or(address, DEFAULT_PORT)
}

/// Normalizes an address to `HOST:PORT`, adding `default_port` if it has none.
pub(crate) fn with_port_or(address: &str, default_port: u16) -> Result<String, AddressError> {
    let address = address.trim();
    if address.contains("://") {
        return Err(AddressError::Url(address.to_owned()));
    }
    if let Ok(ip) = address.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, default_port).to_string());
    }
    match address.rsplit_once(':') {
        // The resolver would read a port without a host, such as 7002, as an IPv4 address.
        None if !address.bytes().all(|byte| byte.is_ascii_digit()) => Ok(format!("{address}:{default_port}")),
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(address.to_owned()),
        None | Some(_) => Err(AddressError::Malformed(address.to_owned())),
    }
}

#[derive(Debug, PartialEq, thiserror::Error)]
enum ParseTimeoutError {
    #[error("the timeout must be at least 1ms")]
    TooShort,
    #[error("{0}; expected a number and a unit, e.g. 5s")]
    Malformed(#[from] humantime::DurationError),
}

fn parse_timeout(text: &str) -> Result<Duration, ParseTimeoutError> {
    let timeout = humantime::parse_duration(text)?;
    if timeout < Duration::from_millis(1) {
        return Err(ParseTimeoutError::TooShort);
    }
    Ok(timeout)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn timeout_requires_unit_and_nonzero_value() {
        assert_eq!(parse_timeout("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_timeout("1m 5s"), Ok(Duration::from_secs(65)));
        for text in ["5", "0s", "1ns", "soon", ""] {
            assert!(parse_timeout(text).is_err(), "{text}");
        }
    }

    #[test]
    fn addresses_keep_order_and_get_default_port() {
        let names = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
        let both = ["127.0.0.1:7002".parse().unwrap(), "[::1]:7001".parse().unwrap()];
        for given in
            [["127.0.0.1:7002", "[::1]:7001"], ["127.0.0.1:7002", "::1"], [" 127.0.0.1:7002", "[::1]"]]
        {
            assert_eq!(resolve_all(&names(&given)).unwrap(), both);
        }
        assert_eq!(with_port("db.internal").unwrap(), "db.internal:7001");
        assert_eq!(resolve_all(&names(&["127.0.0.1:port", "127.0.0.1:7002"])).unwrap(), both[..1]);
        for url in ["http://127.0.0.1:8001", "https://db.internal/"] {
            assert_matches!(resolve_all(&names(&[url])), Err(AddressError::Url(_)), "{url}");
        }
        for wrong in ["", "7002", ":7001", "127.0.0.1:", "127.0.0.1:70010"] {
            assert_matches!(resolve_all(&names(&[wrong])), Err(AddressError::Malformed(_)), "{wrong}");
        }
    }
}
