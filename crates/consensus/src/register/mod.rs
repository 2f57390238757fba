//! Linearizable registers: one CASPaxos for each key, without a log or a leader.
//!
//! A register's [`State`] is its value, its version, and what came of its latest operations, so that each is carried out once
//! however often it is sent. A [`Proposer`] reads in one round where a majority agrees, and writes in one round as long as no other
//! has touched the key. An acceptor [`answer`]s from its [`Record`]; a [`Floor`] stands in for those it has forgotten.
//!
//! The caller says who the acceptors are. When they change it raises the epoch, has acceptors refuse all who go by another one,
//! and has each new acceptor [`copy`] so many of the former ones that every majority of them is met.

mod acceptor;
mod kept;
mod operation;
mod proposer;
mod state;
#[cfg(test)]
mod tests;

pub use acceptor::{Answer, Ask, Effect, Floor, Record, answer, copy, is_absent, raise_version, value};
pub use operation::{Change, Expect, IdError, Operation, OperationId, Outcome, Version, Versioned};
pub use proposer::{Acceptors, Ended, Proposer, Surroundings};
pub use state::State;
