//! Recounts the figures of a run, a check and the advisor from histories with faults and overwrites. The
//! recount follows the definitions, and shares no code with the product.

use std::collections::BTreeSet;

use chinwag_history::history::{History, Operation, OperationOutcome};
use chinwag_observer::advise::QuorumCandidate;
use chinwag_observer::measures::{Measure, ResultTable};
use chinwag_observer::summary::RepeatedRun;
use serde_json::{Value, json};

use super::checker::check_history;
use super::simulate;
use super::table::Table;
use crate::advise::query;

/// Two regions, a crash and a network partition. Writes need two primaries, so some fail.
const FAULTS: &str = "topology.regions = [{ name = 'a', nodes = 2 }, { name = 'b', nodes = 2 }]\n\
    topology.rtt_ms = [[2, 40], [40, 2]]\n\
    replication = { r = 1, write_consistency = 2, strict = true }\n\
    step = [{ at = '1s', crash = 'node0' }, { at = '2s', restart = 'node0' }, \
    { at = '2500ms', partition = [['a'], ['b']] }, { at = '12s', heal = true }]\n";
const CASE: &str = "Recount";
const TIMEOUT_NS: u64 = 300_000_000;

/// An operation, and for a successful read, the acknowledged writes that it missed and the latest such write.
struct Request<'a> {
    operation: &'a Operation,
    missed: Vec<&'a Operation>,
    latest_write: Option<&'a Operation>,
}

impl std::ops::Deref for Request<'_> {
    type Target = Operation;

    fn deref(&self) -> &Operation {
        self.operation
    }
}

impl Request<'_> {
    fn age_ms(&self) -> f64 {
        self.missed.iter().map(|write| ms(self.sent - write.done.unwrap())).fold(0.0, f64::max)
    }

    fn is_rejected(&self) -> bool {
        matches!(self.outcome, OperationOutcome::Rejected { .. })
    }
}

fn requests(history: &History) -> Vec<Request<'_>> {
    let mut requests = Vec::new();
    for operations in history.by_key().into_values() {
        for &operation in &operations {
            let earlier = operations.iter().copied().filter(|write| {
                operation.is_answered_read()
                    && write.is_acknowledged_write()
                    && write.done < Some(operation.sent)
            });
            let latest_write = earlier.clone().max_by_key(|write| (write.done, write.dot));
            let missed = earlier
                .filter(|write| !operation.seen.as_ref().unwrap().covers(write.dot.unwrap()))
                .collect();
            requests.push(Request { operation, missed, latest_write });
        }
    }
    requests
}

