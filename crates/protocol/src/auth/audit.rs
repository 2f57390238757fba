//! The audit log: events with the `tracing` target `audit`, for administrative requests and for denials.

use std::net::IpAddr;

use parking_lot::Mutex;

use super::{AccessRequest, Permission};
use crate::bulk::BulkRequest;
use crate::wire::{ErrorResponse, Request};

/// The number of denials that are logged in one second. Anyone who can reach a port can cause denials, and could
/// otherwise fill the disk.
const DENIALS_PER_SECOND_MAX: u64 = 20;

/// Logs an administrative request that was authorized and is about to be executed.
pub(super) fn log_administrative(principal: &str, remote: IpAddr, request: &Request) {
    let (action, permission) = request.permission();
    let detail = match (request, permission) {
        // Every standalone gateway polls twice a second.
        (Request::Access(AccessRequest::Poll(_)), _) => return,
        (Request::Access(AccessRequest::Change(change)), _) => Some(change.to_string()),
        (Request::ChangeRing(change), _) => Some(format!(
            "join [{}], decommission [{}], remove [{}]{}",
            change.join.join(", "),
            change.leave.join(", "),
            change.remove.join(", "),
            if change.dry_run { " (dry run)" } else { "" }
        )),
        (Request::ChangeReplication(change), _) => Some(format!(
            "bucket {}, n {}, join [{}]{}",
            change.bucket,
            change.n,
            change.join.join(", "),
            if change.dry_run { " (dry run)" } else { "" }
        )),
        (Request::Recover { dry_run: true } | Request::Salvage { dry_run: true }, _) => {
            Some("dry run".to_owned())
        }
        (Request::CreateBucket(bucket) | Request::SetBucket(bucket), _) => {
            Some(format!("bucket {}", bucket.name))
        }
        (Request::Bulk(request), _) => match &**request {
            BulkRequest::Prepare { bucket, .. } => Some(format!("bucket {}", bucket.name)),
            BulkRequest::Finish { bucket, .. } => Some(format!("bucket {}", bucket.name)),
            // Like other writes of keys, the pages of an import are too many to log.
            BulkRequest::Import(_) => return,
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
