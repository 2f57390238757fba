//! The Python adapters that are embedded in the binary, so that `--store postgres` needs no checkout.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// The Python module that implements the protocol.
pub const PYTHON_HELPER: &str = include_str!("../python/chinwag_adapter.py");

/// An adapter from the folder `python` of this crate.
#[derive(Debug, Clone, Copy)]
pub struct BundledAdapter {
    source: &'static str,
}

impl BundledAdapter {
    /// Finds the adapter for a store's name or URL scheme.
    pub fn find(name: &str) -> Option<Self> {
        let source = match name {
            "postgres" | "postgresql" => include_str!("../python/postgres_adapter.py"),
            "mysql" | "mariadb" => include_str!("../python/mysql_adapter.py"),
            "couchdb" | "couchdbs" => include_str!("../python/couchdb_adapter.py"),
            "mongodb" | "mongodb+srv" => include_str!("../python/mongodb_adapter.py"),
            "nats" => include_str!("../python/nats_adapter.py"),
            "garage" => include_str!("../python/garage_adapter.py"),
            _ => return None,
        };
        Some(Self { source })
    }

    /// Writes the adapter and its helper to `directory`, and returns the adapter's path.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn extract(self, directory: &Path) -> io::Result<PathBuf> {
        let path = directory.join("adapter.py");
        fs::write(directory.join("chinwag_adapter.py"), PYTHON_HELPER)?;
        fs::write(&path, self.source)?;
        Ok(path)
    }
}

/// Returns the interpreter that runs the bundled adapters: the value of `CHINWAG_PYTHON`, or else `python3`.
pub fn python_interpreter() -> OsString {
    env::var_os("CHINWAG_PYTHON").unwrap_or_else(|| "python3".into())
}
