//! The interface between the simulator and a membership protocol. An implementation is sans-IO: it receives
//! the time and incoming packets, and returns outgoing packets and view changes.

/// The index of a simulated node.
pub(crate) type Host = u32;
/// Virtual time since the start of the run, in microseconds.
pub(crate) type Micros = u64;

pub(crate) const MILLISECOND: Micros = 1_000;
pub(crate) const SECOND: Micros = 1_000_000;

/// A message between nodes.
#[derive(Debug)]
pub(crate) enum Packet {
    /// An unreliable datagram.
    Datagram(Vec<u8>),
    /// The request of an exchange over a reliable stream, on which every lost packet causes a retransmission.
    Request(u64, Vec<u8>),
    /// The response to the exchange with this id.
    Response(u64, Vec<u8>),
}

/// A change in a node's view of the cluster.
#[derive(Debug)]
pub(crate) enum ViewChange {
    /// The member is now considered live.
    Up(Host),
    /// The member is no longer considered live. Reports by several observers about the same `incarnation`
    /// count as one death.
    Gone { subject: Host, incarnation: u64 },
    /// The observer's own probe failed, and started a suspicion.
    Suspected(Host),
}

/// The outputs that one input caused.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) packets: Vec<(Host, Packet)>,
    pub(crate) reports: Vec<ViewChange>,
}

pub(crate) trait Subject: Sized {
    /// The data that all nodes of a simulated cluster share.
    type Setup;

    const NAME: &'static str;

    fn setup(members: usize) -> Self::Setup;
    /// Creates a node that already knows all of `0..members`, with its periodic timers at a random phase.
    fn converged(setup: &Self::Setup, host: Host, members: usize, seed: u64, effects: &mut Effects) -> Self;
    /// Creates a node that joins through `contact`.
    fn joining(
        setup: &Self::Setup,
        host: Host,
        contact: Host,
        seed: u64,
        now: Micros,
        effects: &mut Effects,
    ) -> Self;
    fn handle_packet(&mut self, now: Micros, from: Host, packet: Packet, effects: &mut Effects);
    /// Handles the arrival of a client request. The default implementation ignores it.
    fn handle_client_request(&mut self, _now: Micros, _effects: &mut Effects) {}
    /// Leaves the cluster gracefully.
    fn leave(&mut self, now: Micros, effects: &mut Effects);
    /// Returns the time at which to call `wake`.
    fn deadline(&self) -> Option<Micros>;
    fn wake(&mut self, now: Micros, effects: &mut Effects);
}
