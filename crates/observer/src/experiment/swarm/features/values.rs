//! The cases in which a key has a single value.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::typed::Expiry;
use chinwag_client::{
    ChangeCursor, Client, Consistency, Expectation, Guarantees, KeySelector, RegisterError, RequestError,
};
use tokio::time::{Instant, sleep};

use super::{LONG_TTL, MERGING_KINDS, PAUSE, SHORT_TTL};
use crate::experiment::swarm::case::{Case, CaseResult, WriteEffect, check};
use crate::experiment::swarm::corrections::OLD_VALUE;
use crate::experiment::swarm::{SwarmFault, SwarmFeature};

/// Writes that are this far apart are ordered by their timestamps.
pub(super) const ORDERED_AFTER: Duration = Duration::from_secs(3);

const LEASE: Duration = Duration::from_secs(5);
/// The most by which the cluster times of two nodes differ, and thus by which a lease can end early.
const CLUSTER_TIME_DISAGREEMENT: Duration = Duration::from_secs(2);

/// The values that a key may have, where `None` means that the key does not exist.
#[derive(Debug)]
struct PossibleValues {
    last_acknowledged: Option<Bytes>,
    /// The values of the writes that may take effect at any time.
    undecided: BTreeSet<Option<Bytes>>,
}

impl PossibleValues {
    const fn new() -> Self {
        Self { last_acknowledged: None, undecided: BTreeSet::new() }
    }

    fn check(&self, found: &Option<Bytes>) -> CaseResult {
        let is_possible = *found == self.last_acknowledged || self.undecided.contains(found);
        check(
            is_possible,
            &format!("the key has the value {found:?} instead of {:?}", self.last_acknowledged),
        )
    }
}

/// The last acknowledged put wins, even against an earlier one whose outcome is unknown. A put may lose against an earlier one until all
/// nodes have followed a correction of all clocks, which also moves the deadline of a delayed put. With one wrong clock, some put wins.
pub(super) async fn overwrite(case: &mut Case<'_>) -> CaseResult {
    let bucket = case.pick(&["lww", "typed"]);
    let key = case.name.clone();
    let has_wrong_clock = case.plan.has(SwarmFault::ClockSkew);
    let mut possible = PossibleValues::new();
    if case.plan.has(SwarmFault::ClockCorrection) {
        possible.last_acknowledged = Some(OLD_VALUE.into());
        possible.undecided.extend(has_wrong_clock.then(|| Some(OLD_VALUE.into())));
    }
    // The earlier writes that may still win, and that the next acknowledged write must replace.
    let mut abandoned = BTreeSet::new();
    // Only the last writes decide the final value, so short cases find more.
    for number in 0..case.pick(&[2, 2, 5]) {
        if abandoned.is_empty() {
            case.pause_until_fault(PAUSE).await;
        }
        // A concurrent put wins against a delete in a typed bucket, so only `lww` buckets get deletes.
        let is_delete = bucket == "lww" && case.pick(&[false, false, true]);
        let value = (!is_delete).then(|| Bytes::from(number.to_string()));
        let write = async |client: Client| match &value {
            Some(value) => client.put(key.clone(), value.clone()).await,
            None => client.delete(key.clone(), None).await,
        };
        let sent = Instant::now();
        let was_time_in_doubt = case.is_time_in_doubt();
        let effect = case.write(bucket, &format!("write {value:?}"), write).await;
        if effect >= WriteEffect::Durable {
            let previous = std::mem::replace(&mut possible.last_acknowledged, value.clone());
            if was_time_in_doubt || case.is_time_in_doubt() {
                abandoned.insert(previous);
            } else {
                abandoned.clear();
            }
        }
        let may_miss_deadline = case.plan.has(SwarmFault::ClockCorrection) && case.may_be_delayed(sent);
        if effect == WriteEffect::Possible && may_miss_deadline
            || effect != WriteEffect::Rejected && has_wrong_clock
        {
            possible.undecided.insert(value);
        } else if effect == WriteEffect::Possible {
            abandoned.insert(value);
        }
        sleep(ORDERED_AFTER).await;
    }
    possible.undecided.append(&mut abandoned);
    possible.check(&case.final_value(bucket).await?.siblings.pop().map(|sibling| sibling.value))
}

/// A value lasts until its TTL ends, and no longer.
pub(super) async fn expire(case: &mut Case<'_>) -> CaseResult {
    let bucket = case.pick(&MERGING_KINDS).name();
    let key = case.name.clone();
    let ttl = case.pick(&[SHORT_TTL, LONG_TTL]);
    let put = async |client: Client| client.put(key, "value").ttl(ttl).await;
    if case.write(bucket, &format!("put with a TTL of {ttl:?}"), put).await < WriteEffect::Durable {
        return Ok(());
    }
    sleep(SHORT_TTL + ORDERED_AFTER).await;
    let exists = case.final_value(bucket).await?.exists();
    if ttl == LONG_TTL {
        check(exists, "the value was lost before its TTL ended")
    } else {
        check(!exists || case.plan.has(SwarmFault::ClockCorrection), "the value has outlived its TTL")
    }
}

