//! Random link faults: the ranges from which the nemesis samples their severity.

use crate::faults::{Bandwidth, GilbertElliott, Latency, LinkFaults};
use crate::random::{RandomStream, below};
use std::num::NonZeroU64;
use std::time::Duration;

/// The maximum number of faults added in one episode.
const FAULTS_MAX: u64 = 3;

/// Returns `faults` with one to three random faults added. The faults are mild enough that QUIC keeps its
/// connections.
pub(super) fn add_random_faults(mut faults: LinkFaults, random: &mut RandomStream) -> LinkFaults {
    for _ in 0..=below(FAULTS_MAX, random.unit()) {
        let kind = below(8, random.unit());
        let severity = random.unit();
        let detail = random.unit();
        match kind {
            0 => faults.drop = permille(5.0, 300.0, severity),
            1 => {
                let enter = permille(1.0, 20.0, severity);
                let leave = permille(50.0, 500.0, detail);
                faults.burst_loss = Some(GilbertElliott { enter, leave, drop: 1.0 });
            }
            2 => {
                let median = Duration::from_millis(log_uniform(2.0, 100.0, severity));
                let sigma = permille(100.0, 1000.0, detail);
                faults.latency = Latency::LogNormal { median, sigma, cap: 10 * median };
            }
            3 => faults.duplicate = permille(5.0, 300.0, severity),
            4 => faults.corrupt = permille(1.0, 50.0, severity),
            5 => {
                faults.reorder = permille(1.0, 100.0, severity);
                faults.reorder_by = Duration::from_millis(log_uniform(1.0, 20.0, detail));
            }
            6 => {
                let bytes_per_second = NonZeroU64::MIN.saturating_add(log_uniform(20e3, 2e6, severity));
                let queue_bytes = log_uniform(8e3, 256e3, detail);
                faults.bandwidth = Some(Bandwidth { bytes_per_second, queue_bytes });
            }
            _ => faults.mtu = usize::try_from(log_uniform(1200.0, 1440.0, severity)).ok(),
        }
    }
    faults
}

/// Maps a uniform value to a log-uniformly distributed integer from `min` to `max`.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the bounds are small and positive"
)]
fn log_uniform(min: f64, max: f64, unit: f64) -> u64 {
    let value = min * libm::exp(libm::log((max / min).max(1.0)) * unit);
    value.round() as u64
}

/// Maps a uniform value to a log-uniformly distributed probability from `min` to `max` thousandths.
fn permille(min: f64, max: f64, unit: f64) -> f64 {
    log_uniform(min, max, unit) as f64 / 1000.0
}
