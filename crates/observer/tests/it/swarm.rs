//! Tests of the swarm test: its first seeds pass, and it notices the absence of the rules for expiry and for
//! bounded reads.

use chinwag_observer::experiment::SwarmRun;
use chinwag_safety::SafetyRule;

fn violation(seed: u64) -> Option<String> {
    SwarmRun::simulate(seed).unwrap().violation
}

/// Searches for a seed that fails without `rule`, and asserts that the same seed passes with the rule.
fn assert_found_without(rule: SafetyRule) {
    let seed =
        (1..=1000).find(|&seed| rule.with_disabled(|| violation(seed)).is_some()).expect("no seed fails");
    println!("seed {seed} fails without {rule:?}");
    assert_eq!(violation(seed), None, "seed {seed}");
}

#[test]
fn first_seeds_violate_no_invariant() {
    let last_seed = if cfg!(feature = "long") { 20 } else { 1 };
    for seed in 1..=last_seed {
        assert_eq!(violation(seed), None, "seed {seed}");
    }
}

#[cfg(feature = "long")]
#[test]
fn a_seed_repeats_its_run() {
    assert_eq!(SwarmRun::simulate(1).unwrap(), SwarmRun::simulate(1).unwrap());
}

#[cfg(feature = "long")]
#[test]
fn reclamation_by_a_lagging_replica_is_found() {
    assert_found_without(SafetyRule::ReplicasConfirmExpiry);
}

#[cfg(feature = "long")]
#[test]
fn reclamation_by_a_fast_clock_is_found() {
    assert_found_without(SafetyRule::ReclaimInClusterTime);
}

#[cfg(feature = "long")]
#[test]
fn a_write_that_drops_expired_entries_is_found() {
    assert_found_without(SafetyRule::WriteKeepsExpired);
}

#[cfg(feature = "long")]
#[test]
fn a_read_beyond_its_bound_is_found() {
    assert_found_without(SafetyRule::SafeTimeNeedsCoverage);
}
