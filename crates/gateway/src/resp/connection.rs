//! The state of one RESP connection, and the dispatch of its commands.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use chinwag_client::admin::BucketKind;
use futures_util::future::BoxFuture;
use rand::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::backend::Backend;
use super::commands::{self, Arguments, CommandSpec, ConnectionCommand, DataCommand, Translator};
use super::databases::{AUTOMATIC_DATABASES, Database};
use super::error::{CommandError, CommandResult, ErrorPrefix};
use super::info::ServerView;
use super::login::Login;
use super::parser::RawCommand;
use super::reply::{Reply, RespVersion};
use super::sentinel;
use super::state::RespState;
use super::transaction::{Transaction, TransactionPlan};
use super::transport::RespTransport;
use crate::shared::limits::{COMMAND_BYTES_MAX, HEAD_TIMEOUT, UNAUTHENTICATED_BYTES_MAX};
use crate::shared::state::GatewayState;
use crate::shared::{ByteStream, Endpoints};

struct RespConnection {
    gateway: Arc<GatewayState>,
    state: Arc<RespState>,
    endpoints: Endpoints,
    transport: RespTransport,
    id: u64,
    name: Option<Bytes>,
    /// `None` until the client has authenticated, if the gateway requires a token.
    login: Option<Arc<Login>>,
    database_number: u32,
    transaction: Option<Transaction>,
    /// Resolves when the server should close the connection.
    closing: BoxFuture<'static, ()>,
    /// The name of the latest command, as refusals are counted.
    command: &'static str,
    has_quit: bool,
    rng: Xoshiro256PlusPlus,
}

/// Serves commands until the connection ends.
pub(crate) async fn serve(
    gateway: Arc<GatewayState>,
    state: Arc<RespState>,
    endpoints: Endpoints,
    stream: Box<dyn ByteStream>,
) {
    let id = state.accepted.fetch_add(1, Relaxed) + 1;
    let login = Login::anonymous(&gateway, endpoints.remote).map(Arc::new);
    let seed = id.rotate_right(16) ^ gateway.settings.authorizer.now_ms();
    let connection = RespConnection {
        transport: RespTransport::new(gateway.clone(), endpoints.remote.into(), stream),
        closing: closing(gateway.clone(), login.clone()),
        gateway: gateway.clone(),
        state,
        endpoints,
        id,
        name: None,
        login,
        database_number: 0,
        transaction: None,
        command: CommandSpec::label(b""),
        has_quit: false,
        rng: Xoshiro256PlusPlus::seed_from_u64(seed),
    };
    let backlog = connection.transport.backlog().clone();
    // A pipeline reads further commands whenever it writes replies, so each of its steps needs a turn.
    gateway.turns.run(&backlog, || false, pin!(connection.run())).await;
}

/// Returns a future that resolves when the gateway stops, the login becomes invalid, or the client has taken too
/// long to authenticate. There is no idle timeout, because connection pools keep idle connections.
fn closing(gateway: Arc<GatewayState>, login: Option<Arc<Login>>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        match login {
            Some(login) => gateway.stop.run_until_cancelled(login.principal.invalidated()).await.map(drop),
            None => gateway.stop.run_until_cancelled(sleep(HEAD_TIMEOUT)).await,
        };
    })
}

impl RespConnection {
    async fn run(mut self) {
        let mut commands_in_turn = 0;
        while !self.has_quit {
            let limit = if self.login.is_some() { COMMAND_BYTES_MAX } else { UNAUTHENTICATED_BYTES_MAX };
            let result = match self.transport.next_command(limit, &mut self.closing).await {
                Ok(Some(command)) => self.dispatch(command).await,
                Ok(None) => break,
                Err(error) => {
                    self.command = CommandSpec::label(b"");
                    self.has_quit = true;
                    Err(error)
                }
            };
            if let Err(error) = result {
                if let Some(transaction) = &mut self.transaction {
                    transaction.is_aborted = true;
                }
                self.reply(Reply::Error(error)).await;
            }
            if self.login.is_none() {
                // An unknown client must not occupy memory with unread replies.
                self.transport.flush().await;
            }
            // One read can return thousands of commands.
            commands_in_turn = if self.transport.has_input() { commands_in_turn + 1 } else { 0 };
            if commands_in_turn >= self.gateway.turns.requests_per_turn() {
                commands_in_turn = 0;
                self.transport.wait_for(Box::pin(yield_now())).await;
            }
        }
        self.transport.close().await;
    }

