//! A register while its acceptors change, lose their disks, or get old ones back. The rules of single votes are tested in
//! `chinwag-consensus`.

use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{
    Client, Consistency, Expectation, Guarantees, OperationId, RegisterError, RequestError,
};
use chinwag_node::membership::topology::{MovePhase, ReplicaGroup, TopologyRule};
use chinwag_node::storage::{ColumnFamily, Engine, WriteBatch};
use tokio::time::sleep;

use crate::stage::{ALL, Stage};

/// Virtual time in which a deleted register is forgotten.
const SWEPT: Duration = Duration::from_secs(120);

/// As [`crate::needs`], with a bucket of registers.
fn needs(rules: &[TopologyRule], goes_wrong: impl AsyncFn(&mut Stage) -> bool) {
    crate::needs(rules, async |s| {
        let bucket = BucketSettings {
            name: "r".to_owned(),
            kind: Some(BucketKind::Register),
            ..BucketSettings::default()
        };
        s.client('1').create_bucket(bucket).await.unwrap();
        s.cut_only("", "").await;
        goes_wrong(s).await
    });
}

fn play(schedule: impl AsyncFn(&mut Stage)) {
    needs(&[], async |s| {
        schedule(s).await;
        false
    });
}

impl Stage {
    fn registers(&self, member: char) -> Client {
        self.client(member).bucket("r")
    }

    /// Whether a read through a member finds a value; `None` if it is refused.
    async fn holds(&self, through: char) -> Option<bool> {
        self.registers(through).read("key").await.ok().map(|it| it.is_some())
    }

    /// A write that these members never hear of.
    async fn write_without(&self, missing: &str) {
        self.cut_only("f", missing).await;
        self.registers('f').write("key", "value").await.unwrap();
        self.cut_only("f", missing).await;
        self.cut_only("", "").await;
    }

    async fn delete_and_forget(&self) {
        self.registers('f').delete_register("key").await.unwrap();
        sleep(SWEPT).await;
    }

    /// Has members leave; `then` happens once reads have turned, before any owner knows.
    async fn leave_and_at_the_turn(&self, members: &str, then: impl FnOnce()) {
        let watching = async {
            while self.nodes.values().all(|it| it.configuration().phase() != MovePhase::ReadsSwitched) {
                sleep(Duration::from_millis(1)).await;
            }
            then();
        };
        tokio::join!(self.leave(members), watching);
    }

    fn stall(&self, members: &str, at: &'static str) {
        members.chars().for_each(|it| *self.disks[&it].stalls_at.lock() = Some(at));
    }

    /// A write that `a` alone has accepted, and whose client was left in doubt. `a` stays cut off.
    async fn write_in_doubt(&self) -> OperationId {
        assert_eq!(self.registers('a').write("key", "first").await.unwrap(), 1);
        self.cut("a", ALL);
        let Err(RegisterError::Unknown { id, .. }) = self.registers('a').write("key", "second").await else {
            panic!("nobody can know")
        };
        id
    }

    /// Damages a member's record of a register, counted from the last.
    fn damage(&self, member: char, which: usize) {
        let (disk, mut rot) = (&self.disks[&member], WriteBatch::default());
        rot.put(
            ColumnFamily::Registers,
            disk.all(ColumnFamily::Registers).into_iter().nth_back(which).unwrap().0,
            "rot",
        );
        disk.commit(rot).wait().unwrap();
    }

    fn epoch(&self) -> u64 {
        self.nodes[&'1'].configuration().placement(ReplicaGroup { partition: 0, n: 3 }).epoch()
    }
}

#[test]
fn every_new_acceptor_copies_before_it_votes_also_one_that_stays() {
    needs(&[TopologyRule::NewAcceptorTransfers, TopologyRule::RetainedAcceptorTransfers], async |s| {
        s.write_without("c").await;
        s.leave("ab").await;
        s.cut("c", "d");
        s.holds('d').await != Some(true)
    });
}

#[test]
fn it_copies_so_many_that_every_majority_is_met() {
    needs(&[TopologyRule::TransferFromQuorum], async |s| {
        s.write_without("a").await;
        s.leave("abc").await;
        assert_eq!(s.disks[&'b'].all(ColumnFamily::Registers), [], "a former acceptor drops its copy");
        s.holds('d').await != Some(true)
    });
}

#[test]
fn it_copies_only_those_that_vote_no_more() {
    needs(&[TopologyRule::TransferFromSealed], async |s| {
        s.leave_and_at_the_turn("abc", || s.keep_ignorant("abc")).await;
        s.cut_only("abc", "def12345").await;
        s.keep_ignorant("");
        s.registers('a').write("key", "value").await.unwrap();
        s.holds('d').await == Some(false)
    });
}

#[test]
fn an_acceptor_that_stays_makes_no_majority_with_a_former_one() {
    needs(&[TopologyRule::AcceptorChecksEpoch], async |s| {
        s.leave_and_at_the_turn("bc", || s.keep_ignorant("b")).await;
        s.write_without("a").await;
        s.holds('b').await == Some(false)
    });
}

