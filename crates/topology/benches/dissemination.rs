//! Measures the size of a configuration and the cost of disseminating one. Run it with `cargo bench -p
//! chinwag-topology --bench dissemination`.
//!
//! Each node is modeled by its [`RumorSchedule`] alone, and rounds are synchronous: a node that learns the
//! configuration in one round forwards it in the next, whereas a real node does so immediately. One message
//! in twenty is lost.

use std::error::Error;
use std::io::{self, Write};
use std::time::Duration;

use chinwag_membership::{
    ClusterParameters, KeySpace, Name, Partitioner, Partitions, ReplicationFactor, Tokens,
};
use chinwag_topology::{ClusterConfiguration, ConfigurationChange, NodeReport, NodeReports, RumorSchedule};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const RUNS: u64 = 101;
const LOSS: f64 = 0.05;
const ROUND: Duration = Duration::from_millis(200);

fn main() -> Result<(), Box<dyn Error>> {
    let mut out = io::stdout();
    writeln!(
        out,
        "members  partitions  rounds: median   max  goal  configuration  one decision     per member"
    )?;
    for members in [10_usize, 100, 1_000] {
        let (configuration, report) = join_configuration(members)?;
        let mut runs: Vec<_> = (0..RUNS).map(|seed| disseminate(members, seed)).collect();
        runs.sort_unstable();
        let (median, messages) = runs[runs.len() / 2];
        let (most, _) = runs[runs.len() - 1];
        let size = postcard::to_vec(&configuration)?.len();
        let message_size = postcard::to_vec(&(configuration.id(), report))?.len();
        let all = (members - 1 + configuration.voters().count()) * size + messages * message_size;
        let partitions = configuration.parameters().partitions;
        let goal = members.next_power_of_two().ilog2() + 4;
        let [size, all, each] = [size, all, all / members].map(|bytes| bytes as f64 / 1e3);
        writeln!(
            out,
            "{members:7}  {partitions:10}  {median:14}  {most:4}  {goal:4}  {size:10.1} kB  {all:9.0} kB  {each:10.1} kB"
        )?;
    }
    Ok(writeln!(out, "a join takes three configuration decisions")?)
}

/// Returns the configuration in which the last of `members` nodes joins, and the report of an idle member.
fn join_configuration(members: usize) -> Result<(ClusterConfiguration, NodeReport), Box<dyn Error>> {
    let partitions = Partitions::recommended(members);
    let parameters = ClusterParameters {
        partitions,
        partitioner: Partitioner::Md5,
        key_space: KeySpace::Bytes,
        initial_n: ReplicationFactor::default(),
    };
    let all = (0..members)
        .map(|number| Name::new(format!("member-{number}")).map(|name| (name, Tokens::default())));
    let all = all.collect::<Result<Vec<_>, _>>()?;
    let initial = ClusterConfiguration::from_member_list(parameters, Vec::new(), all[1..].to_vec());
    let report =
        NodeReport { storage_id: u64::MAX, configuration_id: initial.id().clone(), ..NodeReport::default() };
    let reports: NodeReports = all.iter().map(|(name, _)| (name.id(), report.clone())).collect();
    let next = initial
        .next(&ConfigurationChange { join: all[..1].to_vec(), ..ConfigurationChange::default() }, &reports)?;
    Ok((next.ok_or("no node joined the ring")?, report))
}

/// Simulates the dissemination of a configuration from one node. Returns the number of rounds until all nodes
/// know it, and the number of messages until the last rumor ends.
fn disseminate(members: usize, seed: u64) -> (u32, usize) {
    let mut rng = StdRng::seed_from_u64(seed);
    let nodes = Vec::from_iter(0..members);
    let mut rumors = vec![RumorSchedule::default(); members];
    let mut due: Vec<Duration> =
        rumors.iter_mut().map(|rumor| rumor.next_round(&nodes, &mut rng).1.mul_f64(rng.random())).collect();
    let mut knows = vec![false; members];
    let mut learners = vec![0];
    let mut round = 0;
    let mut last = 0;
    let mut messages = 0;
    while knows.contains(&false) || round < last + 4 {
        for learner in learners.drain(..) {
            rumors[learner].activate();
            (knows[learner], due[learner], last) = (true, Duration::ZERO, round);
        }
        round += 1;
        for &member in &nodes {
            if due[member] > ROUND * round {
                continue;
            }
            let (targets, delay) = rumors[member].next_round(&nodes, &mut rng);
            due[member] = ROUND * round + delay;
            messages += targets.len();
            let differing = targets
                .into_iter()
                .filter(|&target| knows[target] != knows[member] && !rng.random_bool(LOSS));
            learners.extend(differing.map(|target| if knows[member] { target } else { member }));
        }
    }
    (last, messages)
}
