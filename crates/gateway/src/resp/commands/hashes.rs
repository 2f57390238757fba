//! The commands on hashes.

use std::collections::BTreeMap;
use std::iter::once;

use bytes::Bytes;
use chinwag_client::typed::{TypedError, TypedOp, TypedReply, TypedValue};

use super::{Arguments, DataCommand, ScanOptions, any_value, write_reply};
use crate::resp::error::{CommandError, CommandResult};
use crate::resp::reply::Reply;

fn fields(reply: TypedReply) -> CommandResult<BTreeMap<Bytes, Bytes>> {
    match any_value(reply)? {
        None => Ok(BTreeMap::new()),
        Some(TypedValue::Hash(fields)) => Ok(fields),
        Some(_) => Err(CommandError::wrong_type()),
    }
}

pub(super) fn hset(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::write(args.word()?, TypedOp::SetFields(args.pairs()?)))
}

pub(super) fn hmset(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::new(args.word()?, TypedOp::SetFields(args.pairs()?), |result| result.and(Ok(Reply::OK))))
}

pub(super) fn hdel(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::write(args.word()?, TypedOp::RemoveFields(args.rest())))
}

pub(super) fn hincrby(args: &mut Arguments) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let operation = TypedOp::Increment { field: Some(args.word()?), by: args.integer()? };
    Ok(DataCommand::new(key, operation, |result| match result {
        Err(error) if error == TypedError::NotAnInteger.into() => {
            Err(CommandError::invalid("hash value is not an integer"))
        }
        result => write_reply(result),
    }))
}

pub(super) fn hget(args: &mut Arguments) -> CommandResult<DataCommand> {
    read_field(args, Reply::from)
}

pub(super) fn hexists(args: &mut Arguments) -> CommandResult<DataCommand> {
    read_field(args, |value| value.is_some().into())
}

pub(super) fn hstrlen(args: &mut Arguments) -> CommandResult<DataCommand> {
    read_field(args, |value| Reply::unsigned(value.unwrap_or_default().len()))
}

fn read_field(args: &mut Arguments, format: fn(Option<Bytes>) -> Reply) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let field = args.word()?;
    Ok(DataCommand::read_entries(key, vec![field.clone()], fields, move |mut hash| {
        format(hash.remove(&field))
    }))
}

pub(super) fn hmget(args: &mut Arguments) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let wanted = args.rest();
    Ok(DataCommand::read_entries(key, wanted.clone(), fields, move |hash| {
        Reply::array(wanted.iter().map(|field| hash.get(field).cloned()))
    }))
}

pub(super) fn hgetall(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read(args.word()?, fields, Reply::map))
}

pub(super) fn hkeys(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read(args.word()?, fields, |hash| Reply::array(hash.into_keys())))
}

pub(super) fn hvals(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read(args.word()?, fields, |hash| Reply::array(hash.into_values())))
}

pub(super) fn hlen(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read(args.word()?, fields, |hash| Reply::unsigned(hash.len())))
}

pub(super) fn hrandfield(args: &mut Arguments) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let sample = args.random_sample()?;
    let has_values = match args.keyword().as_deref() {
        None => false,
        Some("WITHVALUES") => true,
        Some(_) => return Err(CommandError::syntax()),
    };
    args.finish()?;
    Ok(DataCommand::read(key, fields, move |hash| match sample.count {
        None => sample.choose(hash.into_keys()).pop().into(),
        Some(_) if has_values => {
            Reply::Pairs(sample.choose(hash.into_iter().map(|(field, value)| [field.into(), value.into()])))
        }
        Some(_) => Reply::array(sample.choose(hash.into_keys())),
    }))
}

pub(super) fn hscan(args: &mut Arguments) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let ScanOptions { pattern, omits_values, .. } = args.scan_options()?;
    Ok(DataCommand::read(key, fields, move |hash| {
        let matching = hash.into_iter().filter(|(field, _)| pattern.matches(field));
        let words = matching.flat_map(|(field, value)| once(field).chain((!omits_values).then_some(value)));
        Reply::array(["0".into(), Reply::array(words)])
    }))
}
