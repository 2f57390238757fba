//! Tests of experiment files: settings, overrides, errors, sweep grids and the schema.

use std::assert_matches;
use std::time::Duration;

use super::*;
use crate::workload::{ArrivalProcess, ValueSize};

fn resolve(text: &str, overrides: &[Override]) -> Result<ExperimentSpec, SpecError> {
    ExperimentFile::parse("x.toml", text)?.resolve(overrides)
}

fn grid(text: &str, overrides: &[Override]) -> Result<SweepGrid, SpecError> {
    ExperimentFile::parse("x.toml", text)?.grid(overrides)
}

fn flag(path: &str, value: impl Into<toml::Value>) -> Override {
    Override::new(format!("--{path}"), path, value)
}

fn treatment_names(text: &str, overrides: &[Override]) -> Vec<String> {
    resolve(text, overrides).unwrap().treatments().iter().map(ExperimentSpec::treatment_name).collect()
}

fn labels(grid: &SweepGrid) -> Vec<String> {
    grid.points.iter().map(|point| point.values.join(" ")).collect()
}

fn assert_errors<T: std::fmt::Debug>(
    read: impl Fn(&str, &[Override]) -> Result<T, SpecError>,
    cases: &[(&str, usize, &str)],
) {
    for (text, line, message) in cases {
        let error = read(text, &[]).unwrap_err();
        assert_eq!(error.location, format!("x.toml, line {line}"), "{text}: {error}");
        let found = format!("{error}; {}", error.hint().unwrap_or_default());
        assert!(found.contains(message), "{text}: {found}");
    }
}

const COMPLETE: &str = "
    duration = '9s'
    links.latency = '3ms'
    topology.nodes = 7
    [replication]
    n = 5
    r = 2
    write_consistency = 'all'
    strict = true
    kind = 'lww'
    read_repair = 'off'
    anti_entropy = 'off'
    [workload]
    workload = 'b'
    reads = 0.8
    arrivals = 'closed'
    think = '3ms'
    clients = 3
    guarantee = ['monotonic-reads', 'read-your-writes']
    value_bytes = '10..20'
    ramp = '1s'
    warm_up = '2s'
";

#[test]
fn settings_reach_the_experiment() {
    let Experiment { cluster, scenario, workload, configuration, .. } =
        resolve(COMPLETE, &[]).unwrap().experiment(7).unwrap();
    assert_eq!((scenario.name.as_str(), scenario.duration()), ("x", Duration::from_secs(9)));
    assert_eq!((&configuration["nodes"], &configuration["n"]), (&json!(7), &json!(5)));
    assert_eq!(
        (cluster.read_policy.repair.unwrap(), cluster.hinted_handoff, cluster.anti_entropy),
        (ReadRepair::Off, true, None)
    );
    assert_eq!(cluster.kind, BucketKind::Lww);
    assert_eq!(workload.consistency, [("2".parse().unwrap(), 1.0)]);
    assert_eq!((workload.write_consistency, workload.strict), (Some(ConsistencyLevel::All), true));
    assert_eq!((workload.reads, workload.deletes, workload.preload), (0.8, 0.0, true));
    assert_eq!(workload.arrivals, ArrivalProcess::Closed { think: Duration::from_millis(3) });
    assert_eq!(workload.value_bytes, ValueSize::Uniform(10, 20));
    assert_eq!(workload.measured_after(), Duration::from_secs(3));

    let default = resolve("", &[]).unwrap().experiment(7).unwrap().workload;
    assert_eq!((default.clients, default.rate, default.reads, default.deletes), (64, 500.0, 0.6, 0.03));
}

#[test]
fn spec_survives_serialization() {
    for text in ["", COMPLETE, "topology.nodes = 3\nreplication.consistency = ['strict_mixed', 'one+all', 2]"]
    {
        let spec = resolve(text, &[]).unwrap();
        assert_eq!(resolve(&spec.to_toml(), &[]).unwrap(), spec);
    }
}

