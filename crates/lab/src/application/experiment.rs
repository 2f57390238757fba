//! The cluster of an experiment file, with its links and faults, as the cluster of an application.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use chinwag_fuzz_net::{ScenarioAction, ScenarioStep};
use chinwag_observer::experiment::{Cluster, Experiment};
use chinwag_observer::spec::ExperimentSpec;
use chinwag_sim::Testbed;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Bridge, Pipes, failed};
use crate::dev::DevError;
use crate::failure::Failure;
use crate::simulation::Process;

/// The faults that the requests to one run of a node must notice.
#[derive(Debug, Default)]
struct ProcessFaults {
    paused_until: Option<Instant>,
    killed: CancellationToken,
}

/// Serves the application while the experiment's scenario is played. The application replaces the workload.
pub(super) async fn simulate(spec: &ExperimentSpec, seed: u64, mut pipes: Pipes<'_>) -> io::Result<()> {
    let (experiment, mut cluster) = match start(spec, seed).await {
        Ok(started) => started,
        Err(error) => return pipes.write(&failed(error)),
    };
    let (mut bridge, finished_tasks) = Bridge::new(cluster.nodes(), seed, None);
    bridge.phases = experiment.phases();
    pipes.announce(cluster.nodes(), Some(experiment.scenario.duration()))?;

    let replicas = cluster.replicas().clone();
    let faults = RefCell::new(BTreeMap::<String, ProcessFaults>::new());
    // A node may also restart without a step, so each request looks for the current run.
    let front_end = |name: &str| {
        let node = replicas.running_node(name)?;
        let mut faults = faults.borrow_mut();
        let ProcessFaults { paused_until, killed } = faults.entry(name.to_owned()).or_default();
        let mut process = Process::new(name, &node);
        process.killed = killed.clone();
        process.pause(paused_until.map(|until| until - Instant::now()).unwrap_or_default());
        Some(bridge.front_end(&node, Arc::new(process)))
    };
    let mut on_step = |step: &ScenarioStep| match step.action() {
        ScenarioAction::Crash { node, .. } => {
            faults.borrow_mut().remove(node).unwrap_or_default().killed.cancel()
        }
        ScenarioAction::Pause { node, lasting } => {
            let mut faults = faults.borrow_mut();
            let until = &mut faults.entry(node.clone()).or_default().paused_until;
            *until = Some(Instant::now() + *lasting).max(*until);
        }
        _ => {}
    };
    tokio::select! {
        biased;
        Err(error) = Box::pin(cluster.play(&experiment.scenario, &mut on_step)) => Err(io::Error::other(error.to_string())),
        result = bridge.serve(pipes, finished_tasks, &front_end) => result,
    }
}

async fn start(spec: &ExperimentSpec, seed: u64) -> Result<(Experiment, Cluster), DevError> {
    let experiment = spec
        .experiment(seed)
        .map_err(|error| DevError::Failed { message: error.to_string(), hint: error.hint() })?;
    let testbed = Testbed::for_scenario(&experiment.scenario, seed).map_err(Failure::from)?;
    let starting = Cluster::start_for(&experiment.scenario, experiment.cluster.clone(), testbed, None, seed);
    let cluster = Box::pin(starting).await.map_err(Failure::from)?;
    Ok((experiment, cluster))
}
