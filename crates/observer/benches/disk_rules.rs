//! Measures how many random runs with disk faults are needed to find each of five former recovery bugs.
//!
//! Usage: `cargo bench -p chinwag-observer --profile long --bench disk_rules`
//!
//! The benchmark disables one safety rule at a time, and simulates seeds until an invariant is violated. The
//! benchmark fails if no seed finds a bug, or if that seed also violates an invariant with the rule.

#![expect(
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a benchmark prints what it measures, or fails"
)]

use chinwag_history::invariants::InvariantViolation;
use chinwag_observer::experiment::RunOptions;
use chinwag_observer::spec::ExperimentFile;
use chinwag_safety::SafetyRule;

const SCENARIOS: [(&str, &str); 2] = [
    ("disk-outage", include_str!("../../../scenarios/disk-outage.toml")),
    ("disk-faults", include_str!("../../../scenarios/disk-faults.toml")),
];
const WORKLOAD: &str = "[workload]\nworkload = 'registers'\nrate = 30\nrecords = 60\nkeys = 'uniform'\nclients = 8\ndeletes = 0.2";
const RULES: [SafetyRule; 5] = [
    SafetyRule::SalvageRegisters,
    SafetyRule::SalvageAtStartup,
    SafetyRule::DetectLostTail,
    SafetyRule::TolerateUnsyncedHoles,
    SafetyRule::AssessRiskInReportedEpoch,
];
const SEEDS_MAX: u64 = 250;

fn main() {
    for rule in RULES {
        let mut runs = (1..=SEEDS_MAX).flat_map(|seed| SCENARIOS.map(|scenario| (scenario, seed)));
        let found = runs.find_map(|((name, text), seed)| {
            let violation = rule.with_disabled(|| violations(text, seed)).into_iter().next()?;
            assert_eq!(violations(text, seed), [], "seed {seed} of {name} also fails with {rule:?}");
            Some(format!("seed {seed} of {name} violates {:?}", violation.invariant))
        });
        assert!(found.is_some(), "no run fails without {rule:?}");
        println!("without {rule:?}, {}", found.unwrap());
    }
}

fn violations(scenario: &str, seed: u64) -> Vec<InvariantViolation> {
    let file = ExperimentFile::parse("disks.toml", format!("{scenario}{WORKLOAD}")).unwrap();
    let experiment = file.resolve(&[]).unwrap().experiment(seed).unwrap();
    experiment.simulate(RunOptions::default()).unwrap().violations
}
