//! The table of results: one figure for each seed, phase and measure, and the same figures pooled over all seeds.

use chinwag_history::metrics::{VisibilityCurve, VisibilitySamples};
use chinwag_history::statistics::Rate;
use serde::{Deserialize, Serialize};

use super::{Figure, Figures, Measure, PeriodSamples, SeedSamples};
use crate::summary::Phase;
use crate::sweep::ProbeResults;

/// The number of random faults, over all seeds, below which intervals are unreliable.
const RANDOM_FAULTS_MIN: u64 = 10;
/// The index of the probability 99 % among the thresholds of a t-visibility curve.
const FRESH_99: usize = 2;

/// The results of one configuration. Only several seeds show how much a figure varies from run to run, so all intervals and
/// comparisons are based on them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ResultTable {
    /// The phases, in time order. Empty if the scenario has no steps.
    pub phases: Vec<Phase>,
    /// The figures over the requests of all seeds.
    pub all_seeds: RunFigures,
    /// The figures of each seed.
    pub seeds: Vec<SeedResults>,
    /// The t-visibility, pooled over the seeds. `None` unless the reads were probes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub visibility: Option<VisibilityCurve>,
}

/// The figures of a whole run and of its phases.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RunFigures {
    /// The figures of all measured requests.
    pub whole_run: Figures,
    /// For each of [`ResultTable::phases`], the figures of the requests that were sent in that phase.
    pub phases: Vec<Figures>,
}

/// The results of one seed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SeedResults {
    /// The seed, if the run had one.
    pub seed: Option<u64>,
    /// The figures, which have no intervals.
    #[serde(flatten)]
    pub figures: RunFigures,
    /// The number of periods in which faults were active.
    pub faults: u64,
    /// An explanation, if the load generator was the bottleneck.
    pub bottleneck: Option<String>,
    /// The results of the advisor's probes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freshness: Option<ProbeResults>,
}

/// One row of the long form of a [`ResultTable`].
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ResultRow<'a> {
    /// The seed, or `None` for all seeds together.
    pub seed: Option<&'a SeedResults>,
    /// The phase, or `None` for the whole run.
    pub phase: Option<&'a Phase>,
    /// The measure.
    pub measure: Measure,
    /// The figure.
    pub figure: Figure,
}

impl RunFigures {
    fn of(seeds: &[SeedSamples]) -> Self {
        let Some(first) = seeds.first() else { return Self::default() };
        let measures = || first.measures.iter().copied();
        let whole_runs = seeds.iter().map(|seed| {
            PeriodSamples::merged(seed.phases.iter().map(|(_, samples)| samples).chain([&seed.rest]))
        });
        let of_phase = |index| {
            let by_seed =
                seeds.iter().map(|seed| PeriodSamples::merged(seed.phases.get(index).map(|(_, it)| it)));
            PeriodSamples::figures(&Vec::from_iter(by_seed), measures().filter(|it| it.has_phases()))
        };
        Self {
            whole_run: PeriodSamples::figures(&Vec::from_iter(whole_runs), measures()),
            phases: (0..first.phases.len()).map(of_phase).collect(),
        }
    }

    /// Returns the figure of the phase with this index, or else of the whole run. Returns `None` if the measure does not apply.
    #[must_use]
    pub fn get(&self, measure: Measure, phase: Option<usize>) -> Option<Figure> {
        phase.map_or(Some(&self.whole_run), |index| self.phases.get(index))?.get(&measure).copied()
    }
}

impl From<&SeedSamples> for SeedResults {
    fn from(samples: &SeedSamples) -> Self {
        Self {
            seed: samples.seed,
            figures: RunFigures::of(std::slice::from_ref(samples)),
            faults: samples.faults,
            bottleneck: samples.bottleneck.clone(),
            freshness: samples.freshness,
        }
    }
}

impl SeedResults {
    /// Returns the figure of the whole run, which is empty if the measure does not apply.
    #[must_use]
    pub fn figure(&self, measure: Measure) -> Figure {
        self.figures.get(measure, None).unwrap_or_default()
    }

    /// Returns the rate of the whole run of each of `seeds`.
    #[must_use]
    pub fn rates(seeds: &[Self], measure: Measure) -> Vec<Rate> {
        seeds.iter().map(|seed| seed.figure(measure).rate()).collect()
    }

    /// Returns false if most reads or most writes of `seeds` failed, or if most requests were never sent. Staleness and
    /// latency then describe a much lighter workload than the one that was requested.
    pub(crate) fn served_workload(seeds: &[Self]) -> bool {
        [Measure::FailedReads, Measure::FailedWrites, Measure::Unsent].into_iter().all(|measure| {
            let rates = Self::rates(seeds, measure);
            2 * rates.iter().map(|it| it.count).sum::<u64>() <= rates.iter().map(|it| it.n).sum()
        })
    }
}

