//! The export and import of registers. Both run CASPaxos for each key, so an export never contains a value that
//! was accepted but not chosen.

use bytes::Bytes;
use chinwag_consensus::register::{
    Expectation, OperationId, ProposerResult, RegisterOperation, RegisterOutcome, RegisterRecord,
    RegisterUpdate, RegisterValue, accepted_value,
};
use chinwag_merkle::ReplicaGroup;
use chinwag_protocol::wire::{ErrorCode, ErrorResponse};
use chinwag_storage::{BucketId, ColumnFamily, IndexPage, IndexedKey, ReadError, RegisterKey};
use rand::RngExt;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::RegisterService;
use super::requests::no_majority;
use crate::key_location::KeyLocation;

/// The size of the values that one export or import has in flight, unless a single value is larger. Each operation has
/// a deadline, which must also hold on a slow link.
pub(crate) const BULK_BYTES_MAX: usize = 16 << 10;

impl RegisterService {
    /// Returns a page of the keys after `after` for which this acceptor has a record, with or without a value.
    pub(crate) fn stored_keys(
        &self,
        group: ReplicaGroup,
        bucket: BucketId,
        after: &[u8],
    ) -> Result<IndexPage, ReadError> {
        let after = Bytes::copy_from_slice(RegisterKey::of(group, bucket, after).as_ref());
        let page = self.acceptor.tables.records::<RegisterRecord>(group, Some(after))?;
        if page.is_damaged {
            self.topology.notify_possible_corruption();
            let reason = "a register's record is corrupt".to_owned();
            return Err(ReadError::Corrupt { family: ColumnFamily::Registers, reason });
        }
        let in_bucket = page.records.iter().filter(|(key, _)| key.bucket() == bucket);
        let indexed = |(key, record): &(RegisterKey, _)| IndexedKey {
            key: Bytes::copy_from_slice(key.key()),
            partition: group.partition,
            expires_at_ms: accepted_value(record).and_then(|value| value.expires_at_ms),
        };
        let mut keys = Vec::new();
        let mut bytes = 0;
        for entry in in_bucket {
            keys.push(indexed(entry));
            bytes += accepted_value(&entry.1).map_or(0, |register| register.value.len());
            if bytes >= BULK_BYTES_MAX {
                break;
            }
        }
        let has_more = bytes >= BULK_BYTES_MAX || page.next.is_some() && keys.len() == page.records.len();
        let next = keys.last().filter(|_| has_more).map(|last| last.key.clone());
        Ok(IndexPage { keys, next })
    }

    /// Reads a register linearizably.
    pub(crate) async fn export(
        &self,
        key: RegisterKey,
        deadline: Instant,
    ) -> Result<Option<RegisterValue>, ErrorResponse> {
        match self.decide(key, RegisterOperation::Read, deadline).await {
            Some(RegisterOutcome::Found(found)) => Ok(found),
            Some(_) | None => Err(no_majority(ErrorCode::Unavailable)),
        }
    }

    /// Writes an exported value to a register, unless the register has a value. The new version is above the
    /// bucket's version floor.
    pub(crate) async fn import(
        &self,
        location: &KeyLocation,
        RegisterValue { value, version, expires_at_ms }: RegisterValue,
        deadline: Instant,
    ) -> Result<(), ErrorResponse> {
        let floor = location.bucket.lifecycle.version_floor;
        if version > floor {
            return Err(ErrorResponse::invalid(format!(
                "cannot import a register, because its version would go backwards from {version} to {}",
                floor + 1
            ))
            .with_hint("check that this cluster's clocks are not behind the source cluster's clocks"));
        }
        self.check_majority(&self.peers.view(), location)?;
        let id = OperationId {
            created_at_us: self.context.cluster_time.high_water_us(),
            client: self.context.with_rng(|rng| rng.random()),
        };
        let operation = RegisterOperation::RegisterUpdate(RegisterUpdate {
            id,
            acked_before_us: 0,
            expect: Some(Expectation::Absent),
            value: Some(value),
            expires_at_ms,
            dependencies: Bytes::new(),
        });
        match self.decide(RegisterKey::new(location.group, &location.key), operation, deadline).await {
            Some(RegisterOutcome::Applied(_) | RegisterOutcome::Mismatch(_)) => Ok(()),
            Some(_) | None => Err(no_majority(ErrorCode::Unknown)),
        }
    }

    /// Runs an operation, and returns its outcome if a majority has accepted it by `deadline`.
    async fn decide(
        &self,
        key: RegisterKey,
        operation: RegisterOperation,
        deadline: Instant,
    ) -> Option<RegisterOutcome> {
        let (sender, receiver) = oneshot::channel();
        self.paxos.propose(key, operation, deadline, |result| drop(sender.send(result)));
        match receiver.await.ok()? {
            ProposerResult::Decided(outcome, _) => Some(outcome),
            ProposerResult::NotApplied | ProposerResult::Unknown => None,
        }
    }
}
