//! The deadlines of writes. A write that was delayed beyond its deadline must not replace a write that its client made afterwards.
//!
//! A deadline is an *ordering time*: cluster time as if it had never been set back, in milliseconds since the Unix epoch. Each response
//! to a client has that time, so a client's wall clock plays no part.

use std::time::Duration;

use crate::wire::ErrorResponse;

/// Returns the time that a write may take until it is ordered, if its sender reports a timeout after `wait`. The rest of the
/// wait covers the difference between the nodes' clocks.
pub fn time_to_order(wait: Duration) -> Duration {
    wait - wait / 8
}

/// Returns the deadline of a write whose sender reports a timeout `wait` after the ordering time `now_ms`.
pub fn deadline_ms(now_ms: u64, wait: Duration) -> u64 {
    now_ms.saturating_add(time_to_order(wait).as_micros().div_ceil(1000).try_into().unwrap_or(u64::MAX))
}

/// Checks a write that is about to be ordered at `now_ms`. A node that does not know the time ignores the deadline.
///
/// # Errors
/// Fails with the code `unavailable` if the deadline has passed.
pub fn check_deadline(deadline_ms: u64, now_ms: Option<u64>) -> Result<(), ErrorResponse> {
    match now_ms.and_then(|now_ms| now_ms.checked_sub(deadline_ms)) {
        None | Some(0) => Ok(()),
        Some(late_ms) => Err(ErrorResponse::unavailable(format!(
            "the write's deadline passed {late_ms} ms ago, so the write could replace a newer one"
        ))
        .with_hint("send the write again if it is still wanted")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_passes_before_the_sender_gives_up_unless_the_time_is_unknown() {
        let deadline = deadline_ms(1000, Duration::from_secs(8));
        assert_eq!(check_deadline(deadline, Some(8000)), Ok(()));
        assert!(check_deadline(deadline, Some(8001)).is_err_and(|error| error.code.is_unavailable()));
        assert_eq!(check_deadline(deadline, None), Ok(()));
    }
}
