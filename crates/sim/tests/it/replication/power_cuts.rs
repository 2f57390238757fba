//! Tests of power cuts in clusters that do not sync every write.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::backup::{ClusterBackupReader, LiveRestoreOptions, RestoreOptions};
use chinwag_client::{Client, Consistency};
use chinwag_fuzz_net::{DiskFault, DiskSettings, FaultTable};
use chinwag_node::Config;
use chinwag_node::membership::{Name, Partitions, Tokens};
use chinwag_node::storage::Durability;
use chinwag_sim::{Disks, SimCluster, Testbed};
use tokio::sync::Notify;
use tokio::time::sleep;

const NAMES: [&str; 3] = ["a", "b", "c"];
const KEYS: [&str; 4] = ["k1", "k2", "k3", "k4"];
/// The time in which restarted nodes find each other, and repair their replicas.
const RECOVERY_TIME: Duration = Duration::from_secs(15);

/// Three nodes with the durability `buffered`, and without hints and background anti-entropy.
struct BufferedCluster {
    nodes: SimCluster,
    configs: BTreeMap<&'static str, Config>,
}

impl BufferedCluster {
    async fn start() -> Self {
        let disks = Disks::new(Some(DiskSettings::default()), 1).unwrap();
        let mut nodes = SimCluster::on_testbed(Testbed::simulated_with(FaultTable::new(1), disks), 1);
        nodes.set_durability(Durability::Buffered);
        let seeds = NAMES.map(|name| nodes.address(name));
        let configs = BTreeMap::from(NAMES.map(|name| {
            let mut config = Config::new(Name::new(name).unwrap(), nodes.address(name));
            config.initial_members = NAMES.map(|name| (Name::new(name).unwrap(), Tokens::default())).into();
            config.seeds = seeds.into();
            config.parameters.partitions = Partitions::new(2).unwrap();
            config.repair.anti_entropy = None;
            config.repair.hinted_handoff = false;
            (name, config)
        }));
        nodes.start_formed(configs.values().cloned().collect()).await.unwrap();
        sleep(RECOVERY_TIME).await;
        Self { nodes, configs }
    }

    fn client(&self) -> Client {
        Client::in_process(self.nodes.node("a").unwrap().in_process()).strict(true)
    }

    async fn put_keys(&self) {
        for key in KEYS {
            self.client().put(key, "value").await.unwrap();
        }
    }

    async fn back_up(&self) -> Vec<u8> {
        let mut file = Vec::new();
        assert!(self.client().admin().backup_cluster(&mut file, |_| ()).await.unwrap().is_complete());
        file
    }

    /// Returns the number of the [`KEYS`] that `bucket` has on any replica.
    async fn count_keys(&self, bucket: &str) -> usize {
        let client = self.client().bucket(bucket).consistency(Consistency::All);
        let mut count = 0;
        for key in KEYS {
            count += usize::from(client.get(key).await.unwrap().exists());
        }
        count
    }

