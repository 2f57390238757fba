//! `--measures`: selects the measures that a command prints for each phase.

use chinwag_observer::measures::{Measure, ResultTable, measure_tables};
use chinwag_observer::summary::RunSummary;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};

/// The flag that selects measures.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct MeasuresArgs {
    /// Show these measures for each phase, with their intervals, e.g. lost,read_p99_9_ms
    #[arg(long, value_name = "MEASURE,...", value_delimiter = ',', value_parser = measure_parser())]
    #[arg(hide_short_help = true)]
    pub(crate) measures: Vec<Measure>,
}

fn measure_parser() -> impl TypedValueParser<Value = Measure> {
    let names =
        Measure::ALL.iter().map(|&measure| PossibleValue::new(<&str>::from(measure)).help(measure.label()));
    PossibleValuesParser::new(names).try_map(|name| name.parse::<Measure>())
}

impl MeasuresArgs {
    /// Formats a table for each selected measure, from the name and the results of each configuration.
    pub(crate) fn tables<'a>(
        &self,
        configurations: impl Iterator<Item = (String, &'a ResultTable)>,
    ) -> String {
        measure_tables(&Vec::from_iter(configurations), &self.measures)
    }

    /// Formats the [`tables`](Self::tables) of an experiment's treatments.
    pub(crate) fn tables_of_runs(&self, runs: &[RunSummary]) -> String {
        self.tables(runs.iter().map(|run| (run.treatment.clone(), &run.results)))
    }
}
