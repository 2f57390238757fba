//! Salvage: replaces each corrupt SSTable file with a copy of its intact blocks, while the node keeps
//! running.
//!
//! Salvage works on files and never interprets keys, so it treats all column families alike. The lost key
//! ranges are made durable before a file is replaced. Reads in those ranges then fail until the store has
//! taken the report ([`Engine::take_losses`](crate::Engine::take_losses)), so that a lost record is never
//! mistaken for an absent one.

use super::catalog::{Catalog, Manifest};
use super::file::{FileSummary, has_corrupt_footer};
use super::garbage::REWRITING;
use super::handles::FileOpener;
use super::split_by_family;
use crate::engine::ColumnFamily;
use crate::engine::files::{self, LoadedFile, create_private_directory, if_present};
use crate::engine::losses::{KeyRange, LossReport};
use lsm_tree::AnyTree;
use lsm_tree::file::TABLES_FOLDER;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The files that describe the SSTables of a data directory, and their contents.
#[derive(Debug)]
pub(super) struct SsTableInventory {
    root: PathBuf,
    catalog: Catalog,
    /// The damage that the store has not yet dealt with durably.
    losses: LossReport,
}

/// An intact copy of a damaged file that has yet to replace it.
#[derive(Debug)]
pub(super) struct SalvagedFile {
    summary: FileSummary,
    pub(super) losses: LossReport,
}

/// The directory of the `lsm-tree` tree within the data directory.
pub(in crate::engine) const DATABASE: &str = "db";
/// The file of the [`Catalog`].
pub(in crate::engine) const CATALOG: &str = "catalog";
/// The file of the [`LossReport`]. It exists only until the store has dealt with them.
pub(in crate::engine) const LOSSES: &str = "losses";
/// The file with the summary of the SSTable that was last rewritten without its garbage.
pub(in crate::engine) const REWRITTEN: &str = "rewritten";
/// The file of a [`SalvagedFile`].
pub(in crate::engine) const SALVAGED: &str = "salvaged.new";

impl SsTableInventory {
    /// Opens the SSTables in the data directory of `opener`, creating them if there are none. Repairs the
    /// manifest, and salvages the files that would keep the library from opening.
    pub(super) fn open(opener: &FileOpener) -> lsm_tree::Result<(Self, AnyTree)> {
        let root = &opener.root;
        let mut inventory =
            Self { root: root.to_owned(), catalog: Catalog::default(), losses: LossReport::default() };
        inventory.load_losses()?;
        let has_catalog = inventory.load_catalog()?;
        inventory.finish_rewrite()?;
        let database = root.join(DATABASE);
        let files = list_files(&database.join(TABLES_FOLDER))?;
        let is_catalog_current = match Manifest::read(&database)? {
            Some(manifest) => manifest == inventory.catalog.manifest,
            None if has_catalog => {
                inventory
                    .report("the SSTable manifest is corrupt or missing; the catalog has a second copy")?;
                create_private_directory(&database)?;
                fs::create_dir_all(database.join(TABLES_FOLDER))?;
                inventory.catalog.manifest.restore(&database)?;
                true
            }
            None if files.is_empty() => {
                if_present(fs::remove_dir_all(&database))?;
                create_private_directory(&database)?;
                false
            }
            None => return Err(lsm_tree::Error::Unrecoverable),
        };
        let tree = match open_intact_tree(opener) {
            Err(_) if has_catalog => {
                for file in inventory.catalog.files.clone() {
                    // A catalog that is one compaction behind lists files that were rightly deleted.
                    if (is_catalog_current || files.contains(&path_of(root, &file)))
                        && let Some(replacement) = SalvagedFile::prepare(root, &file)?
                    {
                        inventory.replace(replacement)?;
                    }
                }
                opener.open_tree()?
            }
            opened => opened?,
        };
        inventory.update_catalog(&tree)?;
        Ok((inventory, tree))
    }

    /// Opens the library's tree again while the node runs.
    pub(super) fn reopen(&self, opener: &FileOpener) -> lsm_tree::Result<AnyTree> {
        let database = self.root.join(DATABASE);
        if Manifest::read(&database)?.is_none() {
            tracing::warn!(
                "the SSTable manifest is corrupt or missing; restoring the manifest from the catalog"
            );
            self.catalog.manifest.restore(&database)?;
        }
        open_intact_tree(opener)
    }

    /// Stores the summary of a file that is about to replace its predecessor. Without that summary, a crash before
    /// the next update of the catalog would make the new file seem corrupt.
    pub(super) fn announce_rewrite(&self, summary: &FileSummary) -> io::Result<()> {
        files::store(&self.root.join(REWRITTEN), summary)
    }

    /// Completes or discards a rewrite that a crash has interrupted.
    fn finish_rewrite(&mut self) -> io::Result<()> {
        if_present(fs::remove_file(self.root.join(REWRITING)))?;
        if let LoadedFile::Intact(summary) = files::load(&self.root.join(REWRITTEN))?
            && !self.catalog.files.contains(&summary)
            && summary.matches(&path_of(&self.root, &summary))?
        {
            self.set_summary(summary);
        }
        Ok(())
    }

    fn load_losses(&mut self) -> io::Result<()> {
        match files::load(&self.root.join(LOSSES))? {
            LoadedFile::Intact(losses) => self.losses = losses,
            LoadedFile::Missing => {}
            LoadedFile::Corrupt => {
                self.losses.report("the list of lost key ranges is corrupt".to_owned());
                ColumnFamily::ALL.into_iter().for_each(|family| self.losses.lose_family(family));
            }
        }
        Ok(())
    }

