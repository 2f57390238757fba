//! Searches for the interval that contains a position, in a sorted list of intervals.

use std::hint::select_unpredictable;

/// The number of list elements that `interpolation_search` examines on each side of its first guess. If the
/// result is not among them, the function searches the whole list.
const WINDOW: usize = 8;

/// Searches a short sorted list. Returns the index of the last interval that starts at or below `position`,
/// or 0 if there is none.
///
/// The first pass examines every `STRIDE`th interval, and the second pass examines the intervals of one
/// stride. Unlike in a binary search, no read within a pass depends on another, so the CPU can wait for their
/// cache misses in parallel.
pub(super) fn strided_search<T>(intervals: &[T], first: impl Fn(&T) -> u128, position: u128) -> usize {
    const STRIDE: usize = 6;
    let is_below = |interval: &&T| first(interval) <= position;
    let from = STRIDE * intervals.iter().skip(STRIDE).step_by(STRIDE).filter(is_below).count();
    from + intervals[from..].iter().take(STRIDE).skip(1).filter(is_below).count()
}

/// Returns the index of the last interval that starts at or below `position`, among many intervals of mostly
/// equal size. `firsts` holds their first positions.
///
/// `fraction` / 2^64 is the relative place of `position` in the range that the intervals cover, from 0 to 1.
/// The search starts at the same relative place in `firsts`.
pub(super) fn interpolation_search(firsts: &[u128], fraction: u64, position: u128) -> usize {
    let [guess, _] = halves(u128::from(fraction) * firsts.len() as u128);
    let guess = usize::try_from(guess).unwrap_or(firsts.len());
    let from = guess.saturating_sub(WINDOW);
    let to = guess + WINDOW;
    let is_within = firsts.get(from).is_some_and(|first| *first <= position)
        && firsts.get(to).is_some_and(|first| *first > position);
    let (from, to) = if is_within { (from, to) } else { (0, firsts.len()) };
    from + binary_search(&firsts[from..to], position)
}

/// Returns the high and low 64 bits of a number.
pub(super) fn halves(number: u128) -> [u64; 2] {
    let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = number.to_be_bytes();
    [u64::from_be_bytes([a, b, c, d, e, f, g, h]), u64::from_be_bytes([i, j, k, l, m, n, o, p])]
}

/// Returns the index of the last interval that starts at or below `position`, or 0, by branchless binary
/// search.
fn binary_search(firsts: &[u128], position: u128) -> usize {
    let mut index = 0;
    let mut rest = firsts.len();
    while rest > 1 {
        let half = rest / 2;
        // A branch would be mispredicted half of the time. Comparing two `u128` values compiles to a branch,
        // so compare their 64-bit halves instead.
        let [high, low] = halves(firsts[index + half]);
        let [high_sought, low_sought] = halves(position);
        let is_below = (high < high_sought) | ((high == high_sought) & (low <= low_sought));
        index = select_unpredictable(is_below, index + half, index);
        rest -= half;
    }
    index
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn searches_agree_with_a_linear_scan(
            mut firsts in proptest::collection::vec(any::<u128>().prop_map(|bits| bits >> (bits % 100)), 1..300),
            even: bool,
            position: u128,
            near in any::<proptest::sample::Index>(),
        ) {
            if even {
                firsts.iter_mut().for_each(|first| *first = first.rotate_right(7).wrapping_mul(0x9E37_79B9_7F4A_7C15));
            }
            firsts.sort_unstable();
            for position in [position, *near.get(&firsts), near.get(&firsts).wrapping_sub(1), 0, u128::MAX] {
                let expected = firsts.iter().filter(|first| **first <= position).count().saturating_sub(1);
                prop_assert_eq!(binary_search(&firsts, position), expected);
                prop_assert_eq!(strided_search(&firsts, |first| *first, position), expected);
                let [fraction, other] = halves(position);
                prop_assert_eq!(interpolation_search(&firsts, fraction, position), expected);
                prop_assert_eq!(interpolation_search(&firsts, other, position), expected, "the guess is but a guess");
            }
        }
    }
}
