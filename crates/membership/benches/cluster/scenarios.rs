//! The benchmark scenarios: the faults that each injects, and the metrics that it measures. Each trial uses a
//! new cluster.

use std::collections::BTreeMap;

use crate::estimate::Estimate;
use crate::metrics::Metric;
use crate::sim::{BurstFault, Bursts, Cluster, Network};
use crate::subject::{Host, Micros, SECOND, Subject};

pub(crate) type Measurements = BTreeMap<Metric, Estimate>;

/// The interval between gossip rounds, with the default settings of both implementations.
const GOSSIP_ROUND: Micros = SECOND / 5;

/// The unit suffix for sample sizes in node-hours.
const HOURS: &str = " h";

/// The maximum number of seeds over which the `hold` scenario is split. Each seed must get at least three
/// burst cycles.
const HOLD_SEEDS_MAX: u32 = 3;

/// How long a cluster runs before steady-state measurements begin.
const WARM_UP: Micros = 20 * SECOND;

/// The parameters of one benchmark case: cluster size, loss rate and random seed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BenchmarkCase {
    pub(crate) members: usize,
    pub(crate) loss: f64,
    pub(crate) seed: u64,
}

impl BenchmarkCase {
    fn cluster<'a, S: Subject>(&self, setup: &'a S::Setup, trial: u32) -> Cluster<'a, S> {
        self.cluster_with_bursts(setup, trial, None)
    }

    fn cluster_with_bursts<'a, S: Subject>(
        &self,
        setup: &'a S::Setup,
        trial: u32,
        bursts: Option<Bursts>,
    ) -> Cluster<'a, S> {
        let seed = self.seed.wrapping_add(u64::from(trial) * 7_919);
        Cluster::new(setup, self.members, Network { loss: self.loss, bursts }, seed)
    }

    fn last_host(&self) -> Host {
        Host::try_from(self.members - 1).expect("the member count is in range")
    }
}

/// One node of a converged cluster crashes.
pub(crate) fn crash<S: Subject>(setup: &S::Setup, case: BenchmarkCase, trials: u32) -> Measurements {
    let mut suspected = vec![];
    let mut first = vec![];
    let mut last = vec![];
    let mut not_all = 0;
    for trial in 0..trials {
        let mut cluster = case.cluster::<S>(setup, trial);
        cluster.start_converged(case.members);
        let begin = run_to_random_start(&mut cluster);
        cluster.crash(case.last_host());
        cluster.track(case.last_host());
        let all = cluster.run_until_done(begin + 180 * SECOND, SECOND / 20, |sim| {
            sim.tracked.as_ref().is_some_and(|tracked| tracked.observers == 0)
        });
        let tracked = cluster.tracked.as_ref().expect("tracking was enabled above");
        suspected.extend(tracked.first_suspected.map(|at| seconds(at - begin)));
        first.extend(tracked.first_gone.map(|at| seconds(at - begin)));
        last.extend(tracked.last_gone.filter(|_| all).map(|at| seconds(at - begin)));
        not_all += u64::from(!all);
    }
    measurements([
        (Metric::FirstSuspicion, Estimate::mean(&suspected)),
        (Metric::FirstDown, Estimate::mean(&first)),
        (Metric::AllViewsMedian, Estimate::percentile(&last, 50)),
        (Metric::AllViewsTail, Estimate::percentile(&last, 99)),
        (Metric::NotAll, Some(Estimate::rate(not_all, trials.into(), ""))),
    ])
}

/// Two or more nodes of a converged cluster, up to all but one, crash simultaneously.
pub(crate) fn multiple_crashes<S: Subject>(
    setup: &S::Setup,
    case: BenchmarkCase,
    trials: u32,
) -> Measurements {
    let mut all = Measurements::new();
    for crashed in 2..case.members {
        let survivors = case.members - crashed;
        let mut durations = vec![];
        for trial in 0..trials {
            let mut cluster = case.cluster::<S>(setup, trial);
            cluster.start_converged(case.members);
            let begin = run_to_random_start(&mut cluster);
            (0..=case.last_host()).skip(survivors).for_each(|host| cluster.crash(host));
            let known = cluster.run_until_done(begin + 180 * SECOND, SECOND / 20, |sim| {
                (0..).take(survivors).all(|host| sim.in_view(host) == survivors - 1)
            });
            durations.push(if known { seconds(cluster.now - begin) } else { f64::INFINITY });
        }
        all.extend(measurements([
            (Metric::SeveralMedian(crashed), Estimate::percentile(&durations, 50)),
            (Metric::SeveralTail(crashed), Estimate::percentile(&durations, 99)),
        ]));
    }
    all
}

