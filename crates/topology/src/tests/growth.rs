//! Tests of independent moves, of changing replication factors, and of the joins that wait for an operator.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

fn set_n(class: ReplicationClass, n: u8) -> ConfigurationChange {
    let replication_factor = Some((class, ReplicationFactor::new(n).unwrap()));
    ConfigurationChange { replication_factor, ..ConfigurationChange::default() }
}

impl TestCluster {
    /// Starts nodes in `zone`, and returns the change that adds all of them.
    fn start_all(&mut self, numbers: std::ops::Range<usize>, zone: usize) -> ConfigurationChange {
        let join = numbers.flat_map(|number| self.start(number, (zone, 1)).join).collect();
        ConfigurationChange { join, ..ConfigurationChange::default() }
    }

    fn report(&mut self, number: usize) -> &mut NodeReport {
        self.running.get_mut(&name(number).id()).unwrap()
    }

    /// Lets each node report a random fifth of the groups as not yet synchronized.
    fn delay_some_groups(&mut self, rng: &mut StdRng) {
        for report in self.running.values_mut() {
            let delayed = self.configuration.placements().filter(|_| rng.random_ratio(1, 5));
            report.incoming = delayed.map(|(group, _)| (group, true)).collect();
        }
    }

    fn copies(&self) -> BTreeSet<(usize, NodeId)> {
        let owners = self.owners().into_iter().enumerate();
        owners.flat_map(|(index, owners)| owners.into_iter().map(move |id| (index, id))).collect()
    }
}

/// Returns true if some nodes can acknowledge `write` while other `running` nodes answer `read`.
fn can_miss(write: &QuorumRequirement, read: &QuorumRequirement, running: &NodeReports) -> bool {
    let readers = &read.quorums()[0].replicas;
    (0..1_u32 << readers.len()).any(|subset| {
        let reads = |id| readers.iter().position(|&it| it == id).is_some_and(|at| subset >> at & 1 == 1);
        is_met(read, |id| reads(id) && running.contains_key(&id)) && is_met(write, |id| !reads(id))
    })
}

/// Changes the members and N at random, while nodes are down, full or behind. Returns false if a read could miss a write.
fn quorums_overlap(seed: u64) -> bool {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut cluster = TestCluster::new(4, 3, &[(0, 1); 6]);
    for step in 0..40 {
        let number = rng.random_range(0..8);
        let change = match rng.random_range(0..12) {
            0 => cluster.start_all(6 + step..8 + step, rng.random_range(0..2)),
            1 => leave(number),
            2 if number < 3 => ConfigurationChange { accept_data_loss: true, ..cluster.stop(&[number]) },
            3 | 4 => set_n(3, rng.random_range(1..=5)),
            _ => ConfigurationChange::default(),
        };
        let mut faulty = cluster.clone();
        faulty.delay_some_groups(rng);
        faulty.running.retain(|_, _| rng.random_ratio(9, 10));
        faulty.running.values_mut().for_each(|report| report.rejects_writes = rng.random_ratio(1, 10));
        if faulty.decide(&change).is_err() && !change.remove.is_empty() {
            cluster.start(number, (0, 1));
        }
        let before = std::mem::replace(&mut cluster.configuration, faulty.configuration);
        let after = &cluster.configuration;
        assert_eq!(
            &postcard::from_bytes::<ClusterConfiguration>(&postcard::to_vec(after).unwrap()).unwrap(),
            after
        );
        for (group, _) in after.placements() {
            use QuorumRule::{All, Count, Majority};
            for (writer, reader) in [(&before, after), (after, after), (after, &before)] {
                for (w, r) in [(Majority, Majority), (All, Count(1)), (Count(1), All), (Count(2), Count(4))] {
                    if can_miss(
                        &writer.write_requirement(group, &w),
                        &reader.read_requirement(group, &r),
                        &cluster.running,
                    ) {
                        return false;
                    }
                }
            }
        }
    }
    cluster.run_until_stable();
    let configuration = &cluster.configuration;
    let active = BTreeSet::from_iter(configuration.active_members().map(|(id, _)| id));
    let n = active.len().min(configuration.default_replication_factor().get().into());
    assert!(!configuration.is_rebalancing(), "seed {seed}");
    assert!(
        cluster.owners().iter().all(|it| it.len() == n && it.iter().all(|id| active.contains(id))),
        "seed {seed}"
    );
    true
}

