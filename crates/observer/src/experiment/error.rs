//! The errors that end an experiment early.

use std::error::Error;
use std::io;

use chinwag_fuzz_net::PlayError;
use chinwag_sim::ClusterError;

use crate::workload::WorkloadError;

/// An experiment could not be completed. Its measurements are lost.
#[derive(Debug, thiserror::Error)]
pub enum ExperimentError {
    /// The cluster did not start.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A step of the scenario could not be applied.
    #[error("{source}")]
    Play {
        /// The [`PlayError`].
        source: Box<dyn Error + Send + Sync>,
        /// A suggested remedy.
        hint: Option<String>,
    },
    /// The workload is invalid.
    #[error(transparent)]
    Workload(#[from] WorkloadError),
    /// The scenario has simulated disks or slow nodes, and the experiment is not a simulation. Nothing was
    /// started.
    #[error(
        "`slow` steps, disk faults, the [disk] table and the speeds of the [simulation] table work only in a simulation"
    )]
    NeedsSimulation,
    /// A search for violations is inconclusive, for the given reason.
    #[error("the final state was not checked, because {0}")]
    Undecided(String),
    /// The history could not be written.
    #[error("cannot write the history: {0}")]
    History(#[source] io::Error),
}

impl ExperimentError {
    /// Converts the error of a scenario. `cause_hint` returns the hint of an error of the nodes' supervisor.
    pub fn from_play<E: Error + Send + Sync + 'static>(
        error: PlayError<E>,
        cause_hint: fn(&E) -> Option<String>,
    ) -> Self {
        let hint = error.hint().or_else(|| cause_hint(error.source()?.downcast_ref()?));
        Self::Play { source: Box::new(error), hint }
    }

    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Cluster(error) => return error.hint(),
            Self::Play { hint, .. } => return hint.clone(),
            Self::Workload(error) => return error.hint(),
            Self::NeedsSimulation => "run without --live or --store",
            Self::History(_) | Self::Undecided(_) => return None,
        };
        Some(hint.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use chinwag_node::StartError;

    use super::*;

    #[test]
    fn a_failed_step_keeps_the_cause_and_the_hint_of_the_node() {
        let cause =
            StartError::Bucket { reason: "the cause".to_owned(), hint: Some("the remedy".to_owned()) };
        let start = ClusterError::Start { member: "a".to_owned(), source: Box::new(cause) };
        let error = ExperimentError::from_play(PlayError::Supervise(start), ClusterError::hint);
        assert_eq!(error.to_string(), "cannot supervise the nodes: cannot start a: the cause");
        assert_eq!(error.hint().unwrap(), "the remedy");
    }
}
