//! The taps on the nodes' connections. They match each arrival with its sending, and hold or drop messages.
//!
//! A message is held above QUIC, just before the receiver reads it. Holding packets instead would make the
//! sender close the silent connection after half a second, and the message would be lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Waker;

use chinwag_node::MessageTap;
use chinwag_node::membership::describe_datagram;
use chinwag_protocol::frame::{Frame, StreamTap};
use quinn::{Side, StreamId};

use super::describe::StreamDecoder;
use super::{LabMessage, MessageState, MessageTopic, SharedTraffic, Traffic};
use crate::language::command::{Direction, MessageAction, MessageSelector};

/// Identifies a stream at both of its ends: a secret of the connection's TLS session, and the stream's id.
type StreamKey = ([u8; 16], StreamId);

/// The messages between nodes that have not arrived yet, and the links on which messages are held.
#[derive(Debug, Default)]
pub(crate) struct Transit {
    streams: BTreeMap<StreamKey, StreamState>,
    /// The direction and the bytes of each gossip datagram, by message id.
    datagrams: BTreeMap<u64, (Direction, Vec<u8>)>,
    held: BTreeSet<Direction>,
    /// The actions on single messages, by message id. An action overrides the state of the message's link.
    actions: BTreeMap<u64, MessageAction>,
    /// The actions that wait for a matching message to be sent. Each applies once.
    scheduled: Vec<(MessageSelector, MessageAction)>,
}

#[derive(Debug, Default)]
struct StreamState {
    decoder: StreamDecoder,
    /// The two ends, indexed by [`Side`].
    ends: [StreamEnd; 2],
}

#[derive(Debug, Default)]
struct StreamEnd {
    /// The node at this end, once it has seen the stream.
    node: Option<String>,
    /// The ids of the messages that were sent to this end and have not arrived, in order.
    expected: VecDeque<u64>,
    /// The messages that have arrived and have not been read, in order, with their ids.
    arrived: VecDeque<(u64, Frame)>,
    /// The reader, if it waits for a release.
    reader: Option<Waker>,
    is_closed: bool,
}

impl StreamEnd {
    fn unread(&self) -> impl Iterator<Item = &u64> {
        self.arrived.iter().map(|(id, _)| id).chain(&self.expected)
    }
}

impl MessageSelector {
    /// Returns true for a data message on this selector's link that contains its text. Quotation marks are ignored,
    /// because the parser removes them.
    pub(crate) fn matches(&self, message: &LabMessage) -> bool {
        message.topic == MessageTopic::Data
            && (&message.from, &message.to) == (&self.link.0, &self.link.1)
            && message.text.replace(['"', '\\'], "").contains(&self.text.replace(['"', '\\'], ""))
    }
}

/// Returns true if a message with this action of its own must stay unread.
fn must_wait(action: Option<&MessageAction>, is_link_held: bool) -> bool {
    action.map_or(is_link_held, |action| *action != MessageAction::Deliver)
}

impl Transit {
    /// Holds the messages in exactly these directions.
    pub(crate) fn hold(&mut self, held: BTreeSet<Direction>) {
        self.held = held;
        self.wake_readers();
    }

    /// Applies `action` to the next message that `selector` matches.
    pub(crate) fn schedule(&mut self, selector: MessageSelector, action: MessageAction) {
        self.scheduled.push((selector, action));
    }

    pub(crate) fn scheduled(&self) -> &[(MessageSelector, MessageAction)] {
        &self.scheduled
    }

    pub(crate) fn action_on(&self, id: u64) -> Option<MessageAction> {
        self.actions.get(&id).copied()
    }

    fn wake_readers(&mut self) {
        self.ends().filter_map(|end| end.reader.take()).for_each(Waker::wake);
    }

    /// Closes the stream ends of a node that is being killed, so that none of its tasks waits for a release.
    pub(crate) fn close_node(&mut self, node: &str) {
        for end in self.ends().filter(|end| end.node.as_deref() == Some(node)) {
            end.is_closed = true;
            end.reader.take().into_iter().for_each(Waker::wake);
        }
    }

