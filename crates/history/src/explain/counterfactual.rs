//! Counterfactuals for a stale read: changes that would have made it fresh with the same message delays.
//! These are a later read, more responses, a different replica, or a write that waits for more replicas.

use std::collections::BTreeMap;

use super::text::format_duration;
use super::{DeliveryMechanism, ReplicaTimeline, WriteDelivery};
use crate::history::{History, Operation};

/// Returns the changes, each phrased to complete "the read would have been fresh if". `deliveries` has the
/// delivery times per replica of each missed write that no other missed write superseded.
pub(super) fn fresh_if(
    history: &History,
    write: &Operation,
    read: &Operation,
    replicas: &[ReplicaTimeline],
    deliveries: &[BTreeMap<&str, WriteDelivery>],
) -> Vec<String> {
    let n = history.header.configuration.get("n").and_then(serde_json::Value::as_u64);
    let first = if_other_replica(read, replicas);
    [
        if_more_responses(read, deliveries, n),
        first,
        if_sent_later(read, deliveries),
        if_write_waited(write, replicas),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Suggests waiting for the smallest number of responses that together contained all missed writes.
fn if_more_responses(
    read: &Operation,
    deliveries: &[BTreeMap<&str, WriteDelivery>],
    n: Option<u64>,
) -> Option<String> {
    let heard = || read.spans.iter().filter(|replica_span| replica_span.response_received.is_some());
    let first_response_with = |delivered: &BTreeMap<&str, WriteDelivery>| {
        let had_write = |(replica, served): (&str, u64)| {
            delivered.get(replica).is_some_and(|delivered| delivered.at <= served)
        };
        heard().skip(read.replicas.len()).position(|replica_span| {
            replica_span.served.is_some_and(|at| had_write((&replica_span.replica, at)))
        })
    };
    let more =
        deliveries.iter().map(first_response_with).collect::<Option<Vec<usize>>>()?.into_iter().max()? + 1;
    let responses = read.replicas.len() + more;
    let longer = heard().nth(responses - 1)?.response_received?.saturating_sub(read.done?);
    let level = match n {
        Some(n) if responses as u64 > n => return None,
        Some(_) if read.level.is_zone_aware() => "",
        Some(n) if responses as u64 <= n / 2 + 1 => " (quorum)",
        Some(_) => " (all)",
        None => "",
    };
    Some(format!("the read had waited for {responses} responses{level}, {} longer", format_duration(longer)))
}

/// Suggests the replicas that had all missed writes, but whose responses came too late to count.
fn if_other_replica(read: &Operation, replicas: &[ReplicaTimeline]) -> Option<String> {
    let has_all = |replica: &&ReplicaTimeline| {
        let served = replica.read.as_ref().and_then(|replica_span| replica_span.served);
        replica.cause.is_none()
            && served.zip(replica.received_all).is_some_and(|(served, delivered)| delivered <= served)
    };
    let names: Vec<&str> = replicas.iter().filter(has_all).map(|it| &*it.name).collect();
    let whose = if read.replicas.len() == 1 { "the response" } else { "one of the responses" };
    (!names.is_empty()).then(|| format!("{whose} had come from {}", names.join(" or ")))
}

/// Suggests the delay after which the responding replicas would have had all missed writes.
fn if_sent_later(read: &Operation, deliveries: &[BTreeMap<&str, WriteDelivery>]) -> Option<String> {
    let served = |name: &str| read.spans.iter().find(|replica_span| replica_span.replica == name)?.served;
    let wait_for = |delivered: &BTreeMap<&str, WriteDelivery>| {
        let waits = read.replicas.iter().filter_map(|replica| {
            // The read's own repair would also have come later.
            let delivery =
                delivered.get(&**replica).filter(|it| it.by != DeliveryMechanism::ReadRepair(read.id))?;
            Some(delivery.at.saturating_sub(served(replica)?))
        });
        waits.min()
    };
    let wait = deliveries.iter().map(wait_for).collect::<Option<Vec<u64>>>()?.into_iter().max()?;
    Some(format!("the read had been sent {} later", format_duration(wait.max(1))))
}

/// Suggests acknowledging the write only after the replicas that answered the read had stored it.
fn if_write_waited(write: &Operation, replicas: &[ReplicaTimeline]) -> Option<String> {
    let lacked = replicas.iter().filter(|it| it.cause.is_some());
    let heard = lacked
        .map(|replica| replica.write.as_ref()?.response_received)
        .collect::<Option<Vec<u64>>>()?
        .into_iter()
        .max()?;
    let longer = heard.checked_sub(write.done?).filter(|longer| *longer > 0)?;
    let names: Vec<&str> = replicas.iter().filter(|it| it.cause.is_some()).map(|it| &*it.name).collect();
    Some(format!(
        "{} {} had waited for {}, {} longer",
        write.kind,
        write.id,
        names.join(" and "),
        format_duration(longer)
    ))
}
