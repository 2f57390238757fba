//! Calibrates the history checker: its figures against counts by hand, and its verdicts near unknown outcomes.

use chinwag_history::check::{CheckMetric, CheckSettings, CheckVerdict, check, check_imported};
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{DataModel, History, Operation, OperationKind, OperationOutcome};
use chinwag_history::import;
use chinwag_history::invariants::check_data_type_invariants;
use chinwag_observer::experiment::ExperimentResults;
use serde_json::{Value, json};

use super::staleness::{SHARED_ROWS, add_rows, get, put, scripted_history};
use super::summarize;
use super::table::Known::Exactly;
use super::table::Table;

const COMMAND: &str = "check: ";

pub(super) fn check_history(history: &History) -> Value {
    let settings =
        CheckSettings { only: Some(CheckMetric::ALL.into()), ..CheckSettings::new(history.header.model) };
    json!(check(&CompactHistory::from_history(history), &settings))
}

fn check_text(text: &str, metric: Option<&str>) -> Value {
    let imported = import::read(text.as_bytes()).unwrap();
    let only = metric.map(|name| [name.parse().unwrap()].into());
    let settings = imported.settings(&CheckSettings { only, ..CheckSettings::new(imported.model) });
    json!(check_imported(&imported, &CompactHistory::from_history(&imported.history()), &settings))
}

/// Converts sequential operations of the form `PROCESS F[!][:TYPE] VALUE` to Jepsen's events. `!` marks a final
/// read.
fn jepsen_events(script: &str, has_invocations: bool) -> String {
    let events = script.split(", ").map(|operation| {
        let (process, rest) = operation.split_once(' ').unwrap();
        let (name, value) = rest.split_once(' ').unwrap();
        let (f, completion) = name.split_once(':').unwrap_or((name, "ok"));
        let f = f.replace('!', " :final? true");
        let event = |kind, value| format!("{{:process {process} :type :{kind} :f :{f} :value {value}}}\n");
        let input = if f.starts_with("read") { "nil" } else { value };
        let invocation = if has_invocations { event("invoke", input) } else { String::new() };
        invocation + &event(completion, value)
    });
    events.collect()
}

/// Asserts the names of the anomalies of each script, or else its verdict. A script may end with ` --METRIC`.
fn assert_verdicts(has_invocations: bool, cases: &[(&str, &str)]) {
    let wrong = cases.iter().filter_map(|&(case, expected)| {
        let mut parts = case.split(" --");
        let report = check_text(&jepsen_events(parts.next().unwrap(), has_invocations), parts.next());
        let found = match report["anomalies"]["counts"].as_object().filter(|counts| !counts.is_empty()) {
            Some(counts) => Vec::from_iter(counts.keys().cloned()).join(" "),
            None => report["verdict"].as_str().unwrap().to_owned(),
        };
        (found != expected).then(|| format!("{case}: {found}, not {expected}"))
    });
    assert_eq!(Vec::from_iter(wrong), [""; 0]);
}

#[test]
fn failed_final_reads_prove_neither_a_loss_nor_its_absence() {
    assert_verdicts(
        true,
        &[
            ("0 add 1, 1 read #{}, 1 read!:info nil, 2 read!:info nil", "undecided"),
            ("0 add 1, 1 read #{}, 1 read:info nil", "undecided"),
            ("0 add 1, 1 read #{}, 1 read:fail nil", "undecided"),
            ("0 add 1, 1 read #{1}, 1 read!:info nil", "undecided"),
            ("1 read #{}, 0 add 1, 1 read:info nil", "undecided"),
            ("0 add 1, 0 remove 1, 1 read #{1}, 1 read:info nil", "undecided"),
            ("0 add 1, 1 read 0, 1 read!:info nil", "undecided"),
            ("0 add 2, 0 add:info 5, 1 read 5, 1 read:info nil", "undecided"),
            ("0 write 1, 1 read nil, 2 read nil, 3 read:info nil --lost-update", "undecided"),
            ("0 write 1, 1 read nil, 2 read nil, 3 read!:info nil", "stale"),
            ("0 append 1, 1 read [], 2 read:info nil", "stale"),
            ("0 add 1, 1 read #{1}, 1 read:info nil", "no-anomaly"),
            ("0 add 1, 1 read! #{}, 2 read!:info nil", "lost-update"),
            ("0 add 1, 1 read:info nil, 2 read #{}", "lost-update"),
        ],
    );
}

