//! Every operation on a node's data, tested against every kind of state that a node stores.
//!
//! Each test runs one [`NodeOperation`] on a cluster with simulated disks, and then checks each
//! [`StoredState`]. Both are matched exhaustively, and [`state_of`] maps the engine's column families to the
//! states, so a new column family or bucket kind does not compile until it has a check here.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::admin::{BucketKind, BucketSettings, NodeStatus, RingChange as AdminChange};
use chinwag_client::wire::MemberState;
use chinwag_client::{Client, KeySelector, Watch};
use chinwag_fuzz_net::{
    DiskFault, DiskFile, DiskSettings, FaultTable, FileCorruption, IoFaultKind, NodeSupervisor as _,
    RingAction,
};
use chinwag_node::storage::{ColumnFamily, RESTORED_FILE};
use chinwag_node::{ReadPolicy, ReadRepair};
use chinwag_observer::experiment::{Cluster, ClusterPlan, ClusterShape};
use chinwag_sim::{Disks, Testbed, virtual_time_runtime};
use tokio::time::{Instant, sleep};

/// The node that the operation is applied to.
const SUBJECT: &str = "node1";
/// A node that misses writes, for which the subject stores hints.
const ABSENT: &str = "node2";
/// The node that the checks send their requests to.
const COORDINATOR: &str = "node0";
const KEYS: usize = 24;
/// The virtual time after which waiting for a condition fails.
const DEADLINE: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy)]
enum NodeOperation {
    Salvage(DiskFile),
    Restore,
    Handoff,
    Decommission,
    Removal,
    ReturnAfterRemoval,
    Rollback,
    FullDisk,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StoredState {
    /// The keys of the bucket kinds `siblings` and `lww`, with their replica clocks and Merkle trees.
    Keys,
    Hints,
    /// The values of registers, and the node's status as their acceptor.
    Registers,
    /// The cluster configuration, and the node's status as its acceptor.
    Configuration,
    Index,
    ChangeLog,
}

const fn state_of(table: ColumnFamily) -> StoredState {
    match table {
        ColumnFamily::Keys | ColumnFamily::Clocks | ColumnFamily::LeafDigests | ColumnFamily::DirtyLeaves => {
            StoredState::Keys
        }
        ColumnFamily::Hints => StoredState::Hints,
        ColumnFamily::Registers | ColumnFamily::RegisterTombstones => StoredState::Registers,
        ColumnFamily::Meta => StoredState::Configuration,
        ColumnFamily::Index => StoredState::Index,
        ColumnFamily::ChangeLog => StoredState::ChangeLog,
    }
}

const fn bucket_of(kind: BucketKind) -> &'static str {
    match kind {
        BucketKind::Siblings => "default",
        BucketKind::Lww => "latest",
        BucketKind::Register => "registers",
        BucketKind::Typed => "typed",
    }
}

fn key(index: usize) -> Bytes {
    format!("key {index:02}").into()
}

struct Fixture {
    cluster: Cluster,
    /// The subject's data directory.
    data: PathBuf,
    /// For each bucket, a watch that began before the operation, and the values that it has reported.
    watches: Vec<(Watch, BTreeMap<Bytes, Vec<Bytes>>)>,
}

impl Fixture {
    /// Starts five nodes without anti-entropy, so that only the operation itself and hints can restore a
    /// replica.
    async fn new() -> Self {
        let mut disks = Disks::new(Some(DiskSettings::default()), 1).unwrap();
        let data = disks.data_directory(SUBJECT).unwrap();
        let plan = ClusterPlan {
            anti_entropy: None,
            read_policy: ReadPolicy::with_repair(ReadRepair::Off),
            ..ClusterPlan::new(ClusterShape::Nodes(5))
        };
        let cluster =
            Cluster::start(plan, Testbed::simulated_with(FaultTable::new(1), disks), None, 1).await.unwrap();
        Self { cluster, data, watches: Vec::new() }
    }

    fn client(&self, node: &str, kind: BucketKind) -> Client {
        self.cluster.clients()[node].bucket(bucket_of(kind))
    }

    fn operator(&self) -> &Client {
        &self.cluster.clients()[COORDINATOR]
    }

