//! A simulated experiment that counts the stale reads at two consistency levels on a slow network.
//!
//! ```sh
//! cargo run --example experiment
//! ```
#![expect(clippy::print_stdout, reason = "the example prints its results")]

use anyhow::{Result, ensure};
use chinwag_history::metrics::{MetricsSettings, measure};
use chinwag_observer::experiment::RunOptions;
use chinwag_observer::spec::ExperimentFile;

const SEED: u64 = 1;
const EXPERIMENT: &str = r#"
    duration = "5s"
    links = { latency = "50ms" }
    topology = { nodes = 3 }
    replication = { n = 3, consistency = ["one", "strict_quorum"] }
    workload = { rate = 100, records = 10 }
"#;

fn main() -> Result<()> {
    let spec = ExperimentFile::parse("slow-network.toml", EXPERIMENT)?.resolve(&[])?;
    // Each consistency level is a separate treatment, which runs on a cluster of its own.
    for treatment in spec.treatments() {
        let results = treatment.experiment(SEED)?.simulate(RunOptions::default())?;
        ensure!(results.violations.is_empty(), "invariant violations: {:?}", results.violations);
        let stale = measure(&results.compact_history, &MetricsSettings::default()).stale;
        println!("{}: {} of {} reads were stale", treatment.treatment_name(), stale.count, stale.n);
    }
    Ok(())
}
