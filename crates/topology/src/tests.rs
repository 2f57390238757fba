//! Tests of reconfiguration, with simulated members that report immediately.

mod growth;

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use chinwag_safety::SafetyRule;
use proptest::prelude::*;

use super::*;
use chinwag_membership::{
    ClusterParameters, KeySpace, N_MAX, Name, NodeId, Partitioner, Partitions, Preset, ReplicationFactor,
    Tokens,
};

fn data_loss<const N: usize>(
    partitions: impl IntoIterator<Item = u16>,
    unresponsive: [Name; N],
) -> Result<bool, ChangeError> {
    Err(ChangeError::DataLoss {
        partitions: partitions.into_iter().collect(),
        unresponsive: unresponsive.into(),
    })
}

fn name(number: usize) -> Name {
    Name::new(format!("m{number}")).unwrap()
}

fn parameters(partitions: u32, n: u8) -> ClusterParameters {
    let partitions = Partitions::new(partitions).unwrap();
    let n = ReplicationFactor::new(n).unwrap();
    ClusterParameters { partitions, partitioner: Partitioner::Md5, key_space: KeySpace::Bytes, initial_n: n }
}

/// The current configuration, and the reports of the running nodes.
#[derive(Clone)]
struct TestCluster {
    configuration: ClusterConfiguration,
    running: NodeReports,
}

impl TestCluster {
    /// Returns a stable cluster whose members have the given zones and weights.
    fn new(partitions: u32, n: u8, members: &[(usize, u16)]) -> Self {
        let configuration = ClusterConfiguration::bootstrap(
            parameters(partitions, n),
            Vec::new(),
            (name(0), Tokens::default()),
            0,
            ClusterVersion::NEWEST,
        );
        let mut cluster = Self { configuration, running: NodeReports::new() };
        let join = members
            .iter()
            .enumerate()
            .flat_map(|(number, &settings)| cluster.start(number, settings).join)
            .collect();
        cluster.decide(&ConfigurationChange { join, ..ConfigurationChange::default() }).unwrap();
        cluster.run_until_stable();
        cluster
    }

    fn uniform(members: usize) -> Self {
        Self::new(256, 3, &vec![(0, 1); members])
    }

    /// Starts a node, and returns the change that adds it to the ring.
    fn start(&mut self, number: usize, (zone, weight): (usize, u16)) -> ConfigurationChange {
        let zone = Some(name(zone));
        let weight = NonZeroU16::new(weight);
        self.running.insert(
            name(number).id(),
            NodeReport { storage_id: number as u64, zone, weight, ..NodeReport::default() },
        );
        ConfigurationChange {
            join: vec![(name(number), Tokens::default())],
            ..ConfigurationChange::default()
        }
    }

    /// Stops nodes, and returns the change that removes them.
    fn stop(&mut self, numbers: &[usize]) -> ConfigurationChange {
        self.running.retain(|id, _| !numbers.iter().any(|&number| name(number).id() == *id));
        ConfigurationChange {
            remove: numbers.iter().copied().map(name).collect(),
            ..ConfigurationChange::default()
        }
    }

    fn decide(&mut self, change: &ConfigurationChange) -> Result<bool, ChangeError> {
        self.running.values_mut().for_each(|report| report.configuration_id = self.configuration.id.clone());
        Ok(self.configuration.next(change, &self.running)?.map(|next| self.configuration = next).is_some())
    }

    fn run_until_stable(&mut self) {
        assert!(
            (0..2 * N_MAX + 6).any(|_| !self.decide(&ConfigurationChange::default()).unwrap()),
            "decisions come to an end"
        );
    }

    fn load(&self, number: usize) -> usize {
        let id = name(number).id();
        self.configuration.placements().filter(|(_, placement)| placement.replicas().contains(&id)).count()
    }

    /// Returns the number of replicas that are being streamed.
    fn moving(&self) -> usize {
        self.configuration
            .placements()
            .map(|(_, placement)| placement.write_replicas().count() - placement.read_replicas().len())
            .sum()
    }

