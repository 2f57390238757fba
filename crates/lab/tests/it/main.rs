//! Runs the scripts in `tests/scripts/` and the lessons, and checks that the generated pages are current.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]
#![cfg_attr(
    not(feature = "long"),
    allow(dead_code, unused_imports, reason = "some helpers serve only long tests")
)]

mod challenges;
mod history;
mod web;

use std::path::Path;
use std::time::Duration;

use chinwag_lab::{
    LESSONS, Lab, LessonStep, MessageState, ScriptCheck, ScriptProblem, junit_report, reference_page,
};

const CRATE: &str = env!("CARGO_MANIFEST_DIR");

fn assert_all_pass(scripts: impl Iterator<Item = (String, String)>) {
    let mut report = String::new();
    for (name, source) in scripts {
        report
            .extend(ScriptCheck::run(&source).problems.iter().map(|problem| format!("{name}, {problem}\n")));
    }
    assert!(report.is_empty(), "{report}");
}

fn lab_after(script: &str) -> Lab {
    let mut lab = Lab::new();
    for line in script.lines() {
        lab.execute(line).unwrap();
    }
    lab
}

#[test]
fn script_with_late_clients_passes() {
    assert_eq!(ScriptCheck::run(include_str!("../scripts/late-clients.lab")).problems, []);
}

#[test]
fn script_with_a_slowdown_passes() {
    assert_eq!(ScriptCheck::run(include_str!("../scripts/slow.lab")).problems, []);
}

#[test]
fn script_with_blocking_read_repair_passes() {
    assert_eq!(ScriptCheck::run(include_str!("../scripts/blocking-read-repair.lab")).problems, []);
}

#[cfg(feature = "long")]
#[test]
fn scripts_pass() {
    let paths =
        std::fs::read_dir(Path::new(CRATE).join("tests/scripts")).unwrap().map(|entry| entry.unwrap().path());
    assert_all_pass(paths.map(|path| (path.display().to_string(), std::fs::read_to_string(path).unwrap())));
}

#[cfg(feature = "long")]
#[test]
fn lessons_ask_for_predictions_and_pass() {
    for lesson in LESSONS {
        assert!(lesson.steps().iter().any(|step| matches!(step, LessonStep::Predict(_))), "{}", lesson.name);
    }
    assert_all_pass(LESSONS.iter().map(|lesson| (lesson.name.to_owned(), lesson.source.to_owned())));
}

#[cfg(feature = "long")]
#[test]
fn every_example_runs_without_an_error() {
    fn code_block(section: &str) -> &str {
        section.split("```").nth(1).unwrap().trim_start_matches("text\n")
    }
    let page = reference_page();
    let (introduction, commands) = page.split_once("\n### ").unwrap();
    for section in commands.split("\n### ") {
        if ["lesson", "challenge", "save", "quit"].contains(&section.lines().next().unwrap()) {
            continue;
        }
        let mut lab = Lab::new();
        for line in code_block(introduction).lines().chain(code_block(section).lines()) {
            let output = lab.execute(line).unwrap();
            assert!(!output.text.contains("error ("), "{line}: {}", output.text);
            assert_eq!(output.unmet_expectation, None, "{line}");
        }
    }
}

#[cfg(feature = "long")]
#[test]
fn generated_pages_are_current() {
    let docs = Path::new(CRATE).join("../../docs");
    let summary = std::fs::read_to_string(docs.join("SUMMARY.md")).unwrap();
    let lessons =
        LESSONS.iter().map(|lesson| (format!("lessons/{}.md", lesson.name), lesson.page().unwrap()));
    for (name, page) in lessons.chain([("reference/lab.md".to_owned(), reference_page())]) {
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(docs.join(&name), &page).unwrap();
        }
        let is_current = std::fs::read_to_string(docs.join(&name)).unwrap() == page;
        assert!(
            is_current,
            "docs/{name} is out of date; run `UPDATE_DOCS=1 cargo test -p chinwag-lab --features long generated`"
        );
        assert!(summary.contains(&name), "docs/SUMMARY.md does not list {name}");
    }
}

