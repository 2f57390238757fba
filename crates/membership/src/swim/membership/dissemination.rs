//! Gossip: what is news is sent to a few members at a time and rides on every probe. SWIM §4.1.

use std::net::SocketAddr;
use std::time::Duration;

use tracing::trace;

use super::Membership;
use crate::identity::NodeId;
use crate::swim::event::SwimOutput;
use crate::swim::member::LivenessState;
use crate::swim::time::MonotonicTime;
use crate::swim::timers::Timer;
use crate::swim::update::Update;
use crate::swim::wire::{DatagramWriter, Message};

/// The longest pause before news is sent on by somebody who had none: long enough for what comes in the same breath to
/// travel along. The rounds that follow keep the interval, so that this costs no message.
const FIRST_GOSSIP_DELAY_MAX: Duration = Duration::from_millis(20);

impl Membership {
    pub(super) fn enqueue(&mut self, now: MonotonicTime, update: Update) {
        if self.queue.is_empty() {
            let delay = self.random_delay(FIRST_GOSSIP_DELAY_MAX.min(self.config.gossip_interval));
            self.timers.set(Timer::Gossip, now + delay);
        }
        self.queue.push(update);
    }

    /// Sends queued updates to a few members. With nobody to hear them they wait for the first to come up.
    pub(super) fn gossip(&mut self, now: MonotonicTime) {
        if self.queue.is_empty() {
            return;
        }
        self.timers.set(Timer::Gossip, now + self.config.gossip_interval);
        let horizon = self.config.gossip_to_down;
        let fanout = self.config.gossip_fanout(self.live_count());
        let targets = self.probe_order.pick(&mut self.rng, fanout, |id| {
            self.peers.member(id).is_some_and(|member| member.is_gossip_target(now, horizon))
        });
        for target in targets {
            if !self.queue.is_empty() {
                self.send_to(target, Message::Gossip);
            }
        }
    }

    /// Sends a message to a known member's gossip address.
    pub(super) fn send_to(&mut self, id: NodeId, message: Message) {
        if let Some(address) = self.peers.member(id).map(|member| member.record.gossip) {
            self.send(address, id, message);
        }
    }

    /// Sends a message with as many updates as it has room for.
    ///
    /// A suspect hears of its suspicion first, before any room runs out (Lifeguard §4.3, the buddy system). So does a member
    /// in whose place another was accepted, which may otherwise not hear of it for a minute: all others have turned to that one.
    /// And so does one that runs though it counts as left: nobody speaks to it but to answer.
    pub(super) fn send(&mut self, to: SocketAddr, id: NodeId, message: Message) {
        trace!(%to, %id, ?message, "sending");
        let mut writer = DatagramWriter::new(self.parameters_digest, self.me.id(), message);
        let member = self.peers.member(id);
        let is_suspect = member.is_some_and(|member| member.state() == LivenessState::Suspect);
        let has_left = member.is_some_and(|member| member.state() == LivenessState::Left);
        if let Some(recipient) = member.filter(|member| is_suspect || has_left || member.record.gossip != to)
        {
            writer.push(&recipient.update);
        }
        // What a suspect is told may reach nobody. Where several of a few members are gone, the others would not hear of it.
        let retransmit_limit = (!is_suspect).then(|| self.config.retransmit_limit(self.live_count()));
        self.queue.offer(retransmit_limit, |update| writer.push(update));
        self.outputs.push_back(SwimOutput::Datagram { to, bytes: writer.finish() });
    }
}
