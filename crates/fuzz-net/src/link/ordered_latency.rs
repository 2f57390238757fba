//! The latency of a link that keeps its packets in order.
//!
//! If each packet drew an independent latency and then waited for the packets before it, the realized latency
//! would grow with the packet rate. Here, the latency is instead a stationary random process in time, which
//! the packets only observe. Like the backlog of a queue with cross traffic, the process jumps up at random
//! and otherwise falls by one second per second, so that no packet overtakes another.
//!
//! Let `F` be the configured distribution function. A packet that is sent `g` after a packet with latency `d`
//! gets the latency `max(d - g, Y)`, where `P(Y <= x) = F(x) / F(x + g)`. That latency is at most `x` with
//! probability `F(x + g) * F(x) / F(x + g) = F(x)`, whatever `g` is. The quotient is a distribution function
//! because every supported `F` is log-concave (Bagnoli and Bergstrom, "Log-concave probability and its
//! applications", 2005). Packets that are far apart get independent latencies.

use std::f64::consts::SQRT_2;
use std::time::Duration;

use crate::faults::{LATENCY_MAX, Latency};

/// The number of bisection steps, which gives a precision of about five digits.
const BISECTION_STEPS: u32 = 16;

/// The state of the process.
#[derive(Clone, Debug, Default)]
pub(super) struct OrderedLatency {
    /// The time of the last packet in nanoseconds, and the random part of its latency in seconds.
    last: Option<(u64, f64)>,
}

impl OrderedLatency {
    /// Returns the latency of a packet that is sent at `now_ns`. `uniform` is a random value in `[0, 1)`.
    pub(super) fn sample(&mut self, latency: &Latency, now_ns: u64, uniform: f64) -> Duration {
        let mut next = |scale: Duration, distribution: &dyn Fn(f64) -> f64| {
            self.next(now_ns, uniform, scale.as_secs_f64(), distribution)
        };
        // A cap is applied to the value of the process, because a capped distribution is not log-concave.
        let sample = match *latency {
            Latency::Fixed(latency) => latency,
            Latency::Uniform { min, max } => {
                min.saturating_add(next(max.saturating_sub(min), &|x| x.min(1.0)))
            }
            Latency::LogNormal { median, sigma, cap } if sigma > 0.0 => {
                next(median, &|x| libm::erfc(-libm::log(x) / (sigma * SQRT_2)) / 2.0).min(cap)
            }
            Latency::LogNormal { median, .. } => median,
            Latency::Exponential { min, mean, cap } => {
                min.saturating_add(next(mean, &|x| -libm::expm1(-x))).min(cap)
            }
        };
        sample.min(LATENCY_MAX)
    }

    /// Advances the process, whose distribution function at `x` seconds is `distribution(x / scale)`.
    fn next(&mut self, now_ns: u64, uniform: f64, scale: f64, distribution: &dyn Fn(f64) -> f64) -> Duration {
        if scale == 0.0 {
            return Duration::ZERO;
        }
        let (gap, last) = self
            .last
            .map_or((f64::INFINITY, 0.0), |(at_ns, last)| (now_ns.saturating_sub(at_ns) as f64 / 1e9, last));
        let is_below_sample = |x: f64| distribution(x / scale) < uniform * distribution((x + gap) / scale);
        let seconds = first_false((last - gap).max(0.0), scale, is_below_sample);
        self.last = Some((now_ns, seconds));
        Duration::try_from_secs_f64(seconds).unwrap_or(LATENCY_MAX)
    }
}

/// Returns the least number of seconds from `low` on for which the monotonic `predicate` is false. `guess` is
/// positive, and has the order of magnitude of the result.
fn first_false(mut low: f64, guess: f64, predicate: impl Fn(f64) -> bool) -> f64 {
    if !predicate(low) {
        return low;
    }
    let mut high = guess.max(low);
    while high < LATENCY_MAX.as_secs_f64() && predicate(high) {
        low = high;
        high *= 2.0;
    }
    for _ in 0..BISECTION_STEPS {
        let middle = low.midpoint(high);
        if predicate(middle) { low = middle } else { high = middle }
    }
    high
}
