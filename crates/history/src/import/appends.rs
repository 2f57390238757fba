//! Resolves string appends. A read's result lists the appends in order, so every append that some read saw
//! has a known predecessor. Such an append becomes a compare-and-set, and the linearizability search does not
//! have to try it in other positions.
//!
//! A state is identified by the last string appended. This works if every string is written once and none is
//! a prefix of another, so that a state can be split in only one way.

use super::{CallAction, CallOutcome, EdnText, ImportedCall};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Rewrites appends and reads in terms of states. Returns false, and leaves the calls unchanged, if that is
/// impossible for some key.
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
                // No read saw this append, so its predecessor is unknown and its state was never observed.
                None => CallAction::Write(Some(text.clone())),
            },
            other => other.clone(),
        };
    }
    true
}

/// The strings written to one key, and the predecessor of each.
#[derive(Debug, Default)]
struct AppendChains {
    /// All strings that were put or appended, without quotes.
    texts: BTreeSet<EdnText>,
    /// The strings that were put, which can only start a state.
    put: BTreeSet<EdnText>,
    /// The predecessor of each string that a read returned; `None` if the string came first.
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
        // In sorted order, a prefix comes directly before a string that starts with it.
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

    /// Splits a state into written strings. Returns `None` if the state contains anything else, or has a put
    /// string after its start.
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

    /// Returns the id of a state: its last string, or the whole state if its strings contradict the known
    /// predecessors.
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

/// Removes the enclosing quotes.
fn unquoted(text: &str) -> &str {
    text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text)
}

fn quoted(text: &str) -> EdnText {
    format!("\"{text}\"")
}
