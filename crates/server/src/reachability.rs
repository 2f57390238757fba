//! Checks a node's listen address, advertised address and seeds against each other and against this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use chinwag_node::Config;

/// A combination of addresses with which no cluster can form. The node was not started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnreachableError {
    /// The advertised address is a wildcard or a multicast address.
    #[error("cannot advertise the wildcard or multicast address {0} to other nodes")]
    Wildcard(SocketAddr),
    /// The advertised name has a loopback address, and no route shows the machine's real address.
    #[error("the advertised name resolves to the loopback address {0}, which other machines cannot reach")]
    LoopbackName(IpAddr),
    /// Packets to the advertised address would not arrive at one of the node's sockets.
    #[error("this node would advertise {advertised}, but {flag} is {listen}")]
    NotListening {
        /// The address that peers would use.
        advertised: SocketAddr,
        /// The flag that sets `listen`.
        flag: &'static str,
        /// The address of the socket.
        listen: SocketAddr,
    },
    /// The node has a loopback address, and a seed runs on another machine.
    #[error("the seed node {seed} is on another machine, which cannot reach this node at {own}")]
    Loopback {
        /// The node's address.
        own: SocketAddr,
        /// The seed's address.
        seed: SocketAddr,
    },
    /// The node's socket cannot send to any seed, because it has another IP version.
    #[error(
        "a node that listens on {0} cannot reach its seed nodes, whose addresses have another IP version"
    )]
    IpVersion(SocketAddr),
}

impl UnreachableError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        Some(match self {
            Self::Wildcard(_) => {
                "pass the wildcard to --listen, and this machine's name or address to --advertise".to_owned()
            }
            Self::NotListening { advertised, flag, .. } => {
                format!(
                    "set {flag} to the advertised IP address or to {}, with a fixed port",
                    wildcard_like(advertised.ip())
                )
            }
            Self::Loopback { .. } => {
                "set --listen, and --advertise if you use it, to an address that other machines can reach"
                    .to_owned()
            }
            Self::LoopbackName(_) => {
                "correct the name in /etc/hosts, or pass this machine's IP address to --advertise".to_owned()
            }
            Self::IpVersion(_) => "listen on [::] to use both versions".to_owned(),
        })
    }
}

/// Checks the resolved addresses of `config`. An address of another machine may be advertised, because address
/// translation can lead from there to this node.
///
/// # Errors
/// Returns the first reason why other nodes could not reach this node.
pub fn check_addresses(config: &Config) -> Result<(), UnreachableError> {
    let listen = config.listen;
    let own = config.advertise.unwrap_or(listen);
    if let Some(advertised) = config.advertise {
        if advertised.ip().is_unspecified() || advertised.ip().is_multicast() {
            return Err(UnreachableError::Wildcard(advertised));
        }
        let is_elsewhere = !listen.ip().is_unspecified()
            && listen.ip() != advertised.ip()
            && (listen.ip().is_loopback() || is_local(advertised.ip()));
        if is_elsewhere || listen.port() == 0 || !has_version_of(listen, advertised) {
            return Err(UnreachableError::NotListening { advertised, flag: "--listen", listen });
        }
    }
    if let Some(gossip) = config.gossip_listen.filter(|gossip| {
        gossip.ip().is_loopback() && !own.ip().is_loopback()
            || gossip.ip().is_unspecified() && !has_version_of(*gossip, own)
    }) {
        return Err(UnreachableError::NotListening {
            advertised: own,
            flag: "--gossip-listen",
            listen: gossip,
        });
    }
    if let Some(&seed) = config.seeds.iter().find(|seed| own.ip().is_loopback() && !is_local(seed.ip())) {
        return Err(UnreachableError::Loopback { own, seed });
    }
    if !config.more_seeds
        && !config.seeds.is_empty()
        && config.seeds.iter().all(|&seed| !has_version_of(listen, seed))
    {
        return Err(UnreachableError::IpVersion(listen));
    }
    Ok(())
}

/// Returns true if a socket that is bound to `listen` supports the IP version of `other`.
fn has_version_of(listen: SocketAddr, other: SocketAddr) -> bool {
    listen.ip() == Ipv6Addr::UNSPECIFIED
        || listen.ip().to_canonical().is_ipv4() == other.ip().to_canonical().is_ipv4()
}

fn wildcard_like(ip: IpAddr) -> IpAddr {
    if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// Returns true if `ip` is an address of this machine.
pub(crate) fn is_local(ip: IpAddr) -> bool {
    ip.is_loopback() || source_address(ip) == Some(ip)
}

/// Returns the address from which this machine would send to `destination`, if it has a route. Sends nothing.
pub(crate) fn source_address(destination: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((wildcard_like(destination), 0)).ok()?;
    socket.connect((destination, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use chinwag_node::membership::Name;

    use super::*;

    #[test]
    fn only_addresses_that_can_work_are_accepted() {
        for (listen, advertise, gossip, seed, error) in [
            ("127.0.0.1:1", "", "", "127.0.0.2:1", None),
            ("0.0.0.0:1", "203.0.113.1:2", "0.0.0.0:3", "203.0.113.2:1", None),
            ("[::]:1", "203.0.113.1:1", "", "203.0.113.2:1", None),
            ("198.51.100.1:1", "203.0.113.1:1", "", "", None),
            ("0.0.0.0:1", "0.0.0.0:1", "", "", Some("wildcard")),
            ("127.0.0.1:1", "203.0.113.1:1", "", "", Some("--listen is 127.0.0.1:1")),
            ("198.51.100.1:1", "127.0.0.1:1", "", "", Some("--listen is")),
            ("0.0.0.0:0", "203.0.113.1:1", "", "", Some("--listen is")),
            ("0.0.0.0:1", "[2001:db8::1]:1", "", "", Some("--listen is")),
            ("203.0.113.1:1", "", "127.0.0.1:2", "", Some("--gossip-listen is")),
            ("127.0.0.1:1", "", "", "203.0.113.2:1", Some("another machine")),
            ("203.0.113.1:1", "", "", "[2001:db8::1]:1", Some("IP version")),
        ] {
            let config = Config {
                advertise: advertise.parse().ok(),
                gossip_listen: gossip.parse().ok(),
                seeds: seed.parse().into_iter().collect(),
                ..Config::new(Name::new("a").unwrap(), listen.parse().unwrap())
            };
            let found = check_addresses(&config).err().map(|error| error.to_string());
            assert_eq!(found.is_some(), error.is_some(), "{listen} {advertise}: {found:?}");
            assert!(found.unwrap_or_default().contains(error.unwrap_or_default()), "{listen} {advertise}");
        }
    }
}
