//! Tests whether advice that is marked "meets" does so in independent runs, in 20 varied experiments.
//!
//! `cargo bench -p chinwag-observer --bench advice -- FIRST_SEED` checks each recommendation twice, with seeds that
//! the advisor did not use. One run has probes. The other is an ordinary run without probes, of whose reads those
//! count that followed a write most closely, but not before the target's delay.

#![expect(
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a benchmark prints what it measures, or fails"
)]

use std::time::Duration;

use chinwag_history::metrics::StalenessChecker;
use chinwag_history::text::percent;
use chinwag_observer::advise::{AdviceQuery, AdviceVerdict};
use chinwag_observer::batch::BatchRunner;
use chinwag_observer::experiment::RunOptions;
use chinwag_observer::spec::{ExperimentFile, ExperimentSpec, SamplingPlan};

/// The number of an ordinary run's reads that are checked.
const CLOSEST_READS: usize = 100;

/// The name, the target fraction, the delay in milliseconds and the experiment file of each case.
const CASES: [(&str, f64, u64, &str); 20] = [
    ("data center", 0.95, 2, "topology.nodes = 3\nlinks.latency = '200us'"),
    ("immediate reads", 0.9, 0, "topology.nodes = 3\nworkload = { records = 2 }\nlinks.latency = '2ms'"),
    ("just too early", 0.9, 17, "topology.nodes = 3\nlinks.latency = '20ms'"),
    ("just late enough", 0.95, 22, "topology.nodes = 3\nlinks.latency = '20ms'"),
    (
        "exponential links",
        0.9,
        40,
        "topology.nodes = 4\n\
         links.latency.exponential = { mean = '20ms', cap = '200ms' }",
    ),
    (
        "heavy tail",
        0.95,
        30,
        "topology.nodes = 5\nlinks.latency.log_normal = { median = '3ms', sigma = 1.2, cap = '200ms' }",
    ),
    ("packet loss", 0.9, 10, "topology.nodes = 3\nlinks = { latency = '5ms', drop = 0.05 }"),
    (
        "limited bandwidth",
        0.9,
        20,
        "topology.nodes = 3\n\
         workload = { value_bytes = 2000 }\n\
         links.bandwidth = { bytes_per_second = 300_000, queue_bytes = 500_000 }",
    ),
    (
        "slow node of eight",
        0.99,
        20,
        "topology.nodes = 8\n\
         workload = { records = 40 }\n\
         step = [{ at = '0s', links = { to = 'node5', latency = '100ms' } }]",
    ),
    (
        "one slow link",
        0.95,
        10,
        "topology.nodes = 3\n\
         step = [{ at = '1s', links = { from = 'node0', to = 'node1', latency = '80ms' } }]",
    ),
    (
        "crash",
        0.9,
        10,
        "topology.nodes = 4\nstep = [{ at = '1s', crash = 'node1' }, { at = '3s', restart = 'node1' }]",
    ),
    (
        "network partition",
        0.95,
        50,
        "topology.nodes = 3\n\
         step = [{ at = '2s', partition = [['node0'], ['node1', 'node2']] }, { at = '3s', heal = true }]",
    ),
    (
        "random crashes",
        0.9,
        10,
        "topology.nodes = 4\nnemesis = { quiet = '0s', crash = { per_minute = 30, mean = '300ms' } }",
    ),
    (
        "two regions",
        0.9,
        10,
        "topology.regions = [{ name = 'a', nodes = 2 }, { name = 'b', nodes = 2 }]\n\
         topology.rtt_ms = [[1, 60], [60, 1]]",
    ),
    (
        "closed loop",
        0.9,
        3,
        "topology.nodes = 3\n\
         workload = { arrivals = 'closed', clients = 3, think = '10ms' }\n\
         links.latency.exponential = { mean = '2ms', cap = '200ms' }",
    ),
    (
        "few writes",
        0.9,
        15,
        "topology.nodes = 3\n\
         workload = { workload = 'b' }\n\
         links.latency.uniform = { min = '1ms', max = '16ms' }",
    ),
    (
        "one preference list",
        0.8,
        5,
        "topology.nodes = 6\nworkload = { pattern = 'same_list' }\nlinks.latency = '10ms'",
    ),
    (
        "last writer wins",
        0.9,
        10,
        "topology.nodes = 3\n\
         workload = { workload = 'a' }\n\
         replication.kind = 'lww'\nlinks.latency.exponential = { mean = '5ms', cap = '200ms' }",
    ),
    ("counters", 0.9, 5, "topology.nodes = 3\nworkload = { workload = 'counters' }\nlinks.latency = '10ms'"),
    (
        "five replicas",
        0.9,
        10,
        "topology.nodes = 5\n\
         workload = { routing = 'random' }\n\
         replication.n = 5\nlinks.latency.exponential = { mean = '8ms', cap = '200ms' }",
    ),
];

