//! Configurations one after the other, with members that report at once.

use proptest::prelude::*;

use super::*;
use crate::{Copies, KeySpace, Partitioner, Partitions, Preset};

fn name(number: usize) -> Name {
    Name::new(format!("m{number}")).unwrap()
}

fn founding(partitions: u32, n: u8) -> Founding {
    let (partitions, n) = (Partitions::new(partitions).unwrap(), Copies::new(n).unwrap());
    Founding { partitions, partitioner: Partitioner::Md5, key_space: KeySpace::Bytes, n }
}

/// A cluster, and what each running member was started with.
#[derive(Clone)]
struct Cluster {
    now: Configuration,
    running: Reports,
}

impl Cluster {
    /// Of members with these zones and weights.
    fn of(partitions: u32, n: u8, members: &[(usize, u16)]) -> Self {
        let now =
            Configuration::founded(founding(partitions, n), Vec::new(), (name(0), Tokens::default()), 0);
        let mut cluster = Self { now, running: Reports::new() };
        let join =
            members.iter().enumerate().flat_map(|(number, &it)| cluster.start(number, it).join).collect();
        cluster.decide(&Change { join, ..Change::default() }).unwrap();
        cluster.settle();
        cluster
    }

    fn plain(members: usize) -> Self {
        Self::of(256, 3, &vec![(0, 1); members])
    }

    /// Starts a member; returns the change that admits it.
    fn start(&mut self, number: usize, (zone, weight): (usize, u16)) -> Change {
        let (zone, weight) = (Some(name(zone)), NonZeroU16::new(weight));
        self.running
            .insert(name(number).id(), Report { identity: number as u64, zone, weight, ..Report::default() });
        Change { join: vec![(name(number), Tokens::default())], ..Change::default() }
    }

    /// Stops members; returns the change that removes them.
    fn stop(&mut self, numbers: &[usize]) -> Change {
        self.running.retain(|id, _| !numbers.iter().any(|&it| name(it).id() == *id));
        Change { remove: numbers.iter().copied().map(name).collect(), ..Change::default() }
    }

    fn decide(&mut self, change: &Change) -> Result<bool, ChangeError> {
        self.running.values_mut().for_each(|it| it.version = self.now.version.clone());
        Ok(self.now.after(change, &self.running)?.map(|next| self.now = next).is_some())
    }

    fn settle(&mut self) {
        assert!((0..8).any(|_| !self.decide(&Change::default()).unwrap()), "decisions come to an end");
    }

    fn load(&self, number: usize) -> usize {
        let id = name(number).id();
        self.now.placements().filter(|(_, it)| it.replicas().contains(&id)).count()
    }

    /// Replicas that are being copied.
    fn moving(&self) -> usize {
        self.now.placements().map(|(_, it)| it.owners().count() - it.readers().len()).sum()
    }

    fn owners(&self) -> Vec<Vec<NodeId>> {
        self.now.placements().map(|(_, it)| it.owners().collect()).collect()
    }
}

fn leave(number: usize) -> Change {
    Change { leave: vec![name(number)], ..Change::default() }
}

#[test]
fn from_three_to_a_hundred_members_loads_are_even_and_a_join_moves_little() {
    for (partitions, zones) in [(1024, 1), (1024, 3), (1024, 5), (256, 1), (256, 3)] {
        let mut cluster = Cluster::of(partitions, 3, &[0, 1, 2].map(|it| (it % zones, 1)));
        for number in 3..100 {
            let join = cluster.start(number, (number % zones, 1));
            cluster.decide(&join).unwrap();
            let case = format!("{partitions} partitions, {zones} zones, member {number}");
            assert!(cluster.moving() * 10 <= cluster.load(number) * 11, "{case}: {} move", cluster.moving());
            cluster.settle();
            if (number + 1) % zones == 0 {
                let most = (0..=number).map(|it| cluster.load(it)).max();
                assert_eq!(most, Some((3 * partitions as usize).div_ceil(number + 1)), "{case}");
            }
        }
    }
}

#[test]
fn shares_follow_weights() {
    let cluster = Cluster::of(256, 2, &[(0, 1), (0, 1), (0, 1), (0, 2), (0, 3)]);
    assert_eq!([0, 1, 2, 3, 4].map(|it| cluster.load(it)), [64, 64, 64, 128, 192]);
}

#[test]
fn a_replacement_takes_what_the_old_member_had_and_nothing_else_moves() {
    let mut cluster = Cluster::plain(6);
    let change = Change { leave: vec![name(2)], ..cluster.start(6, (0, 1)) };
    cluster.decide(&change).unwrap();
    assert_eq!((cluster.moving(), cluster.load(6)), (128, 128));
    assert_eq!(cluster.now.joining(), [name(6).id()].into());
    cluster.settle();
    assert_eq!(cluster.now.role(name(2).id()), Some(Role::Left));
    assert_eq!(cluster.decide(&change), Ok(false), "it can be asked again");
}

