//! Tests of the importers on hand-written histories: parsing, interpretation and errors.

use proptest::prelude::proptest;

use super::{CallAction, CallOutcome, ImportError, ImportedHistory, read, read_with_initial};
use crate::check::{CheckReport, CheckSettings, CheckVerdict, check_imported};
use crate::compact::CompactHistory;
use crate::history::DataModel;

fn import_operations(text: &str) -> ImportedHistory {
    read(text.as_bytes()).unwrap()
}

fn import_error(text: &str) -> String {
    let error = read(text.as_bytes()).unwrap_err();
    error.hint().map_or_else(|| error.to_string(), |hint| format!("{error}; {hint}"))
}

fn some(text: &str) -> Option<String> {
    Some(text.to_owned())
}

/// Returns the key and the action of each call.
fn actions(log: &ImportedHistory) -> Vec<(&str, &CallAction)> {
    log.calls.iter().map(|call| (call.key.as_str(), &call.action)).collect()
}

#[test]
fn jepsen_history_parses_with_or_without_outer_vector() {
    let events = "{:process 0, :type :invoke, :f :write, :value 3, :time 10, :index 0}\n\
        {:process :nemesis, :type :info, :f :start, :value nil, :time 11}\n\
        {:process 1, :type :invoke, :f :read, :value nil, :time 12}\n\
        {:process 0, :type :ok, :f :write, :value 3, :time 20}\n\
        {:process 1, :type :ok, :f :read, :value 3, :time 30}\n";
    let read = import_operations(events);
    assert_eq!(read.calls, import_operations(&format!("[{events}]")).calls);
    let [write, get] = read.calls.as_slice() else { panic!("{read:?}") };
    assert_eq!(
        (write.id, write.start, write.end, &write.action),
        (1, 0, Some(10), &CallAction::Write(some("3")))
    );
    assert_eq!((get.id, get.start, get.end, &get.action), (3, 2, Some(20), &CallAction::Read(some("3"))));
    assert!(read.is_timed && !read.repeats_values());
}

#[test]
fn events_are_ordered_by_line_not_timestamp() {
    let event = |process, kind, time| {
        format!("{{:process {process} :type :{kind} :f :write :value 1 :time {time}}}\n")
    };
    let log = import_operations(
        &[event(0, "invoke", 11), event(1, "invoke", 10), event(0, "ok", 5), event(1, "ok", 40)].concat(),
    );
    let times: Vec<_> = log.calls.iter().map(|call| (call.start, call.end)).collect();
    assert_eq!(times, [(0, Some(2)), (1, Some(29))]);
}

#[test]
fn a_history_without_times_has_an_order() {
    let log = import_operations("{:process 0 :type :invoke :f :read}\n{:process 0 :type :ok :f :read}");
    assert_eq!((log.is_timed, log.calls[0].start, log.calls[0].end), (false, 0, Some(1)));
}

#[test]
fn any_time_origin_is_accepted_but_huge_gap_is_rejected() {
    let event = |kind: &str, time: u64| format!("{{:process 0 :type :{kind} :f :read :time {time}}}\n");
    for origin_ns in [0, 1_700_000_000_000_000_000, u64::MAX - 5] {
        let read = import_operations(&[event("invoke", origin_ns), event("ok", origin_ns + 5)].concat());
        assert_eq!((read.calls[0].start, read.calls[0].end), (0, Some(5)), "{origin_ns}");
    }
    let error = import_error(&[event("invoke", 0), event("ok", u64::MAX)].concat());
    assert!(error.starts_with("line 2: :time is more than 36 years after the first"), "{error}");
}

