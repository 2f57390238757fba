//! Who had a write, and since when: it follows the write from the replica that gave it its version along every message that
//! carried it, since replicas send each other all they hold of a key. It knows nothing of reads that were stale.

use std::collections::BTreeMap;

use crate::history::{Clock, History, Operation, Repair, RepairedBy};
use crate::metrics::{Order, Slot};
use serde::{Deserialize, Serialize};

/// Since when a replica had a write, and what had brought it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Had {
    /// Nanoseconds since the run's start.
    pub at: u64,
    /// What had.
    pub by: Brought,
}

/// What brings a replica a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Brought {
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
pub struct Holders<'a> {
    order: &'a Order<'a>,
    arrivals: Vec<Arrival<'a>>,
}

#[derive(Debug)]
struct Arrival<'a> {
    at: u64,
    replica: &'a str,
    by: Brought,
    what: What<'a>,
}

#[derive(Debug)]
enum What<'a> {
    /// A write, with all that the replica `from` held when it left there.
    Write { slot: Slot, from: &'a str, left: u64 },
    /// These versions, and no others are left.
    Versions(&'a Repair),
    /// Nothing: what a read returned that nobody else answered shows what the replica had.
    Shown(usize),
}

impl<'a> Holders<'a> {
    /// Follows every version of `key`, whose operations `order` has.
    pub fn new(history: &'a History, order: &'a Order<'a>, key: &str) -> Self {
        let mut arrivals: Vec<Arrival<'a>> =
            order.writes().flat_map(|(slot, write)| sent(slot, write)).collect();
        let repairs = history.repairs.iter().filter(|it| it.key == key);
        arrivals.extend(repairs.map(|repair| Arrival {
            at: repair.at,
            replica: &repair.replica,
            by: brought(order, repair.by),
            what: What::Versions(repair),
        }));
        arrivals.extend(order.operations().iter().enumerate().filter_map(|(at, read)| shown(at, read)));
        arrivals.sort_by_cached_key(|it| it.at);
        Self { order, arrivals }
    }

    /// Since when each replica had the write in a slot.
    pub fn of(&self, slot: Slot) -> BTreeMap<&'a str, Had> {
        let mut holders: BTreeMap<&str, Had> = BTreeMap::new();
        for Arrival { at, replica, by, what } in &self.arrivals {
            let knows = |other: Slot| self.order.known_by(other).contains(slot);
            let brings = match what {
                What::Write { slot: other, from, left } => {
                    knows(*other) || holders.get(from).is_some_and(|had| had.at <= *left)
                }
                What::Versions(repair) => {
                    let dots = Clock { vv: Vec::new(), dots: repair.versions.clone() };
                    self.order.covered_by(&dots).ranges().iter().any(|&(from, to)| (from..to).any(knows))
                }
                What::Shown(read) => self.order.known(*read).contains(slot),
            };
            if brings {
                holders.entry(replica).or_insert(Had { at: *at, by: *by });
            }
        }
        holders
    }
}

fn brought(order: &Order<'_>, by: RepairedBy) -> Brought {
    match by {
        RepairedBy::Operation(id) if order.writes().any(|(_, write)| write.id == id) => Brought::Write(id),
        RepairedBy::Operation(id) => Brought::ReadRepair(id),
        RepairedBy::Hint => Brought::Hint,
        RepairedBy::Exchange => Brought::Exchange,
    }
}

/// Where a write arrived, the replica that gave it its version included.
fn sent<'a>(slot: Slot, write: &'a Operation) -> impl Iterator<Item = Arrival<'a>> {
    let from = write.coordinator().unwrap_or(&write.node);
    let left = write.legs.iter().find(|leg| leg.replica == from).and_then(|leg| leg.served);
    let served = write.legs.iter().filter_map(|leg| Some((leg, leg.served?)));
    served.map(move |(leg, at)| Arrival {
        at,
        replica: &leg.replica,
        by: Brought::Write(write.id),
        what: What::Write { slot, from, left: left.unwrap_or(leg.asked) },
    })
}

fn shown<'a>(place: usize, read: &'a Operation) -> Option<Arrival<'a>> {
    let [replica] = read.replicas.as_slice() else { return None };
    let leg = read.legs.iter().find(|leg| leg.replica == *replica);
    let at = leg.and_then(|leg| leg.served).or(read.done)?;
    let by = Brought::ShownBy(read.id);
    read.is_answered_read().then_some(Arrival { at, replica, by, what: What::Shown(place) })
}
