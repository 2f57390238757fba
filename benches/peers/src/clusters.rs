//! The clusters under test. Each is a few processes with a temporary directory, and dropping it kills the
//! processes.

use std::ffi::OsString;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::BytesMut;
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::wire::MemberState;
use chinwag_client::{Client, ClusterSecret, EndpointKind, TlsIdentity};
use chinwag_load::LoadSession;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;

use crate::stores::{Connections, encode_command, read_reply};

const CLUSTER_SIZE: usize = 3;
/// How long a cluster may take to start. etcd must elect a leader before it serves.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const DEFAULT_BINARY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/pgo/chinwag");

/// The store under test, and the protocol through which it is accessed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetKind {
    Chinwag,
    ChinwagHttp,
    ChinwagHttp2,
    Registers,
    Etcd,
    EtcdHttp,
    Valkey,
}

impl TargetKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Chinwag => "chinwag",
            Self::ChinwagHttp => "HTTP/1.1",
            Self::ChinwagHttp2 => "HTTP/2",
            Self::Registers => "registers",
            Self::Etcd => "etcd",
            Self::EtcdHttp => "etcd HTTP",
            Self::Valkey => "Valkey",
        }
    }
}

pub struct Cluster {
    pub kind: TargetKind,
    pub addresses: Vec<SocketAddr>,
    /// The nodes' HTTP addresses.
    http_addresses: Vec<SocketAddr>,
    /// The chinwag binary.
    program: OsString,
    processes: Vec<Child>,
    directory: TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // Ignore errors: the process may have exited already.
            process.kill().and_then(|()| process.wait()).ok();
        }
    }
}

impl Cluster {
    pub async fn chinwag() -> Result<Self> {
        Self::new(TargetKind::Chinwag, CLUSTER_SIZE)?.start_chinwag(&[]).await
    }

    /// Starts nodes of another build of chinwag. They sync each write, which is not the default up to 0.5.0.
    pub async fn chinwag_of(program: &Path) -> Result<Self> {
        let mut cluster = Self::new(TargetKind::Chinwag, CLUSTER_SIZE)?;
        cluster.program = program.into();
        cluster.start_chinwag(&["--durability", "fsync"]).await
    }

    /// Starts chinwag nodes that acknowledge a write without syncing it, as Valkey does.
    pub async fn chinwag_buffered() -> Result<Self> {
        Self::new(TargetKind::Chinwag, CLUSTER_SIZE)?.start_chinwag(&["--durability", "buffered"]).await
    }

    pub async fn start_chinwag(self, flags: &[&str]) -> Result<Self> {
        let program = self.program.clone();
        ensure!(
            Path::new(&program).exists(),
            "the chinwag binary was not found; run deploy/build.sh, or set CHINWAG to the binary's path"
        );
        let mut cluster = self;
        let secret = cluster.secret();
        let status = Command::new(&program)
            .args(["auth", "secret", "new", "--out"])
            .arg(&secret)
            .stderr(Stdio::null())
            .status()?;
        ensure!(status.success(), "failed to create a cluster secret");
        let [first, ..] = cluster.addresses[..] else { unreachable!("the cluster has three nodes") };
        for (number, address) in cluster.addresses.clone().into_iter().enumerate() {
            let mut command = Command::new(&program);
            command.args(["node", "--name", &format!("member{number}"), "--listen", &address.to_string()]);
            command.arg("--secret").arg(&secret).arg("--data").arg(cluster.data(number));
            command.args(["--http", &cluster.http_addresses[number].to_string()]).args(flags);
            if number > 0 {
                command.args(["--seed-node", &first.to_string()]);
            }
            cluster.start(&mut command)?;
        }
        cluster.create(first)?;
        for &address in &cluster.addresses {
            cluster
                .wait_until(async || {
                    let client = cluster.client(address)?;
                    let members = client.members().await?;
                    let alive = members.iter().filter(|it| it.state == MemberState::Alive).count();
                    ensure!(alive == cluster.addresses.len(), "only {alive} nodes are alive");
                    ensure!(
                        client.ring().await?.members.len() == alive,
                        "some nodes have not joined the \
                        ring"
                    );
                    ensure!(
                        client.admin().status().await?.in_progress.is_empty(),
                        "a rebalance is in progress"
                    );
                    Ok(())
                })
                .await?;
        }
        Ok(cluster)
    }

    /// Creates the cluster at a new node. Builds up to 0.5.0 lack the command, and need none.
    fn create(&self, node: SocketAddr) -> Result<()> {
        let init = |flag: String| {
            Command::new(&self.program)
                .args(["cluster", "init", &flag, "--secret"])
                .arg(self.secret())
                .output()
        };
        if init("--help".to_owned())?.status.success() {
            let Output { status, stderr, .. } = init(format!("--connect={node}"))?;
            ensure!(status.success(), "failed to create the cluster: {}", String::from_utf8_lossy(&stderr));
        }
        Ok(())
    }