#[test]
fn operations_on_shared_lines_are_identified_by_index() {
    let ids = |text: &str| import_operations(text).calls.iter().map(|call| call.id).collect::<Vec<_>>();
    let edn = |index: [&str; 4]| {
        let of = |position: usize| {
            let process = position / 2;
            let kind = ["invoke", "ok"][position % 2];
            format!("{{:process {process} :type :{kind} :f :read {}}}", index[position])
        };
        format!("[{}]", [0, 1, 2, 3].map(of).join(" "))
    };
    assert_eq!(ids(&edn([""; 4])), [1, 3]);
    assert_eq!(ids(&edn([":index 10", ":index 11", ":index 12", ":index 13"])), [10, 12]);
    // An event on its own line is identified by its line number, also inside an array.
    let json = "[\n  {\n    \"type\": \"invoke\", \"process\": 0, \"f\": \"read\"\n  },\n  {\n    \"type\": \"ok\", \
        \"process\": 0, \"f\": \"read\"\n  },\n  {\"type\": \"invoke\", \"process\": 1, \"f\": \"read\"}\n]";
    assert_eq!(ids(json), [2, 8]);
    assert_eq!(ids(&json.replace('\n', "")), [1, 3]);
    assert!(
        import_error("[{\"type\": \"invoke\", \"process\": 0, \"f\": \"read\"}")
            .contains("opening `[` is not closed")
    );
}

#[test]
fn put_cannot_continue_append_chain() {
    let read = import_operations(
        "{:process 0 :type :invoke :f :append :value \"x\"}\n{:process 0 :type :ok :f :append :value \"x\"}\n\
        {:process 0 :type :invoke :f :put :value \"y\"}\n{:process 0 :type :ok :f :put :value \"y\"}\n\
        {:process 0 :type :invoke :f :get}\n{:process 0 :type :ok :f :get :value \"xy\"}",
    );
    assert!(read.has_known_writers);
    assert_eq!(read.calls[2].action, CallAction::Read(some("\"xy\"")), "no write makes this state");
}

#[test]
fn keys_are_read_from_key_field_or_value_pair() {
    let apart = import_operations(
        "{:process 0, :type :invoke, :f :put, :key \"7\", :value \"x 0 0 y\"}\n\
        {:process 0, :type :ok, :f :put, :key \"7\", :value \"x 0 0 y\"}",
    );
    assert_eq!(actions(&apart), [("\"7\"", &CallAction::Write(some("\"x 0 0 y\"")))]);
    let with = import_operations(
        "#jepsen.history.Op{:process 0 :type :invoke :f :cas :value [k [1 2]]}\n\
        {:process 0 :type :ok :f :cas :value [k [1 2]]} ; done\n\
        {:process 0 :type :invoke :f :write :value [k [3 4]]}",
    );
    let cas = CallAction::CompareAndSet(some("1"), some("2"));
    let pair = CallAction::Write(some("[3 4]"));
    assert_eq!(actions(&with), [("k", &cas), ("k", &pair)]);
    assert_eq!(actions(&import_operations("{:process 0 :type :invoke :f :cas :value [1 2]}")), [("", &cas)]);
}

#[test]
fn a_written_pair_is_a_value_where_reads_have_no_key() {
    let log = import_operations(
        "{:process 0 :type :invoke :f :write :value [1 2]}\n{:process 0 :type :ok :f :write :value [1 2]}\n\
        {:process 0 :type :invoke :f :read :value nil}\n{:process 0 :type :ok :f :read :value (1 2)}",
    );
    assert_eq!(
        actions(&log),
        [("", &CallAction::Write(some("[1 2]"))), ("", &CallAction::Read(some("[1 2]")))]
    );
}

#[test]
fn empty_string_equals_nil_only_in_string_workloads() {
    let of = |write: &str, read: &str, value: &str| {
        import_operations(&format!(
            "{{:process 0 :type :invoke :f :{write} :value {value}}}\n{{:process 0 :type :ok :f :{write} :value {value}}}\n\
             {{:process 0 :type :invoke :f :{read}}}\n{{:process 0 :type :ok :f :{read} :value {value}}}"
        ))
    };
    let values = |log: &ImportedHistory| match actions(log).as_slice() {
        [(_, CallAction::Write(written)), (_, CallAction::Read(read))] => [written.clone(), read.clone()],
        other => panic!("{other:?}"),
    };
    assert_eq!(values(&of("write", "read", "\"\"")), [some("\"\""), some("\"\"")]);
    assert_eq!(values(&of("write", "read", "nil")), [None, None]);
    assert_eq!(values(&of("put", "get", "\"\"")), [None, None]);
}

