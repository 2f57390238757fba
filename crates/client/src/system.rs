//! The client's use of the operating system: name resolution, the secret file, the wall clock and randomness.
//! A simulated client is given these inputs, and never calls this module.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use chinwag_protocol::{Credential, Role};
use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::SetupError;

/// The timeout for resolving a name again.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The host names and the secret file of a cluster. The addresses and the secret may change while the client
/// runs.
#[derive(Debug)]
pub(crate) struct ConnectConfig {
    /// A comma-separated list of `HOST:PORT`.
    pub(crate) nodes: String,
    pub(crate) secret: PathBuf,
}

impl ConnectConfig {
    /// Reads the secret file, and creates a new key and certificate from it.
    #[expect(clippy::disallowed_methods, reason = "see the top of the file")]
    pub(crate) fn credential(&self) -> Result<Credential, SetupError> {
        let secret =
            std::fs::read_to_string(&self.secret).and_then(|text| text.parse().map_err(io::Error::other));
        let secret = secret.map_err(|error| SetupError::Secret(self.secret.clone(), error))?;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Ok(Credential::mint(&secret, Role::Client, random(), now)?)
    }

    /// Resolves the names, skipping those that fail unless all do. Blocks.
    pub(crate) fn resolve_blocking(&self) -> Result<Vec<SocketAddr>, SetupError> {
        if let Some(url) = self.names().find(|name| name.contains("://")) {
            return Err(SetupError::Url(url.to_owned()));
        }
        let (found, failed): (Vec<_>, Vec<_>) =
            self.names().map(str::to_socket_addrs).partition(Result::is_ok);
        match failed.into_iter().find_map(Result::err) {
            Some(error) if found.is_empty() => Err(SetupError::Resolve(self.nodes.clone(), error)),
            _ => Ok(found.into_iter().flatten().flatten().collect()),
        }
    }

    /// Resolves the names without blocking. Returns no addresses if none of the names resolves.
    pub(crate) async fn resolve(&self) -> Vec<SocketAddr> {
        let found = join_all(self.names().map(|name| timeout(RESOLVE_TIMEOUT, lookup_host(name)))).await;
        found.into_iter().flatten().flatten().flatten().collect()
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.nodes.split(',').map(str::trim)
    }
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system provides random numbers");
    bytes
}
