//! Tests of experiment files and treatments: levels do not influence each other, the demo shows the trade-off,
//! and the shipped schema matches the parser.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::process::{CommandOutput, Process, chinwag, satisfied, wait_until};

pub(crate) async fn run(directory: &TempDir, line: &str) -> CommandOutput {
    CommandOutput::run(chinwag().current_dir(directory).args(line.split(' ')), &[]).await
}

fn only_run(directory: &TempDir, out: &str) -> PathBuf {
    std::fs::read_dir(directory.path().join(out)).unwrap().next().unwrap().unwrap().path()
}

#[cfg(feature = "long")]
#[tokio::test]
async fn results_of_a_level_do_not_depend_on_the_other_levels() {
    let directory = TempDir::new().unwrap();
    let text = "duration = '4s'\nlinks = { latency = '50ms', drop = 0.01 }\nworkload.rate = 50\n\
                nemesis = { quiet = '1s', crash = { per_minute = 60, mean = '300ms' } }";
    std::fs::write(directory.path().join("far.toml"), text).unwrap();
    run(&directory, "experiment run far.toml --consistency one --out alone").await.text();
    let together = run(
        &directory,
        "experiment run far.toml --consistency strict_quorum,one --jobs 2 --out together --json",
    )
    .await;
    for file in ["history.jsonl", "summary.json", "report.html"] {
        let alone = std::fs::read(only_run(&directory, "alone").join(file)).unwrap();
        let listed = std::fs::read(only_run(&directory, "together").join("one").join(file)).unwrap();
        assert!(alone == listed, "{file} differs");
    }
    let treatments = &together.json()["treatments"];
    assert!(treatments[0]["events"].as_array().unwrap().len() > 1);
    assert_eq!(treatments[0]["events"], treatments[1]["events"], "both levels get the same faults");

    assert_eq!(run(&directory, "experiment report together --format json").await.text(), together.text());
    run(&directory, "experiment report together --format hdr")
        .await
        .assert_failed(2, &["2 runs", "--consistency"]);
    let explained = run(&directory, "experiment explain together").await;
    assert!(explained.stderr.contains("only the history of strict_quorum; for one,"), "{explained:?}");
}

#[cfg(feature = "long")]
#[tokio::test]
async fn demo_shows_the_trade_off_on_one_screen() {
    let directory = TempDir::new().unwrap();
    let output = run(&directory, "demo").await;
    let text = output.text();
    assert!(text.lines().count() <= 24 && text.lines().all(|line| line.len() <= 100), "{text}");
    assert!(text.contains("With `strict_quorum`, no read was stale"), "{text}");

    let summary = run(&directory, "experiment report --format json").await.json();
    let [one, sloppy, strict, bounded] =
        [0, 1, 2, 3].map(|index| &summary["treatments"][index]["results"]["all_seeds"]["whole_run"]);
    let count = |value: &Value| value.as_u64().unwrap();
    let failed = |run: &Value| count(&run["failed"]["count"]);
    assert!(count(&one["stale"]["count"]) > 0 && count(&sloppy["stale"]["count"]) > 0, "{text}");
    assert_eq!(count(&strict["stale"]["count"]), 0);
    assert!(failed(one) * 100 < count(&one["failed"]["n"]), "clients fail over: {text}");
    assert!(failed(strict) > failed(sloppy), "{text}");
    let stalest_ms = |run: &Value| run["stalest_ms"]["value"].as_f64().unwrap();
    assert!(stalest_ms(bounded) <= 500.0 && stalest_ms(one) > 500.0, "{text}");
    assert!(text.contains("stalest read") && text.contains("6 keys, 30 operations per second"), "{text}");
    assert_eq!(text.matches("14-17 s: network partition").count(), 2, "{text}");
    let full = run(&directory, "experiment report --html copy.html").await;
    assert!(text.lines().skip(1).take(18).all(|line| full.text().contains(line)), "{}", full.text());
    assert!(std::fs::read_to_string(directory.path().join("copy.html")).unwrap().contains("17-20 s: healed"));
    assert!(text.contains("seeds 42 to 46") && text.contains("95 % confidence intervals"), "{text}");
    assert!(only_run(&directory, "chinwag-out").join("one/history-46.jsonl").exists());

    // The terminal, the report and the summary use the names that --consistency accepts.
    let levels = ["one", "quorum", "strict_quorum", "quorum_within_500ms"];
    assert!(text.lines().any(|line| line.split_whitespace().skip(4).eq(levels)), "{text}");
    let page = std::fs::read_to_string(only_run(&directory, "chinwag-out").join("report.html")).unwrap();
    for (index, level) in levels.into_iter().enumerate() {
        assert_eq!(summary["treatments"][index]["treatment"], level);
        assert!(page.contains(&format!("<code>{level}</code>")), "the conclusion names {level}");
        assert!(page.contains(&format!(">{level}</a></th>")), "the table of results names {level}");
    }

    let comparison = run(&directory, "experiment compare chinwag-out --json").await.json();
    let mut differences = comparison["groups"][0]["differences"].as_array().unwrap().iter();
    let stale = differences.find(|it| it["run"] == "strict_quorum" && it["measure"] == "stale").unwrap();
    assert_eq!(stale["verdict"], "lower");
}

#[tokio::test]
async fn mistake_is_reported_before_anything_runs() {
    let directory = TempDir::new().unwrap();
    std::fs::write(directory.path().join("typo.toml"), "[replication]\nkind = 'lwww'").unwrap();
    run(&directory, "experiment run typo.toml").await.assert_failed(2, &["typo.toml, line 2", "`siblings`"]);
    run(&directory, "experiment run --reads 2").await.assert_failed(2, &["--reads", "from 0 to 1"]);
    assert!(!directory.path().join("chinwag-out").exists());
}

