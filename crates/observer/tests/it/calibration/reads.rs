//! Calibrates the figures on how reads are served: their traffic, their locality and their greatest age.

use chinwag_observer::spec::ExperimentFile;
use chinwag_observer::summary::{RunSummary, Traffic};
use chinwag_observer::sweep::{Measurements, TrialConfiguration};

use super::table::Known::{Between, Exactly, WithinPercent};
use super::table::Table;
use super::{simulate, summarize};

/// Returns the summary of a run of `text`, and the figures that a sweep reports for the same seed.
fn measure(text: &str) -> (RunSummary, Measurements) {
    let spec = ExperimentFile::parse("calibration.toml", text).unwrap().resolve(&[]).unwrap();
    let samples = TrialConfiguration { label: String::new(), spec, probe_delay: None }.sample(1).unwrap();
    (summarize(&simulate(text, 1)), [samples].into_iter().collect())
}

/// Returns the traffic in each output, with the prefix of its path.
fn traffic(summary: &RunSummary, sweep: &Measurements) -> [(&'static str, Traffic); 3] {
    [
        ("", summary.traffic),
        ("repetitions.runs.", summary.over_seeds().runs[0].traffic),
        ("sweep: runs.", sweep.runs[0].traffic),
    ]
    .map(|(prefix, traffic)| (prefix, traffic.unwrap()))
}

fn three_nodes(replication: &str, workload: &str) -> String {
    format!(
        "duration = '6s'\ntopology.nodes = 3\nreplication = {{ anti_entropy = 'off', {replication} }}\n\
         workload = {{ rate = 100, arrivals = 'fixed', warm_up = '1s', routing = 'pinned', {workload} }}\n"
    )
}

#[test]
fn figures_on_reads_match_their_closed_forms() {
    let mut table = Table::default();
    let reads = "workload = 'c', records = 10";
    // Each of three nodes asks two peers eight times a second, beside 100 reads a second.
    let refreshes = 3.0 * 2.0 * 8.0 * 2.0 / 100.0;
    for (case, replication, messages, local) in [
        ("Reads at `quorum` from three replicas", "r = 'quorum'", 4.0, 0.0),
        ("Reads at `quorum` from the nearest replicas", "r = 'quorum', read_fanout = 'nearest'", 2.0, 0.0),
        ("100 reads a second within 500 ms", "max_staleness = '500ms'", refreshes, 1.0),
    ] {
        let (summary, sweep) = measure(&three_nodes(replication, reads));
        let pooled = summary.over_seeds();
        for (prefix, traffic) in traffic(&summary, &sweep) {
            table.row(
                &format!("{prefix}traffic.messages"),
                format!("{case}; 500 reads"),
                WithinPercent(500.0 * messages, 5.0),
                traffic.messages as f64,
            );
        }
        for (figure, measured) in [
            ("repetitions.per_request.messages", pooled.per_request.messages),
            ("sweep: {messages_per_request, per_request.messages}", sweep.per_request().messages),
        ] {
            table.row(figure, case, WithinPercent(messages, 5.0), measured.unwrap());
        }
        table.row("local_reads.rate", case, Exactly(local), summary.local_reads.rate.unwrap());
    }

    let (summary, sweep) = measure(&three_nodes("r = 'one', n = 1", "workload = 'c', keys = 'uniform'"));
    let case = "Each key is on one of three nodes";
    table.row(
        "repetitions.local_reads.rate",
        case,
        WithinPercent(1.0 / 3.0, 15.0),
        summary.over_seeds().local_reads.rate.unwrap(),
    );
    table.row(
        "sweep: local_read_rate",
        case,
        WithinPercent(1.0 / 3.0, 15.0),
        sweep.local_reads().rate.unwrap(),
    );

    let puts = "workload = 'a', reads = 0, value_bytes = 10000";
    let (summary, sweep) = measure(&three_nodes("r = 'quorum', kind = 'lww'", puts));
    let case = "500 puts of 10,000 bytes to two peers, plus up to 10 % for headers and gossip";
    for (prefix, traffic) in traffic(&summary, &sweep) {
        table.row(
            &format!("{prefix}traffic.bytes"),
            case,
            Between(1e7, 1.1e7),
            traffic.bytes.unwrap() as f64,
        );
    }
    table.row(
        "repetitions.per_request.bytes",
        case,
        Between(2e4, 2.2e4),
        summary.over_seeds().per_request.bytes.unwrap(),
    );
    table.row(
        "sweep: {bytes_per_request, per_request.bytes}",
        case,
        Between(2e4, 2.2e4),
        sweep.per_request().bytes.unwrap(),
    );

    let (summary, sweep) =
        measure(&(three_nodes("r = 'one'", "workload = 'a', records = 1") + "links.latency = '95ms'"));
    let case = "Requests at `one` every 10 ms, over links of 95 ms";
    for (figure, measured) in
        [("stalest_ms", summary.stalest_ms), ("repetitions.stalest_ms", summary.over_seeds().stalest_ms)]
    {
        table.row(figure, case, Between(85.0, 95.0), measured.unwrap());
    }
    table.row("sweep: stalest_ms", case, Between(85.0, 95.0), sweep.stalest_ms().unwrap());

    let slow = three_nodes("r = 'quorum'", &format!("{reads}, timeout = '30ms'")) + "links.latency = '50ms'";
    let latency = measure(&slow).0.latency.reads;
    let case = "500 reads with a timeout of 30 ms, over links of 50 ms";
    table.row("latency.reads.censored", case, Exactly(500.0), latency.censored as f64);
    table.row("latency.reads.p50_ms", case, Between(30.0, 32.0), latency.p50_ms.unwrap());
    table.verify("reads");
}
