//! The rows of an overview: the main measures of several configurations side by side, with their phases.

use chinwag_history::statistics::{Proportion, Rate};
use chinwag_history::text::count_range;
use chinwag_text::terminal;

use crate::measures::{Figure, Measure, ResultTable};
use crate::summary::Phase;

/// The rate from which a brief overview lists a phase's failed requests.
const NOTABLE_FAILURE_RATE: f64 = 0.05;

/// The name of a figure, and one cell for each configuration.
pub(crate) type Row = (String, Vec<String>);

/// How many figures a table has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    Brief,
    Full,
}

/// The results of several configurations.
pub(crate) struct SideBySide<'a> {
    tables: Vec<&'a ResultTable>,
    /// Empty unless all configurations have the same phases.
    phases: &'a [Phase],
}

impl<'a> SideBySide<'a> {
    pub(crate) fn new(tables: impl IntoIterator<Item = &'a ResultTable>) -> Self {
        let tables = Vec::from_iter(tables);
        Self { phases: ResultTable::shared_phases(tables.iter().copied()), tables }
    }

    /// Returns true if the rates are shown with their intervals.
    pub(crate) fn has_intervals(&self) -> bool {
        self.tables.iter().all(|table| table.has_enough_seeds())
    }

    /// Returns the rows over all seeds, which the terminal and the reports share.
    pub(crate) fn rows(&self, detail: Detail) -> Vec<Row> {
        use Measure::{
            BytesPerRequest, DeletedReads, Failed, Lost, MessagesPerRequest, ReadMeanMs, ReadP50Ms,
            ReadP99Ms, ReadP999Ms, RecoveryMs, SiblingReads, Stale, StalestMs, WriteMeanMs, WriteP50Ms,
            WriteP99Ms, WriteP999Ms,
        };

        let is_full = detail == Detail::Full;
        let has_hits = |measure| self.figures(measure, None).any(|figure| figure.has_hits());
        let mut rows = self.with_phases(Stale, |_| true);
        rows.extend(self.row(StalestMs, None));
        let further_reads = [DeletedReads, SiblingReads].into_iter().filter(|&it| is_full && has_hits(it));
        rows.extend(further_reads.filter_map(|measure| self.row(measure, None)));
        rows.extend(self.with_phases(Lost, |figure| is_full && figure.has_hits()));
        let causes = Measure::LOSS_CAUSES.into_iter().filter(|&(_, measure)| has_hits(measure));
        rows.extend(causes.filter_map(|(_, measure)| self.row(measure, None)));
        rows.extend(self.with_phases(Failed, |figure| is_full || figure.value >= Some(NOTABLE_FAILURE_RATE)));
        let has_several_recoveries = self.figures(RecoveryMs, None).count() > 0
            && self.phases.iter().filter(|phase| phase.is_recovery).count() > 1;
        rows.extend(self.with_phases(RecoveryMs, |_| is_full && has_several_recoveries));
        let further = [
            ReadP99Ms,
            ReadP999Ms,
            WriteP50Ms,
            WriteMeanMs,
            WriteP99Ms,
            WriteP999Ms,
            MessagesPerRequest,
            BytesPerRequest,
        ];
        let costs = [ReadP50Ms, ReadMeanMs].into_iter().chain(further.into_iter().filter(|_| is_full));
        let measured = costs.filter(|&measure| self.figures(measure, None).any(|it| it.value.is_some()));
        rows.extend(measured.filter_map(|measure| self.row(measure, None)));
        rows
    }

    /// Names the faults during which no request was measured, and those that changed no rate of any configuration.
    pub(crate) fn fault_notes(&self) -> impl Iterator<Item = String> {
        let faults = self.phases.iter().enumerate().filter(|(_, phase)| phase.has_fault);
        faults.filter_map(|(index, phase)| {
            let label = terminal::inline(&phase.label()).into_owned();
            if self.figures(Measure::Failed, Some(index)).all(|requests| requests.n == 0) {
                return Some(format!("Note: no request was measured during \"{label}\"."));
            }
            let is_harmless = !self.tables.iter().any(|table| may_have_effect(table, index));
            is_harmless
                .then(|| format!("Note: \"{label}\" had no clear effect on stale reads or failed requests."))
        })
    }

