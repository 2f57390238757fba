//! Tests of the live view's layout and contents.

use chinwag_history::history::{ConsistencyLevel, HistoryHeader};
use chinwag_history::statistics::Rate;
use chinwag_observer::experiment::{HistoryStorage, Recorder};

use super::*;

fn progress(members: usize) -> ExperimentProgress {
    let members = (0..members).map(|at| (format!("replica{at}"), at != 2));
    ExperimentProgress {
        elapsed: Duration::from_millis(12_440),
        duration: Duration::from_secs(40),
        phase: "replica2 crashed".to_owned(),
        operations: 6152,
        faults: vec!["cut into a | b".to_owned(), "replica2 is down".to_owned()],
        nodes: members.collect(),
        divergent_keys: 34,
        keys: 256,
        recorder: Recorder::new(&HistoryStorage::Memory, HistoryHeader::default()).unwrap(),
        now_ns: 0,
    }
}

fn levels() -> Vec<LevelStats> {
    let level = |level, stale| LevelStats {
        level,
        stale: Rate::new(stale, 1000),
        stale_recent: Rate::new(0, 0),
        per_second: 249.6,
        p50_ms: Some(2.71),
        p99_ms: None,
    };
    vec![level(ConsistencyLevel::One, 23), level(ConsistencyLevel::Quorum, 0)]
}

#[test]
fn frame_fits_terminal_width() {
    let series = TimeSeries { stale: vec![0.0, 0.1, 0.4, 0.8], differing: vec![0.5; 300] };
    for width in [20, 80, 200] {
        let lines = render_frame("quickstart", &progress(4), &levels(), &series, width);
        let widest = lines.iter().map(|line| measure_text_width(line)).max();
        assert!(width < 80 || widest <= Some(width), "{width}: {lines:#?}");
        assert!(lines.len() < 24, "{lines:#?}");
    }
    let lines = render_frame("quickstart", &progress(4), &levels(), &series, 80);
    assert!(lines[0].starts_with("quickstart  12.4 of 40 s  [=====") && lines[0].ends_with("   ]"));
    for line in [
        "phase     replica2 crashed",
        "faults    cut into a | b; replica2 is down",
        "nodes     replica0 up  replica1 up  replica2 DOWN  replica3 up",
        "replicas  34 of 256 keys differ",
        "one             2.30 %         -           250  2.7 ms    -",
        "stale     ▁▁▄█  max 80.00 %",
    ] {
        assert!(lines.iter().any(|it| it == line), "{line} is not in {lines:#?}");
    }
}

#[test]
fn long_node_list_names_only_down_nodes() {
    assert_eq!(render_nodes(&progress(40), 70), "39 of 40 up; down: replica2");
}

#[test]
fn a_pipe_gets_a_line_without_escapes() {
    let line = render_line(&progress(4), &levels());
    assert_eq!(
        line,
        " 12.4 s  replica2 crashed; one: 2.30 % stale, - in the last 5 s, 250 operations/s, p99 -; \
         quorum: 0.00 % stale, - in the last 5 s, 250 operations/s, p99 -; 34 of 256 keys differ; \
         cut into a | b; replica2 is down"
    );
}

#[test]
fn sparkline_height_follows_value() {
    assert_eq!(sparkline(&[0.0, 0.01, 0.5, 1.0], 1.0, 10), "▁▁▄█");
    assert_eq!((sparkline(&[0.0; 5], 0.0, 3).as_str(), sparkline(&[], 0.0, 3).as_str()), ("▁▁▁", ""));
}