#[test]
fn each_level_is_a_treatment_unless_levels_are_mixed_by_name() {
    assert_eq!(treatment_names("", &[]), ["one", "quorum"]);
    assert_eq!(treatment_names("replication.strict = true", &[]), ["strict_one", "strict_quorum"]);
    assert_eq!(treatment_names("replication = { r = 1, write_consistency = 2 }", &[]), ["R=1_W=2"]);
    assert_eq!(treatment_names("workload.workload = 'registers'", &[]), ["quorum"]);
    assert_eq!(treatment_names("", &[flag("consistency", "one+quorum,strict_all")]), ["mixed", "strict_all"]);
}

#[test]
fn w_stands_for_write_consistency_in_files_overrides_and_sweeps() {
    let text = "replication = { r = 1, w = 2 }\nsweep.w = [1, 3]";
    assert_eq!(treatment_names(text, &[]), ["R=1_W=2"]);
    for path in ["w", "replication.w", "write_consistency"] {
        assert_eq!(treatment_names(text, &[flag(path, 3)]), ["R=1_W=3"]);
    }
    assert_eq!(grid(text, &[]).unwrap().axes, ["replication.write_consistency"]);
    assert_errors(resolve, &[("replication = { w = 1, write_consistency = 2 }", 1, "cannot be combined")]);
}

#[test]
fn overrides_take_precedence_over_the_file_and_the_file_over_defaults() {
    let nodes = |text: &str, overrides: &[Override]| {
        let file = ExperimentFile::parse("x.toml", text).unwrap().with_default("nodes", 8);
        file.resolve(overrides).unwrap().shape().names().len()
    };
    assert_eq!(
        [nodes("", &[]), nodes("topology.nodes = 3", &[]), nodes("topology.nodes = 3", &[flag("nodes", 6)])],
        [8, 3, 6]
    );
    assert_eq!(treatment_names("replication.r = 2", &[flag("consistency", "all")]), ["all"]);
    let moved =
        resolve("[[step]]\nat = '1s'\ncrash = 'replica2'", &[flag("step.0.at", "2s"), flag("n", 5)]).unwrap();
    assert_eq!(moved.scenario.steps()[0].at(), Duration::from_secs(2));
    assert_eq!(moved.shape().names()[4].as_str(), "replica4");
}

#[test]
fn default_cluster_hashes_its_keys_and_the_preset_is_chosen_by_name() {
    let default = resolve("workload.records = 300", &[]).unwrap();
    assert_matches!(default.shape(), ClusterShape::Custom { nodes: 4, name_prefix: "node", .. });

    let preset = resolve("topology.nodes = 9", &[flag("preset", "four-node")]).unwrap();
    let lists = preset.shape().by_preference_list(&preset.experiment(1).unwrap().keys, &[]);
    assert_eq!(Vec::from_iter(lists.iter().map(Vec::len)), [64; 4]);
    assert_eq!(resolve(&preset.to_toml(), &[]).unwrap(), preset);
}

