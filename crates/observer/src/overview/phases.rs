//! The rows and the remarks of an overview that concern the phases of a run.

use chinwag_history::metrics::PhaseCounts;
use chinwag_history::statistics::{Proportion, Rate};
use chinwag_history::text::milliseconds;

use super::Row;
use crate::summary::{Agreement, Phase, Repetitions};

/// With more phases than this, the phases of each name share one row.
const ROWS_MAX: usize = 16;

/// The phases of several treatments side by side.
pub(super) struct PhaseTable<'a> {
    /// The phases of the first treatment. Empty unless all treatments have the same phases.
    phases: &'a [Phase],
    treatments: &'a [Repetitions],
}

impl<'a> PhaseTable<'a> {
    pub(super) fn new(treatments: &'a [Repetitions]) -> Self {
        let phases = treatments.first().map_or(&[][..], |first| &first.phases);
        let are_shared =
            treatments.iter().all(|other| other.phases.iter().map(label).eq(phases.iter().map(label)));
        Self { phases: if are_shared { phases } else { &[] }, treatments }
    }

    /// Returns one row for each phase, with a rate and the number of requests that it covers.
    pub(super) fn rates(&self, rate_of: fn(&PhaseCounts) -> Proportion) -> Vec<Row> {
        self.rows(|_| true, |phases| counted_rate(phases.iter().map(|it| rate_of(&it.counts)).sum()))
    }

    /// Returns a row with the slowest recovery, and one for each recovery if there are several.
    pub(super) fn agreements(&self) -> Vec<Row> {
        let cell =
            |phases: Vec<&Phase>| agreement_cell(Agreement::slowest(phases.iter().map(|it| it.agreement)));
        let overall = self.treatments.iter().map(|seeds| cell(seeds.phases.iter().collect()));
        let overall = ("replicas agreed again within".to_owned(), overall.collect());
        match &self.rows(|phase| phase.is_recovery, cell)[..] {
            [] => Vec::new(),
            [_] => vec![overall],
            several => [&[overall], several].concat(),
        }
    }

    /// Names the faults during which no request was measured, and those that changed no rate of any treatment.
    pub(super) fn remarks(&self) -> impl Iterator<Item = String> {
        self.groups(|phase| phase.has_fault).into_iter().filter_map(|(label, indexes)| {
            let mut all =
                self.treatments.iter().flat_map(|seeds| indexes.iter().map(|&index| (&seeds.phases, index)));
            if all.clone().all(|(phases, index)| phases[index].counts.failed.n == 0) {
                return Some(format!("no request was measured during \"{label}\""));
            }
            let is_harmless = !all.any(|(phases, index)| may_have_effect(phases, index));
            is_harmless.then(|| format!("\"{label}\" had no clear effect on stale reads or failed requests"))
        })
    }

    fn rows(&self, is_selected: fn(&Phase) -> bool, cell: impl Fn(Vec<&Phase>) -> String) -> Vec<Row> {
        let row = |(label, indexes): (String, Vec<usize>)| {
            let cells = self
                .treatments
                .iter()
                .map(|seeds| cell(indexes.iter().map(|&index| &seeds.phases[index]).collect()));
            (format!("  {label}"), cells.collect())
        };
        self.groups(is_selected).into_iter().map(row).collect()
    }

    /// Returns the label of each row, and the indexes of its phases.
    fn groups(&self, is_selected: fn(&Phase) -> bool) -> Vec<(String, Vec<usize>)> {
        let mut groups: Vec<(String, Vec<usize>)> = Vec::new();
        for (index, phase) in self.phases.iter().enumerate().filter(|(_, phase)| is_selected(phase)) {
            let label = if self.phases.len() > ROWS_MAX { phase.name.clone() } else { label(phase) };
            match groups.iter_mut().find(|(other, _)| *other == label) {
                Some((_, indexes)) => indexes.push(index),
                None => groups.push((label, vec![index])),
            }
        }
        groups
    }
}

/// Returns true if the fault of the phase at `index`, or the recovery from it, has other rates than the phases before all
/// faults. If those phases have no stale or no failed request, a single one is a difference.
fn may_have_effect(phases: &[Phase], index: usize) -> bool {
    let affected = [&phases[index]].into_iter().chain(phases.get(index + 1).filter(|next| !next.has_fault));
    let differs = |rate_of: fn(&PhaseCounts) -> Proportion| {
        let baseline: Proportion =
            phases.iter().take_while(|it| !it.has_fault).map(|it| rate_of(&it.counts)).sum();
        affected.clone().map(|phase| rate_of(&phase.counts)).any(|measured| {
            let [before, after] = [baseline, measured].map(Rate::from);
            if baseline.count == 0 {
                measured.count + measured.uncertain > 0
            } else {
                after.low > before.high || after.high < before.low
            }
        })
    };
    // The effect of a fault may come after a recovery that is too short for the replicas to agree.
    let outlasts =
        |phase: &Phase| phase.agreement.is_some_and(|it| phase.from_ms + it.after_ms > phase.to_ms);
    affected.clone().any(outlasts) || differs(|counts| counts.stale) || differs(|counts| counts.failed)
}

fn label(phase: &Phase) -> String {
    format!("{}-{} s: {}", phase.from_ms / 1000.0, phase.to_ms / 1000.0, phase.name)
}

/// Formats a rate with the number of requests that it covers.
pub(super) fn counted_rate(rate: Proportion) -> String {
    if rate.n == 0 { "-".to_owned() } else { format!("{rate} of {}", rate.n) }
}

fn agreement_cell(agreement: Option<Agreement>) -> String {
    match agreement {
        Some(Agreement { is_reached: true, after_ms }) => milliseconds(Some(after_ms)),
        Some(Agreement { is_reached: false, after_ms }) => format!("not in {}", milliseconds(Some(after_ms))),
        None => "not measured".to_owned(),
    }
}
