//! Tests of a register whose acceptors change, lose their disks or are rolled back. The rules of a single
//! Paxos round are tested in `chinwag-consensus`.

use std::assert_matches;
use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::typed::{Expiry, TypedOp};
use chinwag_client::{
    Client, Consistency, ErrorCode, Expectation, Guarantees, KeySelector, OperationId, RegisterError, Session,
};
use chinwag_fuzz_net::{ClockOffset, NodeSelector};
use chinwag_node::storage::{ColumnFamily, Engine, RegisterAbsence, WriteBatch};
use chinwag_node::topology::{MovePhase, ReplicaGroup};
use chinwag_safety::SafetyRule;
use tokio::time::{Instant, sleep};

use super::test_cluster::{ALL, ScriptedCluster};
use crate::support::DiskState;

/// The virtual time within which a deleted register is garbage-collected.
const GC_TIME: Duration = Duration::from_secs(120);

/// Like [`super::assert_rules_needed`], but first creates a bucket of registers.
fn assert_rules_needed(rules: &[SafetyRule], goes_wrong: impl AsyncFn(&mut ScriptedCluster) -> bool) {
    super::assert_rules_needed(rules, async |cluster| {
        let bucket = BucketSettings {
            name: "r".to_owned(),
            kind: Some(BucketKind::Register),
            ..BucketSettings::default()
        };
        cluster.client('1').admin().create_bucket(bucket).await.unwrap();
        cluster.partition_only("", "").await;
        goes_wrong(cluster).await
    });
}

fn play(schedule: impl AsyncFn(&mut ScriptedCluster)) {
    assert_rules_needed(&[], async |cluster| {
        schedule(cluster).await;
        false
    });
}

impl ScriptedCluster {
    fn registers(&self, node: char) -> Client {
        self.client(node).bucket("r")
    }

    /// Returns whether a read through this node finds a value, or `None` if the read fails.
    async fn finds_register(&self, coordinator: char) -> Option<bool> {
        self.registers(coordinator).read("key").await.ok().map(|it| it.is_some())
    }

    /// Makes a write that the nodes in `missing` never receive.
    async fn write_without(&self, missing: &str) {
        self.partition_only("f", missing).await;
        self.registers('f').write("key", "value").await.unwrap();
        self.partition_only("f", missing).await;
        self.partition_only("", "").await;
    }

    async fn delete_and_await_gc(&self) {
        self.registers('f').delete_register("key").await.unwrap();
        sleep(GC_TIME).await;
    }

    /// Makes nodes leave, and calls `then` once reads have switched to the new replicas, before any owner has
    /// learned of that.
    async fn leave_and_on_read_switch(&self, nodes: &str, then: impl FnOnce()) {
        let watching = async {
            while self.nodes.running().all(|(_, node)| {
                node.configuration().placements().all(|(_, it)| it.phase() != MovePhase::ReadsSwitched)
            }) {
                sleep(Duration::from_millis(1)).await;
            }
            then();
        };
        tokio::join!(self.leave(nodes), watching);
    }

    fn stall(&self, nodes: &str, suffix: &'static str) {
        nodes.chars().for_each(|node| self.disks[&node].set(DiskState::HangsAt(suffix)));
    }

    /// Makes a write that only `a` accepts, and whose outcome the client does not learn. `a` stays
    /// partitioned.
    async fn write_in_doubt(&self) -> OperationId {
        assert_eq!(self.registers('a').write("key", "first").await.unwrap(), 1);
        self.partition("a", ALL);
        let Err(RegisterError::Unknown { id, .. }) = self.registers('a').write("key", "second").await else {
            panic!("nobody can know")
        };
        id
    }

    /// Corrupts one of a node's register records, indexed from the last.
    fn corrupt(&self, node: char, index: usize) {
        let disk = &self.disks[&node];
        let mut batch = WriteBatch::default();
        batch.put(
            ColumnFamily::Registers,
            disk.all(ColumnFamily::Registers).into_iter().nth_back(index).unwrap().0,
            "rot",
        );
        disk.records.commit(batch).wait().unwrap();
    }

    fn epoch(&self) -> u64 {
        self.node('1').configuration().placement(ReplicaGroup { partition: 0, class: 3 }).epoch()
    }
}

