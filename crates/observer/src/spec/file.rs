//! Reads an experiment file, applies overrides, and checks that the settings fit together.

use std::path::{Path, PathBuf};

use chinwag_fuzz_net::{DiskDurability, LinkFaults};

use super::document::{ALTERNATIVES, Document, Override, replaces};
use super::error::{SpecError, SpecProblem};
use super::regions::check_regions;
use super::schema::{SETTING_TABLES, table_of, top_level_keys};
use super::trace::TraceCache;
use super::upgrade::upgrade;
use super::{Arrivals, ExperimentSpec, StoreModel, ycsb};

/// The duration of an experiment whose file sets none.
const DEFAULT_DURATION: &str = "20s";

/// The settings that an experiment cannot apply to another store, or to a cluster that is already running.
const IN_PROCESS_ONLY: [&str; 17] = [
    "replication.like",
    "topology.regions",
    "topology.rtt_ms",
    "replication.n",
    "replication.kind",
    "replication.read_fanout",
    "replication.speculative_retry",
    "replication.read_repair",
    "replication.hinted_handoff",
    "replication.delete_retention",
    "replication.anti_entropy",
    "replication.timestamps",
    "replication.hint_window",
    "replication.hint_period",
    "replication.catch_up",
    "simulation",
    "workload.pattern",
];

/// The text of an experiment file. See the [module documentation](super) for an example.
#[derive(Debug, Clone)]
pub struct ExperimentFile {
    path: PathBuf,
    text: String,
    defaults: Vec<Override>,
    traces: TraceCache,
}

impl ExperimentFile {
    /// Checks the TOML syntax of `text`. `path` names the file in errors, and its stem is the experiment's
    /// default name.
    ///
    /// # Errors
    /// [`SpecError`] if `text` is not TOML, or has two settings that exclude each other.
    pub fn parse(path: impl Into<PathBuf>, text: impl Into<String>) -> Result<Self, SpecError> {
        let file = Self {
            path: path.into(),
            text: text.into(),
            defaults: Vec::new(),
            traces: TraceCache::default(),
        };
        if ycsb::is_workload_file(&file.text) {
            return Err(SpecError {
                location: file.path.display().to_string(),
                problem: SpecProblem::YcsbFile,
            });
        }
        let document = file.document()?;
        for [one, other] in ALTERNATIVES {
            if document.get(one).is_some() && document.get(other).is_some() {
                return Err(document.error(other, SpecProblem::Exclusive(one.to_owned(), other.to_owned())));
            }
        }
        let name = file.path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        Ok(file.with_default("name", name).with_default("duration", DEFAULT_DURATION))
    }

    /// Replaces the default of the setting at `path`. The file and the overrides take precedence.
    #[must_use]
    pub fn with_default(mut self, path: &str, value: impl Into<toml::Value>) -> Self {
        let origin = format!("{}, the default of {path}", self.path.display());
        self.defaults.insert(0, Override::new(origin, path, value));
        self
    }

    /// Returns the path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the text of the file.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns true if the file has a `[sweep]` table.
    #[must_use]
    pub fn has_sweep(&self) -> bool {
        self.document().is_ok_and(|document| document.is_set("sweep"))
    }

    /// Returns the file's settings with `overrides` applied in order. The file's `[sweep]` table is ignored.
    ///
    /// # Errors
    /// [`SpecError`] for the first invalid setting.
    pub fn resolve(&self, overrides: &[Override]) -> Result<ExperimentSpec, SpecError> {
        self.complete(self.document()?, overrides, |document, spec| {
            check_in_process(document, &spec)?;
            check_effects(document, &spec, overrides)?;
            Ok(spec)
        })
    }

    /// Resolves one combination of a sweep without the listed levels that exceed N. Also returns the number of
    /// those levels. A setting may have no effect in this combination.
    pub(super) fn resolve_combination(
        &self,
        document: Document<'_>,
        overrides: &[Override],
    ) -> Result<(ExperimentSpec, usize), SpecError> {
        self.complete(document, overrides, |document, mut spec| {
            let skipped_levels = spec.replication.remove_levels_above_n();
            check_in_process(document, &spec)?;
            Ok((spec, skipped_levels))
        })
    }

