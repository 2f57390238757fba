//! The settings that would have no effect, because they configure a mechanism that other settings turn off.

use chinwag_fuzz_net::{SimulationSettings, StepKind};
use chinwag_node::{ReadFanout, ReadRepair};

use super::error::{InvalidSetting, SpecProblem};
use super::{Arrivals, ExperimentSpec, KeyPattern, OperationMix, ReplicationSpec, WorkloadSpec};

/// The path of a setting, whether that setting differs from its default, whether it has an effect, and the condition for an effect.
type Dependency = (&'static str, bool, bool, &'static str);

impl ExperimentSpec {
    /// Returns each setting that differs from its default and has no effect.
    pub(super) fn ignored_settings(&self) -> impl Iterator<Item = InvalidSetting> + use<> {
        let ignored = self
            .dependencies()
            .into_iter()
            .filter(|&(_, is_changed, has_effect, _)| is_changed && !has_effect);
        ignored.map(|(path, .., condition)| SpecProblem::Requires(condition).at(path))
    }

    /// Returns true if the setting at `path`, which depends on others, differs from its default and has an effect.
    pub(super) fn has_effective_change(&self, path: &str) -> bool {
        self.dependencies()
            .into_iter()
            .any(|(other, is_changed, has_effect, _)| other == path && is_changed && has_effect)
    }

    #[rustfmt::skip]
    fn dependencies(&self) -> Vec<Dependency> {
        const HINTS: &str = "hinted handoff (--hinted-handoff on)";
        const REPAIRS: &str = "a bucket kind other than `register`";
        const CRASH: &str = "a crash and a restart";
        const OPEN_LOOP: &str = "an open loop (--arrivals poisson)";

        let Self { replication, workload, scenario, .. } = self;
        let (default, default_workload) = (ReplicationSpec::default(), WorkloadSpec::default());
        let has_repairs = !self.kind().has_registers();
        let has_hints = has_repairs && replication.hinted_handoff;
        let has_crash = scenario.uses(StepKind::Crash);
        let is_open_loop = workload.arrivals != Arrivals::Closed;
        vec![
            // The other kinds retain no deletes, so `off` describes them correctly.
            ("replication.delete_retention", ![default.delete_retention.0, None].contains(&replication.delete_retention.0),
                self.kind().has_siblings(), "the bucket kind `siblings`"),
            ("replication.speculative_retry", replication.speculative_retry != default.speculative_retry,
                replication.read_fanout == ReadFanout::Nearest || replication.read_repair == ReadRepair::Blocking,
                "--read-fanout nearest or --read-repair blocking"),
            ("replication.read_repair", replication.read_repair != default.read_repair, has_repairs, REPAIRS),
            ("replication.hinted_handoff", !replication.hinted_handoff, has_repairs, REPAIRS),
            ("replication.hint_window", replication.hint_window.0.is_some(), has_hints, HINTS),
            ("replication.hint_period", replication.hint_period.0.is_some(), has_hints, HINTS),
            ("replication.anti_entropy", replication.anti_entropy != default.anti_entropy, has_repairs, REPAIRS),
            ("replication.catch_up", !replication.catch_up, has_repairs && replication.anti_entropy.0.is_some(),
                "anti-entropy (--anti-entropy)"),
            ("replication.require_convergence", replication.require_convergence, has_repairs, REPAIRS),
            ("workload.rate", workload.rate != default_workload.rate, is_open_loop, OPEN_LOOP),
            ("workload.probe_until", workload.probe_until != default_workload.probe_until,
                workload.workload == OperationMix::Probe, "the workload `probe` (--workload)"),
            ("workload.scan_length", workload.scan_length.is_some(), workload.has_scans(), "a workload with scans"),
            ("workload.lists", workload.lists != default_workload.lists,
                workload.pattern == Some(KeyPattern::Clustered), "the pattern `clustered` (--pattern)"),
            ("simulation.sync_time", scenario.simulation.sync_time != SimulationSettings::default().sync_time,
                scenario.disk().is_some() || !has_repairs, "the table [disk], or registers"),
            ("simulation.startup_time", !scenario.simulation.startup_time.is_zero(), has_crash, CRASH),
            ("simulation.reconnect_after_restart", !scenario.simulation.reconnect_after_restart.is_zero(), has_crash, CRASH),
            ("simulation.reconnect_after_heal", !scenario.simulation.reconnect_after_heal.is_zero(),
                scenario.uses(StepKind::Partition) || scenario.uses(StepKind::Block), "a network partition or a block"),
        ]
    }
}