#[cfg(feature = "long")]
#[test]
fn new_and_retained_acceptors_transfer_state_before_voting() {
    assert_rules_needed(
        &[SafetyRule::NewAcceptorTransfers, SafetyRule::RetainedAcceptorTransfers],
        async |cluster| {
            cluster.write_without("c").await;
            cluster.leave("ab").await;
            cluster.partition("c", "d");
            cluster.finds_register('d').await != Some(true)
        },
    );
}

#[cfg(feature = "long")]
#[test]
fn state_transfer_intersects_every_majority() {
    assert_rules_needed(&[SafetyRule::TransferFromQuorum], async |cluster| {
        cluster.write_without("a").await;
        cluster.leave("abc").await;
        assert_eq!(cluster.disks[&'b'].all(ColumnFamily::Registers), [], "a former acceptor drops its copy");
        cluster.finds_register('d').await != Some(true)
    });
}

#[cfg(feature = "long")]
#[test]
fn state_transfer_reads_only_sealed_acceptors() {
    assert_rules_needed(&[SafetyRule::TransferFromSealed], async |cluster| {
        cluster.leave_and_on_read_switch("abc", || cluster.freeze_disks("abc")).await;
        cluster.partition_only("abc", "def12345").await;
        cluster.freeze_disks("");
        cluster.registers('a').write("key", "value").await.unwrap();
        cluster.finds_register('d').await == Some(false)
    });
}

#[cfg(feature = "long")]
#[test]
fn retained_acceptor_forms_no_majority_with_a_former_one() {
    assert_rules_needed(&[SafetyRule::AcceptorChecksEpoch], async |cluster| {
        cluster.leave_and_on_read_switch("bc", || cluster.freeze_disks("b")).await;
        cluster.write_without("a").await;
        cluster.finds_register('b').await == Some(false)
    });
}

#[cfg(feature = "long")]
#[test]
fn former_acceptors_keep_state_until_the_new_ones_vote() {
    assert_rules_needed(&[SafetyRule::TransferBeforeEnd], async |cluster| {
        cluster.write_without("").await;
        cluster.leave_and_on_read_switch("abc", || cluster.partition("abc", "def")).await;
        cluster.partition_only("", "").await;
        cluster.finds_register('d').await != Some(true)
    });
}

#[cfg(feature = "long")]
#[test]
fn returning_owner_does_not_resurrect_a_collected_register() {
    assert_rules_needed(
        &[SafetyRule::DiscardStaleState, SafetyRule::StatusEndsWithOwnership],
        async |cluster| {
            cluster.write_without("").await;
            cluster.leave_and_on_read_switch("a", || cluster.partition("a", ALL)).await;
            cluster.delete_and_await_gc().await;
            // A request that included the departure would avoid the unreachable `a` as a target.
            cluster.leave("d").await;
            cluster.change("a", "", "").await;
            cluster.partition_only("", "").await;
            cluster.finds_register('a').await != Some(false)
        },
    );
}

#[cfg(feature = "long")]
#[test]
fn seal_is_durable_before_state_transfer() {
    assert_rules_needed(&[SafetyRule::PersistBeforeReport], async |cluster| {
        cluster.leave_and_on_read_switch("abc", || cluster.stall("abc", "ledger")).await;
        cluster.finds_register('d').await.is_some()
    });
}

#[cfg(feature = "long")]
#[test]
fn acceptor_status_is_durable_before_the_move_ends() {
    assert_rules_needed(&[SafetyRule::PersistBeforeReport], async |cluster| {
        cluster.leave_and_on_read_switch("abc", || cluster.partition("abc", "def")).await;
        cluster.stall("def", "seats");
        cluster.partition_only("", "").await;
        !cluster.node('1').configuration().is_rebalancing()
    });
}

#[cfg(feature = "long")]
#[test]
fn vote_is_synced_before_it_counts_or_is_visible() {
    play(async |cluster| {
        cluster.write_without("").await;
        cluster.stall("bc", "key");
        assert_matches!(
            cluster.registers('f').write("key", "next").await,
            Err(RegisterError::Unknown { .. })
        );
        assert_eq!(cluster.finds_register('e').await, None);
    });
}

#[cfg(feature = "long")]
#[test]
fn rolled_back_acceptor_transfers_state_before_voting() {
    assert_rules_needed(&[SafetyRule::DetectRollback], async |cluster| {
        let earlier = cluster.disks[&'b'].snapshot();
        cluster.write_without("c").await;
        cluster.crash("b").await;
        cluster.disks.insert('b', earlier);
        cluster.start("b").await;
        cluster.partition("a", ALL);
        cluster.finds_register('c').await != Some(true)
    });
}