#[test]
fn quorums_overlap_throughout_random_changes_and_every_group_arrives() {
    let seeds = 0..if cfg!(feature = "long") { 2000 } else { 24 };
    assert_rule_is_needed(SafetyRule::QuorumOfEachSet, || !seeds.clone().all(quorums_overlap));
}

#[test]
fn groups_that_arrive_at_different_times_copy_nothing_twice() {
    for (members, n) in [(3, 3), (7, 3), (5, 5)] {
        let rng = &mut StdRng::seed_from_u64(members as u64);
        let mut cluster = TestCluster::new(32, 3, &vec![(0, 1); members]);
        let before = cluster.copies();
        let change =
            ConfigurationChange { join: cluster.start_all(members..members + 4, 0).join, ..set_n(3, n) };
        cluster.decide(&change).unwrap();
        let mut all = before.clone();
        while cluster.configuration.is_rebalancing() {
            all.extend(cluster.copies());
            cluster.delay_some_groups(rng);
            cluster.decide(&ConfigurationChange::default()).unwrap();
        }
        assert_eq!(all, &before | &cluster.copies());
    }
}

#[test]
fn no_quorum_depends_on_nodes_that_have_just_joined() {
    assert_rule_is_needed(SafetyRule::OneReplicaAtATime, || {
        let mut cluster = TestCluster::uniform(3);
        let join = cluster.start_all(3..6, 0);
        cluster.decide(&join).unwrap();
        cluster.stop(&[3, 4, 5]);
        cluster.run_until_stable();
        cluster.configuration.placements().any(|(group, _)| {
            let write = cluster.configuration.write_requirement(group, &QuorumRule::Majority);
            !is_met(&write, |id| cluster.running.contains_key(&id))
        })
    });
}

#[test]
fn full_replica_leaves_every_group_whose_target_lacks_it() {
    let full = name(0).id();
    assert_rule_is_needed(SafetyRule::FullReplicaDepartsFirst, || {
        let mut cluster = TestCluster::uniform(3);
        let join = cluster.start_all(3..6, 0);
        cluster.decide(&join).unwrap();
        cluster.report(0).rejects_writes = true;
        cluster.report(0).incoming =
            cluster.configuration.placements().map(|(group, _)| (group, true)).collect();
        cluster.run_until_stable();
        cluster.configuration.placements().any(|(_, it)| it.contains(full) && !it.target().contains(&full))
    });
}

#[test]
fn removal_gives_nothing_to_another_dead_member_and_waits_only_for_its_groups() {
    let mut cluster = TestCluster::uniform(12);
    let dead = [0, 1].map(|number| name(number).id());
    let shared = cluster.owners().iter().filter(|owners| dead.iter().all(|id| owners.contains(id))).count();
    cluster.stop(&[1]);
    let remove = ConfigurationChange { accept_data_loss: true, ..cluster.stop(&[0]) };
    cluster.decide(&remove).unwrap();
    cluster.run_until_stable();
    let moving = cluster.configuration.placements().filter(|(_, it)| it.is_moving()).count();
    let stalled = cluster.configuration.stalled_partitions(&cluster.running);
    assert_eq!((cluster.load(1), moving, stalled[&dead[1]].len()), (64, shared, shared));
    cluster.start(1, (0, 1));
    cluster.run_until_stable();
    assert!((69..=70).contains(&cluster.load(1)));
}

#[test]
fn raise_from_one_replica_can_be_undone_after_the_new_replica_has_died() {
    let mut cluster = TestCluster::new(16, 1, &[(0, 1)]);
    assert_eq!(cluster.decide(&set_n(1, 2)), Err(ChangeError::TooFewMembers(1, 2)));
    let change = ConfigurationChange { join: cluster.start_all(1..2, 0).join, ..set_n(1, 2) };
    cluster.decide(&change).unwrap();
    cluster.stop(&[1]);
    cluster.decide(&set_n(1, 1)).unwrap();
    assert_eq!(cluster.owners(), vec![[name(0).id()]; 16]);
}

