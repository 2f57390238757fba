//! Checks that no setting of an experiment is ignored: each one changes a run, and is refused where it cannot.

use std::assert_matches;
use std::collections::BTreeSet;

use chinwag_observer::experiment::RunOptions;
use chinwag_observer::spec::{ExperimentFile, ExperimentSpec, Override, SpecError, SpecProblem, json_schema};

const CRASH: &str = "step = [{ at = '200ms', crash = 'node0' }, { at = '600ms', restart = 'node0' }]";
const PARTITION: &str = "step = [{ at = '200ms', partition = [['node0', 'node1'], ['node2', 'node3']] }, { at = '600ms', heal = true }]";
const REGIONS: &str = "regions = [{ name = 'a', nodes = 3 }]; rtt_ms = [[2]]";

/// The settings that a change needs for an effect, the change, and the settings with which that change is refused. Semicolons
/// separate settings.
#[rustfmt::skip]
const CASES: &[(&str, &str, &[&str])] = &[
    ("", "nodes = 5", &[]),
    ("", "preset = 'four-node'", &[]),
    (REGIONS, "regions = [{ name = 'a', nodes = 4 }]", &[]),
    (REGIONS, "rtt_ms = [[4]]", &[""]),
    ("", "like = 'garage'", &["kind = 'register'"]),
    ("", "n = 2", &[]),
    ("", "consistency = 'all'", &["kind = 'register'"]),
    ("", "r = 'all'", &["kind = 'register'"]),
    ("", "write_consistency = 'all'", &["kind = 'register'", "workload = 'c'"]),
    ("CRASH; r = 'all'", "strict = true", &[]),
    ("r = 'quorum'; strict = true", "max_staleness = '500ms'", &["kind = 'register'"]),
    ("", "kind = 'lww'", &["workload = 'counters'"]),
    ("kind = 'lww'; step = [{ at = '0s', clock_skew = { node = 'node0', by = '1s' } }]", "timestamps = 'wall_clock'", &[""]),
    ("duration = '150s'; rate = 1; deletes = 1; records = 40", "delete_retention = '1m'",
        &["kind = 'lww'", "kind = 'register'", "workload = 'sets'", "like = 'garage'"]),
    ("", "read_fanout = 'nearest'", &["kind = 'register'"]),
    ("read_fanout = 'nearest'; r = 2", "speculative_retry = '1ms'", &[""]),
    ("", "read_repair = 'off'", &["kind = 'register'"]),
    ("CRASH", "hinted_handoff = 'off'", &["kind = 'register'"]),
    ("CRASH; r = 'all'", "hint_window = '1s'", &["hinted_handoff = 'off'", "kind = 'register'"]),
    ("CRASH; anti_entropy = 'off'", "hint_period = '20s'", &["hinted_handoff = 'off'", "kind = 'register'"]),
    ("", "anti_entropy = '100ms'", &["kind = 'register'"]),
    ("CRASH; duration = '15s'; nodes = 5; anti_entropy = '10s'; rate = 5; workload = 'a'", "catch_up = 'off'",
        &["", "step = [{ at = '0s', crash = 'node0' }]", "CRASH; anti_entropy = 'off'", "CRASH; kind = 'register'"]),
    ("step = [{ at = '0s', crash = 'node0' }]", "require_convergence = true", &["kind = 'register'"]),
    ("", "workload = 'a'", &[]),
    ("", "reads = 0.1", &["workload = 'probe'"]),
    ("", "deletes = 0.5", &["workload = 'a'", "reads = 1"]),
    ("workload = 'a'", "inserts = 0.5", &["", "workload = 'c'"]),
    ("workload = 'a'", "read_modify_writes = 0.5", &["", "workload = 'c'"]),
    ("workload = 'a'", "scans = 0.5", &["", "workload = 'a'; reads = 0"]),
    ("workload = 'e'", "scan_length = 1", &["", "workload = 'a'"]),
    ("", "rate = 30", &["arrivals = 'closed'"]),
    ("", "arrivals = 'fixed'", &[]),
    ("arrivals = 'closed'; clients = 1; r = 2", "think = '50ms'", &[""]),
    ("", "clients = 1", &[]),
    ("", "routing = 'random'", &[]),
    ("routing = 'random'", "guarantee = 'causal'", &["workload = 'counters'", "kind = 'register'"]),
    ("r = 2", "timeout = '1ms'", &[]),
    ("workload = 'probe'", "probe_until = '1ms'", &[""]),
    ("", "records = 1", &[]),
    ("", "keys = 'sequential'", &[]),
    ("", "pattern = 'same_list'", &["workload = 'd'"]),
    ("pattern = 'clustered'; records = 100", "lists = [1]", &[""]),
    ("", "value_bytes = 1000", &["workload = 'counters'"]),
    ("", "ramp = '500ms'", &[]),
    ("", "warm_up = '500ms'", &[]),
    ("CRASH", "writes_until = 'last_heal'", &["", "step = [{ at = '0s', crash = 'node0' }]", "CRASH; reads = 1"]),
    ("", "trace = 'TRACE'", &["keys = 'uniform'"]),
    ("trace = 'TRACE'", "trace_speed = 2", &[""]),
    ("", "simulation.client_latency = '1ms'", &[]),
    ("", "simulation.service_time = '1ms'", &[]),
    ("", "simulation.sync_time = '10ms'", &["like = 'cassandra'"]),
    ("CRASH", "simulation.startup_time = '200ms'", &["", "step = [{ at = '0s', crash = 'node0' }]"]),
    ("CRASH", "simulation.reconnect_after_restart = '2s'", &[""]),
    ("PARTITION", "simulation.reconnect_after_heal = '2s'", &[""]),
];

