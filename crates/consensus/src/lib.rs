//! Single-decree Paxos (Lamport, "Paxos Made Simple", 2001) without tasks, clocks or disks.
//!
//! An acceptor keeps a [`AcceptorState`]. A [`Proposal`] is one ballot: it gathers promises, shows its caller the value that a majority
//! may have accepted before, and proposes what the caller makes of it. To decide something once, propose what was found. To
//! keep a [`register`], propose a function of it (Rystsov, "CASPaxos", 2018). Deadlines and retries are the caller's.
//!
//! ```
//! use chinwag_consensus::{Ballot, Next, Proposal, Reply, Vote};
//!
//! let mut vote = Vote::default();
//! let (mut proposal, prepare) = Proposal::prepare([7].into(), Ballot { epoch: 1, round: 1, member: 7, boot: 1 });
//! let Reply::Synced(promise) = vote.answer(prepare) else { unreachable!() };
//! let Next::Choose { found } = proposal.handle(7, promise) else { unreachable!() };
//! let Reply::Synced(accepted) = vote.answer(proposal.propose(found.unwrap_or("mine"))) else { unreachable!() };
//! assert_eq!(proposal.handle(7, accepted), Next::Chosen("mine"));
//! ```

mod acceptor;
mod proposer;
pub mod register;
mod rule;
#[cfg(test)]
mod tests;

pub use acceptor::{AcceptorReply, AcceptorState, Ballot, PaxosRequest, PaxosResponse};
pub use proposer::{Proposal, ProposalEvent};
