//! Tests of scenario parsing: every valid form, and every error with its line number.

use super::*;
use crate::faults::Latency;

const HEAD: &str = "name = 'test'\nduration = '10s'\n";

fn parse(steps: &str) -> Result<Scenario, ScenarioError> {
    Scenario::parse(&format!("{HEAD}{steps}"))
}

fn message_and_hint(error: &ScenarioError) -> String {
    format!("{error}; {}", error.hint().unwrap_or_default())
}

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

/// Parses a scenario with one `[[step]]` per entry.
fn steps(steps: &[&str]) -> Scenario {
    let text: String = steps.iter().map(|step| format!("[[step]]\n{step}\n")).collect();
    parse(&text).unwrap()
}

#[test]
fn only_name_and_duration_are_needed() {
    let scenario = parse("").unwrap();
    assert_eq!((scenario.name.as_str(), scenario.description.as_str(), scenario.seed), ("test", "", 0));
    assert_eq!(scenario.duration(), secs(10));
    assert_eq!(scenario.links(), &LinkFaults::default());
    assert_eq!(scenario.steps(), []);
    assert_eq!(scenario.phases(), [ScenarioPhase { begins: secs(0), ends: secs(10), label: "start" }]);
}

#[test]
fn every_action_is_read() {
    let scenario = steps(&[
        "at = '0s'\nlinks = { drop = 0.5 }",
        "at = '1s'\nlinks = { from = 'a', to = ['b', 'c'], latency = '5ms', duplicate = 0.1, fifo = false }",
        "at = '2s'\nclear_links = true",
        "at = '3s'\npartition = [['a'], ['b', 'c']]",
        "at = '4s'\nblock = { from = 'all', to = 'b' }",
        "at = '5s'\nheal = true",
        "at = '6s'\ncrash = 'a'",
        "at = '7s'\nrestart = 'a'",
        "at = '8s'\ncrash = { node = 'a', lose_disk = true }",
        "at = '8s'\ncrash = { node = 'b' }",
        "at = '9s'\npause = { node = 'c', for = '500ms' }",
        "at = '9s'\nclock_skew = { node = 'a', by = '-300ms' }",
        "at = '10s'\nclock_jump = { node = 'a', by = '5s' }",
    ]);
    let actions: Vec<_> = scenario.steps().iter().map(|step| step.action().clone()).collect();
    let lossy = LinkFaults { drop: 0.5, ..LinkFaults::default() };
    let slow = LinkFaults {
        latency: Latency::Fixed(Duration::from_millis(5)),
        duplicate: 0.1,
        fifo: false,
        ..LinkFaults::default()
    };
    assert_eq!(
        actions,
        [
            ScenarioAction::Links { from: NodeSelector::All, to: NodeSelector::All, faults: lossy },
            ScenarioAction::Links {
                from: NodeSelector::nodes(["a"]),
                to: NodeSelector::nodes(["b", "c"]),
                faults: slow
            },
            ScenarioAction::ClearLinks,
            ScenarioAction::Partition(vec![names(&["a"]), names(&["b", "c"])]),
            ScenarioAction::Block { from: NodeSelector::All, to: NodeSelector::nodes(["b"]) },
            ScenarioAction::Heal,
            ScenarioAction::Crash { node: "a".into(), lose_disk: false },
            ScenarioAction::Restart("a".into()),
            ScenarioAction::Crash { node: "a".into(), lose_disk: true },
            ScenarioAction::Crash { node: "b".into(), lose_disk: false },
            ScenarioAction::Pause { node: "c".into(), lasting: Duration::from_millis(500) },
            ScenarioAction::ClockSkew { node: "a".into(), by: ClockOffset::from_nanos(-300_000_000) },
            ScenarioAction::ClockJump { node: "a".into(), by: ClockOffset::from_nanos(5_000_000_000) },
        ]
    );
}

const EVERY_LINK_FAULT: &str = "links = { from = 'a', to = ['b', 'c'], latency = '5ms', drop = 0.1, \
    burst_loss = { enter = 0.01, leave = 0.1 }, duplicate = 0.1, corrupt = 0.1, reorder = 0.1, reorder_by = '1ms', \
    bandwidth = { bytes_per_second = 1_000_000, queue_bytes = 64_000 }, mtu = 1300, fifo = false }";