#[test]
fn the_preset_is_placed_by_its_tokens_alone() {
    let listed = Configuration::listed(founding(256, 3), Vec::new(), Preset::FourNode.members());
    let ring = listed.ring();
    assert!(
        listed
            .placements()
            .all(|(slot, it)| it.replicas() == ring.owners(crate::PartitionId(slot.partition)))
    );
}

#[test]
fn a_newcomer_that_vanishes_holds_the_move_up_and_its_removal_calls_it_off() {
    for leave in [vec![], vec![name(0)]] {
        let mut cluster = Cluster::plain(3);
        let (before, join) = (cluster.owners(), cluster.start(3, (0, 1)));
        cluster.decide(&Change { leave, ..join }).unwrap();
        let remove = cluster.stop(&[3]);
        assert_eq!(cluster.decide(&Change::default()), Ok(false));
        assert_eq!(cluster.now.waits_for(&cluster.running), [name(3).id()].into());
        cluster.decide(&remove).unwrap();
        assert_eq!((cluster.now.phase(), cluster.owners()), (Phase::Resting, before));
    }
}

#[test]
fn what_would_lose_data_or_cannot_be_done_is_refused() {
    let mut cluster = Cluster::plain(3);
    assert_eq!(cluster.decide(&leave(0)), Err(ChangeError::TooFew(2, 3)));
    let by_a_member = Change { leave: vec![name(0)], ..cluster.start(1, (0, 1)) };
    assert_eq!(cluster.decide(&by_a_member), Err(ChangeError::TooFew(2, 3)));
    let bucket = Some(Bucket { n: Copies::new(5).ok(), ..Bucket::new("wide") });
    assert_eq!(cluster.decide(&Change { bucket, ..Change::default() }), Err(ChangeError::TooFew(3, 5)));
    assert_eq!(cluster.decide(&leave(9)), Err(ChangeError::NoMember(name(9))));
    assert_eq!(cluster.decide(&cluster.clone().stop(&[1])), Err(ChangeError::Running(name(1))));
    let one = cluster.stop(&[1]);
    assert_eq!(cluster.decide(&leave(1)), Err(ChangeError::Silent(name(1))));
    let wiped = cluster.running.get_mut(&name(2).id()).unwrap();
    wiped.to_fill.insert(Slot { partition: 7, n: 3 }, false);
    assert_eq!(cluster.decide(&one), Err(ChangeError::DataLoss([7].into())));
    let two = cluster.stop(&[1, 2]);
    assert_eq!(cluster.decide(&two), Err(ChangeError::DataLoss((0..256).collect())));
    assert_eq!(cluster.decide(&Change { data_is_lost: true, ..two }), Ok(true));
}

#[test]
fn voters_are_odd_spread_over_zones_and_not_replaced_for_being_down() {
    let counts = [1, 2, 3, 4, 5, 14, 15].map(|it| Cluster::plain(it).now.voters().count());
    assert_eq!(counts, [1, 1, 3, 3, 5, 5, 7]);
    let mut cluster = Cluster::of(16, 3, &[(0, 1), (0, 1), (1, 1), (2, 1)]);
    assert_eq!(cluster.now.voters().collect::<BTreeSet<_>>(), [0, 2, 3].map(|it| name(it).id()).into());
    cluster.stop(&[0]);
    assert_eq!(cluster.decide(&Change::default()), Ok(false));
}

#[test]
fn a_newcomer_votes_only_once_it_is_filled() {
    let mut cluster = Cluster::plain(3);
    let change = Change { leave: vec![name(0)], ..cluster.start(3, (0, 1)) };
    cluster.decide(&change).unwrap();
    assert!(!cluster.now.is_voter(name(3).id(), 3) && cluster.now.is_voter(name(0).id(), 0));
    cluster.settle();
    assert!(cluster.now.is_voter(name(3).id(), 3) && cluster.now.voters().count() == 3);
}

#[test]
fn of_two_founders_one_gives_way_and_both_do_to_a_cluster() {
    let alone = |number| {
        Configuration::founded(
            founding(256, 3),
            Vec::new(),
            (name(number), Tokens::default()),
            7 + number as u64,
        )
    };
    let (a, b, three) = (alone(0), alone(1), Cluster::plain(3).now);
    assert_ne!(a.supersedes(&b, name(1).id()), b.supersedes(&a, name(0).id()));
    assert!(three.supersedes(&a, name(0).id()) && !a.supersedes(&three, name(1).id()));
}

/// `goes_wrong` does without the rule, and not with it.
fn needs(rule: Rule, goes_wrong: impl Fn() -> bool) {
    assert!(!goes_wrong(), "with {rule:?}");
    assert!(rule.switched_off(goes_wrong), "without {rule:?}");
}

