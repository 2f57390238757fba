//! Quantiles of samples that are [large enough](supports_quantile).

use chinwag_load::supports_quantile;

/// Returns the nearest-rank quantile of a sorted slice: the smallest value that at least `thousandths` per
/// mille of the values do not exceed. Returns `None` with [too few values](supports_quantile).
pub fn nearest_rank<T>(ascending: &[T], thousandths: usize) -> Option<&T> {
    ascending.get(nearest_rank_index(ascending.len(), thousandths)?)
}

/// Returns the index of the [`nearest_rank`] quantile among `len` sorted values.
pub(crate) fn nearest_rank_index(len: usize, thousandths: usize) -> Option<usize> {
    let rank = len.saturating_mul(thousandths).div_ceil(1000);
    supports_quantile(len as u64, thousandths as f64 / 1000.0).then(|| rank.saturating_sub(1))
}

/// Returns true if the latency that the fraction `tail` of requests exceed is that of a timeout, and therefore
/// only a lower bound.
#[must_use]
pub fn is_among_timeouts(tail: f64, timeouts: u64, requests: u64) -> bool {
    timeouts as f64 > tail * requests as f64
}

#[cfg(test)]
mod tests {
    use super::nearest_rank;

    #[test]
    fn each_quantile_needs_the_documented_sample_size() {
        let values: Vec<usize> = (1..=4000).collect();
        for (thousandths, needed, value) in
            [(500, 4, 2), (900, 35, 32), (990, 381, 378), (999, 3838, 3835), (1000, 1, 1)]
        {
            assert_eq!(nearest_rank(&values[..needed - 1], thousandths), None);
            assert_eq!(nearest_rank(&values[..needed], thousandths), Some(&value));
        }
    }
}
