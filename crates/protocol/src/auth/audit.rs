//! The audit log: events with the `tracing` target `audit`, for administrative requests, for changes of many keys, and for
//! denials.

use std::net::IpAddr;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{AccessLevel, AccessRequest, Permission};
use crate::bulk::BulkRequest;
use crate::wire::{BucketRequest, ClusterRequest, ErrorResponse, KeysRequest, Request};

/// The number of denials that are logged in one second. Anyone who can reach a port can cause denials, and could
/// otherwise fill the disk.
const DENIALS_PER_SECOND_MAX: u64 = 20;

/// A change of many keys that a client is about to make with ordinary writes, which the audit log does not record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The change.
    pub change: AnnouncedChange,
    /// The bucket's name.
    pub bucket: String,
    /// The prefix of the keys that may change.
    pub prefix: Bytes,
}

/// The change of an [`Announcement`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AnnouncedChange {
    /// All the keys are deleted.
    DeletePrefix,
    /// A backup's values are written to the keys that are absent.
    RestoreAbsent,
    /// A backup's values are written to the keys that are absent or differ.
    RestoreReplacing,
    /// The Redis command `FLUSHDB`.
    FlushDb,
    /// The Redis command `FLUSHALL`, which is announced for each bucket.
    FlushAll,
}

impl Announcement {
    pub(crate) fn permission(&self) -> (&'static str, Permission<'_>) {
        let action = match self.change {
            AnnouncedChange::DeletePrefix => "delete-prefix",
            AnnouncedChange::RestoreAbsent => "restore-absent",
            AnnouncedChange::RestoreReplacing => "restore-replacing",
            AnnouncedChange::FlushDb => "flushdb",
            AnnouncedChange::FlushAll => "flushall",
        };
        (action, Permission::Keys { level: AccessLevel::Write, bucket: &self.bucket, prefix: &self.prefix })
    }
}

/// Escapes and shortens a name that comes from a client and goes to the log.
pub(super) fn escaped(name: &[u8]) -> String {
    const BYTES_MAX: usize = 128;
    name.get(..BYTES_MAX).unwrap_or(name).escape_ascii().to_string()
}

/// Logs a request that was authorized and is about to be executed, if it is administrative or an announcement.
pub(super) fn log_request(
    principal: &str,
    remote: IpAddr,
    request: &Request,
    (action, permission): (&str, Permission<'_>),
) {
    let detail = match (request, permission) {
        (Request::Keys(KeysRequest::Announce(announcement)), _) => Some(format!(
            "bucket {}, prefix '{}'",
            escaped(announcement.bucket.as_bytes()),
            escaped(&announcement.prefix)
        )),
        _ if !permission.is_administrative() => return,
        // The log has the start of an erasure.
        (Request::Keys(KeysRequest::Erase(_)), _) => return,
        // Every standalone gateway polls twice a second.
        (Request::Cluster(ClusterRequest::Access(AccessRequest::Poll(_))), _) => return,
        (Request::Cluster(ClusterRequest::Access(AccessRequest::Change(change))), _) => {
            Some(change.to_string())
        }
        (Request::Cluster(ClusterRequest::ChangeRing(change)), _) => Some(format!(
            "join [{}], decommission [{}], remove [{}]{}",
            change.join.join(", "),
            change.leave.join(", "),
            change.remove.join(", "),
            if change.dry_run { " (dry run)" } else { "" }
        )),
        (Request::Cluster(ClusterRequest::ChangeReplication(change)), _) => Some(format!(
            "bucket {}, n {}, join [{}]{}",
            change.bucket,
            change.n,
            change.join.join(", "),
            if change.dry_run { " (dry run)" } else { "" }
        )),
        (
            Request::Cluster(ClusterRequest::Recover { dry_run: true })
            | Request::Cluster(ClusterRequest::Salvage { dry_run: true })
            | Request::Cluster(ClusterRequest::AcceptLostPartitions { dry_run: true }),
            _,
        ) => Some("dry run".to_owned()),
        (
            Request::Bucket(BucketRequest::CreateBucket(bucket))
            | Request::Bucket(BucketRequest::SetBucket(bucket)),
            _,
        ) => Some(format!("bucket {}", bucket.name)),
        (Request::Keys(KeysRequest::Bulk(request)), _) => match &**request {
            BulkRequest::Prepare { bucket, .. } => Some(format!("bucket {}", bucket.name)),
            BulkRequest::Finish { bucket, .. } => Some(format!("bucket {}", bucket.name)),
            // Like other writes of keys, the pages of an import are too many to log.
            BulkRequest::Import(_) | BulkRequest::Decode { .. } => return,
            BulkRequest::Catalog
            | BulkRequest::CheckBuckets(_)
            | BulkRequest::Export(_)
            | BulkRequest::FindEmpty { .. } => None,
        },
        (_, Permission::Keys { bucket, .. }) => Some(format!("bucket {bucket}")),
        _ => None,
    };
    tracing::info!(target: "audit", principal, %remote, action, detail, "administrative request");
}

/// Logs denials at a limited rate. Each line reports how many were omitted since the previous line.
#[derive(Debug, Default)]
pub(super) struct DenialLog(Mutex<DenialCounts>);

#[derive(Debug, Default)]
struct DenialCounts {
    /// The second since the Unix epoch to which `logged` refers.
    second: u64,
    logged: u64,
    omitted: u64,
}

impl DenialLog {
    pub(super) fn log(
        &self,
        now_ms: u64,
        principal: Option<&str>,
        remote: IpAddr,
        action: &str,
        error: &ErrorResponse,
    ) {
        let Some(omitted) = self.0.lock().admit(now_ms / 1000) else { return };
        let omitted = (omitted > 0).then_some(omitted);
        tracing::warn!(target: "audit", principal, %remote, action, omitted, "denied: {}", error.message);
    }
}

impl DenialCounts {
    /// Counts a denial. If it is to be logged, returns the number of denials that were omitted before it.
    fn admit(&mut self, second: u64) -> Option<u64> {
        if std::mem::replace(&mut self.second, second) != second {
            self.logged = 0;
        }
        if self.logged == DENIALS_PER_SECOND_MAX {
            self.omitted += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_denials_are_reported_with_the_next_line() {
        let mut counts = DenialCounts::default();
        assert_eq!((0..25).filter_map(|_| counts.admit(1)).collect::<Vec<_>>(), [0; 20]);
        assert_eq!([counts.admit(2), counts.admit(2)], [Some(5), Some(0)]);
    }
}