#[test]
fn step_accepts_every_field_of_the_initial_links() {
    let (_, faults) = EVERY_LINK_FAULT.split_once("'c'], ").unwrap();
    let faults: LinkFaults =
        toml::from_str(&format!("it = {{ {faults}")).map(|it: FaultsWrapper| it.it).unwrap();
    let default = LinkFaults::default();
    assert!(faults.latency != default.latency && faults.drop != default.drop && faults.fifo != default.fifo);
    let step = steps(&[&format!("at = '1s'\n{EVERY_LINK_FAULT}")]);
    let ScenarioAction::Links { faults: read, .. } = step.steps()[0].action() else { panic!("sets links") };
    assert_eq!(read, &faults);

    #[derive(serde::Deserialize)]
    struct FaultsWrapper {
        it: LinkFaults,
    }
}

#[test]
fn steps_are_sorted_by_time_and_keep_the_order_of_the_file_within_it() {
    let scenario = steps(&["at = '5s'\nheal = true", "at = '2s'\ncrash = 'a'", "at = '2s'\nrestart = 'a'"]);
    let order: Vec<_> = scenario.steps().iter().map(|step| (step.at().as_secs(), step.line)).collect();
    assert_eq!(order, [(2, 8), (2, 11), (5, 5)]);
}

#[test]
fn errors_report_their_line() {
    assert_errors(&[
        ("speed = 3", 3, "unknown field `speed`, expected one of `name`, `description`, `seed`"),
        ("[links]\ndrop = 2.0", 4, "invalid probability 2"),
        ("[links]\n\nlatency = { uniform = { min = '2ms', max = '1ms' } }", 5, "must not be above max"),
        ("[[step]]\nheal = true", 3, "missing field `at`"),
        (
            "[[step]]\nat = 'soon'\nheal = true",
            4,
            "invalid duration \"soon\" (expected number at 0): expected a value such as \"2s\"",
        ),
        (
            "[[step]]\nat = '1s'\n\ncrush = 'a'",
            6,
            "unknown field `crush`, expected one of `at`, `phase`, `links`",
        ),
        (
            "[[step]]\nat = '1s'\nlinks = { dorp = 0.1 }",
            5,
            "unknown field `dorp`, expected one of `from`, `to`",
        ),
        ("[[step]]\nat = '1s'\n[step.links]\nlatency = '1ms'\ndrop = -1.0", 7, "invalid probability -1"),
        ("[[step]]\nat = '1s'\n[step.links]\ncorrupt = 0.1\nmtu = 9", 7, "QUIC needs at least"),
        ("[links]\nbandwidth = { bytes_per_second = 0, queue_bytes = 1 }", 4, "must be above 0"),
        ("[[step]]\nat = '1s'\nlinks = { from = [] }", 5, "the list of nodes is empty"),
        ("[[step]]\nat = '1s'\nlinks = { from = 3 }", 5, "expected \"all\", the name of a node, or a list"),
        ("[[step]]\nat = '1s'\nblock = { from = 'a' }", 5, "missing field `to`"),
        ("[[step]]\n\nat = '11s'\nheal = true", 5, "at 11s is after the end of the scenario (10s)"),
        ("[[step]]\nat = '1s'\nphase = 'x'", 4, "has no action; add one of links, clear_links, partition"),
        ("[[step]]\nat = '1s'\nheal = true\ncrash = 'a'", 4, "several actions (heal, crash)"),
        ("[[step]]\nat = '1s'\nheal = false", 5, "`heal = false` has no effect; write `heal = true`"),
        ("[[step]]\nat = '1s'\nclear_links = false", 5, "write `clear_links = true`"),
        ("[[step]]\nat = '1s'\npartition = [['a', 'b']]", 5, "at least two groups"),
        ("[[step]]\nat = '1s'\npartition = [['a'], []]", 5, "has an empty group"),
        ("[[step]]\nat = '1s'\npartition = [['a'], ['b', 'a']]", 5, "\"a\" is listed twice"),
        ("[[step]]\nat = '1s'\ncrash = 'all'", 5, "invalid node name \"all\""),
        ("[[step]]\nat = '1s'\nblock = { from = '', to = 'all' }", 5, "invalid node name \"\""),
        ("[[step]]\nat = '1s'\nblock = { from = ['all'], to = 'a' }", 5, "invalid node name \"all\""),
    ]);
}

