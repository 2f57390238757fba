//! DNS resolution of a node's seeds and advertised address. The names are resolved again for as long as the
//! node runs, because their records may appear late or change. This module only passes the addresses to the
//! node, which does the joining.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use chinwag_client::dns::{self, Lookup};
use chinwag_node::Node;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::addresses::LastResolution;
use crate::reachability::{is_local, source_address};

/// How long a starting node waits for the first answers. A later answer takes effect when it arrives.
const STARTUP_WAIT: Duration = Duration::from_secs(2);
/// The interval between the lookups of a name that has an address.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between the lookups of a name that has no address.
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
    lookup: Lookup,
    /// The lookups that are scheduled or running: one for each name in `pending`.
    lookups: JoinSet<(String, io::Result<Vec<SocketAddr>>)>,
    pending: BTreeSet<String>,
    /// The last answer for each name. The addresses are sorted, so that all nodes pick the same first one.
    answers: BTreeMap<String, BTreeSet<SocketAddr>>,
    /// The answers after [`replace_own_loopback`](Self::replace_own_loopback).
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
        Self::resolve_with(dns::lookup, seeds, advertised, listen, last).await
    }

    async fn resolve_with(
        lookup: Lookup,
        seeds: Vec<String>,
        advertised: Option<String>,
        listen: SocketAddr,
        last: Option<LastResolution>,
    ) -> Self {
        let port = advertised.as_ref().and_then(|name| name.rsplit_once(':')?.1.parse().ok());
        // A local address is of no use if the node now listens on another one.
        let last_ip = last
            .and_then(LastResolution::usable_ip)
            .filter(|&ip| listen.ip().is_unspecified() || ip == listen.ip() || !is_local(ip));
        let mut resolver = Self {
            seeds,
            advertised,
            listen,
            lookup,
            lookups: JoinSet::new(),
            pending: BTreeSet::new(),
            answers: BTreeMap::new(),
            resolved: BTreeMap::new(),
            applied_seeds: None,
            applied_advertised: last_ip.zip(port).map(SocketAddr::from),
        };
        let first_answers = async {
            while resolver.names().any(|name| !resolver.answers.contains_key(name)) {
                resolver.next_answer().await;
            }
        };
        if timeout(STARTUP_WAIT, first_answers).await.is_err() {
            let names = Vec::from_iter(resolver.names().filter(|name| !resolver.answers.contains_key(*name)));
            tracing::warn!(?names, "the name server has not answered yet");
        }
        while resolver.advertised.is_some() && resolver.advertised().is_none() {
            resolver.next_answer().await;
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
        self.resolved
            .get(self.advertised.as_ref()?)
            .and_then(|found| found.iter().find(|address| is_local(address.ip())).or_else(|| found.first()))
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
            self.next_answer().await;
        }
    }

    fn names(&self) -> impl Iterator<Item = &String> {
        self.seeds.iter().chain(&self.advertised)
    }

    /// Schedules a lookup of each name that has none, and records the first answer that arrives. Cancel-safe.
    async fn next_answer(&mut self) {
        for name in Vec::from_iter(self.names().cloned()) {
            if self.pending.insert(name.clone()) {
                let delay = match self.answers.get(&name) {
                    None => Duration::ZERO,
                    Some(found) if found.is_empty() => RETRY_INTERVAL,
                    Some(_) => REFRESH_INTERVAL,
                };
                let lookup = self.lookup;
                self.lookups.spawn(async move {
                    sleep(delay).await;
                    (name.clone(), lookup(name).await)
                });
            }
        }
        let Some(joined) = self.lookups.join_next().await else { return std::future::pending().await };
        let (name, found) = joined.expect("a lookup neither panics nor is aborted");
        self.pending.remove(&name);
        self.record(name, found);
    }

    /// Records an answer. Of IPv4 and IPv6 addresses, only those of this node's IP version count. Logs a warning when a
    /// name first fails to resolve.
    fn record(&mut self, name: String, found: io::Result<Vec<SocketAddr>>) {
        if let Err(reason) = &found
            && self.answers.get(&name).is_none_or(|it| !it.is_empty())
        {
            let role =
                if self.advertised.as_ref() == Some(&name) { "the advertised name" } else { "a seed node" };
            tracing::warn!(%name, %reason, "cannot resolve {role}; retrying");
        }
        // A node on `[::]` may advertise an IPv4 address, by which it must recognize itself among the seeds.
        let own = self.advertised.as_ref().and_then(|text| text.parse().ok()).unwrap_or(self.listen);
        let (same_version, others): (BTreeSet<_>, _) =
            found.into_iter().flatten().partition(|address| address.is_ipv4() == own.is_ipv4());
        self.answers.insert(name, if same_version.is_empty() { others } else { same_version });
        self.resolved = self.answers.clone();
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const OWN: &str = "203.0.113.7:7001";

    async fn resolve(lookup: Lookup, seeds: &[&str], has_run_before: bool) -> AddressResolver {
        let last = has_run_before.then(|| LastResolution::new(OWN.parse::<SocketAddr>().unwrap().ip()));
        let seeds = seeds.iter().map(ToString::to_string).collect();
        let listen = "0.0.0.0:7001".parse().unwrap();
        AddressResolver::resolve_with(lookup, seeds, Some("own:7001".to_owned()), listen, last).await
    }

    #[tokio::test(start_paused = true)]
    async fn last_address_stands_in_for_a_missing_record_and_for_the_hosts_file() {
        let missing: Lookup = |_| Box::pin(async { Err(io::ErrorKind::NotFound.into()) });
        let mut resolver = resolve(missing, &["own:7001", "alias:7001"], true).await;
        let own = OWN.parse().ok();
        assert_eq!(resolver.advertised(), own);

        for name in ["own:7001", "alias:7001"] {
            resolver.record(name.to_owned(), Ok(vec!["127.0.1.1:7001".parse().unwrap()]));
        }
        assert_eq!((resolver.advertised(), resolver.seeds()), (own, vec![own, own]));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_answer_counts_and_a_silent_name_is_looked_up_only_once() {
        static SILENT_LOOKUPS: AtomicUsize = AtomicUsize::new(0);
        let slow: Lookup = |name| {
            Box::pin(async move {
                if name == "silent:7001" {
                    SILENT_LOOKUPS.fetch_add(1, Ordering::Relaxed);
                    std::future::pending::<()>().await;
                }
                sleep(10 * STARTUP_WAIT).await;
                Ok(vec![OWN.parse().unwrap()])
            })
        };
        let mut resolver = resolve(slow, &["silent:7001", "slow:7001"], false).await;
        // The run loop of a node cancels the wait at each signal.
        for _ in 0..100 {
            timeout(Duration::from_secs(1), resolver.next_answer()).await.ok();
        }
        let own = OWN.parse().ok();
        assert_eq!((resolver.advertised(), resolver.seeds()), (own, vec![None, own]));
        assert_eq!(SILENT_LOOKUPS.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn restart_on_another_address_waits_for_a_slow_answer() {
        let slow: Lookup = |_| {
            Box::pin(async {
                sleep(2 * STARTUP_WAIT).await;
                Ok(vec![OWN.parse().unwrap()])
            })
        };
        let (name, listen) = (Some("own:7001".to_owned()), OWN.parse().unwrap());
        let last = Some(LastResolution::new(Ipv4Addr::LOCALHOST.into()));
        let resolver = AddressResolver::resolve_with(slow, Vec::new(), name, listen, last).await;
        assert_eq!(resolver.advertised(), Some(listen));
    }

    #[tokio::test(start_paused = true)]
    async fn restart_does_not_wait_for_a_silent_name_server() {
        let resolver = resolve(|_| Box::pin(std::future::pending()), &["seed:7001"], true).await;
        assert_eq!((resolver.advertised(), resolver.seeds()), (OWN.parse().ok(), vec![None]));
    }
}