#[test]
fn former_acceptors_keep_their_copies_until_the_new_ones_vote() {
    needs(&[TopologyRule::TransferBeforeEnd], async |s| {
        s.write_without("").await;
        s.leave_and_at_the_turn("abc", || s.cut("abc", "def")).await;
        s.cut_only("", "").await;
        s.holds('d').await != Some(true)
    });
}

#[test]
fn who_owns_again_does_not_bring_back_what_was_forgotten() {
    needs(&[TopologyRule::DiscardStaleState, TopologyRule::StatusEndsWithOwnership], async |s| {
        s.write_without("").await;
        s.leave_and_at_the_turn("a", || s.cut("a", ALL)).await;
        s.delete_and_forget().await;
        s.change("a", "d", "").await;
        s.cut_only("", "").await;
        s.holds('a').await != Some(false)
    });
}

#[test]
fn a_seal_is_durable_before_anybody_copies() {
    needs(&[TopologyRule::SyncReport], async |s| {
        s.leave_and_at_the_turn("abc", || s.stall("abc", "ledger")).await;
        s.holds('d').await.is_some()
    });
}

#[test]
fn a_seat_is_durable_before_the_move_ends() {
    needs(&[TopologyRule::SyncReport], async |s| {
        s.leave_and_at_the_turn("abc", || s.cut("abc", "def")).await;
        s.stall("def", "seats");
        s.cut_only("", "").await;
        s.nodes[&'1'].configuration().phase() == MovePhase::Stable
    });
}

#[test]
fn a_vote_is_synced_before_it_counts_or_is_shown() {
    play(async |s| {
        s.write_without("").await;
        s.stall("bc", "key");
        assert!(matches!(s.registers('f').write("key", "next").await, Err(RegisterError::Unknown { .. })));
        assert_eq!(s.holds('e').await, None);
    });
}

#[test]
fn a_disk_that_was_rolled_back_is_refilled_before_it_votes() {
    needs(&[TopologyRule::DetectRollback], async |s| {
        let earlier = s.disks[&'b'].snapshot();
        s.write_without("c").await;
        s.crash("b").await;
        s.disks.insert('b', earlier);
        s.start("b").await;
        s.cut("a", ALL);
        s.holds('c').await != Some(true)
    });
}

#[test]
fn a_lost_disk_says_that_it_does_not_vote_until_it_is_refilled_under_a_new_epoch() {
    play(async |s| {
        s.write_without("c").await;
        let epoch = s.epoch();
        s.crash("a").await;
        s.wipe("b").await;
        assert_eq!(s.holds('c').await, None);
        assert!(s.status().await.under_way.iter().any(|it| it.starts_with("b does not vote")));
        assert!(s.client('1').salvage_registers(false).await.unwrap().is_empty(), "a may come back");
        s.start("a").await;
        s.cut("a", ALL);
        assert!(s.holds('c').await == Some(true) && s.epoch() > epoch);
    });
}

#[test]
fn a_damaged_vote_is_not_taken_for_none() {
    play(async |s| {
        s.write_without("c").await;
        s.damage('b', 0);
        for expected in [None, Some(true)] {
            s.cut("a", ALL);
            assert_eq!(s.holds('c').await, expected);
            s.cut_only("", "").await;
        }
    });
}

#[test]
fn without_a_majority_of_copies_nothing_is_answered_until_an_operator_accepts_the_loss() {
    play(async |s| {
        s.write_without("").await;
        s.wipe("ab").await;
        assert!(s.status().await.obstacles.iter().any(|it| it.contains("recover --registers")));
        for (dry_run, expected) in [(true, None), (false, Some(true))] {
            assert_eq!(s.client('1').salvage_registers(dry_run).await.unwrap(), [0]);
            assert_eq!(s.holds('a').await, expected);
        }
    });
}

#[test]
fn recovery_raises_versions_above_those_that_the_surviving_copy_has_missed() {
    play(async |s| {
        s.write_without("").await;
        s.cut_only("f", "c").await;
        let f = s.registers('f');
        let issued = [f.write("key", "lost").await.unwrap(), f.write("lost key", "lost").await.unwrap()];
        s.wipe("ab").await;
        s.cut_only("", "").await;
        s.client('1').salvage_registers(false).await.unwrap();
        s.cut_only("b", ALL).await;
        let c = s.registers('c');
        let survivor = c.read("key").await.unwrap().unwrap();
        assert!(survivor.value == "value" && survivor.version > issued[0], "{survivor:?}");
        assert!(c.write("lost key", "new").await.unwrap() > issued[1]);
        s.cut_only("", "").await;
        s.cut_only("a", ALL).await;
        assert_eq!(s.registers('b').read("key").await.unwrap(), Some(survivor));
    });
}

