//! Compares predicted with measured staleness on the grid of the PBS paper (Bailis et al., "Probabilistically
//! Bounded Staleness for Practical Partial Quorums", VLDB 2012, section 5.2). Delays are exponential, with a
//! mean of 5, 10 or 20 ms for write requests and 2, 5 or 10 ms for the other three. There are three replicas,
//! 50,000 writes per cell at R = W = 1, and t ranges from 1 to 199 ms.
//!
//! The cluster is simulated and its delays are injected below QUIC. Predictions use only the delays that the
//! nodes traced. A number after `--` sets the number of writes:
//!
//! ```text
//! cargo bench -p chinwag-observer --bench pbs -- 5000
//! ```

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a benchmark prints what it measures, and how far it is"
)]

#[path = "../tests/it/validation.rs"]
mod validation;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use chinwag_history::history::ConsistencyLevel;
use chinwag_history::predict::{
    ComparisonSettings, FreshnessComparison, MeasuredDelays, PbsComparison, TimeBinning,
};
use parking_lot::Mutex;

use self::validation::{MAX_READ_DELAY_MS, ModelValidation, ReadSchedule};

const WRITE_MEANS_MS: [u64; 3] = [5, 10, 20];
const OTHER_MEANS_MS: [u64; 3] = [2, 5, 10];
/// The range of times since a write at which reads are compared.
const T_MS: RangeInclusive<u64> = 1..=199;
/// The number of writes per cell at R = W = 1.
const WRITES: u64 = 50_000;
/// The runs of each cell: R, W, the fraction of the writes to make, and whether they are read. The first run
/// gives the main curve. The others give the remaining curves that are not always fresh, and the latencies of
/// all levels.
const RUNS: [(u8, u8, f64, bool); 6] = [
    (1, 1, 1.0, true),
    (1, 2, 0.1, true),
    (2, 1, 0.1, true),
    (3, 3, 0.05, true),
    (1, 2, 0.5, false),
    (1, 3, 0.5, false),
];
/// The number of writes per simulation. Splitting the work lets simulations run in parallel.
const CHUNK: u64 = 2_500;
/// The number of Monte Carlo draws per predicted curve.
const DRAWS: usize = 1_000_000;

/// The mean write delay, the mean of the other delays, and an index into `RUNS`.
type RunKey = (u64, u64, usize);

/// For each run, the comparison of prediction and measurement, and the observed means of `W`, `A`, `R` and
/// `S`.
type Comparisons = BTreeMap<RunKey, (PbsComparison, [Option<f64>; 4])>;

fn main() {
    let number = std::env::args().skip(1).find_map(|argument| argument.parse().ok());
    let writes: u64 = number.unwrap_or(WRITES);
    let measured_delays = simulate_all(&chunks(writes));
    let settings = ComparisonSettings { bins: TimeBinning::Milliseconds(T_MS), draws: DRAWS, seed: 1 };
    let comparisons: Mutex<Comparisons> = Mutex::default();
    in_parallel("compared", &measured_delays.into_iter().collect::<Vec<_>>(), |(run, measured_delays)| {
        let result = (measured_delays.compare(&settings), measured_delays.mean_delays_ms());
        comparisons.lock().insert(*run, result);
    });
    let comparisons = comparisons.lock();
    println!(
        "{writes} writes a cell, t = 1 to {} ms, three replicas; means in ms, scores in percent\n",
        T_MS.end()
    );
    curves(&comparisons);
    latencies(&comparisons);
}

/// Returns all simulations, the longest first.
fn chunks(writes: u64) -> Vec<(RunKey, ModelValidation)> {
    let mut chunks = Vec::new();
    for (index, (r, w, share, are_read)) in RUNS.into_iter().enumerate() {
        for write_mean in WRITE_MEANS_MS {
            for other_mean in OTHER_MEANS_MS {
                let mut left = (writes as f64 * share) as u64;
                while left > 0 {
                    let writes = left.min(CHUNK);
                    left -= writes;
                    let level =
                        |count: u8| ConsistencyLevel::Count(count.try_into().expect("a level is above 0"));
                    let validation = ModelValidation {
                        write_mean: Duration::from_millis(write_mean),
                        other_mean: Duration::from_millis(other_mean),
                        r: level(r),
                        w: level(w),
                        writes,
                        reads: if are_read { read_schedules(write_mean) } else { Vec::new() },
                        seed: chunks.len() as u64 + 1,
                    };
                    chunks.push(((write_mean, other_mean, index), validation));
                }
            }
        }
    }
    chunks
}

