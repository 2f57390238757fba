//! The clusters: each is a few processes in a temporary directory, which end with it.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use bytes::BytesMut;
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::wire::MemberState;
use chinwag_client::{Client, ClusterSecret, Credential, Role};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;

use crate::stores::{Store, command, reply};

const MEMBERS: usize = 3;
/// etcd votes before it serves.
const PATIENCE: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(50);
const CHINWAG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/pgo/chinwag");

/// What is asked, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Chinwag,
    ChinwagHttp,
    ChinwagHttp2,
    Registers,
    Etcd,
    EtcdHttp,
    Redis,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Chinwag => "chinwag",
            Self::ChinwagHttp => "HTTP/1.1",
            Self::ChinwagHttp2 => "HTTP/2",
            Self::Registers => "registers",
            Self::Etcd => "etcd",
            Self::EtcdHttp => "etcd HTTP",
            Self::Redis => "Redis",
        }
    }
}

pub struct Cluster {
    pub kind: Kind,
    pub addresses: Vec<SocketAddr>,
    /// Where it takes HTTP.
    web: Vec<SocketAddr>,
    processes: Vec<Child>,
    directory: TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // One that has ended already has nothing to say.
            process.kill().and_then(|()| process.wait()).ok();
        }
    }
}

impl Cluster {
    pub async fn chinwag() -> Result<Self> {
        Self::new(Kind::Chinwag, MEMBERS)?.start_chinwag().await
    }

    pub async fn start_chinwag(self) -> Result<Self> {
        let program = std::env::var_os("CHINWAG").unwrap_or_else(|| CHINWAG.into());
        ensure!(
            Path::new(&program).exists(),
            "build chinwag first, with deploy/build.sh, or name a binary in CHINWAG"
        );
        let mut cluster = self;
        let secret = cluster.secret();
        let made = Command::new(&program)
            .args(["secret", "new", "--out"])
            .arg(&secret)
            .stderr(Stdio::null())
            .status()?;
        ensure!(made.success(), "no secret could be made");
        let [first, ..] = cluster.addresses[..] else { unreachable!("there are three") };
        for (number, address) in cluster.addresses.clone().into_iter().enumerate() {
            let mut command = Command::new(&program);
            command.args(["node", "--name", &format!("member{number}"), "--listen", &address.to_string()]);
            command.arg("--secret").arg(&secret).arg("--data").arg(cluster.data(number));
            command.args(["--http", &cluster.web[number].to_string()]);
            if number > 0 {
                command.args(["--seed", &first.to_string()]);
            }
            cluster.start(&mut command)?;
        }
        for &address in &cluster.addresses {
            cluster
                .until(async || {
                    let client = cluster.client(address)?;
                    let members = client.members().await?;
                    let alive = members.iter().filter(|it| it.state == MemberState::Alive).count();
                    ensure!(alive == cluster.addresses.len(), "{alive} members are alive");
                    ensure!(client.ring().await?.members.len() == alive, "not all are admitted");
                    ensure!(client.status().await?.under_way.is_empty(), "partitions move");
                    Ok(())
                })
                .await?;
        }
        Ok(cluster)
    }

    /// The same, asked in another way.
    pub fn asked_as(mut self, kind: Kind) -> Self {
        self.kind = kind;
        self
    }

    /// chinwag, asked in a bucket of registers.
    pub async fn registers() -> Result<Self> {
        let mut cluster = Self::chinwag().await?;
        cluster.kind = Kind::Registers;
        let bucket =
            BucketSettings { name: "r".to_owned(), kind: Some(BucketKind::Register), ..Default::default() };
        cluster.client(cluster.addresses[0])?.create_bucket(bucket).await?;
        Ok(cluster)
    }

    pub async fn etcd() -> Result<Self> {
        let mut cluster = Self::new(Kind::Etcd, MEMBERS)?;
        let url = |address: &SocketAddr| format!("http://{address}");
        let peers = free_ports(MEMBERS)?;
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
            .until(async || {
                let store = cluster.connect(0, None).await?;
                for member in 0..MEMBERS {
                    store.session(member).await?.put(0, "ready?".into()).await?;
                }
                Ok(())
            })
            .await?;
        Ok(cluster)
    }

    pub async fn redis() -> Result<Self> {
        let mut cluster = Self::new(Kind::Redis, MEMBERS)?;
        let [first, ..] = cluster.addresses[..] else { unreachable!("there are three") };
        for (number, address) in cluster.addresses.clone().into_iter().enumerate() {
            let mut server = Command::new("redis-server");
            server.args(["--port", &address.port().to_string(), "--bind", "127.0.0.1", "--save", ""]);
            server.arg("--dir").arg(cluster.directory.path());
            if number > 0 {
                server.args(["--replicaof", "127.0.0.1", &first.port().to_string()]);
            }
            cluster.start(&mut server)?;
        }
        cluster
            .until(async || {
                let (mut stream, mut received) = (TcpStream::connect(first).await?, BytesMut::new());
                tokio::io::AsyncWriteExt::write_all(&mut stream, &command(&[b"SET", b"ready?", b""])).await?;
                tokio::io::AsyncWriteExt::write_all(&mut stream, &command(&[b"WAIT", b"2", b"100"])).await?;
                reply(&mut stream, &mut received).await?;
                ensure!(reply(&mut stream, &mut received).await? == 2, "the replicas are not there yet");
                Ok(())
            })
            .await?;
        Ok(cluster)
    }

