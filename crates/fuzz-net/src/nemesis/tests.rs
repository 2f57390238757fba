//! Tests of generated faults: they occur at the configured rates, form a valid scenario for any seed, and end
//! before the quiet period.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::prelude::*;

use crate::clock::ClockOffset;
use crate::disk::DiskFault;
use crate::faults::LinkFaults;
use crate::scenario::{Scenario, ScenarioAction, ScenarioStep};

const EVERYTHING: &str = "
    name = 'nemesis'
    duration = '5m'
    [links]
    latency = '2ms'
    [nemesis]
    quiet = '30s'
    links = { per_minute = 4, mean = '5s' }
    partition = { per_minute = 3, mean = '8s' }
    block = { per_minute = 3, mean = '5s' }
    crash = { per_minute = 6, mean = '6s', at_once = 2, lose_disk = 0.5, disks_lost_max = 3 }
    pause = { per_minute = 6, mean = '800ms' }
    clock_skew = { per_minute = 3, mean = '10s', max = '500ms' }
    clock_jump = { per_minute = 3, max = '2s' }
";

const QUIET_BEGINS: Duration = Duration::from_secs(270);

fn names(count: usize) -> Vec<String> {
    (0..count).map(|i| format!("replica{i}")).collect()
}

fn drawn(seed: u64, nodes: usize) -> Scenario {
    Scenario::parse(EVERYTHING).unwrap().with_nemesis(seed, names(nodes))
}

/// Returns the time and action of each step, without line numbers.
fn actions(scenario: &Scenario) -> Vec<(Duration, ScenarioAction)> {
    scenario.steps().iter().map(|step| (step.at(), step.action().clone())).collect()
}

/// The name of an action in TOML.
fn kind(step: &ScenarioStep) -> &'static str {
    match step.action() {
        ScenarioAction::Disk { .. } => "disk",
        ScenarioAction::Links { .. } => "links",
        ScenarioAction::ClearLinks => "clear_links",
        ScenarioAction::Partition(_) => "partition",
        ScenarioAction::Block { .. } => "block",
        ScenarioAction::Heal => "heal",
        ScenarioAction::Crash { .. } => "crash",
        ScenarioAction::Restart(_) => "restart",
        ScenarioAction::Pause { .. } => "pause",
        ScenarioAction::Slow { .. } => "slow",
        ScenarioAction::ClockSkew { .. } => "clock_skew",
        ScenarioAction::ClockJump { .. } => "clock_jump",
        ScenarioAction::Ring(_) => "ring",
    }
}

#[test]
fn faults_depend_only_on_seed_and_nodes() {
    assert_eq!(drawn(7, 5), drawn(7, 5));
    assert_eq!(drawn(7, 5).seed, 7);
    assert_ne!(actions(&drawn(7, 5)), actions(&drawn(8, 5)));
    let nodes = ["b", "a", "b"];
    let scenario = Scenario::parse(EVERYTHING).unwrap();
    assert_eq!(scenario.with_nemesis(1, nodes), scenario.with_nemesis(1, ["a", "b"]));
}

#[test]
fn without_a_nemesis_only_the_seed_changes() {
    let scenario = "name = 'x'\nduration = '5s'\n[[step]]\nat = '1s'\ncrash = 'a'";
    let scenario = Scenario::parse(scenario).unwrap();
    let mut expected = scenario.clone();
    expected.seed = 9;
    assert_eq!(scenario.with_nemesis(9, ["a"]), expected);
}

#[test]
fn every_fault_kind_occurs_at_about_its_rate() {
    let mut counts = BTreeMap::<_, usize>::new();
    for seed in 0..100 {
        let scenario = drawn(seed, 8);
        for index in scenario.fault_steps() {
            *counts.entry(kind(&scenario.steps()[index])).or_default() += 1;
        }
    }
    // The runs total 450 minutes. Kinds whose episodes may not overlap occur less often than their rate.
    for (kind, expected) in [
        ("links", 1200..1600),
        ("partition", 700..1000),
        ("block", 700..1000),
        ("crash", 2100..2700),
        ("pause", 2500..2800),
        ("clock_skew", 1200..1400),
        ("clock_jump", 1250..1450),
    ] {
        assert!(expected.contains(&counts[kind]), "{kind}: {counts:?}");
    }
}

