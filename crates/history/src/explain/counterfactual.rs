//! What would have made a stale read fresh, all messages taking as long as they took: more time, more answers, another
//! replica, or a write that waits for more replicas.

use std::collections::BTreeMap;

use super::text::format_duration;
use super::{ReplicaTimeline, WriteDelivery};
use crate::history::{History, Operation};

/// What would have, each as the end of "it would have been fresh if". `deliveries` has, for each write that the read missed and
/// no other of them knew, who had it since when.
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

/// The first answers that had it all together, if more than the read waited for.
fn if_more_responses(
    read: &Operation,
    deliveries: &[BTreeMap<&str, WriteDelivery>],
    n: Option<u64>,
) -> Option<String> {
    let heard = || read.legs.iter().filter(|replica_span| replica_span.heard.is_some());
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
    let longer = heard().nth(responses - 1)?.heard?.saturating_sub(read.done?);
    let level = match n {
        Some(n) if responses as u64 > n => return None,
        Some(n) if responses as u64 <= n / 2 + 1 => " (quorum)",
        Some(_) => " (all)",
        None => "",
    };
    Some(format!("it had waited for {responses} answers{level}, {} longer", format_duration(longer)))
}

/// A replica whose answer alone would have done, and came too late.
fn if_other_replica(read: &Operation, replicas: &[ReplicaTimeline]) -> Option<String> {
    let has_all = |replica: &&ReplicaTimeline| {
        let served = replica.read.as_ref().and_then(|replica_span| replica_span.served);
        replica.cause.is_none()
            && served.zip(replica.had_all).is_some_and(|(served, delivered)| delivered <= served)
    };
    let names: Vec<&str> = replicas.iter().filter(has_all).map(|it| &*it.name).collect();
    let whose = if read.replicas.len() == 1 { "the answer" } else { "one of the answers" };
    (!names.is_empty()).then(|| format!("{whose} had been that of {}", names.join(" or ")))
}

/// How much later the same replicas would have had it all.
fn if_sent_later(read: &Operation, deliveries: &[BTreeMap<&str, WriteDelivery>]) -> Option<String> {
    let served = |name: &str| read.legs.iter().find(|replica_span| replica_span.replica == name)?.served;
    let wait_for = |delivered: &BTreeMap<&str, WriteDelivery>| {
        let waits = read
            .replicas
            .iter()
            .filter_map(|replica| Some(delivered.get(&**replica)?.at.saturating_sub(served(replica)?)));
        waits.min()
    };
    let wait = deliveries.iter().map(wait_for).collect::<Option<Vec<u64>>>()?.into_iter().max()?;
    Some(format!("it had come {} later", format_duration(wait.max(1))))
}

/// The write would have been acknowledged only once the replicas that answered had it.
fn if_write_waited(write: &Operation, replicas: &[ReplicaTimeline]) -> Option<String> {
    let lacked = replicas.iter().filter(|it| it.cause.is_some());
    let heard = lacked
        .map(|replica| replica.write.as_ref()?.heard)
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