    /// Sends a reply that needs no request to the cluster. A client that has not authenticated cannot raise a warning.
    async fn reply(&mut self, reply: Reply) {
        if self.login.is_some() {
            self.state.refusals.record(&self.gateway.metrics, self.command, &reply);
        }
        self.transport.reply(reply).await;
    }

    /// Starts, queues or replies to a command. The caller replies if the command is rejected.
    async fn dispatch(&mut self, RawCommand { words, size }: RawCommand) -> CommandResult<()> {
        self.command = CommandSpec::label(words.first().map_or(b"", |name| name));
        let (spec, mut arguments) = Arguments::look_up(words, self.rng.next_u64())?;
        self.gateway.metrics.resp_commands.increment(spec.name);
        match spec.translator {
            Translator::Connection(translate) => {
                self.handle_connection_command(spec, translate(&mut arguments)?).await
            }
            Translator::Data(translate) => {
                self.login()?;
                // As in Redis, an invalid argument fails its own command, but does not abort a transaction.
                let command = translate(&mut arguments).unwrap_or_else(|error| Reply::Error(error).into());
                self.handle_data_command(spec, command, size + arguments.allocated).await
            }
        }
    }

    async fn handle_data_command(
        &mut self,
        spec: &'static CommandSpec,
        command: DataCommand,
        size: usize,
    ) -> CommandResult<()> {
        let command = match command {
            DataCommand::Constant(reply) if self.transaction.is_none() => {
                self.reply(reply).await;
                return Ok(());
            }
            command => command,
        };
        let backend = self.backend().await?;
        spec.check(&command, &backend.database)?;
        match &mut self.transaction {
            Some(transaction) => {
                transaction.push(spec, command, size)?;
                self.transport.reply(Reply::Status("QUEUED")).await;
            }
            None => self.start(command, backend, size).await,
        }
        Ok(())
    }

    async fn start(&mut self, command: DataCommand, backend: Backend, size: usize) {
        let is_ordered = backend.login.is_ordered || backend.database.kind == BucketKind::Register;
        if matches!(command, DataCommand::Keyspace(_)) {
            self.run_alone(command, backend, size).await;
        } else if is_ordered && !self.transport.is_adjacent_write(&command, &backend, size) {
            self.start_after_all(command, backend, size).await;
        } else {
            self.transport.start(command, backend, size).await;
        }
    }

    async fn start_after_all(&mut self, command: DataCommand, backend: Backend, size: usize) {
        self.transport.drain().await;
        self.transport.start(command, Backend { deadline: self.transport.deadline(), ..backend }, size).await;
    }

    async fn run_alone(&mut self, command: DataCommand, backend: Backend, size: usize) {
        self.start_after_all(command, backend, size).await;
        self.transport.drain().await;
    }

