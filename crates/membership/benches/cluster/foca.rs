//! The adapter that runs foca 2.0 in the benchmark simulator. It uses `Config::new_lan` and a fixed-width
//! codec, and repeats its announcement every second until a peer responds.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use bytes::{Buf, BufMut};
use foca::{
    Codec, Config, Header, Identity, Member, Message, NoCustomBroadcast, Notification, Runtime, State, Timer,
};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::subject::{Effects, Host, Micros, Packet, SECOND, Subject, ViewChange};

/// A foca identity. It is encoded as a 6-byte address and an 8-byte generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Id {
    host: Host,
    generation: u64,
}

const ID_BYTES: usize = 14;
const MEMBER_BYTES: usize = ID_BYTES + 3;
const PORT: u16 = 7_946;

impl Id {
    fn first(host: Host) -> Self {
        Self { host, generation: 1 }
    }
}

impl Identity for Id {
    type Addr = Host;

    fn renew(&self) -> Option<Self> {
        Some(Self { generation: self.generation + 1, ..*self })
    }

    fn addr(&self) -> Host {
        self.host
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.generation > adversary.generation
    }
}

enum TimerEvent {
    Foca(Timer<Id>),
    Announce(Host),
}

/// foca sets many timers and never cancels one. They fire in order of deadline, and then in the order in
/// which they were set.
#[derive(Default)]
struct TimerQueue {
    due: BTreeMap<(Micros, u64), TimerEvent>,
    sequence: u64,
}

impl TimerQueue {
    fn set(&mut self, at: Micros, due: TimerEvent) {
        self.sequence += 1;
        self.due.insert((at, self.sequence), due);
    }
}

/// Passes foca's effects to the simulator.
struct FocaDriver<'a> {
    now: Micros,
    timers: &'a mut TimerQueue,
    /// If set, randomly shortens each timer, so that nodes that start together do not stay in lockstep.
    phase: Option<&'a mut SmallRng>,
    effects: &'a mut Effects,
}

impl Runtime<Id> for FocaDriver<'_> {
    fn notify(&mut self, notification: Notification<'_, Id>) {
        match notification {
            Notification::MemberUp(id) => self.effects.reports.push(ViewChange::Up(id.host)),
            Notification::MemberDown(id) => {
                self.effects.reports.push(ViewChange::Gone { subject: id.host, incarnation: id.generation });
            }
            _ => {}
        }
    }

    fn send_to(&mut self, to: Id, data: &[u8]) {
        self.effects.packets.push((to.host, Packet::Datagram(data.to_vec())));
    }

    fn submit_after(&mut self, timer: Timer<Id>, after: Duration) {
        if let Timer::ChangeSuspectToDown { member_id, .. } = &timer {
            self.effects.reports.push(ViewChange::Suspected(member_id.host));
        }
        let mut after = Micros::try_from(after.as_micros()).expect("the timer duration is in range");
        if let Some(phase) = &mut self.phase {
            after = phase.random_range(0..after);
        }
        self.timers.set(self.now + after, TimerEvent::Foca(timer));
    }
}

pub(crate) struct Foca {
    instance: foca::Foca<Id, FixedWidth, SmallRng, NoCustomBroadcast>,
    timers: TimerQueue,
}

impl Foca {
    fn new(config: &Config, host: Host, seed: u64) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        let instance = foca::Foca::new(Id::first(host), config.clone(), rng, FixedWidth);
        Self { instance, timers: TimerQueue::default() }
    }
}

impl Subject for Foca {
    type Setup = Config;

    const NAME: &'static str = "foca 2.0";

    fn setup(members: usize) -> Config {
        let members = u32::try_from(members).ok().and_then(NonZeroU32::new);
        Config::new_lan(members.expect("the member count is in range"))
    }

    fn converged(config: &Config, host: Host, members: usize, seed: u64, effects: &mut Effects) -> Self {
        let mut this = Self::new(config, host, seed);
        let others = (0..).take(members).filter(|other| *other != host);
        let mut phase = SmallRng::seed_from_u64(!seed);
        let driver = FocaDriver { now: 0, timers: &mut this.timers, phase: Some(&mut phase), effects };
        let others = others.map(|other| Member::alive(Id::first(other)));
        this.instance.apply_many(others, false, driver).expect("the members have distinct identities");
        this
    }

    fn joining(
        config: &Config,
        host: Host,
        contact: Host,
        seed: u64,
        now: Micros,
        effects: &mut Effects,
    ) -> Self {
        let mut this = Self::new(config, host, seed);
        this.timers.set(now, TimerEvent::Announce(contact));
        this.wake(now, effects);
        this
    }

    fn handle_packet(&mut self, now: Micros, _from: Host, packet: Packet, effects: &mut Effects) {
        let Packet::Datagram(bytes) = packet else { unreachable!("foca sends datagrams only") };
        let driver = FocaDriver { now, timers: &mut self.timers, phase: None, effects };
        // foca rejects only stale messages, which can be treated as lost.
        self.instance.handle_data(&bytes, driver).ok();
    }

    fn leave(&mut self, now: Micros, effects: &mut Effects) {
        let driver = FocaDriver { now, timers: &mut self.timers, phase: None, effects };
        self.instance.leave_cluster(driver).expect("the node is a member");
        self.timers.due.clear();
    }

    fn deadline(&self) -> Option<Micros> {
        self.timers.due.first_key_value().map(|((at, _), _)| *at)
    }

