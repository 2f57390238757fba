//! Benchmarks failure detection, dissemination, joining, false positives and load in simulated clusters, in
//! virtual time. It compares chinwag with foca 2.0, which runs in the same simulator, and with recorded
//! results of a model of SWIM with Lifeguard.
//!
//! `cargo bench -p chinwag-membership --bench cluster [-- --nodes 100 --loss 0.05 --scenario crash,hold ...]`

mod chinwag;
mod estimate;
mod foca;
mod goals;
mod metrics;
mod plan;
mod scenarios;
mod sim;
mod subject;
mod table;

use std::io::{self, Write};
use std::process::ExitCode;

use crate::chinwag::Chinwag;
use crate::foca::Foca;
use crate::goals::Goals;
use crate::metrics::Metric;
use crate::plan::{BenchmarkPlan, Implementation, Scenario, USAGE};
use crate::scenarios::{BenchmarkCase, Measurements};
use crate::subject::Subject;

/// Exits with a failure status if a goal is missed.
fn main() -> ExitCode {
    let result = match BenchmarkPlan::parse(std::env::args().skip(1)) {
        Ok(plan) => run(&plan),
        Err(error) => Err(io::Error::other(format!("{error}\n{USAGE}"))),
    };
    match result {
        Ok(goals) if goals.are_met() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            log(&error.to_string());
            ExitCode::FAILURE
        }
    }
}

fn run(plan: &BenchmarkPlan) -> io::Result<Goals> {
    let mut out = io::stdout().lock();
    writeln!(out, "seed {}\n{}", plan.seed, table::LEGEND)?;
    let mut goals = Goals::default();
    let mut progress = Progress { done: 0, total: plan.run_count() };
    for &members in &plan.nodes {
        for &loss in &plan.losses {
            let cell = BenchmarkCase { members, loss, seed: plan.seed };
            let ours = measure::<Chinwag>(plan, Implementation::Chinwag, cell, &mut progress);
            let theirs = measure::<Foca>(plan, Implementation::Foca, cell, &mut progress);
            if !ours.is_empty() || !theirs.is_empty() {
                table::print(&mut out, &mut goals, cell, &ours, &theirs)?;
            }
            goals.record_loads(cell, &ours);
        }
    }
    writeln!(out, "\nseed {}: {}", plan.seed, goals.summary())?;
    Ok(goals)
}

fn measure<S: Subject>(
    plan: &BenchmarkPlan,
    implementation: Implementation,
    cell: BenchmarkCase,
    progress: &mut Progress,
) -> Measurements {
    let mut results = Measurements::new();
    let mut setup = None;
    for &scenario in &plan.scenarios {
        let Some(amount) = plan.amount(implementation, scenario, cell.members, cell.loss) else { continue };
        progress.begin(&format!(
            "{} of {} members, loss {}: {} x {amount}",
            S::NAME,
            cell.members,
            cell.loss,
            plan::name(scenario)
        ));
        let setup = setup.get_or_insert_with(|| S::setup(cell.members));
        results.extend(run_scenario::<S>(setup, cell, scenario, amount));
    }
    results
}

/// The progress of the benchmark, printed to standard error.
struct Progress {
    done: usize,
    total: usize,
}

impl Progress {
    fn begin(&mut self, description: &str) {
        self.done += 1;
        log(&format!("[{}/{}] {description}", self.done, self.total));
    }
}

fn run_scenario<S: Subject>(
    setup: &S::Setup,
    cell: BenchmarkCase,
    scenario: Scenario,
    amount: u32,
) -> Measurements {
    match scenario {
        Scenario::Crash => scenarios::crash::<S>(setup, cell, amount),
        Scenario::MultipleCrashes => scenarios::multiple_crashes::<S>(setup, cell, amount),
        Scenario::Join => scenarios::join::<S>(setup, cell, amount),
        Scenario::Boot => scenarios::boot::<S>(setup, cell, amount),
        Scenario::Leave => scenarios::leave::<S>(setup, cell, amount),
        Scenario::Steady => scenarios::steady::<S>(setup, cell, amount),
        Scenario::Slow => scenarios::slow::<S>(setup, cell, amount),
        Scenario::Hold => {
            let rows = [Metric::HoldDeaths, Metric::HoldRemovals];
            scenarios::hold::<S>(setup, cell, amount, plan::burst_length(scenario), rows)
        }
        Scenario::LongHold => {
            let rows = [Metric::LongHoldDeaths, Metric::LongHoldRemovals];
            scenarios::hold::<S>(setup, cell, amount, plan::burst_length(scenario), rows)
        }
    }
}

/// Prints a line to standard error, so that it is not captured with the tables.
fn log(line: &str) {
    // Standard error may be closed.
    writeln!(io::stderr(), "{line}").ok();
}
