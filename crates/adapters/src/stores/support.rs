//! The code that the drivers for Redis and etcd share.

use std::io;
use std::process::Command;
use std::time::Duration;

use chinwag_history::history::{ConsistencyLevel, Operation, OperationKind};
use chinwag_observer::experiment::{Placements, StoreClients};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::adapter::node_error;
use crate::error::ExternalStoreError;

/// The timeout for requests that are not part of the workload.
pub(super) const CONTROL_TIMEOUT: Duration = Duration::from_secs(1);
/// The time after which the key of a measurement of lag expires, in case the process is killed.
pub(super) const LAG_KEY_TTL: Duration = Duration::from_hours(24);
/// The time that a running store is given to delete a key.
const DELETE_TIMEOUT: Duration = Duration::from_secs(20);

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

/// Deletes the keys in `placements`.
pub(super) async fn delete_keys(
    nodes: StoreClients,
    placements: &Placements,
) -> Result<(), ExternalStoreError> {
    let (name, client) = nodes.first_key_value().expect("a store has nodes");
    for key in placements.keys() {
        let mut delete = Operation::new(0, 0, name, OperationKind::Delete, ConsistencyLevel::One, key);
        let deleted = client.write(&mut delete, None, None, DELETE_TIMEOUT, None).await;
        deleted.map_err(|failure| {
            node_error(name, format!("failed to delete a key: {}", failure.outcome.reason()))
        })?;
    }
    Ok(())
}

/// Examines `addresses`, and the addresses that `neighbors` finds in the results, concurrently. Returns the
/// result for each address, in the order in which the addresses were found.
pub(super) async fn explore<S>(
    addresses: Vec<String>,
    examine: impl AsyncFn(&str) -> Result<S, String>,
    neighbors: impl Fn(&S) -> Vec<String>,
) -> Vec<(String, Result<S, String>)> {
    let examine = &examine;
    let mut visited = Vec::new();
    let mut visits = FuturesUnordered::new();
    let mut results = Vec::new();
    let mut found = addresses;
    loop {
        for address in found {
            if !visited.contains(&address) {
                visited.push(address.clone());
                visits.push(async move { (examine(&address).await, address) });
            }
        }
        let Some((result, address)) = visits.next().await else { break };
        found = result.as_ref().map(&neighbors).unwrap_or_default();
        results.push((address, result));
    }
    results.sort_by_cached_key(|(address, _)| visited.iter().position(|other| other == address));
    results
}
