//! Measures how fast keys arrive at a node during a rebuild or a rebalance.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The period over which the rate is averaged.
const RATE_WINDOW: Duration = Duration::from_secs(10);
/// The keys that arrive within this time share one sample.
const SAMPLE_PERIOD: Duration = Duration::from_millis(100);

/// Counts the keys that exchanges change on this node while it has partitions to receive.
#[derive(Debug, Default)]
pub(crate) struct TransferMeter(Mutex<Option<Transfer>>);

#[derive(Debug)]
struct Transfer {
    began: Instant,
    /// The start of each recent sample period in which keys arrived, and their number.
    samples: VecDeque<(Instant, u64)>,
}

impl TransferMeter {
    /// Starts to count if the node has partitions to receive, and otherwise discards the count.
    pub(super) fn set_receiving(&self, is_receiving: bool) {
        let mut transfer = self.0.lock();
        let new = || Transfer { began: Instant::now(), samples: VecDeque::new() };
        *transfer = is_receiving.then(|| transfer.take().unwrap_or_else(new));
    }

    pub(super) fn record(&self, keys: u64) {
        let Some(transfer) = &mut *self.0.lock() else { return };
        let now = Instant::now();
        match transfer.samples.back_mut() {
            Some((start, count)) if now - *start < SAMPLE_PERIOD => *count += keys,
            _ => transfer.samples.push_back((now, keys)),
        }
        while transfer.samples.pop_front_if(|(start, _)| now - *start > RATE_WINDOW).is_some() {}
    }

    /// Returns the mean rate of the current transfer over the last ten seconds.
    pub(crate) fn keys_per_minute(&self) -> u64 {
        let Some(transfer) = &*self.0.lock() else { return 0 };
        let recent = transfer.samples.iter().filter(|(start, _)| start.elapsed() <= RATE_WINDOW);
        let recent_keys: u64 = recent.map(|(_, keys)| keys).sum();
        let window = transfer.began.elapsed().clamp(SAMPLE_PERIOD, RATE_WINDOW);
        recent_keys * 60_000 / u64::try_from(window.as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rate_covers_only_the_last_ten_seconds_of_the_current_transfer() {
        let meter = TransferMeter::default();
        let receive = async |seconds: u32, keys_per_second: u64| {
            for _ in 0..seconds {
                meter.record(keys_per_second);
                advance(Duration::from_secs(1)).await;
            }
            meter.keys_per_minute()
        };
        assert_eq!(receive(1, 7).await, 0, "ordinary anti-entropy is not a transfer");
        meter.set_receiving(true);
        assert_eq!(receive(2, 500).await, 500 * 60);
        meter.set_receiving(true);
        assert_eq!(receive(10, 1).await, 60);
        assert_eq!(receive(8, 0).await, 12);
        assert_eq!(receive(2, 0).await, 0);
        meter.set_receiving(false);
        assert_eq!(receive(1, 7).await, 0);
    }
}
