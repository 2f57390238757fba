//! The observations of one seed by phase: counts and individual times, which can be pooled over phases and over seeds.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_history::history::DataModel;
use chinwag_history::metrics::{VisibilitySamples, millis, read_outcomes, request_outcomes};
use chinwag_history::statistics::Proportion;
use serde::{Deserialize, Serialize};

use super::{Figure, Figures, Measure, Statistic, TimeSeries};
use crate::experiment::{Agreement, ExperimentResults, Traffic};
use crate::summary::Phase;
use crate::sweep::ProbeResults;

/// With more phases than this, the phases of each name are measured together.
const PHASES_MAX: usize = 16;

/// The observations of one run with one seed, without its preload and its warm-up.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SeedSamples {
    pub(super) seed: Option<u64>,
    /// The measures that apply to the run.
    pub(super) measures: Vec<Measure>,
    pub(super) phases: Vec<(Phase, PeriodSamples)>,
    /// The start of each phase of the scenario, and the index in `phases` at which it is measured.
    starts: Vec<(Duration, usize)>,
    /// The observations that belong to no phase.
    pub(super) rest: PeriodSamples,
    pub(super) visibility: Option<VisibilitySamples>,
    pub(super) faults: u64,
    pub(super) bottleneck: Option<String>,
    /// The results of the advisor's probes.
    pub freshness: Option<ProbeResults>,
}

/// The observations of the requests that were sent in one period.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PeriodSamples {
    rates: BTreeMap<Measure, Proportion>,
    times: BTreeMap<TimeSeries, TimeSamples>,
    /// The total of each measure that is divided by the number of requests.
    totals: BTreeMap<Measure, u64>,
    /// The values of each measure that is a maximum, each with a flag that marks a lower bound.
    values: Vec<(Measure, f64, bool)>,
}

/// Individual times.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TimeSamples {
    pub(super) times_ns: Vec<u64>,
    /// The number of times that are only lower bounds.
    pub(super) censored: u64,
}

impl SeedSamples {
    /// Creates the samples of a run in which no request has been recorded yet, and to which only `measures` apply.
    #[must_use]
    pub fn new(seed: Option<u64>, phases: &[Phase], measures: Vec<Measure>) -> Self {
        let mut samples = Self { seed, measures, ..Self::default() };
        for phase in phases {
            let is_same = |(other, _): &(Phase, _)| phases.len() > PHASES_MAX && other.name == phase.name;
            let index = samples.phases.iter().position(is_same).unwrap_or(samples.phases.len());
            match samples.phases.get_mut(index) {
                Some((earlier, _)) => earlier.repeat(phase),
                None => samples.phases.push((phase.clone(), PeriodSamples::default())),
            }
            samples.starts.push((phase.start(), index));
        }
        samples
    }

    /// Returns the samples of the phase that includes `time`, which is measured from the start of the scenario.
    pub fn at(&mut self, time: Duration) -> &mut PeriodSamples {
        let started = self.starts.partition_point(|&(start, _)| start <= time);
        match started.checked_sub(1) {
            Some(last) => &mut self.phases[self.starts[last].1].1,
            None => &mut self.rest,
        }
    }
}

impl PeriodSamples {
    /// Records one trial of a rate. `is_hit` is `None` if the trial's result is unknown.
    pub fn record(&mut self, measure: Measure, is_hit: Option<bool>) {
        self.rates.entry(measure).or_default().record(is_hit);
    }

    /// Records the outcome of a request. `has_failed` is `None` if the request was canceled.
    pub fn record_outcome(&mut self, is_write: bool, has_failed: Option<bool>) {
        self.record(Measure::Failed, has_failed);
        self.record(if is_write { Measure::FailedWrites } else { Measure::FailedReads }, has_failed);
    }

    /// Records the response time of a request in nanoseconds. A censored time is only a lower bound.
    pub fn record_latency(&mut self, is_write: bool, time_ns: u64, is_censored: bool) {
        self.record_time(if is_write { TimeSeries::Writes } else { TimeSeries::Reads }, time_ns, is_censored);
    }

