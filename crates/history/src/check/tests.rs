//! Tests of the checker, with one hand-written history for each kind of anomaly.

use std::fs::File;
use std::io::BufReader;

use proptest::prelude::{any, prop, proptest};

use super::{
    CheckMetric, CheckReport, CheckSettings, CheckVerdict, DataModel, ElementCounts, LevelReport, ReadTable,
    UndecidedReason, check, check_imported, render,
};
use crate::compact::CompactHistory;
use crate::history::{
    ConsistencyLevel, History, Operation, OperationKind, OperationOutcome, RecordedDot, RecordedVersion,
};
use crate::import::read;

mod data_types;

fn open(name: &str) -> BufReader<File> {
    BufReader::new(File::open(format!("{}/tests/histories/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap())
}

fn check_file(name: &str, settings: &CheckSettings) -> CheckReport {
    check(&CompactHistory::read(open(&format!("{name}.jsonl"))).unwrap(), settings)
}

/// Returns the metric and the operation ids of each listed anomaly.
fn listed_anomalies(report: &CheckReport) -> Vec<(CheckMetric, Vec<u64>)> {
    let listed = report.anomalies.listed.iter();
    listed.map(|anomaly| (anomaly.name, anomaly.operations.clone())).collect()
}

#[test]
fn each_fixture_has_exactly_its_named_anomaly() {
    let expected: [(CheckMetric, &[u64]); 10] = [
        (CheckMetric::Stale, &[2, 1]),
        (CheckMetric::LostUpdate, &[1, 4]),
        (CheckMetric::ReadYourWrites, &[2, 1]),
        (CheckMetric::MonotonicReads, &[3, 1, 2]),
        (CheckMetric::MonotonicWrites, &[4, 1, 2]),
        (CheckMetric::WritesFollowReads, &[5, 1, 3]),
        (CheckMetric::Causal, &[7, 1]),
        (CheckMetric::FalseConcurrency, &[4, 1, 3]),
        (CheckMetric::FalseDominance, &[3, 1]),
        (CheckMetric::UnwrittenValue, &[3, 2]),
    ];
    for (name, operations) in expected {
        let report = check_file(name.name(), &CheckSettings::new(DataModel::Siblings));
        assert_eq!(listed_anomalies(&report), [(name, operations.to_vec())], "{}", render(&report));
        let only = CheckSettings { only: Some([name].into()), ..CheckSettings::new(DataModel::Siblings) };
        assert_eq!(listed_anomalies(&check_file(name.name(), &only)).len(), 1, "{name}");
    }
}

#[test]
fn writes_that_the_last_reads_miss_are_not_labeled_as_the_lost_writes_of_an_experiment() {
    let text = render(&check_file("lost-update", &CheckSettings::new(DataModel::Siblings)));
    assert!(text.contains("missing from last reads") && !text.contains("writes lost"), "{text}");
}

#[test]
fn register_that_reverts_is_not_linearizable() {
    let report = check_file("linearizability", &CheckSettings::new(DataModel::Register));
    assert_eq!(
        listed_anomalies(&report),
        [(CheckMetric::Linearizability, vec![1, 2, 3, 4])],
        "{}",
        render(&report)
    );
    // The siblings model does not promise linearizability.
    let siblings = check_file("linearizability", &CheckSettings::new(DataModel::Siblings));
    assert_eq!(siblings.anomalies.counts.get(&CheckMetric::Linearizability), None);
}

#[test]
fn clean_history_has_no_anomalies_under_either_model() {
    for model in [DataModel::Siblings, DataModel::Register] {
        let report = check_file("clean", &CheckSettings::new(model));
        assert!(report.anomalies.is_empty(), "{}", render(&report));
        assert!(render(&report).starts_with("no anomaly found\n"));
    }
}

#[test]
fn stale_rate_includes_reads_reported_as_other_anomalies() {
    let report = check_file("read-your-writes", &CheckSettings::new(DataModel::Siblings));
    let level = report.level("one".parse().unwrap()).unwrap();
    assert_eq!(level.stale.as_ref().unwrap().count, 1);
    let only =
        CheckSettings { only: Some([CheckMetric::Stale].into()), ..CheckSettings::new(DataModel::Siblings) };
    assert_eq!(listed_anomalies(&check_file("read-your-writes", &only)), [(CheckMetric::Stale, vec![2, 1])]);
}

#[test]
fn stale_read_is_an_anomaly_only_beyond_the_maximum_staleness() {
    use crate::history::{ConsistencyLevel, History, Operation, OperationKind, OperationOutcome};
    for (model, written) in [(DataModel::Siblings, "v"), (DataModel::Set, "v"), (DataModel::Counter, "1")] {
        let operation = |id, kind, at, outcome| Operation {
            sent: at,
            done: Some(at),
            outcome,
            ..Operation::new(id, 0, "a", kind, ConsistencyLevel::Quorum, "k")
        };
        let put = operation(1, OperationKind::Put, 1000, OperationOutcome::Ok);
        let operations = vec![
            Operation { value: Some(written.to_owned()), ..put },
            operation(2, OperationKind::Get, 1500, OperationOutcome::NotFound),
        ];
        let mut history = History { operations, ..History::default() };
        history.header.model = model;
        let settings = CheckSettings { only: Some([CheckMetric::Stale].into()), ..CheckSettings::new(model) };
        let anomalies = [None, Some(499), Some(500)].map(|bound| {
            history.header.max_staleness_ns = bound;
            let report = check(&CompactHistory::from_history(&history), &settings);
            assert_eq!(report.levels[0].stale.as_ref().unwrap().count, 1);
            report.anomalies.listed.len()
        });
        assert_eq!(anomalies, [1, 1, 0], "{model:?}");
    }
}

/// Imports and checks another tool's history through the public API.
fn check_log(text: &str, settings: &CheckSettings) -> CheckReport {
    let log = read(text.as_bytes()).unwrap();
    check_imported(&log, &CompactHistory::from_history(&log.history()), &log.settings(settings))
}

/// Builds a Jepsen log of register operations. `0 write 1` is a complete operation of process 0; `0( write 1`
/// and `0) write 1` are its invocation and its completion.
fn register_log(operations: &[&str]) -> String {
    let event = |operation: &str, kind: &str| {
        let (process, rest) = operation.split_once(' ').unwrap();
        format!("{}\t:{kind}\t:{rest}\n", process.trim_end_matches(['(', ')']))
    };
    let events =
        operations.iter().map(|operation| match operation.split_once(' ').unwrap().0.chars().last() {
            Some('(') => event(operation, "invoke"),
            Some(')') => event(operation, "ok"),
            _ => event(operation, "invoke") + &event(operation, "ok"),
        });
    events.collect()
}

#[test]
fn session_order_proves_a_lost_update_without_invocations() {
    for (second_writer, result, is_lost) in [(0, 1, true), (0, 2, false), (1, 1, false)] {
        let text = format!(
            "{{:type :ok :process 0 :f :write :value 1}}\n\
             {{:type :ok :process {second_writer} :f :write :value 2}}\n\
             {{:type :ok :process 2 :f :read :value {result} :final? true}}\n"
        );
        let report = check_log(&text, &CheckSettings::new(DataModel::Register));
        let found = Vec::from_iter(listed_anomalies(&report).into_iter().map(|(metric, _)| metric));
        assert_eq!(found, Vec::from_iter(is_lost.then_some(CheckMetric::LostUpdate)), "{text}");
    }
}

#[test]
fn imported_histories_are_checked() {
    let settings = CheckSettings::new(DataModel::Register);
    let checked = |name: &str| check_log(&std::io::read_to_string(open(name)).unwrap(), &settings);
    let report = checked("jepsen.edn");
    // Read 8 returned an overwritten value.
    assert_eq!(listed_anomalies(&report), [(CheckMetric::Stale, vec![8, 4])], "{}", render(&report));
    assert_eq!(report.registers.linearizable.unwrap().no, 1);
    let report = checked("porcupine.txt");
    assert_eq!(report.verdict, CheckVerdict::NoAnomaly, "{}", render(&report));
    let report = checked("jepsen.log");
    assert_eq!(
        listed_anomalies(&report),
        [(CheckMetric::MonotonicReads, vec![5, 1, 2])],
        "{}",
        render(&report)
    );
}

#[test]
fn exhausted_budget_is_reported_as_undecided() {
    let text = register_log(&["0 write 1", "0 write 2", "0 write 1", "0 read 1"]);
    let settings = CheckSettings { step_budget: 1, ..CheckSettings::new(DataModel::Register) };
    let report = check_log(&text, &settings);
    assert_eq!(
        (report.verdict, report.undecided.as_slice()),
        (CheckVerdict::Undecided, &[UndecidedReason::Budget(1)][..])
    );
    let first = "undecided: no anomaly was found, but \
         the linearizability search reached its step limit on 1 key (raise --budget)\n";
    assert!(render(&report).starts_with(first), "{}", render(&report));
    assert_eq!(check_log(&text, &CheckSettings::new(DataModel::Register)).verdict, CheckVerdict::NoAnomaly);
    // A metric that was not requested cannot be undecided.
    let only = CheckSettings { only: Some([CheckMetric::Stale].into()), ..settings };
    assert_eq!(check_log(&text, &only).verdict, CheckVerdict::NoAnomaly);
}

#[test]
fn history_without_answered_reads_is_undecided() {
    let settings = CheckSettings::new(DataModel::Register);
    let failed = "0\t:invoke\t:write\t1\n0\t:fail\t:write\t1\n1\t:invoke\t:read\tnil\n1\t:info\t:read\tnil\n";
    for text in [failed, ":nemesis\t:info\t:start\tnil\n"] {
        let report = check_log(text, &settings);
        assert_eq!(
            (report.verdict, report.undecided.as_slice()),
            (CheckVerdict::Undecided, &[UndecidedReason::NoReads][..])
        );
    }
    let report = check_log(failed, &settings);
    assert_eq!((report.operations, report.rejected, report.unknown), (2, 1, 1));
    // A request for lost updates alone must report that no key was quiescent.
    let only =
        |metric| CheckSettings { only: Some([metric].into()), ..CheckSettings::new(DataModel::Siblings) };
    assert_eq!(
        check_file("stale", &only(CheckMetric::LostUpdate)).undecided,
        [UndecidedReason::NoQuiescentReads]
    );
    assert_eq!(check_file("stale", &only(CheckMetric::KStaleness)).verdict, CheckVerdict::NotChecked);
}

#[test]
fn with_repeated_values_only_certainly_stale_reads_count() {
    let settings = CheckSettings::new(DataModel::Register);
    let stale = |operations: &[&str]| {
        let report = check_log(&register_log(operations), &settings);
        assert!(report.missing_information.writers);
        let stale = report.levels[0].stale.as_ref().unwrap().count;
        if stale > 0 {
            assert_eq!(report.registers.linearizable.unwrap().no, 1, "{operations:?}");
        }
        stale
    };
    assert_eq!(stale(&["0 write 1", "0 write 2", "0 write 1", "1 read 2"]), 1);
    assert_eq!(stale(&["0 write 1", "0 write 2", "0 write 1", "1 read 1"]), 0);
    // The second write of 1 may have taken effect last.
    assert_eq!(stale(&["0 write 1", "2( write 1", "0 write 2", "1 read 1", "2) write 1"]), 0);
    // A write that starts after the read cannot explain it.
    assert_eq!(stale(&["0 write 1", "0 write 2", "1 read 1", "0 write 1"]), 1);
    // A compare-and-set and a write of nil both count as writes.
    assert_eq!(stale(&["0 write 1", "0 cas [1 2]", "0 write 2", "1 read 1"]), 1);
    assert_eq!(stale(&["0 write 1", "0 write nil", "0 write 1", "1 read nil"]), 1);
    assert_eq!(stale(&["0 write 1", "0 write 1", "0 write nil", "1 read nil"]), 0);
    let report = check_log(&register_log(&["0 write 1", "0 write 2", "0 write 1", "1 read 2"]), &settings);
    assert!(
        render(&report).contains("stale                            at least 100.0 % (1 of 1;"),
        "{}",
        render(&report)
    );
}

proptest! {
    #[test]
    fn certainly_stale_read_is_not_linearizable(
        generated in prop::collection::vec((0u64..30, 1u64..10, 0u8..3, any::<bool>(), any::<bool>()), 2..12)
    ) {
        let operations = (1..).zip(&generated).map(|(id, &(sent, length, value, reads, answered))| {
            let kind = if reads { OperationKind::Get } else { OperationKind::Put };
            let mut operation = Operation::new(id, 0, "", kind, ConsistencyLevel::One, "k");
            operation.sent = sent;
            if reads || answered {
                (operation.done, operation.outcome) = (Some(sent + length), OperationOutcome::Ok);
            }
            let value = Some(value.to_string());
            if reads {
                operation.returned = vec![RecordedVersion { value, dot: RecordedDot::NONE }];
            } else {
                operation.value = value;
            }
            operation
        });
        let history = History { operations: operations.collect(), ..History::default() };
        let report = check(&CompactHistory::from_history(&history), &CheckSettings::new(DataModel::Register));
        let stale = |level: &LevelReport| level.stale.as_ref().map_or(0, |stale| stale.count);
        if report.levels.iter().map(stale).sum::<u64>() > 0 {
            assert_eq!(report.registers.linearizable.unwrap().no, 1, "{}", render(&report));
        }
    }
}

#[test]
fn edn_values_equal_only_themselves() {
    let settings = CheckSettings::new(DataModel::Register);
    let values =
        ["\"\"", "nil", "[1 2]", "#{2 1}", "{:a \"b\"}", ":k", "1.5", "\\a", "\"1\"", "1", "#inst \"2020\""];
    for (at, value) in values.iter().enumerate() {
        let write = format!("0 write {value}");
        let read = format!("1 read {value}");
        let report = check_log(&register_log(&["0 write first", &write, &read]), &settings);
        assert_eq!(report.verdict, CheckVerdict::NoAnomaly, "{value}: {}", render(&report));
        // The value must not compare equal to a different one.
        let other = format!("1 read {}", values[(at + 1) % values.len()]);
        assert_eq!(
            check_log(&register_log(&["0 write first", &write, &other]), &settings).verdict,
            CheckVerdict::Anomalies
        );
    }
}

#[test]
fn double_mutex_acquisition_is_found_with_any_time_origin() {
    for zero in [0, 1_700_000_000_000_000_000u64] {
        let event = |at: u64, process: u64, kind: &str| {
            let time = zero + at * 1_000_000;
            format!("{{:process {process} :type :{kind} :f :acquire :time {time}}}\n")
        };
        let text =
            [event(0, 0, "invoke"), event(1, 0, "ok"), event(2, 1, "invoke"), event(3, 1, "ok")].concat();
        let report = check_log(&text, &CheckSettings::new(DataModel::Register));
        assert_eq!(
            report.anomalies.counts.get(&CheckMetric::Linearizability),
            Some(&1),
            "{}",
            render(&report)
        );
    }
}

#[test]
fn clock_bound_is_not_applied_without_timestamps() {
    let text = register_log(&["0 write 1", "0 write 2", "1 read 1"]);
    let bounded = |text: &str| {
        let log = read(text.as_bytes()).unwrap();
        let log = log.widened(2_000_000);
        check_imported(
            &log,
            &CompactHistory::from_history(&log.history()),
            &log.settings(&CheckSettings::new(DataModel::Register)),
        )
    };
    let report = bounded(&text);
    assert_eq!(
        (report.verdict, report.undecided.as_slice()),
        (CheckVerdict::Anomalies, &[UndecidedReason::Clocks][..])
    );
    let report = bounded(&register_log(&["0 write 1", "1 read 1"]));
    assert_eq!(report.verdict, CheckVerdict::Undecided, "{}", render(&report));
}

#[test]
fn requested_metric_that_cannot_be_computed_is_reported() {
    let ambiguous = register_log(&["0 append \"x\"", "0 append \"x\"", "0 get \"xx\""]);
    let set = register_log(&["0 add 1", "0 read #{1}"]);
    let cases = [
        (&ambiguous, CheckMetric::Stale),
        (&set, CheckMetric::FalseDominance),
        (&set, CheckMetric::Gamma),
        (&register_log(&["0 write 1", "0 read 1"]), CheckMetric::FalseConcurrency),
        (&register_log(&["0 write 1", "0 write 1"]), CheckMetric::BaselineStale),
    ];
    for (text, metric) in cases {
        let only = CheckSettings { only: Some([metric].into()), ..CheckSettings::new(DataModel::Register) };
        let report = check_log(text, &only);
        assert_eq!(report.verdict, CheckVerdict::Undecided, "{metric}: {}", render(&report));
        assert!(
            report.undecided.contains(&UndecidedReason::MissingInformation(metric)),
            "{metric}: {}",
            render(&report)
        );
        let last =
            format!("undecided: no anomaly was found, but {metric} cannot be computed for this history");
        assert!(render(&report).contains(&last), "{}", render(&report));
    }
    assert_eq!(
        check_log(&ambiguous, &CheckSettings::new(DataModel::Register)).verdict,
        CheckVerdict::NoAnomaly
    );
}

#[test]
fn reads_with_ambiguous_writes_have_no_verdict() {
    let text = register_log(&["0 append \"x\"", "0 append \"x\"", "0 get \"xx\""]);
    let log = read(text.as_bytes()).unwrap();
    let compact = CompactHistory::from_history(&log.history());
    let mut table = Vec::new();
    ReadTable::new(&compact, &log.settings(&CheckSettings::new(DataModel::Register)))
        .write_csv(&mut table)
        .unwrap();
    assert_eq!(
        String::from_utf8(table).unwrap(),
        "id,sent_ms,level,key,stale,writes_missed,age_ms\n5,,,,,,\n"
    );
}

#[test]
fn search_bounds_memory_for_concatenated_strings() {
    let text = |at: usize| format!("\"{}.\"", at.to_string().repeat(2000));
    // One string is appended twice, so only the search can decide the key, and it would try every order.
    let appends: Vec<String> = (0..24).chain([0]).map(text).collect();
    let begin = appends.iter().enumerate().map(|(at, text)| format!("{at}( append {text}"));
    let end = appends.iter().enumerate().map(|(at, text)| format!("{at}) append {text}"));
    let get = "99 get \"what nobody wrote\"".to_owned();
    let events: Vec<String> = begin.chain(end).chain([get]).collect();
    let events: Vec<&str> = events.iter().map(String::as_str).collect();
    let report = check_log(&register_log(&events), &CheckSettings::new(DataModel::Register));
    assert_eq!(report.undecided, [UndecidedReason::TooLong(1)], "{}", render(&report));
}

#[test]
fn list_with_duplicate_append_is_undecided() {
    let checked = |read: &str| {
        check_log(
            &register_log(&["0 append 1", "0 append 2", "0 append 2", read]),
            &CheckSettings::new(DataModel::Register),
        )
    };
    let report = checked("0 read [1 2 2]");
    assert_eq!(report.undecided, [UndecidedReason::Repeated(1)], "{}", render(&report));
    assert_eq!(report.verdict, CheckVerdict::Undecided, "{}", render(&report));
    // A read of an element that was never appended is still a violation.
    assert_eq!(checked("0 read [1 2 3]").registers.linearizable.unwrap().no, 1);
}

#[test]
fn keys_deleted_by_lease_revocation_are_not_lost() {
    let request = |at: u64, input: &str, output: &str| {
        let call = at * 1000;
        let end = at * 1000 + 500;
        format!(
            "{{\"ClientId\":1,\"Input\":{{{input}}},\"Call\":{call},\"Output\":{{{output}}},\"Return\":{end}}}\n"
        )
    };
    let put = |at, value: u64, lease: u64| {
        let put = format!("{{\"Key\":\"k\",\"Value\":{{\"Value\":\"{value}\"}},\"LeaseID\":{lease}}}");
        let parts = format!("[{{\"Type\":\"put-operation\",\"Put\":{put}}}]");
        request(at, &format!("\"Type\":\"txn\",\"Txn\":{{\"OperationsOnSuccess\":{parts}}}"), "\"Txn\":{}")
    };
    let revoke = |at| request(at, "\"Type\":\"leaseRevoke\",\"LeaseRevoke\":{\"LeaseID\":5}", "");
    let none = |at| request(at, "\"Type\":\"range\",\"Range\":{\"Start\":\"k\"}", "\"Range\":{}");
    let verdict = |events: &[String]| {
        let report = check_log(&events.concat(), &CheckSettings::new(DataModel::Register));
        (report.verdict, render(&report))
    };
    let (result, text) = verdict(&[put(1, 1, 5), revoke(2), none(3)]);
    assert_eq!(result, CheckVerdict::NoAnomaly, "{text}");
    // A value put without the lease must survive, and a leased value must not vanish before the revocation.
    for lost in [vec![put(1, 1, 5), put(2, 2, 0), revoke(3), none(4)], vec![put(1, 1, 5), none(2), revoke(3)]]
    {
        let (result, text) = verdict(&lost);
        assert_eq!(result, CheckVerdict::Anomalies, "{text}");
    }
}

#[test]
fn elements_are_stable_lost_or_never_read() {
    let add = |at: u32| [format!("0( add {at}"), format!("0) add {at}")];
    let read = |set: &str| ["1( read nil".to_owned(), format!("1) read {set}")];
    let checked = |events: &[[String; 2]]| {
        let events: Vec<&str> = events.iter().flatten().map(String::as_str).collect();
        check_log(&register_log(&events), &CheckSettings::new(DataModel::Register))
    };
    // Element 0 is missed once, element 1 is lost, and no read follows the add of element 2.
    let report = checked(&[add(0), read("#{}"), add(1), read("#{0 1}"), read("#{0}"), add(2)]);
    let expected = ElementCounts {
        attempted: 3,
        stable: 1,
        stale: 1,
        lost: 1,
        never_read: 1,
        ..ElementCounts::default()
    };
    assert_eq!(report.elements, Some(expected), "{}", render(&report));
    assert_eq!(report.anomalies.counts.get(&CheckMetric::LostUpdate), Some(&1));
    let report = checked(&[add(0), read("#{0}"), add(0), read("#{0}")]);
    assert_eq!((report.verdict, report.registers.linearizable.unwrap().yes), (CheckVerdict::NoAnomaly, 1));
}

#[test]
fn incomparable_set_reads_are_not_linearizable() {
    let events = [
        "0( add 1",
        "1( add 2",
        "2( read nil",
        "3( read nil",
        "2) read #{1}",
        "3) read #{2}",
        "0) add 1",
        "1) add 2",
    ];
    let only = Some([CheckMetric::Linearizability].into());
    let report =
        check_log(&register_log(&events), &CheckSettings { only, ..CheckSettings::new(DataModel::Set) });
    assert_eq!(
        listed_anomalies(&report),
        [(CheckMetric::Linearizability, vec![4, 3])],
        "{}",
        render(&report)
    );
}

#[test]
fn read_table_has_one_row_per_read() {
    let compact = CompactHistory::read(open("stale.jsonl")).unwrap();
    let mut table = Vec::new();
    ReadTable::new(&compact, &CheckSettings::new(DataModel::Siblings)).write_csv(&mut table).unwrap();
    let table = String::from_utf8(table).unwrap();
    assert!(table.starts_with("id,sent_ms,level,key,stale,writes_missed,age_ms\n2,"), "{table}");
    assert!(table.contains(",one,k,true,1,10\n"), "{table}");
    let stale = table.lines().filter(|line| line.contains(",true,")).count();
    assert_eq!(stale, 1, "{table}");
}

#[test]
fn read_that_only_some_skews_within_the_bound_make_stale_is_uncertain() {
    const MS: u64 = 1_000_000;
    let stale = |second_put_ms: u64, get_ms: u64| {
        let text = format!(
            "key,client,operation,value,start_ns,end_ns\nk,a,put,1,{},{}\nk,b,put,2,{},{}\nk,c,get,1,{},{}\n",
            10 * MS,
            11 * MS,
            second_put_ms * MS,
            (second_put_ms + 1) * MS,
            get_ms * MS,
            (get_ms + 1) * MS,
        );
        let log = read(text.as_bytes()).unwrap();
        let mut native = log.compact_history();
        native.widen(2 * MS);
        let log = log.widened(2 * MS);
        let settings = log.settings(&CheckSettings::new(log.model));
        let [native, imported] =
            [check(&native, &settings), check_imported(&log, &log.compact_history(), &settings)].map(
                |report| (report.levels[0].stale.unwrap().count, report.levels[0].stale.unwrap().uncertain),
            );
        assert_eq!(native, imported);
        native
    };
    // The second put ends at 101 ms.
    assert_eq!([98, 100, 104, 106].map(|get_ms| stale(100, get_ms)), [(0, 0), (0, 1), (0, 1), (1, 0)]);
    // The skew may also reverse the two puts.
    assert_eq!(stale(12, 100), (0, 1));
}
