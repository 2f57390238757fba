//! Redis, or Valkey: one primary that takes the writes and replicas that follow it. A read at `one` is answered by the member its
//! session sits at, every other by the primary; a write is acknowledged once as many members have it as its level asks for,
//! the primary among them (`WAIT`). It refuses levels that Redis does not have.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{FaultTable, TcpRelay};
use parking_lot::{Mutex, MutexGuard};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, ErrorKind, FromRedisValue, Pipeline, RedisError, pipe};
use tokio::time::{Instant, sleep, timeout_at};

use super::servers::{Port, Servers, program};
use super::{ASIDE_TIMEOUT, Member, PREFIX, Ready, StoreError, member_fails};
use crate::history::{
    ConsistencyLevel, Operation, OperationKind, OperationOutcome, RecordedDot, RecordedVersion,
};
use crate::lab::target::{Guaranteed, Holdings, Target};
use crate::workload::name_of;

/// Either will do; they take the same settings.
const PROGRAMS: [&str; 2] = ["redis-server", "valkey-server"];
/// Writes are with the operating system before they are acknowledged, which then writes them out in its own time; replicas
/// are not kept waiting for others before they are sent what there is.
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
/// What a started primary's replicas have to catch up.
const SYNC_TIMEOUT: Duration = Duration::from_secs(20);
/// How often that is looked at.
const POLL: Duration = Duration::from_millis(20);

/// One member, as clients ask it.
#[derive(Debug, Clone)]
pub(super) struct Redis {
    here: Arc<Door>,
    primary: Arc<Door>,
    /// How many members there are.
    members: usize,
}

/// Refuses what Redis cannot be asked.
pub(super) fn check(kind: OperationKind, level: ConsistencyLevel, members: usize) -> Result<(), StoreError> {
    let refused = |instead| Err(StoreError::Level { store: "redis", kind, level, instead });
    match (kind, level) {
        (_, ConsistencyLevel::One | ConsistencyLevel::Quorum) => Ok(()),
        (OperationKind::Get, _) => refused(
            "one member answers a read, that of its session (`one`) or the primary (`quorum`); --write-level is for writes",
        ),
        _ if level.required_responses(members) > members => refused("there are fewer members"),
        _ => Ok(()),
    }
}

/// Members that run already, the primary first, by addresses of `scheme`; `login` is what Redis' addresses have before `@`.
pub(super) fn attach(
    scheme: &str,
    login: Option<&str>,
    addresses: &[String],
) -> Result<Ready<Redis>, StoreError> {
    let login = login.map(|login| format!("{login}@")).unwrap_or_default();
    let door = |address: &String| Door::new(address, format!("{scheme}://{login}{address}"));
    let doors = addresses.iter().map(door).collect::<Result<_, _>>()?;
    Ok(Ready::running(members(doors)))
}

/// Starts a primary by the first name and replicas by the others, and waits until these follow it. What they keep survives a
/// crash of theirs, as an operating system that goes on writes it out.
pub(super) async fn start(
    names: &[String],
    directory: &Path,
    table: &FaultTable,
) -> Result<Ready<Redis>, StoreError> {
    let program = program(&PROGRAMS)?;
    let (mut servers, mut relays, mut doors) = (Servers::default(), Vec::new(), Vec::new());
    let mut primary: Option<(&String, SocketAddr)> = None;
    for name in names {
        let room = |source| StoreError::Room { member: name.clone(), source };
        let port = Port::keep().map_err(room)?;
        let address = port.address;
        let mut command = vec![program.to_owned(), "--port".to_owned(), address.port().to_string()];
        command.extend(SETTINGS.map(str::to_owned));
        if let Some((primary, at)) = primary {
            let relay = TcpRelay::start(table, name, primary, at).await.map_err(room)?;
            let port = relay.address().port().to_string();
            command.extend(["--replicaof".to_owned(), "127.0.0.1".to_owned(), port]);
            relays.push(relay);
        }
        servers.start(name, command, [port].into(), directory)?;
        servers.ready().await?;
        doors.push(Door::new(name, format!("redis://{address}"))?);
        primary = primary.or(Some((name, address)));
    }
    wait_for_replicas(&doors[0], names.len() - 1).await?;
    Ok(Ready { members: members(doors), servers, relays })
}

async fn wait_for_replicas(primary: &Door, replicas: usize) -> Result<(), StoreError> {
    let deadline = Instant::now() + SYNC_TIMEOUT;
    loop {
        // Those that follow, as nothing was written on this connection that they could lack.
        let following = primary.ask(pipe().cmd("WAIT").arg(replicas).arg(1), ASIDE_TIMEOUT).await;
        if following == Ok((replicas,)) {
            return Ok(());
        }
        if Instant::now() > deadline {
            let what = format!("is not followed by {replicas} replicas after {} s", SYNC_TIMEOUT.as_secs());
            return Err(member_fails(&primary.name, what));
        }
        sleep(POLL).await;
    }
}

fn members(doors: Vec<Door>) -> BTreeMap<String, Redis> {
    let doors: Vec<Arc<Door>> = doors.into_iter().map(Arc::new).collect();
    let member = |here: &Arc<Door>| {
        let member = Redis { here: here.clone(), primary: doors[0].clone(), members: doors.len() };
        (here.name.clone(), member)
    };
    doors.iter().map(member).collect()
}

