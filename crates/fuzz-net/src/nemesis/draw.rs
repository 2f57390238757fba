//! Generates a nemesis's faults: turns its rates and a seed into timed scenario actions.
//!
//! Each kind of fault has its own random stream, and so does each episode. Changing the rate of one kind, or
//! skipping an episode, therefore does not shift the random values of any other.

mod disks;

use super::link_faults::add_random_faults;
use super::{EpisodeRate, Nemesis, RingChangeSettings};
use crate::clock::ClockOffset;
use crate::disk::DiskFault;
use crate::faults::LinkFaults;
use crate::link::nanos;
use crate::random::{RandomStream, below};
use crate::scenario::{RingAction, ScenarioAction};
use crate::selector::NodeSelector;
use std::ops::Range;
use std::time::Duration;

/// The inputs from which faults are generated.
#[derive(Clone, Copy)]
pub(crate) struct DrawContext<'a> {
    pub(crate) seed: u64,
    /// The node names, sorted and without duplicates.
    pub(crate) nodes: &'a [String],
    /// The baseline link faults, which apply outside of episodes.
    pub(crate) links: &'a LinkFaults,
    /// The time at which all generated faults end, measured from the start of the scenario.
    pub(crate) end: Duration,
    /// The time ranges that no episode may overlap.
    pub(crate) exclusions: &'a [Range<Duration>],
}

/// An action and its time from the start of the scenario.
pub(crate) type TimedAction = (Duration, ScenarioAction);

/// One occurrence of a fault: its time span, and the random stream that decides its details.
#[derive(Clone)]
struct Episode {
    kind: &'static str,
    starts: Duration,
    ends: Duration,
    random: RandomStream,
}

/// The start, end and target node of each scheduled episode.
#[derive(Default)]
struct AffectedNodes<'a>(Vec<(Duration, Duration, &'a str)>);

/// The probability that a node is in neither group of a network partition, and so bridges the groups. It does
/// not apply to the first node chosen for each group.
const BRIDGE_PROBABILITY: f64 = 0.1;
/// The minimum number of nodes that stay in the ring.
const RING_NODES_MIN: usize = 3;

impl Nemesis {
    /// Returns the actions that start and end faults, sorted by time.
    pub(crate) fn draw(&self, context: &DrawContext<'_>) -> Vec<TimedAction> {
        let mut down = AffectedNodes::default();
        let disks = context.draw_disk_faults(self, &mut down);
        let context = DrawContext { exclusions: &disks.exclusions, ..*context };
        let mut actions = disks.actions;
        actions.extend(context.draw_link_faults(self));
        actions.extend(context.draw_partitions_and_blocks(self));
        actions.extend(context.draw_crashes(self, &mut down));
        actions.extend(context.draw_pauses(self, &down));
        actions.extend(context.draw_clock_faults(self));
        let keeps_majority = self.ring.is_some_and(|ring| ring.keep_majority);
        let without_disk =
            Some(nodes_that_lose_disks(&actions)).filter(|nodes| keeps_majority && !nodes.is_empty());
        let changes = context.draw_ring_changes(self, &down, disks.removable.or(without_disk).as_deref());
        actions.extend(changes);
        actions.sort_by_cached_key(|&(at, _)| at);
        actions
    }
}

fn nodes_that_lose_disks(actions: &[TimedAction]) -> Vec<&str> {
    let nodes = actions.iter().filter_map(|(_, action)| match action {
        ScenarioAction::Crash { node, lose_disk: true } => Some(node.as_str()),
        _ => None,
    });
    nodes.collect()
}

impl<'a> DrawContext<'a> {
    fn draw_link_faults(&self, nemesis: &Nemesis) -> Vec<TimedAction> {
        let mut actions = Vec::new();
        for mut episode in one_at_a_time(self.episodes("links", nemesis.links)) {
            let (from, to) = self.pick_links(&mut episode.random);
            let faults = add_random_faults(self.links.clone(), &mut episode.random);
            actions
                .push((episode.starts, ScenarioAction::Links { from: from.clone(), to: to.clone(), faults }));
            actions.push((episode.ends, ScenarioAction::Links { from, to, faults: self.links.clone() }));
        }
        actions
    }

