//! Reconstructs when each replica received a write. Replicas send each other their full state of a key, so a
//! write also travels with later writes and with repairs. This module follows all of these messages, starting
//! at the write's coordinator.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::history::{History, Operation, RecordedContext, RepairEvent, RepairMechanism};
use crate::metrics::{WriteIndex, WriteOrder, WriteSet};

/// When and how a replica received a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteDelivery {
    /// Nanoseconds since the start of the run.
    pub at: u64,
    /// The mechanism that delivered the write.
    pub by: DeliveryMechanism,
}

/// The mechanism that delivered a write to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeliveryMechanism {
    /// The replication message of the write with this id: the write itself, or a later one whose coordinator
    /// had it.
    Write(u64),
    /// The read repair that followed the read with this id.
    ReadRepair(u64),
    /// Hinted handoff.
    Hint,
    /// An anti-entropy exchange.
    Exchange,
    /// The mechanism is unknown, but the replica had the write when it answered the read with this id.
    ShownBy(u64),
}

/// All deliveries of one key's versions to replicas, in time order.
#[derive(Debug)]
pub struct WritePropagation<'a> {
    order: &'a WriteOrder<'a>,
    arrivals: Vec<Arrival<'a>>,
}

#[derive(Debug)]
struct Arrival<'a> {
    at: u64,
    replica: &'a str,
    by: DeliveryMechanism,
    content: ArrivalContent<'a>,
}

#[derive(Debug)]
enum ArrivalContent<'a> {
    /// A write, together with everything that the replica `from` had when it sent the write.
    Write { write_index: WriteIndex, from: &'a str, sent_ns: u64 },
    /// A repair, after which the replica has exactly these versions.
    Versions(&'a RepairEvent),
    /// No delivery: a read answered by this replica alone reveals that the replica had these writes.
    RevealedByRead(WriteSet),
}

impl<'a> WritePropagation<'a> {
    /// Collects the deliveries of `key`. `order` must hold that key's operations.
    pub fn new(history: &'a History, order: &'a WriteOrder<'a>, key: &str) -> Self {
        let mut arrivals: Vec<Arrival<'a>> =
            order.writes().flat_map(|(write_index, write)| write_arrivals(write_index, write)).collect();
        let repairs = history.repairs.iter().filter(|it| it.key == key);
        arrivals.extend(repairs.map(|repair| Arrival {
            at: repair.at,
            replica: &repair.replica,
            by: mechanism_of(order, repair.by),
            content: ArrivalContent::Versions(repair),
        }));
        arrivals.extend((0..order.operations().len()).filter_map(|index| revealed_by_read(order, index)));
        arrivals.sort_by_cached_key(|it| it.at);
        Self { order, arrivals }
    }

    /// Returns when and how each replica first received the given write.
    pub fn deliveries_of(&self, write_index: WriteIndex) -> BTreeMap<&'a str, WriteDelivery> {
        let mut deliveries: BTreeMap<&str, WriteDelivery> = BTreeMap::new();
        for Arrival { at, replica, by, content } in &self.arrivals {
            let includes_write = |other: WriteIndex| self.order.visible_to_write(other).contains(write_index);
            let delivers = match content {
                ArrivalContent::Write { write_index: other, from, sent_ns } => {
                    includes_write(*other)
                        || deliveries.get(from).is_some_and(|delivery| delivery.at <= *sent_ns)
                }
                ArrivalContent::Versions(repair) => {
                    let dots = RecordedContext { vv: Vec::new(), dots: repair.versions.clone() };
                    self.order
                        .covered_by(&dots)
                        .ranges()
                        .iter()
                        .any(|&(from, to)| (from..to).any(includes_write))
                }
                ArrivalContent::RevealedByRead(writes) => writes.contains(write_index),
            };
            if delivers {
                deliveries.entry(replica).or_insert(WriteDelivery { at: *at, by: *by });
            }
        }
        deliveries
    }
}

fn mechanism_of(order: &WriteOrder<'_>, by: RepairMechanism) -> DeliveryMechanism {
    match by {
        RepairMechanism::Operation(id) if order.writes().any(|(_, write)| write.id == id) => {
            DeliveryMechanism::Write(id)
        }
        RepairMechanism::Operation(id) => DeliveryMechanism::ReadRepair(id),
        RepairMechanism::Hint => DeliveryMechanism::Hint,
        RepairMechanism::Exchange => DeliveryMechanism::Exchange,
    }
}

/// Returns the arrival of a write at each replica that stored it, including its coordinator.
fn write_arrivals<'a>(write_index: WriteIndex, write: &'a Operation) -> impl Iterator<Item = Arrival<'a>> {
    let from = write.coordinator().unwrap_or(&write.node);
    let sent_ns = write.spans.iter().find(|span| span.replica == from).and_then(|span| span.served);
    let served = write.spans.iter().filter_map(|span| Some((span, span.served?)));
    served.map(move |(span, at)| Arrival {
        at,
        replica: &span.replica,
        by: DeliveryMechanism::Write(write.id),
        content: ArrivalContent::Write { write_index, from, sent_ns: sent_ns.unwrap_or(span.request_sent) },
    })
}

fn revealed_by_read<'a>(order: &WriteOrder<'a>, read_index: usize) -> Option<Arrival<'a>> {
    let read = order.operations()[read_index];
    let [replica] = read.replicas.as_slice() else { return None };
    let span = read.spans.iter().find(|span| span.replica == *replica);
    let at = span.and_then(|span| span.served).or(read.done)?;
    let by = DeliveryMechanism::ShownBy(read.id);
    read.is_answered_read().then(|| Arrival {
        at,
        replica,
        by,
        content: ArrivalContent::RevealedByRead(order.proven_by_read(read_index)),
    })
}
