//! Measures how often the intervals of `--precision 0.5%` cover the stale rate of a long run.
//!
//! Each argument is the `results.jsonl` of a sweep with many seeds. The seeds of a configuration form a pool, whose
//! rate is the long run's value. Each repetition applies the stopping rule to runs that are drawn from the pool
//! with replacement. `benches/calibration/precision.sh` simulates the pools and runs this benchmark.

#![expect(
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a benchmark prints what it measures, or fails"
)]

use chinwag_history::statistics::{Rate, pool_over_seeds};
use chinwag_observer::measures::{Measure, ResultTable, SeedResults};
use chinwag_observer::spec::SamplingPlan;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::Value;

const REPETITIONS: u32 = 200;

fn main() {
    let paths: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    if paths.is_empty() {
        println!("coverage needs simulated results; run benches/calibration/precision.sh");
    }
    for path in paths {
        for line in std::fs::read_to_string(path).unwrap().lines() {
            let point: Value = serde_json::from_str(line).unwrap();
            let pool = serde_json::from_value::<ResultTable>(point["results"].clone()).unwrap().seeds;
            let pool = SeedResults::rates(&pool, Measure::Stale);
            let settings = [
                "/n",
                "/scenario/links/latency",
                "/scenario/links/drop",
                "/scenario/nemesis/crash/per_minute",
            ]
            .map(|path| format!("{path}={}", point["configuration"].pointer(path).unwrap_or(&Value::Null)));
            println!("{}: {}", settings.join(" "), describe_coverage(&pool));
        }
    }
}

fn describe_coverage(pool: &[Rate]) -> String {
    let plan = SamplingPlan { precision: Some("0.5%".parse().unwrap()), ..SamplingPlan::default() };
    let truth = pool_over_seeds(pool).rate.unwrap();
    let mut rng = StdRng::seed_from_u64(1);
    let mut covered = 0;
    let mut seeds = 0;
    for _ in 0..REPETITIONS {
        let mut runs = Vec::new();
        while let Some(batch) = plan.next_batch(&runs) {
            runs.extend(batch.seeds.iter().map(|_| *pool.choose(&mut rng).unwrap()));
        }
        let Rate { low, high, .. } = plan.estimate(&runs);
        covered += u32::from((low..=high).contains(&truth));
        seeds += runs.len();
    }
    format!(
        "{:.2} % stale in {} seeds; covered by {covered} of {REPETITIONS} intervals, from {:.0} seeds on average",
        truth * 100.0,
        pool.len(),
        seeds as f64 / f64::from(REPETITIONS)
    )
}
