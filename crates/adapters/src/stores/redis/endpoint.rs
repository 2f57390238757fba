//! The servers behind one address of the URL, which may be a load balancer or a rotating DNS name.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use redis::{InfoDict, pipe};

use super::pool::{RedisConnector, RedisPool};
use crate::lag::BalancedEndpoint;
use crate::stores::discovery::PINNED_SEPARATOR;

/// The numbers of concurrent connections with which an address is searched for servers.
const SEARCH_BATCHES: [usize; 4] = [4; 4];

/// Keeps one connection to each server that has answered at an address.
#[derive(Debug, Clone, Default)]
pub(super) struct RedisEndpoint {
    /// The connections, by a name of the form `HOST:PORT#SERVER`.
    pub(super) pinned: BTreeMap<String, Arc<RedisPool>>,
    connections: u64,
    /// Whether the address was searched, and no connection has failed since.
    is_searched: bool,
}

impl RedisEndpoint {
    /// Opens new connections to find further servers, and drops the connections that have failed.
    pub(super) async fn sample(&mut self, connector: &RedisConnector, address: &str, timeout: Duration) {
        let identify = async |pool: &RedisPool| {
            let (info,): (InfoDict,) = pool.query(pipe().cmd("INFO").arg("server"), timeout).await.ok()?;
            Some(format!("{address}{PINNED_SEPARATOR}{:.8}", info.get::<String>("run_id")?))
        };
        let connect = async || {
            let pool = connector.pool(address, address).ok()?;
            Some((identify(&pool).await?, Arc::new(pool.into_pinned())))
        };
        for &size in if self.is_searched { &[1][..] } else { &SEARCH_BATCHES } {
            let opened = Vec::from_iter(join_all((0..size).map(|_| connect())).await.into_iter().flatten());
            if opened.is_empty() {
                break;
            }
            self.is_searched = true;
            for (name, pool) in opened {
                self.connections += 1;
                self.pinned.entry(name).or_insert(pool);
            }
        }
        let answers = join_all(self.pinned.values().map(|pool| identify(pool))).await;
        for (name, answer) in self.pinned.clone().into_keys().zip(answers) {
            if answer.as_ref() != Some(&name) {
                self.pinned.remove(&name);
                self.is_searched = false;
            }
        }
    }

    /// Describes the endpoint if its `address` leads to several servers.
    pub(super) fn as_balanced(&self, address: &str) -> Option<BalancedEndpoint> {
        let servers = self.pinned.len();
        (servers > 1).then(|| BalancedEndpoint {
            address: address.to_owned(),
            connections: self.connections,
            servers,
        })
    }
}
