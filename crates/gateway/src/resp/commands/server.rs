//! The commands that concern the connection or the server instead of keys.

use bytes::Bytes;

use super::table::COMMANDS;
use super::{Arguments, DataCommand};
use crate::resp::error::{CommandError, CommandResult, ErrorPrefix, excerpt};
use crate::resp::glob::Glob;
use crate::resp::login::AuthArguments;
use crate::resp::reply::{Reply, RespVersion};

/// The version from which clients infer the available commands. Valkey reports the same version.
pub(in crate::resp) const REDIS_VERSION: &str = "7.2.4";
const CLIENT_NAME_BYTES_MAX: usize = 1024;
/// The most patterns in a `CONFIG GET`. Each occupies memory beyond its text.
const CONFIG_PATTERNS_MAX: usize = 64;

/// A command that depends on or changes the state of its connection.
pub(in crate::resp) enum ConnectionCommand {
    Auth(AuthArguments),
    Hello {
        version: Option<RespVersion>,
        credentials: Option<AuthArguments>,
        name: Option<Bytes>,
    },
    Select(u32),
    Multi,
    Exec,
    Discard,
    Id,
    GetName,
    SetName(Bytes),
    /// A setting that has no effect in chinwag.
    Ignored,
    Info(Vec<Bytes>),
    GetConfig(Vec<Glob>),
    Sentinel(SentinelQuery),
    Time,
    Reset,
    Quit,
}

/// A subcommand of `SENTINEL`.
pub(in crate::resp) enum SentinelQuery {
    MasterAddress,
    /// Describes the master with this name.
    Master(Bytes),
    Masters,
    Sentinels,
    Replicas,
}

pub(super) fn auth(args: &mut Arguments) -> CommandResult<ConnectionCommand> {
    let first = args.word()?;
    Ok(ConnectionCommand::Auth(match args.optional() {
        Some(password) => AuthArguments { user: first, password },
        None => AuthArguments { user: Bytes::new(), password: first },
    }))
}

pub(super) fn hello(args: &mut Arguments) -> CommandResult<ConnectionCommand> {
    let version = match args.keyword().as_deref() {
        None => None,
        Some("2") => Some(RespVersion::Two),
        Some("3") => Some(RespVersion::Three),
        Some(_) => return Err(CommandError::new(ErrorPrefix::NoProto, "unsupported protocol version")),
    };
    let mut credentials = None;
    let mut name = None;
    while let Some(option) = args.keyword() {
        match &*option {
            "AUTH" => credentials = Some(AuthArguments { user: args.word()?, password: args.word()? }),
            "SETNAME" => name = Some(client_name(args)?),
            _ => return Err(CommandError::syntax()),
        }
    }
    Ok(ConnectionCommand::Hello { version, credentials, name })
}

pub(in crate::resp) fn hello_reply(version: RespVersion, connection_id: u64) -> Reply {
    Reply::map([
        ("server", "chinwag".into()),
        ("version", REDIS_VERSION.into()),
        ("proto", Reply::Integer(version as i64)),
        ("id", Reply::unsigned(connection_id)),
        ("mode", "standalone".into()),
        ("role", "master".into()),
        ("modules", Reply::Array(Vec::new())),
    ])
}

pub(super) fn select(args: &mut Arguments) -> CommandResult<ConnectionCommand> {
    let number = args.integer()?.try_into();
    number
        .map(ConnectionCommand::Select)
        .map_err(|_overflow| CommandError::invalid("DB index is out of range"))
}

pub(super) fn client(args: &mut Arguments) -> CommandResult<ConnectionCommand> {
    let command = match &*args.keyword().unwrap_or_default() {
        "ID" => ConnectionCommand::Id,
        "GETNAME" => ConnectionCommand::GetName,
        "SETNAME" => ConnectionCommand::SetName(client_name(args)?),
        "SETINFO" => args.pairs().and(Ok(ConnectionCommand::Ignored))?,
        other => return Err(args.unknown_subcommand(other, "ID, GETNAME, SETNAME and SETINFO")),
    };
    args.finish().and(Ok(command))
}

