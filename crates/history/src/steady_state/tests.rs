//! Tests that trends are detected, and that the false positive rate is as specified.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{SteadyStateTest, SteadyStateVerdict, Z_MAX, mann_kendall};
use crate::compact::CompactHistory;
use crate::history::{ConsistencyLevel, History, Operation, OperationKind, OperationOutcome};

const MS: u64 = 1_000_000;

/// Builds one operation per millisecond for two seconds. Operation `i` takes `latency(i)` milliseconds.
fn history(latency: impl Fn(u64) -> f64, measured_from: u64) -> History {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a latency of a test")]
    let nanos = |ms: f64| (ms * 1e6) as u64;
    let operation = |i: u64| {
        let mut operation = Operation::new(i, 0, "a", OperationKind::Get, ConsistencyLevel::One, "k");
        (operation.intended, operation.sent) = (i * MS, i * MS);
        operation.done = Some(i * MS + nanos(latency(i)));
        operation.outcome = OperationOutcome::NotFound;
        operation
    };
    History {
        measured_from_ns: measured_from,
        operations: (0..2000).map(operation).collect(),
        ..History::default()
    }
}

fn noise(i: u64) -> f64 {
    StdRng::seed_from_u64(i).random()
}

#[test]
fn trend_is_distinguished_from_noise() {
    assert_eq!(
        SteadyStateTest::run(&CompactHistory::from_history(&history(noise, 0))).verdict,
        SteadyStateVerdict::Steady
    );
    let rising =
        SteadyStateTest::run(&CompactHistory::from_history(&history(|i| noise(i) + i as f64 / 2000.0, 0)));
    assert_eq!(rising.verdict, SteadyStateVerdict::NotSteady);
    assert!(rising.latency_z.unwrap() > Z_MAX);
    let falling = SteadyStateTest::run(&CompactHistory::from_history(&history(
        |i| noise(i) + 1.0 - i as f64 / 2000.0,
        0,
    )));
    assert!(falling.latency_z.unwrap() < -Z_MAX);
}

#[test]
fn warm_up_is_ignored() {
    let warming_up = |i: u64| if i < 600 { 9.0 - i as f64 / 100.0 } else { noise(i) };
    assert_eq!(
        SteadyStateTest::run(&CompactHistory::from_history(&history(warming_up, 0))).verdict,
        SteadyStateVerdict::NotSteady
    );
    assert_eq!(
        SteadyStateTest::run(&CompactHistory::from_history(&history(warming_up, 600 * MS))).verdict,
        SteadyStateVerdict::Steady
    );
    assert_eq!(
        SteadyStateTest::run(&CompactHistory::from_history(&history(noise, 1900 * MS))),
        SteadyStateTest::default()
    );
    assert_eq!(SteadyStateTest::run(&CompactHistory::default()).verdict, SteadyStateVerdict::TooShort);
}

#[test]
fn falling_throughput_is_not_steady() {
    let mut degrading = history(|_| 1.0, 0);
    for operation in &mut degrading.operations {
        if noise(operation.id) < operation.id as f64 / 2000.0 {
            operation.outcome = OperationOutcome::Rejected { reason: String::new() };
        }
    }
    let found = SteadyStateTest::run(&CompactHistory::from_history(&degrading));
    assert_eq!((found.verdict, found.latency_z), (SteadyStateVerdict::NotSteady, Some(0.0)));
    assert!(found.throughput_z.unwrap() < -Z_MAX);
}

/// From Gilbert, "Statistical Methods for Environmental Pollution Monitoring" (1987), section 16.4: a
/// strictly increasing series of length n has S = n(n-1)/2.
#[test]
fn z_score_matches_textbook() {
    let rising: Vec<f64> = (0..10).map(f64::from).collect();
    let expected = 44.0 / f64::sqrt(10.0 * 9.0 * 25.0 / 18.0);
    assert!((mann_kendall(&rising) - expected).abs() < 1e-12);
    // One tie of two: S = 5, variance (4*3*13 - 2*1*9)/18.
    let expected = 4.0 / f64::sqrt((156.0 - 18.0) / 18.0);
    assert!((mann_kendall(&[1.0, 2.0, 2.0, 3.0]) - expected).abs() < 1e-12);
    assert_eq!(mann_kendall(&[1.0; 5]), 0.0);
}

/// Each of the two series must have a false positive rate of about 0.5 %, for a combined rate of 1 %.
#[test]
fn false_positive_rate_matches_significance_level() {
    let mut rng = StdRng::seed_from_u64(5);
    let mut alarm = |_: &u32| {
        let series: [f64; 20] = std::array::from_fn(|_| rng.random());
        mann_kendall(&series).abs() > Z_MAX
    };
    let alarms = (0..20_000).filter(|trial| alarm(trial)).count();
    assert!((50..=130).contains(&alarms), "{alarms} of 20000");
}