    fn record_time(&mut self, series: TimeSeries, time_ns: u64, is_censored: bool) {
        let samples = self.times.entry(series).or_default();
        samples.times_ns.push(time_ns);
        samples.censored += u64::from(is_censored);
    }

    fn add_rate(&mut self, measure: Measure, added: Proportion) {
        let rate = self.rates.entry(measure).or_default();
        *rate = [*rate, added].into_iter().sum();
    }

    fn rate(&self, measure: Measure) -> Proportion {
        self.rates.get(&measure).copied().unwrap_or_default()
    }

    fn times(&self, series: TimeSeries) -> &TimeSamples {
        self.times.get(&series).unwrap_or(const { &TimeSamples { times_ns: Vec::new(), censored: 0 } })
    }

    /// Combines the samples of several periods or seeds, and sorts the times.
    pub(super) fn merged<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut all = Self::default();
        for Self { rates, times, totals, values } in parts {
            rates.iter().for_each(|(&measure, &rate)| all.add_rate(measure, rate));
            totals.iter().for_each(|(&measure, total)| *all.totals.entry(measure).or_default() += total);
            all.values.extend(values);
            for (&series, TimeSamples { times_ns, censored }) in times {
                let samples = all.times.entry(series).or_default();
                samples.times_ns.extend(times_ns);
                samples.censored += censored;
            }
        }
        all.times.values_mut().for_each(|samples| samples.times_ns.sort_unstable());
        all
    }

    /// Computes the figures of `measures` from the [merged](Self::merged) samples of each seed.
    pub(super) fn figures(seeds: &[Self], measures: impl Iterator<Item = Measure>) -> Figures {
        let all = Self::merged(seeds);
        let ratio = |of_seed: &dyn Fn(&Self) -> (f64, u64)| {
            Figure::of_ratios(&Vec::from_iter(seeds.iter().map(of_seed)))
        };
        let figure = |measure: Measure| match measure.statistic() {
            Statistic::Rate => {
                Some(Figure::of_rates(&Vec::from_iter(seeds.iter().map(|it| it.rate(measure)))))
            }
            Statistic::Mean(series) => Some(ratio(&|seed| {
                let times_ns = series.iter().flat_map(|&it| &seed.times(it).times_ns);
                (times_ns.clone().copied().map(millis).sum(), times_ns.count() as u64)
            })),
            Statistic::Quantile(series, thousandths) => {
                let by_seed = Vec::from_iter(seeds.iter().map(|seed| seed.times(series)));
                let mut figure = Figure::of_quantile(all.times(series), &by_seed, thousandths);
                // A read that may have been stale counts with the age 0.
                if series == TimeSeries::Ages && all.rate(Measure::Stale).uncertain > 0 {
                    (figure.is_lower_bound, figure.high) = (true, None);
                }
                Some(figure)
            }
            Statistic::Maximum(_) => {
                let mut values = all.values.iter().filter(|(of, ..)| *of == measure);
                Some(Figure {
                    value: Some(values.clone().map(|&(_, value, _)| value).reduce(f64::max)?),
                    n: values.clone().count() as u64,
                    is_lower_bound: values.any(|&(.., is_lower_bound)| is_lower_bound),
                    ..Figure::default()
                })
            }
            Statistic::PerRequest => {
                let total = |seed: &Self| seed.totals.get(&measure).copied();
                let figure = ratio(&|seed| (total(seed).unwrap_or(0) as f64, seed.rate(Measure::Failed).n));
                Some(Figure { count: Some(total(&all)?), ..figure })
            }
            Statistic::Visibility => None,
        };
        measures.filter_map(|measure| Some((measure, figure(measure)?))).collect()
    }
}