    /// Cuts the power of all nodes, and starts them again.
    async fn cut_power(&mut self) {
        for name in NAMES {
            self.nodes.network().unplug(name);
        }
        for name in NAMES {
            self.nodes.crash(name).await.unwrap();
            self.nodes.lose_all_unsynced(name).unwrap();
        }
        for name in NAMES {
            self.nodes.start(self.configs[name].clone()).await.unwrap();
        }
        sleep(RECOVERY_TIME).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_resumes_after_a_power_cut_with_its_buckets_and_registers() {
    let mut cluster = BufferedCluster::start().await;
    let bucket = |name: &str| BucketSettings {
        name: name.to_owned(),
        kind: Some(BucketKind::Register),
        ..BucketSettings::default()
    };
    cluster.client().admin().create_bucket(bucket("locks")).await.unwrap();
    cluster.client().bucket("locks").write("lock", "held").await.unwrap();
    sleep(RECOVERY_TIME).await;
    cluster.put_keys().await;
    cluster.cut_power().await;
    assert_eq!(cluster.count_keys("default").await, 0, "no replica had synced the keys");
    assert_eq!(cluster.client().bucket("locks").read("lock").await.unwrap().unwrap().value, "held");
    cluster.client().admin().create_bucket(bucket("more")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn node_that_was_killed_counts_towards_no_strict_read_until_it_is_repaired() {
    for is_killed in [true, false] {
        let mut cluster = BufferedCluster::start().await;
        cluster.nodes.stop("c").await.unwrap();
        if is_killed {
            cluster.nodes.kill("b").await.unwrap();
        } else {
            cluster.nodes.stop("b").await.unwrap();
        }
        cluster.nodes.disk_fault("b", DiskFault::PowerLoss).unwrap();
        cluster.nodes.start(cluster.configs["b"].clone()).await.unwrap();
        sleep(RECOVERY_TIME).await;
        assert_eq!(cluster.client().get("key").await.is_err(), is_killed);
        cluster.nodes.start(cluster.configs["c"].clone()).await.unwrap();
        sleep(RECOVERY_TIME).await;
        assert_eq!(cluster.count_keys("default").await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn restore_survives_a_power_cut() {
    let mut cluster = BufferedCluster::start().await;
    cluster.put_keys().await;
    let file = cluster.back_up().await;
    let options = RestoreOptions { only: Some(("default".to_owned(), "copy".to_owned())), resume: None };
    let client = cluster.client();
    let plan =
        client.admin().plan_restore(ClusterBackupReader::new(&file[..]).unwrap(), options).await.unwrap();
    plan.run(|_| ()).await.unwrap();
    cluster.cut_power().await;
    assert_eq!(cluster.count_keys("copy").await, KEYS.len());
}

#[tokio::test(start_paused = true)]
async fn repaired_keys_survive_a_power_cut() {
    let mut cluster = BufferedCluster::start().await;
    cluster.put_keys().await;
    assert!(cluster.client().admin().repair().await.unwrap().failed.is_empty());
    cluster.cut_power().await;
    assert_eq!(cluster.count_keys("default").await, KEYS.len());
}

#[tokio::test(start_paused = true)]
async fn live_restore_and_deletion_of_a_prefix_survive_a_power_cut() {
    let mut cluster = BufferedCluster::start().await;
    cluster.put_keys().await;
    let file = cluster.back_up().await;
    cluster.client().admin().repair().await.unwrap();
    cluster.client().delete_prefix("k", |_| ()).await.unwrap();
    cluster.cut_power().await;
    assert_eq!(cluster.count_keys("default").await, 0);

    let (client, backup) = (cluster.client(), || ClusterBackupReader::new(&file[..]).unwrap());
    let options = LiveRestoreOptions { bucket: "default".to_owned(), ..LiveRestoreOptions::default() };
    let plan = client.admin().plan_live_restore(backup(), options, |_| ()).await.unwrap();
    client.admin().restore_live(backup(), &plan, |_| ()).await.unwrap();
    cluster.cut_power().await;
    assert_eq!(cluster.count_keys("default").await, KEYS.len());
}

#[tokio::test(start_paused = true)]
async fn deletion_of_a_prefix_fails_if_a_power_cut_may_have_taken_its_first_writes() {
    let mut cluster = BufferedCluster::start().await;
    cluster.put_keys().await;
    let client = cluster.nodes.connect().unwrap()["a"].clone().with_timeout(4 * RECOVERY_TIME);
    let progress = Notify::new();
    let mut deletion = pin!(client.delete_prefix("k", |_| progress.notify_one()));
    tokio::select! {
        biased;
        () = progress.notified() => {}
        result = &mut deletion => panic!("the deletion has ended with {result:?}"),
    }
    cluster.cut_power().await;
    let error = deletion.await.unwrap_err();
    assert!(error.to_string().contains("may not survive a power loss"), "{error}");
}