#[cfg(feature = "long")]
#[test]
fn wiped_acceptor_does_not_vote_until_state_transfer_in_a_new_epoch() {
    play(async |cluster| {
        cluster.write_without("c").await;
        let epoch = cluster.epoch();
        cluster.crash("a").await;
        cluster.wipe("b").await;
        assert_eq!(cluster.finds_register('c').await, None);
        assert!(
            cluster.status().await.in_progress.iter().any(|it| it.starts_with("b is copying the registers"))
        );
        assert!(
            cluster.client('1').admin().salvage_registers(false).await.unwrap().is_empty(),
            "a may come back"
        );
        cluster.start("a").await;
        cluster.partition("a", ALL);
        assert!(cluster.finds_register('c').await == Some(true) && cluster.epoch() > epoch);
    });
}

#[cfg(feature = "long")]
#[test]
fn corrupt_vote_is_not_treated_as_absent() {
    play(async |cluster| {
        cluster.write_without("c").await;
        cluster.corrupt('b', 0);
        for expected in [None, Some(true)] {
            cluster.partition("a", ALL);
            assert_eq!(cluster.finds_register('c').await, expected);
            cluster.partition_only("", "").await;
        }
    });
}

#[cfg(feature = "long")]
#[test]
fn lost_majority_blocks_reads_until_an_operator_accepts_the_loss() {
    play(async |cluster| {
        cluster.write_without("").await;
        cluster.wipe("ab").await;
        assert!(cluster.status().await.warnings.iter().any(|it| it.contains("recover --registers")));
        for (dry_run, expected) in [(true, None), (false, Some(true))] {
            assert_eq!(cluster.client('1').admin().salvage_registers(dry_run).await.unwrap(), [0]);
            assert_eq!(cluster.finds_register('a').await, expected);
        }
    });
}

#[cfg(feature = "long")]
#[test]
fn recovery_uses_the_copies_of_removed_nodes_that_have_returned() {
    for removed in ["ab", "abc"] {
        play(async |cluster| {
            cluster.write_without("c").await;
            cluster.crash(removed).await;
            cluster.change("", "", removed).await;
            cluster.start("a").await;
            assert_eq!(cluster.client('1').admin().salvage_registers(false).await.unwrap(), [0]);
            cluster.partition_only("", "").await;
            assert_eq!(cluster.finds_register('d').await, Some(true), "{removed}");
            assert_eq!(cluster.disks[&'a'].all(ColumnFamily::Registers), []);
        });
    }
}

#[cfg(feature = "long")]
#[test]
fn recovery_raises_versions_above_those_that_the_surviving_copy_has_missed() {
    play(async |cluster| {
        cluster.write_without("").await;
        cluster.partition_only("f", "c").await;
        let f = cluster.registers('f');
        let issued = [f.write("key", "lost").await.unwrap(), f.write("lost key", "lost").await.unwrap()];
        cluster.wipe("ab").await;
        cluster.partition_only("", "").await;
        cluster.client('1').admin().salvage_registers(false).await.unwrap();
        cluster.partition_only("b", ALL).await;
        let c = cluster.registers('c');
        let survivor = c.read("key").await.unwrap().unwrap();
        assert!(survivor.value == "value" && survivor.version > issued[0], "{survivor:?}");
        assert!(c.write("lost key", "new").await.unwrap() > issued[1]);
        cluster.partition_only("", "").await;
        cluster.partition_only("a", ALL).await;
        assert_eq!(cluster.registers('b').read("key").await.unwrap(), Some(survivor));
    });
}

#[cfg(feature = "long")]
#[test]
fn retried_write_of_unknown_outcome_is_applied_once() {
    play(async |cluster| {
        let id = cluster.write_in_doubt().await;
        let b = cluster.registers('b');
        assert_matches!(
            cluster.registers('a').write("key", "hopeless").await,
            Err(RegisterError::NotApplied(_))
        );
        assert_eq!(b.write("key", "second").repeating(id).await.unwrap(), 2);
        assert_eq!(b.cas("key", Expectation::Version(2), "third").await.unwrap(), 3);
        assert_eq!(b.write("key", "second").repeating(id).await.unwrap(), 2);
        assert_eq!(b.resolve("key", id).await.unwrap(), Some(2));
        assert_eq!(b.read("key").await.unwrap().unwrap().value, "third");
        cluster.partition_only("", "").await;
        cluster.delete_and_await_gc().await;
        assert_matches!(b.write("key", "second").repeating(id).await, Err(RegisterError::Unknown { .. }));
        assert_eq!(cluster.finds_register('b').await, Some(false));
    });
}