    fn owners(&self) -> Vec<Vec<NodeId>> {
        self.configuration.placements().map(|(_, placement)| placement.write_replicas().collect()).collect()
    }
}

fn leave(number: usize) -> ConfigurationChange {
    ConfigurationChange { leave: vec![name(number)], ..ConfigurationChange::default() }
}

#[cfg(feature = "long")]
#[test]
fn joins_from_3_to_100_members_keep_load_even_and_move_little_data() {
    for (partitions, zones) in [(1024, 1), (1024, 3), (1024, 5), (256, 1), (256, 3)] {
        let mut cluster = TestCluster::new(partitions, 3, &[0, 1, 2].map(|it| (it % zones, 1)));
        for number in 3..100 {
            let join = cluster.start(number, (number % zones, 1));
            cluster.decide(&join).unwrap();
            let case = format!("{partitions} partitions, {zones} zones, member {number}");
            assert!(cluster.moving() * 10 <= cluster.load(number) * 11, "{case}: {} move", cluster.moving());
            cluster.run_until_stable();
            if (number + 1) % zones == 0 {
                let most = (0..=number).map(|it| cluster.load(it)).max();
                assert_eq!(most, Some((3 * partitions as usize).div_ceil(number + 1)), "{case}");
            }
        }
    }
}

#[test]
fn load_is_proportional_to_weight() {
    let cluster = TestCluster::new(256, 2, &[(0, 1), (0, 1), (0, 1), (0, 2), (0, 3)]);
    assert_eq!([0, 1, 2, 3, 4].map(|it| cluster.load(it)), [64, 64, 64, 128, 192]);
}

#[test]
fn replacing_a_member_moves_only_its_partitions() {
    let mut cluster = TestCluster::uniform(6);
    let change = ConfigurationChange { leave: vec![name(2)], ..cluster.start(6, (0, 1)) };
    cluster.decide(&change).unwrap();
    assert_eq!((cluster.moving(), cluster.load(6)), (128, 128));
    assert_eq!(cluster.configuration.joining_members(), [name(6).id()].into());
    cluster.run_until_stable();
    assert_eq!(cluster.configuration.ring_status(name(2).id()), Some(RingStatus::Left));
    assert_eq!(cluster.decide(&change), Ok(false), "it can be asked again");
}

#[test]
fn preset_placement_follows_tokens() {
    let configuration =
        ClusterConfiguration::from_member_list(parameters(256, 3), Vec::new(), Preset::FourNode.members());
    let ring = configuration.ring();
    assert!(configuration.placements().all(|(group, placement)| placement.replicas()
        == ring.owners(chinwag_membership::PartitionId(group.partition))));
}

#[test]
fn dead_joining_node_blocks_move_and_its_removal_cancels_move() {
    for leave in [vec![], vec![name(0)]] {
        let mut cluster = TestCluster::uniform(3);
        let before = cluster.owners();
        let join = cluster.start(3, (0, 1));
        cluster.decide(&ConfigurationChange { leave, ..join }).unwrap();
        let remove = cluster.stop(&[3]);
        assert_eq!(cluster.decide(&ConfigurationChange::default()), Ok(false));
        assert_eq!(cluster.configuration.blocking_members(&cluster.running), [name(3).id()].into());
        cluster.decide(&remove).unwrap();
        assert_eq!((cluster.configuration.is_rebalancing(), cluster.owners()), (false, before));
    }
}

/// The record has a bucket with its own settings, and a fourth member that is joining.
#[test]
fn stored_voter_state_of_format_2_keeps_its_bytes() {
    let record = include_bytes!("tests/voter_state_2.bin");
    let state = VoterState::from_record(record).unwrap();
    assert!(record.starts_with(b"voter state 2\n"));
    assert_eq!(state.to_record(), record);
    let configuration = ClusterConfiguration::clone(&state.configuration);
    let wide = configuration.buckets().iter().find(|bucket| bucket.name == "wide").unwrap();
    assert_eq!((wide.kind, wide.db, wide.delete_retention.as_secs()), (BucketKind::Lww, Some(2), 3600));
    assert_eq!(configuration.current_members().count(), 4);
    assert!(TestCluster { configuration, running: NodeReports::new() }.moving() > 0);
}

