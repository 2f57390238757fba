//! The client and launcher for Redis or Valkey, with one primary that accepts writes and replicas that follow
//! it. A read at `one` goes to the session's node, and any other read to the primary. A write uses `WAIT`,
//! and is acknowledged once as many nodes as its level requires, including the primary, have it. Other levels
//! are rejected.
//!
//! `pool` has the connections. `replicas` serves the measurement of lag, for which `topology` interprets the
//! servers' reports about each other, and `endpoint` finds the servers behind a load balancer.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use chinwag_fuzz_net::TcpRelay;
use chinwag_history::history::{
    ConsistencyLevel, Operation, OperationKind, OperationOutcome, RecordedDot, RecordedVersion,
};
use chinwag_observer::experiment::{
    OpaqueContext, OperationFailure, OperationFuture, Placements, ReplicaDump, SessionHandle, StoreClient,
    StoreClients, store_clients,
};
use chinwag_observer::workload::value_name;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use redis::{FromRedisValue as _, Value, pipe};
use tokio::time::{Instant, sleep};

use super::adapter::{Adapter, OpenedStore, node_error};
use super::plan::{StoreContext, StorePlan};
use super::servers::{ServerProcesses, cluster_setup_error, write_secret};
use super::support::{CONTROL_TIMEOUT, delete_keys, find_program};
use super::url::StoreUrl;
use crate::error::ExternalStoreError;

mod endpoint;
mod pool;
mod replicas;
mod topology;

use pool::{RedisConnector, RedisPool, RedisTarget, failed_outcome, first_error, is_rejection};
pub(super) use replicas::RedisReplicas;

/// The time that a running node has to answer the first request.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
/// The configuration file that gives the password to local servers.
const LOGIN_FILE: &str = "login.conf";
/// Writes reach the operating system before they are acknowledged, but are not fsynced. A replica's full
/// synchronization starts at once, without waiting for other replicas.
const SETTINGS: [&str; 10] = [
    "--bind",
    "127.0.0.1",
    "--appendonly",
    "yes",
    "--appendfsync",
    "no",
    "--save",
    "",
    "--repl-diskless-sync-delay",
    "0",
];
/// How long to wait for the replicas of a newly started primary to synchronize.
const SYNC_TIMEOUT: Duration = Duration::from_secs(20);
/// How often synchronization is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The clients of all nodes.
#[derive(Debug)]
pub(super) struct RedisAdapter {
    nodes: BTreeMap<String, RedisClient>,
}

/// A client for one Redis node.
#[derive(Debug, Clone)]
pub(super) struct RedisClient {
    local: Arc<RedisPool>,
    primary: Arc<RedisPool>,
    /// The number of nodes.
    node_count: usize,
    key_prefix: String,
}

/// Checks that Redis supports `level` for this kind of operation.
pub(super) fn check_level(
    kind: OperationKind,
    level: ConsistencyLevel,
    node_count: usize,
) -> Result<(), ExternalStoreError> {
    let unsupported = |instead: &str| {
        Err(ExternalStoreError::UnsupportedLevel {
            store: "redis".to_owned(),
            kind,
            level,
            instead: instead.to_owned(),
        })
    };
    match (kind, level) {
        (_, ConsistencyLevel::One | ConsistencyLevel::Quorum) => Ok(()),
        _ if level.is_zone_aware() => unsupported("Redis has no zones; use `one` or `quorum`"),
        (OperationKind::Get, _) => unsupported(
            "use `one` to read from the client's node, or `quorum` to read from the primary; \
             --write-consistency sets the level of writes",
        ),
        (_, ConsistencyLevel::Named(_)) => unsupported("use `one`, `quorum`, `all` or a number"),
        _ if level.required_responses(node_count) > Some(node_count) => {
            unsupported("use a level that does not exceed the number of nodes")
        }
        _ => Ok(()),
    }
}

/// Checks that the driver supports the path and the query of `url`.
pub(super) fn check_url(url: &StoreUrl) -> Result<(), ExternalStoreError> {
    RedisTarget::parse(url).map(drop)
}

/// Connects to running nodes, of which the first is the primary.
pub(super) async fn attach(
    url: &StoreUrl,
    StorePlan { names, context, .. }: &StorePlan,
) -> Result<OpenedStore, ExternalStoreError> {
    let target = RedisTarget::parse(url)?;
    let mut pools = Vec::new();
    for address in names {
        let pool = target.connector.pool(address, address)?;
        // The comparison of the replicas needs these commands, and would otherwise fail after the workload.
        let checked = pool
            .query::<Value>(pipe().cmd("PING").cmd("MGET").arg(context.key_prefix()), ATTACH_TIMEOUT)
            .await;
        if let Err(outcome) = checked {
            target.check_denial(outcome.reason())?;
            return Err(node_error(address, format!("cannot be queried: {}", outcome.reason())));
        }
        pools.push(pool);
    }
    Ok(OpenedStore::running(RedisAdapter { nodes: clients(pools, context) }))
}

