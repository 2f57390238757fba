//! The benchmark plan: parses the command line, and holds the default number of trials for each scenario.

use std::str::FromStr;

use crate::subject::{Micros, SECOND};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scenario {
    Crash,
    MultipleCrashes,
    Join,
    Boot,
    Leave,
    Steady,
    Slow,
    Hold,
    LongHold,
}

const SCENARIOS: [(&str, Scenario); 9] = [
    ("crash", Scenario::Crash),
    ("several", Scenario::MultipleCrashes),
    ("join", Scenario::Join),
    ("boot", Scenario::Boot),
    ("goodbye", Scenario::Leave),
    ("steady", Scenario::Steady),
    ("slow", Scenario::Slow),
    ("hold", Scenario::Hold),
    ("long-hold", Scenario::LongHold),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Implementation {
    Chinwag,
    Foca,
}

#[derive(Debug)]
pub(crate) struct BenchmarkPlan {
    pub(crate) nodes: Vec<usize>,
    pub(crate) losses: Vec<f64>,
    pub(crate) scenarios: Vec<Scenario>,
    pub(crate) subjects: Vec<Implementation>,
    pub(crate) seed: u64,
    /// Overrides the default number of trials or node-hours.
    pub(crate) amount: Option<u32>,
}

/// Clusters with fewer members than this run the `several` scenario, and skip the `goodbye` scenario.
const SMALL_CLUSTER: usize = 10;

pub(crate) const USAGE: &str = "\
usage: cargo bench -p chinwag-membership --bench cluster -- [--nodes 3,4,5,100,1000,10000] [--loss 0,0.05,0.2]
         [--scenario crash,several,join,boot,goodbye,steady,slow,hold,long-hold] [--subject chinwag,foca]
         [--amount TRIALS-OR-NODE-HOURS] [--seed N]";

impl BenchmarkPlan {
    pub(crate) fn parse(arguments: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut plan = Self {
            nodes: vec![3, 4, 5, 100, 1_000, 10_000],
            losses: vec![0.0, 0.05, 0.2],
            scenarios: SCENARIOS.iter().map(|(_, scenario)| *scenario).collect(),
            subjects: vec![Implementation::Chinwag, Implementation::Foca],
            seed: 1,
            amount: None,
        };
        // Cargo passes `--bench` to every benchmark.
        let mut arguments = arguments.filter(|argument| argument != "--bench");
        while let Some(flag) = arguments.next() {
            let value = arguments.next().ok_or_else(|| format!("{flag} needs a value"))?;
            match flag.as_str() {
                "--nodes" => plan.nodes = list(&value, number)?,
                "--loss" => plan.losses = list(&value, number)?,
                "--scenario" => plan.scenarios = list(&value, scenario)?,
                "--subject" => plan.subjects = list(&value, subject)?,
                "--amount" => plan.amount = Some(number(&value)?),
                "--seed" => plan.seed = number(&value)?,
                _ => return Err(format!("unknown flag {flag}")),
            }
        }
        Ok(plan)
    }

    /// Returns the number of runs: the combinations for which [`BenchmarkPlan::amount`] returns a value.
    pub(crate) fn run_count(&self) -> usize {
        let runs = |implementation, members, loss| {
            let is_selected =
                |scenario: &&Scenario| self.amount(implementation, **scenario, members, loss).is_some();
            self.scenarios.iter().filter(is_selected).count()
        };
        let cells = self.nodes.iter().flat_map(|members| self.losses.iter().map(|loss| (*members, *loss)));
        cells
            .map(|(members, loss)| {
                runs(Implementation::Chinwag, members, loss) + runs(Implementation::Foca, members, loss)
            })
            .sum()
    }

    /// Returns the number of trials or node-hours to run, or `None` if the scenario was not selected or would
    /// take too long.
    pub(crate) fn amount(
        &self,
        implementation: Implementation,
        scenario: Scenario,
        members: usize,
        loss: f64,
    ) -> Option<u32> {
        let is_selected = self.scenarios.contains(&scenario) && self.subjects.contains(&implementation);
        let default_amount = match (implementation, members) {
            (_, SMALL_CLUSTER..) if scenario == Scenario::MultipleCrashes => 0,
            (_, ..SMALL_CLUSTER) if scenario == Scenario::Leave => 0,
            (Implementation::Chinwag, ..=999) => chinwag_hundred(scenario),
            (Implementation::Chinwag, ..=4_999) => chinwag_thousand(scenario),
            (Implementation::Chinwag, _) => chinwag_ten_thousand(scenario, loss),
            (Implementation::Foca, ..=999) => foca_hundred(scenario, loss),
            (Implementation::Foca, ..=4_999) => foca_thousand(scenario, loss),
            (Implementation::Foca, _) => 0,
        };
        let amount = if default_amount > 0 { self.amount.unwrap_or(default_amount) } else { default_amount };
        (is_selected && amount > 0).then_some(amount)
    }
}

fn chinwag_hundred(scenario: Scenario) -> u32 {
    match scenario {
        Scenario::Crash | Scenario::MultipleCrashes | Scenario::Join => 4_000,
        Scenario::Boot => 50,
        Scenario::Leave => 50,
        Scenario::Steady | Scenario::Slow | Scenario::Hold => 200,
        // The baseline was recorded only for 1,000 members.
        Scenario::LongHold => 0,
    }
}

/// Slow members make 1,000 nodes expensive to simulate: one real second covers 7,000 node-seconds of `hold`,
/// or 3,000 of `slow`.
fn chinwag_thousand(scenario: Scenario) -> u32 {
    match scenario {
        Scenario::Crash | Scenario::MultipleCrashes | Scenario::Join => 100,
        Scenario::Boot => 1,
        Scenario::Leave => 20,
        Scenario::Steady => 100,
        Scenario::Slow => 12,
        Scenario::Hold | Scenario::LongHold => 60,
    }
}

/// Measures only load growth and dissemination time. The member lists of 10,000 nodes take 11 GB.
fn chinwag_ten_thousand(scenario: Scenario, loss: f64) -> u32 {
    match scenario {
        Scenario::Leave if loss == 0.0 => 10,
        Scenario::Steady if loss == 0.0 => 150,
        _ => 0,
    }
}

/// One real second simulates 300,000 node-seconds of foca without loss, and 40,000 at 20% loss.
fn foca_hundred(scenario: Scenario, loss: f64) -> u32 {
    let lossy = loss > 0.1;
    match scenario {
        Scenario::Crash | Scenario::MultipleCrashes if lossy => 120,
        Scenario::Crash | Scenario::MultipleCrashes => 400,
        Scenario::Join => 100,
        Scenario::Boot => 2,
        Scenario::Leave => 10,
        Scenario::Steady if lossy => 20,
        Scenario::Steady => 100,
        Scenario::Slow | Scenario::Hold if lossy => 10,
        Scenario::Slow | Scenario::Hold => 30,
        Scenario::LongHold => 0,
    }
}

/// One real second simulates 110,000 node-seconds of foca without loss, 13,000 at 5% loss and 1,000 at 20%.
/// The slowest cases use recorded results instead.
fn foca_thousand(scenario: Scenario, loss: f64) -> u32 {
    match scenario {
        Scenario::Crash | Scenario::Leave if loss == 0.0 => 10,
        Scenario::Steady if loss == 0.0 => 50,
        Scenario::Crash | Scenario::Steady if loss < 0.1 => 5,
        _ => 0,
    }
}

pub(crate) fn burst_length(scenario: Scenario) -> Micros {
    if scenario == Scenario::LongHold { 18 * SECOND } else { 12 * SECOND }
}

pub(crate) fn name(scenario: Scenario) -> &'static str {
    SCENARIOS.iter().find(|(_, candidate)| *candidate == scenario).map_or("", |(name, _)| name)
}

fn list<T>(text: &str, item: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    text.split(',').map(item).collect()
}

fn number<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse().ok().ok_or_else(|| format!("invalid number {text}"))
}

fn scenario(text: &str) -> Result<Scenario, String> {
    let found = SCENARIOS.iter().find(|(name, _)| *name == text);
    found.map(|(_, scenario)| *scenario).ok_or_else(|| format!("unknown scenario {text}"))
}

fn subject(text: &str) -> Result<Implementation, String> {
    match text {
        "chinwag" => Ok(Implementation::Chinwag),
        "foca" => Ok(Implementation::Foca),
        _ => Err(format!("unknown subject {text}")),
    }
}
