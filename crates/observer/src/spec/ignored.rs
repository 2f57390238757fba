//! The settings that would have no effect, because they configure a mechanism that other settings turn off.

use chinwag_fuzz_net::{DiskDurability, Latency, LinkFaults, ScenarioAction, SimulationSettings, StepKind};
use chinwag_node::{ReadFanout, ReadRepair};

use super::error::{InvalidSetting, SpecProblem};
use super::{Arrivals, ExperimentSpec, KeyPattern, OperationMix, ReplicationSpec, WorkloadSpec};
use crate::workload::WritesUntil;

/// The condition of the settings that act when a node starts again.
pub(super) const RESTART: &str = "a crash and a restart";

/// The path of a setting, whether that setting was changed, whether it has an effect, and the condition for an effect.
type Dependency = (&'static str, bool, bool, &'static str);

impl ExperimentSpec {
    /// Returns each setting that was changed and has no effect. `given` has the paths that flags or a sweep set. In a file, a
    /// default value is no change, because a saved experiment lists all settings.
    pub(super) fn ignored_settings(&self, given: &[&str]) -> impl Iterator<Item = InvalidSetting> + use<> {
        let ignored = self
            .dependencies(given)
            .into_iter()
            .filter(|&(_, is_changed, has_effect, _)| is_changed && !has_effect);
        ignored.map(|(path, .., condition)| SpecProblem::Requires(condition).at(path))
    }

    /// Returns true if the setting at `path`, which depends on others, was changed and has an effect.
    pub(super) fn has_effective_change(&self, path: &str, given: &[&str]) -> bool {
        self.dependencies(given)
            .into_iter()
            .any(|(other, is_changed, has_effect, _)| other == path && is_changed && has_effect)
    }

