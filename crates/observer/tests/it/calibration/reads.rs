//! Calibrates the figures on how reads are served: their traffic, their locality and their greatest age.

use chinwag_observer::measures::Measure::{BytesPerRequest, LocalReads, MessagesPerRequest, StalestMs};

use super::table::Known::{Between, Exactly, WithinPercent};
use super::table::Table;
use super::{simulate, summarize, tabulate};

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
        let results = tabulate(&simulate(&three_nodes(replication, reads), 1));
        table.count(
            &results,
            MessagesPerRequest,
            format!("{case}; 500 reads"),
            WithinPercent(500.0 * messages, 5.0),
        );
        table.value(&results, MessagesPerRequest, case, WithinPercent(messages, 5.0));
        table.value(&results, LocalReads, case, Exactly(local));
    }

    let results =
        tabulate(&simulate(&three_nodes("r = 'one', n = 1", "workload = 'c', keys = 'uniform'"), 1));
    table.value(&results, LocalReads, "Each key is on one of three nodes", WithinPercent(1.0 / 3.0, 15.0));

    let puts = "workload = 'a', reads = 0, value_bytes = 10000";
    let results = tabulate(&simulate(&three_nodes("r = 'quorum', kind = 'lww'", puts), 1));
    let case = "500 puts of 10,000 bytes to two peers, plus up to 10 % for headers and gossip";
    table.count(&results, BytesPerRequest, case, Between(1e7, 1.1e7));
    table.value(&results, BytesPerRequest, case, Between(2e4, 2.2e4));

    let text = three_nodes("r = 'one'", "workload = 'a', records = 1") + "links.latency = '95ms'";
    let case = "Requests at `one` every 10 ms, over links of 95 ms";
    table.value(&tabulate(&simulate(&text, 1)), StalestMs, case, Between(85.0, 95.0));

    let slow = three_nodes("r = 'quorum'", &format!("{reads}, timeout = '30ms'")) + "links.latency = '50ms'";
    let latency = summarize(&simulate(&slow, 1)).latency.reads;
    let case = "500 reads with a timeout of 30 ms, over links of 50 ms";
    table.row("latency.reads.censored", case, Exactly(500.0), latency.censored as f64);
    table.row("latency.reads.p50_ms", case, Between(30.0, 32.0), latency.p50_ms.unwrap());
    table.verify("reads");
}
