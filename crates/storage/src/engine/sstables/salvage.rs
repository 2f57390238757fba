//! Salvage: replaces each corrupt SSTable file with a copy of its intact blocks, while the node keeps
//! running.
//!
//! Salvage works on files and never interprets keys, so it treats all column families alike. The lost key
//! ranges are made durable before a file is replaced. Reads in those ranges then fail until the store has
//! taken the report ([`Engine::take_losses`](crate::Engine::take_losses)), so that a lost record is never
//! mistaken for an absent one.

use super::catalog::{Catalog, Manifest};
use super::file::{FileSummary, has_corrupt_footer};
use super::{open_tree, split_by_family};
use crate::engine::ColumnFamily;
use crate::engine::files::{self, LoadedFile, if_present};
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

impl SsTableInventory {
    /// Opens the SSTables in the data directory `root`, creating them if there are none. Repairs the
    /// manifest, and salvages the files that would keep the library from opening.
    pub(super) fn open(root: &Path, cache_bytes: u64) -> lsm_tree::Result<(Self, AnyTree)> {
        let mut inventory =
            Self { root: root.to_owned(), catalog: Catalog::default(), losses: LossReport::default() };
        inventory.load_losses()?;
        let has_catalog = inventory.load_catalog()?;
        let database = root.join(DATABASE);
        let files = list_files(&database.join(TABLES_FOLDER))?;
        let is_catalog_current = match Manifest::read(&database)? {
            Some(manifest) => manifest == inventory.catalog.manifest,
            None if has_catalog => {
                inventory
                    .report("the SSTable manifest is corrupt or missing; the catalog has a second copy")?;
                fs::create_dir_all(database.join(TABLES_FOLDER))?;
                inventory.catalog.manifest.restore(&database)?;
                true
            }
            None if files.is_empty() => {
                if_present(fs::remove_dir_all(&database))?;
                false
            }
            None => return Err(lsm_tree::Error::Unrecoverable),
        };
        let mut are_footers_intact = true;
        for path in &files {
            are_footers_intact &= !has_corrupt_footer(path)?;
        }
        let opened = if are_footers_intact {
            open_tree(root, cache_bytes)
        } else {
            Err(lsm_tree::Error::InvalidTrailer)
        };
        let tree = match opened {
            Err(_) if has_catalog => {
                for file in inventory.catalog.files.clone() {
                    // A catalog that is one compaction behind lists files that were rightly deleted.
                    if (is_catalog_current || files.contains(&path_of(root, &file)))
                        && let Some(replacement) = SalvagedFile::prepare(root, &file)?
                    {
                        inventory.replace(replacement)?;
                    }
                }
                open_tree(root, cache_bytes)?
            }
            opened => opened?,
        };
        inventory.update_catalog(&tree)?;
        Ok((inventory, tree))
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
        files::store(&self.root.join(CATALOG), &self.catalog)
    }

    /// Records the losses of a damaged file durably, and then replaces the file. The tree must be reopened
    /// afterwards.
    pub(super) fn replace(&mut self, SalvagedFile { summary, losses }: SalvagedFile) -> io::Result<()> {
        self.add_losses(losses)?;
        files::rename(&SalvagedFile::path(&self.root), &path_of(&self.root, &summary))?;
        if let Some(file) = self.catalog.files.iter_mut().find(|file| file.id == summary.id) {
            *file = summary;
        }
        Ok(())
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

    fn path(root: &Path) -> PathBuf {
        root.join("salvaged.new")
    }
}

pub(super) fn path_of(root: &Path, file: &FileSummary) -> PathBuf {
    root.join(DATABASE).join(TABLES_FOLDER).join(file.id.to_string())
}

fn list_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    if_present(fs::read_dir(directory))?.into_iter().flatten().map(|entry| Ok(entry?.path())).collect()
}