#[cfg(feature = "long")]
#[test]
fn write_resolved_as_not_applied_is_never_applied() {
    play(async |cluster| {
        let id = cluster.write_in_doubt().await;
        let a = cluster.registers('a');
        assert_eq!(cluster.registers('b').resolve("key", id).await.unwrap(), None);
        cluster.partition_only("", "").await;
        assert_matches!(a.write("key", "second").repeating(id).await, Err(RegisterError::NotApplied(_)));
        assert_eq!(a.read("key").await.unwrap().unwrap().value, "first");
    });
}

#[cfg(feature = "long")]
#[test]
fn deletes_and_mismatches_leave_only_a_gc_watermark_once_all_owners_are_back() {
    play(async |cluster| {
        cluster.write_without("").await;
        cluster.crash("c").await;
        cluster.registers('f').cas("never written", Expectation::Version(1), "").await.unwrap_err();
        cluster.delete_and_await_gc().await;
        assert_eq!(cluster.disks[&'a'].all(ColumnFamily::RegisterTombstones).len(), 2);
        cluster.start("c").await;
        for owner in "abc".chars() {
            assert_eq!(
                [ColumnFamily::Registers, ColumnFamily::RegisterTombstones]
                    .map(|table| cluster.disks[&owner].all(table).len()),
                [1, 0]
            );
        }
        cluster.leave("abc").await;
        assert_eq!(cluster.registers('e').cas("key", Expectation::Absent, "again").await.unwrap(), 3);
    });
}

#[cfg(feature = "long")]
#[test]
fn register_read_inherits_the_writers_dependencies() {
    play(async |cluster| {
        cluster.partition_only("a", "bc").await;
        let [mut writer, mut reader] =
            ['a', 'b'].map(|node| cluster.client(node).session(Guarantees::CAUSAL));
        writer.put("photo", "sunset").consistency(Consistency::One).await.unwrap();
        cluster.registers('b').resume(writer.token()).write("cover", "photo").await.unwrap();
        assert_eq!(reader.get("photo").await.unwrap().siblings, []);
        let needs_photo = async |session: Session| {
            let result = cluster.client('b').resume(session.token()).get("photo").await;
            result.is_err_and(|error| error.code() == ErrorCode::DependencyNotMet)
        };
        let new_session = || cluster.registers('b').resume(reader.token());
        let [mut reader, mut appender, mut next_reader] = [(); 3].map(|()| new_session());
        reader.read("cover").await.unwrap();
        assert!(needs_photo(reader).await);
        // A list counts as a read, and stores what it has inherited with its write.
        appender.apply("cover", [TypedOp::Append("!".into())]).await.unwrap();
        assert!(needs_photo(appender).await);
        next_reader.read("cover").await.unwrap();
        assert!(needs_photo(next_reader).await);
    });
}

#[cfg(feature = "long")]
#[test]
fn corruption_at_two_owners_loses_only_records_corrupt_at_both() {
    play(async |cluster| {
        cluster.partition_only("f", "c").await;
        for key in ["both", "key"] {
            cluster.registers('f').write(key, "value").await.unwrap();
        }
        [('a', 1), ('b', 1), ('b', 0)].into_iter().for_each(|(node, index)| cluster.corrupt(node, index));
        cluster.partition_only("f", "bc").await;
        cluster.partition("e", "bc");
        cluster.registers('e').read("both").await.unwrap_err();
        cluster.partition_only("", "").await;
        assert_eq!(cluster.client('1').admin().salvage_registers(false).await.unwrap(), [0]);
        assert_eq!(cluster.registers('a').read("both").await.unwrap(), None);
        assert_eq!(cluster.finds_register('a').await, Some(true));
    });
}

#[cfg(feature = "long")]
#[test]
fn move_continues_from_former_owners_if_all_new_owners_are_removed() {
    play(async |cluster| {
        cluster.write_without("").await;
        cluster.leave_and_on_read_switch("abc", || cluster.partition("def", ALL)).await;
        cluster.change("", "", "def").await;
        assert_eq!(cluster.finds_register('1').await, Some(true));
    });
}

