//! The code that the drivers for Redis and etcd share.

use std::io;
use std::process::Command;
use std::time::Duration;

use chinwag_history::history::{ConsistencyLevel, Operation, OperationKind};
use chinwag_observer::experiment::{Placements, StoreClients, replicas_converge};
use tokio::time::Instant;

use super::adapter::node_error;
use super::servers::POLL_INTERVAL;
use crate::error::ExternalStoreError;

/// The prefix of all experiment keys, so that the existing data of a running store is left alone.
pub(super) const PREFIX: &str = "chinwag:";
/// The timeout for requests that are not part of the workload.
pub(super) const CONTROL_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a running store is given to delete a key, and that its nodes are given to converge afterward.
const CLEAR_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the first of `programs` that can be run.
pub(super) fn find_program(programs: &[&'static str]) -> Result<&'static str, ExternalStoreError> {
    let mut reason = io::Error::from(io::ErrorKind::NotFound);
    for program in programs {
        match Command::new(program).arg("--version").output() {
            Ok(_) => return Ok(program),
            Err(error) => reason = error,
        }
    }
    Err(ExternalStoreError::Program { program: programs.join(" or "), source: reason })
}

/// Deletes the keys in `placements`, and waits until all nodes have converged.
pub(super) async fn clear(nodes: StoreClients, placements: &Placements) -> Result<(), ExternalStoreError> {
    let (name, client) = nodes.first_key_value().expect("a store has nodes");
    for key in placements.keys() {
        let mut delete = Operation::new(0, 0, name, OperationKind::Delete, ConsistencyLevel::One, key);
        let deleted = client.write(&mut delete, None, None, CLEAR_TIMEOUT, None).await;
        deleted.map_err(|failure| {
            node_error(name, format!("failed to delete a key: {}", failure.outcome.reason()))
        })?;
    }
    let deadline = Instant::now() + CLEAR_TIMEOUT;
    if replicas_converge(&nodes, placements, POLL_INTERVAL, deadline).await {
        return Ok(());
    }
    Err(ExternalStoreError::NotConverged(name.to_owned()))
}