#[test]
fn unsafe_and_invalid_changes_are_rejected() {
    let mut cluster = TestCluster::uniform(3);
    assert_eq!(cluster.decide(&leave(0)), Err(ChangeError::TooFewMembers(2, 3)));
    let replace_by_member = ConfigurationChange { leave: vec![name(0)], ..cluster.start(1, (0, 1)) };
    assert_eq!(cluster.decide(&replace_by_member), Err(ChangeError::TooFewMembers(2, 3)));
    let bucket = Some(Bucket { n: ReplicationFactor::new(5).ok(), ..Bucket::new("wide") });
    assert_eq!(
        cluster.decide(&ConfigurationChange { bucket, ..ConfigurationChange::default() }),
        Err(ChangeError::TooFewMembers(3, 5))
    );
    assert_eq!(cluster.decide(&leave(9)), Err(ChangeError::UnknownMember(name(9))));
    assert_eq!(cluster.decide(&cluster.clone().stop(&[1])), Err(ChangeError::StillRunning(name(1))));
    let one = cluster.stop(&[1]);
    assert_eq!(cluster.decide(&leave(1)), Err(ChangeError::Unreachable(name(1))));
    let wiped = cluster.running.get_mut(&name(2).id()).unwrap();
    wiped.incoming.insert(ReplicaGroup { partition: 7, class: 3 }, false);
    assert_eq!(cluster.decide(&one), data_loss([7], []));
    let two = cluster.stop(&[1, 2]);
    assert_eq!(cluster.decide(&two), data_loss(0..256, []));
    assert_eq!(cluster.decide(&ConfigurationChange { accept_data_loss: true, ..two }), Ok(true));
}

#[test]
fn removal_counts_the_fallbacks_that_may_hold_a_sloppy_write() {
    let mut cluster = TestCluster::uniform(6);
    let one = cluster.stop(&[0]);
    assert_eq!(cluster.clone().decide(&one), Ok(true));
    let two = cluster.stop(&[0, 1]);
    let has_dead_primary = |(_, placement): &(ReplicaGroup, &Placement)| {
        placement.contains(name(0).id()) || placement.contains(name(1).id())
    };
    let at_risk = cluster.configuration.placements().filter(has_dead_primary);
    let partitions = Vec::from_iter(at_risk.map(|(group, _)| group.partition));
    assert_eq!(cluster.decide(&two), data_loss(partitions.clone(), []));
    assert_eq!(cluster.decide(&one), data_loss(partitions, [name(1)]));
}

#[test]
fn voters_are_odd_in_number_spread_over_zones_and_kept_while_down() {
    let counts =
        [1, 2, 3, 4, 5, 14, 15].map(|members| TestCluster::uniform(members).configuration.voters().count());
    assert_eq!(counts, [1, 1, 3, 3, 5, 5, 7]);
    let mut cluster = TestCluster::new(16, 3, &[(0, 1), (0, 1), (1, 1), (2, 1)]);
    assert_eq!(
        cluster.configuration.voters().collect::<BTreeSet<_>>(),
        [0, 2, 3].map(|it| name(it).id()).into()
    );
    cluster.stop(&[0]);
    assert_eq!(cluster.decide(&ConfigurationChange::default()), Ok(false));
}

#[test]
fn joining_node_becomes_voter_only_after_streaming() {
    let mut cluster = TestCluster::uniform(3);
    let change = ConfigurationChange { leave: vec![name(0)], ..cluster.start(3, (0, 1)) };
    cluster.decide(&change).unwrap();
    assert!(
        !cluster.configuration.is_voter(name(3).id(), 3) && cluster.configuration.is_voter(name(0).id(), 0)
    );
    cluster.run_until_stable();
    assert!(cluster.configuration.is_voter(name(3).id(), 3) && cluster.configuration.voters().count() == 3);
}