impl ExperimentResults {
    /// Reduces the run to the samples from which its figures are computed.
    #[must_use]
    pub fn samples(&self) -> SeedSamples {
        let history = &self.compact_history;
        let applies = |measure: &Measure| match measure {
            Measure::SiblingReads => history.model() == DataModel::Siblings,
            Measure::DeletedReads => history.model() != DataModel::Counter,
            // A linearizable register orders concurrent writes without losing one. The check of linearizability finds any other loss.
            _ if *measure == Measure::Lost || Measure::LOSS_CAUSES.iter().any(|(_, it)| it == measure) => {
                !self.history.header.compare_and_set
            }
            _ => true,
        };
        let measures = Measure::ALL.iter().copied().filter(applies).collect();
        let mut samples = SeedSamples {
            visibility: history.has_probes().then(VisibilitySamples::default),
            faults: self.faults.len() as u64,
            bottleneck: self.load.bottleneck(),
            ..SeedSamples::new(self.history.header.seed, &self.phases, measures)
        };
        self.record_requests(&mut samples);
        self.record_reads(&mut samples);
        self.record_losses(&mut samples);
        for (phase, agreement) in self.phases.iter().zip(&self.agreements) {
            let time = agreement
                .map(|Agreement { is_reached, after_ms }| (Measure::RecoveryMs, after_ms, !is_reached));
            samples.at(phase.start()).values.extend(time);
        }
        let measured_from = self.scenario_time(history.measured_from_ns());
        for &time in self.unsent.iter().filter(|&&time| time >= measured_from) {
            samples.at(time).record(Measure::Unsent, Some(true));
        }
        for &(time, Traffic { messages, bytes }) in &self.traffic {
            let bytes = bytes.map(|bytes| (Measure::BytesPerRequest, bytes));
            for (measure, total) in bytes.into_iter().chain([(Measure::MessagesPerRequest, messages)]) {
                *samples.at(time).totals.entry(measure).or_default() += total;
            }
        }
        samples.rest.values.extend(self.utilization.map(|value| (Measure::Utilization, value, false)));
        samples
    }

    /// Converts a time of the history to a time of the scenario.
    fn scenario_time(&self, time_ns: u64) -> Duration {
        Duration::from_nanos(time_ns).saturating_sub(self.scenario_start)
    }

    fn record_requests(&self, samples: &mut SeedSamples) {
        for request in request_outcomes(&self.compact_history) {
            let period = samples.at(self.scenario_time(request.sent_ns));
            period.record_outcome(request.is_write, Some(request.has_failed));
            period.record(Measure::Unsent, Some(false));
            if let Some((response_ns, service_ns)) = request.response_ns.zip(request.service_ns) {
                let service =
                    if request.is_write { TimeSeries::WriteService } else { TimeSeries::ReadService };
                period.record_latency(request.is_write, response_ns, request.has_timed_out);
                period.record_time(service, service_ns, request.has_timed_out);
            }
            if !request.is_write && !request.has_failed && request.is_local.is_some() {
                period.record(Measure::LocalReads, request.is_local);
            }
        }
    }

    fn record_reads(&self, samples: &mut SeedSamples) {
        let end_ns = self.compact_history.end_ns();
        for read in read_outcomes(&self.compact_history) {
            let period = samples.at(self.scenario_time(read.verdict.sent_ns));
            period.record(Measure::Stale, read.verdict.is_stale);
            period.record(Measure::DeletedReads, read.has_deleted_value);
            period.record(Measure::SiblingReads, Some(read.values > 1));
            period.record_time(TimeSeries::Ages, read.verdict.age_ns.unwrap_or(0), false);
            if let Some(visibility) = &mut samples.visibility {
                visibility.add(&read.verdict, end_ns);
            }
        }
    }

    /// Counts each lost write in the phase in which it was sent. The requests must have been recorded.
    fn record_losses(&self, samples: &mut SeedSamples) {
        for lost in &self.lost_writes {
            let period = samples.at(self.scenario_time(lost.sent_ns));
            let of_cause = Measure::LOSS_CAUSES.into_iter().filter(|&(cause, _)| cause == lost.cause);
            for measure in of_cause.map(|(_, measure)| measure).chain([Measure::Lost]) {
                period.record(measure, lost.is_certain.then_some(true));
            }
        }
        for period in samples.phases.iter_mut().map(|(_, period)| period).chain([&mut samples.rest]) {
            let Proportion { count: failed, n: writes, .. } = period.rate(Measure::FailedWrites);
            for measure in Measure::LOSS_CAUSES.map(|(_, measure)| measure).into_iter().chain([Measure::Lost])
            {
                let others = (writes - failed).saturating_sub(period.rate(measure).n);
                period.add_rate(measure, Proportion::new(0, others));
            }
        }
    }
}
