//! The steps of a scenario that can destroy stored writes, as evidence for the causes of lost writes.

use std::time::Duration;

use chinwag_fuzz_net::{DiskFault, Scenario, ScenarioAction, ScenarioStep};
use chinwag_history::metrics::{DiskLoss, UnobservedFault};

use super::divergence::ReplicaInspector;
use super::events::is_buffered;
use super::results::Agreement;
use super::time::nanos;
use crate::summary::Phase;

/// Returns true if `step` wipes a disk.
pub(super) fn wipes_disk(step: &ScenarioStep) -> bool {
    matches!(step.action(), ScenarioAction::Crash { lose_disk: true, .. })
}

/// Returns the disk losses of a `scenario` that began at `start`. The `inspector` knows which versions a wipe has destroyed.
pub(super) fn disk_losses(
    scenario: &Scenario,
    start: Duration,
    inspector: &ReplicaInspector,
) -> Vec<DiskLoss> {
    let mut wiped = inspector.last_copies().into_iter();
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

/// Returns the events of a `scenario` that began at `start`, at which an external store may have discarded writes. `agreements`
/// has an entry for each of `phases`.
pub(super) fn unobserved_faults(
    scenario: &Scenario,
    start: Duration,
    phases: &[Phase],
    agreements: &[Option<Agreement>],
) -> Vec<UnobservedFault> {
    let until_agreement = |at: Duration| {
        let agreed = phases.iter().zip(agreements).find_map(|(phase, agreement)| {
            let agreement = agreement.filter(|it| it.is_reached && phase.start() >= at)?;
            Some(phase.start() + Duration::from_secs_f64(agreement.after_ms / 1000.0))
        });
        (at, agreed)
    };
    let to_fault = |step: &ScenarioStep| {
        let (at, until) = match step.action() {
            ScenarioAction::Crash { .. } => (step.at(), Some(step.at())),
            ScenarioAction::Restart(_) | ScenarioAction::Heal => until_agreement(step.at()),
            ScenarioAction::Pause { lasting, .. } => until_agreement(step.at() + *lasting),
            _ => return None,
        };
        Some(UnobservedFault { at_ns: nanos(start + at), until_ns: until.map(|until| nanos(start + until)) })
    };
    scenario.steps().iter().filter_map(to_fault).collect()
}
