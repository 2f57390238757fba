//! The commands on keys of any type, and on their expiry.

use chinwag_client::typed::ExpiryCondition::{Earlier, Expiring, Later, Persistent};
use chinwag_client::typed::{Expiry, TypedOp, TypedReply, TypedValue};

use super::arguments::TimeFormat;
use super::{Arguments, DataCommand, KeyspaceCommand, any_value};
use crate::resp::error::{CommandError, CommandResult};
use crate::resp::reply::Reply;

pub(in crate::resp) fn type_name(value: &TypedValue) -> &'static str {
    match value {
        TypedValue::String(_) => "string",
        TypedValue::Set(_) => "set",
        TypedValue::Hash(_) => "hash",
    }
}

pub(super) fn del(args: &mut Arguments) -> CommandResult<DataCommand> {
    let deletes = args.rest().into_iter().map(|key| (key, TypedOp::Delete));
    Ok(DataCommand::write_each(deletes, |replies| {
        Ok(Reply::unsigned(replies.iter().filter(|reply| matches!(reply, TypedReply::Integer(1))).count()))
    }))
}

pub(super) fn exists(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read_each(args.rest(), |replies| {
        Ok(Reply::unsigned(
            replies.iter().filter(|reply| matches!(reply, TypedReply::Value(Some(_), _))).count(),
        ))
    }))
}

pub(super) fn key_type(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read(args.word()?, any_value, |value| {
        Reply::Status(value.as_ref().map_or("none", type_name))
    }))
}

pub(super) fn memory(args: &mut Arguments) -> CommandResult<DataCommand> {
    match &*args.keyword().unwrap_or_default() {
        "USAGE" => Ok(DataCommand::read(args.word()?, any_value, |value| {
            value.as_ref().map(TypedValue::memory_size).map_or(Reply::Null, Reply::unsigned)
        })),
        other => Err(args.unknown_subcommand(other, "USAGE")),
    }
}

pub(super) fn ttl(args: &mut Arguments, format: TimeFormat) -> CommandResult<DataCommand> {
    Ok(DataCommand::new(args.word()?, TypedOp::Read, move |result| match result? {
        TypedReply::Value(Some(_), Some(ttl)) => {
            let time_ms =
                if format.is_absolute() { ttl.expires_at_ms.into() } else { ttl.remaining.as_millis() };
            let unit_ms = u128::from(format.unit_ms());
            Ok(Reply::unsigned((time_ms + unit_ms / 2) / unit_ms))
        }
        reply => Ok(Reply::Integer(if any_value(reply)?.is_some() { -1 } else { -2 })),
    }))
}

pub(super) fn expire(args: &mut Arguments, format: TimeFormat) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let time = args.word()?;
    let mut conditions = Vec::new();
    while let Some(option) = args.keyword() {
        conditions.push(match &*option {
            "NX" => Persistent,
            "XX" => Expiring,
            "GT" => Later,
            "LT" => Earlier,
            _ => return Err(CommandError::invalid(format!("Unsupported option {option}"))),
        });
    }
    let conflict =
        |options| CommandError::invalid(format!("{options} options at the same time are not compatible"));
    if conditions.contains(&Persistent) && conditions.iter().any(|&condition| condition != Persistent) {
        return Err(conflict("NX and XX, GT or LT"));
    }
    if conditions.contains(&Later) && conditions.contains(&Earlier) {
        return Err(conflict("GT and LT"));
    }
    Ok(DataCommand::write(key, TypedOp::Expire(args.expiry(&time, format, i64::MIN)?, conditions)))
}

pub(super) fn persist(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::write(args.word()?, TypedOp::Expire(Expiry::Never, vec![Expiring])))
}

pub(super) fn flush(args: &mut Arguments, command: KeyspaceCommand) -> CommandResult<DataCommand> {
    match args.keyword().as_deref() {
        None | Some("SYNC" | "ASYNC") => args.finish().map(|()| command.into()),
        Some(_) => Err(CommandError::syntax()),
    }
}
