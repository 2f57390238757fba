//! The calibration suite. Each test compares figures that chinwag prints with answers that are known without
//! chinwag: closed forms, planted delays and independent recounts. The tests also generate the tables of
//! `docs/reference/calibration.md`.

mod advice;
mod checker;
mod cluster;
mod intervals;
mod inventory;
mod load;
mod losses;
mod models;
mod network;
mod node_metrics;
mod phases;
mod reads;
mod recount;
mod staleness;
mod table;
mod true_states;

use chinwag_observer::experiment::{ExperimentResults, RunOptions};
use chinwag_observer::measures::ResultTable;
use chinwag_observer::summary::RunSummary;

use crate::parse;

/// Simulates the first treatment of the experiment file `text`.
fn simulate(text: &str, seed: u64) -> ExperimentResults {
    let spec = parse(text).resolve(&[]).unwrap();
    spec.experiment(seed).unwrap().simulate(RunOptions::default()).unwrap()
}

/// Returns the summary from which every output of a run is rendered.
fn summarize(results: &ExperimentResults) -> RunSummary {
    results.summarize("calibration".to_owned(), String::new())
}

/// Returns the table of results of one run.
fn tabulate(results: &ExperimentResults) -> ResultTable {
    ResultTable::from_iter([results.samples()])
}
