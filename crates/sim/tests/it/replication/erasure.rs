//! Tests of the erasure of old values, which search the files of nodes on simulated disks.

use std::path::Path;
use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings, ReadRepair};
use chinwag_client::typed::{Expiry, TypedOp};
use chinwag_client::{Client, Consistency, ErasureError, ErasureStep};
use chinwag_node::membership::Partitions;
use chinwag_node::storage::{DiskOptions, SimulatedDisk};
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use tempfile::TempDir;
use tokio::time::sleep;

use crate::support::{
    RestartableCluster, TestNet, TestNode, client, delete, metric, quiet_config, until_converged, values,
};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Three nodes without any background repair, so that only the erasure makes them agree.
struct DiskCluster {
    nodes: Vec<TestNode>,
    /// An engine stops when its disk is dropped.
    _disks: Vec<SimulatedDisk>,
    directory: TempDir,
    /// Each value that must be erased, and the way in which it became obsolete.
    secrets: Vec<(&'static str, String)>,
}

impl DiskCluster {
    async fn start() -> Self {
        let (net, directory) = (TestNet::new(), TempDir::new().unwrap());
        let (mut nodes, mut disks) = (Vec::new(), Vec::new());
        for name in NAMES {
            let mut config = quiet_config(name, 3, &Vec::from_iter(&nodes));
            config.parameters.partitions = Partitions::new(2).unwrap();
            config.repair.read_repair = ReadRepair::Off;
            config.repair.hint_period = Some(Duration::from_hours(10_000));
            let disk = SimulatedDisk::new(&directory.path().join(name), 1);
            let (engine, workers) = disk.open(&DiskOptions::default()).unwrap();
            disks.push(disk);
            tokio::spawn(workers);
            nodes.push(net.start(config, engine).await);
        }
        until_converged(&Vec::from_iter(&nodes)).await;
        Self { nodes, _disks: disks, directory, secrets: Vec::new() }
    }

    async fn create(&self, name: &str, kind: BucketKind) -> Client {
        let settings =
            BucketSettings { name: name.to_owned(), kind: Some(kind), ..BucketSettings::default() };
        client(&self.nodes[0]).admin().create_bucket(settings).await.unwrap();
        until_converged(&Vec::from_iter(&self.nodes)).await;
        client(&self.nodes[0]).bucket(name)
    }

    /// Returns a random value, which compression leaves as it is.
    fn secret(&mut self, fate: &'static str) -> String {
        let secret = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(self.secrets.len() as u64), 20);
        self.secrets.push((fate, secret.clone()));
        secret
    }

    /// Returns the fate of each secret that some file holds.
    fn stored_secrets(&self) -> Vec<&'static str> {
        let contents = contents(self.directory.path());
        self.secrets.iter().filter(|(_, secret)| contents.contains(secret)).map(|&(fate, _)| fate).collect()
    }

    /// Lets `a` and `b` go on without `c`.
    async fn without_c(&self, changes: impl Future<Output = ()>) {
        let faults = self.nodes[0].net.faults();
        faults.unplug("c");
        sleep(Duration::from_secs(40)).await;
        changes.await;
        faults.plug("c");
        until_converged(&Vec::from_iter(&self.nodes)).await;
    }
}

fn contents(path: &Path) -> String {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| contents(&entry.unwrap().path())).collect(),
        Err(_) => String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned(),
    }
}