#[test]
fn final_reads_must_agree_about_unknown_writes() {
    // The writes, the state without the last write, and the state with that write.
    for (writes, without, with) in [
        ("0 add 1, 0 add:info 2", "#{1}", "#{1 2}"),
        ("0 add 1, 0 remove:info 1", "#{1}", "#{}"),
        ("0 add 1, 0 add:info 2", "1", "3"),
        ("0 append 1, 0 append:info 2", "[1]", "[1 2]"),
        ("0 write 1, 0 write:info 2", "1", "2"),
    ] {
        for (first, second) in [(without, without), (without, with), (with, without), (with, with)] {
            let expected = if first == second { "no-anomaly" } else { "not-converged" };
            assert_verdicts(true, &[(&format!("{writes}, 1 read! {first}, 2 read! {second}"), expected)]);
        }
    }
    assert_verdicts(
        true,
        &[
            ("0 add 1, 0 add 2, 1 read! [1 2], 2 read! [2 1] --not-converged", "no-anomaly"),
            ("0 add 1, 1 read! #{}, 2 read! #{1} --not-converged", "not-converged"),
            ("1 read! #{}, 0 add 1, 2 read! #{1} --not-converged", "undecided"),
            ("0 add 1, 1 read #{1}, 2 read #{1} --not-converged", "undecided"),
        ],
    );
}

#[test]
fn unknown_writes_excuse_only_what_they_can_explain() {
    assert_verdicts(
        true,
        &[
            ("0 write:info 1, 1 write 2, 2 read 1, 3 read 1", "no-anomaly"),
            ("0 write:info 1, 1 write 2, 2 read nil, 3 read nil", "lost-update"),
            ("0 write 1, 1 read 1, 2 read! nil", "lost-update"),
            ("0 write 1, 0 write:info 2, 1 read 2, 2 read! 1", "lost-update"),
            ("0 write 1, 0 write:info nil, 1 read nil, 2 read nil", "no-anomaly"),
            ("0 write 1, 0 write:info 2, 1 read 2, 2 read 1", "linearizability"),
            ("0 write 1, 0 cas:info [5 2], 1 read 2", "linearizability"),
            ("1 read #{1}, 0 add:info 1", "unwritten-value"),
            ("0 add:info 1, 1 read #{1}, 2 read #{}", "lost-update"),
            ("0 add 2, 0 add:info 5, 1 read 3, 2 add:info 1", "lost-update"),
        ],
    );
}

#[test]
fn histories_without_invocations_are_judged_without_real_time() {
    assert_verdicts(
        false,
        &[
            ("0 write 1, 0 write 2, 1 read 1", "no-anomaly"),
            ("1 read 1, 0 write:info 1", "no-anomaly"),
            ("0 write 1, 0 write 2, 0 read 1", "read-your-writes"),
            ("0 write 1, 0 write 2, 0 read 1, 1 write 1", "no-anomaly"),
            ("0 write 1, 1 read 1, 1 read nil", "monotonic-reads"),
            ("0 write:fail 1, 1 read 1", "unwritten-value"),
            ("0 write [x 1], 0 read [y nil], 0 read [x 1]", "no-anomaly"),
            ("0 write [x 1], 0 read [x nil]", "read-your-writes"),
            ("0 write 1, 1 cas [1 2], 2 cas [1 3]", "linearizability"),
            ("0 write 1, 1 read 1 --linearizability", "undecided"),
            ("0 write 1, 1 read 1 --stale", "undecided"),
            ("0 append 1, 0 read []", "read-your-writes"),
            ("0 append 1, 1 read []", "no-anomaly"),
            ("0 add 1, 0 add 2, 1 read [1 2]", "no-anomaly"),
            ("0 add 1, 1 read #{}", "undecided"),
            ("0 add 1, 1 read! #{}", "lost-update"),
            ("0 add:info 2, 1 read! 0, 2 read! 2", "not-converged"),
        ],
    );
}