#[test]
fn columns_parse_with_any_padding_and_log_prefix() {
    let padded = import_operations(
        "INFO  jepsen.util - 1   :invoke :write  3\n\
        INFO  jepsen.core - something else\n\
        INFO  jepsen.util - 1   :info   :write  :timed-out\n\
        INFO  jepsen.util - 2   :invoke :cas    [3 4]\n\
        INFO  jepsen.util - 2   :fail   :cas    #object[a.b 0x1 \"x\"]\n\
        INFO  jepsen.util - 2   :invoke :read   nil\n",
    );
    let outcomes: Vec<_> = padded.calls.iter().map(|call| (call.id, call.outcome)).collect();
    assert_eq!(outcomes, [(1, CallOutcome::Unknown), (4, CallOutcome::Failed), (6, CallOutcome::Unknown)]);
    for before in [
        "",
        "INFO  jepsen.util - ",
        "INFO [2018-06-07 13:14:12,057] jepsen worker 0 - jepsen.util ",
        "2026-02-26 23:39:01,300{GMT}\tINFO\t[jepsen worker 1] jepsen.util: ",
    ] {
        let read = import_operations(&format!(
            "{before}0\t:invoke\t:write\t\"a  b\"\n{before}0\t:ok\t:write\t\"a  b\"\n"
        ));
        assert_eq!(actions(&read), [("", &CallAction::Write(some("\"a  b\"")))], "{before}");
    }
}

#[test]
fn read_of_appended_strings_resolves_to_last_append() {
    let call = |process: u8, f: &str, input: &str, output: &str| {
        format!(
            "{{:process {process} :type :invoke :f :{f} :value {input}}}\n{{:process {process} :type :ok :f :{f} :value {output}}}\n"
        )
    };
    let text = [
        call(0, "append", "\"a.\"", "\"a.\""),
        call(0, "append", "\"b.\"", "\"b.\""),
        call(0, "get", "nil", "\"a.b.\""),
        call(0, "append", "\"c.\"", "\"c.\""),
        call(0, "get", "nil", "\"b.a.\""),
    ]
    .concat();
    let read = import_operations(&text);
    let set = |old: Option<&str>, new: &str| CallAction::CompareAndSet(old.map(str::to_owned), some(new));
    let expected = [
        set(None, "\"a.\""),
        set(Some("\"a.\""), "\"b.\""),
        CallAction::Read(some("\"b.\"")),
        CallAction::Write(some("\"c.\"")),
        // This order contradicts the earlier read.
        CallAction::Read(some("\"b.a.\"")),
    ];
    assert!(read.has_known_writers && read.calls.iter().map(|call| &call.action).eq(&expected), "{read:?}");
    // If one string is a prefix of another, a state can be split in two ways.
    let ambiguous = import_operations(
        &[call(0, "append", "\"a\"", "\"a\""), call(0, "append", "\"ab\"", "\"ab\"")].concat(),
    );
    assert!(!ambiguous.has_known_writers);
}

#[test]
fn data_model_is_inferred_from_operations() {
    let model = |f: &str, input: &str, returned: &str| {
        import_operations(&format!(
            "{{:process 0 :type :invoke :f :{f} :value {input}}}\n{{:process 1 :type :invoke :f :read}}\n\
             {{:process 1 :type :ok :f :read :value {returned}}}"
        ))
        .model
    };
    assert_eq!(model("add", "1", "#{1}"), DataModel::Set);
    assert_eq!(model("broadcast", "1", "[1]"), DataModel::Set);
    assert_eq!(model("append", "1", "[1]"), DataModel::List);
    assert_eq!(model("append", "\"1\"", "\"1\""), DataModel::Register);
    assert_eq!(model("write", "[1]", "[1]"), DataModel::Register);
    // No operation wrote 2, so this is not Jepsen's comments workload.
    assert_eq!(model("write", "1", "[2]"), DataModel::Register);
    // A set or list without adds has only reads.
    for empty in ["#{}", "[]"] {
        assert_eq!(model("read", "nil", empty), DataModel::Set);
    }
}

