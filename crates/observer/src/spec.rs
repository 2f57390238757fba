//! The experiment file: one TOML document that defines the topology, replication, workload and faults of an
//! experiment. `run`, `sweep` and `advise` all read this format, which `docs/reference/experiments.md` describes.
//!
//! An [`ExperimentFile`] and some [`Override`]s resolve to an [`ExperimentSpec`], or to a [`SweepGrid`] of
//! them. A spec lists one or more *treatments*: the consistency levels that it compares. Each treatment is a
//! separate [`Experiment`] with the same seed and faults, so treatments cannot influence each other.
//!
//! ```
//! use chinwag_observer::experiment::RunOptions;
//! use chinwag_observer::spec::{ExperimentFile, Override};
//!
//! let file = ExperimentFile::parse("far.toml", "duration = '1s'\nlinks = { latency = '50ms' }")?;
//! let spec = file.resolve(&[Override::new("--rate", "workload.rate", 20)])?;
//! for treatment in spec.treatments() {
//!     let results = treatment.experiment(1)?.simulate(RunOptions::default())?;
//!     assert!(results.violations.is_empty(), "{}", treatment.treatment_name());
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod document;
mod error;
mod file;
mod grid;
mod ignored;
mod like;
mod regions;
mod replication;
mod sampling;
mod schema;
mod topology;
mod trace;
mod upgrade;
mod values;
mod workload;
mod ycsb;

use chinwag_fuzz_net::{DiskDurability, Scenario, StepKind};
use chinwag_history::history::ConsistencyLevel;
use chinwag_node::membership::N_MAX;
use chinwag_node::{BucketKind, ReadFanout, ReadPolicy, ReadRepair};
pub use document::Override;
pub use error::{InvalidSetting, SpecError, SpecProblem};
pub use file::ExperimentFile;
pub use grid::{GridPoint, SweepGrid};
pub use like::StoreModel;
pub use regions::{RegionProblem, RegionSpec};
pub use replication::{ParseTreatmentError, ReplicationSpec, TimestampSource, Treatment};
pub use sampling::{Precision, SamplingPlan, SeedRange};
pub use schema::{json_schema, setting_description};
use serde::Serialize;
use serde_json::{Value as Json, json};
pub use topology::TopologySpec;
pub use values::{ParseSettingError, TimeOrOff};
pub use workload::{Arrivals, KeyChoice, KeyPattern, OperationMix, WorkloadSpec};

use crate::experiment::{ClusterPlan, ClusterShape, Experiment, WorkloadDataType};
use crate::workload::Workload;

/// All settings of an experiment. A spec serializes to an equivalent experiment file.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ExperimentSpec {
    /// The name, the duration and the faults.
    #[serde(flatten)]
    pub scenario: Scenario,
    /// The nodes.
    pub topology: TopologySpec,
    /// The replication factor, the consistency levels, the bucket kind and the repair mechanisms.
    pub replication: ReplicationSpec,
    /// The clients' requests.
    pub workload: WorkloadSpec,
}

impl ExperimentSpec {
    /// Returns one spec for each treatment, in the order of `replication.consistency`.
    #[must_use]
    pub fn treatments(&self) -> Vec<Self> {
        let with_only = |treatment: Treatment| {
            let mut spec = self.clone();
            spec.replication.r = None;
            spec.replication.strict = treatment.is_strict;
            spec.replication.consistency = vec![treatment];
            spec
        };
        self.replication.treatments(self.kind()).into_iter().map(with_only).collect()
    }

    /// Returns the first treatment, which is the only one in a spec from [`treatments`](Self::treatments).
    #[must_use]
    pub fn treatment(&self) -> Treatment {
        self.replication.treatments(self.kind()).swap_remove(0)
    }

