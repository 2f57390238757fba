//! The commands on strings and counters.

use bytes::Bytes;
use chinwag_client::typed::{Comparison, Expiry, SetOptions, TypedOp, TypedReply, TypedValue};

use super::arguments::TimeFormat;
use super::{Arguments, DataCommand, any_value, write_reply};
use crate::resp::backend::OperationResult;
use crate::resp::error::{CommandError, CommandResult};
use crate::resp::reply::Reply;

fn string(reply: TypedReply) -> CommandResult<Option<Bytes>> {
    match any_value(reply)? {
        None => Ok(None),
        Some(TypedValue::String(value)) => Ok(Some(value)),
        Some(_) => Err(CommandError::wrong_type()),
    }
}

pub(super) fn get(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read(args.word()?, string, Reply::from))
}

pub(super) fn mget(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read_each(args.rest(), |values| {
        Ok(Reply::array(values.into_iter().map(|value| string(value).unwrap_or_default())))
    }))
}

pub(super) fn strlen(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read(args.word()?, string, |value| Reply::unsigned(value.unwrap_or_default().len())))
}

pub(super) fn getrange(args: &mut Arguments) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let first = args.integer()?;
    let last = args.integer()?;
    Ok(DataCommand::read(key, string, move |value| substring(&value.unwrap_or_default(), first, last).into()))
}

/// Returns the bytes from `first` to `last`, inclusive. A negative index counts from the end.
fn substring(value: &[u8], first: i64, last: i64) -> Bytes {
    if last < first && first < 0 {
        return Bytes::new();
    }
    let position = |index: i64| {
        let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
        if index < 0 { value.len().saturating_sub(distance) } else { distance }
    };
    let end = position(last).saturating_add(1).min(value.len());
    Bytes::copy_from_slice(value.get(position(first)..end).unwrap_or_default())
}

pub(super) fn set(args: &mut Arguments) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let value = args.word()?;
    let mut options = SetOptions::default();
    let mut comparison = None;
    let mut time = None;
    while let Some(option) = args.keyword() {
        match &*option {
            "GET" => options.get = true,
            "NX" if options.if_exists != Some(true) => options.if_exists = Some(false),
            "XX" if options.if_exists != Some(false) => options.if_exists = Some(true),
            "IFEQ" if comparison.is_none() => comparison = Some(Comparison::Equal(args.word()?)),
            "IFNE" if comparison.is_none() => comparison = Some(Comparison::NotEqual(args.word()?)),
            "KEEPTTL" => options.keep_ttl = true,
            other => {
                let format = TimeFormat::of_option(other)?;
                if time.replace((args.word()?, format)).is_some_and(|(_, earlier)| earlier != format) {
                    return Err(CommandError::syntax());
                }
            }
        }
    }
    if (options.keep_ttl && time.is_some()) || (options.if_exists.is_some() && comparison.is_some()) {
        return Err(CommandError::syntax());
    }
    options.expiry = time.map(|(time, format)| args.expiry(&time, format, 1)).transpose()?;
    let operation = match comparison {
        Some(comparison) => TypedOp::SetIf(comparison, value, options),
        None => TypedOp::Set(value, options),
    };
    Ok(DataCommand::new(key, operation, set_reply))
}

fn set_reply(result: OperationResult) -> CommandResult<Reply> {
    Ok(match write_reply(result)? {
        Reply::Integer(0) => Reply::Null,
        Reply::Integer(_) => Reply::OK,
        previous => previous,
    })
}

pub(super) fn setex(args: &mut Arguments, format: TimeFormat) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let time = args.word()?;
    let options = SetOptions { expiry: Some(args.expiry(&time, format, 1)?), ..SetOptions::default() };
    Ok(DataCommand::new(key, TypedOp::Set(args.word()?, options), set_reply))
}

pub(super) fn setnx(args: &mut Arguments) -> CommandResult<DataCommand> {
    let options = SetOptions { if_exists: Some(false), ..SetOptions::default() };
    Ok(DataCommand::write(args.word()?, TypedOp::Set(args.word()?, options)))
}

pub(super) fn getset(args: &mut Arguments) -> CommandResult<DataCommand> {
    let options = SetOptions { get: true, ..SetOptions::default() };
    Ok(DataCommand::write(args.word()?, TypedOp::Set(args.word()?, options)))
}

pub(super) fn mset(args: &mut Arguments) -> CommandResult<DataCommand> {
    let writes =
        args.pairs()?.into_iter().map(|(key, value)| (key, TypedOp::Set(value, SetOptions::default())));
    Ok(DataCommand::write_each(writes, |_| Ok(Reply::OK)))
}

pub(super) fn getdel(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::write(args.word()?, TypedOp::GetDelete))
}

pub(super) fn getex(args: &mut Arguments) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let time = match args.keyword().as_deref() {
        None => return Ok(DataCommand::read(key, string, Reply::from)),
        Some("PERSIST") => None,
        Some(option) => Some((args.word()?, TimeFormat::of_option(option)?)),
    };
    args.finish()?;
    let expiry = time.map_or(Ok(Expiry::Never), |(time, format)| args.expiry(&time, format, 1))?;
    Ok(DataCommand::write(key, TypedOp::GetExpire(expiry)))
}

pub(super) fn append(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::write(args.word()?, TypedOp::Append(args.word()?)))
}

pub(super) fn delex(args: &mut Arguments) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let comparison = match args.keyword().as_deref() {
        None => return Ok(DataCommand::write(key, TypedOp::Delete)),
        Some("IFEQ") => Comparison::Equal(args.word()?),
        Some("IFNE") => Comparison::NotEqual(args.word()?),
        Some("IFDEQ" | "IFDNE") => return Err(CommandError::refused("DELEX supports only IFEQ and IFNE")),
        Some(_) => return Err(CommandError::syntax()),
    };
    Ok(DataCommand::write(key, TypedOp::DeleteIf(comparison)))
}

pub(super) fn delifeq(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::write(args.word()?, TypedOp::DeleteIf(Comparison::Equal(args.word()?))))
}

pub(super) fn incr(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(increment(args.word()?, 1))
}

pub(super) fn decr(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(increment(args.word()?, -1))
}

pub(super) fn incrby(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(increment(args.word()?, args.integer()?))
}

pub(super) fn decrby(args: &mut Arguments) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let by =
        args.integer()?.checked_neg().ok_or_else(|| CommandError::invalid("decrement would overflow"))?;
    Ok(increment(key, by))
}

fn increment(key: Bytes, by: i64) -> DataCommand {
    DataCommand::write(key, TypedOp::Increment { field: None, by })
}
