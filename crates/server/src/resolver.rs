//! DNS resolution of a node's seeds and advertised address. The names are resolved again for as long as the
//! node runs, because their records may appear late or change. This module only passes the addresses to the
//! node, which does the joining.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use chinwag_node::Node;
use tokio::net::lookup_host;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::addresses::LastResolution;
use crate::reachability::{is_local, source_address};

/// The timeout for one DNS lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between lookups while all seeds resolve.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between lookups while a seed, or at startup the advertised name, has no address.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// An address that only the default route matches (RFC 5737).
const REMOTE_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1));

/// The seeds and the advertised name, each as `HOST:PORT`, with the addresses that they resolve to.
#[derive(Debug)]
pub struct AddressResolver {
    /// The seeds. A change takes effect at the next lookup.
    pub seeds: Vec<String>,
    advertised: Option<String>,
    listen: SocketAddr,
    /// The addresses of each name. They are sorted, so that all nodes pick the same first address.
    resolved: BTreeMap<String, BTreeSet<SocketAddr>>,
    /// The addresses last passed to the node.
    applied_seeds: Option<Vec<Option<SocketAddr>>>,
    applied_advertised: Option<SocketAddr>,
}

impl AddressResolver {
    /// Resolves the names for a node that listens at `listen`. If `advertised`, the name to advertise, does not
    /// resolve, the node uses its `last` address, or else waits.
    pub async fn resolve(
        seeds: Vec<String>,
        advertised: Option<String>,
        listen: SocketAddr,
        last: Option<LastResolution>,
    ) -> Self {
        let port = advertised.as_ref().and_then(|name| name.rsplit_once(':')?.1.parse().ok());
        let mut resolver = Self {
            seeds,
            advertised,
            listen,
            resolved: BTreeMap::new(),
            applied_seeds: None,
            applied_advertised: last.and_then(LastResolution::usable_ip).zip(port).map(SocketAddr::from),
        };
        resolver.refresh().await;
        while resolver.advertised.is_some() && resolver.advertised().is_none() {
            sleep(RETRY_INTERVAL).await;
            resolver.refresh().await;
        }
        Self { applied_advertised: resolver.advertised(), ..resolver }
    }

    /// Returns the seeds' addresses in the order given, with `None` for each name that has no address.
    pub fn seeds(&self) -> Vec<Option<SocketAddr>> {
        let mut seeds = Vec::new();
        for found in self.seeds.iter().map(|name| self.resolved.get(name).cloned().unwrap_or_default()) {
            seeds.extend(found.iter().copied().map(Some).chain(found.is_empty().then_some(None)));
        }
        seeds
    }

    /// Returns the address to advertise to peers. Of several addresses, this machine's own is preferred.
    pub fn advertised(&self) -> Option<SocketAddr> {
        let found = self.resolved.get(self.advertised.as_ref()?)?;
        found
            .iter()
            .find(|address| is_local(address.ip()))
            .or_else(|| found.first())
            .copied()
            .or(self.applied_advertised)
    }

    /// Resolves the names periodically, and passes changed addresses to `node`. Never returns.
    pub(crate) async fn run(&mut self, node: &Node) -> Infallible {
        loop {
            let seeds = self.seeds();
            if self.applied_seeds.as_ref() != Some(&seeds) {
                node.join(seeds.clone()).await;
                if self.applied_seeds.replace(seeds.clone()).is_some() {
                    tracing::info!(seeds = ?Vec::from_iter(seeds.iter().flatten()), "the addresses of the seed nodes changed");
                }
            }
            if let Some(address) =
                self.advertised().filter(|address| Some(*address) != self.applied_advertised)
            {
                tracing::info!(%address, "the advertised name resolves to a new address");
                node.advertise(address).await;
                self.applied_advertised = Some(address);
            }
            sleep(if seeds.contains(&None) { RETRY_INTERVAL } else { REFRESH_INTERVAL }).await;
            self.refresh().await;
        }
    }

