//! Single-decree Paxos (Lamport, "Paxos Made Simple", 2001) as sans-IO state machines, with no tasks, clocks
//! or disks.
//!
//! An acceptor keeps an [`AcceptorState`]. A [`Proposal`] runs one ballot: it collects promises, shows its
//! caller the value that may already have been chosen, and proposes the value that the caller returns. To
//! decide a value once, propose the value that was found, if any. To implement a [`register`], propose a
//! function of that value (Rystsov, "CASPaxos: Replicated State Machines without logs", 2018). The caller
//! handles timeouts and retries.
//!
//! ```
//! use chinwag_consensus::{AcceptorReply, AcceptorState, Ballot, Proposal, ProposalEvent};
//!
//! let mut acceptor = AcceptorState::default();
//! let ballot = Ballot { epoch: 1, round: 1, member: 7, generation: 1 };
//! let (mut proposal, prepare) = Proposal::prepare([7].into(), ballot);
//! let AcceptorReply::AfterSync(promise) = acceptor.handle_request(prepare) else { unreachable!() };
//! let ProposalEvent::Prepared { found } = proposal.handle(7, promise) else { unreachable!() };
//! let accept = proposal.propose(found.unwrap_or("mine"));
//! let AcceptorReply::AfterSync(accepted) = acceptor.handle_request(accept) else { unreachable!() };
//! assert_eq!(proposal.handle(7, accepted), ProposalEvent::Chosen("mine"));
//! ```
//!
//! This crate is internal to chinwag, and has no stable API.

mod acceptor;
mod proposer;
pub mod register;
#[cfg(test)]
mod tests;

pub use acceptor::{AcceptorReply, AcceptorState, Ballot, PaxosRequest, PaxosResponse};
pub use proposer::{Proposal, ProposalEvent};
