//! What an acceptor of registers answers, and what it must store before. Storing it is the caller's.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{State, Version, Versioned};
use crate::rule::Rule;
use crate::{Ballot, Reply, Vote};

/// All that an acceptor keeps of one register.
pub type Record = Vote<Arc<State>>;

/// Stands in for all forgotten registers of a group, such as a partition: the highest of what each had.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floor {
    pub(super) promised: Ballot,
    pub(super) version: Version,
    pub(super) born: u64,
}

impl Floor {
    /// A floor under which new registers start above `version`.
    pub fn of_version(version: Version) -> Self {
        Self { version, ..Self::default() }
    }

    /// Has it stand for what `other` does as well.
    pub fn raise(&mut self, other: Self) {
        self.promised = self.promised.max(other.promised);
        self.version = self.version.max(other.version);
        self.born = self.born.max(other.born);
    }
}

/// What a proposer asks about one register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Say what you have accepted, and promise nothing.
    Read,
    /// Promise or accept. Who accepts also promises the proposer's next round.
    Vote(crate::Ask<Arc<State>>),
    /// All have accepted the register's absence under this ballot: drop the record if that is still so.
    Forget(Ballot),
}

/// What an acceptor answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// To `Read`.
    Shows(Option<(Ballot, Arc<State>)>),
    /// To `Vote`; with the floor if it promises and has accepted nothing.
    Voted(crate::Answer<Arc<State>>, Option<Floor>),
    /// To `Forget`.
    Noted,
}

/// What is to be done with an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Effect {
    /// What the proposer is told.
    pub answer: Answer,
    /// Whether the record is another now. If it is gone the floor is another too, and the two are stored together.
    pub is_changed: bool,
    /// Whether the answer waits until all that was stored so far would survive a loss of power.
    pub awaits_sync: bool,
}

/// Answers a proposer from a register's record, if there is one, and the floor of its group.
pub fn answer(record: &mut Option<Record>, floor: &mut Floor, ask: Ask) -> Effect {
    match ask {
        Ask::Read => {
            let answer = Answer::Shows(record.as_ref().and_then(|it| it.accepted.clone()));
            Effect { answer, is_changed: false, awaits_sync: !Rule::SyncRead.is_off() }
        }
        Ask::Vote(ask) => vote(record, *floor, ask),
        Ask::Forget(at) => {
            let gone = record.take_if(|it| it.accepted.as_ref().is_some_and(|(accepted, _)| *accepted == at));
            if let Some(Vote { promised, accepted: Some((_, state)) }) = &gone {
                let promised = if Rule::FloorTop.is_off() { at } else { *promised };
                floor.raise(Floor { promised, ..state.floor() });
            }
            Effect { answer: Answer::Noted, is_changed: gone.is_some(), awaits_sync: false }
        }
    }
}

fn vote(record: &mut Option<Record>, floor: Floor, ask: crate::Ask<Arc<State>>) -> Effect {
    let promised = if Rule::Floor.is_off() { Ballot::default() } else { floor.promised };
    let mut vote = record.clone().unwrap_or(Vote { promised, accepted: None });
    let answer = match vote.answer(ask) {
        Reply::AtOnce(refused) => {
            return Effect { answer: Answer::Voted(refused, None), is_changed: false, awaits_sync: false };
        }
        Reply::Synced(answer) => answer,
    };
    let has_accepted = matches!(answer, crate::Answer::Accepted);
    if has_accepted {
        vote.promised = vote.promised.next();
    }
    let answer = Answer::Voted(answer, vote.accepted.is_none().then_some(floor));
    *record = Some(vote);
    let rule = if has_accepted { Rule::SyncAccept } else { Rule::SyncPromise };
    Effect { answer, is_changed: true, awaits_sync: !rule.is_off() }
}

/// What an acceptor that has not voted in this epoch is to store in place of its `own` record, having seen another's; `None` if its own
/// is as good.
pub fn copy(own: Option<&Record>, other: Record) -> Option<Record> {
    let accepted = |it: &Record| it.accepted.as_ref().map(|(at, _)| *at);
    (accepted(&other) > own.and_then(accepted)).then_some(other)
}

/// The record with its version raised to `version`, for an acceptor that continues after votes were lost. Returns `None` if
/// the version is already that high, or if the record was accepted in the current `epoch`, which is after the loss.
///
/// The caller must have merged the copies of all acceptors. The result has the next ballot, so that it prevails over a copy
/// that was not raised. Acceptors may use different versions: a record of an earlier epoch is never read without a
/// full round, which chooses one of them.
pub fn raise_version(record: &Record, version: Version, epoch: u64) -> Option<Record> {
    let (ballot, state) = record.accepted.as_ref().filter(|(ballot, _)| ballot.epoch < epoch)?;
    let accepted = Some((ballot.next(), Arc::new(state.raised_to(version)?)));
    Some(Vote { promised: record.promised.max(ballot.next()), accepted })
}

/// Whether a record holds no value, so that a [sweep](super::Operation::Sweep) is due one day.
pub fn is_absent(record: &Record) -> bool {
    record.accepted().is_none_or(|it| it.is_absent())
}

/// The value that a record has accepted, which need not be chosen.
pub fn value(record: &Record) -> Option<Versioned> {
    record.accepted()?.current()
}