/// The way to one member. Each request has a connection to itself for as long as it takes: `WAIT` holds up whatever comes
/// after it, and an answer that comes too late is nobody else's.
#[derive(Debug)]
struct Door {
    name: String,
    client: Client,
    idle: Mutex<Vec<MultiplexedConnection>>,
}

impl Door {
    fn new(name: &str, url: String) -> Result<Self, StoreError> {
        let client = Client::open(url);
        let client = client.map_err(|error| member_fails(name, format!("cannot be asked: {error}")))?;
        Ok(Self { name: name.to_owned(), client, idle: Mutex::default() })
    }

    async fn ask<V: FromRedisValue>(
        &self,
        request: &Pipeline,
        timeout: Duration,
    ) -> Result<V, OperationOutcome> {
        let deadline = Instant::now() + timeout;
        let idle = self.idle().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => {
                let config =
                    AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
                let connecting = self.client.get_multiplexed_async_connection_with_config(&config);
                let refused = |reason: String| OperationOutcome::Refused { reason };
                let connected = timeout_at(deadline, connecting).await;
                connected
                    .map_err(|_elapsed| refused("no connection in time".to_owned()))?
                    .map_err(|error| refused(error.to_string()))?
            }
        };
        match timeout_at(deadline, request.query_async(&mut connection)).await {
            Ok(Ok(answer)) => {
                self.idle().push(connection);
                Ok(answer)
            }
            Ok(Err(error)) => {
                // The others are as old, and will have ended, too.
                self.idle().clear();
                Err(outcome(&error))
            }
            Err(_elapsed) => Err(OperationOutcome::Unknown { reason: "no answer in time".to_owned() }),
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<MultiplexedConnection>> {
        self.idle.lock()
    }
}

/// A write that Redis answers with an error was not done.
fn outcome(error: &RedisError) -> OperationOutcome {
    let reason = error.to_string();
    match error.kind() {
        ErrorKind::Server(_) | ErrorKind::Extension => OperationOutcome::Refused { reason },
        _ => OperationOutcome::Unknown { reason },
    }
}

impl Member for Redis {
    async fn leads(&self) -> bool {
        Arc::ptr_eq(&self.here, &self.primary)
    }
}

impl Target for Redis {
    type Context = ();

    async fn get(
        &self,
        operation: &mut Operation,
        timeout: Duration,
        _: Option<&mut Guaranteed>,
    ) -> Result<(), OperationOutcome> {
        let door = if operation.level == ConsistencyLevel::One { &self.here } else { &self.primary };
        door.name.clone_into(&mut operation.node);
        let (value,): (Option<Vec<u8>>,) =
            door.ask(pipe().cmd("GET").arg(key(&operation.key)), timeout).await?;
        operation.outcome = if value.is_none() { OperationOutcome::NotFound } else { OperationOutcome::Ok };
        operation.returned = value.iter().map(|value| version(value)).collect();
        operation.replicas = vec![door.name.clone()];
        Ok(())
    }

    async fn write(
        &self,
        operation: &mut Operation,
        value: Option<Vec<u8>>,
        _basis: Option<(u64, ())>,
        timeout: Duration,
        _: Option<&mut Guaranteed>,
    ) -> Result<(), OperationOutcome> {
        self.primary.name.clone_into(&mut operation.node);
        let mut write = pipe();
        match value {
            Some(value) => write.cmd("SET").arg(key(&operation.key)).arg(value).ignore(),
            None => {
                // `WAIT` is about what this connection wrote, and deleting what is not there writes nothing: replicas that
                // still hold it would not be waited for. So there is something to delete, which nobody sees.
                let key = key(&operation.key);
                write.cmd("MULTI").ignore().cmd("SET").arg(&key).arg("").ignore();
                write.cmd("DEL").arg(&key).ignore().cmd("EXEC").ignore()
            }
        };
        let replicas = operation.level.required_responses(self.members) - 1;
        if replicas > 0 {
            // For as long as the client does.
            write.cmd("WAIT").arg(replicas).arg(0).ignore();
        }
        let () = self.primary.ask(&write, timeout).await?;
        operation.outcome = OperationOutcome::Ok;
        Ok(())
    }

    async fn answers(&self) -> bool {
        self.here.ask::<(String,)>(pipe().cmd("PING"), ASIDE_TIMEOUT).await.is_ok()
    }

    async fn holdings(&self, keys: &[String]) -> Option<Holdings> {
        if keys.is_empty() {
            return Some(Holdings::new());
        }
        let names: Vec<String> = keys.iter().map(|it| key(it)).collect();
        let (values,): (Vec<Option<Vec<u8>>>,) =
            self.here.ask(pipe().cmd("MGET").arg(names), ASIDE_TIMEOUT).await.ok()?;
        let held = keys.iter().zip(values);
        Some(held.filter_map(|(key, value)| Some((key.clone(), [version(&value?)].into()))).collect())
    }
}

fn key(key: &str) -> String {
    format!("{PREFIX}{key}")
}

fn version(value: &[u8]) -> RecordedVersion {
    RecordedVersion { value: Some(name_of(value)), dot: RecordedDot::NONE }
}
