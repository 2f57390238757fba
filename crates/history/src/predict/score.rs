//! Error measures for predictions, and the error expected from sampling noise alone.

/// Returns the root mean square, or `None` if there are no values.
pub(super) fn root_mean_square(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let (sum, n) = values.into_iter().fold((0.0, 0u64), |(sum, n), value| (sum + value * value, n + 1));
    (n > 0).then(|| libm::sqrt(sum / n as f64))
}

/// Returns the standard error of a proportion measured in `n` independent trials with the given probability.
pub(super) fn standard_error(probability: f64, n: u64) -> f64 {
    libm::sqrt(probability * (1.0 - probability) / n as f64)
}

/// Returns a quantile of sorted samples, interpolating linearly between distinct values. Times from a coarse
/// clock are thus treated as evenly spread within each tick.
pub(super) fn quantile(ascending: &[f64], fraction: f64) -> Option<f64> {
    let wanted = fraction.clamp(0.0, 1.0) * ascending.len() as f64;
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a rank among samples")]
    let rank = (libm::ceil(wanted) as usize).clamp(1, ascending.len().max(1));
    let value = *ascending.get(rank - 1)?;
    let below = ascending.partition_point(|sample| *sample < value);
    let Some(previous) = below.checked_sub(1).and_then(|last| ascending.get(last)) else {
        return Some(value);
    };
    let ties = ascending[below..].partition_point(|sample| *sample <= value);
    Some(previous + (value - previous) * (wanted - below as f64) / ties as f64)
}

/// Returns the quantiles at which latencies are compared: every percentile from 1 to 99, and 99.9.
pub(super) fn percentiles() -> impl Iterator<Item = f64> {
    (1..100).map(|percent| f64::from(percent) / 100.0).chain([0.999])
}

/// Returns the RMSE between predicted and measured quantiles, and the RMSE expected from sampling noise
/// (Woodruff, 1952), both divided by the range of the measured quantiles. Both inputs must be sorted. Returns
/// `None` if there are no samples or the range is 0.
pub(super) fn normalized_rmse(measured: &[f64], predicted: &[f64]) -> Option<(f64, f64)> {
    let range = quantile(measured, 0.999)? - quantile(measured, 0.01)?;
    if range <= 0.0 {
        return None;
    }
    let error =
        percentiles().map(|fraction| Some(quantile(predicted, fraction)? - quantile(measured, fraction)?));
    let noise = percentiles().map(|fraction| {
        let one = standard_error(fraction, measured.len() as u64);
        Some((quantile(predicted, fraction + one)? - quantile(predicted, fraction - one)?) / 2.0)
    });
    let error: Option<Vec<f64>> = error.collect();
    let noise: Option<Vec<f64>> = noise.collect();
    Some((root_mean_square(error?)? / range, root_mean_square(noise?)? / range))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn near(found: f64, expected: f64) {
        assert!((found - expected).abs() < 1e-12, "{found} is not {expected}");
    }

    #[test]
    fn quantile_interpolates_between_distinct_values() {
        let ticks = [1.0, 1.0, 2.0, 2.0, 2.0, 2.0, 4.0, 4.0];
        for (fraction, expected) in
            [(0.0, 1.0), (0.25, 1.0), (0.375, 1.25), (0.75, 2.0), (0.875, 3.0), (1.0, 4.0)]
        {
            near(quantile(&ticks, fraction).unwrap(), expected);
        }
        assert_eq!(quantile(&[], 0.5), None);
    }

    #[test]
    fn normalized_rmse_equals_relative_shift() {
        let measured: Vec<f64> = (0..1000).map(f64::from).collect();
        let shifted: Vec<f64> = measured.iter().map(|latency| latency + 98.9).collect();
        near(normalized_rmse(&measured, &measured).unwrap().0, 0.0);
        let (error, noise) = normalized_rmse(&measured, &shifted).unwrap();
        // The range from the 1st to the 99.9th percentile is 989.
        near(error, 0.1);
        assert!((0.01..0.02).contains(&noise), "{noise}");
        assert_eq!(normalized_rmse(&[5.0; 9], &shifted), None, "no range");
    }

    #[test]
    fn rms_and_standard_error_match_known_values() {
        near(root_mean_square([3.0, -4.0]).unwrap(), libm::sqrt(12.5));
        assert_eq!(root_mean_square([]), None);
        near(standard_error(0.5, 32_000), 0.002_795_084_971_874_737);
    }
}
