//! What would have made a stale read fresh, all messages taking as long as they took: more time, more answers, another
//! replica, or a write that waits for more replicas.

use std::collections::BTreeMap;

use super::words::span;
use super::{Had, Replica};
use crate::history::{History, Operation};

/// What would have, each as the end of "it would have been fresh if". `holders` has, for each write that the read missed and
/// no other of them knew, who had it since when.
pub(super) fn fresh_if(
    history: &History,
    write: &Operation,
    read: &Operation,
    replicas: &[Replica],
    holders: &[BTreeMap<&str, Had>],
) -> Vec<String> {
    let n = history.header.configuration.get("n").and_then(serde_json::Value::as_u64);
    let first = first_to_have_all(read, replicas);
    [more_answers(read, holders, n), first, later(read, holders), write_at_all(write, replicas)]
        .into_iter()
        .flatten()
        .collect()
}

/// The first answers that had it all together, if more than the read waited for.
fn more_answers(read: &Operation, holders: &[BTreeMap<&str, Had>], n: Option<u64>) -> Option<String> {
    let heard = || read.legs.iter().filter(|leg| leg.heard.is_some());
    let had_by = |had: &BTreeMap<&str, Had>| {
        let knew = |(replica, served): (&str, u64)| had.get(replica).is_some_and(|had| had.at <= served);
        heard()
            .skip(read.replicas.len())
            .position(|leg| leg.served.is_some_and(|at| knew((&leg.replica, at))))
    };
    let more = holders.iter().map(had_by).collect::<Option<Vec<usize>>>()?.into_iter().max()? + 1;
    let answers = read.replicas.len() + more;
    let longer = heard().nth(answers - 1)?.heard?.saturating_sub(read.done?);
    let level = match n {
        Some(n) if answers as u64 > n => return None,
        Some(n) if answers as u64 <= n / 2 + 1 => " (quorum)",
        Some(_) => " (all)",
        None => "",
    };
    Some(format!("it had waited for {answers} answers{level}, {} longer", span(longer)))
}

/// A replica whose answer alone would have done, and came too late.
fn first_to_have_all(read: &Operation, replicas: &[Replica]) -> Option<String> {
    let has_all = |replica: &&Replica| {
        let served = replica.read.as_ref().and_then(|leg| leg.served);
        replica.cause.is_none() && served.zip(replica.had_all).is_some_and(|(served, had)| had <= served)
    };
    let names: Vec<&str> = replicas.iter().filter(has_all).map(|it| &*it.name).collect();
    let whose = if read.replicas.len() == 1 { "the answer" } else { "one of the answers" };
    (!names.is_empty()).then(|| format!("{whose} had been that of {}", names.join(" or ")))
}

/// How much later the same replicas would have had it all.
fn later(read: &Operation, holders: &[BTreeMap<&str, Had>]) -> Option<String> {
    let served = |name: &str| read.legs.iter().find(|leg| leg.replica == name)?.served;
    let wait_for = |had: &BTreeMap<&str, Had>| {
        let waits =
            read.replicas.iter().filter_map(|it| Some(had.get(&**it)?.at.saturating_sub(served(it)?)));
        waits.min()
    };
    let wait = holders.iter().map(wait_for).collect::<Option<Vec<u64>>>()?.into_iter().max()?;
    Some(format!("it had come {} later", span(wait.max(1))))
}

/// The write would have been acknowledged only once the replicas that answered had it.
fn write_at_all(write: &Operation, replicas: &[Replica]) -> Option<String> {
    let lacked = replicas.iter().filter(|it| it.cause.is_some());
    let heard = lacked.map(|it| it.write.as_ref()?.heard).collect::<Option<Vec<u64>>>()?.into_iter().max()?;
    let longer = heard.checked_sub(write.done?).filter(|longer| *longer > 0)?;
    let names: Vec<&str> = replicas.iter().filter(|it| it.cause.is_some()).map(|it| &*it.name).collect();
    Some(format!(
        "{} {} had waited for {}, {} longer",
        write.kind,
        write.id,
        names.join(" and "),
        span(longer)
    ))
}