/// A new node joins a converged cluster through one random member.
pub(crate) fn join<S: Subject>(setup: &S::Setup, case: BenchmarkCase, trials: u32) -> Measurements {
    let mut known = vec![];
    let mut knows = vec![];
    let others = case.members - 1;
    for trial in 0..trials {
        let mut cluster = case.cluster::<S>(setup, trial);
        cluster.start_converged(others);
        let begin = run_to_random_start(&mut cluster);
        let newcomer = case.last_host();
        let contact =
            Host::try_from(cluster.random_below(others as u64)).expect("the index is below the member count");
        cluster.track(newcomer);
        cluster.join(newcomer, contact);
        let mut complete = None;
        cluster.run_until_done(begin + 300 * SECOND, SECOND / 20, |sim| {
            if complete.is_none() && sim.in_view(newcomer) == others {
                complete = Some(sim.now);
            }
            let known_at = sim.tracked.iter().flat_map(|tracked| &tracked.up_at[..others]);
            complete.is_some() && known_at.flatten().count() == others
        });
        let tracked = cluster.tracked.as_ref().expect("tracking was enabled above");
        let known_by: Vec<Micros> = tracked.up_at[..others].iter().copied().flatten().collect();
        known.push(if known_by.len() == others {
            known_by.iter().max().map_or(0.0, |at| seconds(at - begin))
        } else {
            f64::INFINITY
        });
        knows.push(complete.map_or(f64::INFINITY, |at| seconds(at - begin)));
    }
    measurements([
        (Metric::JoinMedian, Estimate::percentile(&known, 50)),
        (Metric::JoinTail, Estimate::percentile(&known, 99)),
        (Metric::NewcomersView, Estimate::percentile(&knows, 50)),
        (Metric::NewcomersViewMean, Estimate::mean(&knows)),
    ])
}

/// All nodes start within one second with empty member lists, and join through the first.
pub(crate) fn boot<S: Subject>(setup: &S::Setup, case: BenchmarkCase, trials: u32) -> Measurements {
    let mut durations = vec![];
    for trial in 0..trials {
        let mut cluster = case.cluster::<S>(setup, trial);
        let mut starts: Vec<(Micros, Host)> = (1..=case.last_host()).map(|host| (0, host)).collect();
        starts.iter_mut().for_each(|(at, _)| *at = cluster.random_below(SECOND));
        starts.sort_unstable();
        // The first node also needs a seed.
        cluster.join(0, 1);
        for (at, host) in starts {
            cluster.run_until(at);
            cluster.join(host, 0);
        }
        let others = case.members - 1;
        let complete = cluster.run_until_done(300 * SECOND, SECOND / 10, |sim| {
            (0..=case.last_host()).all(|host| sim.in_view(host) == others)
        });
        durations.push(if complete { seconds(cluster.now) } else { f64::INFINITY });
    }
    measurements([(Metric::Boot, Estimate::mean(&durations))])
}

/// One node of a converged cluster leaves. This measures the dissemination of a single update from a single
/// source.
pub(crate) fn leave<S: Subject>(setup: &S::Setup, case: BenchmarkCase, trials: u32) -> Measurements {
    let mut rounds = vec![];
    // All trials share one cluster, because building a cluster of thousands takes longer than a trial.
    let mut cluster = case.cluster::<S>(setup, 0);
    cluster.start_converged(case.members);
    run_to_random_start(&mut cluster);
    for leaver in 0..trials {
        let begin = cluster.now;
        cluster.track(leaver);
        cluster.leave(leaver);
        cluster.run_until_done(begin + 60 * SECOND, GOSSIP_ROUND, |sim| {
            sim.tracked.as_ref().is_some_and(|tracked| tracked.observers == 0)
        });
        let tracked = cluster.tracked.as_ref().expect("tracking was enabled above");
        let last = tracked.last_gone.filter(|_| tracked.observers == 0);
        rounds.push(last.map_or(f64::INFINITY, |at| (at - begin) as f64 / GOSSIP_ROUND as f64));
        cluster.run_until(begin + 5 * SECOND);
    }
    measurements([(Metric::Rounds, Estimate::percentile(&rounds, 50))])
}