fn client_name(args: &mut Arguments) -> CommandResult<Bytes> {
    let name = args.word()?;
    if name.len() > CLIENT_NAME_BYTES_MAX || !name.iter().all(u8::is_ascii_graphic) {
        let message =
            format!("a client name must consist of at most {CLIENT_NAME_BYTES_MAX} visible ASCII characters");
        return Err(CommandError::invalid(message));
    }
    Ok(name)
}

pub(super) fn ping(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(args.optional().map_or(Reply::Status("PONG"), Reply::Bulk).into())
}

pub(super) fn command(args: &mut Arguments) -> CommandResult<DataCommand> {
    match &*args.keyword().unwrap_or_default() {
        "COUNT" => args.finish().map(|()| Reply::unsigned(COMMANDS.len()).into()),
        "LIST" => args.finish().map(|()| Reply::array(COMMANDS.iter().map(|spec| spec.name)).into()),
        // After an error for COMMAND DOCS, redis-cli uses its built-in help.
        other => Err(args.unknown_subcommand(other, "COUNT and LIST")),
    }
}

/// `CONFIG SET` accepts only the settings that select an encoding in memory, because ignoring them changes no result.
pub(super) fn config(args: &mut Arguments) -> CommandResult<ConnectionCommand> {
    let is_encoding = |name: &[u8]| {
        name.split(|&byte| byte == b'-').any(|part| matches!(part, b"ziplist" | b"listpack" | b"intset"))
    };
    match &*args.keyword().unwrap_or_default() {
        "GET" => match args.rest() {
            names if (1..=CONFIG_PATTERNS_MAX).contains(&names.len()) => {
                let patterns = names.iter().map(|name| Glob::new(&Bytes::from(name.to_ascii_lowercase())));
                patterns.collect::<CommandResult<_>>().map(ConnectionCommand::GetConfig)
            }
            _ => Err(CommandError::arity("config|get")),
        },
        "SET" => match args.pairs()?.iter().find(|(name, _)| !is_encoding(name)) {
            Some((name, _)) => {
                Err(CommandError::refused(format!("chinwag cannot change the setting '{}'", excerpt(name))))
            }
            None => Ok(ConnectionCommand::Ignored),
        },
        other => Err(args.unknown_subcommand(other, "GET and SET")),
    }
}

pub(super) fn sentinel(args: &mut Arguments) -> CommandResult<ConnectionCommand> {
    let query = match &*args.keyword().unwrap_or_default() {
        "GET-MASTER-ADDR-BY-NAME" => args.word().and(Ok(SentinelQuery::MasterAddress))?,
        "MASTER" => SentinelQuery::Master(args.word()?),
        "MASTERS" => SentinelQuery::Masters,
        "SENTINELS" => args.word().and(Ok(SentinelQuery::Sentinels))?,
        "REPLICAS" | "SLAVES" => args.word().and(Ok(SentinelQuery::Replicas))?,
        other => {
            return Err(args.unknown_subcommand(
                other,
                "GET-MASTER-ADDR-BY-NAME, MASTER, MASTERS, SENTINELS and REPLICAS",
            ));
        }
    };
    args.finish().and(Ok(ConnectionCommand::Sentinel(query)))
}

/// Returns the role of a master that has no replication offset and no replicas in Redis's sense.
pub(super) fn role(_: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(Reply::Array(vec!["master".into(), Reply::Integer(0), Reply::Array(Vec::new())]).into())
}

/// No function can be loaded, so `FUNCTION FLUSH` always succeeds. Test harnesses send it.
pub(super) fn function(args: &mut Arguments) -> CommandResult<DataCommand> {
    match &*args.keyword().unwrap_or_default() {
        "FLUSH" => Ok(Reply::OK.into()),
        other => Err(args.unknown_subcommand(other, "FLUSH")),
    }
}

/// Returns the seconds since the Unix epoch, and the microseconds within the current second.
pub(in crate::resp) fn time_reply(now_ms: u64) -> Reply {
    Reply::array([now_ms / 1000, now_ms % 1000 * 1000].map(|number| Bytes::from(number.to_string())))
}