#[test]
fn a_change_in_doubt_is_applied_once_however_often_it_is_repeated() {
    play(async |s| {
        let (id, b) = (s.write_in_doubt().await, s.registers('b'));
        assert!(matches!(s.registers('a').write("key", "hopeless").await, Err(RegisterError::NotApplied(_))));
        assert_eq!(b.write("key", "second").repeating(id).await.unwrap(), 2);
        assert_eq!(b.cas("key", Expectation::Version(2), "third").await.unwrap(), 3);
        assert_eq!(b.write("key", "second").repeating(id).await.unwrap(), 2);
        assert_eq!(b.resolve("key", id).await.unwrap(), Some(2));
        assert_eq!(b.read("key").await.unwrap().unwrap().value, "third");
        s.cut_only("", "").await;
        s.delete_and_forget().await;
        assert!(matches!(b.write("key", "second").repeating(id).await, Err(RegisterError::Unknown { .. })));
        assert_eq!(s.holds('b').await, Some(false));
    });
}

#[test]
fn a_change_that_is_resolved_as_not_applied_never_is() {
    play(async |s| {
        let (id, a) = (s.write_in_doubt().await, s.registers('a'));
        assert_eq!(s.registers('b').resolve("key", id).await.unwrap(), None);
        s.cut_only("", "").await;
        assert!(matches!(a.write("key", "second").repeating(id).await, Err(RegisterError::NotApplied(_))));
        assert_eq!(a.read("key").await.unwrap().unwrap().value, "first");
    });
}

#[test]
fn deletes_and_mismatches_leave_only_a_floor_once_all_owners_are_back() {
    play(async |s| {
        s.write_without("").await;
        s.crash("c").await;
        s.registers('f').cas("never written", Expectation::Version(1), "").await.unwrap_err();
        s.delete_and_forget().await;
        assert_eq!(s.disks[&'a'].all(ColumnFamily::RegisterTombstones).len(), 2);
        s.start("c").await;
        for owner in "abc".chars() {
            assert_eq!(
                [ColumnFamily::Registers, ColumnFamily::RegisterTombstones]
                    .map(|it| s.disks[&owner].all(it).len()),
                [1, 0]
            );
        }
        s.leave("abc").await;
        assert_eq!(s.registers('e').cas("key", Expectation::Absent, "again").await.unwrap(), 3);
    });
}

#[test]
fn who_reads_a_register_inherits_what_its_writer_had_seen() {
    play(async |s| {
        s.cut_only("a", "bc").await;
        let [mut writer, mut reader] = ['a', 'b'].map(|it| s.client(it).session(Guarantees::CAUSAL));
        writer.put("photo", "sunset").consistency(Consistency::One).await.unwrap();
        s.registers('b').resume(writer.token()).write("cover", "photo").await.unwrap();
        assert_eq!(reader.get("photo").await.unwrap().siblings, []);
        let mut reader = s.registers('b').resume(reader.token());
        reader.read("cover").await.unwrap();
        assert!(matches!(
            s.client('b').resume(reader.token()).get("photo").await,
            Err(RequestError::DependencyNotMet(_))
        ));
    });
}

#[test]
fn damage_at_two_owners_costs_only_what_is_damaged_at_both() {
    play(async |s| {
        s.cut_only("f", "c").await;
        for key in ["both", "key"] {
            s.registers('f').write(key, "value").await.unwrap();
        }
        [('a', 1), ('b', 1), ('b', 0)].into_iter().for_each(|(member, which)| s.damage(member, which));
        s.cut_only("f", "bc").await;
        s.cut("e", "bc");
        s.registers('e').read("both").await.unwrap_err();
        s.cut_only("", "").await;
        assert_eq!(s.client('1').salvage_registers(false).await.unwrap(), [0]);
        assert_eq!(s.registers('a').read("both").await.unwrap(), None);
        assert_eq!(s.holds('a').await, Some(true));
    });
}

#[test]
fn a_move_whose_new_owners_are_all_removed_goes_on_from_the_former_ones() {
    play(async |s| {
        s.write_without("").await;
        s.leave_and_at_the_turn("abc", || s.cut("def", ALL)).await;
        s.change("", "", "def").await;
        assert_eq!(s.holds('1').await, Some(true));
    });
}

#[test]
fn many_pages_of_sources_that_differ_arrive_whole() {
    play(async |s| {
        let f = s.registers('f');
        for (first, missing) in ["a", "b", "c"].into_iter().enumerate() {
            s.cut_only("f", missing).await;
            for key in (first..900).step_by(first + 2) {
                f.write(key.to_string(), missing).await.unwrap();
            }
        }
        s.cut_only("", "").await;
        s.leave("abc").await;
        for key in 0..900 {
            let last =
                [(key % 4 == 2, "c"), (key % 3 == 1, "b"), (key % 2 == 0, "a")].into_iter().find(|it| it.0);
            assert_eq!(
                f.read(key.to_string()).await.unwrap().map(|it| it.value),
                last.map(|it| it.1.into()),
                "{key}"
            );
        }
    });
}

#[test]
fn an_id_from_a_clock_that_is_far_ahead_holds_nobody_up() {
    play(async |s| {
        let a = s.registers('a');
        let resolve = async |born| a.resolve("key", OperationId { created_at_us: born, client: 1 }).await;
        assert!(matches!(resolve(u64::MAX).await, Err(RequestError::Invalid(_))));
        assert_eq!(resolve(1 << 53).await.unwrap(), None);
        sleep(SWEPT).await;
        assert_eq!(a.write("key", "value").await.unwrap(), 1);
    });
}