    async fn create_bucket(&self, name: &str, kind: BucketKind, n: Option<u8>) {
        let settings =
            BucketSettings { name: name.to_owned(), kind: Some(kind), n, ..BucketSettings::default() };
        self.operator().admin().create_bucket(settings).await.unwrap();
    }

    /// Replaces the value of every key in every bucket.
    async fn write_all(&self, node: &str, value: &'static str) {
        for (kind, index) in
            BucketKind::ALL.into_iter().flat_map(|kind| (0..KEYS).map(move |index| (kind, index)))
        {
            let client = self.client(node, kind);
            match kind {
                BucketKind::Register => drop(client.write(key(index), value).await.unwrap()),
                BucketKind::Lww | BucketKind::Typed => drop(client.put(key(index), value).await.unwrap()),
                BucketKind::Siblings => {
                    let seen = client.get(key(index)).await.unwrap().context;
                    client.put(key(index), value).context(seen).await.unwrap();
                }
            }
        }
    }

    /// Writes "old" to every key, stops the node [`ABSENT`], and then overwrites every key with "new". The
    /// stopped node misses the second write, and stays down.
    async fn fill(&mut self) {
        for kind in [BucketKind::Lww, BucketKind::Register, BucketKind::Typed] {
            self.create_bucket(bucket_of(kind), kind, None).await;
        }
        self.settle().await;
        self.write_all(COORDINATOR, "old").await;
        for kind in BucketKind::ALL {
            let mut watch = self.client(COORDINATOR, kind).watch(KeySelector::Prefix(Bytes::new()));
            let listed = watch.next().await.unwrap().entries;
            self.watches
                .push((watch, listed.into_iter().map(|entry| (entry.key.clone(), entry.values())).collect()));
        }
        self.fault(DiskFault::Snapshot);
        self.stop(ABSENT).await;
        self.write_all(SUBJECT, "new").await;
        self.wait_for("the subject keeps hints", async |fixture| fixture.hints(Some(SUBJECT)).await > 0)
            .await;
    }

    fn fault(&mut self, fault: DiskFault) {
        assert!(self.cluster.disk_fault(SUBJECT, fault).unwrap());
    }

    /// Crashes a node, and waits until its peers have detected the crash.
    async fn stop(&mut self, node: &str) {
        self.cluster.crash(node).await.unwrap();
        let is_gone = |state| matches!(state, MemberState::Down | MemberState::Left);
        let is_down = async |fixture: &Self| {
            let members = fixture.operator().members().await.unwrap();
            members.iter().all(|member| member.name != node || is_gone(member.state))
        };
        self.wait_for("the crash is noticed", is_down).await;
    }

    async fn start(&mut self, node: &str) {
        self.cluster.restart(node).await.unwrap();
    }

    async fn wait_for(&self, what: &str, is_true: impl AsyncFn(&Self) -> bool) {
        let deadline = Instant::now() + DEADLINE;
        while !is_true(self).await {
            assert!(
                Instant::now() < deadline,
                "not in time: {what}; {:#?}",
                self.operator().admin().status().await
            );
            sleep(Duration::from_millis(250)).await;
        }
    }

    async fn settle(&self) {
        let is_settled = async |fixture: &Self| {
            let is_fully_replicated = fixture
                .operator()
                .admin()
                .status()
                .await
                .is_ok_and(|status| status.in_progress.is_empty() && status.under_replicated == 0);
            is_fully_replicated
                && fixture.cluster.replicas().unsettled().is_empty()
                && fixture.cluster.not_seen_alive().is_empty()
        };
        self.wait_for("the cluster settles", is_settled).await;
    }

    /// Returns the number of hints on one node, or on all.
    async fn hints(&self, node: Option<&str>) -> u64 {
        let members = self.operator().admin().status().await.unwrap().members;
        let members = members.iter().filter(|member| node.is_none_or(|node| node == member.name));
        members.filter_map(|member| member.usage).map(|usage| usage.hints).sum()
    }

    async fn change_ring(&self, change: AdminChange) {
        self.operator().admin().change_ring(change).await.unwrap();
    }