/// A register shows its last acknowledged change on every node, and its versions increase.
pub(super) async fn change_register(case: &mut Case<'_>) -> CaseResult {
    let key = case.name.clone();
    let read = async |client: Client| {
        client.bucket("register").read(key.clone()).await.map(|found| found.map(|it| it.value))
    };
    let mut possible = PossibleValues::new();
    let mut last_version = None;
    for number in 0..6 {
        let value = case.pick(&[true, true, false]).then(|| Bytes::from(number.to_string()));
        let is_broad = number % 2 == 1;
        let expected = match (possible.last_acknowledged.clone(), &value) {
            (None, Some(_)) => Some(Expectation::Absent),
            (Some(_), Some(_)) if is_broad => {
                Some(Expectation::AnyVersion([0].into_iter().chain(last_version).collect()))
            }
            (Some(last), Some(_)) => Some(Expectation::Value(last)),
            (Some(_), None) if is_broad => Some(Expectation::Present),
            (_, None) => None,
        };
        let change = async |client: Client| {
            let client = client.bucket("register");
            let change = match &value {
                Some(value) => client.write(key.clone(), value.clone()),
                None => client.delete_register(key.clone()),
            };
            if let Some(expected) = expected { change.expecting(expected).await } else { change.await }
        };
        match case.send(&format!("change to {value:?}"), change).await {
            Ok(version) => {
                if value.is_some() {
                    check(last_version.replace(version) < Some(version), "the version has not increased")?;
                }
                possible.last_acknowledged = value;
            }
            Err(RegisterError::Mismatch { current }) => {
                check(
                    value.is_some() || current.is_none(),
                    "a delete has not found the value that it reports",
                )?;
                possible.check(&current.map(|it| it.value))?;
            }
            Err(RegisterError::Unknown { .. }) => drop(possible.undecided.insert(value)),
            Err(RegisterError::NotApplied(_)) => {}
        }
        case.pause(PAUSE).await;
        if let Ok(found) = case.send("read", read).await {
            possible.check(&found)?;
        }
    }
    possible.check(&case.finally("final read", read).await?)
}

/// Clients on random nodes contend for a lease. A lease is not lost or granted again before its time, and a lease
/// that any node has reported as ended never returns.
pub(super) async fn lease_register(case: &mut Case<'_>) -> CaseResult {
    let key = case.name.clone();
    let read = async |client: Client| client.bucket("register").read(key.clone()).await;
    let mut observed = ObservedLeases::new(case.plan.has(SwarmFault::ClockCorrection));
    for number in 0..40 {
        let holder = Bytes::from(number.to_string());
        if case.pick(&[true, false, false]) {
            observed.requested.insert(holder.clone(), Instant::now());
            let acquire = async |client: Client| {
                let client = client.bucket("register");
                client
                    .cas(key.clone(), Expectation::Absent, holder.clone())
                    .expiry(Expiry::After(LEASE))
                    .await
            };
            match case.send(&format!("acquire as {number}"), acquire).await {
                Ok(_version) => observed.see(Some(holder))?,
                Err(RegisterError::Mismatch { current }) => observed.see(current.map(|it| it.value))?,
                Err(RegisterError::Unknown { .. }) => drop(observed.undecided.insert(holder)),
                Err(RegisterError::NotApplied(_)) => {}
            }
        } else if let Ok(found) = case.send("read", read).await {
            observed.see(found.map(|it| it.value))?;
        }
        case.pause(Duration::from_secs(1)).await;
    }
    loop {
        sleep(LEASE + ORDERED_AFTER).await;
        let holder = case.finally("final read", read).await?.map(|it| it.value);
        let may_be_recent = holder.as_ref().is_some_and(|it| observed.undecided.contains(it));
        observed.see(holder)?;
        if !may_be_recent {
            let has_ended = observed.current.is_none() || observed.has_clock_correction;
            return check(has_ended, "the lease has outlived its TTL");
        }
    }
}

/// The holders of a lease, in the order in which sequential requests have found them.
struct ObservedLeases {
    /// When each holder sent its request.
    requested: BTreeMap<Bytes, Instant>,
    /// The holders whose request has an unknown outcome, and whose lease no request has found yet. Such a lease may
    /// begin at any time, for example when a paused node resumes.
    undecided: BTreeSet<Bytes>,
    current: Option<Bytes>,
    ended: BTreeSet<Bytes>,
    /// True if all clocks jump, which ends leases early.
    has_clock_correction: bool,
}