#[cfg(feature = "long")]
#[test]
fn paged_state_transfer_from_differing_sources_is_complete() {
    play(async |cluster| {
        let f = cluster.registers('f');
        for (first, missing) in ["a", "b", "c"].into_iter().enumerate() {
            cluster.partition_only("f", missing).await;
            for key in (first..900).step_by(first + 2) {
                f.write(key.to_string(), missing).await.unwrap();
            }
        }
        cluster.partition_only("", "").await;
        cluster.leave("abc").await;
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

#[cfg(feature = "long")]
#[test]
fn operation_id_from_a_clock_far_ahead_blocks_no_writes() {
    play(async |cluster| {
        let a = cluster.registers('a');
        let resolve = async |born| a.resolve("key", OperationId { created_at_us: born, client: 1 }).await;
        assert_matches!(resolve(u64::MAX).await, Err(error) if error.code() == ErrorCode::Invalid);
        assert_eq!(resolve(1 << 53).await.unwrap(), None);
        sleep(GC_TIME).await;
        assert_eq!(a.write("key", "value").await.unwrap(), 1);
    });
}

const LEASE: Duration = Duration::from_secs(5);

impl ScriptedCluster {
    /// Returns a client for which `node` is the proposer.
    fn proposer(&self, node: char) -> Client {
        Client::in_process(self.node(node).in_process()).bucket("r")
    }

    /// Sets the clocks of `a` and `b` apart by as much as still counts as correct, and that of `c` an hour ahead.
    async fn skew_clocks(&mut self) {
        for (node, offset_ms) in [("a", -450), ("b", 450), ("c", 3_600_000)] {
            self.nodes.set_clock(node, ClockOffset::from_nanos(offset_ms * 1_000_000));
        }
        self.partition_only("", "").await;
    }
}

#[cfg(feature = "long")]
#[test]
fn lease_ends_early_by_at_most_the_disagreement_of_cluster_times() {
    play(async |cluster| {
        cluster.skew_clocks().await;
        // One slow direction makes each comparison of clocks wrong by 400 ms.
        let [from, to] = [NodeSelector::nodes(["d"]), NodeSelector::All];
        cluster.nodes.network().set_links(&from, &to, toml::from_str("latency = '800ms'").unwrap());
        cluster.crash("d").await;
        cluster.start("d").await;
        let mut earliest = Duration::ZERO;
        for (writer, reader) in
            "abcd".chars().flat_map(|writer| "abcd".chars().map(move |reader| (writer, reader)))
        {
            let started = Instant::now();
            cluster.proposer(writer).write("key", "value").expiry(Expiry::After(LEASE)).await.unwrap();
            while cluster.proposer(reader).read("key").await.unwrap().is_some() {
                assert!(started.elapsed() < 2 * LEASE);
            }
            earliest = earliest.max(LEASE.saturating_sub(started.elapsed()));
            assert_eq!(cluster.proposer(writer).read("key").await.unwrap(), None, "{writer} after {reader}");
        }
        println!("a lease ended at most {earliest:?} early");
        assert!(earliest <= Duration::from_secs(2));
    });
}

#[cfg(feature = "long")]
#[test]
fn expired_register_is_deleted_without_a_read_while_an_acceptor_is_down() {
    play(async |cluster| {
        let registers = cluster.registers('f');
        registers.write("key", "value").expiry(Expiry::After(Duration::from_mins(1))).await.unwrap();
        let mut watch = registers.watch(KeySelector::One("key".into()));
        assert!(watch.next().await.unwrap().entries[0].ttl().is_some());
        cluster.crash("a").await;
        sleep(GC_TIME).await;
        assert!(registers.list("").await.unwrap().keys.is_empty());
        let records = |cluster: &ScriptedCluster| {
            let group = ReplicaGroup { partition: 0, class: 3 };
            cluster.node('b').store().registers().absences(group, None).unwrap().records
        };
        assert_matches!(records(cluster)[..], [(_, RegisterAbsence::Since(_))]);
        let changes = watch.next().await.unwrap().entries;
        assert!(!changes.is_empty() && changes.iter().all(|entry| !entry.exists()));
        cluster.start("a").await;
        sleep(GC_TIME).await;
        assert_eq!(records(cluster), []);
    });
}
