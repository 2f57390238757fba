//! Tests of the lab's verdicts on histories, against answers that follow from the theory of quorums.

use chinwag_history::check::{CheckMetric, CheckSettings, check};
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::History;
use chinwag_lab::Lab;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::lab_after;

const SESSION_GUARANTEES: [&str; 5] =
    ["read-your-writes", "monotonic-reads", "monotonic-writes", "writes-follow-reads", "causal"];

fn unmet(lab: &mut Lab, condition: &str) -> Option<String> {
    lab.execute(&format!("expect {condition}")).unwrap().unmet_expectation
}

/// Runs random requests, which repeat their values, between random faults that lose no disk. Returns the lab and
/// its transcript.
fn random_run(cluster: &str, seed: u64) -> (Lab, String) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut lab =
        lab_after(&format!("cluster {cluster} timeout=300ms\nclient x at a\nclient y at a\nclient z at a"));
    let nodes = Vec::from_iter(lab.snapshot().unwrap().nodes.into_iter().map(|node| node.name));
    let mut requests = vec!["get k", "get k", "get l", "put k 1", "put k 2", "put l 1", "delete k"];
    if cluster.contains("typed") {
        requests.extend([
            "get n",
            "increment n",
            "increment n by=-2",
            "get s",
            "add s p q",
            "discard s p",
            "discard s q p",
        ]);
    }
    if cluster.contains("register") {
        requests.extend(["cas k 1 2", "cas k - 1"]);
    }
    let mut transcript = String::new();
    for _ in 0..120 {
        let client = ["x", "y", "z"].choose(&mut rng).unwrap();
        let request = requests.choose(&mut rng).unwrap();
        let ends = Vec::from_iter(nodes.sample(&mut rng, 2));
        let line = match (rng.random_range(0..24), &ends[..]) {
            (0, [from, to]) => format!("hold {from} -> {to}"),
            (1, [from, to]) => format!("hold {from} -> {to} write"),
            (2, [from, to]) => format!("drop {from} -> {to}"),
            (3, [from, to]) => format!("deliver {from} -> {to}"),
            (4, _) => "release".to_owned(),
            (5, _) => format!("run {}", ["5ms", "30ms", "2s"].choose(&mut rng).unwrap()),
            (6, [node, ..]) if rng.random_bool(0.3) => format!("restart {node}"),
            (7..=9, [node, ..]) => format!("{client} move {node}"),
            (10..=13, _) => format!("{client} {request} &"),
            _ => format!("{client} {request}"),
        };
        transcript += &format!("{line}\n{}", textwrap::indent(&lab.execute(&line).unwrap().text, "> "));
    }
    (lab, transcript)
}

#[cfg(feature = "long")]
#[test]
fn overlapping_quorums_are_never_stale() {
    for (kind, seed) in
        ["siblings", "lww", "typed"].into_iter().flat_map(|kind| (0..4).map(move |seed| (kind, seed)))
    {
        let (mut lab, transcript) = random_run(&format!("a b c kind={kind} quorum=strict"), seed);
        // Not all keys of a typed bucket allow a verdict.
        let found = unmet(&mut lab, "stale").unwrap();
        let expected = if kind == "typed" { "`stale` is undecided" } else { "no read was stale" };
        assert!(found.starts_with(expected), "{kind}, seed {seed}: {found}\n{transcript}");
        assert!(!transcript.contains("stale:"), "{kind}, seed {seed}\n{transcript}");
    }
}

#[cfg(feature = "long")]
#[test]
fn registers_and_a_single_copy_have_every_property() {
    for (cluster, seed) in
        ["a b c kind=register", "a kind=lww"].into_iter().flat_map(|it| (0..4).map(move |seed| (it, seed)))
    {
        let (mut lab, transcript) = random_run(cluster, seed);
        for condition in ["not stale", "linearizable"].iter().chain(&SESSION_GUARANTEES) {
            assert_eq!(unmet(&mut lab, condition), None, "{cluster}, seed {seed}\n{transcript}");
        }
    }
}

