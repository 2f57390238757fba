//! The case of reads with a maximum staleness.

use std::collections::BTreeSet;
use std::num::NonZeroU8;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::admin::BucketKind;
use chinwag_client::typed::{TypedOp, TypedValue};
use chinwag_client::{Client, Consistency, GetResult};
use tokio::time::Instant;

use super::MERGING_KINDS;
use super::values::ORDERED_AFTER;
use crate::experiment::swarm::SwarmFault;
use crate::experiment::swarm::case::{Case, CaseResult, WriteEffect, check};

const WRITES: u8 = 8;
const LEVELS: [Consistency; 7] = [
    Consistency::One,
    Consistency::Count(NonZeroU8::MIN),
    Consistency::Quorum,
    Consistency::All,
    Consistency::LocalOne,
    Consistency::LocalQuorum,
    Consistency::EachQuorum,
];
/// The longest pause between two reads.
const READ_PAUSE: Duration = Duration::from_secs(1);

/// A read reflects every write that was acknowledged before the bound that its response states, and that bound
/// is within the read's maximum staleness. Each write has a number of its own.
pub(super) async fn read_within_bound(case: &mut Case<'_>) -> CaseResult {
    let plan = case.plan;
    let has_wrong_clocks = plan.has(SwarmFault::ClockSkew) || plan.has(SwarmFault::ClockCorrection);
    // With wrong clocks, an earlier write may win.
    let kinds = MERGING_KINDS.into_iter().filter(|&kind| kind != BucketKind::Lww || !has_wrong_clocks);
    let kind = case.pick(&Vec::from_iter(kinds));
    let level = case.pick(&LEVELS);
    // A read of all replicas finds a write of any level, unless the write's replica has lost it.
    let finds_all = level == Consistency::All && !plan.can_lose_a_replica();
    let covered = if finds_all { WriteEffect::Durable } else { WriteEffect::Visible };
    let key = case.name.clone();
    let mut acknowledged = Vec::new();
    let mut undecided = BTreeSet::new();
    for number in 0..WRITES {
        let value = Bytes::from(vec![number]);
        let write = async |client: Client| match kind {
            BucketKind::Typed => {
                client.apply(key.clone(), [TypedOp::AddMembers(vec![value])]).await.map(drop)
            }
            _ => client.put(key.clone(), value).await.map(drop),
        };
        match case.write(kind.name(), &format!("write {number}"), write).await {
            effect if effect >= covered => acknowledged.push((number, Instant::now())),
            WriteEffect::Possible => drop(undecided.insert(number)),
            _ => {}
        }
        let next_write = Instant::now() + ORDERED_AFTER;
        while Instant::now() < next_write {
            case.pause(READ_PAUSE).await;
            let sent = Instant::now();
            let get = async |client: Client| {
                client
                    .bucket(kind.name())
                    .get(key.clone())
                    .consistency(level)
                    .max_staleness(plan.max_staleness)
                    .await
            };
            let Ok(result) = case.send(&format!("bounded get at {level}"), get).await else { continue };
            let bound = result.staleness_bound.filter(|&bound| bound <= plan.max_staleness);
            let bound = bound.ok_or("the response states no bound within the maximum staleness")?;
            let found = numbers_in(result);
            for &(number, _) in acknowledged.iter().filter(|(_, at)| *at + bound < sent) {
                let is_replaced =
                    |other: &u8| kind == BucketKind::Lww && (*other > number || undecided.contains(other));
                check(
                    found.contains(&number) || found.iter().any(is_replaced),
                    &format!(
                        "a read that was proven to be at most {bound:?} stale has missed write {number}"
                    ),
                )?;
            }
        }
    }
    Ok(())
}

/// Returns the numbers of the writes whose values a read has returned.
fn numbers_in(result: GetResult) -> BTreeSet<u8> {
    match result.collection {
        Some(TypedValue::Set(members)) => members.into_iter().flatten().collect(),
        _ => result.siblings.into_iter().flat_map(|sibling| sibling.value).collect(),
    }
}