    /// Resolves all names concurrently. Logs a warning when a name first fails to resolve.
    async fn refresh(&mut self) {
        let mut lookups = JoinSet::new();
        // A node on `[::]` may advertise an IPv4 address, by which it must recognize itself among the seeds.
        let own = self.advertised.as_ref().and_then(|text| text.parse().ok()).unwrap_or(self.listen);
        for name in self.seeds.iter().chain(&self.advertised).cloned() {
            lookups.spawn(async move { (addresses_of(&name, own).await, name) });
        }
        while let Some(Ok((found, name))) = lookups.join_next().await {
            if let Err(reason) = &found
                && self.resolved.get(&name).is_none_or(|it| !it.is_empty())
            {
                let role = if self.advertised.as_ref() == Some(&name) {
                    "the advertised name"
                } else {
                    "a seed node"
                };
                tracing::warn!(%name, %reason, "cannot resolve {role}; retrying");
            }
            self.resolved.insert(name, found.unwrap_or_default());
        }
        self.replace_own_loopback();
    }

    /// Returns the address of the advertised host name if it is a loopback address, although the node listens for other
    /// machines.
    pub fn unintended_loopback(&self) -> Option<IpAddr> {
        let name = self.advertised.as_ref()?;
        let is_intended = self.listen.ip().is_loopback()
            || name.parse::<SocketAddr>().is_ok()
            || name.starts_with("localhost:");
        Some(self.advertised()?.ip()).filter(|ip| ip.is_loopback() && !is_intended)
    }

    /// Debian's hosts file maps the machine's own name to 127.0.1.1, which means nothing to other machines. Replaces
    /// that address, also among the seeds, with the address from which this machine reaches the other seeds.
    fn replace_own_loopback(&mut self) {
        let Some(loopback) = self.unintended_loopback() else { return };
        let seeds = self.seeds().into_iter().flatten().map(|seed| seed.ip()).filter(|ip| !ip.is_loopback());
        let own = Some(self.listen.ip())
            .filter(|ip| !ip.is_unspecified())
            .into_iter()
            .chain(seeds.filter_map(source_address))
            .chain(self.applied_advertised.map(|address| address.ip()))
            .chain(source_address(REMOTE_ADDRESS))
            .next()
            .unwrap_or(loopback);
        for addresses in self.resolved.values_mut() {
            let replace = |address: &SocketAddr| {
                if address.ip() == loopback { (own, address.port()).into() } else { *address }
            };
            *addresses = addresses.iter().map(replace).collect();
        }
    }
}

/// Resolves `name`. If it has both IPv4 and IPv6 addresses, returns only those of the same IP version as
/// `own`.
async fn addresses_of(name: &str, own: SocketAddr) -> io::Result<BTreeSet<SocketAddr>> {
    let (same_version, others): (BTreeSet<_>, _) = timeout(LOOKUP_TIMEOUT, lookup_host(name))
        .await??
        .partition(|address| address.is_ipv4() == own.is_ipv4());
    Ok(if same_version.is_empty() { others } else { same_version })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn last_address_stands_in_for_a_missing_record_and_for_the_hosts_file() {
        let name = "a.invalid:7001".to_owned();
        let own: SocketAddr = "203.0.113.7:7001".parse().unwrap();
        let last = Some(LastResolution::new(own.ip()));
        let mut resolver = AddressResolver::resolve(
            vec![name.clone()],
            Some(name.clone()),
            "0.0.0.0:7001".parse().unwrap(),
            last,
        )
        .await;
        assert_eq!(resolver.advertised(), Some(own));

        resolver.resolved.insert(name, ["127.0.1.1:7001".parse().unwrap()].into());
        resolver.replace_own_loopback();
        assert_eq!((resolver.advertised(), resolver.seeds()), (Some(own), vec![Some(own)]));
    }
}
