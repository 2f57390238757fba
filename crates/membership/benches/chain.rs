//! What a configuration weighs, and what spreading one costs: `cargo bench -p chinwag-membership --bench chain`.
//!
//! Members are their [`Rumor`] alone, and take their rounds in step: who learns in one round tells in the next, where a real member
//! does so at once. One greeting in twenty is lost.

use std::error::Error;
use std::io::{self, Write};
use std::time::Duration;

use chinwag_membership::chain::{Change, Configuration, Report, Reports, Rumor};
use chinwag_membership::{Copies, Founding, KeySpace, Name, Partitioner, Partitions, Tokens};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const RUNS: u64 = 101;
const LOSS: f64 = 0.05;
const ROUND: Duration = Duration::from_millis(200);

fn main() -> Result<(), Box<dyn Error>> {
    let mut out = io::stdout();
    writeln!(
        out,
        "members  partitions  rounds: median  most  goal  configuration  one decision  of one member"
    )?;
    for members in [10_usize, 100, 1_000] {
        let (configuration, report) = joining(members)?;
        let mut runs: Vec<_> = (0..RUNS).map(|seed| spread(members, seed)).collect();
        runs.sort_unstable();
        let ((median, greetings), (most, _)) = (runs[runs.len() / 2], runs[runs.len() - 1]);
        let size = postcard::to_stdvec(&configuration)?.len();
        let greeting = postcard::to_stdvec(&(configuration.version(), report))?.len();
        let all = (members - 1 + configuration.voters().count()) * size + greetings * greeting;
        let (partitions, goal) =
            (configuration.founding().partitions, members.next_power_of_two().ilog2() + 4);
        let [size, all, each] = [size, all, all / members].map(|it| it as f64 / 1e3);
        writeln!(
            out,
            "{members:7}  {partitions:10}  {median:14}  {most:4}  {goal:4}  {size:10.1} kB  {all:9.0} kB  {each:10.1} kB"
        )?;
    }
    Ok(writeln!(out, "a join is three decisions")?)
}

/// The configuration that admits the last of so many members, and what a member at rest reports.
fn joining(members: usize) -> Result<(Configuration, Report), Box<dyn Error>> {
    let partitions = Partitions::advised(members);
    let founding = Founding {
        partitions,
        partitioner: Partitioner::Md5,
        key_space: KeySpace::Bytes,
        n: Copies::default(),
    };
    let all = (0..members).map(|it| Name::new(format!("member-{it}")).map(|name| (name, Tokens::default())));
    let all = all.collect::<Result<Vec<_>, _>>()?;
    let listed = Configuration::listed(founding, Vec::new(), all[1..].to_vec());
    let report = Report { identity: u64::MAX, version: listed.version().clone(), ..Report::default() };
    let reports: Reports = all.iter().map(|(name, _)| (name.id(), report.clone())).collect();
    let next = listed.after(&Change { join: all[..1].to_vec(), ..Change::default() }, &reports)?;
    Ok((next.ok_or("nobody was admitted")?, report))
}

/// After how many rounds all know what one did, and how many greetings it took until the last fell silent.
fn spread(members: usize, seed: u64) -> (u32, usize) {
    let (mut rng, everybody) = (StdRng::seed_from_u64(seed), Vec::from_iter(0..members));
    let mut rumors = vec![Rumor::default(); members];
    let mut due: Vec<Duration> =
        rumors.iter_mut().map(|it| it.round(&everybody, &mut rng).1.mul_f64(rng.random())).collect();
    let (mut knows, mut learners, mut round, mut last, mut greetings) =
        (vec![false; members], vec![0], 0, 0, 0);
    while knows.contains(&false) || round < last + 4 {
        for learner in learners.drain(..) {
            rumors[learner].news();
            (knows[learner], due[learner], last) = (true, Duration::ZERO, round);
        }
        round += 1;
        for &member in &everybody {
            if due[member] > ROUND * round {
                continue;
            }
            let (hearers, pause) = rumors[member].round(&everybody, &mut rng);
            due[member] = ROUND * round + pause;
            greetings += hearers.len();
            let differing =
                hearers.into_iter().filter(|&it| knows[it] != knows[member] && !rng.random_bool(LOSS));
            learners.extend(differing.map(|hearer| if knows[member] { hearer } else { member }));
        }
    }
    (last, greetings)
}
