//! The export and import of registers. Both run CASPaxos for each key, so an export never contains a value that
//! was accepted but not chosen.

use bytes::Bytes;
use chinwag_consensus::register::{
    Expectation, OperationId, RegisterOperation, RegisterOutcome, RegisterRecord, RegisterUpdate,
    RegisterValue, accepted_value,
};
use chinwag_merkle::ReplicaGroup;
use chinwag_protocol::wire::{ErrorCode, ErrorResponse};
use chinwag_storage::{BucketId, ColumnFamily, IndexPage, IndexedKey, ReadError, RegisterKey};
use rand::RngExt;

use super::RegisterService;
use super::requests::no_majority;
use crate::key_location::KeyLocation;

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
        let last = page.next.and_then(|last| RegisterKey::try_from(last).ok());
        let next = last.filter(|last| last.bucket() == bucket).map(|last| Bytes::copy_from_slice(last.key()));
        Ok(IndexPage { keys: in_bucket.map(indexed).collect(), next })
    }

    /// Reads a register linearizably.
    pub(crate) async fn export(&self, key: RegisterKey) -> Result<Option<RegisterValue>, ErrorResponse> {
        match self.paxos.transfer(key, RegisterOperation::Read).await {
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
            created_at_us: self.context.cluster_time.high_water().time_us,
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
        match self.paxos.transfer(RegisterKey::new(location.group, &location.key), operation).await {
            Some(RegisterOutcome::Applied(_) | RegisterOutcome::Mismatch(_)) => Ok(()),
            Some(_) | None => Err(self.timed_out(location, ErrorCode::Unknown)),
        }
    }
}
