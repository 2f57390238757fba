//! A version's lineage, with which readers avoid showing conflicts that no client has caused. Merges ignore it.
//!
//! Idempotency keys make all attempts at one put appear as one sibling. A coordinator that already stores an attempt
//! writes nothing. Coordinators that cannot reach each other give the attempts different dots, so readers must
//! recognize the duplicates too. An attempt may also arrive after a client has replaced another attempt, so each
//! version remembers the keys of the writes that it replaced. A duplicate is stored until the next put with a context
//! replaces it.
//!
//! A put without a context replaces nothing, not even a tombstone. Such a put creates a deleted key again, and is not
//! an edit of the deleted value. It therefore records the tombstones that its coordinator stores.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Content, Dot, DotSet, KeyState, NewVersion, StoredSibling};

/// The number of replaced writes that a version remembers.
const REPLACED_MAX: usize = 8;

/// A version's record of its own write and of earlier writes. At least one of the fields is not empty.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lineage {
    /// The idempotency key of this write.
    own: Option<u64>,
    /// The idempotency keys of the writes that this version has replaced, directly or indirectly. The latest is first.
    replaced: Vec<u64>,
    /// The tombstones among the siblings after which the key was created again.
    earlier_deletes: Vec<Dot>,
}

impl Lineage {
    pub(super) fn is_valid(&self) -> bool {
        let is_empty = self.own.is_none() && self.replaced.is_empty() && self.earlier_deletes.is_empty();
        !is_empty && self.replaced.len() <= REPLACED_MAX
    }

    /// Returns the lineage after the siblings have received new dots, or `None` if it is then empty.
    pub(super) fn renumbered(&self, new_dot: impl Fn(Dot) -> Option<Dot>) -> Option<Arc<Self>> {
        let earlier_deletes = self.earlier_deletes.iter().copied().filter_map(new_dot).collect();
        Some(Self { earlier_deletes, ..self.clone() }).filter(Self::is_valid).map(Arc::new)
    }
}

impl StoredSibling {
    fn idempotency_key(&self) -> Option<u64> {
        self.lineage.as_ref()?.own
    }

    fn replaced_keys(&self) -> &[u64] {
        self.lineage.as_ref().map_or(&[], |lineage| &lineage.replaced)
    }

    fn follows(&self, delete: &Self) -> bool {
        self.lineage.as_ref().is_some_and(|lineage| lineage.earlier_deletes.contains(&delete.dot))
    }
}

impl KeyState {
    /// Returns the siblings that a reader is shown, in order of dot. Of several attempts at one write, only the
    /// earliest is shown, and none is shown if another sibling has replaced that write.
    pub fn distinct_siblings(&self) -> impl Iterator<Item = &StoredSibling> {
        self.siblings.iter().filter(|sibling| {
            let shown = sibling.idempotency_key().and_then(|key| self.version_of_write(key));
            shown.is_none_or(|version| version.dot == sibling.dot)
        })
    }

    /// Returns the tombstones that conflict with a value which has not expired by `now_ms`, in milliseconds since 1970.
    pub fn conflicting_deletes(&self, now_ms: u64) -> impl Iterator<Item = &StoredSibling> {
        self.distinct_siblings().filter(|sibling| sibling.content == Content::Tombstone).filter(
            move |delete| {
                self.distinct_siblings()
                    .any(|edit| edit.content.value_at(now_ms).is_some() && !edit.follows(delete))
            },
        )
    }

    /// Returns the version that has replaced the write with the idempotency key `key`, or else the earliest
    /// attempt at that write.
    fn version_of_write(&self, key: u64) -> Option<&StoredSibling> {
        self.replacement_of(key).or_else(|| self.attempts_at(key).min_by_key(|attempt| attempt.written))
    }

    fn replacement_of(&self, key: u64) -> Option<&StoredSibling> {
        self.siblings.iter().find(|sibling| sibling.replaced_keys().contains(&key))
    }

    fn attempts_at(&self, key: u64) -> impl Iterator<Item = &StoredSibling> {
        self.siblings.iter().filter(move |sibling| sibling.idempotency_key() == Some(key))
    }

    /// Returns the version that makes another attempt at the write with the idempotency key `key` unnecessary,
    /// and the dots of the stored attempts.
    pub(crate) fn earlier_attempts(&self, key: u64) -> Option<(&StoredSibling, DotSet)> {
        Some((self.version_of_write(key)?, self.attempts_at(key).map(|sibling| sibling.dot).collect()))
    }

