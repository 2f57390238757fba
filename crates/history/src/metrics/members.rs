//! Operations by the member that coordinated them: which of them gave stale answers, or slow ones, and when.

use std::collections::BTreeMap;

use super::timeline::{Bucket, timeline};
use super::{Rate, count};
use crate::ledger::{Entry, Ledger};
use serde::{Deserialize, Serialize};

/// What was measured of the operations that one member coordinated, at all levels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberMetrics {
    /// The member.
    pub member: String,
    /// All operations sent to it.
    pub operations: u64,
    /// Operations of unknown outcome.
    pub unknown: u64,
    /// Operations that were refused.
    pub errors: u64,
    /// Stale reads among those answered.
    pub stale: Rate,
    /// The run in the slices that levels have, too.
    pub timeline: Vec<Bucket>,
}

/// Stale reads at one member after writes through one, which may be the same.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AfterWrite {
    /// The member that was asked.
    pub member: String,
    /// The member through which the key's newest acknowledged write had gone.
    pub writer: String,
    /// Stale reads among those answered.
    pub stale: Rate,
}

/// Answered reads and the stale ones among them, by the members asked to read and to write.
#[derive(Default)]
pub(super) struct AfterWrites<'a>(BTreeMap<[&'a str; 2], (u64, u64)>);

impl<'a> AfterWrites<'a> {
    pub(super) fn add(&mut self, member: &'a str, writer: &'a str, is_stale: bool) {
        let (reads, stale) = self.0.entry([member, writer]).or_default();
        *reads += 1;
        *stale += u64::from(is_stale);
    }

    pub(super) fn metrics(self) -> Vec<AfterWrite> {
        let pair = |([member, writer], (reads, stale)): ([&str; 2], (u64, u64))| AfterWrite {
            member: member.to_owned(),
            writer: writer.to_owned(),
            stale: Rate::new(stale, reads),
        };
        self.0.into_iter().map(pair).collect()
    }
}

/// What is counted of each member, by its name.
#[derive(Default)]
pub(super) struct ByMember<'a>(BTreeMap<&'a str, Tally>);

#[derive(Default)]
struct Tally {
    places: Vec<u32>,
    /// By slice of time: answered reads, and the stale ones among them.
    slices: BTreeMap<u64, (u64, u64)>,
}

impl<'a> ByMember<'a> {
    /// Of operations by their places, in any order.
    pub(super) fn of(ledger: &'a Ledger, places: impl Iterator<Item = u32>) -> Self {
        let mut members = Self::default();
        for place in places {
            members.0.entry(ledger.asked(place)).or_default().places.push(place);
        }
        members
    }

    /// Adds what became of an answered read that this member coordinated.
    pub(super) fn add_read(&mut self, member: &'a str, slice: u64, is_stale: bool) {
        let (reads, stale) = self.0.entry(member).or_default().slices.entry(slice).or_default();
        *reads += 1;
        *stale += u64::from(is_stale);
    }

    /// By name, `node2` before `node10`.
    pub(super) fn metrics(self, ledger: &Ledger, bucket: u64, time_limit: u64) -> Vec<MemberMetrics> {
        let entry = |place: &u32| &ledger.entries()[*place as usize];
        let mut members: Vec<MemberMetrics> = self
            .0
            .into_iter()
            .map(|(member, mut tally)| {
                tally.places.sort_by_cached_key(|place| entry(place).sent);
                let of = |wanted: fn(&Entry) -> bool| count(tally.places.iter().map(|it| wanted(entry(it))));
                let (reads, stale) =
                    tally.slices.values().fold((0, 0), |sum, slice| (sum.0 + slice.0, sum.1 + slice.1));
                MemberMetrics {
                    member: member.to_owned(),
                    operations: tally.places.len() as u64,
                    unknown: of(Entry::is_unknown),
                    errors: of(Entry::is_refused),
                    stale: Rate::new(stale, reads),
                    timeline: timeline(ledger, &tally.places, &tally.slices, bucket, time_limit),
                }
            })
            .collect();
        members.sort_unstable_by(|one, other| {
            (one.member.len(), &one.member).cmp(&(other.member.len(), &other.member))
        });
        members
    }
}
