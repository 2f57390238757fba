//! A cached sweep over the read quorum R. When you run it again, all results come from the cache.
//!
//! ```sh
//! cargo run --example sweep
//! ```
#![expect(clippy::print_stdout, reason = "the example prints its results")]

use anyhow::Result;
use chinwag_observer::batch::{BatchRunner, RunCache, RunCounts};
use chinwag_observer::measures::Measure;
use chinwag_observer::results::Shard;
use chinwag_observer::spec::ExperimentFile;

const SWEEP: &str = r#"
    duration = "2s"
    links = { latency = "50ms" }
    topology = { nodes = 3 }
    replication = { n = 3, write_consistency = 1 }
    workload = { rate = 100, records = 10 }
    sweep = { r = [1, 2, 3], seeds = 4 }
"#;

fn main() -> Result<()> {
    let grid = ExperimentFile::parse("read-quorums.toml", SWEEP)?.grid(&[])?;
    let mut runner = BatchRunner::default().with_cache(RunCache::open("chinwag-out/cache")?);
    for point in runner.sweep(&grid, Shard::WHOLE, &mut |_event| {})?.points {
        let stale = point.results.figure(Measure::Stale).proportion();
        println!("R={}: {} of {} reads were stale", point.values[0], stale.count, stale.n);
    }
    let RunCounts { simulated, cached } = runner.counts();
    println!("runs: {simulated} simulated, {cached} from the cache");
    Ok(())
}