    /// Returns the lineage of `version`, which replaces the siblings in `seen`.
    pub(super) fn lineage_of_successor(&self, seen: &DotSet, version: &NewVersion) -> Option<Arc<Lineage>> {
        let own = version.idempotency_key;
        // Most versions have no lineage, so this list is usually empty.
        let predecessors =
            Vec::from_iter(self.siblings.iter().filter(|it| it.lineage.is_some() && seen.contains(it.dot)));
        let direct = predecessors.iter().filter_map(|sibling| sibling.idempotency_key());
        let indirect = (0..REPLACED_MAX).flat_map(|age| {
            predecessors.iter().filter_map(move |sibling| sibling.replaced_keys().get(age).copied())
        });
        let mut replaced = Vec::new();
        for key in direct.chain(indirect) {
            if replaced.len() < REPLACED_MAX && Some(key) != own && !replaced.contains(&key) {
                replaced.push(key);
            }
        }
        let is_creation = seen.is_empty() && version.content.value_at(0).is_some();
        let is_earlier_delete = |sibling: &&StoredSibling| {
            sibling.content == Content::Tombstone
                && !seen.contains(sibling.dot)
                && (is_creation || predecessors.iter().any(|predecessor| predecessor.follows(sibling)))
        };
        let earlier_deletes =
            self.siblings.iter().filter(is_earlier_delete).map(|delete| delete.dot).collect();
        Some(Lineage { own, replaced, earlier_deletes }).filter(Lineage::is_valid).map(Arc::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::Actor;

    /// Writes `value` on the replica `actor`, with a context that covers the state if `replaces` is true.
    fn put(state: &mut KeyState, actor: u64, key: Option<u64>, value: Option<&'static str>, replaces: bool) {
        let seen = if replaces { state.context().clone() } else { DotSet::EMPTY };
        let dot = Dot::new(Actor(actor), state.context().next_seq(Actor(actor)));
        let content = value.map_or(Content::Tombstone, |value| Content::Value(value.into()));
        state.put(&seen, dot, NewVersion { idempotency_key: key, ..content.into() }, 100 - actor);
    }

    /// Returns a state with one attempt at the write whose key is 7.
    fn attempt(actor: u64) -> KeyState {
        let mut state = KeyState::default();
        put(&mut state, actor, Some(7), Some("milk"), false);
        state
    }

    fn shown_actors(state: &KeyState) -> Vec<u64> {
        state.distinct_siblings().map(|sibling| sibling.dot.actor.0).collect()
    }

    #[test]
    fn attempts_on_several_replicas_are_shown_as_the_earliest() {
        let mut state = attempt(1);
        put(&mut state, 4, Some(8), Some("milk"), false);
        state.merge(&attempt(3));
        state.merge(&attempt(2));
        assert_eq!(shown_actors(&state), [3, 4]);
        assert_eq!(postcard::from_bytes(&postcard::to_stdvec(&state).unwrap()), Ok(state));
    }

    #[test]
    fn late_attempt_is_hidden_while_the_replaced_write_is_remembered() {
        for (later_writes, shown) in [(1, vec![1]), (REPLACED_MAX, vec![1]), (REPLACED_MAX + 1, vec![1, 2])] {
            let mut state = attempt(1);
            (100..).take(later_writes).for_each(|key| put(&mut state, 1, Some(key), Some("eggs"), true));
            state.merge(&attempt(2));
            assert_eq!(shown_actors(&state), shown, "{later_writes}");
        }
    }

    #[test]
    fn delete_conflicts_with_an_edit_but_not_with_a_later_creation() {
        let conflicts = |state: &KeyState| state.conflicting_deletes(0).count();
        let mut state = attempt(1);
        let mut edited = state.clone();
        put(&mut edited, 2, None, Some("edited"), true);
        put(&mut state, 1, None, None, true);
        put(&mut state, 3, None, Some("created"), false);
        assert_eq!((state.siblings().len(), conflicts(&state)), (2, 0));

        let created = DotSet::from_iter([Dot::new(Actor(3), 1)]);
        state.put(&created, Dot::new(Actor(3), 2), Content::Value("changed".into()), 0);
        assert_eq!((state.siblings().len(), conflicts(&state)), (2, 0));
        assert_eq!(conflicts(&state.renumbered(Dot::new(Actor(9), 5)).unwrap()), 0);

        state.merge(&edited);
        assert_eq!(conflicts(&state), 1);
    }

    #[test]
    fn late_attempt_does_not_revive_a_deleted_key() {
        let mut state = attempt(1);
        put(&mut state, 1, None, None, true);
        state.merge(&attempt(2));
        assert_eq!(shown_actors(&state), [1]);
        assert_eq!(state.dead_since_ms(), Some(0));
    }
}
