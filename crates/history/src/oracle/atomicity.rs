//! The reference implementation of the atomicity checks: an exhaustive search over all orders of a few calls.

use crate::atomicity::search::{SearchResult, search};
use crate::atomicity::{
    AFTER_ALL, BEFORE_ALL, KeyClusters, RegisterAction, RegisterCall, TimeNs, ZoneConflict,
};
use crate::check::{CheckMetric, NoAppends};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// The exclusive upper bound on the duration of a call from [`random_calls`].
const CALL_TIME_MAX: TimeNs = 12;

/// Generates up to `max` reads and writes of unique values in a short time span. Some writes have an unknown
/// outcome, and some reads return values that are written only later.
pub(crate) fn random_calls(rng: &mut StdRng, max: u64) -> Vec<RegisterCall> {
    let count = rng.random_range(2..=max);
    let mut written = 0;
    let mut calls: Vec<RegisterCall> = (1..=count)
        .map(|id| {
            let start = rng.random_range(0..30);
            let end = start + rng.random_range(0..CALL_TIME_MAX);
            if rng.random_bool(0.5) {
                written += 1;
                let end = if rng.random_bool(0.1) { AFTER_ALL } else { end };
                RegisterCall { id, start, end, action: RegisterAction::Write(written) }
            } else {
                RegisterCall { id, start, end, action: RegisterAction::Read(0) }
            }
        })
        .collect();
    for call in &mut calls {
        if let RegisterAction::Read(value) = &mut call.action {
            *value = rng.random_range(0..=written);
        }
    }
    calls
}

/// Returns true if, in some order consistent with real time, every read returns one of the last `k` writes.
/// The initial value counts as the first write. Calls with an unknown outcome may be omitted.
pub(crate) fn is_k_atomic(calls: &[RegisterCall], k: usize) -> bool {
    assert!(calls.len() <= 16, "every order is tried");
    let initial = vec![0];
    extend(calls, k, &mut vec![false; calls.len()], &initial)
}

fn extend(calls: &[RegisterCall], k: usize, placed: &mut Vec<bool>, written: &[u32]) -> bool {
    let open = |index: &usize| !placed[*index];
    if (0..calls.len()).filter(open).all(|index| calls[index].end >= AFTER_ALL) {
        return true;
    }
    for index in (0..calls.len()).filter(open).collect::<Vec<_>>() {
        // Every call that ended before this one began must come first.
        if (0..calls.len()).any(|other| !placed[other] && calls[other].end < calls[index].start) {
            continue;
        }
        let mut written = written.to_vec();
        match calls[index].action {
            RegisterAction::Write(value) => written.push(value),
            RegisterAction::Read(value) if written.iter().rev().take(k).any(|&last| last == value) => {}
            _ => continue,
        }
        placed[index] = true;
        let found = extend(calls, k, placed, &written);
        placed[index] = false;
        if found {
            return true;
        }
    }
    false
}

/// Returns the smallest γ such that the calls are atomic when each is extended by γ/2 on both sides.
pub(crate) fn least_gamma(calls: &[RegisterCall]) -> TimeNs {
    // Times are doubled, so that γ/2 is an integer.
    let stretched = |gamma: TimeNs| -> Vec<RegisterCall> {
        let end = |call: &RegisterCall| if call.end >= AFTER_ALL { AFTER_ALL } else { call.end * 2 + gamma };
        calls
            .iter()
            .map(|call| RegisterCall { start: call.start * 2 - gamma, end: end(call), ..*call })
            .collect()
    };
    smallest_sufficient(|gamma| is_k_atomic(&stretched(gamma), 1)).unwrap_or(AFTER_ALL)
}

/// Returns the smallest δ such that the calls are atomic when reads start δ earlier, or [`AFTER_ALL`] if
/// there is none.
pub(crate) fn least_delta(calls: &[RegisterCall]) -> TimeNs {
    let moved = |delta: TimeNs| -> Vec<RegisterCall> {
        let start = |call: &RegisterCall| match call.action {
            RegisterAction::Read(_) => call.start.max(BEFORE_ALL) - delta,
            _ => call.start,
        };
        calls.iter().map(|call| RegisterCall { start: start(call), ..*call }).collect()
    };
    smallest_sufficient(|delta| is_k_atomic(&moved(delta), 1)).unwrap_or(AFTER_ALL)
}

/// Finds the smallest amount that satisfies a monotone predicate, by binary search. Returns `None` if even
/// 64, which exceeds the length of any history from [`random_calls`], does not.
fn smallest_sufficient(is_enough: impl Fn(TimeNs) -> bool) -> Option<TimeNs> {
    let mut low = 0;
    let mut high = 64;
    if !is_enough(high) {
        return None;
    }
    while low < high {
        let middle = (low + high) / 2;
        (low, high) = if is_enough(middle) { (low, middle) } else { (middle + 1, high) };
    }
    Some(low)
}

/// Compares the zone-based checks and the linearizability search with exhaustive search on a few random
/// calls. Returns whether they agree, per metric.
pub(super) fn compare(seed: u64) -> Vec<(CheckMetric, bool)> {
    let calls = random_calls(&mut StdRng::seed_from_u64(seed), 7);
    let Ok(clusters) = KeyClusters::from_calls(&calls) else { return Vec::new() };
    let amount_of = |conflict: Option<ZoneConflict>| conflict.map_or(0, |conflict| conflict.amount_ns);
    let is_atomic = is_k_atomic(&calls, 1);
    let searched = search(&calls, &mut NoAppends, 1_000_000) == SearchResult::Linearizable;
    vec![
        (CheckMetric::Gamma, amount_of(clusters.gamma()) == least_gamma(&calls)),
        (CheckMetric::Delta, amount_of(clusters.delta()) == least_delta(&calls)),
        (CheckMetric::TwoAtomicity, clusters.is_two_atomic() == is_k_atomic(&calls, 2)),
        (CheckMetric::Linearizability, searched == is_atomic && clusters.gamma().is_none() == is_atomic),
    ]
}