#[test]
fn only_a_node_without_a_decided_configuration_adopts_another_cluster() {
    let single_node = |number| {
        ClusterConfiguration::bootstrap(
            parameters(256, 3),
            Vec::new(),
            (name(number), Tokens::default()),
            7 + number as u64,
            ClusterVersion::NEWEST,
        )
    };
    let a = single_node(0);
    let b = single_node(1);
    let three = TestCluster::uniform(3).configuration;
    assert!(!a.supersedes(&b) && !b.supersedes(&a));
    assert!(!three.supersedes(&a) && !a.supersedes(&three));
    let listed = ClusterConfiguration::from_member_list(
        parameters(256, 3),
        Vec::new(),
        [(name(1), Tokens::default())],
    );
    assert!(a.supersedes(&listed) && a.supersedes(&ClusterConfiguration::empty(parameters(256, 3))));
}

/// Asserts that `is_violated` returns false with `rule` enabled and true with it disabled.
fn assert_rule_is_needed(rule: SafetyRule, is_violated: impl Fn() -> bool) {
    assert!(!is_violated(), "with {rule:?}");
    assert!(rule.with_disabled(is_violated), "without {rule:?}");
}

#[test]
fn nodes_adopt_only_configurations_of_their_own_lineage() {
    let [a, b] = [0, 1].map(|it| name(it).id());
    let later = |configuration: ClusterConfiguration| {
        (0..20).fold(configuration, |configuration, _| configuration.successor())
    };
    assert_rule_is_needed(SafetyRule::IgnoreOtherClusters, || {
        let rebootstrapped = ClusterConfiguration::bootstrap(
            parameters(256, 3),
            Vec::new(),
            (name(0), Tokens::default()),
            99,
            ClusterVersion::NEWEST,
        );
        later(rebootstrapped).supersedes(&TestCluster::uniform(3).configuration)
    });
    assert_rule_is_needed(SafetyRule::RandomGeneration, || {
        let lost = TestCluster::uniform(3).configuration;
        lost.recovered(a, 0, 11).id == lost.recovered(b, 1, 22).id
    });
    assert_rule_is_needed(SafetyRule::RejectStaleRecovery, || {
        let mut cluster = TestCluster::uniform(4);
        let recovered = cluster.configuration.recovered(a, 0, 11);
        assert!(recovered.supersedes(&cluster.configuration));
        cluster.decide(&leave(0)).unwrap();
        cluster.run_until_stable();
        later(recovered).supersedes(&cluster.configuration)
    });
}

#[test]
fn node_with_other_configuration_or_retired_storage_cannot_join() {
    assert_rule_is_needed(SafetyRule::JoinNeedsCurrentReport, || {
        let mut cluster = TestCluster::uniform(3);
        let join = cluster.start(3, (0, 1));
        cluster.configuration.next(&join, &cluster.running).is_ok()
    });
    assert_rule_is_needed(SafetyRule::NoRejoin, || {
        let mut cluster = TestCluster::uniform(4);
        cluster.decide(&leave(3)).unwrap();
        cluster.run_until_stable();
        assert!(cluster.configuration.may_join(name(3).id(), 77), "its name may return");
        let join = cluster.start(3, (0, 1));
        cluster.decide(&join).is_ok()
    });
}

/// Suppose that one decision both replaced the leaving voters and let them stop. The remaining voter might
/// never learn that decision. It would then still need the stopped voters for a majority.
#[test]
fn voters_leave_only_after_being_replaced() {
    assert_rule_is_needed(SafetyRule::ReplaceVoterFirst, || {
        let mut cluster = TestCluster::new(1, 1, &[(0, 1); 3]);
        cluster
            .decide(&ConfigurationChange { leave: vec![name(1), name(2)], ..ConfigurationChange::default() })
            .unwrap();
        cluster.configuration.current_members().count() == 1
    });
}

