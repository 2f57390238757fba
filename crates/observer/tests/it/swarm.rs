//! Tests of the swarm test: its first seeds pass, and it notices the absence of the rules for expiry, bounded
//! reads, late writes, retries, power cuts and lost directories.

use chinwag_observer::experiment::SwarmRun;
use chinwag_safety::SafetyRule;

fn violation(seed: u64) -> Option<String> {
    SwarmRun::simulate(seed).unwrap().violation
}

#[cfg(feature = "long")]
fn disaster_violation(seed: u64) -> Option<String> {
    SwarmRun::simulate_disasters(seed).unwrap().violation
}

/// Searches for a seed that fails without `rule`, and asserts that the same seed passes with the rule.
///
/// The search begins at `known_seed`, which failed when the test was last updated, because each seed takes seconds.
/// If a change to the simulation makes the search continue, record the seed that `--nocapture` shows.
fn assert_found_without(rule: SafetyRule, known_seed: u64) {
    assert_found_by(violation, rule, known_seed);
}

fn assert_found_by(violation: fn(u64) -> Option<String>, rule: SafetyRule, known_seed: u64) {
    let fails = |&seed: &u64| rule.with_disabled(|| violation(seed)).is_some();
    let seed = (known_seed..known_seed + 1000).find(fails).expect("no seed fails");
    println!("seed {seed} fails without {rule:?}");
    assert_eq!(violation(seed), None, "seed {seed}");
}

/// Like [`assert_found_without`], for a rule that protects the clients which send no deadline. A seed that needs deadlines is skipped.
#[cfg(feature = "long")]
fn assert_found_without_deadlines(rule: SafetyRule, known_seed: u64) {
    let _disabled = SafetyRule::WriteDeadline.disable();
    let needs_rule =
        |&seed: &u64| rule.with_disabled(|| violation(seed)).is_some() && violation(seed).is_none();
    let seed = (known_seed..known_seed + 200).find(needs_rule).expect("no seed fails");
    println!("seed {seed} fails without {rule:?}");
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
    assert_found_without(SafetyRule::ReplicasConfirmExpiry, 308);
}

#[cfg(feature = "long")]
#[test]
fn reclamation_by_a_fast_clock_is_found() {
    assert_found_without(SafetyRule::ReclaimInClusterTime, 9);
}

#[cfg(feature = "long")]
#[test]
fn a_write_that_drops_expired_entries_is_found() {
    assert_found_without(SafetyRule::WriteKeepsExpired, 50);
}

#[cfg(feature = "long")]
#[test]
fn a_read_beyond_its_bound_is_found() {
    assert_found_without(SafetyRule::SafeTimeNeedsCoverage, 8);
}

#[cfg(feature = "long")]
#[test]
fn a_bound_that_misses_quorum_writes_is_found() {
    assert_found_without(SafetyRule::BoundCoversQuorumWrites, 1);
}

#[cfg(feature = "long")]
#[test]
fn a_write_that_waited_in_a_paused_node_is_found() {
    assert_found_without_deadlines(SafetyRule::StallRejectsWaitingWrites, 11);
}

#[cfg(feature = "long")]
#[test]
fn a_late_put_that_replaces_a_delete_is_found() {
    assert_found_without_deadlines(SafetyRule::StallRuleCoversSiblings, 103);
}

#[cfg(feature = "long")]
#[test]
fn a_write_that_the_network_has_delayed_is_found() {
    assert_found_without(SafetyRule::WriteDeadline, 7);
}

#[cfg(feature = "long")]
#[test]
fn an_empty_context_that_counts_as_no_context_is_found() {
    assert_found_without(SafetyRule::EmptyContextIsAContext, 1);
}

#[cfg(feature = "long")]
#[test]
fn a_forgotten_delete_is_found() {
    assert_found_without(SafetyRule::RetainDeletes, 233);
}

#[cfg(feature = "long")]
#[test]
fn a_conflict_with_a_purged_delete_is_found() {
    assert_found_without(SafetyRule::PutReplacesPurgedDeletes, 6);
}

#[cfg(feature = "long")]
#[test]
fn a_purge_that_a_restart_forgets_is_found() {
    assert_found_without(SafetyRule::PurgedDeletesSurviveRestart, 6);
}

#[cfg(feature = "long")]
#[test]
fn a_rejection_for_invisible_siblings_is_found() {
    assert_found_without(SafetyRule::LimitsIgnoreInvisibleState, 9);
}

#[cfg(feature = "long")]
#[test]
fn an_attempt_that_survives_its_replacement_is_found() {
    assert_found_without(SafetyRule::ContextCoversAllAttempts, 184);
}

#[cfg(feature = "long")]
#[test]
fn a_fixed_deadline_on_a_transfer_is_found() {
    assert_found_without(SafetyRule::TransfersWaitForProgress, 9);
}

#[cfg(feature = "long")]
#[test]
fn a_stop_beside_a_broken_link_is_found() {
    assert_found_without(SafetyRule::StopNeedsWorkingLinks, 20);
}

#[cfg(feature = "long")]
#[test]
fn a_new_key_that_a_watch_reports_as_deleted_is_found() {
    assert_found_without(SafetyRule::WatchReadsLoggedVersions, 51);
}

#[cfg(feature = "long")]
#[test]
fn a_value_that_returns_after_a_correction_of_the_clocks_is_found() {
    assert_found_without(SafetyRule::HighWaterTimestamps, 6);
}

#[cfg(feature = "long")]
#[test]
fn a_write_that_only_a_departing_replica_has_is_found() {
    assert_found_without(SafetyRule::WriteToNewReplica, 14);
}

#[cfg(feature = "long")]
#[test]
fn first_disasters_violate_no_invariant() {
    for seed in 21..=40 {
        assert_eq!(disaster_violation(seed), None, "seed {seed}");
    }
}

#[cfg(feature = "long")]
#[test]
fn an_old_read_after_a_power_cut_is_found() {
    assert_found_by(disaster_violation, SafetyRule::DoubtUnsyncedWrites, 7);
}

#[cfg(feature = "long")]
#[test]
fn an_absent_key_on_the_word_of_wiped_replicas_is_found() {
    assert_found_by(disaster_violation, SafetyRule::KnowLostDirectory, 15);
}