#[test]
fn changing_one_rate_does_not_affect_other_kinds() {
    let seldom = EVERYTHING.replace("links = { per_minute = 4", "links = { per_minute = 0.2");
    let seldom = Scenario::parse(&seldom).unwrap().with_nemesis(1, names(5));
    let others = |scenario: &Scenario| {
        let others = scenario.steps().iter().filter(|step| kind(step) != "links");
        others.map(|step| (step.at(), step.action().clone())).collect::<Vec<_>>()
    };
    assert_ne!(actions(&seldom), actions(&drawn(1, 5)));
    assert_eq!(others(&seldom), others(&drawn(1, 5)));
}

#[test]
fn every_link_fault_is_generated() {
    let mut seen = LinkFaults::default();
    for seed in 0..20 {
        for (_, action) in actions(&drawn(seed, 3)) {
            let ScenarioAction::Links { faults, .. } = action else { continue };
            seen.drop += faults.drop;
            seen.duplicate += faults.duplicate;
            seen.corrupt += faults.corrupt;
            seen.reorder += faults.reorder;
            seen.burst_loss = seen.burst_loss.or(faults.burst_loss);
            seen.bandwidth = seen.bandwidth.or(faults.bandwidth);
            seen.mtu = seen.mtu.or(faults.mtu);
        }
    }
    assert!(
        [seen.drop, seen.duplicate, seen.corrupt, seen.reorder].iter().all(|&total| total > 0.0),
        "{seen:?}"
    );
    assert!(seen.burst_loss.is_some() && seen.bandwidth.is_some() && seen.mtu.is_some(), "{seen:?}");
}

#[test]
fn nemesis_settings_round_trip_through_toml() {
    let scenario = Scenario::parse(EVERYTHING).unwrap();
    let read_back = Scenario::parse(&scenario.to_toml()).unwrap();
    assert_eq!(actions(&read_back.with_nemesis(3, names(4))), actions(&scenario.with_nemesis(3, names(4))));
    assert!(scenario.nemesis().is_some() && scenario.with_nemesis(3, names(4)).nemesis().is_none());
}

/// Returns the maximum number of nodes that are down at once, and the number of disks lost.
fn max_down_and_disks_lost(scenario: &Scenario) -> (usize, usize) {
    let mut down = 0;
    let mut downs = 0;
    let mut disks = 0;
    for step in scenario.steps() {
        match step.action() {
            ScenarioAction::Crash { lose_disk, .. } => {
                down += 1;
                disks += usize::from(*lose_disk);
            }
            ScenarioAction::Restart(_) => down -= 1,
            _ => {}
        }
        downs = downs.max(down);
    }
    (downs, disks)
}