#[test]
fn exported_history_has_the_stale_reads_that_the_transcript_marks() {
    for (kind, seed) in ["siblings", "lww"].into_iter().flat_map(|kind| (0..3).map(move |seed| (kind, seed)))
    {
        let (mut lab, transcript) = random_run(&format!("a b c kind={kind} consistency=one"), seed);
        let file = lab.execute("history jsonl=h.jsonl").unwrap().file.unwrap().contents;
        let history = History::read(file.as_bytes()).unwrap();
        let only = Some([CheckMetric::Stale, CheckMetric::UnwrittenValue].into());
        let settings = CheckSettings { only, ..CheckSettings::new(history.header.model) };
        let counts = check(&CompactHistory::from_history(&history), &settings).anomalies.counts;
        let marked = transcript.matches("> stale: ").count() as u64;
        assert_eq!(counts, [(CheckMetric::Stale, marked)].into(), "{kind}, seed {seed}\n{transcript}");
    }
}

#[test]
fn exported_history_shows_what_a_running_write_supersedes() {
    for write in ["put k 2", "delete k"] {
        let mut lab = lab_after(&format!(
            "cluster a b c\nclient x at a\nclient y at a\nx put k 1 w=3\nhold a -> b\nhold a -> c\n\
             x {write} &\nstep\ny get k r=1"
        ));
        let file = lab.execute("history jsonl=h.jsonl").unwrap().file.unwrap().contents;
        let history = History::read(file.as_bytes()).unwrap();
        let [first, running, read] = &history.operations[..] else { panic!("{file}") };
        assert_eq!((running.done, running.basis), (None, Some(first.id)), "{file}");
        assert!(read.is_answered_read() && read.returned.iter().all(|it| it.value != first.value), "{file}");
        let settings = CheckSettings::new(history.header.model);
        let counts = check(&CompactHistory::from_history(&history), &settings).anomalies.counts;
        assert!(counts.is_empty(), "{counts:?}\n{file}");
    }
}

#[test]
fn undecided_property_fails_with_and_without_negation() {
    for (script, property, reason) in [
        ("x put k v", "stale", "no get has succeeded"),
        ("x put k v\ny put k w\nx get k", "linearizable", "with siblings"),
        ("x put k v ttl=1s\nrun 2s\nx get k", "stale", "cannot judge k"),
        ("bucket t kind=typed\nx put t/h v field=f\nx get t/h", "stale", "cannot judge t/h"),
        ("bucket t kind=typed\nx put t/k v\nx delete t/k\nx get t/k", "stale", "cannot judge t/k"),
        ("bucket t kind=typed\nx add t/s m\nx add t/s m\nx get t/s", "stale", "added more than once"),
        ("bucket t kind=typed\nx increment t/n by=-1\nx get t/n", "stale", "can cancel each other"),
        ("bucket l kind=lww\nx put k v\nx get k\nx put l/k v\nx get l/k", "causal", "several data models"),
    ] {
        let mut lab = lab_after(&format!("cluster a\nclient x at a\nclient y at a\n{script}"));
        for condition in [property.to_owned(), format!("not {property}")] {
            let found = unmet(&mut lab, &condition).unwrap_or_default();
            assert!(found.contains("undecided") && found.contains(reason), "{script}: {found}");
        }
    }
}

#[test]
fn key_that_was_never_written_does_not_prevent_a_verdict() {
    let mut lab = lab_after("cluster a kind=typed\nclient x at a\nx get absent\nx add s m\nx get s");
    assert_eq!(unmet(&mut lab, "causal"), None);
}

#[test]
fn stale_read_is_in_the_snapshot_the_messages_and_the_diagram() {
    let mut lab = lab_after("cluster a b c\nclient x at a\nclient y at c r=1\nhold a -> c\nx put k v");
    assert_eq!(lab.snapshot().unwrap().differences["k"], [vec!["a", "b"], vec!["c"]]);
    let messages = lab.execute("y get k").unwrap().messages;
    let stale = Vec::from_iter(messages.iter().filter(|it| it.is_stale).map(|it| (&*it.from, &*it.to)));
    assert_eq!(stale, [("c", "y")]);
    let svg = lab.execute("diagram svg=d.svg").unwrap().file.unwrap().contents;
    for part in ["<path class=\"stale\"", "missed `x put k v`", "the write from a to c is held"] {
        assert!(svg.contains(part), "{svg}");
    }
    lab.execute("release").unwrap();
    lab.execute("settle").unwrap();
    assert!(lab.snapshot().unwrap().differences.is_empty());
}
