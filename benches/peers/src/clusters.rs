//! The clusters: each is three processes in a temporary directory, which end with it.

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
const CHINWAG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/release/chinwag");

pub struct Cluster {
    pub name: &'static str,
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
        ensure!(Path::new(CHINWAG).exists(), "build chinwag first: cargo build --release");
        let mut cluster = Self::new("chinwag")?;
        let secret = cluster.secret();
        let made = Command::new(CHINWAG)
            .args(["secret", "new", "--out"])
            .arg(&secret)
            .stderr(Stdio::null())
            .status()?;
        ensure!(made.success(), "no secret could be made");
        let [first, ..] = cluster.addresses[..] else { unreachable!("there are three") };
        for (number, address) in cluster.addresses.clone().into_iter().enumerate() {
            let mut command = Command::new(CHINWAG);
            command.args(["node", "--name", &format!("member{number}"), "--listen", &address.to_string()]);
            command
                .arg("--secret")
                .arg(&secret)
                .arg("--data")
                .arg(cluster.directory.path().join(number.to_string()));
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
                    ensure!(alive == MEMBERS, "{alive} members are alive");
                    ensure!(client.status().await?.under_way.is_empty(), "partitions move");
                    Ok(())
                })
                .await?;
        }
        Ok(cluster)
    }

    /// The same, asked over HTTP.
    pub fn over_http(mut self) -> Self {
        self.name = if self.name == "etcd" { "etcd HTTP" } else { "chinwag HTTP" };
        self
    }

    /// chinwag, asked in a bucket of registers.
    pub async fn registers() -> Result<Self> {
        let mut cluster = Self::chinwag().await?;
        cluster.name = "registers";
        let bucket =
            BucketSettings { name: "r".to_owned(), kind: Some(BucketKind::Register), ..Default::default() };
        cluster.client(cluster.addresses[0])?.create_bucket(bucket).await?;
        Ok(cluster)
    }

    pub async fn etcd() -> Result<Self> {
        let mut cluster = Self::new("etcd")?;
        let url = |address: &SocketAddr| format!("http://{address}");
        let peers = free_ports()?;
        let all: Vec<_> =
            peers.iter().enumerate().map(|(number, peer)| format!("m{number}={}", url(peer))).collect();
        for (number, (address, peer)) in cluster.addresses.clone().iter().zip(&peers).enumerate() {
            let mut command = Command::new("etcd");
            command.args(["--name", &format!("m{number}"), "--initial-cluster", &all.join(",")]);
            command.args(["--listen-peer-urls", &url(peer), "--initial-advertise-peer-urls", &url(peer)]);
            command.args(["--listen-client-urls", &url(address), "--advertise-client-urls", &url(address)]);
            command.arg("--data-dir").arg(cluster.directory.path().join(number.to_string()));
            cluster.start(&mut command)?;
        }
        cluster
            .until(async || {
                let store = cluster.connect(0).await?;
                for member in 0..MEMBERS {
                    store.session(member).await?.put(0, "ready?".into()).await?;
                }
                Ok(())
            })
            .await?;
        Ok(cluster)
    }

    pub async fn redis() -> Result<Self> {
        let mut cluster = Self::new("Redis")?;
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

    /// New connections, for loads on so many keys.
    pub async fn connect(&self, keys: usize) -> Result<Store> {
        Ok(match self.name {
            "chinwag" => {
                let clients =
                    self.addresses.iter().map(|&address| self.client(address)).collect::<Result<_>>()?;
                let contexts = (0..keys).map(|_| Mutex::default()).collect();
                Store::Chinwag { clients, contexts: Arc::new(contexts) }
            }
            "registers" => Store::Registers(
                self.addresses.iter().map(|&it| Ok(self.client(it)?.bucket("r"))).collect::<Result<_>>()?,
            ),
            "chinwag HTTP" => {
                Store::Http(self.web.clone(), Some(Arc::new((0..keys).map(|_| Mutex::default()).collect())))
            }
            "etcd HTTP" => Store::Http(self.addresses.clone(), None),
            "etcd" => {
                let mut channels = Vec::new();
                // Two for each, as one HTTP/2 connection is a bottleneck.
                for address in self.addresses.iter().chain(&self.addresses) {
                    let endpoint = Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true);
                    channels.push(endpoint.connect().await?);
                }
                Store::Etcd(channels)
            }
            _ => Store::Redis(self.addresses[0].to_string()),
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

    fn new(name: &'static str) -> Result<Self> {
        Ok(Self {
            name,
            addresses: free_ports()?,
            web: free_ports()?,
            processes: Vec::new(),
            directory: tempfile::tempdir()?,
        })
    }

    fn secret(&self) -> std::path::PathBuf {
        self.directory.path().join("cluster.secret")
    }

    pub fn client(&self, address: SocketAddr) -> Result<Client> {
        let secret: ClusterSecret = std::fs::read_to_string(self.secret())?.trim().parse()?;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
        Ok(Client::new(&[address], &Credential::mint(&secret, Role::Client, [7; 32], now)?)?)
    }

    fn start(&mut self, command: &mut Command) -> Result<()> {
        let log = File::create(self.directory.path().join(format!("{}.log", self.processes.len())))?;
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
            return Err(why.context(format!("{} did not start", self.name)));
        }
        Ok(())
    }
}

/// Ports that nobody uses now, for programs that cannot be told to choose their own.
fn free_ports() -> Result<Vec<SocketAddr>> {
    let taken: Vec<_> =
        (0..MEMBERS).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect::<Result<_, _>>()?;
    Ok(taken.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?)
}
