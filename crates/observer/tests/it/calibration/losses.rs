//! Calibrates lost writes, reads of deleted values and reads with siblings, on planted traces and on recounts.

use std::collections::BTreeSet;

use chinwag_history::history::{History, Operation};
use chinwag_observer::measures::Measure::{
    DeletedReads, Lost, LostToConcurrentWrite, LostToDisk, LostToStaleRead, LostToUnknownCause, SiblingReads,
};
use chinwag_observer::measures::ResultTable;
use serde_json::json;

use super::checker::check_history;
use super::table::Known::Exactly;
use super::table::Table;
use super::{simulate, tabulate};

/// Replays `requests` on three nodes at `one`. Each request is a time in milliseconds, a client and an operation, and is sent for
/// ten keys. The clients `a`, `b` and `c` use one node each.
fn replay(settings: &str, requests: &[(u32, &str, &str)]) -> ResultTable {
    let rows = requests.iter().flat_map(|(time_ms, client, operation)| {
        (0..10).map(move |key| format!("{},{client},{operation},k{key}\n", time_ms + key))
    });
    let trace = tempfile::NamedTempFile::new().unwrap();
    let header = "time_ms,client,operation,key\n0,a,get,absent\n0,b,get,absent\n0,c,get,absent\n";
    std::fs::write(&trace, header.to_owned() + &String::from_iter(rows)).unwrap();
    let text = format!(
        "duration = '6s'\ntopology.nodes = 3\nreplication.r = 1\n{settings}\n\
         workload = {{ trace = '{}', routing = 'pinned' }}",
        trace.path().display()
    );
    let results = simulate(&text, 1);
    assert_eq!(results.violations, []);
    tabulate(&results)
}

#[test]
fn planted_writes_are_lost_with_their_only_disk() {
    let mut table = Table::default();
    let isolated = [(500, "a", "put"), (1500, "a", "put")];
    let rewritten = [isolated[0], isolated[1], (5000, "b", "put")];
    for (case, kind, lose_disk, requests, lost) in [
        ("An isolated node acknowledges ten puts, and loses its disk", "siblings", true, &isolated[..], 10.0),
        ("The same with last-writer-wins, and with later puts of the keys", "lww", true, &rewritten, 10.0),
        ("The isolated node keeps its disk", "siblings", false, &isolated, 0.0),
        ("The node loses its disk after it has replicated the puts", "lww", true, &isolated[..1], 0.0),
    ] {
        let settings = format!(
            "replication.kind = '{kind}'\n\
             step = [{{ at = '1s', partition = [['node0'], ['node1', 'node2']] }},\
                     {{ at = '2s', crash = {{ node = 'node0', lose_disk = {lose_disk} }} }},\
                     {{ at = '3s', heal = true }}, {{ at = '3s', restart = 'node0' }}]"
        );
        let results = replay(&settings, requests);
        for (measure, count) in [(Lost, lost), (LostToDisk, lost), (LostToUnknownCause, 0.0)] {
            table.count(&results, measure, case, Exactly(count));
        }
    }
    let counters = include_str!("../../../../../scenarios/lost-disk.toml")
        .replace("workload = \"f\"", "workload = 'counters'");
    let results = simulate(&counters, 1);
    let only_at_node0 =
        |it: &&Operation| it.is_acknowledged_write() && (3_000_000_000..6_000_000_000).contains(&it.sent);
    let lost =
        results.history.operations.iter().filter(only_at_node0).filter(|it| it.node == "node0").count();
    table.count(
        &tabulate(&results),
        LostToDisk,
        "The increments of the isolated node in `lost-disk`: recount",
        Exactly(lost as f64),
    );
    table.verify("lost disks");
}

/// Counts the updates of one key on which no other update is based, apart from the last one.
fn dead_ends(history: &History) -> f64 {
    let updates = Vec::from_iter(history.operations.iter().filter(|it| it.is_write() && it.basis.is_some()));
    let reads = history.operations.iter().filter(|read| updates.iter().any(|it| it.basis == Some(read.id)));
    let continued = BTreeSet::from_iter(reads.map(|read| &read.returned[0].value));
    (updates.iter().filter(|it| !continued.contains(&it.value)).count() - 1) as f64
}

#[test]
fn last_writer_wins_loses_every_update_that_no_later_update_has_read() {
    let mut table = Table::default();
    let run = |replication: &str, workload: &str| {
        let text = format!(
            "duration = '3s'\ntopology.nodes = 3\nlinks.latency = '12ms'\nreplication = {{ {replication} }}\n\
             workload = {{ records = 1, routing = 'pinned', {workload} }}"
        );
        simulate(&text, 1)
    };
    for (case, replication, workload, cause) in [
        (
            "YCSB F on one key at `strict_quorum`: recount",
            "r = 2, strict = true",
            "rate = 40",
            LostToConcurrentWrite,
        ),
        (
            "YCSB F at `one`, without overlapping requests: recount",
            "r = 1",
            "rate = 100, arrivals = 'fixed'",
            LostToStaleRead,
        ),
    ] {
        let results = run(&format!("kind = 'lww', {replication}"), &format!("workload = 'f', {workload}"));
        let lost = dead_ends(&results.history);
        let updates = results.history.operations.iter().filter(|it| it.basis.is_some()).count() as f64;
        assert!(lost > 10.0, "{case}: {lost}");
        let known = json!({ "count": lost, "n": updates, "rate": lost / updates, "uncertain": 0 });
        let checked = check_history(&results.history);
        table.recount("check: overwritten.", case, &known, &checked["overwritten"]);
        let name = cause.to_string().replace("lost_to_", "");
        table.recount(
            "check: overwritten.causes.",
            case,
            &json!({ name: lost }),
            &checked["overwritten"]["causes"],
        );
        for measure in [Lost, cause] {
            table.count(&tabulate(&results), measure, case, Exactly(lost));
        }
    }
    let puts = |rate| format!("workload = 'a', reads = 0, arrivals = 'fixed', rate = {rate}");
    for (case, kind, workload, lost) in [
        ("150 blind puts of 24 ms, every 20 ms", "lww", puts(50), 149.0),
        ("120 blind puts of 24 ms, every 25 ms", "lww", puts(40), 0.0),
        ("YCSB F with siblings", "siblings", "workload = 'f', rate = 40".to_owned(), 0.0),
    ] {
        table.count(
            &tabulate(&run(&format!("kind = '{kind}', r = 2"), &workload)),
            Lost,
            case,
            Exactly(lost),
        );
    }
    table.verify("lost updates");
}

#[test]
fn planted_reads_return_deleted_values_and_siblings() {
    let mut table = Table::default();
    let slow_links = "links.latency = '200ms'";
    let deletes = [
        (100, "a", "put"),
        (1000, "a", "delete"),
        (1100, "a", "get"),
        (1120, "b", "get"),
        (1500, "c", "get"),
    ];
    for kind in ["siblings", "lww"] {
        let results = replay(&format!("{slow_links}\nreplication.kind = '{kind}'"), &deletes);
        let case = format!("Ten reads reach a replica before the deletes, `{kind}`");
        table.count(&results, DeletedReads, case, Exactly(10.0));
    }
    let puts =
        [(100, "a", "put"), (120, "b", "put"), (200, "a", "get"), (1000, "b", "get"), (1020, "c", "get")];
    let case = "Twenty reads follow the arrival of concurrent puts";
    table.count(&replay(slow_links, &puts), SiblingReads, case, Exactly(20.0));
    table.verify("deleted values and siblings");
}