    /// Generates network partitions and blocks. One heal ends both kinds, so their episodes must not overlap.
    fn draw_partitions_and_blocks(&self, nemesis: &Nemesis) -> Vec<TimedAction> {
        let mut episodes = self.episodes("partition", nemesis.partition);
        episodes.extend(self.episodes("block", nemesis.block));
        episodes.sort_by_cached_key(|episode| episode.starts);
        let mut actions = Vec::new();
        for mut episode in one_at_a_time(episodes) {
            let action = match (episode.kind, self.pick_groups(&mut episode.random)) {
                ("partition", Some(groups)) => ScenarioAction::Partition(groups),
                ("partition", None) => continue,
                _ => {
                    let (from, to) = self.pick_links(&mut episode.random);
                    ScenarioAction::Block { from, to }
                }
            };
            actions.push((episode.starts, action));
            actions.push((episode.ends, ScenarioAction::Heal));
        }
        actions
    }

    /// Generates crashes and restarts, and records in `down` when each node is down.
    fn draw_crashes(&self, nemesis: &Nemesis, down: &mut AffectedNodes<'a>) -> Vec<TimedAction> {
        let Some(crashes) = nemesis.crash else { return Vec::new() };
        let mut disks_lost = 0;
        let mut actions = Vec::new();
        for mut episode in self.episodes("crash", Some(crashes.rate(self.nodes.len()))) {
            if down.count_at(episode.starts) >= crashes.at_once {
                continue;
            }
            let Some(node) = self.pick_node(&mut episode, &[down]) else { continue };
            down.add(&episode, node);
            let lose_disk = episode.random.unit() < crashes.lose_disk && disks_lost < crashes.disks_lost_max;
            disks_lost += usize::from(lose_disk);
            actions.push((episode.starts, ScenarioAction::Crash { node: node.to_owned(), lose_disk }));
            if episode.random.unit() < crashes.power_loss {
                actions.push((episode.starts, disks::disk_action(node, DiskFault::PowerLoss)));
            }
            actions.push((episode.ends, ScenarioAction::Restart(node.to_owned())));
        }
        actions
    }

    fn draw_pauses(&self, nemesis: &Nemesis, down: &AffectedNodes<'a>) -> Vec<TimedAction> {
        let mut paused = AffectedNodes::default();
        let mut actions = Vec::new();
        for mut episode in self.episodes("pause", nemesis.pause) {
            let Some(node) = self.pick_node(&mut episode, &[down, &paused]) else { continue };
            paused.add(&episode, node);
            let lasting = episode.ends - episode.starts;
            actions.push((episode.starts, ScenarioAction::Pause { node: node.to_owned(), lasting }));
        }
        actions
    }

    /// Generates clock faults. A skew is reset when its episode ends, and a jump when the quiet period
    /// begins.
    fn draw_clock_faults(&self, nemesis: &Nemesis) -> Vec<TimedAction> {
        let reset_clock =
            |node: &str| ScenarioAction::ClockSkew { node: node.to_owned(), by: ClockOffset::NONE };
        let mut actions = Vec::new();
        if let Some(skews) = nemesis.clock_skew {
            let mut skewed = AffectedNodes::default();
            for mut episode in self.episodes("clock_skew", Some(skews.rate())) {
                let Some(node) = self.pick_node(&mut episode, &[&skewed]) else { continue };
                skewed.add(&episode, node);
                let by = random_offset(skews.max, &mut episode.random);
                actions.push((episode.starts, ScenarioAction::ClockSkew { node: node.to_owned(), by }));
                actions.push((episode.ends, reset_clock(node)));
            }
        }
        if let Some(jumps) = nemesis.clock_jump {
            for mut episode in self.episodes("clock_jump", Some(jumps.rate())) {
                let Some(node) = self.pick_node(&mut episode, &[]) else { continue };
                let by = random_offset(jumps.max, &mut episode.random);
                actions.push((episode.starts, ScenarioAction::ClockJump { node: node.to_owned(), by }));
                actions.push((self.end, reset_clock(node)));
            }
        }
        actions
    }

