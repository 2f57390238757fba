//! The links of a fault table, stored as a matrix so that each packet finds its link in constant time.

use super::NodeIndex;
use crate::link::Link;

/// One link for each ordered pair of distinct nodes, indexed by sender and then by receiver.
#[derive(Debug, Default)]
pub(super) struct LinkMatrix(Vec<Vec<Option<Link>>>);

impl LinkMatrix {
    /// Adds the next node. `new_link` creates its links to and from each earlier node.
    pub(super) fn add_node(&mut self, mut new_link: impl FnMut((NodeIndex, NodeIndex)) -> Link) {
        let added = NodeIndex(self.0.len());
        for (from, row) in self.0.iter_mut().enumerate() {
            row.push(Some(new_link((NodeIndex(from), added))));
        }
        let outgoing = (0..added.0).map(|to| Some(new_link((added, NodeIndex(to)))));
        self.0.push(outgoing.chain([None]).collect());
    }

    /// Returns `None` if `from` and `to` are the same node.
    pub(super) fn get_mut(&mut self, (from, to): (NodeIndex, NodeIndex)) -> Option<&mut Link> {
        self.0[from.0][to.0].as_mut()
    }

    /// Returns the links on which `from` sends, each with its receiver.
    pub(super) fn outgoing(&self, from: NodeIndex) -> impl Iterator<Item = (NodeIndex, &Link)> + Clone {
        self.0[from.0].iter().enumerate().filter_map(|(to, link)| Some((NodeIndex(to), link.as_ref()?)))
    }
}
