//! Tests of the checks of counters and sets, on histories in Jepsen's format.

use super::CheckMetric::{LostUpdate, Stale, UnwrittenValue};
use super::{
    CheckMetric, CheckReport, CheckSettings, CheckVerdict, DataModel, UndecidedReason, check_log, render,
};
use proptest::prelude::{any, prop, proptest};

/// Checks sequential operations of the form `F[:TYPE] VALUE`. The type `final` marks a final read.
fn check_script(script: &str, is_strict: bool) -> CheckReport {
    let events = script.split(", ").enumerate().map(|(process, text)| {
        let (name, value) = text.split_once(' ').unwrap();
        let (f, completion) = name.split_once(':').unwrap_or((name, "ok"));
        let input = if f == "read" { "nil" } else { value };
        let completion = completion.replace("final", "ok :final? true");
        format!(
            "{{:process {process} :type :invoke :f :{f} :value {input}}}\n\
             {{:process {process} :type :{completion} :f :{f} :value {value}}}\n"
        )
    });
    check_log(
        &String::from_iter(events),
        &CheckSettings { is_strict, ..CheckSettings::new(DataModel::Register) },
    )
}

/// Asserts the anomaly of each script. A stale read must be an anomaly only in a strict check.
fn assert_anomalies(cases: &[(&str, Option<CheckMetric>)]) {
    for &(script, anomaly) in cases {
        for is_strict in [false, true] {
            let report = check_script(script, is_strict);
            let expected = anomaly.filter(|&metric| is_strict || metric != Stale);
            let found = Vec::from_iter(report.anomalies.counts.keys().copied());
            assert_eq!(found, expected.as_slice(), "{script}\n{}", render(&report));
            assert_eq!(report.undecided, [], "{script}");
        }
    }
}

#[test]
fn counter_anomalies_are_found() {
    assert_anomalies(&[
        ("read nil, add 2, add 2, read 4", None),
        ("inc nil, increment 5, decrement 2, read 4", None),
        ("add 2, add:info 3, read 5, read 2, read 5", None),
        ("add 1, add:info 1, read 2, read:final 1", Some(LostUpdate)),
        ("add:info 1, read 1, add 5, read:final 5", Some(LostUpdate)),
        ("add:info -1, read -1, read:final 0", Some(LostUpdate)),
        ("add:info 1, read 1, add:info -1, read:final 0", None),
        ("add 2, read 0, read 2", Some(Stale)),
        ("add 2, add -3, read 2, read -1", Some(Stale)),
        ("add 2, read 4, add 2, read 4", Some(UnwrittenValue)),
        ("add 2, add:fail 2, read 4", Some(UnwrittenValue)),
        ("add 2, read -1, read 2", Some(UnwrittenValue)),
        ("add 2, add 2, read 2", Some(LostUpdate)),
        ("add 2, add:info 5, add:info -1, read 4", Some(LostUpdate)),
        ("add 2, add -1, read 2", Some(LostUpdate)),
        ("add 2, read:final 0, read:final 2", Some(LostUpdate)),
    ]);
}

#[test]
fn a_total_among_too_many_uncertain_increments_is_undecided() {
    let increments =
        String::from_iter((0..44).map(|bit| format!("add:info {}, ", (1_u64 << 50) + (1 << bit))));
    let report = check_script(&format!("{increments}read {}", 22_u64 << 50), false);
    assert_eq!(report.undecided, [UndecidedReason::UncertainIncrements(1)]);
}

#[test]
fn set_anomalies_are_found() {
    assert_anomalies(&[
        ("add 1, add 2, remove 1, read #{2}", None),
        ("add 1, remove 1, add 1, read #{1}", None),
        ("add 1, remove:info 1, read #{}, read #{1}", None),
        ("add:info 1, remove 1, read #{1}", None),
        ("add 1, read #{}, read #{1}", Some(Stale)),
        ("add 1, remove 1, read #{1}, read #{}", Some(Stale)),
        ("add 1, remove 2, read #{1 2}", Some(UnwrittenValue)),
        ("add 1, remove:fail 1, read #{}", Some(LostUpdate)),
        ("add 1, remove 1, add 1, read #{}", Some(LostUpdate)),
        ("add 1, remove 1, read #{}, read #{1}", Some(LostUpdate)),
        ("add 1, read:final #{}, read:final #{1}", Some(LostUpdate)),
    ]);
}

#[test]
fn stale_counter_without_a_final_read_is_undecided() {
    let report = check_script("add 1, read 0, add 1", false);
    assert_eq!(report.verdict, CheckVerdict::Undecided);
    assert_eq!(report.undecided, [UndecidedReason::NoFinalRead(1)]);
}

#[test]
fn writes_after_the_last_read_are_reported_as_not_checked() {
    for script in ["read 0, add 1", "add 1, read #{1}, remove 1"] {
        let text = render(&check_script(script, false));
        assert!(text.contains("not checked: the loss of 1 acknowledged write "), "{text}");
    }
    assert_eq!(check_script("add 1, read 1", false).unread_writes, 0);
}

#[test]
fn loss_is_reported_as_not_confirmed_unless_the_read_is_marked_as_final() {
    for script in ["add 2, read 0", "add 1, read #{}", "write 1, read nil, read nil"] {
        let text = render(&check_script(script, false));
        assert!(text.contains("not confirmed: 1 lost update;"), "{script}: {text}");
        let marked = check_script(&script.replace("read", "read:final"), false);
        assert_eq!((marked.anomalies.counts[&LostUpdate], marked.unconfirmed_losses), (1, 0), "{script}");
    }
}

#[test]
fn lost_element_is_named() {
    assert!(render(&check_script("add 77, read #{}", false)).contains("the element 77,"));
}

proptest! {
    /// Each increment has an amount, may have been applied, and may have been acknowledged.
    #[test]
    fn counter_that_applies_all_acknowledged_increments_passes(
        increments in prop::collection::vec((-5i64..5, any::<bool>(), any::<bool>()), 1..8)
    ) {
        let mut total = 0;
        let steps = increments.into_iter().map(|(amount, is_applied, is_known)| {
            total += if is_applied { amount } else { 0 };
            let completion = match (is_known, is_applied) {
                (true, true) => "ok",
                (true, false) => "fail",
                (false, _) => "info",
            };
            format!("add:{completion} {amount}, read {total}")
        });
        assert_anomalies(&[(&Vec::from_iter(steps).join(", "), None)]);
    }
}