#[test]
fn nemesis_errors_report_their_line() {
    assert_errors(&[
        ("\n[nemesis]", 4, "[nemesis] does not enable any random faults; set a rate for links, partition"),
        (
            "[nemesis]\nquiet = '10s'\nlinks = { per_minute = 1, mean = '1s' }",
            3,
            "the quiet period (10s) leaves no time for faults in a scenario of 10s",
        ),
        (
            "[nemesis]\nquiet = '1s'\nlinks = { per_minute = 1, mean = '1s' }\n[[step]]\nat = '1s'\nheal = true",
            7,
            "steps cannot be combined with the random faults of [nemesis] on line 3",
        ),
        (
            "[nemesis]\nquiet = '1s'\nlinks = { per_minute = -1, mean = '1s' }",
            5,
            "invalid rate -1 per minute",
        ),
        ("[nemesis]\nquiet = '1s'\nlinks = { per_minute = 601, mean = '1s' }", 5, "from 0 to 600"),
        (
            "[nemesis]\nquiet = '1s'\nlinks = { per_minute = 1, mean = '0s' }",
            5,
            "0s is not between 1ms and 1day",
        ),
        ("[nemesis]\nflood = 1", 4, "unknown field `flood`, expected one of `quiet`, `links`"),
        ("[nemesis]\ncrash = { per_minute = 1, mean = '1s', lose_disk = 2 }", 4, "invalid probability"),
    ]);
}

#[test]
fn large_seeds_are_negative_in_toml() {
    let scenario = Scenario { seed: u64::MAX - 1, ..parse("").unwrap() };
    assert!(scenario.to_toml().contains("seed = -2"));
    assert_eq!(Scenario::parse(&scenario.to_toml()), Ok(scenario));
}

#[test]
fn node_fault_errors_report_their_line() {
    assert_errors(&[
        ("[[step]]\nat = '1s'\nrestart = 'a'", 5, "\"a\" to be down, but the node is running"),
        ("[[step]]\nat = '2s'\ncrash = 'a'\n[[step]]\nat = '1s'\nrestart = 'a'", 8, "\"a\" to be down"),
        (
            "[[step]]\nat = '1s'\ncrash = 'a'\n[[step]]\nat = '2s'\ncrash = 'a'",
            8,
            "cannot crash \"a\": the node already crashed on line 5",
        ),
        ("[[step]]\nat = '1s'\nheal = tru", 5, ""),
        (
            "[[step]]\nat = '1s'\ncrash = 'a'\n[[step]]\nat = '2s'\npause = { node = 'a', for = '1s' }",
            8,
            "cannot pause \"a\": the node crashed on line 5",
        ),
        (
            "[[step]]\nat = '9s'\npause = { node = 'a', for = '1500ms' }",
            5,
            "the pause ends at 10s 500ms, after the end of the scenario (10s)",
        ),
        ("[[step]]\nat = '1s'\npause = 'a'", 5, "invalid type: string"),
        ("[[step]]\nat = '1s'\npause = { node = 'all', for = '1s' }", 5, "invalid node name \"all\""),
        ("[[step]]\nat = '1s'\npause = { node = 'a' }", 5, "missing field `for`"),
        (
            "[[step]]\nat = '1s'\ncrash = 3",
            5,
            "expected the name of a node, or a table with `node` and `lose_disk`",
        ),
        ("[[step]]\nat = '1s'\ncrash = { node = 'a', lose_disc = true }", 5, "unknown field `lose_disc`"),
        (
            "[[step]]\nat = '1s'\ndisk = { node = 'a', fault = 'slow_reads', latency = '2h', for = '1s' }",
            5,
            "cannot exceed 1h",
        ),
        ("[[step]]\nat = '1s'\nslow = { node = 'a', factor = 0 }", 5, "a whole number from 1"),
        ("[[step]]\nat = '1s'\nslow = { node = 'a', factor = 1.5 }", 5, "a whole number from 1"),
        ("[[step]]\nat = '1s'\nslow = { node = 'a', factor = 1000001 }", 5, "a whole number from 1"),
        ("[[step]]\nat = '1s'\nclock_skew = { node = 'a', by = 'soon' }", 5, "invalid clock offset"),
        ("[[step]]\nat = '1s'\nclock_jump = { node = '', by = '1s' }", 5, "invalid node name \"\""),
    ]);
}

/// Checks each case: a scenario text, the line of its error, and a substring of the error message.
fn assert_errors(cases: &[(&str, usize, &str)]) {
    for &(text, line, expected) in cases {
        let error = parse(text).unwrap_err();
        assert_eq!(error.line, line, "{text}: {error}");
        assert!(error.to_string().starts_with(&format!("line {line}: ")), "{error}");
        assert!(message_and_hint(&error).contains(expected), "{text}: {error}");
    }
}

#[test]
fn scenario_requires_name_and_nonzero_duration() {
    let error = |text| Scenario::parse(text).unwrap_err().to_string();
    assert_eq!(error("duration = '1s'"), "line 1: missing field `name`");
    assert_eq!(error("name = 'x'"), "line 1: missing field `duration`");
    assert_eq!(error("name = 'x'\nduration = '0s'"), "line 2: the duration must be longer than 0s");
}