#[test]
fn requested_measurement_that_skips_keys_is_undecided() {
    let history = |kind| {
        let operations =
            vec![put(0, 0, "a", 0), Operation { kind, ..put(1, 0, "a", 0) }, get(2, 0, "a", 5_000_000, [0])];
        CompactHistory::from_history(&History { operations, ..History::default() })
    };
    for metric in [CheckMetric::Gamma, CheckMetric::Delta, CheckMetric::TwoAtomicity] {
        let settings =
            CheckSettings { only: Some([metric].into()), ..CheckSettings::new(DataModel::Register) };
        assert_eq!(check(&history(OperationKind::Put), &settings).verdict, CheckVerdict::NotChecked);
        assert_eq!(check(&history(OperationKind::Delete), &settings).verdict, CheckVerdict::Undecided);
    }
}

#[test]
fn check_matches_counts_by_hand() {
    let rows = [
        ("reads", "6 per key", Exactly(600.0)),
        ("writes", "Puts 1 to 4", Exactly(400.0)),
        ("unknown", "Put 4", Exactly(100.0)),
        ("rejected", "Put 5", Exactly(100.0)),
        ("keys", "One per repetition", Exactly(100.0)),
        ("sessions", "One per operation", Exactly(1100.0)),
        ("levels.0.baseline_stale.rate", "Get 6", Exactly(1.0 / 6.0)),
        ("levels.0.baseline_stale.count", "Get 6", Exactly(100.0)),
        ("levels.0.baseline_stale.n", "6 per key", Exactly(600.0)),
        ("levels.0.baseline_stale.uncertain", "The rule decides every read", Exactly(0.0)),
        ("anomalies.counts.stale", "Gets 6 to 8", Exactly(300.0)),
        ("undecided.0.no-zones", "Every key has siblings", Exactly(100.0)),
        ("undecided.1.no-registers", "Every key has siblings", Exactly(100.0)),
        ("missing_information.operations", "No operation was skipped", Exactly(0.0)),
    ];
    let report = check_history(&scripted_history());
    let mut table = Table::default();
    add_rows(&mut table, COMMAND, &report, SHARED_ROWS);
    add_rows(&mut table, COMMAND, &report, &rows);
    table.verify("scripted-check");
}

