//! Maps Redis database numbers to the buckets that have the setting `db`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_client::{Client, RequestError};
use chinwag_protocol::features::BucketFeature;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::error::{CommandError, CommandResult, ErrorPrefix};
use crate::shared::limits::COMMAND_TIMEOUT;

/// A database with a lower number gets a typed bucket when it is first used. Redis has as many databases.
pub(super) const AUTOMATIC_DATABASES: u32 = 16;
/// How long the mapping is used before it is fetched again. Buckets can be renumbered or deleted.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);
/// How long a command waits for a new mapping before it uses the old one.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Database {
    pub(super) number: u32,
    pub(super) bucket: String,
    pub(super) kind: BucketKind,
    pub(super) has_loose_conditions: bool,
}

impl Database {
    /// Returns `WRONGKIND`, with the reason and the remedy, unless the bucket has the `feature` that `command` needs.
    pub(super) fn check_feature(&self, feature: BucketFeature, command: &str) -> CommandResult<()> {
        let Self { number, bucket, kind, .. } = self;
        if feature.is_offered_by(*kind, self.has_loose_conditions) {
            return Ok(());
        }
        let needed = feature.kinds()[0];
        // A typed bucket in place of a register bucket would only reject other commands.
        let hint = if kind.has_registers() {
            "keep sets and hashes in another database; an unused number up to 15 gets a typed bucket"
                .to_owned()
        } else {
            format!(
                "run `chinwag bucket create redis-{number}-{needed} --kind {needed} --db {number} --move-db`. \
                 Database {number} is then empty{}, and its present keys remain in bucket `{bucket}`",
                if kind.is_typed() { " and has no sets or hashes" } else { "" }
            )
        };
        let message = feature.explain_absence(&command.to_ascii_uppercase(), bucket, *kind);
        Err(CommandError::new(ErrorPrefix::WrongKind, message).with_hint(&*hint))
    }
}

#[derive(Debug, Default)]
pub(super) struct DatabaseCache(Mutex<BTreeMap<u32, CachedDatabase>>);

#[derive(Debug, Clone)]
struct CachedDatabase {
    database: Arc<Database>,
    expires_at: Instant,
}

impl DatabaseCache {
    /// Returns the database `number`, or `None` if the caller must [`fetch`](Self::fetch) it.
    pub(super) fn get(&self, number: u32) -> Option<Arc<Database>> {
        let databases = self.0.lock();
        let cached = databases.get(&number)?;
        (Instant::now() < cached.expires_at).then(|| cached.database.clone())
    }

    /// Asks the cluster for the database `number`, and creates an automatic database if necessary.
    pub(super) async fn fetch(
        &self,
        client: &Client,
        number: u32,
        deadline: Instant,
    ) -> CommandResult<Arc<Database>> {
        let is_known = self.0.lock().contains_key(&number);
        let fetch_deadline = if is_known { deadline.min(Instant::now() + REFRESH_TIMEOUT) } else { deadline };
        if let Err(error) = self.update(client.admin().buckets(), fetch_deadline).await {
            // The key's replicas may be reachable although the contact node is not.
            self.0.lock().get_mut(&number).ok_or(error)?.expires_at = Instant::now() + CACHE_LIFETIME;
        }
        if number < AUTOMATIC_DATABASES && self.get(number).is_none() {
            let name = if number == 0 { "redis".to_owned() } else { format!("redis-{number}") };
            let context = format!("cannot create bucket `{name}` for database {number}");
            let bucket = BucketSettings {
                name,
                kind: Some(BucketKind::Typed),
                db: Some(number),
                ..BucketSettings::default()
            };
            let created = self.update(client.admin().create_bucket(bucket), deadline).await;
            created.map_err(|error| error.context(context))?;
        }
        self.get(number).ok_or_else(|| {
            let hint = format!("run `chinwag bucket create NAME --kind typed --db {number}`");
            CommandError::invalid(format!("DB index is out of range: no bucket has the number {number}"))
                .with_hint(&*hint)
        })
    }

    /// Asks the cluster for all databases.
    pub(super) async fn all(&self, client: &Client) -> CommandResult<Vec<Arc<Database>>> {
        self.update(client.admin().buckets(), Instant::now() + COMMAND_TIMEOUT).await?;
        Ok(self.0.lock().values().map(|cached| cached.database.clone()).collect())
    }

    /// Replaces the mapping with the buckets that `request` returns.
    async fn update(
        &self,
        request: impl Future<Output = Result<Vec<BucketSettings>, RequestError>>,
        deadline: Instant,
    ) -> CommandResult<()> {
        let response = timeout_at(deadline, request).await.map_err(|_elapsed| {
            CommandError::new(ErrorPrefix::TryAgain, "the cluster did not return its buckets in time")
        })?;
        let expires_at = Instant::now() + CACHE_LIFETIME;
        let databases = response.map_err(CommandError::from_read_error)?.into_iter().filter_map(|bucket| {
            let database = Arc::new(Database {
                number: bucket.db?,
                bucket: bucket.name,
                kind: bucket.kind?,
                has_loose_conditions: bucket.loose_conditions == Some(true),
            });
            Some((database.number, CachedDatabase { database, expires_at }))
        });
        *self.0.lock() = databases.collect();
        Ok(())
    }
}
