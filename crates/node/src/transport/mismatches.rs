//! Remembers why recent handshakes were rejected. A rejection shows that a process is running at an address, and
//! so tells a node that is kept out by its certificate or its clock from a node that is down.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use chinwag_protocol::socket::canonical;
use chinwag_protocol::tls::{DialError, HandshakeMismatch};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a rejection is remembered. Gossip retries an unreachable member several times within this period.
const LIFETIME: Duration = Duration::from_secs(15);
/// The most addresses that are remembered. Anyone who reaches the port can cause a rejection.
const ADDRESSES_MAX: usize = 1024;

/// The last rejected handshake with each address, whichever side has dialled or rejected.
#[derive(Debug, Default)]
pub(crate) struct RecentMismatches(Mutex<BTreeMap<SocketAddr, (Instant, HandshakeMismatch)>>);

impl RecentMismatches {
    /// Records `error` if it is a rejection.
    pub(crate) fn record(&self, address: SocketAddr, error: &DialError) {
        let DialError::Rejected(_, mismatch) = error else { return };
        let mut recent = self.0.lock();
        recent.insert(canonical(address), (Instant::now(), *mismatch));
        if recent.len() > ADDRESSES_MAX
            && let Some((&oldest, _)) = recent.iter().min_by_key(|(_, (at, _))| *at)
        {
            recent.remove(&oldest);
        }
    }

    /// Returns the cause if a handshake with `address` was rejected recently.
    pub(crate) fn at(&self, address: SocketAddr) -> Option<HandshakeMismatch> {
        let (at, mismatch) = *self.0.lock().get(&canonical(address))?;
        (at.elapsed() < LIFETIME).then_some(mismatch)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rejections_are_limited_in_number_and_age() {
        let mismatches = RecentMismatches::default();
        let address = |port: usize| SocketAddr::from(([127, 0, 0, 1], port.try_into().unwrap()));
        for port in 0..=ADDRESSES_MAX {
            mismatches.record(address(port), &DialError::Rejected(String::new(), HandshakeMismatch::Clock));
            advance(Duration::from_millis(1)).await;
        }
        assert_eq!([0, 1].map(|port| mismatches.at(address(port))), [None, Some(HandshakeMismatch::Clock)]);
        advance(LIFETIME).await;
        assert_eq!(mismatches.at(address(ADDRESSES_MAX)), None);
    }
}
