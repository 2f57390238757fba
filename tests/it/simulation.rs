//! Simulations under hostile network conditions: no invariant is violated, and every run is reproducible.

use chinwag_observer::spec::{ExperimentFile, Override};
use chinwag_observer::summary::RepairTotals;

use crate::process::chinwag;

/// A scenario with every kind of fault, for eight nodes and two minutes of virtual time.
const NEMESIS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/nemesis.toml");

/// A scenario with more faults than a real cluster should ever see. The tests make about a third of its
/// writes deletes.
const STORM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/storm.toml");

/// Simulates `seeds`, and panics with the command's output if any of them violates an invariant.
fn search_scenario(scenario: &str, seeds: &str, flags: &[&str]) {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let mut command = chinwag();
    command.current_dir(&directory);
    command.args(["experiment", "soak", scenario, "--no-shrink", "--seeds", seeds]).args(flags);
    command.args(["--consistency", "mixed", "--routing", "pinned"]);
    let output = command.output().expect("the binary under test can be started");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
    assert!(stdout.contains("; no invariant violations"), "{stdout}");
}

#[cfg(feature = "long")]
#[test]
fn twenty_nemesis_seeds_violate_no_invariant() {
    search_scenario(NEMESIS, "1..20", &["--nodes", "8", "--rate", "10", "--clients", "8"]);
}

#[cfg(feature = "long")]
#[test]
fn storm_violates_no_invariant() {
    search_scenario(STORM, "1..4", &["--nodes", "6", "--rate", "20", "--deletes", "0.3", "--clients", "8"]);
}

#[cfg(feature = "long")]
#[test]
fn constant_ring_changes_violate_no_invariant() {
    let churn = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/churn.toml");
    search_scenario(churn, "1..4", &["--rate", "40", "--deletes", "0.2", "--clients", "12", "--strict"]);
    search_scenario(churn, "5..6", &["--rate", "40", "--deletes", "0.2", "--clients", "12"]);
}

#[cfg(feature = "long")]
#[test]
fn storm_violates_no_invariant_of_an_lww_bucket() {
    let flags = ["--nodes", "5", "--rate", "60", "--deletes", "0.3", "--kind", "lww", "--clients", "12"];
    search_scenario(STORM, "1..2", &flags);
}

/// No packet is lost, but some are very late. A write that is merely in flight must never be repaired.
#[cfg(feature = "long")]
#[test]
fn two_calm_minutes_leave_anti_entropy_nothing_to_repair() {
    let settings = [
        Override::new("test", "duration", "2m"),
        Override::new("test", "rate", 200),
        Override::new("test", "read_repair", "off"),
        Override::new("test", "hinted_handoff", "off"),
        Override::new("test", "consistency", "mixed"),
    ];
    let file = ExperimentFile::parse("calm.toml", include_str!("../../scenarios/calm.toml")).unwrap();
    let spec = file.resolve(&settings).unwrap();
    let mut repairs = RepairTotals::default();
    for seed in 1..=3 {
        let results = spec.experiment(seed).unwrap().verify().unwrap();
        assert_eq!(results.describe_violation(), None, "seed {seed}");
        repairs += RepairTotals::of(results.activity.values());
    }
    assert_eq!(repairs, RepairTotals { rounds: repairs.rounds, ..RepairTotals::default() });
    // Four nodes each run one round per second.
    assert!(repairs.rounds > 3 * 400, "{repairs:?}");
}

#[cfg(feature = "long")]
#[test]
fn same_seed_gives_the_same_run_in_two_processes() {
    let scenario = include_str!("../../scenarios/nemesis.toml")
        .replace("duration = \"120s\"", "duration = \"30s\"")
        .replace("quiet = \"40s\"", "quiet = \"10s\"");
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let path = directory.path().join("short.toml");
    std::fs::write(&path, scenario).expect("a temporary file can be written");
    for seed in 1..=3 {
        let run = |out: &str| {
            let out = directory.path().join(format!("{out}{seed}"));
            let mut command = chinwag();
            command.args([
                "experiment",
                "run",
                "--seed",
                &seed.to_string(),
                "--rate",
                "40",
                "--clients",
                "8",
            ]);
            command.args(["--consistency", "mixed", "--verbose"]);
            let output = command.arg(&path).arg("--out").arg(&out).output();
            let stdout = String::from_utf8(output.expect("the binary can be started").stdout).expect("text");
            let trace =
                stdout.lines().find(|line| line.starts_with("Packet trace hash: ")).map(str::to_owned);
            let results = std::fs::read_dir(&out).expect("results were written").next().expect("one run");
            let history = results.expect("a directory").path().join("history.jsonl");
            (trace.expect("a simulation prints its trace"), std::fs::read(history).expect("a history"))
        };
        let one = run("one");
        let two = run("two");
        assert_eq!(one.0, two.0, "seed {seed}");
        assert!(one.1 == two.1, "seed {seed}: the histories differ");
        assert!(!one.1.is_empty());
    }
}

#[test]
fn trace_is_replayed_without_an_experiment_file() {
    let directory = tempfile::tempdir().unwrap();
    let replay = |rows: &str| {
        std::fs::write(directory.path().join("t.csv"), rows).unwrap();
        let flags =
            ["experiment", "run", "--trace", "t.csv", "--kind", "lww", "--consistency", "one", "--json"];
        chinwag().current_dir(&directory).args(flags).output().unwrap()
    };
    let output = replay("0,a,put,cart,100\n1,b,scan,cart,\n");
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("t.csv, line 2: unknown operation"),
        "{output:?}"
    );

    // The trace outlasts the default duration.
    let output = replay("0,a,put,cart,100\n21,b,get,cart,\n");
    assert!(output.status.success(), "{output:?}");
    let summary: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(summary["operations"] == 2 && summary["stale"]["n"] == 1, "{summary}");
}
