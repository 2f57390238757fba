//! The renumbering of a key's versions, which moves a key state into another replica group or cluster.

use super::{Content, Dot, Element, HlcTimestamp, KeyState, StoredSibling, WrittenAt};
use bytes::Bytes;

impl KeyState {
    /// Returns the state as a backup at `now_ms` saves it, in a form that a cluster of any version can store. Freed versions
    /// are omitted, and a delete with an unconfirmed time counts as written no earlier than `now_ms`. No write time keeps its
    /// setback, because the version would then win against later writes in a cluster without that setback.
    #[must_use]
    pub fn for_backup(&self, now_ms: u64) -> Self {
        let mut saved = self.filtered(|sibling| !sibling.is_freed() && !self.is_duplicate(sibling));
        saved.remove_typed_setbacks(now_ms);
        for sibling in &mut saved.siblings {
            sibling.written = match sibling.written {
                WrittenAt::Unconfirmed(time_ms) => WrittenAt::Wall(time_ms.max(now_ms)),
                WrittenAt::Hlc(time) => WrittenAt::Hlc(HlcTimestamp::at(time.millis()).into()),
                written @ (WrittenAt::Wall(_) | WrittenAt::SetBack { .. }) => {
                    WrittenAt::Wall(written.millis())
                }
            };
        }
        saved.restore_order();
        saved
    }

    /// Returns a state with the same siblings in the same order, under consecutive dots that start at `first`.
    /// Returns `None` if a sequence number would be 0 or would overflow.
    ///
    /// A dot is unique only within its replica group, so a state needs new dots before it is merged into
    /// another group. The causal context and the session dependencies refer to the old dots, and are dropped.
    /// Write times and expiry times are kept.
    #[must_use]
    pub fn renumbered(&self, first: Dot) -> Option<Self> {
        let end = first.seq.checked_add(self.siblings.len() as u64)?;
        let dots = (first.seq..end).map(|seq| Dot::new(first.actor, seq));
        let renumber = |(sibling, dot): (&StoredSibling, Dot)| StoredSibling {
            dot,
            written: sibling.written,
            content: self.renumbered_content(&sibling.content, first),
            dependencies: Bytes::new(),
            lineage: sibling
                .lineage
                .as_ref()
                .and_then(|lineage| lineage.renumbered(|old| self.new_dot(old, first))),
        };
        (first.seq > 0).then(|| Self {
            siblings: self.siblings.iter().zip(dots.clone()).map(renumber).collect(),
            context: dots.collect(),
        })
    }

    /// Updates the references of a sibling's content to other siblings. A subtotal whose entry is gone counts for
    /// nothing, and becomes a tombstone.
    fn renumbered_content(&self, content: &Content, first: Dot) -> Content {
        let Content::Typed(element) = content else { return content.clone() };
        match **element {
            Element::Entry { .. } | Element::Expiry(_) => content.clone(),
            Element::Subtotal { base, sum } => match self.new_dot(base, first) {
                Some(base) => Content::Typed(Element::Subtotal { base, sum }.into()),
                None => Content::Tombstone,
            },
        }
    }

    /// Returns the new dot of the sibling `old`, if the state has that sibling.
    fn new_dot(&self, old: Dot, first: Dot) -> Option<Dot> {
        let index = self.siblings.binary_search_by_key(&old, |sibling| sibling.dot).ok()?;
        Some(Dot::new(first.actor, first.seq + index as u64))
    }
}
