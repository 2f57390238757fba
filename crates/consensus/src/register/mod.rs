//! Linearizable registers: one CASPaxos for each key, without a log or a leader.
//!
//! A register's [`RegisterState`] is its value, its version, and what came of its latest operations, so that each is carried out once
//! however often it is sent. A [`Proposer`] reads in one round where a majority agrees, and writes in one round as long as no other
//! has touched the key. An acceptor [`handle_request`]s from its [`RegisterRecord`]; a [`GcWatermark`] stands in for those it has forgotten.
//!
//! The caller says who the acceptors are. When they change it raises the epoch, has acceptors refuse all who go by another one,
//! and has each new acceptor [`merge_transferred`] so many of the former ones that every majority of them is met.

mod acceptor;
mod operation;
mod prepared;
mod proposer;
mod state;
#[cfg(test)]
mod tests;

pub use acceptor::{
    AcceptorEffect, AcceptorRequest, AcceptorResponse, GcWatermark, RegisterRecord, accepted_value,
    handle_request, is_absent, merge_transferred, raise_version,
};
pub use operation::{
    Expectation, OperationId, OperationIdError, RegisterOperation, RegisterOutcome, RegisterUpdate,
    RegisterVersion, VersionedValue,
};
pub use proposer::{AcceptorSet, Proposer, ProposerDriver, ProposerResult};
pub use state::RegisterState;