impl FromIterator<SeedSamples> for ResultTable {
    fn from_iter<I: IntoIterator<Item = SeedSamples>>(seeds: I) -> Self {
        let seeds = Vec::from_iter(seeds);
        let Some(first) = seeds.first() else { return Self::default() };
        let probes: Option<Vec<_>> = seeds.iter().map(|seed| seed.visibility.as_ref()).collect();
        let visibility = probes.map(|probes| VisibilitySamples::pool(&probes).curve());
        let mut all_seeds = RunFigures::of(&seeds);
        all_seeds.whole_run.extend(visibility.as_ref().map(|it| (Measure::FreshAfterMs, fresh_after(it))));
        Self {
            phases: first.phases.iter().map(|(phase, _)| phase.clone()).collect(),
            all_seeds,
            seeds: seeds.iter().map(SeedResults::from).collect(),
            visibility,
        }
    }
}

/// Returns the time until 99 % of probes were fresh. An interval with only an upper bound begins at 0.
fn fresh_after(curve: &VisibilityCurve) -> Figure {
    let n = curve.bins.iter().map(|bin| bin.fresh.n).sum();
    let Some(reached) = curve.reached.get(FRESH_99) else { return Figure { n, ..Figure::default() } };
    let low = reached.low_ms.or_else(|| reached.high_ms.map(|_| 0.0));
    Figure { value: reached.t_ms, n, low, high: reached.high_ms, ..Figure::default() }
}

impl ResultTable {
    /// The number of seeds from which `run` shows intervals and differences are tested. Fewer seeds agree by chance too often,
    /// and otherwise give intervals that hide even large differences.
    pub const MIN_SEEDS: usize = 5;

    /// Returns the figure of the whole run over all seeds, which is empty if the measure does not apply.
    #[must_use]
    pub fn figure(&self, measure: Measure) -> Figure {
        self.all_seeds.get(measure, None).unwrap_or_default()
    }

    /// Returns true if the measure applies to the run.
    #[must_use]
    pub fn has(&self, measure: Measure) -> bool {
        self.all_seeds.whole_run.contains_key(&measure)
    }

    /// Iterates over all figures: first those of all seeds together, and then those of each seed.
    pub fn rows(&self) -> impl Iterator<Item = ResultRow<'_>> {
        let by_seed = self.seeds.iter().map(|seed| (Some(seed), &seed.figures));
        [(None, &self.all_seeds)].into_iter().chain(by_seed).flat_map(move |(seed, figures)| {
            let by_phase = self.phases.iter().map(Some).zip(&figures.phases);
            [(None, &figures.whole_run)].into_iter().chain(by_phase).flat_map(move |(phase, figures)| {
                figures.iter().map(move |(&measure, &figure)| ResultRow { seed, phase, measure, figure })
            })
        })
    }

    pub(crate) fn has_enough_seeds(&self) -> bool {
        self.seeds.len() >= Self::MIN_SEEDS
    }

    /// Returns the phases that all `tables` have, or none if their phases differ.
    pub(crate) fn shared_phases<'a>(mut tables: impl Iterator<Item = &'a Self>) -> &'a [Phase] {
        let phases = tables.next().map_or(&[][..], |first| &first.phases);
        let labels = |phases: &'a [Phase]| phases.iter().map(Phase::label);
        if tables.all(|other| labels(&other.phases).eq(labels(phases))) { phases } else { &[] }
    }

    /// Returns the reasons why the figures may mislead, each as a clause.
    pub(crate) fn caveats(&self) -> impl Iterator<Item = String> + use<> {
        let unsent = self.figure(Measure::Unsent).proportion().count;
        let bottleneck = self.seeds.iter().find_map(|seed| seed.bottleneck.as_ref());
        let faults = self.seeds.iter().map(|seed| seed.faults).fold(0, u64::saturating_add);
        let has_random_faults = self.seeds.iter().any(|seed| seed.faults != self.seeds[0].faults);
        let caveats = [
            bottleneck.map(|why| format!("the load generator was the bottleneck: {why}")),
            (unsent > self.figure(Measure::Failed).n / 100)
                .then(|| format!("{unsent} more requests were planned but never sent")),
            (has_random_faults && faults < RANDOM_FAULTS_MIN).then(|| {
                "the seeds drew too few random faults for reliable intervals; raise --repeat".to_owned()
            }),
        ];
        caveats.into_iter().flatten()
    }
}