impl ObservedLeases {
    const fn new(has_clock_correction: bool) -> Self {
        Self {
            requested: BTreeMap::new(),
            undecided: BTreeSet::new(),
            current: None,
            ended: BTreeSet::new(),
            has_clock_correction,
        }
    }

    fn see(&mut self, holder: Option<Bytes>) -> CaseResult {
        check(
            holder.as_ref().is_none_or(|it| !self.ended.contains(it)),
            "a lease has returned after its end",
        )?;
        self.undecided.retain(|it| Some(it) != holder.as_ref());
        let Some(previous) =
            std::mem::replace(&mut self.current, holder).filter(|it| Some(it) != self.current.as_ref())
        else {
            return Ok(());
        };
        let held_for = self.requested[&previous].elapsed();
        self.ended.insert(previous);
        check(
            held_for + CLUSTER_TIME_DISAGREEMENT >= LEASE || self.has_clock_correction,
            &format!("a lease of {LEASE:?} has ended after {held_for:?}"),
        )
    }
}

/// All attempts at a put with one idempotency key appear as one sibling, whichever nodes they reach.
pub(super) async fn repeat_put(case: &mut Case<'_>) -> CaseResult {
    let key = case.name.clone();
    let mut is_durable = false;
    for _ in 0..5 {
        let put = async |client: Client| client.put(key.clone(), "value").idempotency_key(1).await;
        is_durable |=
            case.write("siblings", "put with an idempotency key", put).await >= WriteEffect::Durable;
        if let Ok(found) = case.get("siblings").await {
            check(found.siblings.len() <= 1, "a repeated put appears as several siblings")?;
        }
        case.pause(PAUSE).await;
    }
    let count = case.final_value("siblings").await?.siblings.len();
    check((is_durable.into()..=1).contains(&count), &format!("a repeated put has left {count} siblings"))
}

/// A session reads its own write on every node, or gets an error.
pub(super) async fn read_own_write(case: &mut Case<'_>) -> CaseResult {
    let bucket = case.pick(&MERGING_KINDS).name();
    let key = case.name.clone();
    let mut token = None;
    let put = async |client: Client| {
        let mut session = client.session(Guarantees::CAUSAL);
        session.put(key.clone(), "value").await.map(|_| token = Some(session.token()))
    };
    let effect = case.write(bucket, "put in a session", put).await;
    let Some(token) = token.filter(|_| effect >= WriteEffect::Durable) else { return Ok(()) };
    let bound = case.plan.features.contains(&SwarmFeature::BoundedReads).then_some(case.plan.max_staleness);
    let get = async |client: Client| {
        let client =
            bound.map_or_else(|| client.consistency(Consistency::One), |bound| client.max_staleness(bound));
        client.bucket(bucket).resume(token.clone()).get(key.clone()).await
    };
    for _ in 0..4 {
        if let Ok(found) = case.send("get in the session", get).await {
            check(
                found.exists() || !case.plan.has_overlapping_quorums(),
                "the session has missed its own write",
            )?;
        }
        case.pause(PAUSE).await;
    }
    check(case.finally("final get in the session", get).await?.exists(), "the session's write is lost")
}

/// A complete listing contains a strict write, and a watch delivers that write although it moves between nodes.
pub(super) async fn list_and_watch(case: &mut Case<'_>) -> CaseResult {
    let bucket = case.pick(&MERGING_KINDS).name();
    let key = case.name.clone();
    let mut cursor: Option<ChangeCursor> = None;
    let mut is_delivered = false;
    let mut poll = async |client: Client| {
        let mut watch = client.bucket(bucket).watch(KeySelector::One(key.clone().into()));
        if let Some(cursor) = &cursor {
            watch = watch.after(cursor.clone());
        }
        let batch = watch.poll(Duration::from_secs(1)).await?;
        is_delivered |= batch.entries.iter().any(|entry| entry.exists());
        cursor = Some(batch.cursor);
        Ok::<_, RequestError>(is_delivered)
    };
    case.send("watch", &mut poll).await.ok();
    let effect = case.write(bucket, "put", async |client| client.put(key.clone(), "value").await).await;
    case.pause(PAUSE).await;
    if let Ok(page) = case.send("list", async |client| client.bucket(bucket).list(key.clone()).await).await {
        let must_contain = effect == WriteEffect::Visible && page.incomplete.is_none();
        check(
            !must_contain || page.keys.iter().any(|listed| *listed == key),
            "a complete listing lacks the key",
        )?;
    }
    case.send("watch", &mut poll).await.ok();
    let await_delivery = async |client| {
        let is_delivered = poll(client).await.map_err(|error| error.to_string())?;
        check(is_delivered || effect < WriteEffect::Durable, "the watch has not delivered the value")
    };
    case.finally("final watch", await_delivery).await
}
