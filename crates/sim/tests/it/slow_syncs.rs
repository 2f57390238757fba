//! Tests that no command waits for one sync after another, and that one slow disk delays no put.

mod many_keys;
mod one_slow_disk;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_fuzz_net::{Latency, LinkFaults, NodeSelector};
use chinwag_gateway::{Gateway, GatewayListener, GatewaySettings, Protocol};
use chinwag_node::membership::Partitions;
use chinwag_node::storage::{Commit, Engine, MemoryEngine, WriteBatch};
use chinwag_protocol::auth::Authorizer;
use chinwag_sim::{EngineInterceptor, InterceptedEngine};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::{Instant, sleep, sleep_until};

use crate::support::{TestNet, TestNode, client, quiet_config, until_converged};

const SYNC: Duration = Duration::from_millis(50);

/// A disk that syncs every write, with group commit, and whose speed a test can change.
#[derive(Debug)]
struct SyncingDisk {
    /// The duration of a sync, and the period of the last sync that was scheduled.
    state: Mutex<(Duration, Range<Instant>)>,
}

impl EngineInterceptor for SyncingDisk {
    fn commit(&self, inner: &dyn Engine, batch: WriteBatch) -> Commit {
        let (sync_time, last) = &mut *self.state.lock();
        let now = Instant::now();
        // Only a sync that has not begun can take the batch, so a burst of writes waits for two syncs.
        if !batch.is_empty() && last.start <= now {
            let start = last.end.max(now);
            *last = start..start + *sync_time;
        }
        let commit = inner.commit(batch);
        if last.end > now { commit.not_before(last.end, sleep_until(last.end)) } else { commit }
    }
}

/// The kinds of the Redis databases, by number.
const DATABASES: [BucketKind; 3] = [BucketKind::Typed, BucketKind::Lww, BucketKind::Register];

/// Nodes with N = 3, whose names are letters. Each kind of bucket has a bucket of its name.
struct Cluster {
    nodes: Vec<TestNode>,
    disks: Vec<Arc<SyncingDisk>>,
}

impl Cluster {
    async fn start(count: u8, partitions: u32) -> Self {
        let net = TestNet::new();
        let mut cluster = Self { nodes: Vec::new(), disks: Vec::new() };
        for name in ('a'..).take(count.into()) {
            let mut config = quiet_config(&name.to_string(), 3, &Vec::from_iter(&cluster.nodes));
            config.parameters.partitions = Partitions::new(partitions).unwrap();
            let state = Mutex::new((Duration::ZERO, Instant::now()..Instant::now()));
            let disk = Arc::new(SyncingDisk { state });
            let engine =
                InterceptedEngine { inner: Arc::new(MemoryEngine::new()), interceptor: disk.clone() };
            cluster.nodes.push(net.start(config, Arc::new(engine)).await);
            cluster.disks.push(disk);
        }
        until_converged(&Vec::from_iter(&cluster.nodes)).await;
        for kind in [BucketKind::Siblings, BucketKind::Lww, BucketKind::Typed, BucketKind::Register] {
            let db =
                DATABASES.into_iter().zip(0..).find_map(|(other, number)| (other == kind).then_some(number));
            let settings =
                BucketSettings { name: kind.to_string(), kind: Some(kind), db, ..BucketSettings::default() };
            cluster.client('a').admin().create_bucket(settings).await.unwrap();
        }
        until_converged(&Vec::from_iter(&cluster.nodes)).await;
        sleep(Duration::from_secs(2)).await;
        cluster
    }

    fn node(&self, name: char) -> &TestNode {
        &self.nodes[name as usize - 'a' as usize]
    }

    /// Returns a client of the bucket `lww` that sends all requests to one node.
    fn client(&self, name: char) -> Client {
        client(self.node(name)).bucket("lww")
    }

    /// Starts a gateway inside a node.
    fn gateway(&self, name: char) -> Gateway {
        let client = Client::in_process(self.node(name).in_process());
        let settings = GatewaySettings::new(client, Authorizer::new(|| Duration::ZERO));
        GatewayListener::bind(&[], None).unwrap().serve(settings)
    }

    fn set_sync_time(&self, names: &str, sync_time: Duration) {
        for name in names.bytes() {
            self.disks[usize::from(name - b'a')].state.lock().0 = sync_time;
        }
    }

    fn set_round_trip(&self, left: &str, right: &str, round_trip: Duration) {
        let [left, right] = [left, right].map(|names| NodeSelector::nodes(names.chars().map(String::from)));
        let faults = LinkFaults { latency: Latency::Fixed(round_trip / 2), ..LinkFaults::default() };
        self.nodes[0].net.faults().set_links(&left, &right, faults.clone());
        self.nodes[0].net.faults().set_links(&right, &left, faults);
    }
}

/// Returns the virtual time in which `request` succeeds.
async fn latency<T, E: std::fmt::Debug>(request: impl IntoFuture<Output = Result<T, E>>) -> Duration {
    let began = Instant::now();
    request.await.unwrap();
    began.elapsed()
}

/// Sends `commands` as one pipeline. Returns the replies, each of which must have one line, and the time that they have taken.
async fn pipeline(gateway: &Gateway, commands: &[String]) -> (Vec<String>, Duration) {
    let (reader, mut writer) = tokio::io::split(gateway.connect_in_memory(Protocol::Resp));
    let began = Instant::now();
    let encode = |command: &String| {
        let words = Vec::from_iter(command.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())));
        format!("*{}\r\n{}", words.len(), words.concat())
    };
    let input = String::from_iter(commands.iter().map(encode));
    let reading = async {
        let mut lines = BufReader::new(reader).lines();
        let mut replies = Vec::new();
        for _ in commands {
            replies.push(lines.next_line().await.unwrap().unwrap());
        }
        replies
    };
    let (written, replies) = tokio::join!(writer.write_all(input.as_bytes()), reading);
    written.unwrap();
    (replies, began.elapsed())
}