/// Returns the read schedules. Reads are densest within three mean write delays, where the curve is steep,
/// and the slowest setting gets the most.
fn read_schedules(write_mean_ms: u64) -> Vec<ReadSchedule> {
    let all =
        ReadSchedule { interval_ms: if write_mean_ms < 20 { 40 } else { 20 }, until_ms: MAX_READ_DELAY_MS };
    vec![all, ReadSchedule { interval_ms: 20, until_ms: (3 * write_mean_ms).next_multiple_of(20) }]
}

/// Runs all simulations and collects their measured delays.
fn simulate_all(chunks: &[(RunKey, ModelValidation)]) -> BTreeMap<RunKey, MeasuredDelays> {
    let measured_delays: Mutex<BTreeMap<RunKey, MeasuredDelays>> = Mutex::default();
    in_parallel("simulated", chunks, |(run, validation)| {
        let history = validation.run().expect("a simulated cluster starts");
        measured_delays.lock().entry(*run).or_default().add_history(&history);
    });
    measured_delays.into_inner()
}

/// Calls `work` for all items on all cores, and prints the progress.
fn in_parallel<T: Sync>(label: &str, items: &[T], work: impl Fn(&T) + Sync) {
    let next = AtomicUsize::new(0);
    let finished = AtomicUsize::new(0);
    let worker = || {
        while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
            work(item);
            eprint!("\r{label} {} of {} ", finished.fetch_add(1, Ordering::Relaxed) + 1, items.len());
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(worker);
        }
    });
    eprintln!();
}

fn curves(comparisons: &Comparisons) {
    println!(
        "  W A=R=S   R W    reads   seen: W     A     R     S   fresh at 1 ms: measured predicted   RMSE  noise floor"
    );
    let mut scores: BTreeMap<usize, Vec<(f64, f64)>> = BTreeMap::new();
    for (&(write_mean, other_mean, index), (comparison, delays)) in comparisons {
        let (r, w, ..) = RUNS[index];
        let Some(reads) = comparison.reads.first().filter(|reads| reads.fresh.rate < Some(1.0)) else {
            continue;
        };
        let [write_delay, ack_delay, read_delay, response_delay] =
            delays.map(|delay| format!("{:5.2}", delay.unwrap_or(f64::NAN)));
        let (measured, predicted) = initial_freshness(reads);
        let [rmse, floor] = validation::prediction_error(reads).map(|score| 100.0 * score);
        scores.entry(index).or_default().push((rmse, floor));
        println!(
            "{write_mean:3} {other_mean:5}   {r} {w} {:8}      {write_delay} {ack_delay} {read_delay} {response_delay}   {measured:22.2} \
             {predicted:9.2} {rmse:6.3} {floor:12.3}",
            reads.fresh.n
        );
    }
    println!();
    for (index, scores) in scores {
        let (r, w, ..) = RUNS[index];
        let [rmse, floor] =
            [|it: &(f64, f64)| it.0, |it: &(f64, f64)| it.1].map(|of| describe_scores(scores.iter().map(of)));
        println!(
            "t-visibility at R = {r}, W = {w}: RMSE {rmse} (published: mean 0.28, deviation 0.05, most 0.53); noise floor {floor}"
        );
    }
    println!();
}

/// Returns the measured and the predicted freshness at the first point of the curve, in percent.
fn initial_freshness(reads: &FreshnessComparison) -> (f64, f64) {
    let point = reads.curve.first();
    point.map_or((f64::NAN, f64::NAN), |point| {
        (100.0 * point.fresh.rate.unwrap_or(f64::NAN), 100.0 * point.predicted)
    })
}

fn latencies(comparisons: &Comparisons) {
    println!(
        "  W A=R=S         level  operations   p50 ms: measured predicted   p99.9 ms: measured predicted"
    );
    for (&(write_mean, other_mean, _), (comparison, _)) in comparisons {
        for latency in &comparison.latencies {
            let kind = if latency.writes { "W" } else { "R" };
            println!(
                "{write_mean:3} {other_mean:5}         {kind} = {} {:11} {:18.2} {:9.2} {:20.2} {:9.2}",
                latency.level,
                latency.operations,
                latency.measured_ms[0].unwrap_or(f64::NAN),
                latency.predicted_ms[0].unwrap_or(f64::NAN),
                latency.measured_ms[2].unwrap_or(f64::NAN),
                latency.predicted_ms[2].unwrap_or(f64::NAN),
            );
        }
    }
}

/// Formats the mean, standard deviation and maximum of some scores.
fn describe_scores(scores: impl Iterator<Item = f64> + Clone) -> String {
    let n = scores.clone().count() as f64;
    let mean = scores.clone().sum::<f64>() / n;
    let deviation = libm::sqrt(scores.clone().map(|score| (score - mean) * (score - mean)).sum::<f64>() / n);
    format!("mean {mean:.3}, deviation {deviation:.3}, most {:.3}", scores.fold(0.0, f64::max))
}
