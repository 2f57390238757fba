//! Pauses the background transfers with a peer after several in a row were interrupted.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use chinwag_membership::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A crash or a network partition interrupts both a delivery of hints and a round of anti-entropy.
const FAILURES_WITHOUT_PAUSE: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// For each peer, the number of consecutive interruptions and the time of the last one.
#[derive(Debug, Default)]
pub(super) struct TransferBackoff(Mutex<BTreeMap<NodeId, (u32, Instant)>>);

impl TransferBackoff {
    /// Returns true if no background transfer with `peer` should begin now.
    pub(super) fn is_paused(&self, peer: NodeId) -> bool {
        self.0.lock().get(&peer).is_some_and(|&(failures, at)| at.elapsed() < pause_after(failures))
    }

    pub(super) fn record_success(&self, peer: NodeId) {
        self.0.lock().remove(&peer);
    }

    /// Records a transfer that has stalled or lost its connection, and warns less and less often.
    pub(super) fn record_interruption(&self, peer: NodeId, name: &str, reason: &dyn Display) {
        let mut peers = self.0.lock();
        let failures = peers.get(&peer).map_or(1, |(failures, _)| failures.saturating_add(1));
        peers.insert(peer, (failures, Instant::now()));
        if failures.is_power_of_two() {
            tracing::warn!(
                member = %name, %reason, failures,
                hint = "if the member is running, check its links with `chinwag cluster status`",
                "a background transfer was interrupted; the remaining keys will be sent later"
            );
        }
    }
}

fn pause_after(failures: u32) -> Duration {
    let doublings = failures.checked_sub(FAILURES_WITHOUT_PAUSE + 1);
    Duration::from_secs(doublings.map_or(0, |doublings| 2_u64.saturating_pow(doublings))).min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pause_doubles_until_a_transfer_succeeds() {
        let backoff = TransferBackoff::default();
        let peer = NodeId(1);
        for pause_s in [0, 0, 1, 2, 4, 8, 16, 30, 30] {
            backoff.record_interruption(peer, "a", &"stalled");
            for _ in 0..pause_s {
                assert!(backoff.is_paused(peer) && !backoff.is_paused(NodeId(2)));
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            assert!(!backoff.is_paused(peer));
        }
        backoff.record_success(peer);
        backoff.record_interruption(peer, "a", &"stalled");
        assert!(!backoff.is_paused(peer));
    }
}