    fn ends(&mut self) -> impl Iterator<Item = &mut StreamEnd> {
        self.streams.values_mut().flat_map(|stream| &mut stream.ends)
    }
}

impl Traffic {
    /// Applies `action` to the pending message `id`.
    pub(crate) fn apply(&mut self, id: u64, action: MessageAction) {
        self.transit.actions.insert(id, action);
        if action == MessageAction::Drop {
            self.log.set_state(id, MessageState::Dropped);
            self.transit.ends().for_each(|end| end.arrived.retain(|(arrived, _)| *arrived != id));
        }
        self.transit.wake_readers();
    }

    /// Ends the holds on single messages, present and scheduled, on the selected links.
    pub(crate) fn release(&mut self, is_selected: impl Fn(&Direction) -> bool) {
        let Self { log, transit, .. } = self;
        let is_on_link =
            |id: u64| log.get(id).is_none_or(|it| is_selected(&(it.from.clone(), it.to.clone())));
        transit.actions.retain(|&id, action| *action != MessageAction::Hold || !is_on_link(id));
        transit.scheduled.retain(|(it, action)| *action != MessageAction::Hold || !is_selected(&it.link));
        transit.wake_readers();
    }

    /// Updates the states of the messages between nodes that have not arrived. `due_ms` returns the time by
    /// which a message arrives unless a packet is dropped, or `None` if no packet can reach the receiver.
    pub(crate) fn update_states(&mut self, due_ms: impl Fn(&LabMessage) -> Option<u64>) {
        let Self { log, transit, .. } = self;
        let now_ms = log.now_ms();
        let is_overdue = |message: &LabMessage| due_ms(message).is_none_or(|due_ms| due_ms < now_ms);
        transit.datagrams.retain(|&id, _| {
            let is_lost = log.messages.get(&id).is_none_or(is_overdue);
            if is_lost {
                log.set_state(id, MessageState::Lost);
            }
            !is_lost
        });
        for StreamState { ends: [client, server], .. } in transit.streams.values() {
            for (sender, receiver) in [(client, server), (server, client)] {
                for id in receiver.unread() {
                    let Some(message) = log.pending.get(id).map(|id| &log.messages[id]) else { continue };
                    let is_link_held = transit.held.contains(&(message.from.clone(), message.to.clone()));
                    let state = if receiver.is_closed {
                        MessageState::Lost
                    } else if must_wait(transit.actions.get(id), is_link_held) {
                        MessageState::Held
                    } else if !receiver.expected.contains(id) {
                        MessageState::InFlight
                    } else if sender.is_closed && is_overdue(message) {
                        MessageState::Lost
                    } else if due_ms(message).is_none() {
                        MessageState::Blocked
                    } else {
                        MessageState::InFlight
                    };
                    log.set_state(*id, state);
                }
            }
        }
        transit.streams.retain(|_, stream| {
            let is_finished =
                |end: &StreamEnd| end.is_closed || end.node.is_none() && end.expected.is_empty();
            !stream.ends.iter().all(is_finished)
        });
    }
}

/// The tap on all connections of one node.
#[derive(Debug)]
pub(crate) struct NodeTap {
    pub(crate) node: String,
    pub(crate) traffic: SharedTraffic,
}

impl MessageTap for NodeTap {
    fn on_stream(&self, connection: &quinn::Connection, stream: StreamId) -> Arc<dyn StreamTap> {
        let mut secret = [0; 16];
        connection
            .export_keying_material(&mut secret, b"chinwag lab", b"")
            .expect("the handshake is complete");
        let key = (secret, stream);
        let side = connection.side();
        let mut traffic = self.traffic.lock();
        traffic.transit.streams.entry(key).or_default().ends[side as usize].node = Some(self.node.clone());
        let inbound = (traffic.names.node_at(connection.remote_address()), self.node.clone());
        Arc::new(StreamEndTap { key, side, inbound, traffic: self.traffic.clone() })
    }