    /// Generates ring changes, assuming that the cluster accepts every request. The node that left first
    /// rejoins first.
    ///
    /// If `removable` is given, no other node is removed, because its replicas and those on a faulty disk
    /// would together form a majority.
    fn draw_ring_changes(
        &self,
        nemesis: &Nemesis,
        down: &AffectedNodes<'a>,
        removable: Option<&[&str]>,
    ) -> Vec<TimedAction> {
        let mut inside = self.nodes.to_vec();
        let mut outside = Vec::new();
        let mut actions = Vec::new();
        for mut episode in self.episodes("ring", nemesis.ring.map(RingChangeSettings::rate)) {
            let mut change = RingAction::default();
            if !outside.is_empty() && episode.random.unit() < 0.6 {
                change.join.push(outside.remove(0));
            }
            if inside.len() + change.join.len() > RING_NODES_MIN
                && (change.join.is_empty() || episode.random.unit() < 0.5)
            {
                let crashed = inside
                    .iter()
                    .position(|node| down.affects(node, &episode))
                    .filter(|_| episode.random.unit() < 0.5);
                let chosen = crashed.unwrap_or_else(|| random_index(inside.len(), &mut episode.random));
                let is_down = down.affects(&inside[chosen], &episode);
                if !is_down || removable.is_none_or(|nodes| nodes.contains(&inside[chosen].as_str())) {
                    let node = inside.remove(chosen);
                    outside.push(node.clone());
                    if is_down { &mut change.remove } else { &mut change.leave }.push(node);
                }
            }
            inside.extend_from_slice(&change.join);
            if change != RingAction::default() {
                actions.push((episode.starts, ScenarioAction::Ring(change)));
            }
        }
        actions
    }

    /// Returns the episodes of one kind, ordered by start time. Starts form a Poisson process. Durations are
    /// exponentially distributed, and truncated at the start of the quiet period.
    fn episodes(&self, kind: &'static str, rate: Option<EpisodeRate>) -> Vec<Episode> {
        let Some(EpisodeRate { per_minute, mean }) = rate.filter(|rate| rate.per_minute > 0.0) else {
            return Vec::new();
        };
        let gap = Duration::from_secs(60).div_f64(per_minute);
        let mut random = RandomStream::new(self.seed, &["nemesis", kind]);
        let mut episodes = Vec::new();
        let mut starts = exponential(gap, &mut random);
        while starts < self.end {
            let ends = starts.saturating_add(exponential(mean, &mut random)).min(self.end);
            let label = episodes.len().to_string();
            let episode_random = RandomStream::new(self.seed, &["nemesis", kind, &label]);
            episodes.push(Episode { kind, starts, ends, random: episode_random });
            starts = starts.saturating_add(exponential(gap, &mut random));
        }
        episodes.retain(|episode| {
            !self
                .exclusions
                .iter()
                .any(|exclusions| exclusions.start <= episode.ends && episode.starts < exclusions.end)
        });
        episodes
    }

