//! Draws the disk faults of a nemesis: faults on a fixed set of nodes, and one outage of the whole cluster.

use super::{Episode, Field, Struck, Timed, exponential, index, one_at_a_time};
use crate::disk::{DiskFault, DiskFile, FaultName};
use crate::nemesis::Nemesis;
use crate::random::RandomStream;
use crate::scenario::Action;
use std::ops::Range;
use std::time::Duration;

/// The kinds of damage. Bit flips are the most common ones.
const DAMAGE: [FaultName; 6] = [
    FaultName::FlipBit,
    FaultName::FlipBit,
    FaultName::FlipBit,
    FaultName::ZeroPage,
    FaultName::Truncate,
    FaultName::Delete,
];
/// The files that are damaged, roughly in proportion to the data in them.
const FILES: [DiskFile; 8] = [
    DiskFile::Wal,
    DiskFile::Wal,
    DiskFile::Wal,
    DiskFile::Sstable,
    DiskFile::Sstable,
    DiskFile::Sstable,
    DiskFile::SyncLog,
    DiskFile::Manifest,
];
/// The faults of a running disk.
const IO_FAULTS: [FaultName; 5] =
    [FaultName::Full, FaultName::ReadErrors, FaultName::WriteErrors, FaultName::SyncErrors, FaultName::Stall];
/// The shares of episodes that are damage, and that are a rollback. The others are faults of a running disk.
const DAMAGE_SHARE: f64 = 0.6;
const ROLLBACK_SHARE: f64 = 0.05;
/// The time between a snapshot and the crash before its rollback, and between the restart and the next fault. In that
/// time the other nodes learn how far the node has voted, and tell it so. No protocol can detect a rollback otherwise.
const ROLLBACK_CALM: Duration = Duration::from_secs(3);
/// The time that a node has to restart after one fault, before its disk has the next.
const RESTART_TIME: Duration = Duration::from_secs(2);

/// The disk faults of a run, and the limits that they put on other faults.
#[derive(Default)]
pub(super) struct DiskPlan<'a> {
    pub(super) drawn: Vec<Timed>,
    /// The times during which no other fault may happen.
    pub(super) calm: Vec<Range<Duration>>,
    /// The nodes that may be removed without handing over. `None` if there are no disk faults, and so no limit.
    pub(super) removable: Option<Vec<&'a str>>,
}

impl<'a> Field<'a> {
    /// Adds the times at which nodes are down to `down`.
    pub(super) fn disks(&self, nemesis: &Nemesis, down: &mut Struck<'a>) -> DiskPlan<'a> {
        let mut plan = DiskPlan::default();
        if let Some(outage) = nemesis.outage {
            self.outage(outage.mean, outage.damage, &mut plan, down);
            plan.removable = Some(Vec::new());
        }
        let Some(faults) = nemesis.disk else { return plan };
        let mut random = RandomStream::new(self.seed, &["nemesis", "faulty disks"]);
        let mut candidates: Vec<&str> = self.nodes.iter().map(String::as_str).collect();
        let faulty: Vec<&str> = (0..faults.nodes.min(candidates.len()))
            .map(|_| candidates.remove(index(candidates.len(), &mut random)))
            .collect();
        let mut free_from = Duration::ZERO;
        for mut episode in one_at_a_time(self.episodes("disk", Some(faults.episodes()))) {
            let Some(&node) = faulty.get(index(faulty.len(), &mut episode.random)) else { break };
            if episode.starts >= free_from && !down.has(node, &episode) {
                free_from = self.disk_episode(node, &mut episode, &mut plan, down) + RESTART_TIME;
            }
        }
        plan.removable.get_or_insert(faulty);
        plan
    }

    /// Draws one fault of `node`'s disk. Returns the time at which it is over.
    fn disk_episode(
        &self,
        node: &'a str,
        episode: &mut Episode,
        plan: &mut DiskPlan<'a>,
        down: &mut Struck<'a>,
    ) -> Duration {
        let kind = episode.random.unit();
        let lasting = episode.ends - episode.starts;
        let rollback = Episode {
            starts: episode.starts + ROLLBACK_CALM,
            ends: episode.ends + ROLLBACK_CALM,
            ..episode.clone()
        };
        if kind < ROLLBACK_SHARE && rollback.ends <= self.end && !down.has(node, &rollback) {
            plan.drawn.push((episode.starts, disk(node, DiskFault::Snapshot)));
            plan.stop(node, &rollback, [DiskFault::Rollback], down);
            plan.calm.push(episode.starts..rollback.ends + ROLLBACK_CALM);
            return rollback.ends + ROLLBACK_CALM;
        }
        if kind < ROLLBACK_SHARE + DAMAGE_SHARE {
            let power_loss = (episode.random.unit() < 0.5).then_some(DiskFault::PowerLoss);
            let damage = damage(&mut episode.random, false);
            plan.stop(node, episode, power_loss.into_iter().chain([damage]), down);
        } else {
            let name = IO_FAULTS[index(IO_FAULTS.len(), &mut episode.random)];
            plan.drawn.push((episode.starts, disk(node, name.fault(DiskFile::Wal, false, lasting))));
        }
        episode.ends
    }

    /// All nodes lose power at once, in the last two thirds of the time for faults.
    fn outage(&self, mean: Duration, has_damage: bool, plan: &mut DiskPlan<'a>, down: &mut Struck<'a>) {
        let mut random = RandomStream::new(self.seed, &["nemesis", "outage"]);
        let starts = self.end.mul_f64((1.0 + 2.0 * random.unit()) / 3.0);
        let starts = starts - Duration::from_nanos(u64::from(starts.subsec_nanos() % 1_000_000));
        for node in self.nodes {
            let mut random = RandomStream::new(self.seed, &["nemesis", "outage", node]);
            let ends = starts.saturating_add(exponential(mean, &mut random)).min(self.end);
            let damage = has_damage.then(|| damage(&mut random, true));
            let episode = Episode { kind: "outage", starts, ends, random };
            plan.stop(node, &episode, [DiskFault::PowerLoss].into_iter().chain(damage), down);
        }
    }
}

impl<'a> DiskPlan<'a> {
    /// Crashes `node`, applies `faults` to its disk, and restarts it at the end of the episode.
    fn stop(
        &mut self,
        node: &'a str,
        episode: &Episode,
        faults: impl IntoIterator<Item = DiskFault>,
        down: &mut Struck<'a>,
    ) {
        down.add(episode, node);
        self.drawn.push((episode.starts, Action::Crash { node: node.to_owned(), lose_disk: false }));
        self.drawn.extend(faults.into_iter().map(|fault| (episode.starts, disk(node, fault))));
        self.drawn.push((episode.ends, Action::Restart(node.to_owned())));
    }
}

fn damage(random: &mut RandomStream, distinct: bool) -> DiskFault {
    let name = DAMAGE[index(DAMAGE.len(), random)];
    name.fault(FILES[index(FILES.len(), random)], distinct, Duration::ZERO)
}

pub(super) fn disk(node: &str, fault: DiskFault) -> Action {
    Action::Disk { node: node.to_owned(), fault }
}