    /// Returns the name of the first treatment, such as `strict_quorum`. If writes have their own level, the
    /// name has the form `R=1_W=all`.
    #[must_use]
    pub fn treatment_name(&self) -> String {
        let treatment = self.treatment();
        self.replication
            .write_consistency
            .map_or_else(|| treatment.to_string(), |w| format!("R={treatment}_W={w}"))
    }

    /// Returns the kind of the bucket.
    #[must_use]
    pub fn kind(&self) -> BucketKind {
        match self.workload.workload {
            OperationMix::Registers => BucketKind::Register,
            OperationMix::Counters | OperationMix::Sets => BucketKind::Typed,
            _ => self.replication.kind,
        }
    }

    /// Returns the nodes and the ring.
    #[must_use]
    pub fn shape(&self) -> ClusterShape {
        self.topology.shape(self.replication.replication_factor(), &self.scenario)
    }

    /// Builds the experiment of the first treatment. `seed` determines the workload, the faults and the nodes'
    /// randomness.
    ///
    /// # Errors
    /// [`InvalidSetting`] if the settings contradict each other. A spec that comes unchanged from an
    /// [`ExperimentFile`] has been checked already.
    pub fn experiment(&self, seed: u64) -> Result<Experiment, InvalidSetting> {
        self.check_model()?;
        self.check_data_type()?;
        self.check_registers()?;
        let shape = self.shape();
        let names = shape.names();
        let regions = self.regions();
        let scenario =
            self.scenario_on_nodes().map_err(|error| SpecProblem::Scenario(error.problem).at("step"))?;
        let scenario = scenario.with_nemesis(seed, names.iter().map(|name| name.as_str()));
        let treatment = self.treatment();
        let (keys, workload) = self.workload.build(shape, &regions, scenario.duration(), seed)?;
        let workload = Workload {
            consistency: treatment.levels.iter().map(|&level| (level, 1.0)).collect(),
            write_consistency: self.replication.write_consistency,
            strict: treatment.is_strict,
            max_staleness: treatment.max_staleness,
            ..workload
        };
        let delete_retention =
            if self.kind().has_siblings() { self.replication.delete_retention.0 } else { None };
        let cluster = ClusterPlan {
            delete_retention: delete_retention.unwrap_or_default(),
            anti_entropy: self.replication.anti_entropy.0,
            read_policy: ReadPolicy {
                fanout: self.replication.read_fanout,
                speculative_retry: self.replication.speculative_retry,
                repair: Some(self.replication.read_repair),
                max_staleness: None,
            },
            hinted_handoff: self.replication.hinted_handoff,
            hint_window: self.replication.hint_window.0,
            hint_period: self.replication.hint_period.0,
            catch_up: self.replication.catch_up,
            wall_clock_timestamps: self.replication.timestamps == TimestampSource::WallClock,
            // The checks find missed ring changes and replaced disks.
            skip_startup_checks: self.replication.like.is_some()
                && ![StepKind::Ring, StepKind::Disk, StepKind::LoseDisk]
                    .into_iter()
                    .any(|kind| scenario.uses(kind)),
            require_convergence: self.replication.require_convergence,
            kind: self.kind(),
            data_type: self.workload.workload.data_type().unwrap_or(WorkloadDataType::Counter),
            regions,
            added_later: scenario.ring_changes().flat_map(|change| change.add.clone()).collect(),
            ..ClusterPlan::new(shape)
        };
        let n = self.replication.replication_factor().get();
        check_growth(&scenario, n, names.len() - cluster.added_later.len())?;
        let mut configuration = self.configuration(&cluster, &scenario, &workload);
        if let Some(highest) = scenario.replication_factors().max() {
            configuration["n_max"] = json!(highest.max(n));
        }
        Ok(Experiment { cluster, scenario, workload, keys, seed, configuration })
    }