#[test]
fn members_keep_to_their_own_line() {
    let [a, b] = [0, 1].map(|it| name(it).id());
    let later = |it: Configuration| (0..20).fold(it, |it, _| it.successor());
    needs(Rule::Foreign, || {
        let anew = Configuration::founded(founding(256, 3), Vec::new(), (name(0), Tokens::default()), 99);
        later(anew).supersedes(&Cluster::plain(3).now, b)
    });
    needs(Rule::Stamp, || {
        let lost = Cluster::plain(3).now;
        lost.recovered(a, 0, 11).version == lost.recovered(b, 1, 22).version
    });
    needs(Rule::Fork, || {
        let mut cluster = Cluster::plain(4);
        let recovered = cluster.now.recovered(a, 0, 11);
        assert!(recovered.supersedes(&cluster.now, b));
        cluster.decide(&leave(0)).unwrap();
        cluster.settle();
        later(recovered).supersedes(&cluster.now, b)
    });
}

#[test]
fn nobody_is_admitted_who_would_not_serve() {
    needs(Rule::Asked, || {
        let mut cluster = Cluster::plain(3);
        let join = cluster.start(3, (0, 1));
        cluster.now.after(&join, &cluster.running).is_ok()
    });
    needs(Rule::Readmit, || {
        let mut cluster = Cluster::plain(4);
        cluster.decide(&leave(3)).unwrap();
        cluster.settle();
        assert!(cluster.now.may_admit(name(3).id(), 77), "its name may return");
        let join = cluster.start(3, (0, 1));
        cluster.decide(&join).is_ok()
    });
}

/// If they ended at once, the one that stays might never hear of it, and could decide nothing without them.
#[test]
fn voters_end_only_after_others_have_taken_over() {
    needs(Rule::Farewell, || {
        let mut cluster = Cluster::of(1, 1, &[(0, 1); 3]);
        cluster.decide(&Change { leave: vec![name(1), name(2)], ..Change::default() }).unwrap();
        cluster.now.present().count() == 1
    });
}

/// A former owner that has not heard of the turn answers whoever has not either, so writes must go on reaching it.
#[test]
fn writes_reach_a_former_owner_until_it_knows_that_reads_have_turned() {
    let misses_writes = |replaced_again: bool| {
        let mut cluster = Cluster::of(1, 1, &[(0, 1)]);
        let first = Change { leave: vec![name(0)], ..cluster.start(1, (0, 1)) };
        cluster.decide(&first).unwrap();
        cluster.decide(&Change::default()).unwrap();
        cluster.stop(&[0]);
        let second = Change { leave: vec![name(1)], ..cluster.start(2, (0, 1)) };
        cluster.decide(&if replaced_again { second } else { Change::default() }).unwrap();
        !cluster.owners()[0].contains(&name(0).id())
    };
    needs(Rule::TurnFirst, || misses_writes(false));
    needs(Rule::Unsettled, || misses_writes(true));
}

proptest! {
    #[test]
    fn replicas_are_as_far_apart_as_zones_allow(
        members in proptest::collection::vec((0..4_usize, 1..4_u16), 2..12),
        n in 1..=7_u8,
    ) {
        let mut cluster = Cluster::of(16, n, &members);
        let remove = Change { data_is_lost: true, ..cluster.stop(&[1]) };
        cluster.decide(&remove).unwrap();
        cluster.settle();
        let all = &cluster.now.members;
        for owners in cluster.owners() {
            prop_assert_eq!(BTreeSet::from_iter(&owners).len(), usize::from(n).min(members.len() - 1));
            let in_zone = |of: &NodeId| owners.iter().filter(|it| all[it].zone == all[of].zone).count();
            let most = owners.iter().map(in_zone).max().unwrap();
            prop_assert!(cluster.now.active().all(|(it, _)| owners.contains(&it) || in_zone(&it) + 1 >= most));
        }
    }

    #[test]
    fn a_configuration_is_read_as_it_was_written_and_a_damaged_one_panics_nobody(at: prop::sample::Index, byte: u8) {
        let mut cluster = Cluster::of(4, 2, &[(0, 1); 3]);
        cluster.decide(&leave(0)).unwrap();
        let mut bytes = postcard::to_stdvec(&cluster.now).unwrap();
        prop_assert_eq!(&postcard::from_bytes::<Configuration>(&bytes).unwrap(), &cluster.now);
        *at.get_mut(&mut bytes) = byte;
        if let Ok(damaged) = postcard::from_bytes(&bytes) {
            cluster.now = damaged;
            cluster.decide(&Change::default()).ok();
            prop_assert!(postcard::to_stdvec(&cluster.now).is_ok());
        }
    }
}