fn resolve(settings: &str) -> Result<ExperimentSpec, SpecError> {
    let trace = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scenarios/traces/carts.csv");
    let settings = settings.replace("CRASH", CRASH).replace("PARTITION", PARTITION).replace("TRACE", trace);
    let overrides = settings.split(';').filter_map(|it| it.split_once('='));
    let overrides = overrides.map(|(path, value)| {
        Override::new(path.trim(), path.trim(), value.trim().parse::<toml::Value>().unwrap())
    });
    let text = "duration = '1s'\nlinks.latency = '10ms'\nworkload = { rate = 50, records = 4 }";
    ExperimentFile::parse("x.toml", text)?.resolve(&Vec::from_iter(overrides))
}

/// Returns everything that a run has observed, without the settings.
#[cfg(feature = "long")]
fn observe(settings: &str) -> String {
    let results = resolve(settings).unwrap().experiment(1).unwrap().simulate(RunOptions::default()).unwrap();
    let history = &results.history;
    format!(
        "{:?}",
        (
            &history.operations,
            history.measured_from_ns,
            &results.violations,
            results.converged_after,
            &results.links
        )
    )
}

#[test]
fn every_setting_has_a_case() {
    let definitions = &json_schema()["definitions"];
    let keys = |table: &str| definitions[table]["properties"].as_object().unwrap().keys().cloned();
    let all = ["TopologySpec", "ReplicationSpec", "WorkloadSpec"]
        .into_iter()
        .flat_map(keys)
        .filter(|key| key != "w");
    let all = all.chain(keys("SimulationSettings").map(|key| format!("simulation.{key}")));
    let tested = CASES.iter().map(|(_, change, _)| change.split(' ').next().unwrap().to_owned());
    assert_eq!(BTreeSet::from_iter(all), BTreeSet::from_iter(tested));
}

#[cfg(feature = "long")]
#[test]
fn every_setting_changes_a_run() {
    let is_ignored =
        |(base, change, _): &&(&str, &str, _)| observe(base) == observe(&format!("{base}; {change}"));
    assert_eq!(Vec::from_iter(CASES.iter().filter(is_ignored).map(|case| case.1)), [""; 0]);
}

#[test]
fn setting_without_an_effect_is_refused() {
    for (_, change, contexts) in CASES {
        for context in *contexts {
            resolve(context).unwrap();
            assert!(resolve(&format!("{context}; {change}")).is_err(), "{change} with {context}");
        }
    }
}