    async fn apply(&mut self, operation: NodeOperation) {
        let subject = || vec![SUBJECT.to_owned()];
        match operation {
            NodeOperation::Salvage(file) => {
                self.start(ABSENT).await;
                self.stop(SUBJECT).await;
                self.fault(DiskFault::Damage { damage: FileCorruption::Delete, file, distinct: false });
                self.start(SUBJECT).await;
                let is_reported = async |fixture: &Self| {
                    let warnings = fixture.operator().admin().status().await.unwrap().warnings;
                    warnings.iter().any(|warning| warning.starts_with("node1 found corrupt data"))
                };
                self.wait_for("status reports the corruption", is_reported).await;
            }
            NodeOperation::Restore => {
                self.stop(SUBJECT).await;
                std::fs::write(self.data.join(RESTORED_FILE), "").unwrap();
                self.start(SUBJECT).await;
                self.wait_for("the hints are restored", async |fixture| {
                    fixture.hints(Some(SUBJECT)).await > 0
                })
                .await;
                self.start(ABSENT).await;
            }
            NodeOperation::Handoff | NodeOperation::Decommission => {
                self.change_ring(AdminChange { leave: subject(), ..AdminChange::default() }).await;
                assert!(!self.cluster.is_decommissioned(SUBJECT), "it has hints and partitions to hand over");
                self.start(ABSENT).await;
                self.wait_for("the subject may stop", async |fixture| {
                    fixture.cluster.is_decommissioned(SUBJECT)
                })
                .await;
                if matches!(operation, NodeOperation::Handoff) {
                    self.join_again().await;
                } else {
                    self.stop(SUBJECT).await;
                }
            }
            NodeOperation::Removal | NodeOperation::ReturnAfterRemoval => {
                self.stop(SUBJECT).await;
                self.start(ABSENT).await;
                let removal = AdminChange { remove: subject(), ..AdminChange::default() };
                let is_removed = async |fixture: &Self| {
                    fixture.operator().admin().change_ring(removal.clone()).await.is_ok()
                };
                self.wait_for("the removal is accepted once the absent node votes again", is_removed).await;
                if matches!(operation, NodeOperation::ReturnAfterRemoval) {
                    self.start(SUBJECT).await;
                    self.wait_for("the subject may stop", async |fixture| {
                        fixture.cluster.is_decommissioned(SUBJECT)
                    })
                    .await;
                    self.stop(SUBJECT).await;
                }
            }
            NodeOperation::Rollback => {
                self.start(ABSENT).await;
                self.stop(SUBJECT).await;
                self.fault(DiskFault::Rollback);
                self.start(SUBJECT).await;
            }
            NodeOperation::FullDisk => {
                let lasting = Duration::from_secs(20);
                let ends = Instant::now() + lasting;
                self.start(ABSENT).await;
                self.fault(DiskFault::Io { problem: IoFaultKind::Full, lasting });
                self.wait_for("the absent node is back", async |fixture| {
                    fixture.cluster.not_seen_alive().is_empty()
                })
                .await;
                self.write_all(COORDINATOR, "new").await;
                self.cluster.wait_until(ends).await.unwrap();
            }
        }
        self.settle().await;
    }

    async fn join_again(&mut self) {
        let change = RingAction { join: vec![SUBJECT.to_owned()], ..RingAction::default() };
        self.cluster.change_ring(&change).await.unwrap();
        let is_member = async |fixture: &Self| fixture.subject_status().await == Some(NodeStatus::Member);
        self.wait_for("the subject owns partitions again", is_member).await;
    }

    async fn subject_status(&self) -> Option<NodeStatus> {
        let members = self.operator().admin().status().await.ok()?.members;
        members.into_iter().find(|member| member.name == SUBJECT).map(|member| member.status)
    }

    /// Returns, for each key, the number of nodes that store the value "new" and no other.
    async fn replica_counts(&self) -> BTreeMap<(String, Bytes), usize> {
        let mut counts = BTreeMap::new();
        for (node, _) in self.cluster.replicas().nodes().into_iter().filter(|(_, is_running)| *is_running) {
            let page = self.cluster.clients()[&node].admin().dump(None).await.unwrap();
            for entry in page.entries.into_iter().filter(|entry| entry.hint_for.is_none()) {
                let new = if entry.bucket == bucket_of(BucketKind::Typed) { "string new" } else { "new" };
                let is_new =
                    entry.versions.iter().map(|(_, value)| value.as_deref()).eq([Some(new.as_bytes())]);
                *counts.entry((entry.bucket, entry.key)).or_default() += usize::from(is_new);
            }
        }
        counts
    }