#[test]
fn unsupported_workload_is_named_in_error() {
    let f = |f: &str| import_error(&format!("{{:process 1 :type :invoke :f :{f} :value 1}}"));
    assert!(
        f("enqueue")
            .starts_with("line 1: unsupported workload: a queue (`:enqueue`); chinwag checks registers")
    );
    assert!(f("frobnicate").starts_with("line 1: unsupported workload: `:frobnicate`"));
    let counter = "{:process 0 :type :invoke :f :add :value 1}\n{:process 0 :type :ok :f :add :value 1}\n\
        {:process 0 :type :invoke :f :read}\n{:process 0 :type :ok :f :read :value 1}";
    let error = import_error(&format!("{counter}\n{{:process 0 :type :invoke :f :write :value 0}}"));
    assert!(error.starts_with("line 5: unsupported workload: a counter with `:write`"), "{error}");
    for found in ["#{1}", "#{}"] {
        let comments =
            counter.replace(":add", ":write").replace(":read :value 1", &format!(":read :value {found}"));
        let error = import_error(&comments);
        assert!(error.starts_with("line 3: unsupported workload: a read of all written values"), "{error}");
    }
}

#[test]
fn errors_name_their_line() {
    let line = |text: &str| match read(text.as_bytes()).unwrap_err() {
        ImportError::Malformed { line, .. } => line,
        other => panic!("{other}"),
    };
    let first = "{:process 0 :type :invoke :f :read}\n";
    assert_eq!(line("{:process 0\n :type :invoke"), 1);
    assert_eq!(line(&format!("{first}{first}")), 2);
    assert_eq!(line(&format!("{first}\n{{:process 1 :type :ok :f :read}}")), 3);
    assert_eq!(line(&format!("{first}{{:process 0 :type :done}}")), 2);
    assert_eq!(line(&format!("{first}{{:process 0 :type}}")), 2);
    assert_eq!(line(&format!("{first}7")), 2);
    assert_eq!(line("{:process 0 :type :invoke :f :read :value \"x}"), 1);
    assert_eq!(
        line("[{\"type\":\"invoke\",\"process\":0,\"f\":\"read\"},\n{\"type\":\"done\",\"process\":0}]"),
        2
    );
    assert_eq!(line("{\"type\":\"invoke\",\"process\":0,\"f\":\"read\"}\n\n{\"type\":"), 3);
    assert_eq!(line(&format!("{{:process 1 :type :ok :f :read}}\n{first}")), 1);
    assert!(import_error("{:valid? true}").contains("history.edn"));
    assert!(import_error("what is this\n").starts_with("no operation found"));
}

/// Builds a history of sequential operations by one process. Each is given as its `:f`, its invocation
/// `:value` and its response `:value`.
fn sequence(operations: &[(&str, &str, &str)]) -> String {
    let event = |kind, f, value| format!("{{:process 0 :type :{kind} :f :{f} :value {value}}}\n");
    operations.iter().map(|(f, input, output)| event("invoke", f, input) + &event("ok", f, output)).collect()
}

fn import_and_check(text: &str, initial: Option<&str>) -> CheckReport {
    let log = read_with_initial(text.as_bytes(), initial).unwrap();
    check_imported(
        &log,
        &CompactHistory::from_history(&log.history()),
        &log.settings(&CheckSettings::new(log.model)),
    )
}

#[test]
fn operation_with_inconsistent_key_layout_is_rejected() {
    let keyed =
        sequence(&[("write", "[x 1]", "[x 1]"), ("write", "[y 2]", "[y 2]"), ("read", "[x nil]", "[x 1]")]);
    assert_eq!(
        import_operations(&keyed).interpretation.read_as[..2],
        ["Jepsen events in EDN", "values are [key value] pairs"]
    );
    for (odd, expected) in [
        (("read", "nil", "[x 1]"), "line 7: this operation has no key, but 3 others have a [key value] pair"),
        (("write", "nil", "[x 1]"), "line 7: this operation has no key"),
        (
            ("read", "[x nil]", "nil"),
            "line 8: this response to the invocation on line 7 has no [key value] pair",
        ),
    ] {
        let error = import_error(&(keyed.clone() + &sequence(&[odd])));
        assert!(error.starts_with(expected), "{error}");
    }
    let fields = sequence(&[("put", "1 :key x", "1"), ("get", "nil", "1"), ("get", "nil :key x", "1")]);
    assert!(
        import_error(&fields)
            .starts_with("line 3: this operation has no key, but 2 others have a :key field")
    );
}

#[test]
fn cas_from_nil_to_pair_is_not_keyed() {
    let text = sequence(&[("cas", "[nil [1 2]]", "[nil [1 2]]"), ("read", "nil", "[1 2]")]);
    assert_eq!(import_and_check(&text, None).verdict, CheckVerdict::NoAnomaly);
}