#[test]
fn flag_without_an_effect_is_refused_even_with_its_default_value() {
    for (ignored, effective) in [
        ("CRASH; anti_entropy = 'off'; catch_up = 'on'", "CRASH; catch_up = 'on'"),
        ("kind = 'register'; hinted_handoff = 'on'", "hinted_handoff = 'on'"),
        ("kind = 'lww'; delete_retention = '24h'", "kind = 'lww'; delete_retention = 'off'"),
        ("like = 'cassandra'; strict = false", "like = 'cassandra'; strict = false; hint_window = 'off'"),
        ("hinted_handoff = 'off'; strict = false", "hinted_handoff = 'off'; strict = true"),
        ("links.reorder_by = '5ms'", "links.reorder_by = '5ms'; links.reorder = 0.1"),
        (
            "step = [{ at = '0s', links.reorder_by = '1s' }]",
            "step = [{ at = '0s', links = { reorder = 0.1, reorder_by = '1s' } }]",
        ),
        (
            "links.fifo = false",
            "links.fifo = false; links.latency = { uniform = { min = '1ms', max = '3ms' } }",
        ),
        ("sweep.n = [1, 2]", "n = 2"),
    ] {
        let problem = resolve(ignored).unwrap_err().problem;
        assert_matches!(problem, SpecProblem::Requires(_), "{ignored}: {problem}");
        resolve(effective).unwrap();
    }
}

#[test]
fn another_store_refuses_the_settings_that_its_proxies_cannot_apply() {
    let resolve = |text: &str| ExperimentFile::parse("x.toml", text).unwrap().resolve_for_external_store(&[]);
    for text in [
        "links.duplicate = 0.1",
        "links.mtu = 1200",
        "step = [{ at = '0s', links.mtu = 1200 }]",
        "watch = true",
    ] {
        assert!(resolve(text).is_err(), "{text}");
    }
    resolve("links = { duplicate = 0, drop = 0.1, reorder = 0.1 }").unwrap();
}

#[test]
fn saved_experiment_omits_the_settings_of_faults_that_were_removed() {
    let mut spec = resolve("CRASH; writes_until = 'last_heal'; catch_up = 'off'").unwrap();
    let without_faults = resolve("").unwrap();
    spec.scenario = without_faults.scenario.clone();
    assert_eq!(
        ExperimentFile::parse("x.toml", spec.to_toml()).unwrap().resolve(&[]).unwrap(),
        without_faults
    );
}

#[test]
fn sweep_refuses_a_setting_that_no_configuration_uses_and_a_hidden_change_of_strictness() {
    let problem = |text: &str| {
        ExperimentFile::parse("x.toml", text).unwrap().grid(&[]).err().map(|error| error.problem)
    };
    let hints = "sweep.hinted_handoff = ['on', 'off']";
    for (swept, path) in [
        (hints, "replication.hinted_handoff"),
        ("sweep.hint_window = ['off', '3h']", "replication.hint_window"),
        ("sweep.max_staleness = ['off', '1s']", "replication.max_staleness"),
    ] {
        assert_eq!(
            problem(&format!("topology.nodes = 6\n{swept}")),
            Some(SpecProblem::SweptStrictness(path))
        );
        assert_eq!(problem(&format!("topology.nodes = 6\nreplication.strict = true\n{swept}")), None);
        assert_eq!(
            problem(&format!("topology.nodes = 3\n{swept}")),
            None,
            "a cluster of N nodes has no fallbacks"
        );
    }
    assert_eq!(problem(&format!("replication.hint_window = '1s'\n{hints}")), None);
    for text in [
        "replication.kind = 'lww'\nsweep.delete_retention = ['24h', '1h']",
        "sweep.catch_up = ['on', 'off']",
        "sweep.links.reorder_by = ['1ms', '9ms']",
        "replication.hinted_handoff = 'off'\nsweep.strict = [false, true]",
    ] {
        assert_matches!(problem(text), Some(SpecProblem::Requires(_)), "{text}");
    }
}

#[test]
fn model_refuses_what_it_does_not_cover_and_drops_its_own_unused_settings() {
    for store in ["cassandra", "couchdb", "garage"] {
        assert!(resolve(&format!("like = '{store}'; CRASH")).unwrap().treatment().is_strict);
        for faults in [
            "n = 1; step = [{ at = '0s', ring.n = 3 }]",
            "step = [{ at = '0s', crash = { node = 'node0', lose_disk = true } }]",
            "duration = '1m'; nemesis.pause = { per_minute = 0.001, mean = '1s' }",
        ] {
            let problem = resolve(&format!("like = '{store}'; {faults}")).unwrap_err().problem;
            assert_matches!(problem, SpecProblem::NotModelled { .. }, "{problem}");
        }
    }
    let spec = resolve("like = 'cassandra'; hinted_handoff = 'off'").unwrap();
    assert_eq!(
        ExperimentFile::parse("saved.toml", spec.to_toml()).unwrap().resolve(&[]).unwrap().replication,
        spec.replication
    );
}