    fn figures(&self, measure: Measure, phase: Option<usize>) -> impl Iterator<Item = Figure> {
        self.tables.iter().filter_map(move |table| table.all_seeds.get(measure, phase))
    }

    /// Returns the row of the whole run, and those of the phases in which some configuration's figure `is_shown`.
    fn with_phases(&self, measure: Measure, is_shown: impl Fn(Figure) -> bool) -> Vec<Row> {
        let phases =
            (0..self.phases.len()).map(Some).filter(|&phase| self.figures(measure, phase).any(&is_shown));
        [None].into_iter().chain(phases).filter_map(|phase| self.row(measure, phase)).collect()
    }

    /// Returns `None` if no configuration has the figure.
    fn row(&self, measure: Measure, phase: Option<usize>) -> Option<Row> {
        self.figures(measure, phase).next()?;
        let unit = if measure.is_rate() && self.has_intervals() { ", %" } else { "" };
        let name = phase.map_or_else(
            || format!("{}{unit}", measure.label()),
            |it| format!("  {}", self.phases[it].label()),
        );
        let cell = |table: &&ResultTable| match table.all_seeds.get(measure, phase) {
            None => "not measured".to_owned(),
            Some(figure) if !measure.is_rate() || figure.n == 0 => measure.format(figure),
            Some(figure) if self.has_intervals() => with_interval(figure.rate()),
            Some(figure) => format!("{} of {}", figure.proportion(), figure.n),
        };
        Some((name, self.tables.iter().map(cell).collect()))
    }

    /// Returns a sentence about the configuration that has lost the largest share of its writes, if any has lost one.
    pub(crate) fn describe_losses(&self, names: &[&str]) -> Option<String> {
        let lost = self.tables.iter().map(|table| table.figure(Measure::Lost).proportion()).zip(names);
        let share = |lost: &Proportion| lost.rate.unwrap_or(0.0);
        let (lost, name) =
            lost.filter(|(lost, _)| lost.count > 0).max_by(|a, b| share(&a.0).total_cmp(&share(&b.0)))?;
        Some(format!("With `{name}`, {} of {} acknowledged writes were lost.\n", count_range(lost), lost.n))
    }
}

/// Formats a rate with its interval, in percent without the sign. The bounds are rounded outwards to two digits.
fn with_interval(rate: Rate) -> String {
    let bound = |fraction: f64, round: fn(f64) -> f64| {
        let percent = fraction * 100.0;
        let decimals = [10.0, 1.0, 0.1].into_iter().filter(|&limit| 0.0 < percent && percent < limit).count();
        let scale = [1.0, 10.0, 100.0, 1000.0][decimals];
        format!("{:.decimals$}", round(percent * scale) / scale)
    };
    let value = rate.proportion().to_string();
    format!(
        "{} ({}-{})",
        value.trim_end_matches(" %"),
        bound(rate.low, libm::floor),
        bound(rate.high, libm::ceil)
    )
}

/// Returns true if the fault of the phase at `index`, or the recovery from it, has other rates than the phases before all
/// faults. If those phases have no stale read, no failed request or no lost write, a single one is a difference.
fn may_have_effect(table: &ResultTable, index: usize) -> bool {
    let phases = &table.phases;
    let affected = index..index + 1 + usize::from(phases.get(index + 1).is_some_and(|next| !next.has_fault));
    let figure = |measure, index| table.all_seeds.get(measure, Some(index)).unwrap_or_default();
    let differs = |measure| {
        let before = 0..phases.iter().take_while(|it| !it.has_fault).count();
        let baseline =
            Rate::from(before.map(|index| figure(measure, index).proportion()).sum::<Proportion>());
        affected.clone().map(|index| figure(measure, index)).any(|measured| {
            let after = Rate::from(measured.proportion());
            if baseline.count == 0 {
                measured.has_hits()
            } else {
                after.low > baseline.high || after.high < baseline.low
            }
        })
    };
    // The effect of a fault may come after a recovery that is too short for the replicas to agree.
    let outlasts = |index: usize| {
        figure(Measure::RecoveryMs, index).value > Some(phases[index].to_ms - phases[index].from_ms)
    };
    affected.clone().any(outlasts)
        || [Measure::Stale, Measure::Failed, Measure::Lost].into_iter().any(differs)
        // A write counts in the phase in which it was sent, which precedes the loss of its disk.
        || table.figure(Measure::LostToDisk).has_hits()
}
