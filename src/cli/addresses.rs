//! The addresses that a member had, in a file of its data directory, for a restart that names none. Knows no defaults.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The file in a data directory.
const FILE: &str = "addresses.toml";

/// Addresses by the long names of the flags that give them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(crate) struct Addresses {
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) advertise: Option<String>,
    pub(crate) gossip_listen: Option<SocketAddr>,
}

/// What a directory says of its member's addresses cannot be used. Nothing was started.
#[derive(Debug, thiserror::Error)]
#[error("{} does not say where the member listened: {source}", path.display())]
pub(crate) struct AddressesError {
    path: PathBuf,
    source: io::Error,
}

impl Addresses {
    /// Those that were noted in a data directory: none in a new one.
    pub(crate) fn read(directory: &Path) -> Result<Self, AddressesError> {
        let path = directory.join(FILE);
        let read = match std::fs::read_to_string(&path) {
            Ok(text) => toml::from_str(&text).map_err(io::Error::other),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(Self::default())
            }
            Err(error) => Err(error),
        };
        read.map_err(|source| AddressesError { path, source })
    }

    /// Notes them in a data directory, in place of those before.
    pub(crate) fn write(&self, directory: &Path) -> io::Result<()> {
        let text = toml::to_string(self).map_err(io::Error::other)?;
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        file.write_all(text.as_bytes())?;
        file.persist(directory.join(FILE))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_gives_back_what_was_noted_last() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(Addresses::read(directory.path()).unwrap(), Addresses::default());
        assert_eq!(Addresses::read(&directory.path().join("new")).unwrap(), Addresses::default());
        let before = Addresses { listen: "127.0.0.1:7002".parse().ok(), ..Addresses::default() };
        let after = Addresses {
            listen: "0.0.0.0:7002".parse().ok(),
            advertise: "192.0.2.10:7002".parse().ok(),
            gossip_listen: None,
        };
        for addresses in [before, after] {
            addresses.write(directory.path()).unwrap();
            assert_eq!(Addresses::read(directory.path()).unwrap(), addresses);
        }
        std::fs::write(directory.path().join(FILE), "listen = 7001").unwrap();
        let error = Addresses::read(directory.path()).unwrap_err().to_string();
        assert!(error.contains(FILE), "{error}");
    }
}
