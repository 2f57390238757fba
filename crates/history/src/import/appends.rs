//! Texts that are appended to: what a read returned names its writes in their order, so each append that any read saw is known
//! to have come right after another one. It then is a compare-and-set, and no search has to try it anywhere else.
//!
//! A state is named by the text appended last. That is enough as long as each text is written once, and none is the beginning of
//! another, so that a state can be taken apart in one way only.

use super::{CallAction, CallOutcome, EdnText, ImportedCall};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Puts appends in terms of states, and says whether that could be done for every key; the calls are as before if not.
pub(super) fn resolve(calls: &mut [ImportedCall]) -> bool {
    let mut by_key: BTreeMap<&EdnText, Vec<&ImportedCall>> = BTreeMap::new();
    for call in calls.iter() {
        by_key.entry(&call.key).or_default().push(call);
    }
    by_key.retain(|_, calls| calls.iter().any(|call| matches!(call.action, CallAction::Append(_))));
    let chains =
        by_key.into_iter().map(|(key, calls)| Some((key.clone(), AppendChains::from_calls(&calls)?)));
    let Some(chains) = chains.collect::<Option<BTreeMap<EdnText, AppendChains>>>() else { return false };
    for call in calls.iter_mut() {
        let Some(chains) = chains.get(&call.key) else { continue };
        call.action = match &call.action {
            CallAction::Read(Some(text)) => CallAction::Read(Some(chains.state(text))),
            CallAction::Append(text) => match chains.predecessors.get(text) {
                Some(before) => CallAction::CompareAndSet(before.clone(), Some(text.clone())),
                // Nobody saw it, so it made a state that nobody saw.
                None => CallAction::Write(Some(text.clone())),
            },
            other => other.clone(),
        };
    }
    true
}

/// The texts of one key, and which came before each.
#[derive(Debug, Default)]
struct AppendChains {
    /// What was put or appended, as it stands within what reads return.
    texts: BTreeSet<EdnText>,
    /// Those that were put: nothing stands before them.
    put: BTreeSet<EdnText>,
    /// By a text that some read returned: the one before it, or none if it was the first.
    predecessors: BTreeMap<EdnText, Option<EdnText>>,
}

impl AppendChains {
    fn from_calls(calls: &[&ImportedCall]) -> Option<Self> {
        let mut chains = Self::default();
        let mut read = Vec::new();
        for call in calls {
            match &call.action {
                CallAction::Write(Some(text)) | CallAction::Append(text)
                    if !chains.texts.insert(unquoted(text).to_owned()) =>
                {
                    return None;
                }
                CallAction::Write(Some(text)) => _ = chains.put.insert(unquoted(text).to_owned()),
                CallAction::CompareAndSet(..) => return None,
                CallAction::Read(Some(text)) if call.outcome == CallOutcome::Answered => read.push(text),
                _ => {}
            }
        }
        // In order, a text comes right before those that begin with it.
        if chains
            .texts
            .iter()
            .zip(chains.texts.iter().skip(1))
            .any(|(one, next)| next.starts_with(one.as_str()))
        {
            return None;
        }
        for text in read {
            let Some(parts) = chains.split(text) else { continue };
            let mut before = None;
            for part in parts {
                chains.predecessors.entry(part.clone()).or_insert(before);
                before = Some(part);
            }
        }
        Some(chains)
    }

    /// The texts that a state consists of; none if it is of anything else, or if one was put behind others.
    fn split(&self, state: &str) -> Option<Vec<EdnText>> {
        let mut rest = unquoted(state);
        let mut parts = Vec::new();
        while !rest.is_empty() {
            let part = self
                .texts
                .range::<str, _>((Bound::Unbounded, Bound::Included(rest)))
                .next_back()
                .filter(|part| rest.starts_with(part.as_str()))
                .filter(|part| parts.is_empty() || !self.put.contains(*part))?;
            rest = &rest[part.len()..];
            parts.push(quoted(part));
        }
        Some(parts)
    }

    /// The name of a state: its last text, or itself if its texts cannot have come one after another like this.
    fn state(&self, state: &str) -> EdnText {
        let parts = self.split(state).unwrap_or_default();
        let follows = |index: usize| {
            let before = index.checked_sub(1).map(|before| &parts[before]);
            self.predecessors.get(&parts[index]).is_some_and(|predecessor| predecessor.as_ref() == before)
        };
        match parts.last() {
            Some(last) if (0..parts.len()).all(follows) => last.clone(),
            _ => state.to_owned(),
        }
    }
}

/// A text without the quotes it is written with.
fn unquoted(text: &str) -> &str {
    text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text)
}

fn quoted(text: &str) -> EdnText {
    format!("\"{text}\"")
}