#[test]
fn transcripts_of_the_guide_are_current() {
    let guide = std::fs::read_to_string(Path::new(CRATE).join("../../docs/how-to/lab.md")).unwrap();
    let transcripts = guide.split("```").filter_map(|block| block.strip_prefix("text\n"));
    let shown = String::from_iter(transcripts.filter(|block| block.starts_with("lab> ")));
    let mut lab = Lab::new();
    let mut printed = String::new();
    for line in shown.lines().filter_map(|line| line.strip_prefix("lab> ")) {
        let output = lab.execute(line).unwrap();
        assert_eq!(output.unmet_expectation, None, "{line}");
        printed += &format!("lab> {line}\n{}", output.text);
    }
    assert!(shown.contains("expect not linearizable"));
    assert_eq!(printed, shown);
}

/// The outputs include every message with its times, so any difference between the runs shows at once.
#[cfg(feature = "long")]
#[test]
fn long_script_is_deterministic_and_unaffected_by_snapshots() {
    let mut plain = Lab::new();
    let mut watched = Lab::new();
    for line in include_str!("../churn.lab").lines() {
        let output = plain.execute(line).unwrap();
        assert_eq!(output.unmet_expectation, None, "{line}");
        assert_eq!(watched.execute(line).unwrap(), output, "{line}");
        watched.snapshot();
    }
}

#[test]
fn every_condition_can_fail() {
    let mut lab = lab_after("cluster a b c consistency=one\nclient x at a\nhold\nx put k v\nx get k");
    for (condition, found) in [
        ("value w", "k = v"),
        ("siblings v w", "k = v"),
        ("one-of u w", "k = v"),
        ("missing", "k = v"),
        ("error", "k = v"),
        ("output w", "k = v"),
        ("same", "the replicas of k differ: a has v (a:1), b has no value, c has no value"),
        ("different other", "all running replicas have the same values"),
        ("stored b k v", "k has no value"),
        ("hints a 1", "0 hints"),
        ("tombstones a 1", "0 tombstones"),
        ("member a b down", "a considers b alive"),
        ("stale", "no read was stale"),
        ("not linearizable", "the history is linearizable"),
        ("not monotonic-writes", "monotonic-writes holds"),
    ] {
        assert_eq!(
            lab.execute(&format!("expect {condition}")).unwrap().unmet_expectation.as_deref(),
            Some(found)
        );
    }
    lab.execute("kill a b c").unwrap();
    lab.execute("x get k").unwrap();
    for condition in ["ok", "missing", "error unknown", "same", "different", "member a b alive"] {
        assert!(
            lab.execute(&format!("expect {condition}")).unwrap().unmet_expectation.is_some(),
            "{condition}"
        );
    }
}

#[test]
fn held_message_is_in_the_snapshot_and_the_diagram() {
    let mut lab = lab_after("cluster a b c\nclient x at a\nhold a -> c\nx put k <v>");
    let in_flight = lab.snapshot().unwrap().in_flight;
    let write = in_flight.iter().find(|message| message.text.starts_with("write")).unwrap();
    assert_eq!((write.to.as_str(), write.state), ("c", MessageState::Held));
    let svg = lab.execute("diagram svg=put.svg").unwrap().file.unwrap().contents;
    assert!(svg.contains("a → c: write k = &quot;&lt;v&gt;&quot; (a:1) (held)"), "{svg}");
}

#[test]
fn recorded_output_is_regenerated_and_compared() {
    let unrecorded = ScriptCheck::run("cluster a n=1\nclient x at a\n\n# Read.\nx get k\nhelp time\n");
    assert_eq!(unrecorded.problems, [ScriptProblem::NothingChecked]);
    let recorded = unrecorded.updated_source.unwrap();
    assert!(recorded.contains("\n\n# Read.\nx get k\n> k has no value\nhelp time\n"), "{recorded}");
    assert_eq!(ScriptCheck::run(&recorded.replace('\n', "\r\n")).problems, []);

    let edited = ScriptCheck::run(&recorded.replace("has no value", "= <v>"));
    assert_eq!(edited.updated_source, Some(recorded));
    let cases = [edited, ScriptCheck::run("settle")].map(|check| ("a&b".to_owned(), check, Duration::ZERO));
    let report = junit_report(&cases);
    for part in
        [r#"tests="2" failures="1" errors="1""#, "a&amp;b", "line 5: the output differs", "k = &lt;v&gt;"]
    {
        assert!(report.contains(part), "{report}");
    }
}