#[test]
fn check_counts_planted_anomalies() {
    let mut table = Table::default();
    let elements = "0 add 1, 0 add 2, 1 read #{}, 0 add 3, 0 add 4, 0 remove 4, 1 read #{1 3 4}, 0 add 5";
    let counts = json!({ "attempted": 5, "stable": 2, "stale": 1, "lost": 1, "never_read": 1, "removed": 1, "resurrected": 1 });
    table.recount(
        "check: elements.",
        &format!("`{elements}`"),
        &counts,
        &check_text(&jepsen_events(elements, true), None)["elements"],
    );
    for (path, script, known) in [
        ("levels.0.guarantees.read-your-writes.rate", "0 add 1, 0 read [], 0 read [1]", 0.5),
        ("levels.0.guarantees.monotonic-reads.rate", "0 add 1, 1 read [1], 1 read [], 1 read [1]", 0.5),
        ("levels.0.guarantees.monotonic-writes.rate", "0 add 1, 0 add 2, 1 read [2], 1 read [1 2]", 0.5),
        ("levels.0.guarantees.writes-follow-reads.rate", "0 add 1, 1 read [1], 1 add 2, 2 read [2]", 0.5),
        ("levels.0.guarantees.causal.rate", "0 add 1, 1 read [1], 1 add 2, 2 read [2]", 0.5),
        ("lost.rate", "0 write 1, 0 write 2, 1 read 1, 2 read 1", 0.5),
        ("lost.count", "0 write 1, 0 write 2, 1 read 1, 2 read 1", 1.0),
        ("lost.n", "0 write 1, 0 write:info 2, 0 write 3, 1 read 1, 2 read 1", 2.0),
        ("lost.uncertain", "0 write 1, 0 write 2, 1 read 1, 2 read 1", 0.0),
        ("unconfirmed_losses", "0 write 1, 0 write 2, 1 read 1, 2 read 1", 1.0),
        ("uncertain_reads", "0 add 1, 0 add:info 1, 1 read 1, 1 read 2", 1.0),
        ("registers.linearizable.unknown", "0 append 1, 0 append 1, 1 read [1 1]", 1.0),
        ("anomalies.counts.read-your-writes", "0 write 1, 0 read nil, 0 read 1", 1.0),
        ("anomalies.counts.monotonic-reads", "0 write 1, 1 read 1, 1 read nil, 1 read 1", 1.0),
        ("anomalies.counts.monotonic-writes", "0 append 1, 0 append 2, 1 read [2], 1 read [1 2]", 1.0),
        (
            "anomalies.counts.writes-follow-reads",
            "0 append 1, 1 read [1], 1 append 2, 2 read [2], 2 read [1 2]",
            1.0,
        ),
        ("anomalies.counts.causal", "0 write 1, 1 read 1, 1 read nil, 1 read nil, 1 read 1", 1.0),
        ("unread_writes", "0 add 1, 1 read [1], 0 add 2", 1.0),
    ] {
        let report = check_text(&jepsen_events(script, true), None);
        add_rows(&mut table, COMMAND, &report, &[(path, &format!("`{script}`"), Exactly(known))]);
    }

    let rows = ["z", "y", "y", "y", "x", "unwritten"].into_iter().enumerate().map(|(key, value)| {
        format!("0,1,{key},put,{key},x\n10,11,{key},put,{key},y\n20,21,{key},put,{key},z\n40,41,{key},get,{key},{value}\n")
    });
    let csv = format!("start_ms,end_ms,client,operation,key,value\n{}", String::from_iter(rows));
    let rows = [
        ("registers.keys", "Six keys", 6.0),
        ("registers.registers", "No siblings", 6.0),
        ("registers.zoned", "Unique values", 6.0),
        ("registers.gamma.p50_ms", "Median: the gap between two puts", 9.0),
        ("registers.gamma.max_ms", "From put x to put z, or from put z to the get", 19.0),
        ("registers.delta.p50_ms", "Median: from put z to the get", 19.0),
        ("registers.delta.max_ms", "From put y to the get", 29.0),
        ("registers.delta.zero", "The get of z", 1.0),
        ("registers.delta.infinite", "The unwritten value", 1.0),
        ("registers.two_atomic", "The gets of y and z", 4.0),
        ("registers.linearizable.yes", "The get of z", 1.0),
        ("registers.linearizable.no", "The other gets", 5.0),
        ("registers.linearizable.too_long", "No appends", 0.0),
        ("registers.gamma.zero", "The get of z", 1.0),
        ("registers.gamma.infinite", "The unwritten value", 1.0),
    ];
    let rows = rows.map(|(path, case, known)| (path, case, Exactly(known)));
    add_rows(&mut table, COMMAND, &check_text(&csv, None), &rows);
    table.verify("planted-anomalies");
}

#[test]
fn counter_with_too_many_unknown_increments_is_reported() {
    let mut table = Table::default();
    let increment = |bit: u64| Operation {
        value: Some(((1_u64 << 50) + (1 << bit)).to_string()),
        outcome: OperationOutcome::Unknown { reason: String::new() },
        ..put(bit, 0, "a", 0)
    };
    let mut history = History { operations: (0..44).map(increment).collect(), ..History::default() };
    history.header.model = DataModel::Counter;
    let final_read = get(44, 0, "a", 2_000_000, [22 << 50]);
    let checked = check_data_type_invariants(&CompactHistory::from_history(&history), &[final_read], 0);
    let case = "One counter with 44 increments of unknown outcome";
    table.row("bounds_only_counters", case, Exactly(1.0), checked.bounds_only_counters as f64);
    table.verify("checks-of-a-run");
}

#[test]
fn results_are_not_mistaken_for_a_history() {
    let summary = summarize(&ExperimentResults::default()).to_json();
    for text in [summary, check_history(&History::default()).to_string()] {
        let error = import::read(text.as_bytes()).unwrap_err();
        assert_eq!(error.to_string(), "the file contains chinwag's results, not a history");
    }
}