    #[rustfmt::skip]
    fn dependencies(&self, given: &[&str]) -> Vec<Dependency> {
        const HINTS: &str = "hinted handoff (--hinted-handoff on)";
        const REPAIRS: &str = "a bucket kind other than `register`";
        const WRITES: &str = "a workload with writes";
        const OPEN_LOOP: &str = "an open loop (--arrivals poisson)";

        let Self { replication, workload, scenario, .. } = self;
        let (default, default_workload) = (ReplicationSpec::default(), WorkloadSpec::default());
        let has_repairs = !self.kind().has_registers();
        let has_hints = has_repairs && replication.hinted_handoff;
        let has_anti_entropy = has_repairs && replication.anti_entropy.0.is_some();
        let has_restart = scenario.steps().iter().any(|step| matches!(step.action(), ScenarioAction::Restart(_)))
            || scenario.nemesis().is_some() && scenario.uses(StepKind::Crash);
        let has_heal = scenario.last_heal().is_some() || scenario.nemesis().is_some()
            && [StepKind::Partition, StepKind::Block, StepKind::Crash, StepKind::Pause, StepKind::Disk].into_iter().any(|it| scenario.uses(it));
        let is_buffered = scenario.durability() == DiskDurability::Buffered;
        let is_open_loop = workload.arrivals != Arrivals::Closed;
        let has_writes = workload.reads.map_or(workload.workload != OperationMix::C, |share| share < 1.0);
        let is_strict_model = replication.model.as_ref().is_some_and(|model| model.is_strict);
        let sets_reorder_delay = |links: &LinkFaults| links.reorder_by != LinkFaults::default().reorder_by;
        // The defaults of these settings ask for a mechanism, so a flag with the default value is a change too.
        let active_by_default = [
            ("replication.speculative_retry", replication.speculative_retry != default.speculative_retry,
                replication.read_fanout == ReadFanout::Nearest || replication.read_repair == ReadRepair::Blocking,
                "--read-fanout nearest or --read-repair blocking"),
            ("replication.read_repair", replication.read_repair != default.read_repair, has_repairs, REPAIRS),
            ("replication.hinted_handoff", !replication.hinted_handoff, has_repairs, REPAIRS),
            ("replication.anti_entropy", replication.anti_entropy != default.anti_entropy, has_repairs, REPAIRS),
            // Disk faults and ring changes can also start a node again.
            ("replication.catch_up", !replication.catch_up,
                has_anti_entropy && (has_restart || scenario.uses(StepKind::Disk) || scenario.uses(StepKind::Ring)),
                if has_anti_entropy { RESTART } else { "anti-entropy (--anti-entropy)" }),
            ("workload.rate", workload.rate != default_workload.rate, is_open_loop, OPEN_LOOP),
            ("workload.probe_until", workload.probe_until != default_workload.probe_until,
                workload.workload == OperationMix::Probe, "the workload `probe` (--workload)"),
            ("workload.lists", workload.lists != default_workload.lists,
                workload.pattern == Some(KeyPattern::Clustered), "the pattern `clustered` (--pattern)"),
            ("links.reorder_by", sets_reorder_delay(scenario.links()), scenario.links().reorder > 0.0, "`links.reorder`"),
            ("simulation.sync_time", scenario.simulation.sync_time != SimulationSettings::default().sync_time,
                !is_buffered || scenario.disk().is_some() || !has_repairs, "a model with the durability `fsync`"),
        ];
        let others = [
            // The other kinds retain no deletes, so `off` describes them correctly.
            ("replication.delete_retention", replication.delete_retention.0.is_some()
                && (replication.delete_retention != default.delete_retention || given.contains(&"replication.delete_retention")),
                self.kind().has_siblings(), "the bucket kind `siblings`"),
            ("replication.strict", !replication.strict && (is_strict_model || given.contains(&"replication.strict")),
                replication.has_fallbacks() && replication.max_staleness.0.is_none(),
                "hinted handoff without a window, and no maximum staleness, to make quorums sloppy"),
            ("replication.write_consistency", replication.write_consistency.is_some(), has_writes, WRITES),
            ("replication.hint_window", replication.hint_window.0.is_some(), has_hints, HINTS),
            ("replication.hint_period", replication.hint_period.0.is_some(), has_hints, HINTS),
            ("replication.require_convergence", replication.require_convergence, has_repairs, REPAIRS),
            ("workload.deletes", workload.deletes > Some(0.0), has_writes, WRITES),
            ("workload.inserts", workload.inserts > Some(0.0), has_writes, WRITES),
            ("workload.read_modify_writes", workload.read_modify_writes > Some(0.0), has_writes, WRITES),
            ("workload.scans", workload.scans > Some(0.0), workload.reads != Some(0.0), "a workload with reads"),
            ("workload.scan_length", workload.scan_length.is_some(), workload.has_scans(), "a workload with scans"),
            ("workload.writes_until", workload.writes_until == Some(WritesUntil::LastHeal), has_writes && has_heal,
                if has_writes { "a network partition, a block, a crash or a pause that ends" } else { WRITES }),
            // The link faults of a nemesis inherit `fifo`.
            ("links.fifo", !scenario.links().fifo,
                !matches!(scenario.links().latency, Latency::Fixed(_)) || scenario.uses(StepKind::Links), "a latency that varies"),
            ("step", scenario.link_changes().any(sets_reorder_delay),
                scenario.link_changes().all(|links| links.reorder > 0.0 || !sets_reorder_delay(links)),
                "`reorder` in each step that sets `reorder_by`"),
            ("simulation.startup_time", !scenario.simulation.startup_time.is_zero(), has_restart, RESTART),
            ("simulation.reconnect_after_restart", !scenario.simulation.reconnect_after_restart.is_zero(), has_restart, RESTART),
            ("simulation.reconnect_after_heal", !scenario.simulation.reconnect_after_heal.is_zero(),
                scenario.uses(StepKind::Partition) || scenario.uses(StepKind::Block), "a network partition or a block"),
        ];
        let with_flags = |(path, is_changed, has_effect, condition)| (path, is_changed || given.contains(&path), has_effect, condition);
        active_by_default.into_iter().map(with_flags).chain(others).collect()
    }
}