fn main() {
    let first_seed: u64 = std::env::args().find_map(|argument| argument.parse().ok()).unwrap_or(1);
    let mut confirmed = 0;
    for (name, target_freshness, within_ms, text) in CASES {
        let file = ExperimentFile::parse(name, text).unwrap();
        let file = file.with_default("duration", "4s").with_default("rate", 250).with_default("records", 8);
        let seeds = format!("{first_seed}..{}", first_seed + 1).parse().unwrap();
        let query = AdviceQuery {
            target_freshness,
            read_delay: Duration::from_millis(within_ms),
            spec: file.resolve(&[]).unwrap(),
            only: None,
            sampling: SamplingPlan { seeds, ..SamplingPlan::default() },
        };
        let shortened = file.with_default("duration", format!("{:?}", query.sufficient_duration()));
        let advised = AdviceQuery { spec: shortened.resolve(&[]).unwrap(), ..query.clone() };
        let advice = BatchRunner::default().advise(&advised, &mut |_| {}).unwrap().pop().unwrap();
        let configuration = query.configuration(advice.candidate);
        let unused_seed = first_seed + query.sampling.max_seeds;
        let probed = configuration.sample(unused_seed).unwrap().freshness.unwrap();
        let probed = probed.fresh_probes as f64 / probed.probes as f64;
        let ordinary = fresh_without_probes(&configuration.spec, query.read_delay, unused_seed + 1);
        let holds = advice.verdict == AdviceVerdict::Meets
            && probed >= target_freshness
            && ordinary >= target_freshness;
        confirmed += usize::from(holds);
        let [target, probed, ordinary] = [target_freshness, probed, ordinary].map(Some).map(percent);
        println!(
            "{name:20} {target} after {within_ms:2} ms: {} {:?} with {}; probes {probed}, ordinary run {ordinary}{}",
            advice.candidate,
            advice.verdict,
            percent(advice.fresh),
            if holds { "" } else { "  NOT CONFIRMED" }
        );
    }
    println!("confirmed: {confirmed} of {}", CASES.len());
    assert!(confirmed + 1 >= CASES.len());
}

/// Returns the fraction of fresh reads among those that were sent soonest after `delay` since a write.
fn fresh_without_probes(spec: &ExperimentSpec, delay: Duration, seed: u64) -> f64 {
    let history = spec.experiment(seed).unwrap().simulate(RunOptions::default()).unwrap().compact_history;
    let mut reads = Vec::new();
    for (_, operations) in history.by_key() {
        let order = history.write_order(&operations);
        reads.extend(StalenessChecker::new(&order).verdicts());
    }
    reads.retain(|read| read.since_write_ns.map(Duration::from_nanos) >= Some(delay));
    reads.sort_by_key(|read| read.since_write_ns);
    reads.truncate(CLOSEST_READS);
    reads.iter().filter(|read| read.missing == 0).count() as f64 / reads.len() as f64
}
