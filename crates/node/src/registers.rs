//! Linearizable registers, with CASPaxos (Rystsov, "CASPaxos: Replicated State Machines without logs", 2018).
//! The protocol itself is in `chinwag_consensus::register`. The cluster topology decides on which replica
//! groups this node may vote.
//!
//! Reading order:
//!
//! - `requests` validates a client's operation and builds the response.
//! - `lists` evaluates the lists of operations that the proposer applies.
//! - `paxos` carries messages between this node's proposer and the acceptors.
//! - `acceptor` stores this node's votes.
//! - `state_transfer` copies votes to a node that becomes an acceptor.
//! - `gc` deletes expired values, and removes the records of deleted registers.
//! - `bulk` exports and imports registers.
//! - `erasure` replaces the votes that hold an earlier value.

mod acceptor;
mod bulk;
mod erasure;
pub(crate) mod gc;
mod lists;
mod paxos;
mod requests;
pub(crate) mod state_transfer;

pub(crate) use acceptor::encoded_presence;
pub(crate) use paxos::is_paxos_tag;

use std::sync::Arc;

use chinwag_storage::RegisterStore;

use crate::cluster::{Peers, Topology};
use crate::config::Config;
use crate::context::NodeContext;
use crate::coordinator::Coordinator;
use crate::replica::Replica;
use acceptor::RegisterAcceptor;
use paxos::PaxosDriver;

/// This node in its roles as the proposer and as an acceptor of registers.
#[derive(Debug)]
pub(crate) struct RegisterService {
    pub(crate) paxos: Arc<PaxosDriver>,
    pub(crate) acceptor: Arc<RegisterAcceptor>,
    config: Arc<Config>,
    context: Arc<NodeContext>,
    peers: Arc<Peers>,
    topology: Arc<Topology>,
    /// The owner of the session tokens and request counters, which registers share with other requests.
    coordinator: Arc<Coordinator>,
}

impl RegisterService {
    pub(crate) fn new(
        config: Arc<Config>,
        context: Arc<NodeContext>,
        peers: Arc<Peers>,
        topology: Arc<Topology>,
        replica: Arc<Replica>,
        coordinator: Arc<Coordinator>,
        tables: RegisterStore,
    ) -> Self {
        let acceptor = Arc::new(RegisterAcceptor::new(tables, context.prefetcher.clone()));
        let memory = config.limits.memory_budget().registers;
        let paxos = PaxosDriver::new(
            context.clone(),
            peers.clone(),
            topology.clone(),
            replica,
            acceptor.clone(),
            memory,
        );
        Self { paxos: Arc::new(paxos), acceptor, config, context, peers, topology, coordinator }
    }
}