#[test]
fn mistakes_name_their_line_and_the_valid_choices() {
    assert_errors(
        resolve,
        &[
            ("\n[worklaod]", 2, "topology, watch, workload"),
            ("scenario.links.latency = '1ms'", 1, "omit `scenario.`"),
            ("anti_entropy_ms = 100", 1, "omit `_ms`"),
            ("name = 'x'\nn = 5", 2, "`n` belongs in the table [replication]"),
            ("[workload]\n\nrte = 5", 3, "`rate`"),
            ("[workload]\nworkload = 'g'", 2, "`mixed`, `probe`"),
            ("[workload]\nreads = 95", 2, "a number from 0 to 1"),
            ("[workload]\nvalue_bytes = '20..10'", 2, "1 to 1048576 bytes"),
            ("[workload]\nvalue_bytes = 0", 2, "1 to 1048576 bytes"),
            ("topology.preset = 'four-node'\nworkload.records = 300", 1, "remove `preset`"),
            ("topology.preset = 'four-node'\nworkload.workload = 'd'", 1, "only the keys 0 to 255"),
            ("[topology]\nnodes = 4\npreset = 'four-node'", 3, "cannot be combined"),
            ("[workload]\nworkload = 'e'\n[replication]\nkind = 'register'", 2, "linearizable registers"),
            ("topology.nodes = 4\n[workload]\nworkload = 'd'\npattern = 'distributed'", 4, "without inserts"),
            ("[workload]\nworkload = 'a'\ndeletes = 0.1", 3, "`mixed`, `registers` or `sets`"),
            ("[workload]\nscans = 0.1", 2, "a YCSB workload"),
            ("[workload]\nthink = '1s'", 2, "--closed"),
            ("[workload]\nwarm_up = '1h'", 2, "no time to measure"),
            ("[workload]\npattern = 'clustered'\nlists = [99]", 3, "preference list 99 does not exist"),
            ("[workload]\nworkload = 'probe'\nclients = 1", 3, "two clients"),
            ("[replication]\nn = 16", 2, "1 to 15"),
            ("topology.nodes = 4\n[replication]\nn = 5", 3, "the cluster has 4"),
            ("[replication]\nwrite_consistency = 4", 2, "4 replicas, because the replication factor is 3"),
            ("[replication]\nconsistency = ['uno']", 2, "quorum"),
            ("[replication]\nconsistency = ['one', 'one']", 2, "listed twice"),
            ("[replication]\nconsistency = 'one'\nr = 1", 3, "cannot be combined"),
            ("[replication]\nkind = 'register'\nconsistency = 'one'", 3, "linearizable"),
            ("[replication]\nanti_entropy = 5", 2, "such as 5s"),
            ("\ntopology.nodes = 0", 2, "from 1 to 1000"),
            ("[[step]]\nat = '1s'\ncrash = 'a'", 3, "node0"),
            ("step = [{ at = '1s', crash = 'replica0' },\n{ at = '1s', crash = 'replica9' }]", 2, "replica3"),
        ],
    );
}

#[test]
fn mistakes_in_overrides_name_their_origin() {
    let cases = [
        flag("rate", "fast"),
        flag("duration", "0s"),
        flag("links.dorp", 1),
        flag("name.x", 1),
        flag("write_consistency", 9),
    ];
    for (wrong, origin) in
        cases.into_iter().zip(["--rate", "--duration", "--links.dorp", "--name.x", "--write_consistency"])
    {
        let overrides = [flag("n", 2), wrong, flag("clients", 2)];
        assert_eq!(resolve("name = 'x'", &overrides).unwrap_err().location, origin);
    }
}

#[test]
fn patterns_place_keys_on_different_preference_lists_or_on_one() {
    for (pattern, lists) in [("different_lists", 5), ("same_list", 1)] {
        let spec = resolve("topology.nodes = 20\nworkload.records = 5", &[flag("pattern", pattern)]).unwrap();
        let keys = spec.experiment(1).unwrap().keys;
        assert_eq!((keys.len(), spec.shape().by_preference_list(&keys, &[]).len()), (5, lists));
    }
}

#[test]
fn any_setting_can_be_swept_and_flags_select_a_slice() {
    let text =
        "[sweep]\nseeds = 3\nr = [1, 2]\nlinks.drop = [0, 0.1]\nreplication.n = [1, 5]\nworkload = ['a']";
    let all = grid(text, &[]).unwrap();
    assert_eq!(all.axes, ["replication.r", "links.drop", "replication.n"]);
    assert_eq!(labels(&all), ["1 0 1", "1 0 5", "1 0.1 1", "1 0.1 5", "2 0 5", "2 0.1 5"]);
    assert_eq!((all.sampling.seeds.count(), all.skipped_for_quorum), (3, 2));
    let spec = &all.points[2].spec;
    assert_eq!((spec.scenario.links().drop, spec.workload.workload), (0.1, OperationMix::A));
    assert_eq!(spec.shape().names().len(), 5, "the cluster's size does not vary with N");

    let slice = grid(text, &[flag("r", 1), flag("sweep.n", vec![2, 3]), flag("sweep.seeds", 2)]).unwrap();
    assert_eq!(labels(&slice), ["0 2", "0 3", "0.1 2", "0.1 3"]);
    assert_eq!((all.nodes_from_largest_n, slice.nodes_from_largest_n), (Some(5), None));
    assert_eq!(slice.sampling.seeds.range(), 1..=2);
    assert_eq!(
        labels(&grid("sweep.rate = [1, 2]", &[]).unwrap()),
        ["1 one", "1 quorum", "2 one", "2 quorum"]
    );
}