#[test]
fn first_node_stays_the_only_voter_until_its_cluster_has_grown() {
    let mut cluster = TestCluster::new(16, 1, &[(0, 1)]);
    let change = ConfigurationChange { join: cluster.start_all(1..3, 0).join, ..set_n(1, 3) };
    cluster.decide(&change).unwrap();
    while cluster.configuration.is_rebalancing() {
        assert!(cluster.configuration.voters().eq([name(0).id()]));
        cluster.decide(&ConfigurationChange::default()).unwrap();
    }
    assert_eq!(cluster.configuration.voters().count(), 3);
}

#[test]
fn lower_replication_factor_copies_nothing_and_makes_no_quorum_depend_on_a_full_node() {
    assert_rule_is_needed(SafetyRule::MoveKeepsMajority, || {
        let mut cluster = TestCluster::uniform(3);
        cluster.report(0).rejects_writes = true;
        cluster.decide(&set_n(3, 2)).unwrap();
        cluster.run_until_stable();
        assert!((170..=171).contains(&cluster.load(0)));
        cluster.configuration.placements().any(|(group, _)| {
            !is_met(&cluster.configuration.write_requirement(group, &QuorumRule::Majority), |id| {
                id != name(0).id()
            })
        })
    });
}

#[test]
fn new_bucket_joins_a_class_by_its_current_replication_factor() {
    let mut cluster = TestCluster::new(4, 3, &[(0, 1); 5]);
    cluster.decide(&set_n(3, 5)).unwrap();
    for (name, n) in [("three", 3), ("five", 5), ("one", 1)] {
        let bucket = Some(Bucket { n: ReplicationFactor::new(n).ok(), ..Bucket::new(name) });
        cluster.decide(&ConfigurationChange { bucket, ..ConfigurationChange::default() }).unwrap();
    }
    cluster.decide(&set_n(2, 3)).unwrap();
    let decoded: ClusterConfiguration =
        postcard::from_bytes(&postcard::to_vec(&cluster.configuration).unwrap()).unwrap();
    assert_eq!(decoded, cluster.configuration);
    let classes =
        decoded.buckets().iter().map(|bucket| (bucket.class(decoded.parameters()), bucket.n.unwrap().get()));
    assert_eq!(Vec::from_iter(classes), [(1, 3), (3, 5), (2, 3)]);
}

#[test]
fn old_region_keeps_its_replicas_while_a_region_is_added() {
    let mut cluster = TestCluster::new(32, 3, &[(0, 1); 4]);
    let before = cluster.copies();
    let mut change = ConfigurationChange { join: cluster.start_all(4..7, 1).join, ..set_n(3, 6) };
    while cluster.decide(&std::mem::take(&mut change)).unwrap() {
        assert!(before.is_subset(&cluster.copies()));
    }
    assert_eq!(cluster.copies().len(), 6 * 32);
}

#[test]
fn zone_that_would_take_replicas_from_others_waits_for_an_operator() {
    let mut cluster = TestCluster::new(16, 3, &[(0, 1), (1, 1), (2, 1), (2, 1)]);
    cluster.start(4, (1, 1));
    cluster.start(5, (9, 1));
    assert_eq!(cluster.configuration.automatic_joins(&cluster.running).len(), 2);
    cluster.report(0).keys = 1;
    assert_eq!(cluster.configuration.automatic_joins(&cluster.running), [name(4).id()].into());
    cluster.start(0, (1, 1));
    cluster.report(0).keys = 1;
    let restarted = cluster.start(3, (9, 1));
    assert_eq!(cluster.decide(&ConfigurationChange::default()), Ok(false));
    cluster.decide(&restarted).unwrap();
    assert_eq!(cluster.configuration.zone_of(name(3).id()), Some(&name(9)));
}

#[test]
fn no_member_is_the_first_replica_of_over_one_and_a_half_times_the_mean() {
    for batch in if cfg!(feature = "long") { &[1, 3, 57][..] } else { &[57] } {
        let mut cluster = TestCluster::uniform(3);
        for members in (3 + batch..=60).step_by(*batch) {
            let join = cluster.start_all(members - batch..members, 0);
            cluster.decide(&join).unwrap();
            cluster.run_until_stable();
            let mut counts = BTreeMap::<_, usize>::new();
            cluster.owners().iter().for_each(|owners| *counts.entry(owners[0]).or_default() += 1);
            assert!(counts.values().all(|count| 2 * count * members <= 3 * 256), "{members}: {counts:?}");
        }
    }
}