    /// Returns the cluster with its access protocol changed to `kind`.
    pub fn with_kind(mut self, kind: TargetKind) -> Self {
        self.kind = kind;
        self
    }

    /// Starts a chinwag cluster that is accessed through a register bucket.
    pub async fn registers() -> Result<Self> {
        let mut cluster = Self::chinwag().await?;
        cluster.kind = TargetKind::Registers;
        let bucket =
            BucketSettings { name: "r".to_owned(), kind: Some(BucketKind::Register), ..Default::default() };
        cluster.client(cluster.addresses[0])?.admin().create_bucket(bucket).await?;
        Ok(cluster)
    }

    pub async fn etcd() -> Result<Self> {
        let mut cluster = Self::new(TargetKind::Etcd, CLUSTER_SIZE)?;
        let url = |address: &SocketAddr| format!("http://{address}");
        let peers = free_ports(CLUSTER_SIZE)?;
        let all: Vec<_> =
            peers.iter().enumerate().map(|(number, peer)| format!("m{number}={}", url(peer))).collect();
        for (number, (address, peer)) in cluster.addresses.clone().iter().zip(&peers).enumerate() {
            let mut command = Command::new("etcd");
            command.args(["--name", &format!("m{number}"), "--initial-cluster", &all.join(",")]);
            command.args(["--listen-peer-urls", &url(peer), "--initial-advertise-peer-urls", &url(peer)]);
            command.args(["--listen-client-urls", &url(address), "--advertise-client-urls", &url(address)]);
            command.arg("--data-dir").arg(cluster.data(number));
            cluster.start(&mut command)?;
        }
        cluster
            .wait_until(async || {
                let store = cluster.connect(0, None).await?;
                for node in 0..CLUSTER_SIZE {
                    store.session(node).await?.put(0, "ready?".into()).await?;
                }
                Ok(())
            })
            .await?;
        Ok(cluster)
    }

    pub async fn valkey() -> Result<Self> {
        let mut cluster = Self::new(TargetKind::Valkey, CLUSTER_SIZE)?;
        let [first, ..] = cluster.addresses[..] else { unreachable!("the cluster has three nodes") };
        for (number, address) in cluster.addresses.clone().into_iter().enumerate() {
            let mut server = Command::new("valkey-server");
            server.args(["--port", &address.port().to_string(), "--bind", "127.0.0.1", "--save", ""]);
            server.arg("--dir").arg(cluster.directory.path());
            if number > 0 {
                server.args(["--replicaof", "127.0.0.1", &first.port().to_string()]);
            }
            cluster.start(&mut server)?;
        }
        cluster
            .wait_until(async || {
                let mut stream = TcpStream::connect(first).await?;
                let mut received = BytesMut::new();
                tokio::io::AsyncWriteExt::write_all(&mut stream, &encode_command(&[b"SET", b"ready?", b""]))
                    .await?;
                tokio::io::AsyncWriteExt::write_all(&mut stream, &encode_command(&[b"WAIT", b"2", b"100"]))
                    .await?;
                read_reply(&mut stream, &mut received).await?;
                ensure!(
                    read_reply(&mut stream, &mut received).await? == 2,
                    "the replicas have not \
                    connected yet"
                );
                Ok(())
            })
            .await?;
        Ok(cluster)
    }

