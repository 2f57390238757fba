//! The table of supported commands, and the reasons why other commands are rejected.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::arguments::TimeFormat::{Millis, Seconds, UnixMillis, UnixSeconds};
use super::{
    Arguments, ConnectionCommand, DataCommand, KeyspaceCommand, hashes, keys, server, sets, strings,
};
use crate::resp::databases::Database;
use crate::resp::error::{CommandError, CommandResult, excerpt};
use chinwag_protocol::features::BucketFeature::{
    self, Collections, CompareAndSet, Conditions, Counters, ExpiryChanges,
};

const ANY: usize = usize::MAX;

/// The supported commands, sorted by name. A test compares this table with `docs/reference/redis.md`.
pub(super) static COMMANDS: &[CommandSpec] = &[
    data("append", 2..=2, strings::append).needs(CompareAndSet),
    connection("auth", 1..=2, server::auth),
    connection("client", 1..=ANY, server::client),
    data("command", 0..=ANY, server::command),
    connection("config", 1..=ANY, server::config),
    data("dbsize", 0..=0, |_| Ok(KeyspaceCommand::Size.into())),
    data("decr", 1..=1, strings::decr).needs(Counters),
    data("decrby", 2..=2, strings::decrby).needs(Counters),
    data("del", 1..=ANY, keys::del),
    data("delex", 1..=3, strings::delex).needs(CompareAndSet),
    data("delifeq", 2..=2, strings::delifeq).needs(CompareAndSet),
    connection("discard", 0..=0, |_| Ok(ConnectionCommand::Discard)),
    data("echo", 1..=1, server::ping),
    connection("exec", 0..=0, |_| Ok(ConnectionCommand::Exec)),
    data("exists", 1..=ANY, keys::exists),
    data("expire", 2..=ANY, |args| keys::expire(args, Seconds)).needs(ExpiryChanges),
    data("expireat", 2..=ANY, |args| keys::expire(args, UnixSeconds)).needs(ExpiryChanges),
    data("expiretime", 1..=1, |args| keys::ttl(args, UnixSeconds)),
    data("flushall", 0..=ANY, |args| keys::flush(args, KeyspaceCommand::FlushAll)),
    data("flushdb", 0..=ANY, |args| keys::flush(args, KeyspaceCommand::Flush)),
    data("function", 1..=ANY, server::function),
    data("get", 1..=1, strings::get),
    data("getdel", 1..=1, strings::getdel).needs(Conditions),
    data("getex", 1..=ANY, strings::getex).needs(ExpiryChanges),
    data("getrange", 3..=3, strings::getrange),
    data("getset", 2..=2, strings::getset).needs(Conditions),
    data("hdel", 2..=ANY, hashes::hdel).needs(Collections),
    connection("hello", 0..=ANY, server::hello),
    data("hexists", 2..=2, hashes::hexists).needs(Collections),
    data("hget", 2..=2, hashes::hget).needs(Collections),
    data("hgetall", 1..=1, hashes::hgetall).needs(Collections),
    data("hincrby", 3..=3, hashes::hincrby).needs(Collections),
    data("hkeys", 1..=1, hashes::hkeys).needs(Collections),
    data("hlen", 1..=1, hashes::hlen).needs(Collections),
    data("hmget", 2..=ANY, hashes::hmget).needs(Collections),
    data("hmset", 3..=ANY, hashes::hmset).needs(Collections),
    data("hrandfield", 1..=ANY, hashes::hrandfield).needs(Collections),
    data("hscan", 2..=ANY, hashes::hscan).needs(Collections),
    data("hset", 3..=ANY, hashes::hset).needs(Collections),
    data("hstrlen", 2..=2, hashes::hstrlen).needs(Collections),
    data("hvals", 1..=1, hashes::hvals).needs(Collections),
    data("incr", 1..=1, strings::incr).needs(Counters),
    data("incrby", 2..=2, strings::incrby).needs(Counters),
    connection("info", 0..=ANY, |args| Ok(ConnectionCommand::Info(args.rest()))),
    data("keys", 1..=1, |args| Ok(KeyspaceCommand::Keys(args.pattern()?).into())),
    data("memory", 1..=ANY, keys::memory),
    data("mget", 1..=ANY, strings::mget),
    data("mset", 2..=ANY, strings::mset),
    connection("multi", 0..=0, |_| Ok(ConnectionCommand::Multi)),
    data("persist", 1..=1, keys::persist).needs(ExpiryChanges),
    data("pexpire", 2..=ANY, |args| keys::expire(args, Millis)).needs(ExpiryChanges),
    data("pexpireat", 2..=ANY, |args| keys::expire(args, UnixMillis)).needs(ExpiryChanges),
    data("pexpiretime", 1..=1, |args| keys::ttl(args, UnixMillis)),
    data("ping", 0..=1, server::ping),
    data("psetex", 3..=3, |args| strings::setex(args, Millis)),
    data("pttl", 1..=1, |args| keys::ttl(args, Millis)),
    connection("quit", 0..=ANY, |_| Ok(ConnectionCommand::Quit)),
    connection("reset", 0..=0, |_| Ok(ConnectionCommand::Reset)),
    data("role", 0..=0, server::role),
    data("sadd", 2..=ANY, sets::sadd).needs(Collections),
    data("scan", 1..=ANY, |args| Ok(KeyspaceCommand::Scan(args.scan_options()?).into())),
    data("scard", 1..=1, sets::scard).needs(Collections),
    data("sdiff", 1..=ANY, sets::sdiff).needs(Collections),
    connection("select", 1..=1, server::select),
    connection("sentinel", 1..=ANY, server::sentinel),
    data("set", 2..=ANY, strings::set),
    data("setex", 3..=3, |args| strings::setex(args, Seconds)),
    data("setnx", 2..=2, strings::setnx).needs(Conditions),
    data("sinter", 1..=ANY, sets::sinter).needs(Collections),
    data("sismember", 2..=2, sets::sismember).needs(Collections),
    data("smembers", 1..=1, sets::smembers).needs(Collections),
    data("smismember", 2..=ANY, sets::smismember).needs(Collections),
    data("srandmember", 1..=ANY, sets::srandmember).needs(Collections),
    data("srem", 2..=ANY, sets::srem).needs(Collections),
    data("sscan", 2..=ANY, sets::sscan).needs(Collections),
    data("strlen", 1..=1, strings::strlen),
    data("sunion", 1..=ANY, sets::sunion).needs(Collections),
    connection("time", 0..=0, |_| Ok(ConnectionCommand::Time)),
    data("ttl", 1..=1, |args| keys::ttl(args, Seconds)),
    data("type", 1..=1, keys::key_type),
    data("unlink", 1..=ANY, keys::del),
];