#[tokio::test(start_paused = true)]
async fn erasure_leaves_no_old_value_in_any_file_and_keeps_the_current_ones() {
    let mut cluster = DiskCluster::start().await;
    let default = client(&cluster.nodes[0]);
    let lww = cluster.create("lww", BucketKind::Lww).await;
    let typed = cluster.create("typed", BucketKind::Typed).await;
    let registers = cluster.create("registers", BucketKind::Register).await;
    let doomed = cluster.create("doomed", BucketKind::Lww).await;
    let ttl = Expiry::After(Duration::from_secs(20));

    default.put("deleted", cluster.secret("deleted")).consistency(Consistency::All).await.unwrap();
    lww.put("replaced", cluster.secret("replaced")).consistency(Consistency::All).await.unwrap();
    default.put("expired", cluster.secret("expired")).expiry(ttl).await.unwrap();
    default.put("expired", "lasting sibling").await.unwrap();
    typed.put("expired", cluster.secret("expired typed")).expiry(ttl).await.unwrap();
    typed.add_members("set", [cluster.secret("removed member"), "kept".to_owned()]).await.unwrap();
    registers.write("replaced", cluster.secret("replaced register")).await.unwrap();
    registers.write("deleted", cluster.secret("deleted register")).await.unwrap();
    registers.write("expired", cluster.secret("expired register")).expiry(ttl).await.unwrap();
    registers.write("replied", cluster.secret("remembered reply")).await.unwrap();
    doomed.put("key", cluster.secret("deleted bucket")).await.unwrap();
    let (hinted, loser) = (cluster.secret("hinted"), cluster.secret("loser of a conflict"));
    let on_c = client(&cluster.nodes[2]).bucket("typed").consistency(Consistency::One);
    let changes = async {
        delete(&default, "deleted").await;
        lww.put("replaced", "new").await.unwrap();
        typed.remove_members("set", [cluster.secrets[4].1.clone()]).await.unwrap();
        registers.write("replaced", "new").await.unwrap();
        registers.delete_register("deleted").await.unwrap();
        registers
            .apply("replied", [TypedOp::GetDelete, TypedOp::Set("new".into(), Default::default())])
            .await
            .unwrap();
        // The first value stays in the hint of `a`, and the second one goes to the hint of `b`.
        lww.put("hinted", hinted).await.unwrap();
        client(&cluster.nodes[1]).bucket("lww").put("hinted", "new").await.unwrap();
        typed.put("conflict", loser).await.unwrap();
    };
    cluster.without_c(changes).await;
    on_c.put("conflict", "winner").await.unwrap();
    default.admin().delete_bucket("doomed").await.unwrap();
    assert_eq!(cluster.stored_secrets().len(), cluster.secrets.len());

    assert_eq!(default.admin().erase(|_| ()).await.unwrap(), NAMES);
    assert_eq!(cluster.stored_secrets(), [""; 0]);
    let on_c = client(&cluster.nodes[2]).consistency(Consistency::All);
    for (bucket, key, expected) in [
        ("default", "deleted", &[][..]),
        ("default", "expired", &["lasting sibling"]),
        ("lww", "replaced", &["new"]),
        ("lww", "hinted", &["new"]),
        ("typed", "conflict", &["winner"]),
    ] {
        assert_eq!(values(&on_c.bucket(bucket), key).await, expected, "{bucket}/{key}");
    }
    assert!(typed.contains("set", "kept").await.unwrap());
    assert_eq!(registers.read("replied").await.unwrap().unwrap().value, "new");
}

fn failures(error: ErasureError) -> (ErasureStep, Vec<String>) {
    let ErasureError::Members { step, failures } = error else { panic!("{error}") };
    (step, failures.iter().map(ToString::to_string).collect())
}

async fn small_cluster() -> RestartableCluster {
    RestartableCluster::start(&["a", "b", "c", "d", "e"], |config| {
        config.parameters.partitions = Partitions::new(1).unwrap()
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn erasure_names_all_unreachable_members_and_keeps_their_hints() {
    let mut cluster = small_cluster().await;
    let client = cluster.client("a");
    let mut missing = Vec::from_iter(
        client.locate("key").await.unwrap().owners.into_iter().filter(|name| name != "a").take(2),
    );
    missing.sort();
    for name in &missing {
        cluster.nodes.kill(name).await.unwrap();
        cluster.wait_until_down(name).await;
    }
    client.put("key", "value").await.unwrap();
    let hints = || {
        cluster
            .nodes
            .running()
            .flat_map(|(_, node)| node.store().backlogs())
            .map(|backlog| backlog.hints)
            .sum::<u64>()
    };
    let (step, reasons) = failures(client.admin().erase(|_| ()).await.unwrap_err());
    assert_eq!(step, ErasureStep::Check);
    assert_eq!(
        reasons,
        Vec::from_iter(missing.iter().map(|name| format!("{name}: the node is unreachable")))
    );
    assert_eq!(hints(), 2);
}

#[tokio::test(start_paused = true)]
async fn erasure_fails_if_a_member_restarts_between_two_steps() {
    let mut cluster = small_cluster().await;
    let client = cluster.client("a").with_timeout(Duration::from_secs(60));
    let (sender, mut steps) = tokio::sync::watch::channel(ErasureStep::Check);
    let erasing = client.admin().erase(|progress| _ = sender.send_replace(progress.step));
    let restart = async {
        steps.wait_for(|&step| step == ErasureStep::DeliverHints).await.unwrap();
        cluster.nodes.kill("e").await.unwrap();
        cluster.restart(&["e"]).await;
    };
    let (erased, ()) = tokio::join!(biased; erasing, restart);
    assert_eq!(failures(erased.unwrap_err()).1, ["e: the node has restarted since the erasure began"]);
}

#[tokio::test(start_paused = true)]
async fn free_space_of_a_simulated_disk_is_one_gibibyte() {
    let cluster = DiskCluster::start().await;
    assert_eq!(metric(&client(&cluster.nodes[0]), "chinwag_storage_free_bytes").await, 1 << 30);
}
