//! The names that a member's seeds and its own address were given by. They are looked up for as long as it runs: what is behind a
//! name may come late, or move. Refuses to join anybody; that is the member's.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use chinwag_node::Node;
use tokio::net::lookup_host;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How long a name may take to be looked up.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How often they are looked up again; sooner while one has no address.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Names or addresses as `HOST:DEFAULT_PORT`, and what was found behind them.
#[derive(Debug)]
pub(super) struct AddressResolver {
    pub(super) seeds: Vec<String>,
    advertised: Option<String>,
    listen: SocketAddr,
    /// In order, so that all members find the same one first.
    resolved: BTreeMap<String, BTreeSet<SocketAddr>>,
    /// What the member knows of them.
    applied_seeds: Option<Vec<Option<SocketAddr>>>,
    applied_advertised: Option<SocketAddr>,
}

impl AddressResolver {
    /// Looks names up for a member that listens at `listen`, until its `advertised` has an address.
    pub(super) async fn resolve(seeds: Vec<String>, advertised: Option<String>, listen: SocketAddr) -> Self {
        let mut resolver = Self {
            seeds,
            advertised,
            listen,
            resolved: BTreeMap::new(),
            applied_seeds: None,
            applied_advertised: None,
        };
        resolver.refresh().await;
        while resolver.advertised.is_some() && resolver.advertised().is_none() {
            sleep(RETRY_INTERVAL).await;
            resolver.refresh().await;
        }
        Self { applied_advertised: resolver.advertised(), ..resolver }
    }

    /// The seeds' addresses, in the order in which they were given; `None` for a name that has none.
    pub(super) fn seeds(&self) -> Vec<Option<SocketAddr>> {
        let mut seeds = Vec::new();
        for found in self.seeds.iter().map(|name| self.resolved.get(name).cloned().unwrap_or_default()) {
            seeds.extend(found.iter().copied().map(Some).chain(found.is_empty().then_some(None)));
        }
        seeds
    }

    /// The address that the others are to use.
    pub(super) fn advertised(&self) -> Option<SocketAddr> {
        self.resolved.get(self.advertised.as_ref()?)?.first().copied()
    }

    pub(super) async fn run(&mut self, node: &Node) -> Infallible {
        loop {
            let seeds = self.seeds();
            if self.applied_seeds.as_ref() != Some(&seeds) {
                node.join(seeds.clone()).await;
                if self.applied_seeds.replace(seeds.clone()).is_some() {
                    tracing::info!(seeds = ?Vec::from_iter(seeds.iter().flatten()), "found seeds behind their names");
                }
            }
            if let Some(address) =
                self.advertised().filter(|address| Some(*address) != self.applied_advertised)
            {
                tracing::info!(%address, "this member's name has another address");
                node.advertise(address).await;
                self.applied_advertised = Some(address);
            }
            sleep(if seeds.contains(&None) { RETRY_INTERVAL } else { REFRESH_INTERVAL }).await;
            self.refresh().await;
        }
    }

    /// Looks all names up. One without an address is told of when it begins to have none.
    async fn refresh(&mut self) {
        let (mut lookups, listen) = (JoinSet::new(), self.listen);
        for name in self.seeds.iter().chain(&self.advertised).cloned() {
            lookups.spawn(async move { (addresses_of(&name, listen).await, name) });
        }
        while let Some(Ok((found, name))) = lookups.join_next().await {
            if let Err(reason) = &found
                && self.resolved.get(&name).is_none_or(|it| !it.is_empty())
            {
                let role =
                    if self.advertised.as_ref() == Some(&name) { "the name to advertise" } else { "seed" };
                tracing::warn!(%name, %reason, "{role} has no address; will keep looking");
            }
            self.resolved.insert(name, found.unwrap_or_default());
        }
    }
}

/// Of a name with addresses of both IP versions, those of the one that the member listens with.
async fn addresses_of(name: &str, listen: SocketAddr) -> io::Result<BTreeSet<SocketAddr>> {
    let (same_version, others): (BTreeSet<_>, _) = timeout(LOOKUP_TIMEOUT, lookup_host(name))
        .await??
        .partition(|address| address.is_ipv4() == listen.is_ipv4());
    Ok(if same_version.is_empty() { others } else { same_version })
}