    /// Picks a random node that no entry of `others` affects during the episode.
    fn pick_node(&self, episode: &mut Episode, others: &[&AffectedNodes<'_>]) -> Option<&'a str> {
        let is_free = |node: &&String| !others.iter().any(|affected| affected.affects(node, episode));
        let free: Vec<_> = self.nodes.iter().filter(is_free).collect();
        free.get(random_index(free.len(), &mut episode.random)).map(|node| node.as_str())
    }

    /// Picks random links: all links, all links from one node, all links to one node, or a single link.
    fn pick_links(&self, random: &mut RandomStream) -> (NodeSelector, NodeSelector) {
        let shape = random_index(4, random);
        let first = random.unit();
        let second = random.unit();
        let count = self.nodes.len();
        if count < 2 {
            return (NodeSelector::All, NodeSelector::All);
        }
        let first = scale_to_index(count, first);
        let second = (first + 1 + scale_to_index(count - 1, second)) % count;
        let node = |position: usize| NodeSelector::nodes([self.nodes[position].as_str()]);
        match shape {
            0 => (NodeSelector::All, NodeSelector::All),
            1 => (node(first), NodeSelector::All),
            2 => (NodeSelector::All, node(second)),
            _ => (node(first), node(second)),
        }
    }

    /// Picks the two non-empty groups of a network partition. Returns `None` if there are fewer than two
    /// nodes.
    fn pick_groups(&self, random: &mut RandomStream) -> Option<Vec<Vec<String>>> {
        let mut groups = vec![Vec::new(), Vec::new()];
        let first = random.unit();
        let second = random.unit();
        let sides: Vec<f64> = self.nodes.iter().map(|_| random.unit()).collect();
        let count = self.nodes.len();
        if count < 2 {
            return None;
        }
        let first = scale_to_index(count, first);
        let second = (first + 1 + scale_to_index(count - 1, second)) % count;
        for (i, (node, side)) in self.nodes.iter().zip(sides).enumerate() {
            let group = match side {
                _ if i == first => 0,
                _ if i == second => 1,
                side if side < BRIDGE_PROBABILITY => continue,
                side => usize::from(side < (1.0 + BRIDGE_PROBABILITY) / 2.0),
            };
            groups[group].push(node.clone());
        }
        Some(groups)
    }
}

impl<'a> AffectedNodes<'a> {
    fn add(&mut self, episode: &Episode, node: &'a str) {
        self.0.push((episode.starts, episode.ends, node));
    }

    /// Returns the number of nodes affected at `time`.
    fn count_at(&self, time: Duration) -> usize {
        self.0.iter().filter(|&&(starts, ends, _)| starts <= time && time < ends).count()
    }

    fn affects(&self, node: &str, during: &Episode) -> bool {
        self.0
            .iter()
            .any(|&(starts, ends, affected)| affected == node && starts < during.ends && during.starts < ends)
    }
}

/// Skips each episode that starts before the previous kept episode has ended.
fn one_at_a_time(episodes: Vec<Episode>) -> impl Iterator<Item = Episode> {
    let mut free_from = Duration::ZERO;
    episodes.into_iter().filter(move |episode| {
        let is_free = episode.starts >= free_from;
        if is_free {
            free_from = episode.ends;
        }
        is_free
    })
}

/// Samples an exponential duration. The result is whole milliseconds, at least one, to keep printed scenarios
/// readable.
fn exponential(mean: Duration, random: &mut RandomStream) -> Duration {
    let seconds = mean.as_secs_f64() * -libm::log(1.0 - random.unit());
    let time = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
    Duration::from_millis(nanos(time) / 1_000_000).max(Duration::from_millis(1))
}

/// Samples a clock offset of up to `max` in either direction, in whole milliseconds, at least one.
fn random_offset(max: Duration, random: &mut RandomStream) -> ClockOffset {
    const MILLI: u64 = 1_000_000;
    let nanos = MILLI * (1 + below(nanos(max) / MILLI, random.unit()));
    let nanos = i64::try_from(nanos).unwrap_or(i64::MAX);
    ClockOffset::from_nanos(if random.unit() < 0.5 { -nanos } else { nanos })
}

fn random_index(count: usize, random: &mut RandomStream) -> usize {
    scale_to_index(count, random.unit())
}

fn scale_to_index(count: usize, unit: f64) -> usize {
    usize::try_from(below(count as u64, unit)).expect("the value is below a usize bound")
}