    /// New connections, for loads on so many keys. chinwag has so many `clients`, or else one for each member.
    pub async fn connect(&self, keys: usize, clients: Option<usize>) -> Result<Store> {
        Ok(match self.kind {
            Kind::Chinwag => {
                let clients = self
                    .addresses
                    .iter()
                    .cycle()
                    .take(clients.unwrap_or(self.addresses.len()))
                    .map(|&address| self.client(address))
                    .collect::<Result<_>>()?;
                let contexts = (0..keys).map(|_| Mutex::default()).collect();
                Store::Chinwag { clients, contexts: Arc::new(contexts) }
            }
            Kind::Registers => Store::Registers(
                self.addresses.iter().map(|&it| Ok(self.client(it)?.bucket("r"))).collect::<Result<_>>()?,
            ),
            Kind::ChinwagHttp => {
                Store::Http(self.web.clone(), Some(Arc::new((0..keys).map(|_| Mutex::default()).collect())))
            }
            Kind::ChinwagHttp2 => {
                let mut connections = Vec::new();
                for &address in &self.web {
                    let stream = TcpStream::connect(address).await?;
                    stream.set_nodelay(true)?;
                    let (requests, driver) = h2::client::handshake(stream).await?;
                    tokio::spawn(driver);
                    connections.push(requests);
                }
                Store::Http2(connections, Arc::new((0..keys).map(|_| Mutex::default()).collect()))
            }
            Kind::EtcdHttp => Store::Http(self.addresses.clone(), None),
            Kind::Etcd => {
                let mut channels = Vec::new();
                // Two for each, as one HTTP/2 connection is a bottleneck.
                for address in self.addresses.iter().chain(&self.addresses) {
                    let endpoint = Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true);
                    channels.push(endpoint.connect().await?);
                }
                Store::Etcd(channels)
            }
            Kind::Redis => Store::Redis(self.addresses[0].to_string()),
        })
    }

    /// The CPU time of all its processes (proc(5): fields 14 and 15, in ticks of 10 ms).
    pub fn cpu(&self) -> Result<Duration> {
        let mut ticks = 0;
        for process in &self.processes {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.id()))?;
            let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
            ticks += fields.skip(11).take(2).filter_map(|it| it.parse::<u64>().ok()).sum::<u64>();
        }
        Ok(Duration::from_millis(ticks * 10))
    }

    /// Waits until nothing is left to do in the background, and returns the CPU time that this took.
    pub async fn come_to_rest(&self) -> Result<Duration> {
        let began = self.cpu()?;
        loop {
            let before = self.cpu()?;
            sleep(POLL).await;
            if self.cpu()? == before {
                return Ok(before - began);
            }
        }
    }

    /// The most memory that any of its processes has in MiB: `VmRSS` now, `VmHWM` ever.
    pub fn memory(&self, field: &str) -> Result<u64> {
        self.processes.iter().try_fold(0, |most, process| {
            let status = std::fs::read_to_string(format!("/proc/{}/status", process.id()))?;
            let kib = status.lines().find_map(|it| it.strip_prefix(field)?.split_whitespace().nth(1));
            Ok((kib.context("a member has ended")?.parse::<u64>()? >> 10).max(most))
        })
    }

    /// The data directory of a member.
    pub fn data(&self, member: usize) -> std::path::PathBuf {
        self.directory.path().join(member.to_string())
    }

    /// One of which nothing runs yet.
    pub fn new(kind: Kind, members: usize) -> Result<Self> {
        Ok(Self {
            kind,
            addresses: free_ports(members)?,
            web: free_ports(members)?,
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
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
        Ok(Client::new(&[address], &Credential::mint(&secret, Role::Client, [7; 32], now)?)?)
    }

    fn start(&mut self, command: &mut Command) -> Result<()> {
        let log = File::create(self.log(self.processes.len()))?;
        let program = command.get_program().to_string_lossy().into_owned();
        let process = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        self.processes
            .push(process.with_context(|| format!("{program} cannot be started: is it installed?"))?);
        Ok(())
    }

    /// Tries again until it succeeds.
    async fn until(&self, ready: impl AsyncFn() -> Result<()>) -> Result<()> {
        let mut last = None;
        let tried = timeout(PATIENCE, async {
            while let Err(error) = ready().await {
                last = Some(error);
                sleep(POLL).await;
            }
        });
        if tried.await.is_err() {
            let why = last.unwrap_or_else(|| anyhow::anyhow!("it does not answer"));
            for process in 0..self.processes.len() {
                eprint!("{}", std::fs::read_to_string(self.log(process))?);
            }
            return Err(why.context(format!("{} did not start: its logs are above", self.kind.name())));
        }
        Ok(())
    }
}

/// Ports that nobody uses now, for programs that cannot be told to choose their own.
fn free_ports(count: usize) -> Result<Vec<SocketAddr>> {
    let taken: Vec<_> =
        (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect::<Result<_, _>>()?;
    Ok(taken.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?)
}