#[test]
fn unknown_nodes_are_found_wherever_they_are_named() {
    for step in [
        "crash = 'ghost'",
        "partition = [['a'], ['ghost']]",
        "block = { from = 'ghost', to = 'all' }",
        "links = { to = ['a', 'ghost'], drop = 0.1 }",
        "pause = { node = 'ghost', for = '1s' }",
        "slow = { node = 'ghost', factor = 2 }",
        "clock_skew = { node = 'ghost', by = '1s' }",
        "clock_jump = { node = 'ghost', by = '1s' }",
    ] {
        let scenario = steps(&["at = '0s'\nheal = true", &format!("at = '1s'\n{step}")]);
        let error = scenario.check_nodes(["b", "a"]).unwrap_err();
        assert_eq!(error.to_string(), "line 8: unknown node \"ghost\"");
        assert_eq!(error.hint().unwrap(), "the nodes are a, b");
        assert_eq!(scenario.check_nodes(["a", "b", "ghost"]), Ok(()));
    }
}

#[test]
fn phases_cover_the_duration_and_last_simultaneous_label_wins() {
    let scenario = steps(&[
        "at = '2s'\nphase = 'never seen'\nheal = true",
        "at = '2s'\nphase = 'bad'\nlinks = { drop = 1 }",
        "at = '3s'\nclear_links = true",
        "at = '6s'\nphase = 'good'\nheal = true",
    ]);
    let phase = |begins, ends, label| ScenarioPhase { begins: secs(begins), ends: secs(ends), label };
    assert_eq!(scenario.phases(), [phase(0, 2, "start"), phase(2, 6, "bad"), phase(6, 10, "good")]);
}

#[test]
fn a_phase_may_begin_with_the_experiment() {
    let scenario = steps(&["at = '0s'\nphase = 'bad'\nlinks = { drop = 1 }"]);
    assert_eq!(scenario.phases(), [ScenarioPhase { begins: secs(0), ends: secs(10), label: "bad" }]);
}

#[test]
fn last_heal_is_when_the_final_fault_ends() {
    let last_heal = |actions: &[&str]| {
        let lines: Vec<_> =
            actions.iter().enumerate().map(|(at, action)| format!("at = '{at}s'\n{action}")).collect();
        steps(&lines.iter().map(String::as_str).collect::<Vec<_>>()).last_heal().map(|at| at.as_secs())
    };
    let partition = "partition = [['a'], ['b']]";
    let block = "block = { from = 'a', to = 'b' }";
    assert_eq!(last_heal(&[]), None);
    assert_eq!(last_heal(&["heal = true", "links = { drop = 1 }"]), None);
    assert_eq!(last_heal(&[partition, "heal = true", "heal = true", "clear_links = true"]), Some(1));
    assert_eq!(last_heal(&[partition, "crash = 'a'", "heal = true", "restart = 'a'"]), Some(3));
    assert_eq!(last_heal(&["crash = 'a'", block, "restart = 'a'", "heal = true"]), Some(3));
    assert_eq!(last_heal(&[partition, "heal = true", "crash = 'a'"]), None);
    assert_eq!(last_heal(&[partition, "heal = true", block]), None);
    assert_eq!(last_heal(&["crash = 'a'", "crash = 'b'", "restart = 'a'"]), None);
    let pause = "pause = { node = 'a', for = '5s' }";
    assert_eq!(last_heal(&["heal = true", pause]), Some(6));
    assert_eq!(last_heal(&[pause, partition, "heal = true"]), Some(5));
    assert_eq!(last_heal(&[pause, partition]), None);
    assert_eq!(last_heal(&["clock_skew = { node = 'a', by = '1s' }"]), None);
}

#[test]
fn scenario_round_trips_through_toml() {
    let scenario = Scenario::parse(QUICKSTART).unwrap();
    let mut read_back = Scenario::parse(&scenario.to_toml()).unwrap();
    for (step, original) in read_back.steps.iter_mut().zip(&scenario.steps) {
        step.line = original.line;
    }
    assert_eq!(read_back, scenario);
    for action in [
        "heal = true",
        "clear_links = true",
        "block = { from = 'a', to = 'all' }",
        "links = { from = 'a' }",
        EVERY_LINK_FAULT,
        "crash = { node = 'a', lose_disk = true }",
        "pause = { node = 'a', for = '2s' }",
        "slow = { node = 'a', factor = 1000 }",
        "disk = { node = 'a', fault = 'slow_reads', latency = '5ms', for = '1s' }",
        "clock_skew = { node = 'a', by = '-300ms' }",
        "clock_jump = { node = 'a', by = '1m 5s' }",
    ] {
        let scenario = steps(&[&format!("at = '1s'\n{action}")]);
        let read_back = Scenario::parse(&scenario.to_toml()).unwrap();
        assert_eq!(read_back.steps[0].action, scenario.steps[0].action);
    }
}

