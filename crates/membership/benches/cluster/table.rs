//! Prints the result table of one benchmark case, with the implementations side by side.

use std::collections::BTreeSet;
use std::io::{self, Write};

use crate::estimate::{Estimate, number};
use crate::goals::{Goal, Goals, Verdict};
use crate::metrics::{self, Baseline, Metric};
use crate::scenarios::{BenchmarkCase, Measurements};

/// The legend that is printed before the tables.
pub(crate) const LEGEND: &str = "\
Simulated time, one-way latency of 1 to 5 ms, independent packet loss, and one probe per second.
±: two standard errors over trials or node-hours.
*: recorded earlier in a simulation with the same rules; see benches/cluster/rows.rs.
goal: the better of the other two implementations, except for these fixed goals: hold 18/60; at most
  ceil(log2 N) + 4 gossip rounds; simultaneous crashes detected in at most 1.5 times the time for one crash;
  and, without a recorded value, a load at most 5 % above that of the smallest cluster.
even: worse than the goal, but within the measurement noise.";

pub(crate) fn print(
    out: &mut impl Write,
    goals: &mut Goals,
    case: BenchmarkCase,
    ours: &Measurements,
    theirs: &Measurements,
) -> io::Result<()> {
    let BenchmarkCase { members, loss, .. } = case;
    writeln!(out, "\nN = {members}, loss {} %", loss * 100.0)?;
    writeln!(out, "{:<42} {:>23} {:>23} {:>16} {:>6}", "", "chinwag", "foca 2.0", "lifeguard*", "goal")?;
    let rows: BTreeSet<Metric> = ours.keys().chain(theirs.keys()).copied().collect();
    for metric in rows {
        let reached = ours.get(&metric);
        let foca = theirs.get(&metric);
        let recorded = metrics::foca(members, loss, metric);
        let lifeguard = metrics::lifeguard(members, loss, metric);
        let foca_baseline = foca.map(|it| Baseline { value: it.value, sample_size: it.n }).or(recorded);
        let relative =
            metric.relative_goal().and_then(|(times, one)| Some(Goal::Fixed(times * ours.get(&one)?.value)));
        let goal = relative.or_else(|| goals.goal(case, metric, [foca_baseline, lifeguard]));
        let verdict = match (reached, goal) {
            (Some(reached), Some(goal)) => verdict_label(goals.judge(case, metric, reached, goal)),
            _ => "",
        };
        let foca = foca.map(Estimate::to_string).or_else(|| recorded.map(|it| format!("{it}*")));
        let columns = [
            reached.map_or_else(dash, Estimate::to_string),
            foca.unwrap_or_else(dash),
            lifeguard.as_ref().map_or_else(dash, Baseline::to_string),
            goal.map_or_else(dash, |goal| number(goal.value())),
        ];
        let [ours, theirs, lifeguard, goal] = columns;
        let label = metric.label();
        writeln!(out, "{label:<42} {ours:>23} {theirs:>23} {lifeguard:>16} {goal:>6}  {verdict}")?;
    }
    out.flush()
}

fn verdict_label(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Met => "met",
        Verdict::Even => "even",
        Verdict::Missed => "MISSED",
    }
}

fn dash() -> String {
    "-".to_owned()
}
