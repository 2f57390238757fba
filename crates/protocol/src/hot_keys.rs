//! The report of the keys whose requests have lately cost the most.

use std::cmp::Reverse;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The most keys in a [`HotKeyReport`].
pub const HOT_KEYS_MAX: usize = 100;

/// The most costly keys of about the last 10 to 20 seconds.
///
/// A key's cost grows with the number of its reads and writes, and with its size. The figures are estimates that may be too low.
/// They are accurate for a key that has more than about 1 % of a coordinator's cost.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKeyReport {
    /// Up to [`HOT_KEYS_MAX`] keys, beginning with the most costly one.
    pub keys: Vec<HotKey>,
    /// The cost of all keys of all buckets, in the unit of [`HotKey::cost`].
    pub total_cost: u64,
    /// The names of the members whose requests are not included, because they did not respond.
    pub missing_nodes: Vec<String>,
}

/// One key of a [`HotKeyReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKey {
    /// The name of the key's bucket.
    pub bucket: String,
    /// The key.
    pub key: Bytes,
    /// The rate of the reads and writes that were served, as a number for each hour.
    pub requests_per_hour: u64,
    /// The total size of the key's values, in bytes.
    pub bytes: u64,
    /// The number of stored versions. Each member of a set and each field of a hash is one version.
    pub siblings: u64,
    /// The bytes of state that coordinators have handled for the key in each second, with 4 KiB for each read or write.
    pub cost: u64,
}

impl HotKeyReport {
    /// Adds the figures of `other`, which covers other requests.
    pub fn merge(&mut self, other: Self) {
        self.total_cost = self.total_cost.saturating_add(other.total_cost);
        self.missing_nodes.extend(other.missing_nodes);
        for new in other.keys {
            match self.keys.iter_mut().find(|old| (&old.bucket, &old.key) == (&new.bucket, &new.key)) {
                Some(old) => {
                    let requests_per_hour = old.requests_per_hour.saturating_add(new.requests_per_hour);
                    *old = HotKey { requests_per_hour, cost: old.cost.saturating_add(new.cost), ..new };
                }
                None => self.keys.push(new),
            }
        }
        self.keys.sort_by_key(|key| Reverse(key.cost));
        self.keys.truncate(HOT_KEYS_MAX);
    }
}
