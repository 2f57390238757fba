//! The advisor's search, which measures candidates until one meets the target.

use super::progress::BatchEvent;
use super::runner::{BatchError, BatchRunner};
use crate::advise::{AdviceQuery, AdviceVerdict, CandidateResult, QuorumCandidate};
use crate::measures::{Measure, ResultTable, SeedResults};
use crate::spec::Precision;
use crate::sweep::{SeedBatch, TrialConfiguration};

/// The utilization from which queues affect the latencies of a simulated node.
const NEAR_SATURATION: f64 = 0.5;

/// The advisor has no result. Except after [`Batch`](Self::Batch), no candidate was simulated.
#[derive(Debug, thiserror::Error)]
pub enum AdviceError {
    /// The target is not strictly between 0 and 1.
    #[error("the fraction of fresh reads must be strictly between 0 and 1, but is {0}")]
    InvalidTarget(f64),
    /// The cluster is too small for every candidate.
    #[error("a replication factor of {n} needs {n} nodes, but the cluster has {nodes}")]
    TooFewNodes {
        /// The lowest replication factor to try.
        n: u8,
        /// The number of nodes.
        nodes: u8,
    },
    /// The experiment's keys are registers.
    #[error("registers are always linearizable, and have no R or W to choose")]
    Registers,
    /// The read delay leaves too little time for probes. The variant holds the experiment's duration.
    #[error("the delay before a read must not be more than half of the experiment's duration of {0}")]
    DelayTooLong(humantime::Duration),
    /// No confidence interval of the requested width can lie above the target.
    #[error("a precision of {precision} is too coarse to show that {target_percent}% of reads are fresh")]
    CoarsePrecision {
        /// The requested precision.
        precision: Precision,
        /// The percentage of reads that must be fresh.
        target_percent: f64,
    },
    /// The only candidate to try is not a valid combination of N, R and W.
    #[error("R and W must be at least 1, and R + W must be at most N + 1")]
    InvalidCandidate,
    /// A simulation did not complete, or the runner was interrupted.
    #[error(transparent)]
    Batch(#[from] BatchError),
}

impl AdviceError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Batch(error) => error.hint(),
            _ => None,
        }
    }
}

impl BatchRunner {
    /// Simulates the candidates of `query`, cheapest first, until one meets the target. Returns the results
    /// of the candidates that were tried, of which only the last and the
    /// [routed one](AdviceQuery::routed_candidate) can meet the target.
    ///
    /// The search tries a higher replication factor only if every candidate so far missed the target.
    ///
    /// # Errors
    /// [`AdviceError`] if the query allows no advice, or the simulations did not complete.
    ///
    /// # Examples
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use chinwag_observer::advise::AdviceQuery;
    /// use chinwag_observer::batch::BatchRunner;
    /// use chinwag_observer::spec::{ExperimentFile, SamplingPlan};
    ///
    /// let query = AdviceQuery {
    ///     target_freshness: 0.99,
    ///     read_delay: Duration::from_millis(10),
    ///     spec: ExperimentFile::parse("x.toml", "links.latency = '20ms'")?.resolve(&[])?,
    ///     only: None,
    ///     sampling: SamplingPlan::default(),
    /// };
    /// let tried = BatchRunner::default().advise(&query, &mut |_event| {})?;
    /// for result in tried {
    ///     println!("{}: {:?}", result.candidate, result.verdict);
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn advise(
        &mut self,
        query: &AdviceQuery,
        on_event: &mut dyn FnMut(BatchEvent),
    ) -> Result<Vec<CandidateResult>, AdviceError> {
        validate(query)?;
        let mut evaluate = |candidate| -> Result<_, BatchError> {
            let configuration = query.configuration(candidate);
            let measured = self.measure(vec![configuration], &|runs| query.next_batch(runs), on_event)?;
            if measured[0].figure(Measure::Utilization).value < Some(NEAR_SATURATION) {
                return Ok(query.evaluate(candidate, &measured[0]));
            }
            // The probes themselves delay the requests of a busy node.
            let seeds = Vec::from_iter(measured[0].seeds.iter().filter_map(|run| run.seed));
            let costs = self.measure_without_probes(query, candidate, &seeds, on_event)?;
            Ok(query.evaluate_with_costs(candidate, &measured[0], &costs))
        };
        let mut tried: Vec<CandidateResult> = Vec::new();
        for n in query.min_replication_factor()..=query.max_replication_factor() {
            for candidate in query.candidates(n) {
                if tried.push_mut(evaluate(candidate)?).verdict == AdviceVerdict::Meets {
                    break;
                }
            }
            if tried.iter().any(|result| result.verdict != AdviceVerdict::Misses) {
                break;
            }
        }
        if tried.len() > 1
            && let Some(routed) = query.routed_candidate()
        {
            tried.insert(1, evaluate(routed)?);
        }
        Ok(tried)
    }

    /// Simulates the first candidate of `query` once, and returns true if no request fails and the nodes are mostly idle.
    /// Otherwise, queues or siblings may grow during a run, which a [shorter run](AdviceQuery::sufficient_duration) hides.
    ///
    /// # Errors
    /// See [`advise`](Self::advise).
    pub fn keeps_up(
        &mut self,
        query: &AdviceQuery,
        on_event: &mut dyn FnMut(BatchEvent),
    ) -> Result<bool, AdviceError> {
        validate(query)?;
        let first = query.candidates(query.min_replication_factor())[0];
        let measured =
            self.measure_without_probes(query, first, &[query.sampling.seeds.first()], on_event)?;
        // The larger quorums of other candidates may double the load.
        Ok(!measured.figure(Measure::Failed).has_hits()
            && measured.figure(Measure::Utilization).value < Some(NEAR_SATURATION / 2.0))
    }

    fn measure_without_probes(
        &mut self,
        query: &AdviceQuery,
        candidate: QuorumCandidate,
        seeds: &[u64],
        on_event: &mut dyn FnMut(BatchEvent),
    ) -> Result<ResultTable, BatchError> {
        let configuration = TrialConfiguration { probe_delay: None, ..query.configuration(candidate) };
        let once = |runs: &[SeedResults]| {
            runs.is_empty().then(|| SeedBatch { seeds: seeds.to_vec(), expected_total: None })
        };
        Ok(self.measure(vec![configuration], &once, on_event)?.remove(0))
    }
}

fn validate(query: &AdviceQuery) -> Result<(), AdviceError> {
    let is_fraction = query.target_freshness > 0.0 && query.target_freshness < 1.0;
    if !is_fraction {
        return Err(AdviceError::InvalidTarget(query.target_freshness));
    }
    let target_percent = query.target_percent();
    if let Some(precision) =
        query.sampling.precision.filter(|precision| target_percent + precision.points() >= 100.0)
    {
        return Err(AdviceError::CoarsePrecision { precision, target_percent });
    }
    if query.spec.kind().has_registers() {
        return Err(AdviceError::Registers);
    }
    let duration = query.spec.scenario.duration();
    if query.read_delay > duration / 2 {
        return Err(AdviceError::DelayTooLong(duration.into()));
    }
    let n = query.min_replication_factor();
    if query.candidates(n).is_empty() {
        return Err(AdviceError::InvalidCandidate);
    }
    let nodes = query.max_replication_factor();
    if n > nodes { Err(AdviceError::TooFewNodes { n, nodes }) } else { Ok(()) }
}