#[test]
fn write_waits_for_a_sync_unless_the_model_says_otherwise() {
    for (model, waits) in
        [("", true), ("like = 'couchdb'", true), ("like = 'garage'", false), ("like = 'cassandra'", false)]
    {
        let spec =
            resolve(&format!("{model}; links.latency = '10us'; workload = 'a'; r = 1; nodes = 3")).unwrap();
        assert_eq!(spec.scenario.disk(), None);
        let results = spec.experiment(1).unwrap().simulate(RunOptions::default()).unwrap();
        let p50_ms = results.summarize(String::new(), String::new()).latency.writes.p50_ms.unwrap();
        assert_eq!(p50_ms >= 1.0, waits, "{model}: {p50_ms} ms");
    }
}

#[test]
fn model_file_equals_its_flags_and_mistakes_in_it_are_errors() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let like = |text: &str, settings: &str| {
        std::fs::write(&file, format!("description = 'Like my store.'\n{text}")).unwrap();
        resolve(&format!("like = '{}'; {settings}", file.path().display()))
    };
    let model = "not_modelled = ['crash', 'n']\nreplication = { strict = true, kind = 'lww' }\nworkload.routing = 'random'";
    let mut spec = like(model, "").unwrap();
    assert_eq!(spec.replication.model.take().unwrap().description, "Like my store.");
    spec.replication.like = None;
    assert_eq!(spec, resolve("strict = true; kind = 'lww'; routing = 'random'").unwrap());
    for (text, settings, message) in [
        (model, "CRASH", "does not cover `crash` steps"),
        (model, "n = 2", "does not cover the setting `n`"),
        ("not_modelled = []\nreplication.n = 3", "", "must state whether quorums are `strict`"),
        (
            "not_modelled = []\nreplication = { strict = false, hint_window = '1h' }",
            "",
            "requires hinted handoff",
        ),
        ("not_modelled = ['crashes']\nreplication.strict = true", "", "neither a kind of step nor a setting"),
        ("not_modelled = []\nreplication = { strict = true, hints = 1 }", "", "which sets `hints`"),
        (
            "not_modelled = []\nreplication = { strict = true, hinted_handoff = 'off', hint_period = '5s' }",
            "",
            "requires hinted",
        ),
        ("replication.strict = true", "", "missing field `not_modelled`"),
    ] {
        let error = like(text, settings).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
    for (name, settings) in [
        ("r", "consistency = 'one'"),
        ("consistency", "r = 1"),
        ("consistency", "consistency = 'all'"),
        ("strict", "consistency = 'strict_one'"),
        ("links.mtu", "links.mtu = 1200"),
        ("links.drop", "step = [{ at = '0s', links.drop = 0.3 }]"),
        ("simulation", "simulation.service_time = '1ms'"),
        ("links", "links = { drop = 0.3 }"),
        ("disk", "disk = {}"),
    ] {
        let model =
            format!("not_modelled = ['{name}']\nreplication.strict = false\nsimulation.startup_time = '1s'");
        like(&model, "links = {}").unwrap();
        let error = like(&model, settings).unwrap_err().to_string();
        assert!(error.contains(&format!("does not cover the setting `{name}`")), "{error}");
    }
    assert!(resolve("like = 'riak'").unwrap_err().hint().unwrap().contains("garage, couchdb or cassandra"));
}

#[cfg(feature = "long")]
#[test]
fn run_waits_for_the_longest_delays_after_a_fault() {
    for settings in [
        "CRASH; simulation.startup_time = '70s'",
        "CRASH; simulation.reconnect_after_restart = '70s'",
        "PARTITION; simulation.reconnect_after_heal = '70s'",
        "CRASH; hint_period = '3m'; anti_entropy = 'off'",
    ] {
        let experiment = resolve(&format!("nodes = 4; {settings}")).unwrap().experiment(1).unwrap();
        let results = experiment.simulate(RunOptions::default()).unwrap();
        assert_eq!(results.violations, [], "{settings}");
    }
}
