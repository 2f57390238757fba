//! Measures the speed of the simulation in virtual seconds per CPU second, by number of nodes and load, on a
//! network that loses 1 % of its packets. Run with `cargo bench -p chinwag-observer --bench simulation`.
//!
//! Clients send reads and read-modify-writes at `quorum`. Each client request causes several requests between
//! nodes, and the cost depends on the total, so the goal is stated for a total of 600 requests per second.

#![expect(
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a benchmark prints what it measures, or fails"
)]

use std::time::Duration;

use chinwag_fuzz_net::Scenario;
use chinwag_history::history::ConsistencyLevel;
use chinwag_observer::experiment::{ClusterPlan, ClusterShape, Experiment};
use chinwag_observer::workload::{Workload, WorkloadKeys};

const VIRTUAL_SECONDS: f64 = 60.0;
const SCENARIO: &str = "name = \"speed\"\ndescription = \"1 % loss\"\nseed = 1\nduration = \"60s\"\n\
    [links]\nlatency = { log_normal = { median = \"3ms\", sigma = 0.5, cap = \"50ms\" } }\ndrop = 0.01\n";
/// The target speed for ten nodes at 600 requests per second.
const GOAL: f64 = 50.0;
/// The planned operations per second. The first load causes about 600 requests per second in total, and the
/// second about 600 client requests alone.
const LOADS: [f64; 2] = [107.0, 400.0];

fn main() {
    println!(
        "members  client requests/s  all requests/s  packets/request  CPU us/request  virtual s per CPU s"
    );
    for nodes in [4, 8, 10, 20] {
        for load in LOADS {
            run(nodes, load);
        }
    }
}

fn run(nodes: u16, load: f64) {
    let before = cpu_seconds();
    let results = experiment(nodes, load).simulate(&mut |_| {}).unwrap();
    let cpu_secs = cpu_seconds() - before;
    assert!(results.violations.is_empty(), "{:?}", results.violations);
    let clients = to_f64(u64::try_from(results.history.operations.len()).unwrap());
    let peer_requests: u64 = results.activity.values().map(|it| it.peer_requests).sum();
    let packets: u64 = results.links.iter().map(|it| it.stats.sent).sum();
    let requests = clients + to_f64(peer_requests);
    let goal = if nodes == 10 && load == LOADS[0] { format!("  (goal {GOAL:.0})") } else { String::new() };
    println!(
        "{nodes:>7}  {:>17.0}  {:>14.0}  {:>15.1}  {:>14.1}  {:>19.1}{goal}",
        clients / VIRTUAL_SECONDS,
        requests / VIRTUAL_SECONDS,
        to_f64(packets) / requests,
        cpu_secs * 1e6 / requests,
        VIRTUAL_SECONDS / cpu_secs,
    );
}

fn experiment(nodes: u16, load: f64) -> Experiment {
    let keys: Vec<String> = (0..256).map(|key| format!("key{key}")).collect();
    let workload = Workload {
        clients: 64,
        rate: load,
        reads: 0.5,
        deletes: 0.0,
        context_share: 1.0,
        consistency: vec![(ConsistencyLevel::Quorum, 1.0)],
        ..Workload::new(WorkloadKeys::uniform(keys.clone()).unwrap(), 1)
    };
    let cluster = ClusterPlan {
        anti_entropy: Some(Duration::from_secs(10)),
        ..ClusterPlan::new(ClusterShape::Nodes(nodes))
    };
    let scenario = Scenario::parse(SCENARIO).unwrap();
    Experiment { cluster, scenario, workload, keys, seed: 1, configuration: serde_json::Value::Null }
}

fn to_f64(count: u64) -> f64 {
    f64::from(u32::try_from(count).unwrap())
}

/// Returns the CPU time that this process has used, in seconds (proc(5): fields 14 and 15, in ticks of 10
/// ms).
fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields = stat.rsplit(')').next().unwrap().split_whitespace();
    fields.skip(11).take(2).map(|ticks| ticks.parse::<f64>().unwrap() / 100.0).sum()
}