/// Groups of Redis commands that are rejected in every bucket, each with the reason.
pub(super) const REJECTED: &[(&str, &str)] = &[
    (
        "blmove blmpop blpop brpop brpoplpush lindex linsert llen lmove lmpop lpop lpos lpush lpushx lrange \
         lrem lset ltrim rpop rpoplpush rpush rpushx xack xadd xautoclaim xclaim xdel xgroup xinfo xlen \
         xpending xrange xread xreadgroup xrevrange xtrim",
        "lists and streams need a single order of writes, which a leaderless store does not have",
    ),
    (
        "bzmpop bzpopmax bzpopmin zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore \
         zlexcount zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore \
         zrank zrem zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex \
         zrevrangebyscore zrevrank zscan zscore zunion zunionstore",
        "chinwag has no rule for merging concurrent changes of a sorted set",
    ),
    (
        "psubscribe publish pubsub punsubscribe spublish ssubscribe subscribe sunsubscribe unsubscribe",
        "nodes do not relay messages between clients",
    ),
    (
        "eval eval_ro evalsha evalsha_ro fcall fcall_ro script unwatch watch",
        "chinwag runs no scripts and no optimistic transactions",
    ),
    (
        "bitop copy move msetnx rename renamenx sdiffstore sinterstore smove sunionstore swapdb",
        "keys are stored on different nodes, so a command cannot use several keys atomically",
    ),
    ("hsetnx spop", "two clients on different nodes could both succeed for the same field or member"),
    ("bitfield setbit setrange", "concurrent changes of parts of a string cannot be merged"),
    ("hincrbyfloat incrbyfloat", "a floating-point sum depends on the order of the increments"),
    (
        "hexpire hexpireat hexpiretime hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl hsetex httl",
        "only whole keys can expire",
    ),
    ("wait waitaof", "each write already waits for the replicas of the connection's consistency level"),
];

