//! Simulations of the three-region example.

use chinwag_history::explain::CauseKind;
use chinwag_history::metrics::{MetricsSettings, measure};
use chinwag_observer::spec::{ExperimentFile, Override};
use chinwag_observer::summary::{RunDetails, RunSummary};

use super::*;

const THREE_REGIONS: &str = include_str!("../../../../../scenarios/three-regions.toml");

const ISOLATE_EUROPE: &str = r#"
    [[step]]
    at = "1s"
    partition = [["europe"], ["us-east", "us-west"]]
    [[step]]
    at = "8s"
    heal = true
"#;

/// Simulates `text` for eight seconds with strict quorums, after applying the TOML table `settings`.
fn simulate(text: &str, settings: &str) -> (ExperimentResults, RunSummary) {
    let defaults = "duration = '8s'\nr = 'local_quorum'\nstrict = true\nrecords = 2";
    let settings = [defaults, settings].into_iter().flat_map(|text| text.parse::<toml::Table>().unwrap());
    let overrides: Vec<_> = settings.map(|(path, value)| Override::new("test", &path, value)).collect();
    let spec = ExperimentFile::parse("test.toml", text).unwrap().resolve(&overrides).unwrap();
    let results = spec.experiment(1).unwrap().simulate(RunOptions::default()).unwrap();
    assert_eq!(results.violations, []);
    let metrics = measure(&results.compact_history, &MetricsSettings::default());
    let details = RunDetails { region_bytes: results.region_bytes.clone(), ..RunDetails::default() };
    let summary = RunSummary::new(&results.history, metrics, details);
    (results, summary)
}

#[cfg(feature = "long")]
#[test]
fn local_quorum_has_local_latency_and_is_stale_by_the_one_way_delay() {
    let one_region = "regions = [{ name = 'only', nodes = 3 }]\nrtt_ms = [[2]]\nn = 3\nr = 'quorum'";
    let baseline = simulate(THREE_REGIONS, one_region).1.latency.reads;
    let (_, summary) = simulate(THREE_REGIONS, "rate = 200");
    assert_eq!(summary.regions.len(), 3);
    for reader in &summary.regions {
        let ratio = reader.latency.reads.mean_ms.unwrap() / baseline.mean_ms.unwrap();
        assert!((0.8..=1.2).contains(&ratio), "{ratio}");
        for (missed, rtt_ms) in reader.stale_by_writer.iter().zip(&reader.region.rtt_ms) {
            if missed.writer == reader.region.name {
                assert_eq!(missed.stale.count, 0);
            } else {
                // The acknowledgement and the read's own request take about 6 ms of the write's one-way delay.
                let margin_ms = rtt_ms / 2.0 - missed.max_age_ms.unwrap();
                assert!((0.0..10.0).contains(&margin_ms), "{}: {missed:?}", reader.region.name);
            }
        }
    }

    assert!(summary.predictions.reads.iter().all(|it| !it.faults));
    let causes: Vec<_> = summary.worst_reads.iter().map(|it| it.cause.kind).collect();
    assert_eq!(causes, [CauseKind::InFlight]);
    assert!(summary.region_bytes.concat().iter().all(|&bytes| bytes > 0));
    for output in [chinwag_observer::table::table(&summary), chinwag_observer::report::report(&summary)] {
        assert!(output.contains("us-west") && !output.contains("last heal"));
    }
    assert_eq!(serde_json::from_str::<RunSummary>(&summary.to_json()).unwrap(), summary);
}

#[cfg(feature = "long")]
#[test]
fn an_isolated_region_serves_local_quorums_but_not_global_ones() {
    let text = format!("{THREE_REGIONS}{ISOLATE_EUROPE}");
    let (_, local) = simulate(&text, "duration = '20s'\nrate = 20");
    assert_eq!(local.unknown + local.rejected, 0);
    let missed_in_europe = &local.regions[2].stale_by_writer;
    assert!(missed_in_europe[0].max_age_ms > Some(5000.0));
    assert_eq!(missed_in_europe[2].stale.count, 0);

    let (_, global) = simulate(&text, "duration = '20s'\nrate = 20\nr = 'quorum'");
    let has_failures = global.regions.iter().map(|region| region.unknown + region.rejected > 0);
    assert_eq!(Vec::from_iter(has_failures), [false, false, true]);
}

#[test]
fn clients_follow_the_shares_and_stay_in_their_region() {
    let text = r#"
        step = [{ at = "1s", crash = "node3" }, { at = "3s", restart = "node3" }]
        workload = { clients = 8, rate = 40, routing = "random" }
        [topology]
        regions = [
            { name = "a", nodes = 3, client_share = 3 },
            { name = "b", nodes = 1 },
            { name = "c", nodes = 1, client_share = 0 },
        ]
        rtt_ms = [[2, 20, 20], [20, 2, 20], [20, 20, 2]]
    "#;
    let (results, summary) = simulate(text, "duration = '4s'\nrecords = 32");
    let sessions = summary.regions.iter().map(|metrics| {
        let local = results.history.operations.iter().filter(|it| metrics.region.contains(&it.node));
        local.map(|it| it.session % 8).collect::<BTreeSet<_>>().len()
    });
    assert_eq!(Vec::from_iter(sessions), [6, 2, 0]);
    let has_failures = summary.regions.iter().map(|region| region.unknown + region.rejected > 0);
    assert_eq!(Vec::from_iter(has_failures), [false, true, false]);
}
