//! Who had a write, and since when: it follows the write from the replica that gave it its version along every message that
//! carried it, since replicas send each other all they hold of a key. It knows nothing of reads that were stale.

use std::collections::BTreeMap;

use crate::history::{History, Operation, RecordedContext, RepairEvent, RepairMechanism};
use crate::metrics::{WriteIndex, WriteOrder};
use serde::{Deserialize, Serialize};

/// Since when a replica had a write, and what had brought it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteDelivery {
    /// Nanoseconds since the run's start.
    pub at: u64,
    /// What had.
    pub by: DeliveryMechanism,
}

/// What brings a replica a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeliveryMechanism {
    /// The message of this write: of the one in question, or of a later one whose coordinator held that.
    Write(u64),
    /// The repair that followed this read.
    ReadRepair(u64),
    /// A hint that was kept for it.
    Hint,
    /// An exchange of anti-entropy.
    Exchange,
    /// It is not known; it had it at the latest when it answered this read.
    ShownBy(u64),
}

/// Everything that brought replicas versions of one key, in time order.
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
    /// A write, with all that the replica `from` held when it left there.
    Write { write_index: WriteIndex, from: &'a str, sent_ns: u64 },
    /// These versions, and no others are left.
    Versions(&'a RepairEvent),
    /// Nothing: what a read returned that nobody else answered shows what the replica had.
    RevealedByRead(usize),
}

impl<'a> WritePropagation<'a> {
    /// Follows every version of `key`, whose operations `order` has.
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
        arrivals.extend(
            order.operations().iter().enumerate().filter_map(|(index, read)| revealed_by_read(index, read)),
        );
        arrivals.sort_by_cached_key(|it| it.at);
        Self { order, arrivals }
    }

    /// Since when each replica had the write in a slot.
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
                ArrivalContent::RevealedByRead(read) => self.order.visible_to(*read).contains(write_index),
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

/// Where a write arrived, the replica that gave it its version included.
fn write_arrivals<'a>(write_index: WriteIndex, write: &'a Operation) -> impl Iterator<Item = Arrival<'a>> {
    let from = write.coordinator().unwrap_or(&write.node);
    let sent_ns = write.legs.iter().find(|span| span.replica == from).and_then(|span| span.served);
    let served = write.legs.iter().filter_map(|span| Some((span, span.served?)));
    served.map(move |(span, at)| Arrival {
        at,
        replica: &span.replica,
        by: DeliveryMechanism::Write(write.id),
        content: ArrivalContent::Write { write_index, from, sent_ns: sent_ns.unwrap_or(span.asked) },
    })
}

fn revealed_by_read<'a>(read_index: usize, read: &'a Operation) -> Option<Arrival<'a>> {
    let [replica] = read.replicas.as_slice() else { return None };
    let span = read.legs.iter().find(|span| span.replica == *replica);
    let at = span.and_then(|span| span.served).or(read.done)?;
    let by = DeliveryMechanism::ShownBy(read.id);
    read.is_answered_read().then_some(Arrival {
        at,
        replica,
        by,
        content: ArrivalContent::RevealedByRead(read_index),
    })
}