/// Returns the numbers of link rules and clocks that end in a faulty state, and whether all blocks, crashes
/// and pauses end by the quiet period.
fn remaining_faults(scenario: &Scenario) -> (usize, usize, bool) {
    let mut links = BTreeMap::new();
    let mut clocks = BTreeMap::new();
    for step in scenario.steps() {
        match step.action() {
            ScenarioAction::Links { from, to, faults } => {
                links.insert(format!("{from} {to}"), faults);
            }
            ScenarioAction::ClockSkew { node, by } => {
                clocks.insert(node, *by);
            }
            ScenarioAction::ClockJump { node, by } => {
                let offset = clocks.entry(node).or_default();
                *offset = *offset + *by;
            }
            _ => {}
        }
    }
    let bad_links = links.values().filter(|faults| **faults != scenario.links()).count();
    let wrong_clocks = clocks.values().filter(|offset| **offset != ClockOffset::NONE).count();
    let never_disrupted = max_down_and_disks_lost(scenario).0 == 0
        && !scenario.steps().iter().any(|step| matches!(kind(step), "partition" | "block" | "pause"));
    let is_healed = never_disrupted || scenario.last_heal().is_some_and(|at| at <= QUIET_BEGINS);
    (bad_links, wrong_clocks, is_healed)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// For any seed, the scenario round-trips through TOML, is valid, respects its limits, and is healed when
    /// the quiet period begins.
    #[test]
    fn generated_scenario_is_valid_and_ends_healed(seed: u64, nodes in 1..9_usize) {
        let scenario = drawn(seed, nodes);
        let read_back = Scenario::parse(&scenario.to_toml()).unwrap();
        prop_assert_eq!(actions(&read_back), actions(&scenario));
        prop_assert_eq!(read_back.seed, seed);
        prop_assert!(scenario.check_nodes(names(nodes)).is_ok());
        let (downs, disks) = max_down_and_disks_lost(&scenario);
        prop_assert!(downs <= 2.min(nodes) && disks <= 3, "{downs} down, {disks} disks lost");
        prop_assert!(scenario.steps().iter().all(|step| step.at() <= QUIET_BEGINS));
        prop_assert_eq!(scenario.phases().last().map(|it| (it.begins, it.label)), Some((QUIET_BEGINS, "quiet")));
        prop_assert_eq!(remaining_faults(&scenario), (0, 0, true));
    }

    /// Removing any subset of the faults leaves a valid scenario that ends healed.
    #[test]
    fn any_subset_of_faults_can_be_removed(seed: u64, keep in prop::collection::vec(any::<bool>(), 1..20)) {
        let scenario = drawn(seed, 5);
        let faults = scenario.fault_steps();
        let out: BTreeSet<usize> =
            faults.iter().zip(keep.iter().cycle()).filter(|(_, keep)| !**keep).map(|(&place, _)| place).collect();
        let shrunk = scenario.without_faults(&out);
        prop_assert_eq!(shrunk.fault_steps().len(), faults.len() - out.len());
        let read_back = Scenario::parse(&shrunk.to_toml()).unwrap();
        prop_assert_eq!(actions(&read_back), actions(&shrunk));
        prop_assert_eq!(remaining_faults(&shrunk), (0, 0, true));
    }
}

#[test]
fn removing_all_faults_removes_their_recovery_steps() {
    let scenario = drawn(1, 5);
    let none = scenario.without_faults(&scenario.fault_steps().into_iter().collect());
    assert_eq!(actions(&none), [(QUIET_BEGINS, ScenarioAction::Heal)]);
    assert_eq!(actions(&scenario.without_faults(&BTreeSet::new())), actions(&scenario));
}

/// Returns the disk faults other than power loss that a scenario generates for `seed`, by node, and the nodes
/// that it removes.
fn disk_faults(scenario: &str, seed: u64) -> (BTreeMap<String, Vec<DiskFault>>, Vec<String>) {
    let scenario = scenario
        .replace("topology.nodes = 5", "")
        .replace("[replication]\ndelete_retention = \"off\"", "")
        .replace("[workload]\nwrites_until = \"last_heal\"", "");
    let drawn = Scenario::parse(&scenario).unwrap().with_nemesis(seed, ["a", "b", "c", "d", "e"]);
    Scenario::parse(&drawn.to_toml()).expect("the steps are in an order that can be played");
    let mut faults = BTreeMap::<String, Vec<DiskFault>>::new();
    let mut removed = Vec::new();
    for step in drawn.steps() {
        match step.action() {
            ScenarioAction::Disk { fault: DiskFault::PowerLoss, .. } => {}
            ScenarioAction::Disk { node, fault } => faults.entry(node.clone()).or_default().push(*fault),
            ScenarioAction::Ring(change) => removed.extend(change.remove.iter().cloned()),
            _ => {}
        }
    }
    (faults, removed)
}

#[test]
fn disk_faults_of_every_kind_target_one_node_and_no_other_is_removed() {
    let mut kinds = BTreeSet::new();
    for seed in 0..200 {
        let (faults, removed) = disk_faults(include_str!("../../../../scenarios/disk-faults.toml"), seed);
        assert_eq!(faults.len(), 1, "seed {seed}");
        assert!(removed.iter().all(|node| faults.contains_key(node)), "seed {seed}");
        kinds.extend(faults.values().flatten().map(|fault| format!("{:?}", fault.name())));
    }
    assert_eq!(kinds.len(), 11, "{kinds:?}");
}

#[test]
fn outage_corrupts_every_node_once() {
    for seed in 0..200 {
        let (faults, removed) = disk_faults(include_str!("../../../../scenarios/disk-outage.toml"), seed);
        assert_eq!((faults.len(), removed.len()), (5, 0), "seed {seed}");
        assert!(
            faults.values().all(|faults| matches!(faults[..], [DiskFault::Damage { distinct: true, .. }]))
        );
    }
}
