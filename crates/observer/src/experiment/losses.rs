//! The steps of a scenario that can destroy stored writes, as evidence for the causes of lost writes.

use std::time::Duration;

use chinwag_fuzz_net::{DiskFault, Scenario, ScenarioAction, ScenarioStep};
use chinwag_history::metrics::DiskLoss;

use super::divergence::ReplicaInspector;
use super::events::is_buffered;
use super::time::nanos;

/// Returns true if `step` wipes a disk.
pub(super) fn wipes_disk(step: &ScenarioStep) -> bool {
    matches!(step.action(), ScenarioAction::Crash { lose_disk: true, .. })
}

/// Returns the disk losses of a `scenario` that began at `start`. Only an `inspector` knows which versions a wipe has destroyed.
pub(super) fn disk_losses(
    scenario: &Scenario,
    start: Duration,
    inspector: Option<&ReplicaInspector>,
) -> Vec<DiskLoss> {
    let mut wiped = inspector.map(ReplicaInspector::last_copies).unwrap_or_default().into_iter();
    let destroys_data = |step: &&ScenarioStep| match step.action() {
        ScenarioAction::Disk { fault: DiskFault::Damage { .. } | DiskFault::Rollback, .. } => true,
        ScenarioAction::Disk { fault: DiskFault::PowerLoss, .. } => is_buffered(scenario),
        ScenarioAction::Ring(change) => !change.remove.is_empty(),
        _ => wipes_disk(step),
    };
    let to_loss = |step: &ScenarioStep| {
        let last_copies = if wipes_disk(step) { wiped.next().flatten() } else { None };
        DiskLoss {
            at_ns: nanos(start + step.at()),
            last_copies: last_copies
                .map(|versions| versions.into_iter().map(|(key, dot)| (key, dot.into())).collect()),
        }
    };
    scenario.steps().iter().filter(destroys_data).map(to_loss).collect()
}