/// Bailis et al. (2012), section 5.6, give these probabilities of a fresh read immediately after a write.
#[cfg(feature = "long")]
#[tokio::test]
async fn published_fits_reproduce_their_paper_without_further_flags() {
    let directory = TempDir::new().unwrap();
    for flags in ["", " --coordinator random_replica"] {
        let fits = run(&directory, &format!("experiment predict --r 1 --w 1 --trials 50000 --json{flags}"))
            .await
            .json();
        for (index, published) in [0.974, 0.439, 0.893, 0.33].into_iter().enumerate() {
            let prediction = &fits[index]["predictions"][0];
            assert!(
                (prediction["fresh_immediately"].as_f64().unwrap() - published).abs() < 0.01,
                "{prediction}"
            );
            assert!(prediction["write_p99_9_ms"].as_f64() > Some(0.5), "{prediction}");
        }
    }
}

#[cfg(feature = "long")]
#[tokio::test]
async fn each_preset_works_in_each_command_and_states_its_limits() {
    let directory = TempDir::new().unwrap();
    for (store, setting) in
        [("garage", "no hinted handoff"), ("couchdb", "every 5s"), ("cassandra", "hint window of 3h")]
    {
        for command in
            ["run", "sweep quiet --seeds 2 --no-cache", "advise --fresh 50% --within 50ms --no-cache"]
        {
            let line = format!("experiment {command} --like {store} --read-repair off --duration 1s");
            let output = run(&directory, &line).await;
            for expected in [setting, "no read repair", "leaves out"] {
                assert!(output.text().contains(expected), "{line}: {}", output.text());
            }
        }
    }
    for (flags, expected) in [
        ("--like riak", "choose garage"),
        ("--like garage --guarantee causal", "without --like"),
        ("--like cassandra --kind siblings", "--like cassandra, which sets `timestamps`"),
        ("--like garage --store redis", "without --store"),
    ] {
        run(&directory, &format!("experiment run {flags}")).await.assert_failed(2, &[expected]);
    }
}

#[tokio::test]
async fn shipped_schema_is_current() {
    let directory = TempDir::new().unwrap();
    let is_current = run(&directory, "generate schema").await.text()
        == include_str!("../../scenarios/experiment.schema.json");
    assert!(is_current, "run `chinwag generate schema > scenarios/experiment.schema.json`");
}

#[cfg(feature = "long")]
#[tokio::test]
async fn shipped_schema_accepts_the_shipped_experiments() {
    let scenarios = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let schema = scenarios.join("experiment.schema.json");
    let directory = TempDir::new().unwrap();
    let validate = async |files: &[PathBuf]| {
        CommandOutput::run(Command::new("check-jsonschema").arg("--schemafile").arg(&schema).args(files), &[])
            .await
    };
    let mut files = crate::documentation::files(&scenarios);
    files.retain(|path| path.extension().is_some_and(|extension| extension == "toml"));
    validate(&files).await.text();
    let typo = directory.path().join("typo.toml");
    std::fs::write(&typo, "workload.rte = 1").unwrap();
    assert_eq!(validate(&[typo]).await.code, Some(1));
}

#[cfg(feature = "long")]
#[tokio::test]
async fn closed_loop_ends_although_its_requests_fail_instantly() {
    let directory = TempDir::new().unwrap();
    let text = "duration = '14s'\ntopology.nodes = 3\n\
                step = [{ at = '100ms', crash = 'node0' }, { at = '13s', restart = 'node0' }]";
    std::fs::write(directory.path().join("down.toml"), text).unwrap();
    let line =
        "experiment run down.toml --consistency one --closed --think 0s --clients 1 --routing pinned --json";
    let summary = run(&directory, line).await.json();
    assert!(summary["rejected"].as_u64().unwrap() > 100, "{}", summary["rejected"]);
}

#[tokio::test]
async fn interrupted_experiment_keeps_its_finished_runs() {
    let directory = TempDir::new().unwrap();
    std::fs::write(directory.path().join("calm.toml"), "duration = '2s'\nworkload.rate = 20").unwrap();
    let line = "experiment run calm.toml --live --consistency one,quorum,strict_quorum,all --out .";
    let mut process = Process::spawn(chinwag().current_dir(&directory).args(line.split(' ')));
    let exists = |name: &str| {
        std::fs::read_dir(&directory).unwrap().any(|run| run.unwrap().path().join(name).exists())
    };
    wait_until("the first run has finished", async || satisfied(exists("one/summary.json"), ())).await;
    process.signal("TERM");
    wait_until("the command has exited", async || satisfied(process.try_wait().is_some(), ())).await;
    assert!(exists("one/history.jsonl") && exists("one/report.html"));
    assert!(!exists("all") && !exists("summary.json"));
}

#[tokio::test]
async fn simulated_treatments_run_at_once_and_leave_no_files_when_interrupted() {
    let directory = TempDir::new().unwrap();
    let line = "experiment run --duration 1h --consistency one,quorum --jobs 2 --out .";
    let mut process = Process::spawn(chinwag().current_dir(&directory).args(line.split(' ')));
    let runs = || std::fs::read_dir(&directory).unwrap().map(|run| run.unwrap().path());
    let has_started = |treatment| runs().any(|run| run.join(treatment).join("history.jsonl").exists());
    wait_until("both runs have started", async || satisfied(has_started("one") && has_started("quorum"), ()))
        .await;
    process.signal("INT");
    wait_until("the command has exited", async || satisfied(process.try_wait().is_some(), ())).await;
    assert_eq!(process.try_wait().unwrap().code(), Some(2));
    assert_eq!(runs().next(), None);
}
