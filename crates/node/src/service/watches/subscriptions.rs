//! The keys that coordinators are watching in this node's change logs. This module does no IO.
//!
//! The node reads each new entry once, and looks up the subscriptions that the entry matches. A write therefore costs the
//! same however many other keys are watched. A subscription also remembers its last match, so that the next read for an
//! idle watch skips the entries since.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_protocol::listing::KeySelector;
use chinwag_storage::{BucketId, ChangeLogOffset};
use tokio::time::Instant;

/// A subscription ends if no coordinator has read it for this long.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// The approximate limit on the memory of all subscriptions. Further watches find their changes by their periodic reads.
const BYTES_MAX: usize = 4 << 20;
/// The approximate memory of a subscription, without its key.
const SUBSCRIPTION_BYTES: usize = 256;

/// For each coordinator, the watched keys that have changed.
pub(super) type Notifications = BTreeMap<NodeId, Vec<KeySelector>>;

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    buckets: BTreeMap<BucketId, FollowedLog>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct FollowedLog {
    /// The last entry that was matched against the subscriptions.
    position: ChangeLogOffset,
    subscriptions: BTreeMap<KeySelector, Subscription>,
    /// The distinct lengths of the watched prefixes.
    prefix_lengths: BTreeSet<usize>,
}

#[derive(Debug)]
struct Subscription {
    /// No entry after this number matches, up to the log's position.
    quiet_after: u64,
    /// The coordinators to notify once, each of a match after the given entry number.
    readers: BTreeMap<NodeId, u64>,
    read_at: Instant,
}

impl Subscriptions {
    /// Subscribes `reader`, which has read the bucket's log up to its newest entry `end`.
    pub(super) fn add(&mut self, bucket: BucketId, keys: &KeySelector, reader: NodeId, end: ChangeLogOffset) {
        let log = self
            .buckets
            .entry(bucket)
            .or_insert_with(|| FollowedLog { position: end, ..FollowedLog::default() });
        if let Some(subscription) = log.subscriptions.get_mut(keys) {
            subscription.readers.entry(reader).or_insert(end.0);
            subscription.read_at = Instant::now();
        } else if self.bytes < BYTES_MAX {
            self.bytes += weight(keys);
            log.prefix_lengths.extend(prefix_length(keys));
            let subscription = Subscription {
                quiet_after: log.position.0,
                readers: [(reader, end.0)].into(),
                read_at: Instant::now(),
            };
            log.subscriptions.insert(keys.clone(), subscription);
        }
    }

    /// Returns a later offset up to which no entry after `offset` matches `keys`, if one is known.
    pub(super) fn skip(
        &self,
        bucket: BucketId,
        keys: &KeySelector,
        offset: ChangeLogOffset,
    ) -> Option<ChangeLogOffset> {
        let log = self.buckets.get(&bucket)?;
        (log.subscriptions.get(keys)?.quiet_after..log.position.0).contains(&offset.0).then_some(log.position)
    }

    /// Returns the offset after which each log has entries to [match](Self::advance).
    pub(super) fn positions(&self) -> Vec<(BucketId, ChangeLogOffset)> {
        self.buckets.iter().map(|(&bucket, log)| (bucket, log.position)).collect()
    }

    /// Matches the entries that follow the position of a bucket's log.
    pub(super) fn advance(
        &mut self,
        bucket: BucketId,
        entries: Vec<(ChangeLogOffset, Bytes)>,
    ) -> Notifications {
        let mut notifications = Notifications::new();
        let Some(log) = self.buckets.get_mut(&bucket) else { return notifications };
        for (offset, key) in entries {
            log.position = offset;
            let prefixes = log
                .prefix_lengths
                .range(..=key.len())
                .map(|&length| KeySelector::Prefix(key.slice(..length)));
            for keys in prefixes.chain([KeySelector::One(key.clone())]) {
                let Some(subscription) = log.subscriptions.get_mut(&keys) else { continue };
                subscription.quiet_after = offset.0;
                for (reader, _) in subscription.readers.extract_if(.., |_, read| *read < offset.0) {
                    notifications.entry(reader).or_default().push(keys.clone());
                }
            }
        }
        notifications
    }

    /// Ends all subscriptions to a log that has a gap.
    pub(super) fn close(&mut self, bucket: BucketId) -> Notifications {
        let mut notifications = Notifications::new();
        for (keys, subscription) in self.buckets.remove(&bucket).unwrap_or_default().subscriptions {
            self.bytes -= weight(&keys);
            for reader in subscription.readers.into_keys() {
                notifications.entry(reader).or_default().push(keys.clone());
            }
        }
        notifications
    }

    pub(super) fn remove_idle(&mut self) {
        for log in self.buckets.values_mut() {
            for (keys, _) in log.subscriptions.extract_if(.., |_, it| it.read_at.elapsed() > IDLE_MAX) {
                self.bytes -= weight(&keys);
            }
            log.prefix_lengths = log.subscriptions.keys().filter_map(prefix_length).collect();
        }
        self.buckets.retain(|_, log| !log.subscriptions.is_empty());
    }
}

const fn prefix_length(keys: &KeySelector) -> Option<usize> {
    match keys {
        KeySelector::Prefix(prefix) => Some(prefix.len()),
        KeySelector::One(_) => None,
    }
}

const fn weight(keys: &KeySelector) -> usize {
    SUBSCRIPTION_BYTES + keys.bytes().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_matching_subscriptions_are_notified_and_the_others_skip() {
        let bucket = BucketId::DEFAULT;
        let all = [
            KeySelector::Prefix("a".into()),
            KeySelector::One("a".into()),
            KeySelector::Prefix("abc".into()),
        ];
        let mut subscriptions = Subscriptions::default();
        all.iter().for_each(|keys| subscriptions.add(bucket, keys, NodeId(1), (5, 0)));
        let entries = (6..).zip(["ab", "ab", "b"]).map(|(number, key)| ((number, 0), key.into()));
        assert_eq!(
            subscriptions.advance(bucket, entries.collect()),
            [(NodeId(1), vec![all[0].clone()])].into()
        );
        let skips =
            |number| all.each_ref().map(|keys| subscriptions.skip(bucket, keys, (number, 0)) == Some((8, 0)));
        assert_eq!([4, 6, 7].map(skips), [[false; 3], [false, true, true], [true; 3]]);

        tokio::time::advance(2 * IDLE_MAX).await;
        subscriptions.remove_idle();
        assert_eq!((subscriptions.positions(), subscriptions.bytes), (vec![], 0));
    }
}
