//! Benchmark of the faulty socket's overhead: bulk QUIC throughput over loopback per second of CPU time,
//! compared with a bare socket.
//!
//! `cargo bench -p chinwag-fuzz-net --bench wrapped [-- MIB]` transfers `MIB` mebibytes per round (default
//! 256). Both endpoints run on one thread, whose CPU time is read from Linux's `/proc`. The socket kinds are
//! interleaved, so that a slowdown of the machine affects all of them.

use chinwag_fuzz_net::{FaultTable, FaultySocket, LinkFaults, NodeSelector};
use pinned::{SERVER_NAME, configs};
use quinn::{AsyncUdpSocket, Connection, Endpoint, Runtime, TokioRuntime, TransportConfig, VarInt};
use std::error::Error;
use std::fs;
use std::io::{self, Write};
use std::sync::Arc;

#[path = "../tests/it/pinned.rs"]
#[expect(clippy::unwrap_used, reason = "shared with the tests, where it may")]
mod pinned;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const ROUNDS: usize = 9;
const MIB: usize = 1 << 20;
/// The stream receive window and the send window, large enough that flow control never stalls the transfer.
const WINDOW: u32 = 8 << 20;

#[derive(Clone, Copy, Debug, PartialEq)]
enum SocketKind {
    Bare,
    Wrapped,
    Evaluated,
}

const KINDS: [(SocketKind, &str); 3] = [
    (SocketKind::Bare, "bare"),
    (SocketKind::Wrapped, "wrapped, no fault active"),
    (SocketKind::Evaluated, "wrapped, every packet judged and left alone"),
];

fn main() -> Result<()> {
    let mib = std::env::args().filter_map(|argument| argument.parse().ok()).next().unwrap_or(256);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut out = io::stdout().lock();
    writeln!(out, "{ROUNDS} rounds of {mib} MiB each over loopback; medians of MB per second of CPU time\n")?;
    let mut speeds = KINDS.map(|_| Vec::new());
    for round in 0..=ROUNDS {
        for (&(kind, _), speeds) in KINDS.iter().zip(&mut speeds) {
            let speed = runtime.block_on(throughput(kind, mib))?;
            // The first round warms up.
            if round > 0 {
                speeds.push(speed);
            }
        }
    }
    // Each ratio compares measurements from the same round.
    let bare = speeds[0].clone();
    for (&(_, label), speeds) in KINDS.iter().zip(&speeds) {
        let ratios = speeds.iter().zip(&bare).map(|(speed, bare)| speed / bare).collect();
        writeln!(out, "{label:45} {:8.0} {:8.3} of bare", median(speeds.clone()), median(ratios))?;
    }
    Ok(writeln!(out, "\ngoal: no less than 0.98 of bare while no fault is active")?)
}

/// Returns the throughput in megabytes per second of CPU time.
async fn throughput(kind: SocketKind, mib: usize) -> Result<f64> {
    let table = FaultTable::new(1);
    if kind == SocketKind::Evaluated {
        let harmless = LinkFaults { mtu: Some(1 << 16), ..LinkFaults::default() };
        table.set_links(&NodeSelector::All, &NodeSelector::All, harmless);
    }
    let sender = endpoint(kind, &table, 0)?;
    let receiver = endpoint(kind, &table, 1)?;
    let (from, to) = tokio::try_join!(biased; dial(&sender, &receiver), accept(&receiver))?;
    let before = cpu_seconds()?;
    tokio::try_join!(biased; send(&from, mib), receive(&to, mib))?;
    Ok((mib * MIB) as f64 / 1e6 / (cpu_seconds()? - before))
}

fn endpoint(kind: SocketKind, table: &FaultTable, node: u64) -> Result<Endpoint> {
    let mut transport = TransportConfig::default();
    transport.stream_receive_window(VarInt::from_u32(WINDOW)).send_window(WINDOW.into());
    let configs = configs(1, node, 0, transport);
    let bare = TokioRuntime.wrap_udp_socket(std::net::UdpSocket::bind("127.0.0.1:0")?)?;
    let socket: Arc<dyn AsyncUdpSocket> = match kind {
        SocketKind::Bare => bare,
        SocketKind::Wrapped | SocketKind::Evaluated => {
            FaultySocket::wrap(bare, table, &format!("node{node}"))?
        }
    };
    let runtime = Arc::new(TokioRuntime);
    let mut endpoint =
        Endpoint::new_with_abstract_socket(configs.endpoint, Some(configs.server), socket, runtime)?;
    endpoint.set_default_client_config(configs.client);
    Ok(endpoint)
}

async fn dial(from: &Endpoint, to: &Endpoint) -> Result<Connection> {
    Ok(from.connect(to.local_addr()?, SERVER_NAME)?.await?)
}

async fn accept(endpoint: &Endpoint) -> Result<Connection> {
    Ok(endpoint.accept().await.ok_or("the endpoint is closed")?.await?)
}

async fn send(connection: &Connection, mib: usize) -> Result<()> {
    let chunk = bytes::Bytes::from(vec![1; MIB]);
    let mut stream = connection.open_uni().await?;
    for _ in 0..mib {
        stream.write_chunk(chunk.clone()).await?;
    }
    stream.finish()?;
    stream.stopped().await?;
    Ok(())
}

async fn receive(connection: &Connection, mib: usize) -> Result<()> {
    let mut stream = connection.accept_uni().await?;
    let mut received = 0;
    while let Some(chunk) = stream.read_chunk(MIB, true).await? {
        received += chunk.bytes.len();
    }
    if received == mib * MIB { Ok(()) } else { Err("bytes are missing".into()) }
}

/// Returns this thread's CPU time in seconds. The first field of `schedstat` is in nanoseconds.
fn cpu_seconds() -> Result<f64> {
    let schedstat = fs::read_to_string("/proc/thread-self/schedstat")?;
    let on_cpu = schedstat.split_whitespace().next().ok_or("the kernel counts no CPU time")?;
    Ok(on_cpu.parse::<f64>()? / 1e9)
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
