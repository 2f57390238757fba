//! The cases of the swarm test. A case ends early if a fault prevents the state that it needs.

mod bounded;
mod collections;
pub(super) mod devices;
mod lists;
mod mirrors;
mod operator;
mod restores;
mod values;

use std::time::Duration;

use chinwag_client::admin::BucketKind;
use collections::CollectionType;

use super::SwarmFeature;
use super::case::{Case, CaseResult};

/// The kinds of bucket that accept puts.
pub(super) const MERGING_KINDS: [BucketKind; 3] = [BucketKind::Siblings, BucketKind::Lww, BucketKind::Typed];
/// The longest pause between two requests of a case.
const PAUSE: Duration = Duration::from_secs(8);
/// A TTL that ends during the run.
const SHORT_TTL: Duration = Duration::from_secs(12);
/// A TTL that outlasts the run and a correction of all clocks, but is shorter than the skew of one clock.
const LONG_TTL: Duration = Duration::from_mins(55);

/// The number of cases of an enabled feature.
pub(super) const fn case_count(feature: SwarmFeature) -> usize {
    match feature {
        // A replica misses an extension only if a fault begins between two particular requests.
        SwarmFeature::TtlChanges => 48,
        // These cases read all partitions, and take most of a run's CPU time.
        SwarmFeature::Backups | SwarmFeature::Administration => 4,
        SwarmFeature::LiveRestores => 2,
        SwarmFeature::Erasure => 1,
        // Each case has several clients.
        SwarmFeature::RegisterLists => 3,
        _ => 8,
    }
}

pub(super) async fn run(feature: SwarmFeature, case: &mut Case<'_>) -> CaseResult {
    match feature {
        SwarmFeature::Siblings => collections::grow(case, CollectionType::Siblings).await,
        SwarmFeature::Counters => collections::grow(case, CollectionType::Counter).await,
        SwarmFeature::Sets => collections::grow(case, CollectionType::Set).await,
        SwarmFeature::Hashes => collections::grow(case, CollectionType::Hash).await,
        SwarmFeature::Deletes => collections::delete(case).await,
        SwarmFeature::TtlChanges => collections::extend_ttl(case).await,
        SwarmFeature::Overwrites => values::overwrite(case).await,
        SwarmFeature::Ttls => values::expire(case).await,
        SwarmFeature::Registers => values::change_register(case).await,
        SwarmFeature::ExpiringRegisters => values::lease_register(case).await,
        SwarmFeature::RegisterLists => lists::increment_concurrently(case).await,
        SwarmFeature::IdempotentPuts => values::repeat_put(case).await,
        SwarmFeature::Devices => devices::share_key(case).await,
        SwarmFeature::Conflicts => devices::resolve_conflict(case).await,
        SwarmFeature::Sessions => values::read_own_write(case).await,
        SwarmFeature::BoundedReads => bounded::read_within_bound(case).await,
        SwarmFeature::Listings if case.pick(&[true, true, false]) => mirrors::mirror_prefix(case).await,
        SwarmFeature::Listings => values::list_and_watch(case).await,
        SwarmFeature::BucketDeletion => operator::recreate_bucket(case).await,
        SwarmFeature::Revocation => operator::revoke(case).await,
        SwarmFeature::Backups => operator::back_up_and_restore(case).await,
        SwarmFeature::Administration => operator::administer(case).await,
        SwarmFeature::LiveRestores => restores::undo_mistake(case).await,
        SwarmFeature::Erasure => operator::erase(case).await,
    }
}
