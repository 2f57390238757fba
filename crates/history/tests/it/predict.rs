//! Tests of the predictions against the published results, and against longer runs of the same model where
//! those are known to be more accurate.

use chinwag_history::predict::{CoordinatorModel, LatencyFit, PbsPrediction, PredictError, predict};

/// Enough trials for the heavy tails of the `lnkd-disk` and `ymmr` fits: the 99.9th percentile then has an
/// error of about 1 %.
const HEAVY_TAIL_TRIALS: usize = 4_000_000;

fn published(name: &str, choices: &[(usize, usize)], trials: usize) -> Vec<PbsPrediction> {
    predict(&name.parse().unwrap(), CoordinatorModel::Separate, 3, choices, trials, 1).unwrap()
}

fn near(what: &str, found: f64, expected: f64, within: f64) {
    assert!((found - expected).abs() <= within, "{what}: {found} is not {expected} within {within}");
}

#[cfg(feature = "long")]
#[test]
fn immediate_freshness_matches_paper() {
    let known = [("lnkd-ssd", 0.974), ("lnkd-disk", 0.439), ("ymmr", 0.893), ("wan", 0.33)];
    for (name, fresh) in known {
        near(name, published(name, &[(1, 1)], 200_000)[0].fresh_immediately, fresh, 0.01);
    }
    near("disk at 10 ms", published("lnkd-disk", &[(1, 1)], 200_000)[0].fresh_at(10.0), 0.925, 0.01);
}

#[cfg(feature = "long")]
#[test]
fn time_to_three_nines_matches_long_runs() {
    let choices = [(1, 1), (1, 2), (2, 1)];
    let known = [
        ("lnkd-ssd", HEAVY_TAIL_TRIALS / 4, vec![1.97]),
        ("lnkd-disk", HEAVY_TAIL_TRIALS, vec![52.0, 48.0, 14.0]),
        ("ymmr", HEAVY_TAIL_TRIALS, vec![1464.0, 1438.0, 215.0]),
        ("wan", HEAVY_TAIL_TRIALS / 4, vec![116.0]),
    ];
    for (name, trials, times) in known {
        let predicted = published(name, &choices[..times.len()], trials);
        for (prediction, time) in predicted.iter().zip(times) {
            let what = format!("{name} at R = {}, W = {}", prediction.r, prediction.w);
            near(&what, prediction.fresh_after[2].t_ms, time, 0.02 * time);
        }
    }
}

#[cfg(feature = "long")]
#[test]
fn latencies_match_paper() {
    let disk = &published("lnkd-disk", &[(1, 1), (2, 2)], 500_000);
    let all = disk.iter().flat_map(|prediction| [prediction.read_p99_9_ms, prediction.write_p99_9_ms]);
    for (found, expected) in all.zip([0.66, 10.99, 1.64, 20.96]) {
        near("a latency", found, expected, 0.04 * expected);
    }
}

#[cfg(feature = "long")]
#[test]
fn exponential_delays_match_known_results() {
    let slow =
        &predict(&LatencyFit::exponential(10.0, 1.0), CoordinatorModel::Separate, 3, &[(1, 1)], 200_000, 3)
            .unwrap()[0];
    near("slow writes at once", slow.fresh_immediately, 0.419, 0.01);
    near("slow writes, three nines", slow.fresh_after[2].t_ms, 63.9, 0.05 * 63.9);
    let fast =
        &predict(&LatencyFit::exponential(0.25, 1.0), CoordinatorModel::Separate, 3, &[(1, 1)], 200_000, 3)
            .unwrap()[0];
    near("fast writes at once", fast.fresh_immediately, 0.943, 0.01);
}

#[test]
fn strict_quorums_are_fresh_and_partial_quorums_match_overlap_probability() {
    let choices = [(2, 2), (1, 3), (3, 1), (1, 1), (1, 2)];
    let found =
        predict(&LatencyFit::exponential(5.0, 2.0), CoordinatorModel::Separate, 3, &choices, 20_000, 1)
            .unwrap();
    for strict in &found[..3] {
        assert_eq!((strict.fresh_immediately, strict.misses_last[0]), (1.0, 0.0), "{strict:?}");
    }
    near("2 of 3", found[3].misses_last[0], 2.0 / 3.0, 1e-12);
    near("4 of 9", found[3].misses_last[1], 4.0 / 9.0, 1e-12);
    near("1 of 3", found[4].misses_last[0], 1.0 / 3.0, 1e-12);
    assert!(found[3].fresh_at(0.0) <= found[3].fresh_at(5.0) && found[3].fresh_at(1e9) == 1.0);
}

#[test]
fn invalid_parameters_are_rejected() {
    let fit = LatencyFit::exponential(1.0, 1.0);
    assert_eq!(
        predict(&fit, CoordinatorModel::Separate, 16, &[], 1, 1).unwrap_err(),
        PredictError::Replicas(16)
    );
    let error = predict(&fit, CoordinatorModel::Separate, 3, &[(1, 4)], 1, 1).unwrap_err();
    assert_eq!(error.to_string(), "W is 4, but must be from 1 to N (3)");
    assert_eq!(
        predict(&fit, CoordinatorModel::Separate, 3, &[(1, 1)], 300, 1).unwrap_err(),
        PredictError::TooFewTrials(300)
    );
    assert!("lnkd".parse::<LatencyFit>().is_err());
}