/// After reads have switched to the new replicas, a coordinator and an old replica may both be unaware of the
/// switch. The coordinator then still reads from that replica, so the replica must keep receiving writes.
#[test]
fn old_replica_receives_writes_until_it_learns_of_read_switch() {
    let misses_writes = |replaced_again: bool| {
        let mut cluster = TestCluster::new(1, 1, &[(0, 1)]);
        let first = ConfigurationChange { leave: vec![name(0)], ..cluster.start(1, (0, 1)) };
        cluster.decide(&first).unwrap();
        cluster.decide(&ConfigurationChange::default()).unwrap();
        cluster.stop(&[0]);
        let second = ConfigurationChange { leave: vec![name(1)], ..cluster.start(2, (0, 1)) };
        cluster.decide(&if replaced_again { second } else { ConfigurationChange::default() }).unwrap();
        !cluster.owners()[0].contains(&name(0).id())
    };
    assert_rule_is_needed(SafetyRule::SwitchBeforeEnd, || misses_writes(false));
    assert_rule_is_needed(SafetyRule::FreezeAfterSwitch, || misses_writes(true));
}

proptest! {
    #[test]
    fn replicas_are_spread_evenly_over_zones(
        members in proptest::collection::vec((0..4_usize, 1..4_u16), 2..12),
        n in 1..=7_u8,
    ) {
        let mut cluster = TestCluster::new(16, n, &members);
        let remove = ConfigurationChange { accept_data_loss: true, ..cluster.stop(&[1]) };
        cluster.decide(&remove).unwrap();
        cluster.run_until_stable();
        let all = &cluster.configuration.members;
        for owners in cluster.owners() {
            prop_assert_eq!(BTreeSet::from_iter(&owners).len(), usize::from(n).min(members.len() - 1));
            let in_zone = |of: &NodeId| owners.iter().filter(|it| all[it].zone == all[of].zone).count();
            let most = owners.iter().map(in_zone).max().unwrap();
            prop_assert!(cluster.configuration.active_members().all(|(it, _)| owners.contains(&it) || in_zone(&it) + 1 >= most));
        }
    }

    #[test]
    fn configuration_round_trips_and_corruption_does_not_panic(at: prop::sample::Index, byte: u8) {
        let mut cluster = TestCluster::new(4, 2, &[(0, 1); 3]);
        cluster.decide(&leave(0)).unwrap();
        let mut bytes = postcard::to_vec(&cluster.configuration).unwrap();
        prop_assert_eq!(&postcard::from_bytes::<ClusterConfiguration>(&bytes).unwrap(), &cluster.configuration);
        *at.get_mut(&mut bytes) = byte;
        if let Ok(corrupt) = postcard::from_bytes(&bytes) {
            cluster.configuration = corrupt;
            cluster.decide(&ConfigurationChange::default()).ok();
            prop_assert!(postcard::to_vec(&cluster.configuration).is_ok());
        }
    }
}

#[test]
fn every_zone_gets_three_replicas_if_n_is_three_times_the_zones() {
    for (zones, members) in [(3_u8, 9), (3, 10), (3, 20), (5, 15), (5, 23)] {
        let members = Vec::from_iter((0..members).map(|number| (number % usize::from(zones), 1)));
        let configuration = TestCluster::new(64, 3 * zones, &members).configuration;
        for (group, _) in configuration.placements() {
            let requirement = configuration.read_requirement(group, &QuorumRule::MajorityInEachZone);
            let sizes = requirement.quorums().iter().map(|quorum| (quorum.needed, quorum.replicas.len()));
            assert_eq!(Vec::from_iter(sizes), vec![(2, 3); zones.into()]);
        }
    }
}

/// Returns true if the nodes for which `responds` is true meet `requirement`.
fn is_met(requirement: &QuorumRequirement, responds: impl Fn(NodeId) -> bool) -> bool {
    requirement.shortfall(|_, quorum| quorum.replicas.iter().filter(|&&id| responds(id)).count()).is_none()
}

