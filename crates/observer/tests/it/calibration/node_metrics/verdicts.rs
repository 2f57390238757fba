//! Compares the nodes' staleness verdicts with the history that the clients recorded.

use chinwag_history::metrics::{MetricsSettings, measure};

use crate::calibration::simulate;
use crate::calibration::table::Known::{Between, Exactly};
use crate::calibration::table::Table;

const SLOW_TO: &str = "{ at = '0s', links = { from = 'all', to = 'node2', latency = '100ms' } }";
const SLOW_FROM: &str = "{ at = '0s', links = { from = 'node2', to = 'all', latency = '100ms' } }";
const RANDOM: &str =
    "{ at = '0s', links = { from = 'all', to = 'all', latency.uniform = { min = '5ms', max = '60ms' } } }";
const AHEAD: &str = "{ at = '0s', clock_skew = { node = 'node2', by = '40ms' } }";
const FAR_BEHIND: &str = "{ at = '0s', clock_skew = { node = 'node2', by = '-5s' } }";
const PARTITION: &str =
    "{ at = '1s', partition = [['node0', 'node1'], ['node2']] }, { at = '4s', heal = true }";
const ONE: &str = "consistency = ['one']";
const WRITE_ALL: &str = "consistency = ['one'], write_consistency = 'all'";
const STRICT: &str = "consistency = ['strict_quorum']";

/// The number of stale reads in a run's history, and the nodes' bounds on that number.
struct StaleCounts {
    reads: f64,
    history: f64,
    lower: f64,
    upper: f64,
}

fn count(nodes: usize, replication: &str, steps: &[&str]) -> StaleCounts {
    let steps = steps.join(", ");
    let text = format!(
        "name = 'two hot keys'
         duration = '6s'
         topology.nodes = {nodes}
         links.latency = '2ms'
         step = [{steps}]
         replication = {{ {replication} }}
         workload = {{ records = 2, rate = 80, clients = 15, routing = 'pinned' }}"
    );
    let results = simulate(&text, 1);
    let history = measure(&results.compact_history, &MetricsSettings::default()).stale;
    let verdicts = results.verdicts();
    assert!(history.n > 100 && verdicts.reads() >= history.n, "{verdicts} for {} reads", history.n);
    StaleCounts {
        reads: verdicts.reads() as f64,
        history: history.count as f64,
        lower: verdicts.stale as f64,
        upper: verdicts.possibly_stale() as f64,
    }
}

#[test]
fn bounds_contain_the_stale_reads_of_the_history() {
    let slow = [SLOW_TO, SLOW_FROM];
    // The last column is the share of the stale reads that the nodes must identify. The upper bound must
    // be about as tight.
    let cases: [(&str, usize, &str, &[&str], f64); 9] = [
        ("A slow replica", 3, ONE, &slow, 0.85),
        ("A slow replica, last-writer-wins", 3, "consistency = ['one'], kind = 'lww'", &slow, 0.85),
        ("A slow replica, `one` mixed with `all`", 3, "consistency = ['one+all']", &slow, 0.85),
        ("A slow replica, five nodes, forwarded writes", 5, ONE, &slow, 0.5),
        ("A replica that is slow in one direction", 3, ONE, &[SLOW_TO], 0.3),
        ("A slow replica whose clock is 40 ms ahead", 3, ONE, &[SLOW_TO, SLOW_FROM, AHEAD], 0.3),
        ("A slow replica whose clock is 5 s behind", 3, ONE, &[SLOW_TO, SLOW_FROM, FAR_BEHIND], 0.0),
        ("Random delays", 3, ONE, &[RANDOM], 0.5),
        ("A network partition", 3, ONE, &[PARTITION], 0.0),
    ];
    let mut table = Table::default();
    for (case, nodes, replication, steps, share) in cases {
        let StaleCounts { reads, history, lower, upper } = count(nodes, replication, steps);
        assert!(history > 20.0, "{case}: {history} stale reads");
        table.row(
            "chinwag_reads_total",
            format!("{case}: lower bound"),
            Between((share * history).ceil(), history),
            lower,
        );
        table.row(
            "chinwag_reads_total",
            format!("{case}: upper bound"),
            Between(history, reads.min(history / share).floor()),
            upper,
        );
    }
    table.verify("node-staleness");
}

#[test]
fn no_read_is_stale_if_the_quorums_intersect() {
    let mut table = Table::default();
    for (level, replication) in [("R = 1, W = N", WRITE_ALL), ("Strict quorum", STRICT)] {
        for (case, steps) in
            [("random delays", &[RANDOM][..]), ("a slow direction and a skewed clock", &[SLOW_TO, AHEAD])]
        {
            let counts = count(3, replication, steps);
            table.row(
                "chinwag_reads_total",
                format!("{level}, {case}: lower bound"),
                Exactly(0.0),
                counts.lower,
            );
            // Only the reads that miss the first writes of a node can be undecided.
            table.row(
                "chinwag_reads_total",
                format!("{level}, {case}: upper bound"),
                Between(0.0, (counts.reads / 50.0).floor()),
                counts.upper,
            );
        }
        let counts = count(3, replication, &[RANDOM, PARTITION]);
        table.row(
            "chinwag_reads_total",
            format!("{level}, a network partition: lower bound"),
            Exactly(0.0),
            counts.lower,
        );
    }
    table.verify("node-staleness-zero");
}