/// Starts a primary with the first name and replicas with the others, and waits until the replicas are
/// connected. The data survives a process crash, because the operating system still writes it out. The
/// server is the first of `programs` that is installed.
pub(super) async fn start(
    programs: &[&'static str],
    StorePlan { names, table, context, .. }: &StorePlan,
) -> Result<OpenedStore, ExternalStoreError> {
    let program = find_program(programs)?;
    let mut secret = [0; 18];
    getrandom::fill(&mut secret).map_err(|error| cluster_setup_error(io::Error::other(error)))?;
    let password = BASE64_STANDARD.encode(secret);
    let login = format!("requirepass {password}\nmasterauth {password}\n");
    write_secret(&context.directory, LOGIN_FILE, &login).map_err(cluster_setup_error)?;
    let connector = RedisConnector::default().with_login((None, Some(password)), 0);
    let mut servers = ServerProcesses::default();
    let mut pools = Vec::new();
    let mut primary: Option<(&String, SocketAddr)> = None;
    for name in names {
        let setup_error = |source| ExternalStoreError::Setup { member: name.clone(), source };
        let address = servers.reserve_port().map_err(setup_error)?;
        let mut command = vec![program.to_owned(), format!("../{LOGIN_FILE}")];
        command.extend(["--port".to_owned(), address.port().to_string()]);
        command.extend(SETTINGS.map(str::to_owned));
        if let Some((primary, at)) = primary {
            let relay = TcpRelay::start(table, name, primary, at).map_err(setup_error)?;
            let port = servers.add_relay(relay).port().to_string();
            command.extend(["--replicaof".to_owned(), "127.0.0.1".to_owned(), port]);
        }
        servers.start(name, command, address.to_string(), &context.directory)?;
        servers.wait_until_ready().await?;
        pools.push(connector.pool(name, &address.to_string())?);
        primary = primary.or(Some((name, address)));
    }
    // The first write may reach a replica in its initial snapshot. The second shows that the replication stream
    // has started, which can take another second.
    for _ in 0..2 {
        wait_for_replicas(&pools[0], names.len() - 1).await?;
    }
    Ok(OpenedStore::new(RedisAdapter { nodes: clients(pools, context) }, servers))
}

/// Waits until `replicas` replicas have acknowledged a new write.
async fn wait_for_replicas(primary: &RedisPool, replicas: usize) -> Result<(), ExternalStoreError> {
    let deadline = Instant::now() + SYNC_TIMEOUT;
    let mut request = pipe();
    request.set("ready", 1).del("ready").cmd("WAIT").arg(replicas).arg(200);
    loop {
        let following = primary.query(&request, CONTROL_TIMEOUT).await;
        if following.is_ok_and(|(_, _, count): (Value, Value, usize)| count == replicas) {
            return Ok(());
        }
        if Instant::now() > deadline {
            let what =
                format!("does not have {replicas} synchronized replicas after {} s", SYNC_TIMEOUT.as_secs());
            return Err(node_error(&primary.name, what));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Creates a client for each of `pools`, of which the first belongs to the primary.
fn clients(pools: Vec<RedisPool>, context: &StoreContext) -> BTreeMap<String, RedisClient> {
    let pools: Vec<Arc<RedisPool>> = pools.into_iter().map(Arc::new).collect();
    let entry = |local: &Arc<RedisPool>| {
        let client = RedisClient {
            local: local.clone(),
            primary: pools[0].clone(),
            node_count: pools.len(),
            key_prefix: context.key_prefix(),
        };
        (local.name.clone(), client)
    };
    pools.iter().map(entry).collect()
}

/// Judges the replies to a `SET` or a transaction, which are followed by the reply to `WAIT` if `replicas` is
/// not zero. A failed `WAIT` does not undo the write.
fn check_write(mut replies: Vec<Value>, replicas: usize) -> Result<(), OperationOutcome> {
    let error = first_error(&replies);
    let wait = replies.pop_if(|_| replicas > 0);
    if let Some(reason) = error {
        let is_rejected = match replies.as_slice() {
            // If `MULTI` succeeded, only `EXEC` can apply the commands.
            [Value::Okay, .., exec] => is_rejection(exec),
            commands => commands.iter().all(is_rejection),
        };
        return Err(failed_outcome(is_rejected, reason));
    }
    let acknowledged = wait.and_then(|count| usize::from_redis_value(count).ok()).unwrap_or(0);
    if acknowledged < replicas {
        let reason = format!("only {acknowledged} of {replicas} replicas acknowledged the write");
        return Err(OperationOutcome::Unknown { reason });
    }
    Ok(())
}

impl Adapter for RedisAdapter {
    fn nodes(&self) -> StoreClients {
        store_clients(&self.nodes)
    }

    fn leader(&self) -> LocalBoxFuture<'_, Option<String>> {
        Box::pin(async move { self.nodes.values().next().map(|node| node.primary.name.clone()) })
    }

    fn close<'a>(&'a self, written: &'a Placements) -> LocalBoxFuture<'a, Result<(), ExternalStoreError>> {
        Box::pin(delete_keys(self.nodes(), written))
    }
}

/// Only reads at level `one` can fail over, because all other requests need the primary.
fn to_failure(operation: &Operation, outcome: OperationOutcome) -> OperationFailure {
    let should_fail_over = !operation.is_write() && operation.level == ConsistencyLevel::One;
    OperationFailure { outcome, should_fail_over }
}

impl RedisClient {
    fn key(&self, key: &str) -> String {
        format!("{}{key}", self.key_prefix)
    }
}

impl StoreClient for RedisClient {
    fn get<'a>(
        &'a self,
        operation: &'a mut Operation,
        timeout: Duration,
        _: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            let pool = if operation.level == ConsistencyLevel::One { &self.local } else { &self.primary };
            pool.name.clone_into(&mut operation.node);
            let (value,): (Option<Vec<u8>>,) = pool
                .query(pipe().cmd("GET").arg(self.key(&operation.key)), timeout)
                .await
                .map_err(|outcome| to_failure(operation, outcome))?;
            operation.outcome =
                if value.is_none() { OperationOutcome::NotFound } else { OperationOutcome::Ok };
            operation.returned = value.iter().map(|value| version(value)).collect();
            operation.replicas = vec![pool.name.clone()];
            Ok(OpaqueContext::default())
        })
    }

    fn write<'a>(
        &'a self,
        operation: &'a mut Operation,
        value: Option<Vec<u8>>,
        basis: Option<(u64, OpaqueContext)>,
        timeout: Duration,
        _: Option<&'a mut SessionHandle>,
    ) -> OperationFuture<'a> {
        Box::pin(async move {
            operation.basis = basis.map(|(id, _)| id);
            self.primary.name.clone_into(&mut operation.node);
            let mut write = pipe();
            match value {
                Some(value) => write.cmd("SET").arg(self.key(&operation.key)).arg(value),
                None => {
                    // `WAIT` covers only this connection's writes, and deleting an absent key writes nothing, so
                    // replicas that still have the key would not be waited for. Setting the key first, in the
                    // same transaction, makes the delete a real write that no reader can observe half done.
                    let key = self.key(&operation.key);
                    write.cmd("MULTI").cmd("SET").arg(&key).arg("");
                    write.cmd("DEL").arg(&key).cmd("EXEC")
                }
            };
            let replicas = operation.level.required_responses(self.node_count).unwrap_or(self.node_count) - 1;
            if replicas > 0 {
                // A timeout of 0 waits indefinitely, so only the client's timeout applies.
                write.cmd("WAIT").arg(replicas).arg(0);
            }
            let replies = self.primary.send(&write, timeout).await;
            replies
                .and_then(|replies| check_write(replies, replicas))
                .map_err(|outcome| to_failure(operation, outcome))?;
            operation.outcome = OperationOutcome::Ok;
            Ok(OpaqueContext::default())
        })
    }

    fn ping(&self) -> BoxFuture<'_, bool> {
        Box::pin(
            async move { self.local.query::<(String,)>(pipe().cmd("PING"), CONTROL_TIMEOUT).await.is_ok() },
        )
    }

    fn dump<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, Option<ReplicaDump>> {
        Box::pin(async move {
            if keys.is_empty() {
                return Some(ReplicaDump::new());
            }
            let names: Vec<String> = keys.iter().map(|name| self.key(name)).collect();
            let (values,): (Vec<Option<Vec<u8>>>,) =
                self.local.query(pipe().cmd("MGET").arg(names), CONTROL_TIMEOUT).await.ok()?;
            let entries = keys.iter().zip(values);
            Some(entries.filter_map(|(key, value)| Some((key.clone(), [version(&value?)].into()))).collect())
        })
    }
}