    async fn check(&mut self, state: StoredState, operation: NodeOperation) {
        match state {
            StoredState::Keys => {
                // A node that dies or loses its WAL also loses its hints. Anti-entropy delivers those writes.
                if matches!(
                    operation,
                    NodeOperation::Salvage(_) | NodeOperation::Rollback | NodeOperation::Removal
                ) {
                    self.cluster.clients()[ABSENT].admin().repair().await.unwrap();
                }
                let is_replicated =
                    async |fixture: &Self| fixture.replica_counts().await.into_values().eq([3; 3 * KEYS]);
                self.wait_for("every key has three copies", is_replicated).await;
            }
            StoredState::Hints => {
                self.wait_for("all hints are delivered", async |fixture| fixture.hints(None).await == 0).await
            }
            StoredState::Registers => {
                // Without this node, the subject or its successor is needed for the majority of some
                // registers.
                self.stop("node3").await;
                for index in 0..KEYS {
                    let found =
                        self.client(COORDINATOR, BucketKind::Register).read(key(index)).await.unwrap();
                    assert_eq!(found.unwrap().value, "new");
                }
                self.start("node3").await;
                self.settle().await;
            }
            StoredState::Configuration => {
                let status = self.operator().admin().status().await.unwrap();
                let voters: Vec<_> =
                    status.members.into_iter().filter(|it| it.is_voter).map(|it| it.name).collect();
                let others = voters.iter().filter(|name| ![SUBJECT, COORDINATOR].contains(&name.as_str()));
                let minority: Vec<_> = others.take(voters.len() / 2).collect();
                for node in &minority {
                    self.stop(node).await;
                }
                self.create_bucket("decided-by-a-bare-majority", BucketKind::Lww, None).await;
                for node in minority {
                    self.start(node).await;
                }
                self.settle().await;
                assert_eq!(self.operator().admin().buckets().await.unwrap().len(), BucketKind::ALL.len() + 1);
            }
            StoredState::Index => {
                for kind in BucketKind::ALL {
                    let page = self.client(COORDINATOR, kind).list("").await.unwrap();
                    assert_eq!(
                        (page.incomplete, page.keys),
                        (None, (0..KEYS).map(key).collect()),
                        "{kind:?}"
                    );
                }
            }
            StoredState::ChangeLog => {
                for (watch, mirror) in &mut self.watches {
                    while !mirror.values().eq([&vec![Bytes::from("new")]; KEYS]) {
                        let changes = watch.poll(DEADLINE).await.unwrap();
                        assert!(
                            changes.is_reset || !changes.entries.is_empty(),
                            "the watch ends with {mirror:?}"
                        );
                        mirror.retain(|_, _| !changes.is_reset);
                        mirror.extend(
                            changes.entries.into_iter().map(|entry| (entry.key.clone(), entry.values())),
                        );
                    }
                }
            }
        }
    }
}

fn keeps_all_state(operation: NodeOperation) {
    virtual_time_runtime().block_on(async {
        let mut fixture = Fixture::new().await;
        fixture.fill().await;
        fixture.apply(operation).await;
        for state in ColumnFamily::ALL.into_iter().map(state_of).collect::<BTreeSet<_>>() {
            fixture.check(state, operation).await;
        }
        assert_eq!(fixture.cluster.failures(), [""; 0]);
    });
}

#[cfg(feature = "long")]
#[test]
fn salvage_of_an_sstable_keeps_all_state() {
    keeps_all_state(NodeOperation::Salvage(DiskFile::Sstable));
}

#[cfg(feature = "long")]
#[test]
fn recovery_of_a_lost_wal_keeps_all_state() {
    keeps_all_state(NodeOperation::Salvage(DiskFile::Wal));
}

#[cfg(feature = "long")]
#[test]
fn a_restore_keeps_all_state() {
    keeps_all_state(NodeOperation::Restore);
}

