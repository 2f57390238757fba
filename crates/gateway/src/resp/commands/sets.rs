//! The commands on sets.

use std::collections::BTreeSet;

use bytes::Bytes;
use chinwag_client::typed::{TypedOp, TypedReply, TypedValue};

use super::{Arguments, DataCommand, any_value};
use crate::resp::error::{CommandError, CommandResult};
use crate::resp::reply::Reply;

type Members = BTreeSet<Bytes>;

fn members(reply: TypedReply) -> CommandResult<Members> {
    match any_value(reply)? {
        None => Ok(Members::new()),
        Some(TypedValue::Set(members)) => Ok(members),
        Some(_) => Err(CommandError::wrong_type()),
    }
}

pub(super) fn sadd(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::write(args.word()?, TypedOp::AddMembers(args.rest())))
}

pub(super) fn srem(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::write(args.word()?, TypedOp::RemoveMembers(args.rest())))
}

pub(super) fn smembers(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read(args.word()?, members, Reply::set))
}

pub(super) fn scard(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read(args.word()?, members, |set| Reply::unsigned(set.len())))
}

pub(super) fn sismember(args: &mut Arguments) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let member = args.word()?;
    Ok(DataCommand::read_entries(key, vec![member.clone()], members, move |set| set.contains(&member).into()))
}

pub(super) fn smismember(args: &mut Arguments) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let wanted = args.rest();
    Ok(DataCommand::read_entries(key, wanted.clone(), members, move |set| {
        Reply::array(wanted.iter().map(|member| set.contains(member)))
    }))
}

pub(super) fn srandmember(args: &mut Arguments) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let sample = args.random_sample()?;
    args.finish()?;
    Ok(DataCommand::read(key, members, move |set| match sample.count {
        None => sample.choose(set).pop().into(),
        Some(_) => Reply::array(sample.choose(set)),
    }))
}

pub(super) fn sscan(args: &mut Arguments) -> CommandResult<DataCommand> {
    let key = args.word()?;
    let pattern = args.scan_options()?.pattern;
    Ok(DataCommand::read(key, members, move |set| {
        Reply::array(["0".into(), Reply::array(set.into_iter().filter(|member| pattern.matches(member)))])
    }))
}

pub(super) fn sunion(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read_each(args.rest(), |sets| combine(sets, Members::extend)))
}

pub(super) fn sinter(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read_each(args.rest(), |sets| combine(sets, |result, set| *result = &*result & &set)))
}

pub(super) fn sdiff(args: &mut Arguments) -> CommandResult<DataCommand> {
    Ok(DataCommand::read_each(args.rest(), |sets| {
        combine(sets, |result, set| {
            for member in &set {
                result.remove(member);
            }
        })
    }))
}

/// Merges each further set into the first.
fn combine(sets: Vec<TypedReply>, merge: fn(&mut Members, Members)) -> CommandResult<Reply> {
    let mut sets = sets.into_iter().map(members);
    let mut result = sets.next().transpose()?.unwrap_or_default();
    for set in sets {
        merge(&mut result, set?);
    }
    Ok(Reply::set(result))
}
