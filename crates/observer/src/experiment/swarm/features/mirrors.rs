//! The case of a device that keeps a copy of a prefix, and catches up after each absence.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::{ChangeCursor, Client, Consistency, ErrorCode, KeySelector, RequestError};
use rand::RngExt as _;
use tokio::time::sleep;

use super::{MERGING_KINDS, PAUSE, SHORT_TTL};
use crate::experiment::swarm::case::{Case, CaseResult, WriteEffect, check};

const LEVELS: [Consistency; 6] = [
    Consistency::One,
    Consistency::Quorum,
    Consistency::All,
    Consistency::LocalOne,
    Consistency::LocalQuorum,
    Consistency::EachQuorum,
];
const ROUNDS: usize = 8;
/// The most batches in which a device must catch up.
const BATCHES_MAX: usize = 10;
/// The time within which an expiry is in the change logs.
const EXPIRY_DELAY: Duration = Duration::from_secs(4);

type Contents = BTreeMap<Bytes, Vec<Bytes>>;

#[derive(Debug, Default)]
pub(super) struct Mirror {
    bucket: &'static str,
    prefix: Bytes,
    level: Consistency,
    cursor: ChangeCursor,
    contents: Contents,
    /// The keys that the watch has ever reported without a value.
    reported_absent: BTreeSet<Bytes>,
}

impl Mirror {
    pub(super) fn new(bucket: &'static str, prefix: Bytes, level: Consistency) -> Self {
        Self { bucket, prefix, level, ..Self::default() }
    }

    /// Checks that the device has exactly the current values, once the cluster has recovered and its replicas agree.
    pub(super) async fn check_finally(mut self, case: &mut Case<'_>) -> CaseResult {
        let (bucket, prefix) = (self.bucket, self.prefix.clone());
        // The first repair collects the versions on each node, and the second distributes them.
        for node in case.plan.lasting_members().repeat(2) {
            case.send_to(node, "repair", async |client| client.admin().repair().await).await.ok();
        }
        sleep(EXPIRY_DELAY).await;
        case.finally(&format!("catch up at {}", self.level), async |client| self.catch_up(client).await)
            .await?;
        let current = case
            .finally("final reads", async |client| read_all(client.bucket(bucket), &prefix).await)
            .await?;
        check(self.contents == current, &format!("the device has {:?} instead of {current:?}", self.contents))
    }

    pub(super) async fn catch_up(&mut self, client: Client) -> CaseResult {
        let client = client.bucket(self.bucket).consistency(self.level);
        let mut watch = client.watch(KeySelector::Prefix(self.prefix.clone())).after(self.cursor.clone());
        for _ in 0..BATCHES_MAX {
            let batch = watch.poll(Duration::ZERO).await.map_err(|error| error.to_string())?;
            if batch.is_reset {
                self.contents.clear();
            }
            for entry in batch.entries {
                if entry.exists() {
                    self.contents.insert(entry.key.clone(), entry.values());
                } else {
                    self.contents.remove(&entry.key);
                    self.reported_absent.insert(entry.key);
                }
            }
            self.cursor = batch.cursor;
            if batch.is_caught_up {
                return Ok(());
            }
        }
        Err("the watch has not caught up".to_owned())
    }
}

/// A watch never reports a new key as deleted. Once it has caught up, it has the writes that a listing is guaranteed
/// to find, and in the end exactly the current values.
pub(super) async fn mirror_prefix(case: &mut Case<'_>) -> CaseResult {
    let (bucket, level) = (case.pick(&MERGING_KINDS).name(), case.pick(&LEVELS));
    let prefix = Bytes::from(format!("{}/", case.name));
    let mut mirror = Mirror::new(bucket, prefix.clone(), level);
    let description = format!("catch up at {level}");
    let is_exact = !case.plan.can_lose_a_replica();
    let online_share = case.pick(&[0.0, 0.5, 1.0]);
    let mut created = BTreeMap::new();
    for round in 0..ROUNDS {
        change_a_key(case, bucket, round).await;
        let key = Bytes::from(format!("{}/created-{round}", case.name));
        let put = async |client: Client| client.put(key.clone(), "value").await;
        created.insert(key.clone(), case.write(bucket, &format!("create key {round}"), put).await);
        let is_online = round == 1 || case.rng.random_bool(online_share);
        if is_online
            && case.send(&description, async |client| mirror.catch_up(client).await).await.is_ok()
            && is_exact
        {
            let has_majority =
                matches!(level, Consistency::Quorum | Consistency::EachQuorum | Consistency::All);
            for (key, &effect) in &created {
                check(!mirror.reported_absent.contains(key), &format!("{key:?} was reported as deleted"))?;
                let is_due = has_majority && effect == WriteEffect::Visible;
                check(
                    !is_due || mirror.contents.contains_key(key),
                    &format!("the watch has caught up without {key:?}"),
                )?;
            }
        }
        case.pause(PAUSE).await;
    }

    case.finally("final listing", async |client| client.bucket(bucket).list(prefix.clone()).await).await?;
    sleep(SHORT_TTL).await;
    mirror.check_finally(case).await
}

/// Overwrites or deletes one of two keys, or gives it a value that expires.
async fn change_a_key(case: &mut Case<'_>, bucket: &str, round: usize) {
    let key = format!("{}/changed-{}", case.name, round % 2);
    let action = case.pick(&["overwrite", "delete", "expire"]);
    let change = async |client: Client| {
        // Only a bucket with siblings accepts a context.
        let context = Some(client.get(key.clone()).await?.context).filter(|context| !context.is_empty());
        let mut put = client.put(key.clone(), round.to_string());
        if let Some(context) = context.clone() {
            put = put.context(context);
        }
        match action {
            "delete" => client.delete(key.clone(), context).await,
            "expire" => put.ttl(SHORT_TTL).await,
            _ => put.await,
        }
    };
    case.write(bucket, &format!("{action} {key}"), change).await;
}

async fn read_all(client: Client, prefix: &Bytes) -> Result<Contents, RequestError> {
    let mut contents = Contents::new();
    for key in client.list(prefix.clone()).await?.keys {
        contents.insert(key.clone(), values_of(&client, key).await?);
    }
    Ok(contents)
}

/// Reads the siblings of `key`, or its value if it is a register.
pub(super) async fn values_of(client: &Client, key: Bytes) -> Result<Vec<Bytes>, RequestError> {
    match client.get(key.clone()).await {
        Err(error) if error.code() == ErrorCode::WrongKind => {
            Ok(Vec::from_iter(client.read(key).await?.map(|found| found.value)))
        }
        found => Ok(found?.siblings.into_iter().map(|sibling| sibling.value).collect()),
    }
}
