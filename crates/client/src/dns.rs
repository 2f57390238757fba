//! Name resolution that neither gives up on a slow answer nor delays other work.

use std::net::{SocketAddr, ToSocketAddrs};
use std::{io, thread};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::SetupError;

/// A function that resolves `HOST:PORT`. Tests replace [`lookup`] with one of their own.
pub type Lookup = fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;

/// Resolves `HOST:PORT` with the system's resolver, whose own timeouts apply.
///
/// A lookup cannot be cancelled, and takes many seconds if the name servers do not respond. It therefore has a thread of
/// its own. On tokio's blocking threads, it would delay a node's disk reads and the end of a program. To bound the number
/// of threads, wait for the result before you resolve the same name again.
pub fn lookup(name: String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
    async move {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let (sender, answer) = oneshot::channel();
        let resolve = move || drop(sender.send(name.to_socket_addrs().map(Vec::from_iter)));
        thread::Builder::new().name("chinwag-dns".to_owned()).spawn(resolve)?;
        answer.await.map_err(io::Error::other)?
    }
    .boxed()
}

/// The names of a client's contact nodes, each with the addresses of its last successful lookup.
#[derive(Debug)]
pub(crate) struct HostNames(Vec<HostName>);

#[derive(Debug)]
struct HostName {
    name: String,
    addresses: Mutex<Vec<SocketAddr>>,
    /// Held during a lookup.
    resolving: tokio::sync::Mutex<()>,
}

impl HostNames {
    /// Resolves a comma-separated list of `HOST:PORT`. Blocks, and fails only if no name resolves.
    pub(crate) fn resolve_blocking(nodes: &str) -> Result<Self, SetupError> {
        let mut hosts = Vec::new();
        let mut first_error = None;
        if let Some(url) = nodes.split(',').find(|name| name.contains("://")) {
            return Err(SetupError::Url(url.trim().to_owned()));
        }
        for name in nodes.split(',').map(str::trim) {
            let found = name.to_socket_addrs().map_err(|error| first_error.get_or_insert(error));
            hosts.push(HostName {
                name: name.to_owned(),
                addresses: Mutex::new(found.into_iter().flatten().collect()),
                resolving: tokio::sync::Mutex::default(),
            });
        }
        let hosts = Self(hosts);
        match first_error {
            Some(error) if hosts.addresses().is_empty() => Err(SetupError::Resolve(nodes.to_owned(), error)),
            _ => Ok(hosts),
        }
    }

    /// Returns the addresses of all names, in the order of the names.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.0.iter().flat_map(|host| host.addresses.lock().clone()).collect()
    }

    /// Resolves each name that is not being resolved already, and calls `update` with all addresses after each answer.
    pub(crate) async fn refresh(&self, lookup: Lookup, update: impl Fn(Vec<SocketAddr>)) {
        let update = &update;
        join_all(self.0.iter().map(|host| async move {
            if let Ok(_resolving) = host.resolving.try_lock()
                && let Ok(found) = lookup(host.name.clone()).await
                && !found.is_empty()
            {
                *host.addresses.lock() = found;
                update(self.addresses());
            }
        }))
        .await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn lookup_needs_none_of_the_blocking_threads() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let (release, released) = mpsc::channel::<()>();
        runtime.spawn_blocking(move || released.recv());
        let found = runtime.block_on(lookup("localhost:7001".to_owned())).unwrap();
        assert!(found[0].ip().is_loopback(), "{found:?}");
        drop(release);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_answer_counts_once_and_a_failed_name_keeps_its_address() {
        let slow: Lookup = |name| {
            Box::pin(async move {
                tokio::time::sleep(Duration::from_secs(30)).await;
                match name.as_str() {
                    "127.0.0.1:1" => Ok(vec!["127.0.0.9:1".parse().unwrap()]),
                    _ => Err(io::ErrorKind::TimedOut.into()),
                }
            })
        };
        let hosts = HostNames::resolve_blocking("127.0.0.1:1, 127.0.0.2:2").unwrap();
        let updates = Mutex::new(Vec::new());
        let refresh = || hosts.refresh(slow, |addresses| updates.lock().push(format!("{addresses:?}")));
        tokio::join!(refresh(), refresh());
        assert_eq!(*updates.lock(), ["[127.0.0.9:1, 127.0.0.2:2]"]);
    }
}
