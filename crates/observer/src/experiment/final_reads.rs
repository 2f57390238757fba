//! The final reads of counters and sets, which show whether acknowledged writes were lost.

use std::collections::VecDeque;

use chinwag_history::history::{ConsistencyLevel, Operation, OperationKind};

use super::driver::DriverConfig;
use super::store_client::NodeClient;
use super::time::nanos;

/// The id of the first final read. No workload reaches it, and JSON parsers represent it exactly.
const FIRST_ID: u64 = 1_000_000_000_000;
/// The session of the final reads, which no workload uses.
const SESSION: u32 = u32::MAX;

/// Reads each key from all of its replicas, and adds the reads to the history. Tries every node, because some
/// may have left the cluster. If no node can read a key, the last attempt is recorded with an unknown outcome,
/// so that a checker does not mistake an earlier read for the final one.
pub(super) async fn read_final_values(
    clients: &[NodeClient],
    keys: &[String],
    config: &DriverConfig,
) -> Vec<Operation> {
    let mut clients = VecDeque::from_iter(clients);
    let mut reads = Vec::new();
    for (id, key) in (FIRST_ID..).zip(keys) {
        for attempt in 1..=clients.len() {
            let NodeClient { node, client } = clients[0];
            let mut read = Operation::new(id, SESSION, node, OperationKind::Get, ConsistencyLevel::All, key);
            read.sent = nanos(config.zero.elapsed());
            read.intended = read.sent;
            if client.get(&mut read, config.unmeasured_timeout(), None).await.is_ok()
                || attempt == clients.len()
            {
                read.done = Some(nanos(config.zero.elapsed()));
                config.recorder.unmeasured_operation(read.clone());
                reads.push(read);
                break;
            }
            clients.rotate_left(1);
        }
    }
    reads
}