    fn wake(&mut self, now: Micros, effects: &mut Effects) {
        while let Some(first) = self.timers.due.first_entry().filter(|first| first.key().0 <= now) {
            let due = first.remove();
            if let TimerEvent::Announce(contact) = due {
                if self.instance.num_members() > 0 {
                    continue;
                }
                self.timers.set(now + SECOND, TimerEvent::Announce(contact));
            }
            let driver = FocaDriver { now, timers: &mut self.timers, phase: None, effects };
            match due {
                // foca rejects stale timers.
                TimerEvent::Foca(timer) => self.instance.handle_timer(timer, driver).ok(),
                TimerEvent::Announce(contact) => self.instance.announce(Id::first(contact), driver).ok(),
            };
        }
    }
}

/// A fixed-width codec: an identity takes 14 bytes, a member 17, and the header of a ping or ack 32.
struct FixedWidth;

#[derive(Debug, thiserror::Error)]
#[error("the message is truncated or has an unknown type")]
struct CodecError;

fn put_id(id: &Id, mut buf: impl BufMut) {
    buf.put_u32(id.host);
    buf.put_u16(PORT);
    buf.put_u64(id.generation);
}

fn get_id(buf: &mut impl Buf) -> Result<Id, CodecError> {
    let host = buf.try_get_u32().ok();
    let port = buf.try_get_u16().ok();
    let generation = buf.try_get_u64().ok();
    match (host, port, generation) {
        (Some(host), Some(_), Some(generation)) => Ok(Id { host, generation }),
        _ => Err(CodecError),
    }
}

fn get_u8(buf: &mut impl Buf) -> Result<u8, CodecError> {
    buf.try_get_u8().ok().ok_or(CodecError)
}

fn get_u16(buf: &mut impl Buf) -> Result<u16, CodecError> {
    buf.try_get_u16().ok().ok_or(CodecError)
}

impl Codec<Id> for FixedWidth {
    type Error = CodecError;

    fn encode_header(&mut self, header: &Header<Id>, mut buf: impl BufMut) -> Result<(), CodecError> {
        // Two identities, the incarnation and the kind, plus at most one more identity and a probe number.
        if buf.remaining_mut() < 3 * ID_BYTES + 4 {
            return Err(CodecError);
        }
        put_id(&header.src, &mut buf);
        buf.put_u16(header.src_incarnation);
        put_id(&header.dst, &mut buf);
        let (kind, other, number) = match &header.message {
            Message::Ping(number) => (0, None, Some(*number)),
            Message::Ack(number) => (1, None, Some(*number)),
            Message::PingReq { target, probe_number } => (2, Some(target), Some(*probe_number)),
            Message::IndirectPing { origin, probe_number } => (3, Some(origin), Some(*probe_number)),
            Message::IndirectAck { target, probe_number } => (4, Some(target), Some(*probe_number)),
            Message::ForwardedAck { origin, probe_number } => (5, Some(origin), Some(*probe_number)),
            Message::Announce => (6, None, None),
            Message::Feed => (7, None, None),
            Message::Gossip => (8, None, None),
            Message::Broadcast => (9, None, None),
            Message::TurnUndead => (10, None, None),
        };
        buf.put_u8(kind);
        if let Some(other) = other {
            put_id(other, &mut buf);
        }
        if let Some(number) = number {
            buf.put_u8(number);
        }
        Ok(())
    }

    fn decode_header(&mut self, mut buf: impl Buf) -> Result<Header<Id>, CodecError> {
        let src = get_id(&mut buf)?;
        let src_incarnation = get_u16(&mut buf)?;
        let dst = get_id(&mut buf)?;
        let kind = get_u8(&mut buf)?;
        let other = if (2..=5).contains(&kind) { get_id(&mut buf)? } else { src };
        let probe_number = if kind <= 5 { get_u8(&mut buf)? } else { 0 };
        let message = match kind {
            0 => Message::Ping(probe_number),
            1 => Message::Ack(probe_number),
            2 => Message::PingReq { target: other, probe_number },
            3 => Message::IndirectPing { origin: other, probe_number },
            4 => Message::IndirectAck { target: other, probe_number },
            5 => Message::ForwardedAck { origin: other, probe_number },
            6 => Message::Announce,
            7 => Message::Feed,
            8 => Message::Gossip,
            9 => Message::Broadcast,
            10 => Message::TurnUndead,
            _ => return Err(CodecError),
        };
        Ok(Header { src, src_incarnation, dst, message })
    }

    fn encode_member(&mut self, member: &Member<Id>, mut buf: impl BufMut) -> Result<(), CodecError> {
        if buf.remaining_mut() < MEMBER_BYTES {
            return Err(CodecError);
        }
        put_id(member.id(), &mut buf);
        buf.put_u16(member.incarnation());
        buf.put_u8(match member.state() {
            State::Alive => 0,
            State::Suspect => 1,
            State::Down => 2,
        });
        Ok(())
    }

    fn decode_member(&mut self, mut buf: impl Buf) -> Result<Member<Id>, CodecError> {
        let id = get_id(&mut buf)?;
        let incarnation = get_u16(&mut buf)?;
        let state = match get_u8(&mut buf)? {
            0 => State::Alive,
            1 => State::Suspect,
            2 => State::Down,
            _ => return Err(CodecError),
        };
        Ok(Member::new(id, incarnation, state))
    }
}