    /// Returns false if there is no intact catalog.
    fn load_catalog(&mut self) -> io::Result<bool> {
        match files::load(&self.root.join(CATALOG))? {
            LoadedFile::Intact(catalog) => {
                self.catalog = catalog;
                Ok(true)
            }
            LoadedFile::Corrupt => self.report("the SSTable catalog is corrupt").map(|()| false),
            LoadedFile::Missing => Ok(false),
        }
    }

    fn report(&mut self, corruption: &str) -> io::Result<()> {
        let mut losses = LossReport::default();
        losses.report(corruption.to_owned());
        self.add_losses(losses)
    }

    /// The live files that may contain keys of `keys`.
    pub(super) fn files_within(&self, keys: &KeyRange) -> Vec<FileSummary> {
        self.catalog.files.iter().filter(|file| file.keys().overlaps(keys)).cloned().collect()
    }

    /// The first live file whose id is `id` or higher.
    pub(super) fn file_from(&self, id: u64) -> Option<FileSummary> {
        self.catalog.files.get(self.catalog.files.partition_point(|file| file.id < id)).cloned()
    }

    /// The number of the last batch that is known to be flushed.
    pub(super) const fn last_batch(&self) -> u64 {
        self.catalog.last_batch
    }

    /// Notes that all batches up to `last_batch` are flushed. The next catalog update stores the number.
    pub(super) fn advance(&mut self, last_batch: u64) {
        self.catalog.last_batch = self.catalog.last_batch.max(last_batch);
    }

    /// Makes the catalog describe `tree`, durably.
    pub(super) fn update_catalog(&mut self, tree: &AnyTree) -> io::Result<()> {
        self.catalog.update(tree, &self.root.join(DATABASE))?;
        self.store_catalog()
    }

    pub(super) fn store_catalog(&self) -> io::Result<()> {
        files::store(&self.root.join(CATALOG), &self.catalog)
    }

    /// Records the losses of a damaged file durably, and then replaces the file. The tree must be reopened
    /// afterwards.
    pub(super) fn replace(&mut self, SalvagedFile { summary, losses }: SalvagedFile) -> io::Result<()> {
        self.add_losses(losses)?;
        files::rename(&SalvagedFile::path(&self.root), &path_of(&self.root, &summary))?;
        self.set_summary(summary);
        Ok(())
    }

    /// Notes that a file has new contents. The next catalog update stores the summary.
    pub(super) fn set_summary(&mut self, summary: FileSummary) {
        if let Some(file) = self.catalog.files.iter_mut().find(|file| file.id == summary.id) {
            *file = summary;
        }
    }

    pub(super) const fn losses(&self) -> &LossReport {
        &self.losses
    }

    /// Adds to the damage that the store has yet to deal with, durably.
    pub(super) fn add_losses(&mut self, losses: LossReport) -> io::Result<()> {
        if losses.is_empty() {
            return Ok(());
        }
        self.losses.append(losses);
        files::store(&self.root.join(LOSSES), &self.losses)
    }

    /// Forgets `handled`, unless more damage has been found since.
    pub(super) fn forget_losses(&mut self, handled: &LossReport) -> io::Result<()> {
        // Each new loss comes with a report of corruption.
        if !self.losses.is_empty() && self.losses.corruptions.len() == handled.corruptions.len() {
            if_present(fs::remove_file(self.root.join(LOSSES)))?;
            self.losses = LossReport::default();
        }
        Ok(())
    }
}

impl SalvagedFile {
    /// Verifies `file` and, if it is damaged, copies its intact blocks. `None` if the file is intact. Only
    /// one replacement can be prepared at a time.
    pub(super) fn prepare(root: &Path, file: &FileSummary) -> lsm_tree::Result<Option<Self>> {
        let path = path_of(root, file);
        if file.matches(&path)? {
            return Ok(None);
        }
        let (summary, lost) = file.salvage(&path, &Self::path(root))?;
        let mut losses =
            LossReport { ranges: lost.iter().flat_map(split_by_family).collect(), ..LossReport::default() };
        let mut families: Vec<&str> = losses.ranges.iter().map(|range| range.family.name()).collect();
        families.dedup();
        let finding = match families.as_slice() {
            // An intact file that was salvaged earlier also comes here, if the catalog with its new checksum
            // was lost.
            [] => "does not match its recorded checksum, but no record is lost".to_owned(),
            families => format!("is corrupt or missing; records may be lost in: {}", families.join(", ")),
        };
        losses.report(format!("SSTable {DATABASE}/{TABLES_FOLDER}/{} {finding}", file.id));
        Ok(Some(Self { summary, losses }))
    }

    pub(super) fn path(root: &Path) -> PathBuf {
        root.join(SALVAGED)
    }
}

pub(super) fn path_of(root: &Path, file: &FileSummary) -> PathBuf {
    root.join(DATABASE).join(TABLES_FOLDER).join(file.id.to_string())
}

/// Opens the library's tree, unless a file has a corrupt footer.
fn open_intact_tree(opener: &FileOpener) -> lsm_tree::Result<AnyTree> {
    for path in list_files(&opener.root.join(DATABASE).join(TABLES_FOLDER))? {
        if has_corrupt_footer(&path)? {
            return Err(lsm_tree::Error::InvalidTrailer);
        }
    }
    opener.open_tree()
}

pub(super) fn list_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    if_present(fs::read_dir(directory))?.into_iter().flatten().map(|entry| Ok(entry?.path())).collect()
}
