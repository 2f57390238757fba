//! The cases of applications that reconcile siblings.
//!
//! Up to three devices share a key, and send each request through a random node. A device that gets no response goes
//! offline, and repeats its write when it returns. A model records which writes each device had seen, and so determines
//! the siblings that the key must end with.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::admin::BucketSettings;
use chinwag_client::wire::WireDot;
use chinwag_client::{Client, Context, ErrorCode, GetResult, PutResult};
use rand::RngExt as _;
use tokio::time::Instant;

use super::{PAUSE, SHORT_TTL};
use crate::experiment::swarm::case::{Case, CaseResult, WriteEffect, check};

pub(in crate::experiment::swarm) const BUCKET: &str = "devices";
const SIBLINGS_MAX: usize = 3;
/// A key remembers eight replaced writes, and so forgets none of this many.
const WRITES_MAX: usize = 9;
const STEPS: usize = 40;
const STEP_PAUSE: Duration = Duration::from_secs(3);
/// The durations of a device's outages. Without a retention, a delete is purged within the longest.
const OUTAGE_SECONDS: [u64; 4] = [0, 0, 5, 40];

/// Returns the settings of the devices' bucket, whose deletes are retained beyond the run.
pub(in crate::experiment::swarm) fn bucket(siblings: BucketSettings) -> BucketSettings {
    BucketSettings {
        name: BUCKET.to_owned(),
        siblings_max: Some(SIBLINGS_MAX),
        delete_retention: None,
        ..siblings
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    Put,
    ExpiringPut,
    Delete,
}

/// A device's causal context, and its meaning in the model.
#[derive(Clone, Default)]
struct Knowledge {
    context: Option<Context>,
    /// The numbers of the writes that the context is known to cover.
    writes: BTreeSet<usize>,
    /// The number of writes that had begun when the context was issued. The context covers no later write.
    horizon: usize,
}

struct Device {
    knowledge: Knowledge,
    /// The write that the device repeats until it gets a response.
    outbox: Option<usize>,
    returns_at: Instant,
}

/// A write with all its attempts. Its number in the model is also its value and its idempotency key.
struct Write {
    kind: WriteKind,
    seen: Knowledge,
    /// The strongest effect of an attempt.
    effect: WriteEffect,
    /// The number of attempts that were not rejected.
    attempts: usize,
    /// The dot in the response to the first such attempt.
    first_dot: Option<WireDot>,
    /// The number of writes that had begun when the last attempt ended, or the maximum if an attempt may never end.
    horizon: usize,
}

impl Write {
    /// True if the write may replace tombstones that its device has not seen.
    fn replaces_unseen_deletes(&self) -> bool {
        self.kind == WriteKind::Delete || self.seen.writes.is_empty()
    }
}

#[derive(Default)]
struct Model(Vec<Write>);

impl Model {
    /// The writes that may have taken effect, with their numbers.
    fn applied(&self) -> impl Iterator<Item = (usize, &Write)> {
        self.0.iter().enumerate().filter(|(_, write)| write.attempts > 0)
    }

    /// Returns the knowledge of a device that has received `context` together with `writes`.
    fn knowledge(&self, context: Context, writes: impl IntoIterator<Item = usize>) -> Knowledge {
        let with_history = |number: usize| self.0[number].seen.writes.iter().copied().chain([number]);
        Knowledge {
            context: Some(context),
            writes: writes.into_iter().flat_map(with_history).collect(),
            horizon: self.0.len(),
        }
    }

    /// True if the key may have forgotten that a write was replaced, so that another attempt becomes a sibling. That
    /// record is lost with a value that expires, and with a tombstone that only a duplicate of another write replaced.
    fn may_return(&self, number: usize) -> bool {
        let others = || self.applied().filter(|&(other, _)| other != number);
        let has_other_delete =
            |one| self.applied().any(|(other, write)| other != one && write.kind == WriteKind::Delete);
        let loses_record = |(other, write): (usize, &Write)| {
            write.kind == WriteKind::ExpiringPut
                || write.attempts > 1 && write.replaces_unseen_deletes() && has_other_delete(other)
        };
        self.0[number].attempts > 1 && others().any(loses_record)
    }

    fn must_be_gone(&self, number: usize) -> bool {
        let replaces =
            |write: &Write| write.effect >= WriteEffect::Durable && write.seen.writes.contains(&number);
        self.0.iter().any(replaces) && !self.may_return(number)
    }

    fn must_remain(&self, number: usize) -> bool {
        let Write { kind, effect, .. } = self.0[number];
        let may_replace = |(other, write): (usize, &Write)| match kind {
            WriteKind::Put | WriteKind::ExpiringPut => write.seen.writes.contains(&number),
            WriteKind::Delete => {
                other != number
                    && (number < write.seen.horizon
                        || write.replaces_unseen_deletes() && number < write.horizon)
            }
        };
        effect >= WriteEffect::Durable && kind != WriteKind::ExpiringPut && !self.applied().any(may_replace)
    }

    /// Checks what holds for every read, and returns the numbers of the values.
    fn check_read(&self, found: &GetResult) -> CaseResult<BTreeSet<usize>> {
        let mut values = BTreeSet::new();
        for sibling in &found.siblings {
            let written = self.applied().find(|(number, _)| sibling.value == number.to_string());
            let (number, _) =
                written.ok_or_else(|| format!("the rejected write {:?} is visible", sibling.value))?;
            check(values.insert(number), &format!("write {number} appears as several siblings"))?;
        }
        for &later in &values {
            if let Some(earlier) =
                self.0[later].seen.writes.intersection(&values).find(|&&it| !self.may_return(it))
            {
                return Err(format!("write {earlier} is a sibling of write {later}, which has replaced it"));
            }
        }
        Ok(values)
    }

    fn check_final_read(&self, found: &GetResult) -> CaseResult {
        let values = self.check_read(found)?;
        let shows_delete = !found.conflicting_deletes.is_empty();
        for (number, write) in self.applied() {
            let is_shown = values.contains(&number);
            check(
                !is_shown || !self.must_be_gone(number),
                &format!("write {number} has survived its replacement"),
            )?;
            let is_kept =
                if write.kind == WriteKind::Delete { shows_delete || values.is_empty() } else { is_shown };
            check(is_kept || !self.must_remain(number), &format!("write {number} is lost"))?;
        }
        let may_conflict =
            |(number, write): (usize, &Write)| write.kind == WriteKind::Delete && !self.must_be_gone(number);
        check(!shows_delete || self.applied().any(may_conflict), "a replaced delete is in conflict")
    }
}

/// A key ends with exactly the writes that no other write has replaced, and rejects a write only for siblings that a
/// reader can see.
pub(super) async fn share_key(case: &mut Case<'_>) -> CaseResult {
    use WriteKind::{Delete, ExpiringPut, Put};
    // A device that uses the key like an entry of a work queue creates and deletes the key in turn, without reading.
    let is_queue = case.pick(&[true, false, false, false]);
    let mixes = [[Put, Put, Put], [Put, Put, Delete], [Put, Delete, Delete], [Put, ExpiringPut, Delete]];
    let kinds = if is_queue { [Delete; 3] } else { case.pick(&mixes) };
    let device_count = if is_queue { case.pick(&[1, 2]) } else { 3 };
    let writes = case.rng.random_range(3..=WRITES_MAX);
    let mut model = Model::default();
    let mut devices = [(); 3].map(|()| Device {
        knowledge: Knowledge::default(),
        outbox: None,
        returns_at: Instant::now(),
    });
    for _ in 0..STEPS {
        case.pause(STEP_PAUSE).await;
        let device = &mut devices[case.rng.random_range(0..device_count)];
        if Instant::now() < device.returns_at {
            continue;
        }
        if device.outbox.is_none() && model.0.len() < writes && (is_queue || case.pick(&[true, false])) {
            let kind = case.pick(&kinds);
            let is_blind = match kind {
                Delete => {
                    is_queue && device.knowledge.writes.iter().any(|&seen| model.0[seen].kind == Delete)
                }
                Put | ExpiringPut => case.pick(&[true, false, false, false]),
            };
            let seen = if is_blind { Knowledge::default() } else { device.knowledge.clone() };
            let kind = if kind == Delete && seen.writes.is_empty() { Put } else { kind };
            device.outbox = Some(model.0.len());
            model.0.push(Write {
                kind,
                seen,
                effect: WriteEffect::Rejected,
                attempts: 0,
                first_dot: None,
                horizon: 0,
            });
        }
        let stays_online = match device.outbox {
            Some(number) => device.send(case, &mut model, number).await?,
            None => device.read(case, &model).await?,
        };
        if !stays_online {
            device.returns_at = Instant::now() + Duration::from_secs(case.pick(&OUTAGE_SECONDS));
        }
    }
    model.check_final_read(&case.final_value(BUCKET).await?)
}

impl Device {
    /// Reads the key. Returns false if the device then goes offline.
    async fn read(&mut self, case: &mut Case<'_>, model: &Model) -> CaseResult<bool> {
        let key = case.name.clone();
        let get = async |client: Client| client.bucket(BUCKET).get(key).include_metadata(true).await;
        let Ok(found) = case.send("get", get).await else { return Ok(false) };
        let values = model.check_read(&found)?;
        let tombstones = found.metadata.map(|metadata| metadata.tombstones).unwrap_or_default();
        let dead =
            model.applied().filter(|(_, write)| write.first_dot.is_some_and(|dot| tombstones.contains(&dot)));
        self.knowledge = model.knowledge(found.context, dead.map(|(number, _)| number).chain(values));
        Ok(case.pick(&[true, true, false]))
    }

    /// Sends the write in the outbox. Returns false if the device gets no response.
    async fn send(&mut self, case: &mut Case<'_>, model: &mut Model, number: usize) -> CaseResult<bool> {
        let mut response = attempt(case, model, number).await;
        // The siblings may have been replaced since the rejection, so only a repeated rejection is a violation.
        if response == Err(ErrorCode::Invalid) && is_below_limit(case).await {
            response = attempt(case, model, number).await;
            let is_justified = response != Err(ErrorCode::Invalid) || !is_below_limit(case).await;
            check(is_justified, &format!("write {number} is rejected for siblings that no node shows"))?;
        }
        match response {
            Ok(written) if case.pick(&[true, true, false]) => {
                self.knowledge = model.knowledge(written.context, [number])
            }
            Err(ErrorCode::Invalid) => {}
            Ok(_) | Err(_) => return Ok(false),
        }
        self.outbox = None;
        Ok(true)
    }
}

/// Makes one attempt at a write, and records the attempt in the model.
async fn attempt(case: &mut Case<'_>, model: &mut Model, number: usize) -> Result<PutResult, ErrorCode> {
    let (key, horizon) = (case.name.clone(), model.0.len());
    let write = &mut model.0[number];
    let mut response = Err(ErrorCode::Unknown);
    let request = async |client: Client| {
        let put = match write.kind {
            WriteKind::Put => client.put(key, number.to_string()),
            WriteKind::ExpiringPut => client.put(key, number.to_string()).ttl(SHORT_TTL),
            WriteKind::Delete => client.delete(key, None),
        };
        let put = if let Some(context) = write.seen.context.clone() { put.context(context) } else { put };
        let result = put.idempotency_key(number as u64).await;
        response = result.as_ref().cloned().map_err(|error| error.code());
        result
    };
    let description = format!("write {number}: {:?} after {:?}", write.kind, write.seen.writes);
    let effect = case.write(BUCKET, &description, request).await;
    if effect != WriteEffect::Rejected {
        if write.attempts == 0 {
            write.first_dot = response.as_ref().ok().map(|written| written.dot);
        }
        write.attempts += 1;
        write.effect = write.effect.max(effect);
        write.horizon = write.horizon.max(if response.is_ok() { horizon } else { usize::MAX });
    }
    response
}

/// Returns true if every node shows fewer siblings than the bucket allows.
async fn is_below_limit(case: &Case<'_>) -> bool {
    for node in &case.plan.nodes {
        let get = async |client: Client| client.bucket(BUCKET).get(case.name.clone()).local(true).await;
        let found = case.send_to(node, "local get", get).await;
        if !found.is_ok_and(|found| found.siblings.len() + found.conflicting_deletes.len() < SIBLINGS_MAX) {
            return false;
        }
    }
    true
}

/// A complete listing contains a key with two strict writes, and a resolution loses none of the key's values.
pub(super) async fn resolve_conflict(case: &mut Case<'_>) -> CaseResult {
    let key = case.name.clone();
    let mut effects = Vec::new();
    for number in 0..4 {
        effects.push(
            case.write("siblings", "put", async |client| client.put(key.clone(), vec![number]).await).await,
        );
        case.pause(PAUSE).await;
    }
    let list = async |client: Client| client.bucket("siblings").list(key.clone()).conflicts(true).await;
    if let Ok(page) = case.send("list conflicts", list).await {
        let count = |least| effects.iter().filter(|&&effect| effect >= least).count();
        if page.keys.is_empty() {
            check(
                count(WriteEffect::Visible) < 2 || page.incomplete.is_some(),
                "a complete listing lacks the conflict",
            )?;
        } else {
            check(count(WriteEffect::Possible) >= 2, "a key without a conflict is listed")?;
        }
    }
    let merge = |values: &[Bytes]| Ok(Some(values.concat().into()));
    let resolve = async |client: Client| client.bucket("siblings").resolve_conflict(key.clone(), merge).await;
    case.send("resolve", resolve).await.ok();
    let found = case.final_value("siblings").await?.siblings;
    let is_kept =
        |(number, effect)| effect < WriteEffect::Durable || found.iter().any(|it| it.value.contains(&number));
    check((0..).zip(effects).all(is_kept), "the resolution has lost a value")
}