#[test]
fn json_has_the_same_structure_as_toml() {
    let scenario = steps(&["at = '1s 500ms'\nphase = 'x'\ncrash = 'a'"]);
    let json = serde_json::to_value(&scenario).unwrap();
    assert_eq!(json["duration"], "10s");
    assert_eq!(json["step"][0], serde_json::json!({ "at": "1s 500ms", "phase": "x", "crash": "a" }));
}

const QUICKSTART: &str =
    include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scenarios/quickstart.toml"));

#[test]
fn the_shipped_scenario_is_valid_and_ends_quietly() {
    let scenario = Scenario::parse(QUICKSTART).unwrap();
    scenario.check_nodes(["replica0", "replica1", "replica2", "replica3"]).unwrap();
    assert_eq!(scenario.duration(), secs(40));
    assert_eq!(scenario.last_heal(), Some(secs(33)));
    assert!(scenario.steps().iter().all(|step| step.at() <= secs(33)));
    let labels: Vec<_> = scenario.phases().iter().map(|phase| phase.label).collect();
    assert_eq!(
        labels,
        [
            "no faults",
            "slow and lossy links",
            "replica2 crashed",
            "replica2 is back",
            "network partition",
            "healing"
        ]
    );
}

fn with_disk_step(fields: &str) -> Result<Scenario, ScenarioError> {
    let crash = "[[step]]\nat = '1s'\ncrash = 'down'";
    Scenario::parse(&format!(
        "name = 'disks'\nduration = '10s'\n{crash}\n[[step]]\nat = '2s'\ndisk = {{ {fields} }}"
    ))
}

#[test]
fn disk_faults_are_read_and_written_back() {
    for fields in [
        "node = 'down', fault = 'power_loss'",
        "node = 'down', fault = 'zero_page', file = 'sync_log', distinct = true",
        "node = 'up', fault = 'snapshot'",
        "node = 'up', fault = 'sync_errors', for = '8s'",
    ] {
        let scenario = with_disk_step(fields).unwrap();
        assert_eq!(scenario.disk(), Some(DiskSettings::default()), "a disk fault selects simulated disks");
        let written = Scenario::parse(&scenario.to_toml()).unwrap();
        assert_eq!(written.steps()[1].action(), scenario.steps()[1].action());
    }
}

#[test]
fn a_disk_fault_that_cannot_be_played_is_rejected_with_a_remedy() {
    for (fields, remedy) in [
        ("node = 'up', fault = 'flip_bit', file = 'wal'", "add an earlier step with `crash = \"up\"`"),
        ("node = 'down', fault = 'flip_bit'", "needs `file`"),
        ("node = 'up', fault = 'full'", "needs a duration"),
        ("node = 'up', fault = 'full', for = '9s'", "shorten the fault"),
        ("node = 'up', fault = 'full', for = '1s', file = 'wal'", "take `file`"),
        ("node = 'down', fault = 'rollback', for = '1s'", "take `for`"),
    ] {
        let error = with_disk_step(fields).unwrap_err();
        assert!(error.line == 8 && message_and_hint(&error).contains(remedy), "{fields}: {error}");
    }
}

#[test]
fn crash_rate_may_be_zero_or_per_node() {
    let crashes = |rate: &str| {
        let text = format!("name = 'x'\nduration = '1m'\nnemesis.crash = {{ mean = '200ms', {rate} }}");
        Scenario::parse(&text).unwrap().with_nemesis(1, ["a", "b", "c"]).fault_steps().len()
    };
    assert_eq!(crashes("per_minute = 0"), 0);
    assert_eq!(crashes("per_minute = 10, per_node = true"), crashes("per_minute = 30"));
    assert!(crashes("per_minute = 10") < crashes("per_minute = 30"));
}

#[test]
fn shrinking_removes_a_slowdown_together_with_its_end() {
    let scenario = steps(&[
        "at = '1s'\nslow = { node = 'a', factor = 9 }",
        "at = '2s'\nslow = { node = 'a', factor = 1 }",
    ]);
    assert!(scenario.needs_simulation());
    assert_eq!(scenario.fault_steps(), [0]);
    assert_eq!(scenario.without_faults(&[].into()), scenario);
    assert!(scenario.without_faults(&[0].into()).steps().is_empty());
}
