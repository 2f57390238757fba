//! Three acceptors and rival proposers, over a network that loses, repeats and reorders.

use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

type Value = Vec<u64>;

#[derive(Clone)]
enum Message {
    Ask(Ask<Value>),
    Answer(Answer<Value>),
}

/// The values that are chosen, in the order of their ballots. A last proposer has the network to itself, so there is one.
fn chosen(schedule: Vec<(u8, Index)>, choose: fn(Option<Value>, u64) -> Value) -> Vec<Value> {
    let mut votes = [(); 3].map(|()| Vote::default());
    let (mut proposals, mut network, mut chosen) = (Vec::new(), Vec::new(), Vec::new());
    let to_all =
        |proposer: usize, ask: Ask<Value>| (0..3_u8).map(move |to| (proposer, to, Message::Ask(ask.clone())));
    let calm = (0..13).map(|step| (if step == 0 { 0 } else { 9 }, None));
    for (fate, which) in schedule.into_iter().map(|(fate, which)| (fate, Some(which))).chain(calm) {
        if fate == 0 {
            let at = Ballot { round: proposals.len() as u64 + 1, ..Ballot::default() };
            let (proposal, ask) = Proposal::prepare([0, 1, 2].into(), at);
            network.extend(to_all(proposals.len(), ask));
            proposals.push(proposal);
        } else if !network.is_empty() {
            let at = which.map_or(network.len() - 1, |it| it.index(network.len()));
            let (proposer, acceptor, message) =
                if fate == 1 { network[at].clone() } else { network.remove(at) };
            match message {
                _ if fate == 2 => {}
                Message::Ask(ask) => {
                    let (Reply::AtOnce(answer) | Reply::Synced(answer)) =
                        votes[usize::from(acceptor)].answer(ask);
                    network.push((proposer, acceptor, Message::Answer(answer)));
                }
                Message::Answer(answer) => match proposals[proposer].handle(acceptor.into(), answer) {
                    Next::Choose { found } => {
                        let ask = proposals[proposer].propose(choose(found, proposer as u64));
                        network.extend(to_all(proposer, ask));
                    }
                    Next::Chosen(value) => chosen.push((proposer, value)),
                    Next::Wait | Next::Outbid(_) => {}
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
    fn who_proposes_what_was_found_decides_one_value(schedule in schedules()) {
        let mut chosen = chosen(schedule, |found, own| found.unwrap_or_else(|| vec![own]));
        chosen.dedup();
        prop_assert_eq!(chosen.len(), 1);
    }

    #[test]
    fn who_appends_to_what_was_found_loses_nothing_that_was_chosen(schedule in schedules()) {
        let chosen = chosen(schedule, |found, own| [found.unwrap_or_default(), vec![own]].concat());
        prop_assert!(!chosen.is_empty() && chosen.windows(2).all(|it| it[1].starts_with(&it[0])), "{chosen:?}");
    }
}

#[test]
fn no_ballot_is_promised_twice_and_strangers_make_no_majority() {
    let at = Ballot { round: 1, ..Ballot::default() };
    let (mut proposal, ask) = Proposal::<()>::prepare([0, 1, 2].into(), at);
    let mut vote = Vote::default();
    assert_eq!(vote.answer(ask.clone()), Reply::Synced(Answer::Promise(None)));
    assert_eq!(vote.answer(ask), Reply::AtOnce(Answer::Refused(at)));
    for from in [0, 0, 3, 4] {
        assert_eq!(proposal.handle(from, Answer::Promise(None)), Next::Wait);
    }
    assert_eq!(proposal.handle(1, Answer::Promise(None)), Next::Choose { found: None });
}
