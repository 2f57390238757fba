//! The Python adapters that are embedded in the binary, so that `--store postgres` needs no checkout.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// The Python module that implements the protocol.
pub(crate) const HELPER: &str = include_str!("../../../adapters/chinwag_adapter.py");

/// An adapter from the folder `adapters`.
#[derive(Debug, Clone, Copy)]
pub(super) struct BundledAdapter {
    source: &'static str,
}

impl BundledAdapter {
    /// Finds the adapter for a store's name or URL scheme.
    pub(super) fn find(name: &str) -> Option<Self> {
        let source = match name {
            "postgres" | "postgresql" => include_str!("../../../adapters/postgres_adapter.py"),
            "mysql" | "mariadb" => include_str!("../../../adapters/mysql_adapter.py"),
            "couchdb" | "couchdbs" => include_str!("../../../adapters/couchdb_adapter.py"),
            "mongodb" | "mongodb+srv" => include_str!("../../../adapters/mongodb_adapter.py"),
            "nats" => include_str!("../../../adapters/nats_adapter.py"),
            "garage" => include_str!("../../../adapters/garage_adapter.py"),
            _ => return None,
        };
        Some(Self { source })
    }

    /// Writes the adapter and its helper to `directory`, and returns the adapter's path.
    pub(super) fn extract(self, directory: &Path) -> io::Result<PathBuf> {
        let path = directory.join("adapter.py");
        fs::write(directory.join("chinwag_adapter.py"), HELPER)?;
        fs::write(&path, self.source)?;
        Ok(path)
    }
}

/// Returns the interpreter that runs the bundled adapters.
pub(super) fn python() -> OsString {
    env::var_os("CHINWAG_PYTHON").unwrap_or_else(|| "python3".into())
}