    async fn handle_connection_command(
        &mut self,
        spec: &CommandSpec,
        command: ConnectionCommand,
    ) -> CommandResult<()> {
        use ConnectionCommand::{
            Auth, Discard, Exec, GetConfig, GetName, Hello, Id, Ignored, Info, Multi, Quit, Reset, Select,
            Sentinel, SetName, Time,
        };
        if !matches!(command, Auth(_) | Hello { credentials: Some(_), .. } | Quit) {
            self.login()?;
        }
        if self.transaction.is_some() && !matches!(command, Exec | Discard | Reset | Quit) {
            let prefix = if matches!(command, Multi) { ErrorPrefix::Err } else { ErrorPrefix::Refused };
            let name = spec.name.to_ascii_uppercase();
            return Err(CommandError::new(prefix, format!("{name} is not allowed inside a transaction")));
        }
        if matches!(command, Auth(_) | Hello { .. } | Select(_) | Info(_) | Sentinel(_) | Reset) {
            self.transport.drain().await;
        }
        let mut reply = Reply::OK;
        match command {
            Auth(credentials) => {
                self.set_login(Some(Login::new(&self.gateway, self.endpoints.remote, &credentials)?))
            }
            Hello { version, credentials, name } => {
                if let Some(credentials) = credentials {
                    self.set_login(Some(Login::new(&self.gateway, self.endpoints.remote, &credentials)?));
                }
                self.name = name.or_else(|| self.name.take());
                self.transport.version = version.unwrap_or(self.transport.version);
                reply = commands::hello_reply(self.transport.version, self.id);
            }
            Select(number) => {
                // A client that ignores a failed SELECT must not write to the previous database.
                self.database_number = number;
                if number >= AUTOMATIC_DATABASES {
                    self.database().await?;
                }
            }
            Multi => self.transaction = Some(Transaction::new(self.transport.charge(0))),
            Exec => return self.execute_transaction().await,
            Discard => {
                drop(self.transaction.take().ok_or_else(|| CommandError::invalid("DISCARD without MULTI"))?)
            }
            Id => reply = Reply::unsigned(self.id),
            GetName => reply = self.name.clone().filter(|name| !name.is_empty()).into(),
            SetName(name) => self.name = Some(name),
            Ignored => {}
            Time => reply = commands::time_reply(self.gateway.settings.authorizer.now_ms()),
            Info(sections) => {
                let server = self.server_view()?;
                reply = Box::pin(server.info(&sections)).await;
            }
            GetConfig(patterns) => reply = self.server_view()?.config(&patterns),
            Sentinel(query) => {
                let settings = &self.gateway.settings;
                let own = settings.resp_address.clone().unwrap_or_else(|| self.endpoints.local.into());
                reply = Box::pin(sentinel::answer(query, &own, &settings.client)).await?;
            }
            Reset => {
                self.set_login(Login::anonymous(&self.gateway, self.endpoints.remote));
                self.transport.version = RespVersion::Two;
                self.database_number = 0;
                self.transaction = None;
                self.name = None;
                reply = Reply::Status("RESET");
            }
            Quit => self.has_quit = true,
        }
        self.transport.reply(reply).await;
        Ok(())
    }

    async fn execute_transaction(&mut self) -> CommandResult<()> {
        let mut transaction =
            self.transaction.take().ok_or_else(|| CommandError::invalid("EXEC without MULTI"))?;
        let backend = self.backend().await?;
        match transaction.take_plan(&backend.database)? {
            TransactionPlan::Atomic(command) => {
                let size = transaction.memory.bytes();
                drop(transaction);
                self.start(command, backend, size).await;
            }
            TransactionPlan::Parts(count, parts) => {
                // Each reply is sent when it is ready, so that a long transaction does not exceed a read timeout.
                self.transport.reply(Reply::ArrayHeader(count)).await;
                for part in parts {
                    self.run_alone(part, backend.clone(), 0).await;
                }
            }
        }
        Ok(())
    }

    fn server_view(&self) -> CommandResult<ServerView<'_>> {
        let principal = &self.login()?.principal;
        Ok(ServerView {
            gateway: &self.gateway,
            state: &self.state,
            principal,
            port: self.endpoints.local.port(),
        })
    }

    fn login(&self) -> CommandResult<&Arc<Login>> {
        self.login.as_ref().ok_or_else(|| {
            CommandError::new(ErrorPrefix::NoAuth, "Authentication required")
                .with_hint("send a token as the password")
        })
    }

    fn set_login(&mut self, login: Option<Login>) {
        self.login = login.map(|login| Arc::new(login.continuing(self.login.as_deref())));
        self.closing = closing(self.gateway.clone(), self.login.clone());
    }

    async fn backend(&mut self) -> CommandResult<Backend> {
        let login = self.login()?.clone();
        let database = self.database().await?;
        Ok(Backend {
            gateway: self.gateway.clone(),
            state: self.state.clone(),
            login,
            database,
            command: self.command,
            age: self.transport.backlog().age(),
            group: None,
            deadline: self.transport.deadline(),
        })
    }

    async fn database(&mut self) -> CommandResult<Arc<Database>> {
        let databases = &self.state.databases;
        if let Some(database) = databases.get(self.database_number) {
            return Ok(database);
        }
        let fetch =
            databases.fetch(&self.gateway.settings.client, self.database_number, self.transport.deadline());
        self.transport.wait_for(Box::pin(fetch)).await
    }
}