    /// Returns the settings that a sweep records. They are those of a single run, except that a nemesis is
    /// not replaced by the faults of one seed.
    pub(crate) fn sweep_configuration(&self) -> Result<Json, InvalidSetting> {
        let mut configuration = self.experiment(self.scenario.seed)?.configuration;
        if self.scenario.nemesis().is_some() {
            configuration["scenario"] = json!(self.scenario);
        }
        Ok(configuration)
    }

    /// Serializes the spec as an experiment file. The file omits the settings that have no effect, such as those of a fault that
    /// shrinking has removed, because a run would refuse them.
    #[must_use]
    pub fn to_toml(&self) -> String {
        const SERIALIZABLE: &str = "every setting has a TOML representation";
        let ignored = Vec::from_iter(self.ignored_settings(&[]).filter_map(|it| it.path.split_once('.')));
        let version = format!("{} = {}\n", upgrade::VERSION_KEY, upgrade::FORMAT_VERSION);
        if ignored.is_empty() {
            // Unlike a `toml::Table`, the spec keeps the order of its settings.
            return version + &toml::to_string(self).expect(SERIALIZABLE);
        }
        let mut file = toml::Table::try_from(self).expect(SERIALIZABLE);
        for (table, key) in ignored {
            file[table].as_table_mut().and_then(|settings| settings.remove(key));
        }
        version + &file.to_string()
    }

    /// Rejects chinwag's own features in the model of another store, whose figures they would falsify.
    fn check_model(&self) -> Result<(), InvalidSetting> {
        let treatments = self.replication.treatments(self.kind());
        let features = [
            ("replication.max_staleness", self.replication.max_staleness.0.is_some()),
            ("replication.consistency", treatments.iter().any(|it| it.max_staleness.is_some())),
            ("replication.kind", self.kind().has_registers() || self.kind().is_typed()),
            ("workload.guarantee", self.workload.guarantee.is_some()),
        ];
        match features.into_iter().find(|(_, is_used)| *is_used) {
            Some((path, _)) if self.models_another_store() => Err(SpecProblem::NotForModels.at(path)),
            _ if self.replication.timestamps == TimestampSource::WallClock
                && self.kind() != BucketKind::Lww =>
            {
                Err(SpecProblem::Requires("the bucket kind `lww` (--kind)").at("replication.timestamps"))
            }
            _ => Ok(()),
        }
    }

    /// Returns true if the nodes follow a model, or take their timestamps from wall clocks.
    #[must_use]
    pub fn models_another_store(&self) -> bool {
        self.replication.like.is_some() || self.replication.timestamps == TimestampSource::WallClock
    }

    /// Rejects a typed bucket without counters or sets, and these types in another kind of bucket.
    fn check_data_type(&self) -> Result<(), InvalidSetting> {
        let required = match (self.replication.kind, self.workload.workload.data_type()) {
            (BucketKind::Typed, None) => "the workload `counters` or `sets` (--workload)",
            (BucketKind::Lww | BucketKind::Register, Some(_)) => {
                "a workload other than `counters` and `sets`"
            }
            _ => return Ok(()),
        };
        Err(SpecProblem::Requires(required).at("replication.kind"))
    }

    /// Rejects the settings that have no meaning for registers.
    fn check_registers(&self) -> Result<(), InvalidSetting> {
        let ReplicationSpec { kind, consistency, r, write_consistency, read_fanout, read_repair, .. } =
            &self.replication;
        let conflicts = [
            ("replication.kind", *kind == BucketKind::Lww),
            (
                "replication.consistency",
                consistency
                    .iter()
                    .any(|it| it.levels != [ConsistencyLevel::Quorum] || it.max_staleness.is_some()),
            ),
            ("replication.max_staleness", self.replication.max_staleness.0.is_some()),
            ("replication.r", r.is_some_and(|level| level != ConsistencyLevel::Quorum)),
            ("replication.write_consistency", write_consistency.is_some()),
            ("replication.read_fanout", *read_fanout != ReadFanout::All),
            ("replication.read_repair", *read_repair == ReadRepair::Blocking),
            ("workload.workload", self.workload.has_scans()),
            ("workload.guarantee", self.workload.guarantee.is_some()),
        ];
        match conflicts.into_iter().find(|(_, conflicts)| *conflicts) {
            Some((path, _)) if self.kind().has_registers() => Err(SpecProblem::NotForRegisters.at(path)),
            _ => Ok(()),
        }
    }