    /// Opens new connections for a workload on `keys` keys. For chinwag, `clients` is the number of clients,
    /// by default one per node.
    pub async fn connect(&self, keys: usize, clients: Option<usize>) -> Result<Connections> {
        Ok(match self.kind {
            TargetKind::Chinwag => {
                let clients = self
                    .addresses
                    .iter()
                    .cycle()
                    .take(clients.unwrap_or(self.addresses.len()))
                    .map(|&address| self.client(address))
                    .collect::<Result<_>>()?;
                Connections::chinwag(clients, keys)
            }
            TargetKind::Registers => Connections::Registers(
                self.addresses
                    .iter()
                    .map(|&address| Ok(self.client(address)?.bucket("r")))
                    .collect::<Result<_>>()?,
            ),
            TargetKind::ChinwagHttp => Connections::Http(
                self.http_addresses.clone(),
                Some(Arc::new((0..keys).map(|_| Mutex::default()).collect())),
            ),
            TargetKind::ChinwagHttp2 => {
                let mut connections = Vec::new();
                for &address in &self.http_addresses {
                    let stream = TcpStream::connect(address).await?;
                    stream.set_nodelay(true)?;
                    let (requests, driver) = h2::client::handshake(stream).await?;
                    tokio::spawn(driver);
                    connections.push(requests);
                }
                Connections::Http2(connections, Arc::new((0..keys).map(|_| Mutex::default()).collect()))
            }
            TargetKind::EtcdHttp => Connections::Http(self.addresses.clone(), None),
            TargetKind::Etcd => {
                let mut channels = Vec::new();
                // Open two connections per node, because a single HTTP/2 connection is a bottleneck.
                for address in self.addresses.iter().chain(&self.addresses) {
                    let endpoint = Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true);
                    channels.push(endpoint.connect().await?);
                }
                Connections::Etcd(channels)
            }
            TargetKind::Valkey => Connections::Valkey(self.addresses[0].to_string()),
        })
    }

    /// Returns the total CPU time of the cluster's processes (proc(5): fields 14 and 15, in ticks of 10 ms).
    pub fn cpu_time(&self) -> Result<Duration> {
        let mut ticks = 0;
        for process in &self.processes {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.id()))?;
            let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
            ticks += fields.skip(11).take(2).filter_map(|it| it.parse::<u64>().ok()).sum::<u64>();
        }
        Ok(Duration::from_millis(ticks * 10))
    }

    /// Waits until the cluster uses no CPU for one poll interval. Returns the CPU time that it used until
    /// then.
    pub async fn wait_until_idle(&self) -> Result<Duration> {
        let initial = self.cpu_time()?;
        loop {
            let before = self.cpu_time()?;
            sleep(POLL_INTERVAL).await;
            if self.cpu_time()? == before {
                return Ok(before - initial);
            }
        }
    }

    /// Returns the largest memory use among the cluster's processes, in MiB. `field` is `VmRSS` for the
    /// current use, or `VmHWM` for the peak.
    pub fn max_memory_mib(&self, field: &str) -> Result<u64> {
        self.processes.iter().try_fold(0, |max, process| {
            let status = std::fs::read_to_string(format!("/proc/{}/status", process.id()))?;
            let kib = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().nth(1));
            Ok((kib.context("a node has exited")?.parse::<u64>()? >> 10).max(max))
        })
    }

    /// Returns a node's data directory.
    pub fn data(&self, node: usize) -> std::path::PathBuf {
        self.directory.path().join(node.to_string())
    }

    /// Allocates ports and a directory for a cluster, without starting any process.
    pub fn new(kind: TargetKind, nodes: usize) -> Result<Self> {
        Ok(Self {
            kind,
            addresses: free_ports(nodes)?,
            http_addresses: free_ports(nodes)?,
            program: std::env::var_os("CHINWAG").unwrap_or_else(|| DEFAULT_BINARY.into()),
            processes: Vec::new(),
            directory: tempfile::tempdir()?,
        })
    }

    fn secret(&self) -> std::path::PathBuf {
        self.directory.path().join("cluster.secret")
    }

    fn log(&self, process: usize) -> std::path::PathBuf {
        self.directory.path().join(format!("{process}.log"))
    }

    pub fn client(&self, address: SocketAddr) -> Result<Client> {
        let secret: ClusterSecret = std::fs::read_to_string(self.secret())?.trim().parse()?;
        Ok(Client::new(&[address], &TlsIdentity::mint(&secret, EndpointKind::Client, [7; 32])?)?)
    }

    fn start(&mut self, command: &mut Command) -> Result<()> {
        let log = File::create(self.log(self.processes.len()))?;
        let program = command.get_program().to_string_lossy().into_owned();
        let process = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        self.processes
            .push(process.with_context(|| format!("cannot start {program}; check that it is installed"))?);
        Ok(())
    }

    /// Retries `ready` until it succeeds. On timeout, prints the processes' logs and fails.
    async fn wait_until(&self, ready: impl AsyncFn() -> Result<()>) -> Result<()> {
        let mut last_error = None;
        let attempts = timeout(STARTUP_TIMEOUT, async {
            while let Err(error) = ready().await {
                last_error = Some(error);
                sleep(POLL_INTERVAL).await;
            }
        });
        if attempts.await.is_err() {
            let error = last_error.unwrap_or_else(|| anyhow::anyhow!("the cluster is not responding"));
            for process in 0..self.processes.len() {
                eprint!("{}", std::fs::read_to_string(self.log(process))?);
            }
            return Err(error.context(format!("{} did not start: its logs are above", self.kind.name())));
        }
        Ok(())
    }
}

/// Returns addresses with currently unused ports, for programs that cannot choose a port themselves.
fn free_ports(count: usize) -> Result<Vec<SocketAddr>> {
    let listeners: Vec<_> =
        (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect::<Result<_, _>>()?;
    Ok(listeners.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?)
}
