//! The node's addresses, persisted in its data directory so that a restart without address flags can reuse
//! them. This module applies no defaults.

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::reachability::is_local;

/// The file's name within the data directory.
const ADDRESSES_FILE: &str = "addresses.toml";

/// A node's addresses. Each field is named after the flag that sets it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct PersistedAddresses {
    /// The local address for clients and peers.
    pub listen: Option<SocketAddr>,
    /// The name or address at which peers reach the node.
    pub advertise: Option<String>,
    /// The local address for gossip.
    pub gossip_listen: Option<SocketAddr>,
    /// The address that `advertise` had at the last start. No flag sets this field.
    pub resolved: Option<LastResolution>,
}

/// The address of the advertised name, which a node uses while DNS is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct LastResolution {
    ip: IpAddr,
    is_local: bool,
}

impl LastResolution {
    /// Records that the advertised name has the address `ip` now.
    pub fn new(ip: IpAddr) -> Self {
        Self { ip, is_local: is_local(ip) }
    }

    /// Returns the address, unless this machine has lost it. Another node may have the address by now.
    pub(crate) fn usable_ip(self) -> Option<IpAddr> {
        (self == Self::new(self.ip)).then_some(self.ip)
    }
}

/// The persisted addresses cannot be read or parsed. The node was not started.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the node's saved addresses from {}: {source}", path.display())]
pub struct AddressesError {
    path: PathBuf,
    source: io::Error,
}

impl PersistedAddresses {
    /// Reads the addresses persisted in a data directory. All are `None` if the directory or the file does
    /// not exist.
    pub fn read(directory: &Path) -> Result<Self, AddressesError> {
        let path = directory.join(ADDRESSES_FILE);
        let result = match std::fs::read_to_string(&path) {
            Ok(text) => toml::from_str(&text).map_err(io::Error::other),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(Self::default())
            }
            Err(error) => Err(error),
        };
        result.map_err(|source| AddressesError { path, source })
    }

    /// Persists the addresses in a data directory, atomically replacing the previous file.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        let text = toml::to_string(self).map_err(io::Error::other)?;
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        file.write_all(text.as_bytes())?;
        file.persist(directory.join(ADDRESSES_FILE))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_returns_last_written_addresses() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(PersistedAddresses::read(directory.path()).unwrap(), PersistedAddresses::default());
        assert_eq!(
            PersistedAddresses::read(&directory.path().join("new")).unwrap(),
            PersistedAddresses::default()
        );
        let before =
            PersistedAddresses { listen: "127.0.0.1:7002".parse().ok(), ..PersistedAddresses::default() };
        let after = PersistedAddresses {
            listen: "0.0.0.0:7002".parse().ok(),
            advertise: "192.0.2.10:7002".parse().ok(),
            gossip_listen: None,
            resolved: Some(LastResolution::new([192, 0, 2, 10].into())),
        };
        for addresses in [before, after] {
            addresses.write(directory.path()).unwrap();
            assert_eq!(PersistedAddresses::read(directory.path()).unwrap(), addresses);
        }
        std::fs::write(directory.path().join(ADDRESSES_FILE), "listen = 7001").unwrap();
        let error = PersistedAddresses::read(directory.path()).unwrap_err().to_string();
        assert!(error.contains(ADDRESSES_FILE), "{error}");
    }
}