    /// Like [`resolve`](Self::resolve), for an experiment on another store or on a running cluster.
    ///
    /// # Errors
    /// [`SpecError`] for the first setting that is invalid, or that cannot be applied to such a system.
    pub fn resolve_for_external_store(&self, overrides: &[Override]) -> Result<ExperimentSpec, SpecError> {
        self.complete(self.document()?, overrides, |document, spec| {
            let unsupported = IN_PROCESS_ONLY.map(|path| (path, document.is_set(path))).into_iter().chain([
                ("topology.preset", spec.topology.preset.is_some()),
                ("watch", spec.scenario.watch),
                (
                    "workload.workload",
                    spec.kind().has_registers() || spec.kind().is_typed() || spec.workload.has_scans(),
                ),
            ]);
            for (path, is_used) in unsupported {
                if is_used {
                    return Err(document.error(path, SpecProblem::NotForExternalStores));
                }
            }
            check_tcp_faults(document, "links", spec.scenario.links())?;
            spec.scenario.link_changes().try_for_each(|faults| check_tcp_faults(document, "step", faults))?;
            check(document, &spec)?;
            check_effects(document, &spec, overrides)?;
            Ok(spec)
        })
    }

    pub(super) fn document(&self) -> Result<Document<'_>, SpecError> {
        Document::parse(&self.path, &self.text)
    }

    /// Applies the overrides and the defaults to `document`, reads its settings, and passes both to `finish`.
    fn complete<T>(
        &self,
        document: Document<'_>,
        overrides: &[Override],
        finish: impl FnOnce(&Document<'_>, ExperimentSpec) -> Result<T, SpecError>,
    ) -> Result<T, SpecError> {
        // The document borrows from the model, so it needs a shorter lifetime than the caller's.
        let mut document = document;
        let lists_ignored_settings = upgrade(&mut document)?;
        // The file's description may name the faults that an override replaces.
        if overrides
            .iter()
            .any(|it| ["step", "nemesis", "links"].iter().any(|faults| replaces(faults, &it.path)))
        {
            document.take("description");
        }
        for replacement in overrides {
            document.apply(replacement)?;
        }
        let ycsb_settings = ycsb::load(&mut document)?;
        let replay = self.traces.load(&mut document)?;
        remove_replaced_rate(&mut document);
        let model = StoreModel::load(&mut document)?;
        if lists_ignored_settings {
            remove_ignored_settings(&mut document, model.as_ref())?;
        }
        let defaults = model.iter().flat_map(|model| &model.settings).chain(&self.defaults);
        let durability = model.as_ref().and_then(|model| model.durability);
        let mut spec = read_with_defaults(&mut document, defaults, durability)?;
        if let Some(settings) = ycsb_settings {
            spec.workload = settings.apply_to(&spec.workload);
        }
        if let Some(replay) = &replay
            && !document.is_set("workload.clients")
        {
            spec.workload.clients = replay.sessions();
        }
        spec.workload.replay = replay;
        if let Some(model) = &model {
            let mut unchanged = Document::parse(&self.path, "")?;
            self.defaults.iter().chain(&model.settings).try_for_each(|setting| unchanged.apply(setting))?;
            model.check(&document, &spec, &read(&unchanged)?)?;
        }
        spec.replication.model.clone_from(&model);
        finish(&document, spec)
    }
}

/// Removes the file's settings that have no effect.
fn remove_ignored_settings(document: &mut Document<'_>, model: Option<&StoreModel>) -> Result<(), SpecError> {
    let mut spec = read(document)?;
    spec.replication.model = model.cloned();
    for ignored in spec.ignored_settings(&[]) {
        if ignored.path.contains('.') && document.is_from_file(ignored.path) {
            document.take(ignored.path);
        }
    }
    Ok(())
}

/// Lets a closed loop from an override replace the file's rate.
fn remove_replaced_rate(document: &mut Document<'_>) {
    let is_closed = document.get_or_default("workload.arrivals") == Ok(Some(Arrivals::Closed));
    if is_closed && !document.is_from_file("workload.arrivals") && document.is_from_file("workload.rate") {
        document.take("workload.rate");
    }
}

