//! Linearizable registers: one instance of CASPaxos per key, without a log or a leader (Rystsov, "CASPaxos:
//! Replicated State Machines without logs", 2018).
//!
//! A *change* is a write, a compare-and-set, a delete or a list of operations. A register's [`RegisterState`] holds its value, its
//! version and the outcomes of its recent changes, so that a change is applied at most once however often it
//! is retried.
//!
//! A [`Proposer`] reads in one round trip if a majority of the acceptors report the same accepted ballot. It
//! also writes in one round trip if it was the last proposer to use the key, because an acceptor that accepts
//! a value promises the proposer's next ballot in advance.
//!
//! A value may have an expiry time. Expiry is a delete like any other: a proposer that finds the time passed has
//! the delete chosen before it reports the value as absent. A proposer with a slower clock therefore never returns
//! a value that another has reported as expired.
//!
//! An acceptor handles requests with [`handle_request`], using its [`RegisterRecord`] of the register. The
//! records of deleted registers are garbage-collected, and a [`GcWatermark`] keeps what the acceptor must
//! still remember about them.
//!
//! The caller defines the set of acceptors. When the set changes, the caller must raise the epoch and make
//! acceptors reject requests from other epochs. Each new acceptor must also merge, with
//! [`merge_transferred`], the records of enough old acceptors to intersect every old majority.

mod acceptor;
mod operation;
mod prepared;
mod proposer;
mod state;
#[cfg(test)]
mod tests;

pub use acceptor::{
    AcceptorEffect, AcceptorRequest, AcceptorResponse, GcWatermark, RegisterRecord, accepted_value,
    handle_request, merge_transferred, raise_version,
};
pub use operation::{
    Expectation, ListEffect, OperationId, OperationIdError, RegisterList, RegisterOperation, RegisterOutcome,
    RegisterUpdate, RegisterValue, RegisterVersion, RegisterWrite,
};
pub use proposer::{AcceptorSet, OperationDeadline, Proposer, ProposerDriver, ProposerResult};
pub use state::RegisterState;