fn version(value: &[u8]) -> RecordedVersion {
    RecordedVersion { value: Some(value_name(value)), dot: RecordedDot::NONE }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_is_refused_only_if_redis_rejected_the_write_itself() {
        for (replies, replicas, expected) in [
            ("+OK", 0, "ok"),
            ("+OK,:2", 2, "ok"),
            ("+OK,:1", 2, "unknown"),
            ("+OK,-UNBLOCKED demoted", 2, "unknown"),
            ("+OK,-NOPERM wait", 2, "unknown"),
            ("-ERR from a proxy", 0, "unknown"),
            ("-READONLY replica,-ERR replica", 2, "rejected"),
            ("+OK,+QUEUED,+QUEUED,*2\r\n+OK\r\n:1,-UNBLOCKED demoted", 2, "unknown"),
            ("+OK,-READONLY replica,-READONLY replica,-EXECABORT discarded", 0, "rejected"),
            ("-NOPERM multi,+OK,:1,-EXECABORT discarded", 0, "unknown"),
        ] {
            let parse = |reply| redis::parse_redis_value(format!("{reply}\r\n").as_bytes()).unwrap();
            let outcome = match check_write(replies.split(',').map(parse).collect(), replicas) {
                Ok(()) => "ok",
                Err(OperationOutcome::Rejected { .. }) => "rejected",
                Err(_) => "unknown",
            };
            assert_eq!(outcome, expected, "{replies}");
        }
    }
}