#[cfg(feature = "long")]
#[test]
fn handoff_keeps_all_state() {
    keeps_all_state(NodeOperation::Handoff);
}

#[cfg(feature = "long")]
#[test]
fn decommissioning_keeps_all_state() {
    keeps_all_state(NodeOperation::Decommission);
}

#[cfg(feature = "long")]
#[test]
fn removal_needs_no_flag_and_keeps_all_state() {
    keeps_all_state(NodeOperation::Removal);
}

#[cfg(feature = "long")]
#[test]
fn the_return_of_a_removed_node_keeps_all_state() {
    keeps_all_state(NodeOperation::ReturnAfterRemoval);
}

#[cfg(feature = "long")]
#[test]
fn a_rollback_keeps_all_state() {
    keeps_all_state(NodeOperation::Rollback);
}

#[cfg(feature = "long")]
#[test]
fn a_full_disk_keeps_all_state() {
    keeps_all_state(NodeOperation::FullDisk);
}

#[cfg(feature = "long")]
#[test]
fn removed_node_with_last_register_replica_is_not_reported_deletable() {
    virtual_time_runtime().block_on(async {
        let mut fixture = Fixture::new().await;
        fixture.create_bucket(bucket_of(BucketKind::Register), BucketKind::Register, Some(1)).await;
        fixture.settle().await;
        for index in 0..KEYS {
            fixture.client(COORDINATOR, BucketKind::Register).write(key(index), "only copy").await.unwrap();
        }
        fixture.stop(SUBJECT).await;
        let removal = AdminChange { remove: vec![SUBJECT.to_owned()], ..AdminChange::default() };
        assert!(fixture.operator().admin().change_ring(removal.clone()).await.is_err());
        fixture.change_ring(AdminChange { data_is_lost: true, ..removal }).await;
        fixture.start(SUBJECT).await;
        fixture.cluster.wait_until(Instant::now() + DEADLINE).await.unwrap();
        assert!(!fixture.cluster.is_decommissioned(SUBJECT));

        fixture.operator().admin().salvage_registers(false).await.unwrap();
        fixture
            .wait_for("the loss is accepted", async |fixture| fixture.cluster.is_decommissioned(SUBJECT))
            .await;
    });
}

#[test]
fn listing_does_not_count_a_node_that_lost_acceptor_state() {
    virtual_time_runtime().block_on(async {
        let mut fixture = Fixture::new().await;
        fixture.create_bucket(bucket_of(BucketKind::Register), BucketKind::Register, Some(1)).await;
        fixture.settle().await;
        let client = fixture.client(COORDINATOR, BucketKind::Register);
        for index in 0..KEYS {
            client.write(key(index), "only copy").await.unwrap();
        }
        fixture.stop(SUBJECT).await;
        fixture.fault(DiskFault::Damage {
            damage: FileCorruption::Delete,
            file: DiskFile::Wal,
            distinct: false,
        });
        fixture.start(SUBJECT).await;
        fixture.cluster.wait_until(Instant::now() + Duration::from_secs(10)).await.unwrap();
        let page = client.list("").await;
        assert!(!page.as_ref().is_ok_and(|page| page.incomplete.is_none()), "{page:?}");
    });
}

#[test]
fn rolled_back_voter_takes_new_storage_id_without_registers() {
    virtual_time_runtime().block_on(async {
        let mut fixture = Fixture::new().await;
        fixture.fault(DiskFault::Snapshot);
        fixture.create_bucket("voted-on", BucketKind::Lww, None).await;
        fixture.cluster.wait_until(Instant::now() + Duration::from_secs(3)).await.unwrap();
        let epoch = async |fixture: &Fixture| fixture.operator().admin().status().await.unwrap().epoch;
        let before = epoch(&fixture).await;
        fixture.stop(SUBJECT).await;
        fixture.start(SUBJECT).await;
        fixture.settle().await;
        assert_eq!(epoch(&fixture).await, before, "a restart decides nothing");

        fixture.stop(SUBJECT).await;
        fixture.fault(DiskFault::Rollback);
        fixture.start(SUBJECT).await;
        fixture.wait_for("the new identity is decided", async |fixture| epoch(fixture).await > before).await;
        fixture.settle().await;
    });
}
