//! A mirror of a stopped node's SSTables, through which they are read without changing the data directory.
//!
//! `lsm-tree` cleans up files whenever it opens a tree, so the engine opens a copy. The manifests, which are
//! small, are copied. The SSTables and their outlines, which are immutable, are symlinked.

use super::files::if_present;
use super::sstables::{CATALOG, DATABASE, LOSSES, OUTLINES, REWRITTEN};
use lsm_tree::file::TABLES_FOLDER;
use std::fs;
use std::io;
use std::path::Path;

/// Gives the empty directory `copy` the SSTables of the data directory `root`.
pub(super) fn mirror_sstables(root: &Path, copy: &Path) -> io::Result<()> {
    for name in [CATALOG, LOSSES, REWRITTEN] {
        if_present(fs::copy(root.join(name), copy.join(name)))?;
    }
    if_present(mirror(&root.join(OUTLINES), &copy.join(OUTLINES)))?;
    // There is no tree if the first start was interrupted.
    if_present(mirror(&root.join(DATABASE), &copy.join(DATABASE))).map(drop)
}

/// Makes `copy`, which must not exist, a tree with the contents of the one in `database`.
fn mirror(database: &Path, copy: &Path) -> io::Result<()> {
    fs::create_dir(copy)?;
    for entry in fs::read_dir(database)? {
        let entry = entry?;
        let from = entry.path();
        let to = copy.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            mirror(&from, &to)?;
        } else if database.ends_with(TABLES_FOLDER) || database.ends_with(OUTLINES) {
            std::os::unix::fs::symlink(fs::canonicalize(&from)?, &to)?;
        } else {
            fs::copy(&from, &to)?;
        }
    }
    Ok(())
}