/// Asserts that a local read overlaps each write that was acknowledged in the same step of a join, or in the previous
/// step. Earlier writes reach the new replicas by streaming. Returns the number of steps.
fn assert_local_quorums_overlap_during_join(members: &[(usize, u16)], n: u8, joining_zone: usize) -> usize {
    let mut cluster = TestCluster::new(8, n, members);
    let mut change = cluster.start(members.len(), (joining_zone, 2));
    let mut configurations = vec![cluster.configuration.clone()];
    while cluster.decide(&std::mem::take(&mut change)).unwrap() {
        configurations.push(cluster.configuration.clone());
    }
    let local = QuorumRule::MajorityIn(Some(name(0)));
    let is_remote = |id| cluster.configuration.zone_of(id) != Some(&name(0));
    for step in configurations.windows(2) {
        for (group, placement) in step[0].placements() {
            let writes =
                [&local, &QuorumRule::MajorityInEachZone].map(|rule| step[0].write_requirement(group, rule));
            assert!(placement.write_replicas().all(|id| writes[0].includes(id)));
            assert!(placement.write_replicas().all(|id| writes[0].counts(id) != is_remote(id)));
            for read in step.iter().map(|configuration| configuration.read_requirement(group, &local)) {
                assert!(!is_met(&read, is_remote));
                let replicas = &read.quorums()[0].replicas;
                for subset in 0..1_u32 << replicas.len() {
                    let responds = |id| {
                        replicas.iter().position(|&it| it == id).is_some_and(|at| subset & (1 << at) != 0)
                    };
                    let misses = |write| is_met(write, |id| !responds(id));
                    assert!(!is_met(&read, responds) || !writes.iter().any(misses), "{placement:?}");
                }
            }
        }
    }
    configurations.len() - 1
}

#[test]
fn local_reads_overlap_writes_of_their_zone_throughout_consecutive_moves() {
    let members = [(2, 1), (1, 1), (0, 1), (1, 2), (0, 2), (2, 2), (1, 1), (0, 1), (0, 1), (0, 1)];
    assert!(assert_local_quorums_overlap_during_join(&members, 4, 3) > 3, "one move has three steps");
}

proptest! {
    #[test]
    fn local_reads_overlap_writes_of_their_zone_throughout_a_join(
        members in proptest::collection::vec((0..3_usize, 1..3_u16), 2..12),
        n in 1..=9_u8,
        joining_zone in 0..4_usize,
    ) {
        assert_local_quorums_overlap_during_join(&members, n, joining_zone);
    }
}

#[test]
fn an_unreported_zone_forms_a_quorum_except_for_registers() {
    let names = ["a", "b", "c"].map(|name| Name::new(name).unwrap());
    let zones = names.iter().map(|name| (name.clone(), name.clone())).collect();
    let members = names.clone().map(|name| (name, Tokens::default()));
    let configuration =
        ClusterConfiguration::from_zoned_member_list(parameters(1, 3), Vec::new(), members, &zones);
    let report = NodeReport { configuration_id: configuration.id().clone(), ..NodeReport::default() };
    let reports = names[1..].iter().map(|name| (name.id(), report.clone())).collect();
    let unreported =
        |kind| configuration.unreported_quorum_members(&Bucket { kind, ..Bucket::new("b") }, &reports);
    assert_eq!(unreported(BucketKind::Siblings), [names[0].id()].into());
    assert_eq!(unreported(BucketKind::Register), [].into());
}

#[test]
fn first_decision_sets_the_version_that_all_reporting_members_support() {
    let members = [0, 1].map(|number| (name(number), Tokens::default()));
    let listed = ClusterConfiguration::from_member_list(parameters(1, 2), Vec::new(), members);
    assert!(!listed.needs_migration() && !listed.version().supports(Capability::Sync));
    for oldest in [ClusterVersion::OLDEST, ClusterVersion::NEWEST] {
        let report = |supported_version| NodeReport {
            configuration_id: listed.id().clone(),
            supported_version,
            ..NodeReport::default()
        };
        let reports = [(name(0).id(), report(ClusterVersion::NEWEST)), (name(1).id(), report(oldest))].into();
        let decided = listed.next(&ConfigurationChange::default(), &reports).unwrap().unwrap();
        assert_eq!(decided.version(), oldest);
        assert_eq!(decided.recovered(name(0).id(), 0, 1).version(), oldest);
    }
}