/// Groups of commands with which clients and monitors probe a server, each with the reason why chinwag lacks them.
/// Hosted Redis services lack many of them too, so clients expect `ERR`, and no data is at risk.
pub(super) const PROBES: &[(&str, &str)] = &[
    (
        "asking cluster failover psync readonly readwrite replconf replicaof slaveof sync",
        "every node serves all keys, so configure the client for a standalone server or for Sentinel",
    ),
    (
        "acl bgrewriteaof bgsave commandlog debug lastsave latency lolwut module monitor save shutdown slowlog",
        "operators manage chinwag with its own commands and metrics",
    ),
];

/// The name under which commands that chinwag does not know are counted.
const OTHER: &str = "other";

type Translate<T> = fn(&mut Arguments) -> CommandResult<T>;

/// The function that interprets a command's arguments.
#[derive(Debug, Clone, Copy)]
pub(in crate::resp) enum Translator {
    Data(Translate<DataCommand>),
    Connection(Translate<ConnectionCommand>),
}

#[derive(Debug)]
pub(in crate::resp) struct CommandSpec {
    /// The name in lower case.
    pub(in crate::resp) name: &'static str,
    /// The allowed number of arguments after the name.
    pub(super) arity: RangeInclusive<usize>,
    feature: Option<BucketFeature>,
    pub(in crate::resp) translator: Translator,
}

const fn data(
    name: &'static str,
    arity: RangeInclusive<usize>,
    translate: Translate<DataCommand>,
) -> CommandSpec {
    CommandSpec { name, arity, feature: None, translator: Translator::Data(translate) }
}

const fn connection(
    name: &'static str,
    arity: RangeInclusive<usize>,
    translate: Translate<ConnectionCommand>,
) -> CommandSpec {
    CommandSpec { name, arity, feature: None, translator: Translator::Connection(translate) }
}

impl CommandSpec {
    const fn needs(self, feature: BucketFeature) -> Self {
        Self { feature: Some(feature), ..self }
    }

    /// Finds the command that the first of `words` names, in any case.
    pub(super) fn find(words: &[Bytes]) -> CommandResult<&'static Self> {
        let (name, arguments) = words.split_first().map_or((&[][..], &[][..]), |(name, rest)| (name, rest));
        Self::named(name).ok_or_else(|| {
            let unknown = |reason| format!("unknown command '{}': {reason}", excerpt(name));
            match (find_in(PROBES, name), find_in(REJECTED, name)) {
                (Some((_, reason)), _) => CommandError::invalid(unknown(reason)),
                (_, Some((name, reason)))
                    if name.ends_with("subscribe") && arguments.iter().all(|it| is_sentinel_event(it)) =>
                {
                    CommandError::invalid(unknown(reason))
                }
                (_, Some((_, reason))) => CommandError::refused(unknown(reason)),
                (None, None) => CommandError::refused(unknown("chinwag does not implement this command")),
            }
        })
    }

    fn named(name: &[u8]) -> Option<&'static Self> {
        let compare = |spec: &Self| spec.name.bytes().cmp(name.iter().map(u8::to_ascii_lowercase));
        COMMANDS.binary_search_by(compare).ok().map(|index| &COMMANDS[index])
    }

    /// Returns the name under which refusals of the command `name` are counted.
    pub(in crate::resp) fn label(name: &[u8]) -> &'static str {
        let rejected = || find_in(REJECTED, name).map_or(OTHER, |(name, _)| name);
        Self::named(name).map_or_else(rejected, |spec| spec.name)
    }

    /// Returns `WRONGKIND` unless `database` supports `command` with its options.
    pub(in crate::resp) fn check(&self, command: &DataCommand, database: &Database) -> CommandResult<()> {
        let of_options = command.operations().flat_map(|(_, operation)| BucketFeature::of(operation));
        let mut features = self.feature.into_iter().chain(of_options);
        features.try_for_each(|feature| database.check_feature(feature, self.name))
    }
}

/// Returns the name in lower case, and the reason of its group.
fn find_in(groups: &[(&'static str, &'static str)], name: &[u8]) -> Option<(&'static str, &'static str)> {
    let mut commands =
        groups.iter().flat_map(|&(names, reason)| names.split(' ').map(move |it| (it, reason)));
    commands.find(|(candidate, _)| name.eq_ignore_ascii_case(candidate.as_bytes()))
}

/// Returns true for a channel or a pattern on which Sentinel announces events. Its clients fail over without them.
fn is_sentinel_event(channel: &[u8]) -> bool {
    channel.starts_with(b"+")
        || channel.starts_with(b"-")
        || channel.starts_with(b"[-+]")
        || channel == b"switch-master"
}