#[test]
fn an_initial_value_explains_early_reads_and_no_others() {
    let early =
        [("read", "[x nil]", "[x 0]"), ("cas", "[y [0 1]]", "[y [0 1]]"), ("write", "[x 0]", "[x 0]")];
    let without = import_and_check(&sequence(&early), None);
    assert_eq!(without.verdict, CheckVerdict::Anomalies);
    assert!(without.interpretation.unwrap().hint().unwrap().ends_with("--initial 0"));
    let with = import_and_check(&sequence(&early), Some("0"));
    assert_eq!((with.verdict, with.operations, with.sessions), (CheckVerdict::NoAnomaly, 3, 1));
    for late in ["[y 0]", "[y nil]", "[y 7]"] {
        let text = sequence(&early) + &sequence(&[("read", "[y nil]", late)]);
        assert_eq!(import_and_check(&text, Some("0")).verdict, CheckVerdict::Anomalies, "{late}");
    }
    for invalid in ["", "0 1", "[0"] {
        assert!(read_with_initial(sequence(&early).as_bytes(), Some(invalid)).is_err(), "{invalid}");
    }
    let differing = sequence(&[("read", "nil", "0"), ("read", "nil", "1")]);
    assert_eq!(import_operations(&differing).interpretation.hint(), None);
    assert!(read_with_initial(sequence(&[("add", "1", "1")]).as_bytes(), Some("0")).is_err());
}

#[test]
fn transactions_are_rejected_with_a_hint_to_use_elle() {
    for text in [
        &sequence(&[("txn", "[[:r x nil] [:w x 1]]", "[[:r x 0] [:w x 1]]")]),
        "{:type :ok :value [[:append 1 1] [:r 1 [1 99]]]}",
        r#"{"type":"ok","f":"txn","process":0,"value":[["w","x",1],["r","y",2]]}"#,
    ] {
        let error = import_error(text);
        assert!(error.contains("contains transactions") && error.contains("with Elle"), "{error}");
    }
}

#[test]
fn skipped_events_are_reported_and_rest_is_checked() {
    let text = sequence(&[
        ("write", "[x 1]", "[x 1]"),
        ("delete", "[y nil]", "[y nil]"),
        ("read", "[x nil]", "[x 1]"),
    ]) + "{:process \"1\" :type :invoke :f :read}";
    let report = import_and_check(&text, None);
    assert_eq!((report.verdict, report.keys), (CheckVerdict::Undecided, 1));
    assert_eq!(
        report.interpretation.unwrap().not_checked,
        ["1 event of non-client processes: \"1\"", "1 key with operations such as `:delete` (line 3)"]
    );
    assert_eq!(
        import_and_check(&text.replace(":read :value [x 1]", ":read :value [x 2]"), None).verdict,
        CheckVerdict::Anomalies
    );
}

proptest! {
    #[test]
    fn importers_never_panic(text in "[\\[\\](){}:;#_\"a0 \\\\\n]{0,60}", value in "[\\[\\]{}:#\"a0 \\\\]{0,20}") {
        drop(read(text.as_bytes()));
        drop(read(format!("INFO jepsen.util - {text}").as_bytes()));
        drop(read(format!("0 :invoke :cas {value}\n0 :ok :cas {value}").as_bytes()));
        drop(read(format!("{{\"ClientId\": 0, \"Input\": {{\"Type\": \"{value}").as_bytes()));
    }
}

#[test]
fn endless_source_of_another_kind_is_rejected_at_its_first_line() {
    for head in ["", "start,end,client,operation,key,value\n"] {
        let source = std::io::Read::chain(head.as_bytes(), std::io::repeat(b'x'));
        let error = read(std::io::BufReader::new(source)).unwrap_err().to_string();
        assert!(error.starts_with("line ") && error.contains("is limited to"), "{error}");
    }
}

#[test]
fn oversized_event_is_rejected() {
    let value = "x".repeat(17 << 20);
    for event in [format!("{{\"value\":\"{value}\"}}"), format!("{{:a [;{value}\n1 2]}}")] {
        let error = read(event.as_bytes()).unwrap_err().to_string();
        assert!(error.starts_with("line 1: a line or an event is limited to 16 MiB"), "{error:.100}");
    }
}
