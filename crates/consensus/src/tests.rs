//! Tests of single-decree Paxos with three acceptors and competing proposers, over a network that loses,
//! duplicates and reorders messages.

use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

type Value = Vec<u64>;

#[derive(Clone)]
enum Message {
    Request(PaxosRequest<Value>),
    Response(PaxosResponse<Value>),
}

/// Runs a schedule and returns the chosen values in ballot order. A final proposer runs without faults, so at
/// least one value is chosen.
fn chosen(schedule: Vec<(u8, Index)>, choose: fn(Option<Value>, u64) -> Value) -> Vec<Value> {
    let mut acceptors = [(); 3].map(|()| AcceptorState::default());
    let mut proposals = Vec::new();
    let mut network = Vec::new();
    let mut chosen = Vec::new();
    let to_all = |proposer: usize, request: PaxosRequest<Value>| {
        (0..3_u8).map(move |to| (proposer, to, Message::Request(request.clone())))
    };
    let fault_free = (0..13).map(|step| (if step == 0 { 0 } else { 9 }, None));
    for (action, which) in schedule.into_iter().map(|(action, which)| (action, Some(which))).chain(fault_free)
    {
        if action == 0 {
            let ballot = Ballot { round: proposals.len() as u64 + 1, ..Ballot::default() };
            let (proposal, request) = Proposal::prepare([0, 1, 2].into(), ballot);
            network.extend(to_all(proposals.len(), request));
            proposals.push(proposal);
        } else if !network.is_empty() {
            let at = which.map_or(network.len() - 1, |it| it.index(network.len()));
            let (proposer, acceptor, message) =
                if action == 1 { network[at].clone() } else { network.remove(at) };
            match message {
                _ if action == 2 => {}
                Message::Request(request) => {
                    let (AcceptorReply::Immediate(response) | AcceptorReply::AfterSync(response)) =
                        acceptors[usize::from(acceptor)].handle_request(request);
                    network.push((proposer, acceptor, Message::Response(response)));
                }
                Message::Response(response) => match proposals[proposer].handle(acceptor.into(), response) {
                    ProposalEvent::Prepared { found } => {
                        let request = proposals[proposer].propose(choose(found, proposer as u64));
                        network.extend(to_all(proposer, request));
                    }
                    ProposalEvent::Chosen(value) => chosen.push((proposer, value)),
                    ProposalEvent::Wait | ProposalEvent::Preempted(_) => {}
                },
            }
        }
    }
    chosen.sort();
    chosen.into_iter().map(|(_, value)| value).collect()
}

fn schedules() -> impl Strategy<Value = Vec<(u8, Index)>> {
    proptest::collection::vec((0..12_u8, any::<Index>()), 0..200)
}

proptest! {
    #[test]
    fn proposing_found_value_chooses_exactly_one_value(schedule in schedules()) {
        let mut chosen = chosen(schedule, |found, own| found.unwrap_or_else(|| vec![own]));
        chosen.dedup();
        prop_assert_eq!(chosen.len(), 1);
    }

    #[test]
    fn appending_to_found_value_preserves_chosen_values(schedule in schedules()) {
        let chosen = chosen(schedule, |found, own| [found.unwrap_or_default(), vec![own]].concat());
        prop_assert!(!chosen.is_empty() && chosen.windows(2).all(|pair| pair[1].starts_with(&pair[0])), "{chosen:?}");
    }
}

#[test]
fn ballot_is_promised_once_and_unknown_acceptors_do_not_count() {
    let ballot = Ballot { round: 1, ..Ballot::default() };
    let (mut proposal, request) = Proposal::<()>::prepare([0, 1, 2].into(), ballot);
    let mut acceptor = AcceptorState::default();
    assert_eq!(
        acceptor.handle_request(request.clone()),
        AcceptorReply::AfterSync(PaxosResponse::Promise(None))
    );
    assert_eq!(acceptor.handle_request(request), AcceptorReply::Immediate(PaxosResponse::Nack(ballot)));
    for from in [0, 0, 3, 4] {
        assert_eq!(proposal.handle(from, PaxosResponse::Promise(None)), ProposalEvent::Wait);
    }
    assert_eq!(proposal.handle(1, PaxosResponse::Promise(None)), ProposalEvent::Prepared { found: None });
}
