//! A test fixture: one state machine with a converged member list, whose peers are scripted by the test.

use std::sync::Arc;
use std::time::Duration;

use crate::swim::member::Member;
use crate::swim::tests::sim::SimCluster;
use crate::swim::update::{ClaimedState, Update};
use crate::swim::wire::{DatagramWriter, Message, StreamRequest, StreamResponse};
use crate::swim::{
    Config, ExchangeId, MemberRecord, MemberState, Membership, MonotonicTime, SwimInput, SwimOutput,
};

pub(super) const MILLISECOND: Duration = Duration::from_millis(1);

pub(super) struct SingleNode {
    pub(super) membership: Membership,
    /// All members that the test can refer to. The first is the node under test.
    pub(super) members: Vec<Member>,
    pub(super) now: MonotonicTime,
}

impl SingleNode {
    /// Creates `members` members, and a node that knows the first `known` of its peers.
    pub(super) fn new(known: usize, members: usize) -> Self {
        let hosts = SimCluster::new(members, 0.0, 0).hosts;
        let parameters = hosts[0].parameters.clone();
        let members: Vec<Member> = hosts
            .into_iter()
            .map(|host| Member::new(MonotonicTime::ORIGIN, Arc::new(host.record), ClaimedState::Alive))
            .collect();
        let config = Config::default().validate().unwrap();
        let me = MemberRecord::clone(members[0].record());
        let others = members[1..=known].iter().cloned();
        let membership =
            Membership::converged(config, me, parameters, others, 1, MonotonicTime::ORIGIN).unwrap();
        Self { membership, members, now: MonotonicTime::ORIGIN }
    }

    pub(super) fn parameters_digest(&self) -> u64 {
        self.membership.parameters().digest()
    }

    /// Delivers a datagram from peer `from`.
    pub(super) fn receive(&mut self, from: usize, message: Message, updates: &[Update]) {
        let mut writer = DatagramWriter::new(self.parameters_digest(), self.members[from].id(), message);
        assert!(updates.iter().all(|update| writer.push(update)));
        let from = self.members[from].record().gossip;
        self.membership.handle(self.now, SwimInput::Datagram { from, bytes: &writer.finish() }).unwrap();
    }

    /// Delivers a request and returns the response. Earlier outputs of the node are discarded.
    pub(super) fn request(&mut self, request: &StreamRequest) -> StreamResponse {
        let exchange = ExchangeId(1);
        let bytes = request.encode();
        let from = match request {
            StreamRequest::Sync(sync) => sync.record.address,
            _ => self.members[0].record().address,
        };
        self.membership.handle(self.now, SwimInput::Request { exchange, from, bytes: &bytes }).unwrap();
        let mut replies = std::iter::from_fn(|| self.membership.poll()).filter_map(|output| match output {
            SwimOutput::Reply { bytes, .. } => Some(StreamResponse::decode(&bytes).unwrap()),
            _ => None,
        });
        replies.next().expect("a request is answered")
    }

    pub(super) fn respond(&mut self, exchange: ExchangeId, response: &StreamResponse) {
        let bytes = response.encode();
        self.membership.handle(self.now, SwimInput::Response { exchange, bytes: &bytes }).unwrap();
    }

    pub(super) fn fail(&mut self, exchange: ExchangeId) {
        self.membership.handle(self.now, SwimInput::Failed { exchange }).unwrap();
    }

    /// Advances time, and passes each output to `act`, which may respond to it.
    pub(super) fn run(&mut self, span: Duration, mut act: impl FnMut(&mut Self, SwimOutput)) {
        let end = self.now + span;
        loop {
            while let Some(output) = self.membership.poll() {
                act(self, output);
            }
            let Some(due) = self.membership.deadline().filter(|due| *due <= end) else { break };
            self.now = self.now.max(due);
            self.membership.handle_deadline(self.now);
        }
        self.now = end;
    }

    /// Returns the index of the member with this gossip address.
    pub(super) fn index_of(&self, gossip: std::net::SocketAddr) -> usize {
        let found = self.members.iter().position(|member| member.record().gossip == gossip);
        found.expect("it is one of those there could be")
    }

    pub(super) fn state(&self, number: usize) -> Option<MemberState> {
        self.membership.member(self.members[number].id()).map(Member::state)
    }
}