/// Applies those `defaults` that have an effect and that `document` does not replace, and reads the settings. `durability` is
/// the default of `disk.durability`.
fn read_with_defaults<'a>(
    document: &mut Document<'a>,
    defaults: impl Iterator<Item = &'a Override>,
    durability: Option<DiskDurability>,
) -> Result<ExperimentSpec, SpecError> {
    let durability = durability.filter(|_| !document.is_set("disk.durability"));
    let read = |document: &Document<'_>| {
        let mut spec = read(document)?;
        if let Some(durability) = durability {
            spec.scenario.set_durability(durability);
        }
        Ok::<_, SpecError>(spec)
    };
    let mut applied = Vec::new();
    for default in defaults {
        if !document.is_set(&default.path) {
            document.apply(default)?;
            applied.push(default.path.as_str());
        }
    }
    for ignored in read(document)?.ignored_settings(&[]).filter(|it| applied.contains(&it.path)) {
        document.take(ignored.path);
    }
    read(document)
}

/// Checks that every setting of a single experiment has an effect.
fn check_effects(
    document: &Document<'_>,
    spec: &ExperimentSpec,
    overrides: &[Override],
) -> Result<(), SpecError> {
    let given = Vec::from_iter(overrides.iter().map(|it| it.path.as_str()));
    if let Some(path) = given.iter().find(|path| replaces("sweep", path)) {
        return Err(document.error(path, SpecProblem::Requires("the command `chinwag experiment sweep`")));
    }
    spec.ignored_settings(&given).next().map_or(Ok(()), |ignored| Err(document.locate(ignored)))
}

/// Checks that a TCP relay can apply the `faults` at `path`.
fn check_tcp_faults(document: &Document<'_>, path: &str, faults: &LinkFaults) -> Result<(), SpecError> {
    let unsupported = [("duplicate", faults.duplicate > 0.0), ("mtu", faults.mtu.is_some())];
    match unsupported.into_iter().find(|&(_, is_used)| is_used) {
        Some((name, _)) => Err(document.error(path, SpecProblem::NotForTcp(name))),
        None => Ok(()),
    }
}

/// Reads the settings, and validates each of them in isolation.
fn read(document: &Document<'_>) -> Result<ExperimentSpec, SpecError> {
    let known = top_level_keys();
    if let Some(key) = document.keys().find(|key| !known.contains(key)) {
        let problem = match table_of(key) {
            Some(table) => SpecProblem::Misplaced { key: key.to_owned(), table },
            None => SpecProblem::UnknownSetting { key: key.to_owned(), known },
        };
        return Err(document.error(key, problem));
    }
    Ok(ExperimentSpec {
        scenario: document.scenario(&[&SETTING_TABLES[..], &["sweep"]].concat())?,
        topology: document.get_or_default("topology")?,
        replication: document.get_or_default("replication")?,
        workload: document.get_or_default("workload")?,
    })
}

/// Checks the settings of an experiment that starts its own chinwag nodes.
fn check_in_process(document: &Document<'_>, spec: &ExperimentSpec) -> Result<(), SpecError> {
    check_regions(document, spec)?;
    spec.replication
        .check_replicas(spec.shape().names().len())
        .map_err(|invalid| document.locate(invalid))?;
    check(document, spec)
}

/// Checks that the faults and the workload fit the cluster.
fn check(document: &Document<'_>, spec: &ExperimentSpec) -> Result<(), SpecError> {
    let names = spec.shape().names();
    let names =
        names.iter().map(|name| name.as_str()).chain(spec.topology.regions.iter().map(|it| it.name.as_str()));
    spec.scenario.check_nodes(names).map_err(|error| document.scenario_error(error))?;
    spec.scenario_on_nodes().map_err(|error| document.scenario_error(error))?;
    if let Some(treatment) = first_duplicate(&spec.replication.consistency) {
        return Err(document.error("replication.consistency", SpecProblem::Duplicate(treatment.to_string())));
    }
    if spec.workload.ramp.saturating_add(spec.workload.warm_up) >= spec.scenario.duration() {
        let path = if spec.workload.warm_up.is_zero() { "workload.ramp" } else { "workload.warm_up" };
        return Err(document.error(path, SpecProblem::NothingMeasured));
    }
    spec.experiment(spec.scenario.seed).map(drop).map_err(|invalid| document.locate(invalid))
}

pub(super) fn first_duplicate<T: PartialEq>(items: &[T]) -> Option<&T> {
    items.iter().enumerate().find_map(|(index, item)| items[..index].contains(item).then_some(item))
}