    fn on_datagram_sent(&self, to: SocketAddr, datagram: &[u8]) {
        let Traffic { names, log, transit } = &mut *self.traffic.lock();
        let Some(text) = describe_datagram(datagram, |id| names.node(id)) else { return };
        let to = names.node_at(to);
        let id = log.send(&self.node, &to, MessageTopic::Gossip, text);
        transit.datagrams.insert(id, ((self.node.clone(), to), datagram.to_vec()));
    }

    fn on_datagram_received(&self, from: SocketAddr, datagram: &[u8]) {
        let Traffic { names, log, transit } = &mut *self.traffic.lock();
        let received = ((names.node_at(from), self.node.clone()), datagram.to_vec());
        // Of several equal datagrams, the earlier ones were most likely dropped.
        if let Some((&id, _)) = transit.datagrams.iter().rfind(|(_, sent)| **sent == received) {
            transit.datagrams.remove(&id);
            log.set_state(id, MessageState::Delivered);
        }
    }
}

/// The tap on one end of a stream.
#[derive(Debug)]
struct StreamEndTap {
    key: StreamKey,
    side: Side,
    /// The peer, and the node at this end.
    inbound: Direction,
    traffic: SharedTraffic,
}

impl StreamEndTap {
    fn open_end<'a>(&self, streams: &'a mut BTreeMap<StreamKey, StreamState>) -> Option<&'a mut StreamEnd> {
        Some(&mut streams.get_mut(&self.key)?.ends[self.side as usize]).filter(|end| !end.is_closed)
    }
}

impl StreamTap for StreamEndTap {
    fn on_send(&self, frame: &Frame) {
        let traffic = &mut *self.traffic.lock();
        let Traffic { names, log, transit } = traffic;
        let stream = transit.streams.get_mut(&self.key);
        let Some(stream) = stream.filter(|stream| !stream.ends[self.side as usize].is_closed) else { return };
        let (topic, text, write) = stream.decoder.describe(frame, self.side, names);
        let (peer, node) = &self.inbound;
        let id = log.send(node, peer, topic, text);
        stream.ends[!self.side as usize].expected.push_back(id);
        let message = log.messages.get_mut(&id).expect("the log retains its latest message");
        message.write = write;
        if let Some(index) = transit.scheduled.iter().position(|(selector, _)| selector.matches(message)) {
            let (_, action) = transit.scheduled.remove(index);
            traffic.apply(id, action);
        }
    }

    /// Queues every frame, so that `take_frame` alone decides the order of delivery.
    fn on_arrival(&self, frame: Frame) -> Option<Frame> {
        let Transit { streams, actions, .. } = &mut self.traffic.lock().transit;
        // A frame is not expected if its sender was being killed.
        if let Some(end) = self.open_end(streams)
            && let Some(id) = end.expected.pop_front()
            && actions.get(&id) != Some(&MessageAction::Drop)
        {
            end.arrived.push_back((id, frame));
        }
        None
    }

    fn take_frame(&self) -> Option<Frame> {
        let Traffic { log, transit, .. } = &mut *self.traffic.lock();
        let is_link_held = transit.held.contains(&self.inbound);
        let arrived = &mut self.open_end(&mut transit.streams)?.arrived;
        let index = arrived.iter().position(|(id, _)| !must_wait(transit.actions.get(id), is_link_held))?;
        let (id, frame) = arrived.remove(index)?;
        log.set_state(id, MessageState::Delivered);
        Some(frame)
    }

    fn wake_on_release(&self, waker: &Waker) -> bool {
        let streams = &mut self.traffic.lock().transit.streams;
        let Some(end) = self.open_end(streams).filter(|end| !end.arrived.is_empty()) else { return false };
        end.reader = Some(waker.clone());
        true
    }
}

impl Drop for StreamEndTap {
    fn drop(&mut self) {
        if let Some(end) = self.open_end(&mut self.traffic.lock().transit.streams) {
            end.is_closed = true;
        }
    }
}