/// No node fails, so every suspicion and every down declaration is a false positive.
pub(crate) fn steady<S: Subject>(setup: &S::Setup, case: BenchmarkCase, node_hours: u32) -> Measurements {
    let mut cluster = case.cluster::<S>(setup, 0);
    let span = run_steadily(&mut cluster, case, node_hours);
    let traffic = cluster.traffic();
    let member_seconds = case.members as f64 * span;
    let hours = member_seconds / 3_600.0;
    measurements([
        (Metric::Suspicions, Some(Estimate::rate(cluster.healthy.suspicions, hours, HOURS))),
        (Metric::Deaths, Some(Estimate::rate(cluster.healthy.deaths.len() as u64, hours, HOURS))),
        (Metric::Messages, Some(Estimate::exact(traffic.messages as f64 / member_seconds, hours, HOURS))),
        (Metric::Bytes, Some(Estimate::exact(traffic.bytes as f64 / member_seconds, hours, HOURS))),
    ])
}

/// For 5 s in every 20 s, each packet of a tenth of the nodes is delayed by 1 to 3 s.
pub(crate) fn slow<S: Subject>(setup: &S::Setup, case: BenchmarkCase, node_hours: u32) -> Measurements {
    let trouble = BurstFault::Delay(SECOND, 3 * SECOND);
    let bursts = Bursts { fault: trouble, length: 5 * SECOND, cycle: 20 * SECOND };
    let mut cluster = case.cluster_with_bursts::<S>(setup, 0, Some(bursts));
    let hours = run_steadily(&mut cluster, case, node_hours) / 3_600.0;
    let slow = cluster.slow_members();
    let rate = |deaths: usize, members: usize| Estimate::rate(deaths as u64, members as f64 * hours, HOURS);
    measurements([
        (Metric::SlowHealthy, Some(rate(cluster.healthy.deaths.len(), case.members - slow))),
        (Metric::SlowSlow, Some(rate(cluster.slow.deaths.len(), slow))),
    ])
}

/// A tenth of the nodes have bursts during which all their packets are held back, while their timers keep
/// running.
pub(crate) fn hold<S: Subject>(
    setup: &S::Setup,
    case: BenchmarkCase,
    node_hours: u32,
    length: Micros,
    metrics: [Metric; 2],
) -> Measurements {
    let bursts = Bursts { fault: BurstFault::Hold, length, cycle: 60 * SECOND };
    let mut deaths = 0;
    let mut removals = 0;
    let mut healthy_hours = 0.0;
    let cycles = span(case, node_hours) / bursts.cycle;
    let seeds = (1..=HOLD_SEEDS_MAX).rev().find(|seeds| cycles / u64::from(*seeds) >= 3).unwrap_or(1);
    for trial in 0..seeds {
        let mut cluster = case.cluster_with_bursts::<S>(setup, trial, Some(bursts));
        let span = run_steadily(&mut cluster, case, node_hours.div_ceil(seeds));
        deaths += cluster.healthy.deaths.len() as u64;
        removals += cluster.healthy.removals;
        healthy_hours += span * (case.members - cluster.slow_members()) as f64 / 3_600.0;
    }
    let [died, removed] = metrics;
    measurements([
        (died, Some(Estimate::rate(deaths, healthy_hours, HOURS))),
        (removed, Some(Estimate::rate(removals, healthy_hours, HOURS))),
    ])
}

/// Runs for `node_hours` after a warm-up, and returns the measured duration in seconds.
fn run_steadily<S: Subject>(cluster: &mut Cluster<'_, S>, case: BenchmarkCase, node_hours: u32) -> f64 {
    let span = span(case, node_hours);
    cluster.start_converged(case.members);
    cluster.run_until(WARM_UP);
    cluster.reset_counters();
    cluster.run_until(WARM_UP + span);
    seconds(span)
}

/// Returns how long the cluster must run to accumulate `node_hours`.
fn span(case: BenchmarkCase, node_hours: u32) -> Micros {
    Micros::from(node_hours) * 3_600 * SECOND / case.members as u64
}

/// Runs a converged cluster until a random time, and returns that time.
fn run_to_random_start<S: Subject>(cluster: &mut Cluster<'_, S>) -> Micros {
    let begin = 5 * SECOND + cluster.random_below(SECOND);
    cluster.run_until(begin);
    begin
}

fn seconds(span: Micros) -> f64 {
    span as f64 / SECOND as f64
}

fn measurements<const N: usize>(rows: [(Metric, Option<Estimate>); N]) -> Measurements {
    rows.into_iter().filter_map(|(metric, estimate)| Some((metric, estimate?))).collect()
}
