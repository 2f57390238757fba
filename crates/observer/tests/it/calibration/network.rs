//! Calibrates the simulated network and nodes.

use chinwag_observer::summary::RunSummary;

use super::table::Known::{Between, Exactly, WithinPercent};
use super::table::Table;
use super::{simulate, summarize};

fn run(text: &str) -> RunSummary {
    summarize(&simulate(text, 1))
}

#[test]
fn fixed_delays_are_realized() {
    let mut table = Table::default();
    for (link_us, client_us) in [(50, 20), (500, 3300), (20_250, 50)] {
        let summary = run(&format!(
            "duration = '2s'\ntopology.nodes = 3\nlinks.latency = '{link_us}us'\n\
             simulation = {{ client_latency = '{client_us}us', service_time = '0s' }}\n\
             replication.consistency = 'quorum'\nworkload = {{ workload = 'a', rate = 50, records = 5 }}"
        ));
        let [link_ms, client_ms] = [link_us, client_us].map(|micros| f64::from(micros) / 1e3);
        let case = format!("Links of {link_ms} ms, clients at {client_ms} ms");
        table.row("delays.link_ms", &case, WithinPercent(link_ms, 1.0), summary.delays.link_ms.unwrap());
        table.row(
            "delays.client_ms",
            &case,
            WithinPercent(client_ms, 1.0),
            summary.delays.client_ms.unwrap(),
        );
        let known = WithinPercent(2.0 * (link_ms + client_ms), 1.0);
        table.row(
            "latency.all.p50_ms",
            case + ": two round trips",
            known,
            summary.latency.all.p50_ms.unwrap(),
        );
    }
    table.verify("fixed delays");
}

#[test]
fn mean_delay_does_not_depend_on_the_request_rate() {
    let mut table = Table::default();
    for (rate, seconds) in [(5, 100), (100, 20), (2000, 8)] {
        let summary = run(&format!(
            "duration = '{seconds}s'\ntopology.nodes = 4\n\
             links.latency.exponential = {{ mean = '20ms', cap = '400ms' }}\n\
             replication.consistency = 'one'\nworkload = {{ workload = 'a', rate = {rate}, records = 200 }}"
        ));
        let case = format!("Exponential links with a mean of 20 ms, {rate} requests a second");
        table.row("delays.link_ms", case, WithinPercent(20.0, 10.0), summary.delays.link_ms.unwrap());
    }
    table.verify("random delays");
}

#[test]
fn stale_rate_in_a_data_center_matches_the_closed_form() {
    let mut table = Table::default();
    for link_us in [90, 500, 2000] {
        let summary = run(&format!(
            "duration = '3s'\ntopology.nodes = 3\nlinks.latency = '{link_us}us'\n\
             simulation = {{ client_latency = '50us', service_time = '0s' }}\nreplication.consistency = 'one'\n\
             workload = {{ workload = 'a', rate = 3000, records = 2, keys = 'uniform', clients = 6, arrivals = 'poisson' }}"
        ));
        // Each key gets 750 writes a second, of which 500 go through other nodes than the reader's.
        let window = f64::from(link_us - 2 * 50).max(0.0) / 1e6;
        let known =
            if window == 0.0 { Exactly(0.0) } else { WithinPercent(1.0 - (-500.0 * window).exp(), 10.0) };
        table.row("stale.rate", format!("Links of {link_us} µs"), known, summary.stale.rate.unwrap());
    }
    table.verify("data center");
}

#[test]
fn a_node_is_a_single_server_queue() {
    let mut table = Table::default();
    let reads = |nodes: u16, seconds: u16, workload: &str| {
        run(&format!(
            "duration = '{seconds}s'\ntopology.nodes = {nodes}\nreplication = {{ n = 1, consistency = 'one' }}\n\
             simulation = {{ client_latency = '50us', service_time = '1ms' }}\n\
             workload = {{ workload = 'c', records = 60, {workload} }}"
        ))
    };
    // The Pollaczek-Khinchine formula gives a mean wait of ρ / (2 (1 - ρ)) service times.
    let queue = reads(1, 10, "rate = 300, arrivals = 'poisson'");
    let case = "M/D/1 queue with a service time of 1 ms at 30 % load, plus the client's round trip";
    table.row(
        "latency.all.mean_ms",
        case,
        WithinPercent(1.1 + 0.3 / 1.4, 5.0),
        queue.latency.all.mean_ms.unwrap(),
    );

    let saturated = reads(1, 2, "arrivals = 'closed', clients = 16");
    table.row(
        "operations",
        "2 s of a closed loop on that node",
        WithinPercent(2000.0, 2.0),
        saturated.operations as f64,
    );

    let latency = |pattern| {
        reads(6, 1, &format!("rate = 1500, keys = 'uniform', pattern = '{pattern}', timeout = '5s'"))
            .latency
            .all
    };
    let case = "1,500 requests a second, spread over six such nodes: two service times, and short queues";
    table.row("latency.all.p50_ms", case, Between(2.0, 4.0), latency("different_lists").p50_ms.unwrap());
    // Unlike the median, the mean does not depend on the order in which the node serves the keys.
    let case =
        "The same requests for the keys of one node, whose backlog grows by 0.5 s in the 1 s of the run";
    table.row("latency.all.mean_ms", case, WithinPercent(250.0, 30.0), latency("same_list").mean_ms.unwrap());
    table.verify("service time");
}

#[test]
fn each_value_crosses_to_the_other_region_once() {
    let results = simulate(
        "duration = '4s'\ntopology.rtt_ms = [[1, 2], [2, 1]]\n\
         topology.regions = [{ name = 'a', nodes = 1 }, { name = 'b', nodes = 1, client_share = 0 }]\n\
         replication = { n = 2, consistency = 'all', kind = 'lww' }\n\
         workload = { workload = 'a', reads = 0, rate = 25, arrivals = 'fixed', records = 5, value_bytes = 10_000 }",
        1,
    );
    let mut table = Table::default();
    let case = "100 puts of 10,000 bytes, plus up to 10 % for headers and gossip";
    table.row("region_bytes", case, Between(1e6, 1.1e6), summarize(&results).region_bytes[0][1] as f64);
    table.verify("traffic");
}

#[test]
fn synced_writes_take_the_sync_time() {
    let mut table = Table::default();
    for (durability, sync_ms, known) in [("buffered", 5, 0.1), ("fsync", 5, 5.1), ("fsync", 20, 20.1)] {
        let summary = run(&format!(
            "duration = '4s'\ntopology.nodes = 1\ndisk.durability = '{durability}'\n\
             replication = {{ n = 1, consistency = 'one' }}\nworkload = {{ workload = 'a', rate = 20, records = 3 }}\n\
             simulation = {{ client_latency = '50us', service_time = '0s', sync_time = '{sync_ms}ms' }}"
        ));
        let case = format!("Durability `{durability}`, syncs of {sync_ms} ms, a round trip of 0.1 ms");
        table.row(
            "latency.writes.p50_ms",
            case,
            WithinPercent(known, 1.0),
            summary.latency.writes.p50_ms.unwrap(),
        );
    }
    table.verify("sync time");
}

#[test]
fn syncs_of_starting_nodes_delay_no_request() {
    let summary = run("duration = '2s'\ntopology.nodes = 3\nreplication.consistency = 'one'\n\
                       workload = { workload = 'a', rate = 100, records = 3 }");
    assert!(summary.latency.all.max_ms < Some(0.5), "{:?}", summary.latency.all.max_ms);
}
