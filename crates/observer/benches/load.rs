//! Measures the cost of the load generator: the throughput and CPU time per operation of one process, against
//! a server that responds immediately, over real QUIC on 127.0.0.1. Run with `cargo bench -p chinwag-observer
//! --bench load`.
//!
//! The server runs on its own thread and answers each get or put with a prebuilt response, so the benchmark
//! measures only the observer: planning, timers, client and history. The goal is 50,000 operations per second
//! on one core.
//!
//! With a number of operations after `--`, it makes one run of that length, streams the history to a file,
//! computes the metrics, and reports the peak memory. Ten million operations must fit in 1 GiB.

#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a benchmark prints what it measures, or fails, and its certificates are of today"
)]

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use chinwag_client::wire::{
    CausalMetadata, GetResponse, PutResponse, Request, Response, WireDot, WireSibling,
};
use chinwag_client::{Client, ClusterSecret, EndpointKind, TlsIdentity};
use chinwag_history::history::HistoryHeader;
use chinwag_history::metrics::{MetricsSettings, measure};
use chinwag_history::pacing::PacingStats;
use chinwag_observer::experiment::{
    DriverConfig, HistoryStorage, NodeClient, PreloadedRecords, Recorder, drive,
};
use chinwag_observer::workload::{ArrivalProcess, ValueSize, Workload, WorkloadKeys, YcsbWorkload};
use chinwag_protocol::codec;
use chinwag_protocol::frame::{Frame, FrameReader, frame_writer};
use tokio::runtime::Runtime;
use tokio::time::Instant;

const SECONDS: u64 = 5;
/// The target throughput, in operations per second.
const GOAL: f64 = 50_000.0;
/// The memory limit of a long run.
const GOAL_MIB: f64 = 1024.0;

fn main() {
    let (sender, addresses) = mpsc::channel();
    std::thread::spawn(move || runtime().block_on(serve(&sender)));
    let address = addresses.recv().unwrap();
    if let Some(operations) = std::env::args().find_map(|argument| argument.parse().ok()) {
        return long_run(address, operations);
    }
    println!(
        "100-byte values, half gets and half puts, {SECONDS} s each, CPU of the observer's thread alone"
    );
    println!(
        "load          sessions  planned/s  answered/s  CPU us/op  core %  late %  behind %  lateness p50/p99 ms  \
         latency p50/p99 ms"
    );
    for (rate, clients) in [(10_000.0, 256), (GOAL, 1024), (60_000.0, 1024)] {
        let load = Workload { rate, clients, ..load() };
        run(&format!("open {rate:.0}"), address, load);
    }
    for clients in [1, 64, 512] {
        let arrivals = ArrivalProcess::Closed { think: Duration::ZERO };
        run("closed", address, Workload { arrivals, clients, ..load() });
    }
}

fn load() -> Workload {
    let keys = (0..10_000).map(|key| format!("key{key}")).collect();
    let workload = Workload::new(WorkloadKeys::zipfian(keys).unwrap(), 1);
    Workload { value_bytes: ValueSize::Fixed(100), ..YcsbWorkload::A.apply_to(workload) }
}

fn run(name: &str, address: SocketAddr, load: Workload) {
    let rate = load.rate;
    let sessions = load.clients;
    let arrivals = load.arrivals;
    let recorder = Recorder::new(&HistoryStorage::Memory, HistoryHeader::default()).unwrap();
    let (pacing, cpu_secs, elapsed_secs) =
        generate_load(address, load, Duration::from_secs(SECONDS), &recorder);
    let (history, compact_history) = recorder.finish().unwrap();
    let pacing_summary = pacing.summary(&compact_history);
    let operations = to_f64(history.operations.len());
    let unanswered = history.operations.iter().filter(|op| !op.is_answered()).count();
    let mut latencies: Vec<u64> =
        history.operations.iter().filter_map(|op| Some(op.done? - op.intended)).collect();
    latencies.sort_unstable();
    let latency = |percentile: usize| latencies[(latencies.len() - 1) * percentile / 100] as f64 / 1e6;
    let planned = match arrivals {
        ArrivalProcess::Closed { .. } => "-".to_owned(),
        ArrivalProcess::Poisson | ArrivalProcess::Fixed => format!("{rate:.0}"),
    };
    println!(
        "{name:<12}  {sessions:>8}  {planned:>9}  {:>10.0}  {:>9.1}  {:>6.0}  {:>6.2}  {:>8.2}  {:>8.2} / {:>8.2}  \
         {:>8.2} / {:>7.2}",
        operations / elapsed_secs,
        cpu_secs * 1e6 / operations,
        cpu_secs * 100.0 / elapsed_secs,
        pacing_summary.late as f64 * 100.0 / operations,
        pacing_summary.behind as f64 * 100.0 / operations,
        pacing_summary.lateness_p50_ms.unwrap_or(0.0),
        pacing_summary.lateness_p99_ms.unwrap_or(0.0),
        latency(50),
        latency(99),
    );
    if unanswered > 0 {
        println!("{:12}  {unanswered} operations got no answer within a second", "");
    }
    if let Some(why) = pacing_summary.bottleneck() {
        println!("{:12}  the load generator was the bottleneck: {why}", "");
    }
}