    /// Returns the settings that `history.jsonl` and `summary.json` record.
    fn configuration(&self, cluster: &ClusterPlan, scenario: &Scenario, workload: &Workload) -> Json {
        let mut configuration = json!({
            "nodes": cluster.shape.names().len(),
            "preset": self.topology.preset,
            "n": self.replication.replication_factor().get(),
            "kind": cluster.kind,
            "consistency": self.treatment().levels,
            "write_consistency": workload.write_consistency,
            "strict": workload.strict || !self.replication.has_fallbacks(),
            "max_staleness_ms": workload.max_staleness.map(|bound| bound.as_secs_f64() * 1000.0),
            "read_fanout": self.replication.read_fanout,
            "speculative_retry_ms": self.replication.speculative_retry.as_secs_f64() * 1000.0,
            "read_repair": self.replication.read_repair,
            "hinted_handoff": cluster.hinted_handoff,
            "delete_retention": self.replication.delete_retention.to_string(),
            "anti_entropy_ms": cluster.anti_entropy.map(|interval| interval.as_secs_f64() * 1000.0),
            "scenario": scenario,
        });
        let ReplicationSpec { model, timestamps, hint_window, hint_period, catch_up, .. } = &self.replication;
        let rare_settings = [
            model.as_ref().map(|model| ("like", json!(model.name))),
            (self.scenario.durability() == DiskDurability::Buffered)
                .then(|| ("durability", json!(DiskDurability::Buffered))),
            model.as_ref().map(|model| ("like_description", json!(model.description))),
            cluster.wall_clock_timestamps.then(|| ("timestamps", json!(timestamps))),
            hint_window.0.map(|_| ("hint_window", json!(hint_window.to_string()))),
            hint_period.0.map(|_| ("hint_period", json!(hint_period.to_string()))),
            (!catch_up).then_some(("catch_up", json!(false))),
            self.scenario.nemesis().map(|_| ("random_faults", json!(true))),
            self.scenario.changes_clocks().then_some(("clock_faults", json!(true))),
        ];
        if !cluster.regions.is_empty() {
            configuration["regions"] = json!(self.topology.regions);
            configuration["rtt_ms"] = json!(self.topology.rtt_ms);
        }
        for (name, value) in rare_settings.into_iter().flatten().chain(self.workload.configuration(workload))
        {
            configuration[name] = value;
        }
        configuration
    }
}

/// Returns the value at the dotted `path` of a serialized spec.
fn setting_value<'a>(spec: &'a Json, path: &str) -> Option<&'a Json> {
    path.split('.').try_fold(spec, |table, key| table.get(key))
}

/// Checks that a cluster that begins with `nodes` members and the replication factor `n` has enough members before
/// `scenario` adds any, and for each replication factor that `scenario` sets.
fn check_growth(scenario: &Scenario, n: u8, mut nodes: usize) -> Result<(), InvalidSetting> {
    if scenario.ring_changes().any(|change| !change.add.is_empty()) && usize::from(n) > nodes {
        return Err(SpecProblem::TooFewNodes { n, nodes }.at("replication.n"));
    }
    for change in scenario.ring_changes() {
        nodes += change.add.len();
        match change.n.map(u8::from) {
            Some(n) if n > N_MAX => {
                return Err(SpecProblem::Requires("a replication factor of at most 15").at("step"));
            }
            Some(n) if usize::from(n) > nodes => return Err(SpecProblem::TooFewNodes { n, nodes }.at("step")),
            Some(_) | None => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