fn ms(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e6
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

/// Returns the nearest-rank quantile, if there are as many values as the manual requires.
fn quantile(values: &[f64], thousandths: usize) -> Option<f64> {
    let required = match thousandths {
        500 => 4,
        900 => 35,
        990 => 381,
        999 => 3838,
        _ => 1,
    };
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    (values.len() >= required).then(|| values[(values.len() * thousandths).div_ceil(1000).max(1) - 1])
}

/// Returns ten quantiles per decade of the tail, for as long as the 95 % interval of the rank is within the sample.
fn spectrum(times: &[f64]) -> Vec<Value> {
    const MILLION: usize = 1_000_000;
    let mut times = times.to_vec();
    times.sort_by(f64::total_cmp);
    let tails = [10_000, 1000, 100, 10]
        .into_iter()
        .flat_map(|unit| [100, 80, 70, 60, 50, 40, 30, 25, 20, 15].map(|step| step * unit));
    let supported =
        tails.take_while(|&tail| (times.len() * tail) as f64 > 3.841_459 * (MILLION - tail) as f64);
    let point = |tail: usize| {
        let ms = times[(times.len() * (MILLION - tail)).div_ceil(MILLION).max(1) - 1];
        // A histogram with three digits keeps the first 11 bits of a time in nanoseconds.
        let width = libm::exp2(libm::log2(ms * 1e6).floor() - 10.0);
        let cell = |ms: f64| ((ms * 1e6).round() / width).floor();
        let count = times.partition_point(|&time| cell(time) <= cell(ms));
        json!({ "quantile": (MILLION - tail) as f64 / 1e6, "ms": ms, "count": count })
    };
    supported.map(point).collect()
}

pub(super) fn proportion(trials: impl IntoIterator<Item = bool>) -> Value {
    let trials = Vec::from_iter(trials);
    let count = trials.iter().filter(|&&is_hit| is_hit).count();
    json!({ "rate": count as f64 / trials.len() as f64, "count": count, "uncertain": 0, "n": trials.len() })
}

/// Returns a rate as the table of results has it.
pub(super) fn rate_figure(trials: impl IntoIterator<Item = bool>) -> Value {
    let rate = proportion(trials);
    union(pick(&rate, &["count", "uncertain", "n"]), json!({ "value": rate["rate"] }))
}

/// Returns an object with the fields of `one` and of `other`.
fn union(mut one: Value, mut other: Value) -> Value {
    one.as_object_mut().unwrap().append(other.as_object_mut().unwrap());
    one
}

fn pick(object: &Value, names: &[&str]) -> Value {
    names.iter().map(|&name| (name, object[name].clone())).collect()
}

/// Some of the requests of one or more histories.
struct Selection<'a>(Vec<&'a Request<'a>>);

impl Selection<'_> {
    fn only(&self, is_selected: impl Fn(&Request<'_>) -> bool) -> Self {
        Self(self.0.iter().copied().filter(|request| is_selected(request)).collect())
    }

    fn each<T>(&self, figure: impl Fn(&Request<'_>) -> T) -> Vec<T> {
        self.0.iter().map(|request| figure(request)).collect()
    }

    fn count(&self, is_counted: impl Fn(&Request<'_>) -> bool) -> usize {
        self.only(is_counted).0.len()
    }

    fn answered_reads(&self) -> Self {
        self.only(|it| it.is_answered_read())
    }

    fn end_ns(&self) -> u64 {
        self.each(|it| it.done.unwrap()).into_iter().max().unwrap()
    }

    fn stale(&self) -> Value {
        proportion(self.answered_reads().each(|read| !read.missed.is_empty()))
    }

    fn outcomes(&self) -> Value {
        let unknown = self.count(|it| !it.is_answered() && !it.is_rejected());
        json!({ "operations": self.0.len(), "unknown": unknown, "rejected": self.count(|it| it.is_rejected()), "stale": self.stale() })
    }

    fn ages(&self) -> Value {
        let ages = self.answered_reads().each(|read| read.age_ms());
        Value::from_iter(
            [("p50_ms", 500), ("p90_ms", 900), ("p99_ms", 990), ("p99_9_ms", 999), ("max_ms", 1000)]
                .map(|(name, rank)| (name, quantile(&ages, rank))),
        )
    }

    fn distribution(&self, start: fn(&Operation) -> u64) -> Value {
        let served = self.only(|it| !it.is_rejected());
        let times = served.each(|it| ms(it.done.unwrap() - start(it)));
        let mean_ms = mean(&times);
        let squares = Vec::from_iter(times.iter().map(|time| (time - mean_ms) * (time - mean_ms)));
        let spectrum = spectrum(&times);
        let [p50, p99, p99_9, max] = [500, 990, 999, 1000].map(|rank| quantile(&times, rank));
        json!({
            "n": times.len(),
            "censored": served.count(|it| !it.is_answered() && it.done.unwrap() - it.sent >= TIMEOUT_NS),
            "p50_ms": p50, "p99_ms": p99, "p99_9_ms": p99_9, "max_ms": max,
            "spectrum": spectrum, "mean_ms": mean_ms, "deviation_ms": libm::sqrt(mean(&squares)),
        })
    }

    fn latencies(&self, start: fn(&Operation) -> u64) -> Value {
        let [reads, writes] =
            [false, true].map(|is_write| self.only(|it| it.is_write() == is_write).distribution(start));
        json!({ "all": self.distribution(start), "reads": reads, "writes": writes })
    }

    fn times(&self) -> Value {
        json!({ "latency": self.latencies(|it| it.intended), "service_time": self.latencies(|it| it.sent) })
    }

    fn timeline(&self, end_ns: u64) -> Value {
        const WIDTH_NS: u64 = 200_000_000;
        let bucket = |index| {
            let sent = self.only(|it| it.sent / WIDTH_NS == index);
            let times = pick(&sent.distribution(|it| it.intended), &["p50_ms", "max_ms"]);
            union(union(sent.outcomes(), times), json!({ "at_ms": ms(index * WIDTH_NS) }))
        };
        (0..=end_ns / WIDTH_NS).map(bucket).collect()
    }

    /// Returns the figures of a level that a summary and a check both have.
    fn read_figures(&self) -> Value {
        let reads = self.answered_reads();
        let missed = reads.each(|read| read.missed.len() as f64);
        let most_missed = reads.each(|read| read.missed.len()).into_iter().max().unwrap();
        let exceeding = (0..=most_missed.min(16))
            .map(|k| proportion(reads.each(|read| read.missed.len() > k))["rate"].take());
        let values = |read: &Request<'_>| read.returned.iter().filter(|it| it.value.is_some()).count();
        let found = reads.only(|read| values(read) > 0);
        let siblings = found.each(|read| values(read) as f64);
        let by_count = (0..=found.each(values).into_iter().max().unwrap().min(16))
            .map(|count| reads.count(|read| values(read).min(16) == count));
        let end_ns = self.end_ns();
        let by_tenth = (0..10).map(|tenth| {
            mean(&found.only(|read| read.sent * 10 / end_ns == tenth).each(|read| values(read) as f64))
        });
        json!({
            "reads": reads.0.len(), "stale": self.stale(), "age": self.ages(),
            "k_staleness": { "mean": mean(&missed), "max": most_missed, "exceeding": Vec::from_iter(exceeding) },
            "siblings": {
                "mean": mean(&siblings), "p99": quantile(&siblings, 990), "max": quantile(&siblings, 1000),
                "reads_by_count": Vec::from_iter(by_count), "mean_by_tenth": Vec::from_iter(by_tenth),
            },
        })
    }

    /// Returns the figures of a whole run in the table of results.
    fn results(&self) -> Value {
        let reads = self.answered_reads();
        let is_local =
            |read: &Request<'_>| read.replicas.iter().all(|replica| region(replica) == region(&read.node));
        let has_siblings =
            |read: &Request<'_>| read.returned.iter().filter(|it| it.value.is_some()).count() > 1;
        let failed = |requests: &Self| rate_figure(requests.each(|it| !it.is_answered()));
        let (ages, times) = (self.ages(), self.times());
        let mut figures = json!({
            "stale": rate_figure(reads.each(|read| !read.missed.is_empty())),
            "sibling_reads": rate_figure(reads.each(has_siblings)),
            "local_reads": rate_figure(reads.each(is_local)),
            "failed": failed(self),
            "failed_reads": failed(&self.only(|it| !it.is_write())),
            "failed_writes": failed(&self.only(|it| it.is_write())),
            "age_p99_ms": { "value": ages["p99_ms"] },
            "stalest_ms": { "value": ages["max_ms"] },
            "mean_ms": { "value": times["latency"]["all"]["mean_ms"] },
        });
        for (infix, series, names) in [
            ("", "latency", &["p50_ms", "p99_ms", "mean_ms", "p99_9_ms"][..]),
            ("_service", "service_time", &["p50_ms", "p99_ms"]),
        ] {
            for (kind, name) in
                ["read", "write"].into_iter().flat_map(|kind| names.iter().map(move |it| (kind, it)))
            {
                let known = &times[series][format!("{kind}s")];
                figures[format!("{kind}{infix}_{name}")] = json!({ "value": known[name], "n": known["n"] });
            }
        }
        figures
    }

    fn summary(&self) -> Value {
        let end_ns = self.end_ns();
        let pair = |read: &Request<'_>| Some([read.node.clone(), read.latest_write?.node.clone()]);
        let pairs = BTreeSet::from_iter(self.each(pair).into_iter().flatten()).into_iter();
        let stale_after = pairs
            .map(|names| json!({ "stale": self.only(|read| pair(read).as_ref() == Some(&names)).stale() }));
        let totals = union(self.outcomes(), self.times());
        // Reads and writes have different levels.
        let [read_level, write_level] = ["reads", "writes"].map(|kind| {
            let sent = self.only(|it| it.is_write() == (kind == "writes"));
            let [latency, service_time] = ["latency", "service_time"]
                .map(|measure| json!({ "all": totals[measure][kind], kind: totals[measure][kind] }));
            let figures = json!({
                "writes": sent.count(|it| it.is_write()), "timeline": sent.timeline(end_ns),
                "latency": latency, "service_time": service_time,
            });
            union(sent.outcomes(), figures)
        });
        let nodes = ["node0", "node1", "node2", "node3"].map(|node| {
            let sent = self.only(|it| it.node == node);
            union(sent.outcomes(), json!({ "timeline": sent.timeline(end_ns) }))
        });
        let regions = [0, 1].map(|reader| {
            let sent = self.only(|it| region(&it.node) == reader);
            let by_writer = [0, 1].map(|writer| {
                let ages = sent.answered_reads().each(|read| {
                    read.missed
                        .iter()
                        .filter(|write| region(&write.node) == writer)
                        .map(|write| read.sent - write.done.unwrap())
                        .max()
                });
                let oldest = ages.iter().flatten().max().copied().map(ms);
                json!({ "stale": proportion(ages.iter().map(Option::is_some)), "max_age_ms": oldest })
            });
            union(
                sent.outcomes(),
                json!({ "latency": sent.latencies(|it| it.intended), "stale_by_writer": by_writer }),
            )
        });
        let mut read_level = union(read_level, self.read_figures());
        read_level["stale_after"] = stale_after.collect();
        union(
            totals,
            json!({ "duration_ms": ms(end_ns), "levels": [read_level, write_level], "nodes": nodes, "regions": regions }),
        )
    }
}

fn region(node: &str) -> usize {
    usize::from(node >= "node2")
}

#[test]
fn figures_of_a_run_and_a_check_match_a_recount() {
    let text = |rate| {
        format!(
            "{FAULTS}duration = '13s'\n\
             workload = {{ rate = {rate}, reads = 0.3, records = 400, keys = 'uniform', timeout = '300ms', writes_until = 'end' }}"
        )
    };
    // The first run has enough requests for every percentile.
    let runs = [simulate(&text(1250), 1), simulate(&text(100), 2)];
    let histories = runs.each_ref().map(|run| run.history.clone());
    let requests = histories.each_ref().map(requests);
    let seeds = requests.each_ref().map(|requests| Selection(requests.iter().collect()));
    let all = Selection(requests.iter().flatten().collect());
    let mut repeated = RepeatedRun::default();
    runs.iter().for_each(|run| repeated.add(run));

    let mut known = seeds[0].summary();
    for path in ["/unknown", "/rejected", "/stale/count", "/latency/writes/censored", "/levels/0/age/p99_ms"]
    {
        assert!(known.pointer(path).and_then(Value::as_f64) > Some(0.0), "the faults did not affect {path}");
    }
    known["stale"] = all.stale();
    let mut table = Table::default();
    let summary = repeated.finish().unwrap();
    known["worst_reads"] = summary
        .worst_reads
        .iter()
        .map(|worst| {
            let read = requests[0].iter().find(|request| request.id == worst.read.id).unwrap();
            let oldest = read.missed.iter().min_by_key(|write| write.done).unwrap();
            let [times, write] =
                [read.operation, oldest].map(|it| pick(&json!(it), &["id", "session", "sent", "done"]));
            json!({ "read": times, "write": write, "missed": read.missed.len() })
        })
        .collect();
    table.recount("", CASE, &known, &json!(summary));
    table.recount(
        "check: levels.",
        CASE,
        &seeds[0].read_figures(),
        &check_history(&histories[0])["levels"][0],
    );
    let results = &summary.results;
    table.recount("results: ", "Recount of two seeds", &all.results(), &json!(results.all_seeds.whole_run));
    let mut each_seed = Table::default();
    for (seed, results) in seeds.iter().zip(&results.seeds) {
        each_seed.recount("", CASE, &seed.results(), &json!(results.figures.whole_run));
        assert_eq!(results.faults, 2);
    }
    each_seed.assert_right();
    table.verify("recount");
}

#[test]
fn advice_matches_a_recount() {
    let query = query(
        &format!("{FAULTS}duration = '13s'\nworkload = {{ rate = 300, records = 40, writes_until = 'end' }}"),
        0.99,
        10,
    );
    let candidate = QuorumCandidate { n: 3, r: 1, w: 2, max_staleness: None, first_replica: false };
    let configuration = query.configuration(candidate);
    let history = configuration.simulate(1).unwrap().history;
    let requests = requests(&history);
    let [workload, probes] = [false, true].map(|is_probe| {
        Selection(requests.iter().filter(|it| (it.session == u32::MAX - 1) == is_probe).collect())
    });
    let fresh = |reads: &Selection<'_>| proportion(reads.answered_reads().each(|read| read.age_ms() < 10.0));
    let known = json!({
        "fresh": fresh(&probes)["rate"], "probes": fresh(&probes)["n"],
        "workload_fresh": fresh(&workload)["rate"], "single_replica_reads": 1,
    });
    let result = query.evaluate(candidate, &ResultTable::from_iter(configuration.sample(1)));
    assert!(
        known["fresh"].as_f64() < Some(1.0) && result.results.figure(Measure::Failed).count > Some(0),
        "{known}"
    );
    // The figures of the workload do not include the probes.
    let mut without_probes = Table::default();
    without_probes.recount("", CASE, &workload.results(), &json!(result.results.all_seeds.whole_run));
    without_probes.assert_right();
    let mut table = Table::default();
    table.recount("advise: candidates.", CASE, &known, &json!(result));
    table.verify("recounted-advice");
}
