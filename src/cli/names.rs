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
const PATIENCE: Duration = Duration::from_secs(2);
/// How often they are looked up again; sooner while one has no address.
const INTERVAL: Duration = Duration::from_secs(5);
const INTERVAL_WAITING: Duration = Duration::from_secs(1);

/// Names or addresses as `HOST:PORT`, and what was found behind them.
#[derive(Debug)]
pub(super) struct Names {
    pub(super) seeds: Vec<String>,
    own: Option<String>,
    listen: SocketAddr,
    /// In order, so that all members find the same one first.
    found: BTreeMap<String, BTreeSet<SocketAddr>>,
    /// What the member knows of them.
    told_seeds: Option<Vec<Option<SocketAddr>>>,
    told_own: Option<SocketAddr>,
}

impl Names {
    /// Looks names up for a member that listens at `listen`, until its `own` has an address.
    pub(super) async fn look_up(seeds: Vec<String>, own: Option<String>, listen: SocketAddr) -> Self {
        let mut names = Self { seeds, own, listen, found: BTreeMap::new(), told_seeds: None, told_own: None };
        names.look().await;
        while names.own.is_some() && names.own().is_none() {
            sleep(INTERVAL_WAITING).await;
            names.look().await;
        }
        Self { told_own: names.own(), ..names }
    }

    /// The seeds' addresses, in the order in which they were given; `None` for a name that has none.
    pub(super) fn seeds(&self) -> Vec<Option<SocketAddr>> {
        let mut seeds = Vec::new();
        for found in self.seeds.iter().map(|name| self.found.get(name).cloned().unwrap_or_default()) {
            seeds.extend(found.iter().copied().map(Some).chain(found.is_empty().then_some(None)));
        }
        seeds
    }

    /// The address that the others are to use.
    pub(super) fn own(&self) -> Option<SocketAddr> {
        self.found.get(self.own.as_ref()?)?.first().copied()
    }

    pub(super) async fn follow(&mut self, node: &Node) -> Infallible {
        loop {
            let seeds = self.seeds();
            if self.told_seeds.as_ref() != Some(&seeds) {
                node.join(seeds.clone()).await;
                if self.told_seeds.replace(seeds.clone()).is_some() {
                    tracing::info!(seeds = ?Vec::from_iter(seeds.iter().flatten()), "found seeds behind their names");
                }
            }
            if let Some(address) = self.own().filter(|it| Some(*it) != self.told_own) {
                tracing::info!(%address, "this member's name has another address");
                node.advertise(address).await;
                self.told_own = Some(address);
            }
            sleep(if seeds.contains(&None) { INTERVAL_WAITING } else { INTERVAL }).await;
            self.look().await;
        }
    }

    /// Looks all names up. One without an address is told of when it begins to have none.
    async fn look(&mut self) {
        let (mut lookups, listen) = (JoinSet::new(), self.listen);
        for name in self.seeds.iter().chain(&self.own).cloned() {
            lookups.spawn(async move { (addresses_of(&name, listen).await, name) });
        }
        while let Some(Ok((found, name))) = lookups.join_next().await {
            if let Err(reason) = &found
                && self.found.get(&name).is_none_or(|it| !it.is_empty())
            {
                let what = if self.own.as_ref() == Some(&name) { "the name to advertise" } else { "seed" };
                tracing::warn!(%name, %reason, "{what} has no address; will keep looking");
            }
            self.found.insert(name, found.unwrap_or_default());
        }
    }
}

/// Of a name with addresses of both IP versions, those of the one that the member listens with.
async fn addresses_of(name: &str, listen: SocketAddr) -> io::Result<BTreeSet<SocketAddr>> {
    let (alike, others): (BTreeSet<_>, _) =
        timeout(PATIENCE, lookup_host(name)).await??.partition(|it| it.is_ipv4() == listen.is_ipv4());
    Ok(if alike.is_empty() { others } else { alike })
}
