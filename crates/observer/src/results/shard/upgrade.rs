//! Reads the shards of format version 2, which releases 0.2 to 0.5 wrote. Before 0.5, the points of a sweep had no table of results.

use chinwag_history::statistics::{Proportion, Rate};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::measures::{Figure, Figures, Measure, ResultTable, RunFigures, SeedResults};
use crate::summary::add_uncertain_counts;

/// Gives a shard `file` of version 2 the current format.
pub(super) fn upgrade(file: &mut Value) -> serde_json::Result<()> {
    let program = format!("chinwag {}", file["version"].as_str().unwrap_or_default());
    let Some(Value::Object(sweep)) = file.pointer_mut("/results/sweep") else { return Ok(()) };
    sweep.insert("program".to_owned(), program.into());
    let points = sweep.get_mut("results").and_then(|results| results.get_mut("points")?.as_array_mut());
    for point in points.into_iter().flatten().filter(|point| point.get("measured").is_some()) {
        add_uncertain_counts(point);
        point["results"] = json!(ResultTable::from(OldPoint::deserialize(&*point)?));
    }
    Ok(())
}

#[derive(Deserialize)]
struct OldPoint {
    measured: OldMeasurements,
    stale: Rate,
}

#[derive(Deserialize)]
struct OldMeasurements {
    runs: Vec<OldRun>,
    read: OldLatency,
    write: OldLatency,
    read_service: OldLatency,
    write_service: OldLatency,
}

#[derive(Deserialize)]
struct OldRun {
    seed: u64,
    /// The successful reads.
    reads: u64,
    stale: u64,
    #[serde(default)]
    uncertain: u64,
    stalest_ms: Option<f64>,
    failed_reads: u64,
    /// The successful writes.
    writes: u64,
    failed_writes: u64,
    local_reads: u64,
    unsent: u64,
    lost_to_skew: Option<u64>,
    traffic: Option<OldTraffic>,
    mean_ms: Option<f64>,
    utilization: Option<f64>,
}

#[derive(Deserialize)]
struct OldTraffic {
    messages: u64,
    bytes: u64,
}

#[derive(Deserialize)]
struct OldLatency {
    mean_ms: Option<f64>,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    p50_is_lower_bound: bool,
    p99_is_lower_bound: bool,
}

impl From<OldPoint> for ResultTable {
    fn from(OldPoint { measured, stale }: OldPoint) -> Self {
        let OldMeasurements { runs, read, write, read_service, write_service } = measured;
        let mut whole_run = counted_figures(&runs);
        whole_run.insert(Measure::Stale, stale.into());
        whole_run.extend([
            (Measure::ReadMeanMs, figure(read.mean_ms, false)),
            (Measure::WriteMeanMs, figure(write.mean_ms, false)),
        ]);
        for (latency, p50, p99) in [
            (read, Measure::ReadP50Ms, Measure::ReadP99Ms),
            (write, Measure::WriteP50Ms, Measure::WriteP99Ms),
            (read_service, Measure::ReadServiceP50Ms, Measure::ReadServiceP99Ms),
            (write_service, Measure::WriteServiceP50Ms, Measure::WriteServiceP99Ms),
        ] {
            whole_run.insert(p50, figure(latency.p50_ms, latency.p50_is_lower_bound));
            whole_run.insert(p99, figure(latency.p99_ms, latency.p99_is_lower_bound));
        }
        let to_seed = |run: &OldRun| SeedResults {
            seed: Some(run.seed),
            figures: RunFigures { whole_run: counted_figures(std::slice::from_ref(run)), phases: Vec::new() },
            faults: 0,
            bottleneck: None,
            freshness: None,
        };
        let all_seeds = RunFigures { whole_run, phases: Vec::new() };
        Self { all_seeds, seeds: runs.iter().map(to_seed).collect(), ..Self::default() }
    }
}

fn counted_figures(runs: &[OldRun]) -> Figures {
    let sum = |count: fn(&OldRun) -> u64| runs.iter().map(count).fold(0, u64::saturating_add);
    let maximum = |value: fn(&OldRun) -> Option<f64>| runs.iter().filter_map(value).reduce(f64::max);
    let share = |part: u64, rest: u64| Proportion::new(part, part.saturating_add(rest)).into();
    let [reads, writes] = [sum(|run| run.reads), sum(|run| run.writes)];
    let [failed_reads, failed_writes] = [sum(|run| run.failed_reads), sum(|run| run.failed_writes)];
    let [failed, succeeded] = [failed_reads.saturating_add(failed_writes), reads.saturating_add(writes)];
    let requests = failed.saturating_add(succeeded);
    let uncertain = sum(|run| run.uncertain);
    let means_ms = Vec::from_iter(runs.iter().filter_map(|run| run.mean_ms));
    let mut figures = Figures::from([
        (Measure::Stale, Figure { uncertain, ..Proportion::new(sum(|run| run.stale), reads).into() }),
        (Measure::LocalReads, Proportion::new(sum(|run| run.local_reads), reads).into()),
        (Measure::Failed, share(failed, succeeded)),
        (Measure::FailedReads, share(failed_reads, reads)),
        (Measure::FailedWrites, share(failed_writes, writes)),
        (Measure::Unsent, share(sum(|run| run.unsent), requests)),
        (Measure::StalestMs, figure(maximum(|run| run.stalest_ms), uncertain > 0)),
        (Measure::MeanMs, quotient(means_ms.iter().sum(), means_ms.len() as u64)),
        (Measure::Utilization, figure(maximum(|run| run.utilization), false)),
    ]);
    if let Some(traffic) = Option::<Vec<_>>::from_iter(runs.iter().map(|run| run.traffic.as_ref())) {
        let per_request = |count: fn(&OldTraffic) -> u64| {
            quotient(traffic.iter().map(|it| count(it) as f64).sum(), requests)
        };
        figures.insert(Measure::MessagesPerRequest, per_request(|traffic| traffic.messages));
        figures.insert(Measure::BytesPerRequest, per_request(|traffic| traffic.bytes));
    }
    if runs.iter().any(|run| run.lost_to_skew.is_some()) {
        figures.insert(
            Measure::LostToClockSkew,
            Proportion::new(sum(|run| run.lost_to_skew.unwrap_or(0)), writes).into(),
        );
    }
    figures
}

fn quotient(total: f64, count: u64) -> Figure {
    figure((count > 0).then(|| total / count as f64), false)
}

fn figure(value: Option<f64>, is_lower_bound: bool) -> Figure {
    Figure { value, is_lower_bound, ..Figure::default() }
}
