//! Dissemination: updates are gossiped to a few peers per round and piggybacked on every probe message (SWIM
//! §4.1; Das, Gupta and Motivala, 2002).

use std::net::SocketAddr;
use std::time::Duration;

use tracing::trace;

use super::Membership;
use crate::identity::NodeId;
use crate::swim::event::SwimOutput;
use crate::swim::member::MemberState;
use crate::swim::time::MonotonicTime;
use crate::swim::timers::Timer;
use crate::swim::update::Update;
use crate::swim::wire::{DatagramWriter, Message};

/// The maximum delay before the first gossip round after the queue was empty. It lets updates that arrive
/// together share a datagram. Later rounds use the normal interval, so the early start costs no extra
/// messages.
const FIRST_GOSSIP_DELAY_MAX: Duration = Duration::from_millis(20);

impl Membership {
    pub(super) fn enqueue(&mut self, now: MonotonicTime, update: Update) {
        if self.queue.is_empty() {
            let delay = self.random_delay(FIRST_GOSSIP_DELAY_MAX.min(self.config.gossip_interval));
            self.timers.set(Timer::Gossip, now + delay);
        }
        self.queue.push(update);
    }

    /// Sends the queued updates to a few peers. If there are no peers, the updates stay queued until one
    /// appears.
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

    /// Sends a message, and piggybacks as many queued updates as fit.
    ///
    /// In three cases the recipient's own entry goes first, so that it always fits:
    ///
    /// - The recipient is suspected (the buddy system of Lifeguard §4.3).
    /// - Another node was accepted under the recipient's name. All peers now address that node, so the
    ///   recipient might otherwise not find out for a minute.
    /// - The recipient is running although it is marked as left. Peers send it nothing but responses.
    ///
    /// An unknown recipient gets this node's entry. It may know only a process that has since lost its disk, and
    /// would take this node's acks for those of that process.
    pub(super) fn send(&mut self, to: SocketAddr, id: NodeId, message: Message) {
        trace!(%to, %id, ?message, "sending");
        let mut writer = DatagramWriter::new(self.parameters_digest, self.me.id(), message);
        let member = self.peers.member(id);
        let is_suspect = member.is_some_and(|member| member.state() == MemberState::Suspect);
        let has_left = member.is_some_and(|member| member.state() == MemberState::Left);
        if let Some(recipient) = member.filter(|member| is_suspect || has_left || member.record.gossip != to)
        {
            writer.push(&recipient.update);
        } else if member.is_none() {
            writer.push(&self.me.update);
        }
        // A message to a suspect may never arrive, so it does not count towards the retransmit limit.
        // Otherwise, with several failures in a small cluster, the survivors could miss the update.
        let retransmit_limit = (!is_suspect).then(|| self.config.retransmit_limit(self.live_count()));
        self.queue.offer(retransmit_limit, |update| writer.push(update));
        self.outputs.push_back(SwimOutput::Datagram { to, bytes: writer.finish() });
    }
}
