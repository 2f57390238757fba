//! Generates the disk faults of a nemesis: faults on a fixed set of nodes, and one outage of the whole
//! cluster.

use super::{AffectedNodes, DrawContext, Episode, TimedAction, exponential, one_at_a_time, random_index};
use crate::disk::{DiskFault, DiskFaultName, DiskFile};
use crate::nemesis::Nemesis;
use crate::random::RandomStream;
use crate::scenario::ScenarioAction;
use std::ops::Range;
use std::time::Duration;

/// The kinds of corruption. Bit flips are the most common.
const CORRUPTIONS: [DiskFaultName; 6] = [
    DiskFaultName::FlipBit,
    DiskFaultName::FlipBit,
    DiskFaultName::FlipBit,
    DiskFaultName::ZeroPage,
    DiskFaultName::Truncate,
    DiskFaultName::Delete,
];
/// The files to corrupt, weighted roughly by the amount of data in them.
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
const IO_FAULTS: [DiskFaultName; 5] = [
    DiskFaultName::Full,
    DiskFaultName::ReadErrors,
    DiskFaultName::WriteErrors,
    DiskFaultName::SyncErrors,
    DiskFaultName::Stall,
];
/// The fractions of episodes that are corruption and rollback. The other episodes are faults of a running
/// disk.
const CORRUPTION_SHARE: f64 = 0.6;
const ROLLBACK_SHARE: f64 = 0.05;
/// The time between a snapshot and the crash before its rollback, and between the restart and the next fault.
/// In that time the peers learn the node's vote watermark and report it back. No protocol can detect a
/// rollback otherwise.
const ROLLBACK_MARGIN: Duration = Duration::from_secs(3);
/// The time that a node has to restart after one fault, before its disk has the next.
const RESTART_TIME: Duration = Duration::from_secs(2);

/// The disk faults of a run, and the limits that they put on other faults.
#[derive(Default)]
pub(super) struct DiskPlan<'a> {
    pub(super) actions: Vec<TimedAction>,
    /// The times during which no other fault may happen.
    pub(super) exclusions: Vec<Range<Duration>>,
    /// The nodes that may be removed without ownership handoff. `None` if there are no disk faults, and so no
    /// limit.
    pub(super) removable: Option<Vec<&'a str>>,
}

impl<'a> DrawContext<'a> {
    /// Generates the disk faults and the outage, and records in `down` when each node is down.
    pub(super) fn draw_disk_faults(&self, nemesis: &Nemesis, down: &mut AffectedNodes<'a>) -> DiskPlan<'a> {
        let mut plan = DiskPlan::default();
        if let Some(outage) = nemesis.outage {
            self.draw_outage(outage.mean, outage.damage, &mut plan, down);
            plan.removable = Some(Vec::new());
        }
        let Some(faults) = nemesis.disk else { return plan };
        let mut random = RandomStream::new(self.seed, &["nemesis", "faulty disks"]);
        let mut candidates: Vec<&str> = self.nodes.iter().map(String::as_str).collect();
        let faulty: Vec<&str> = (0..faults.nodes.min(candidates.len()))
            .map(|_| candidates.remove(random_index(candidates.len(), &mut random)))
            .collect();
        let mut free_from = Duration::ZERO;
        for mut episode in one_at_a_time(self.episodes("disk", Some(faults.rate()))) {
            let Some(&node) = faulty.get(random_index(faulty.len(), &mut episode.random)) else { break };
            if episode.starts >= free_from && !down.affects(node, &episode) {
                free_from = self.draw_disk_episode(node, &mut episode, &mut plan, down) + RESTART_TIME;
            }
        }
        plan.removable.get_or_insert(faulty);
        plan
    }

    /// Generates one fault of `node`'s disk. Returns the time at which the fault ends.
    fn draw_disk_episode(
        &self,
        node: &'a str,
        episode: &mut Episode,
        plan: &mut DiskPlan<'a>,
        down: &mut AffectedNodes<'a>,
    ) -> Duration {
        let kind = episode.random.unit();
        let lasting = episode.ends - episode.starts;
        let rollback = Episode {
            starts: episode.starts + ROLLBACK_MARGIN,
            ends: episode.ends + ROLLBACK_MARGIN,
            ..episode.clone()
        };
        if kind < ROLLBACK_SHARE && rollback.ends <= self.end && !down.affects(node, &rollback) {
            plan.actions.push((episode.starts, disk_action(node, DiskFault::Snapshot)));
            plan.crash_with_faults(node, &rollback, [DiskFault::Rollback], down);
            plan.exclusions.push(episode.starts..rollback.ends + ROLLBACK_MARGIN);
            return rollback.ends + ROLLBACK_MARGIN;
        }
        if kind < ROLLBACK_SHARE + CORRUPTION_SHARE {
            let power_loss = (episode.random.unit() < 0.5).then_some(DiskFault::PowerLoss);
            let corruption = corruption(&mut episode.random, false);
            plan.crash_with_faults(node, episode, power_loss.into_iter().chain([corruption]), down);
        } else {
            let name = IO_FAULTS[random_index(IO_FAULTS.len(), &mut episode.random)];
            plan.actions.push((episode.starts, disk_action(node, name.fault(DiskFile::Wal, false, lasting))));
        }
        episode.ends
    }

    /// Generates a simultaneous power loss of all nodes, in the last two thirds of the time before the quiet
    /// period.
    fn draw_outage(
        &self,
        mean: Duration,
        corrupt_files: bool,
        plan: &mut DiskPlan<'a>,
        down: &mut AffectedNodes<'a>,
    ) {
        let mut random = RandomStream::new(self.seed, &["nemesis", "outage"]);
        let starts = self.end.mul_f64((1.0 + 2.0 * random.unit()) / 3.0);
        let starts = starts - Duration::from_nanos(u64::from(starts.subsec_nanos() % 1_000_000));
        for node in self.nodes {
            let mut random = RandomStream::new(self.seed, &["nemesis", "outage", node]);
            let ends = starts.saturating_add(exponential(mean, &mut random)).min(self.end);
            let corruption = corrupt_files.then(|| corruption(&mut random, true));
            let episode = Episode { kind: "outage", starts, ends, random };
            plan.crash_with_faults(
                node,
                &episode,
                [DiskFault::PowerLoss].into_iter().chain(corruption),
                down,
            );
        }
    }
}

impl<'a> DiskPlan<'a> {
    /// Crashes `node`, applies `faults` to its disk, and restarts it at the end of the episode.
    fn crash_with_faults(
        &mut self,
        node: &'a str,
        episode: &Episode,
        faults: impl IntoIterator<Item = DiskFault>,
        down: &mut AffectedNodes<'a>,
    ) {
        down.add(episode, node);
        self.actions
            .push((episode.starts, ScenarioAction::Crash { node: node.to_owned(), lose_disk: false }));
        self.actions.extend(faults.into_iter().map(|fault| (episode.starts, disk_action(node, fault))));
        self.actions.push((episode.ends, ScenarioAction::Restart(node.to_owned())));
    }
}

fn corruption(random: &mut RandomStream, distinct: bool) -> DiskFault {
    let name = CORRUPTIONS[random_index(CORRUPTIONS.len(), random)];
    name.fault(FILES[random_index(FILES.len(), random)], distinct, Duration::ZERO)
}

pub(super) fn disk_action(node: &str, fault: DiskFault) -> ScenarioAction {
    ScenarioAction::Disk { node: node.to_owned(), fault }
}
