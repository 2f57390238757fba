//! Tests of nodes that start with a clock that is years off, and that work soon after its correction.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chinwag_client::admin::ClusterHealth;
use chinwag_client::{Client, Consistency, EndpointKind};
use chinwag_fuzz_net::ClockOffset;
use chinwag_node::membership::{Name, Partitions};
use chinwag_node::{Bucket, BucketKind, Buckets, Config};
use chinwag_protocol::tls::{NodeTls, TlsFiles, TlsMode};
use chinwag_sim::SimCluster;
use futures_util::FutureExt as _;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, PKCS_ED25519, date_time_ymd,
};
use tokio::time::{Instant, sleep};

const NODES: [&str; 3] = ["a", "b", "c"];
const DAY: Duration = Duration::from_hours(24);
/// The errors of the clocks, in years. The first makes a clock show 1970.
const ERRORS: [i64; 2] = [-60, 5];

struct Cluster {
    nodes: SimCluster,
    tls: Option<NodeTls>,
}

impl Cluster {
    fn new() -> Self {
        Self { nodes: SimCluster::new(1), tls: None }
    }

    /// Returns a cluster whose certificate comes from an operator's authority, and is valid only for a few days.
    fn with_dated_certificate() -> Self {
        let nodes = SimCluster::new(1);
        let [authority_key, key] = [(); 2].map(|()| KeyPair::generate_for(&PKCS_ED25519).unwrap());
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(params, authority_key).unwrap();
        let mut params = CertificateParams::new([EndpointKind::Member.server_name().to_owned()]).unwrap();
        params.not_before = date_time_ymd(1970, 1, 1) + nodes.wall_time() - DAY;
        params.not_after = params.not_before + 9 * DAY;
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, label: &str, der: &[u8]| {
            let path = directory.path().join(name);
            let text = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der));
            std::fs::write(&path, text).unwrap();
            path
        };
        let files = TlsFiles {
            ca: write("ca", "CERTIFICATE", authority.der()),
            cert: write("cert", "CERTIFICATE", params.signed_by(&key, &authority).unwrap().der()),
            key: write("key", "PRIVATE KEY", &key.serialize_der()),
        };
        Self { nodes, tls: Some(NodeTls { certificates: files.read().unwrap(), mode: TlsMode::Require }) }
    }

    /// Starts nodes whose clocks are `years` ahead.
    async fn start(&mut self, names: &[&str], years: i64) {
        for &name in names {
            self.nodes.set_clock(name, ClockOffset::from_nanos(years * 365 * 86_400 * 1_000_000_000));
            let mut config = Config::new(Name::new(name).unwrap(), self.nodes.address(name));
            config.seeds = vec![self.nodes.address("a")];
            config.parameters.partitions = Partitions::new(4).unwrap();
            config.buckets = Buckets::new([
                Bucket { kind: BucketKind::Lww, ..Bucket::new("default") },
                Bucket { kind: BucketKind::Register, ..Bucket::new("registers") },
            ])
            .unwrap();
            config.tls.clone_from(&self.tls);
            let is_first = self.nodes.running().count() == 0;
            let node = Box::pin(self.nodes.start(config)).await.unwrap();
            if is_first {
                node.init_cluster().await.unwrap();
            }
        }
    }

    fn client(&self, name: &str) -> Client {
        Client::in_process(self.nodes.node(name).unwrap().in_process())
    }

    fn generation(&self, name: &str) -> u64 {
        self.nodes.node("a").unwrap().members().iter().find(|it| it.name == name).unwrap().generation
    }

    /// Corrects all clocks, and asserts that every node is healthy and serves requests within a minute. Returns the
    /// last version of a register.
    async fn correct_clocks(&mut self) -> u64 {
        let names = Vec::from_iter(self.nodes.running().map(|(name, _)| name.clone()));
        names.iter().for_each(|name| self.nodes.set_clock(name, ClockOffset::NONE));
        let deadline = Instant::now() + Duration::from_mins(1);
        let mut version = 0;
        for name in &names {
            let client = self.client(name);
            loop {
                let status = client.admin().status().await.unwrap();
                assert!(Instant::now() < deadline, "{status:?}");
                if status.health() == ClusterHealth::Healthy && status.members.len() == names.len() {
                    break;
                }
                sleep(Duration::from_secs(1)).await;
            }
            let value = format!("{name} at {:?}", self.nodes.wall_time());
            client.put("key", value.clone()).ttl(DAY).consistency(Consistency::All).await.unwrap();
            let read = self.client("a").get("key").consistency(Consistency::All).await.unwrap();
            assert_eq!(read.siblings[0].value, value);
            version = self.write_register(name).await;
            assert!(self.nodes.node(name).unwrap().failure().now_or_never().is_none());
        }
        assert!(Instant::now() < deadline);
        version
    }

    async fn write_register(&self, name: &str) -> u64 {
        self.client(name).bucket("registers").write("key", "value").await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_node_works_after_the_correction_and_keeps_its_generation() {
    for years in ERRORS {
        let mut cluster = Cluster::new();
        cluster.start(&NODES, 0).await;
        cluster.correct_clocks().await;
        let first = cluster.generation("c");
        cluster.nodes.kill("c").await.unwrap();
        cluster.start(&["c"], years).await;
        sleep(Duration::from_secs(15)).await;
        let warnings = cluster.client("a").admin().status().await.unwrap().warnings.concat();
        assert!(warnings.contains("the clock of c is") && !warnings.contains("cluster remove"), "{warnings}");
        let read = cluster.client("c").get("key").consistency(Consistency::All).await.unwrap();
        assert_eq!(read.siblings.len(), 1, "the wrong clock must not expire the value");
        cluster.correct_clocks().await;
        let second = cluster.generation("c");

        cluster.nodes.kill("c").await.unwrap();
        cluster.nodes.wipe("c").unwrap();
        cluster.start(&["c"], 0).await;
        cluster.correct_clocks().await;
        assert!(first < second && second < cluster.generation("c"));
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn first_node_and_joining_node_work_after_the_correction() {
    let [behind, ahead] = ERRORS;
    for (mut cluster, wrong, years) in [
        (Cluster::new(), "a", behind),
        (Cluster::new(), "c", ahead),
        (Cluster::with_dated_certificate(), "a", ahead),
        (Cluster::with_dated_certificate(), "c", behind),
    ] {
        for name in NODES {
            cluster.start(&[name], if name == wrong { years } else { 0 }).await;
        }
        sleep(Duration::from_secs(5)).await;
        cluster.correct_clocks().await;
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn cluster_that_started_with_all_clocks_wrong_works_after_the_correction() {
    // Only a clock that is later than 1970 advances.
    for years in [-5, 5] {
        let mut cluster = Cluster::new();
        cluster.start(&NODES, years).await;
        sleep(Duration::from_secs(15)).await;
        cluster.client("a").put("key", "before").consistency(Consistency::All).await.unwrap();
        let version = cluster.write_register("a").await;
        assert!(cluster.correct_clocks().await > version);
        // A new node and a client need handshakes under the corrected clocks.
        cluster.start(&["d"], 0).await;
        cluster.correct_clocks().await;
        cluster.nodes.connect().unwrap()["b"].get("key").await.unwrap();
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn status_names_the_certificate_that_keeps_a_node_out_and_advises_no_removal() {
    for (years, kept_out) in [(-5, &NODES[2..]), (5, &NODES[1..])] {
        let mut cluster = Cluster::with_dated_certificate();
        cluster.start(&NODES, 0).await;
        cluster.correct_clocks().await;
        for name in kept_out {
            cluster.nodes.stop(name).await.unwrap();
        }
        cluster.start(kept_out, years).await;
        // The backoff of gossip reaches its maximum, and the first rejections are forgotten.
        sleep(Duration::from_secs(30)).await;
        for name in ["a", "c"] {
            let warnings = cluster.client(name).admin().status().await.unwrap().warnings.concat();
            assert!(warnings.contains("expired or not yet valid"), "{warnings}");
            assert!(
                !warnings.contains("cluster remove") && !warnings.contains("cluster recover"),
                "{warnings}"
            );
        }
        cluster.correct_clocks().await;
    }
}