/// Drives the workload. Returns its pacing, this thread's CPU time and the elapsed time, both in seconds.
fn generate_load(
    address: SocketAddr,
    load: Workload,
    duration: Duration,
    recorder: &Recorder,
) -> (PacingStats, f64, f64) {
    runtime().block_on(async {
        let client = Client::new(&[address], &credential(EndpointKind::Client)).unwrap();
        // Complete the handshake before measuring.
        client.get("0").await.unwrap();
        let clients = [NodeClient { node: "null".to_owned(), client }];
        let plan = load.plan().unwrap();
        let before = cpu_seconds();
        let start = Instant::now();
        let config = DriverConfig {
            zero: start,
            start,
            duration,
            writes_until: duration,
            timeout: Duration::from_secs(1),
            finished: Arc::default(),
            recorder: recorder.clone(),
        };
        let pacing = drive(plan, &clients, PreloadedRecords::default(), config).await.unwrap();
        clients[0].client.close().await;
        (pacing, cpu_seconds() - before, start.elapsed().as_secs_f64())
    })
}

fn long_run(address: SocketAddr, operations: u64) {
    const RATE: f64 = 30_000.0;
    let path = std::env::temp_dir().join(format!("chinwag-load-{}.jsonl", std::process::id()));
    let recorder = Recorder::new(&HistoryStorage::File(path.clone()), HistoryHeader::default()).unwrap();
    // Each session caches a context for every key it has used, and that memory should not be attributed to
    // the history.
    let keys = (0..10_000).map(|key| format!("key{key}")).collect();
    let load = Workload { rate: RATE, clients: 64, keys: WorkloadKeys::uniform(keys).unwrap(), ..load() };
    let duration = Duration::from_secs_f64(operations as f64 / RATE);
    let (pacing, cpu_secs, elapsed_secs) = generate_load(address, load, duration, &recorder);
    let (_, compact_history) = recorder.finish().unwrap();
    let len = to_f64(compact_history.len());
    println!(
        "{len} operations made in {elapsed_secs:.0} s with {cpu_secs:.0} s of CPU, {} never sent",
        pacing.unsent
    );
    println!(
        "history   {:>6.0} MB in its file, {:>5.0} MiB of memory at most so far",
        file_mb(&path),
        peak_mib()
    );
    let before = cpu_seconds();
    let measured = measure(&compact_history, &MetricsSettings::default());
    println!(
        "measured  {:>6.1} s of CPU, {} of {} reads stale",
        cpu_seconds() - before,
        measured.stale.rate.count,
        measured.stale.rate.n
    );
    println!("in all    {:>6.0} MiB of memory (goal {GOAL_MIB:.0})", peak_mib());
    std::fs::remove_file(&path).unwrap();
}

fn file_mb(path: &Path) -> f64 {
    std::fs::metadata(path).unwrap().len() as f64 / 1e6
}

/// Returns the peak resident memory of this process, in MiB.
fn peak_mib() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<f64>().unwrap() / 1024.0
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

fn credential(role: EndpointKind) -> TlsIdentity {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    TlsIdentity::mint(&ClusterSecret::from_bytes([7; 32]), role, [8; 32], now).unwrap()
}

/// Responds immediately to every request on every connection.
async fn serve(address: &mpsc::Sender<SocketAddr>) {
    let crypto = Arc::new(credential(EndpointKind::Member).quic_server().unwrap());
    let config = quinn::ServerConfig::with_crypto(crypto);
    let endpoint = quinn::Endpoint::server(config, SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
    address.send(endpoint.local_addr().unwrap()).unwrap();
    while let Some(incoming) = endpoint.accept().await {
        tokio::spawn(async move {
            let Ok(connection) = incoming.await else { return };
            while let Ok((send, recv)) = connection.accept_bi().await {
                let (writer, writing) = frame_writer(send);
                tokio::spawn(writing);
                tokio::spawn(async move {
                    let (get_response, put_response) = canned_responses();
                    let mut reader = FrameReader::new(recv);
                    while let Ok(Some(Frame { call, body })) = reader.next().await {
                        let is_put = matches!(codec::decode(&body), Ok(Request::Put { .. }));
                        let body = if is_put { put_response.clone() } else { get_response.clone() };
                        writer.send(Frame { call, body }).await.unwrap();
                    }
                });
            }
        });
    }
}

/// Returns the encoded responses that a node of a three-node cluster would give to a get of a 100-byte value
/// and to a put.
fn canned_responses() -> (Bytes, Bytes) {
    let dot: WireDot = (7, 3);
    let replicas = || vec!["node0".to_owned(), "node1".to_owned()];
    let context = Bytes::from_static(&[9; 40]);
    let get_response = GetResponse {
        session: Default::default(),
        staleness: None,
        waited: None,
        siblings: vec![WireSibling { dot, value: vec![b'x'; 100].into() }],
        context: context.clone(),
        metadata: Some(CausalMetadata {
            vv: vec![dot],
            dots: Vec::new(),
            tombstones: Vec::new(),
            replicas: replicas(),
        }),
    };
    let put_response = PutResponse { session: Default::default(), context, dot, replicas: replicas() };
    (codec::encode(&Response::Get(get_response)), codec::encode(&Response::Put(put_response)))
}

fn to_f64(count: usize) -> f64 {
    f64::from(u32::try_from(count).unwrap())
}

/// Returns the CPU time that this thread has used, in seconds (proc(5): fields 14 and 15, in ticks of 10 ms).
fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
    let fields = stat.rsplit(')').next().unwrap().split_whitespace();
    fields.skip(11).take(2).map(|ticks| ticks.parse::<f64>().unwrap() / 100.0).sum()
}