#[test]
fn crash_rate_downtime_and_run_length_can_be_swept() {
    let text = "nemesis = { quiet = '0s', crash = { per_node = true } }\n\
                [sweep]\nnodes = [2, 5]\nn = [3]\nr = [1]\nduration = ['5s', '9s']\n\
                nemesis.crash = { per_minute = [60], mean = ['1s', '3s'] }";
    let grid = grid(text, &[]).unwrap();
    assert_eq!((grid.skipped_for_nodes, grid.points.len()), (4, 4));
    let spec = &grid.points[3].spec;
    assert_eq!(json!(spec)["nemesis"]["crash"]["mean"], "3s");
    let scenario = spec.experiment(1).unwrap().scenario;
    assert_eq!(scenario.duration(), Duration::from_secs(9));
    assert!(!scenario.fault_steps().is_empty());
}

#[test]
fn recorded_settings_have_the_names_of_the_file() {
    let configuration = resolve(COMPLETE, &[]).unwrap().experiment(1).unwrap().configuration;
    let keys = configuration.as_object().unwrap().keys();
    let mut others =
        Vec::from_iter(keys.filter(|key| setting_description(key.trim_end_matches("_ms")).is_none()));
    others.sort();
    assert_eq!(others, ["scenario"]);
}

#[test]
fn only_the_levels_that_exceed_n_are_skipped() {
    let grid = grid("replication.consistency = [1, 3]\nsweep.n = [2, 3]", &[]).unwrap();
    assert_eq!(labels(&grid), ["2 1", "3 1", "3 3"]);
    assert_eq!(grid.skipped_for_quorum, 1);
}

#[test]
fn seeds_are_a_count_or_an_inclusive_range() {
    let parse = |text: &str| text.parse().ok().map(SeedRange::range);
    assert_eq!(["5", "0..200", "7..=7"].map(parse), [1..=5, 0..=200, 7..=7].map(Some));
    for text in ["", "0", "9..1", "a..b", "1.."] {
        assert_eq!(parse(text), None, "{text}");
    }
    let text = "sweep = { seeds = '11..20', precision = '2%' }";
    let plan = grid(text, &[flag("sweep.precision", "0.5%")]).unwrap().sampling;
    assert_eq!((plan.seeds.range(), plan.precision.map(Precision::fraction)), (11..=20, Some(0.005)));
}

#[test]
fn mistakes_in_sweeps_name_their_line() {
    assert_errors(
        grid,
        &[
            ("[sweep]\nn = [1,\n16]", 3, "1 to 15"),
            ("[sweep]\nworkload.rte = [1]", 2, "`rate`"),
            ("[sweep]\nn = 3", 2, "needs a list"),
            ("[sweep]\nn = [1]\nreplication.n = [2]", 2, "cannot be combined"),
            ("[sweep]\nseeds = 1", 2, "2 to 1000 seeds"),
            ("[sweep]\nprecision = 0.5", 2, "with the percent sign"),
            ("[sweep]\nmax_seeds = 50", 2, "requires `precision`"),
            ("[sweep]\nprecision = '1%'\nmax_seeds = 5", 3, "from 20 to 100000"),
            ("[sweep]\nr = [4, 5]", 2, "the sweep has no valid combination"),
            ("[sweep]\nr = ['most']", 2, "invalid consistency level `most`"),
            ("[sweep]\nr = [0]", 2, "invalid consistency level"),
            ("[sweep]\nrate = [1, 1.0]", 2, "1 is listed twice"),
            ("[sweep]\nrate = []", 2, "needs a list"),
            ("[sweep]\nseeds = [5, 6]", 2, "2 to 1000 seeds"),
            ("n = 1\nn = 2", 2, "duplicate key"),
        ],
    );
}
