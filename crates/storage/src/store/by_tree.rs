//! A map from trees to anything, in which the partition is an index: a write looks its tree up a dozen times.

use chinwag_merkle::TreeId;
use smallvec::SmallVec;

/// For each partition its trees, by rising N. Mostly there is one.
#[derive(Debug)]
pub(super) struct ByTree<V>(Vec<SmallVec<[(TreeId, V); 1]>>);

impl<V> ByTree<V> {
    pub(super) const fn new() -> Self {
        Self(Vec::new())
    }

    pub(super) fn get(&self, tree: TreeId) -> Option<&V> {
        self.0.get(usize::from(tree.partition))?.iter().find(|it| it.0 == tree).map(|it| &it.1)
    }

    pub(super) fn get_mut(&mut self, tree: TreeId) -> Option<&mut V> {
        self.0.get_mut(usize::from(tree.partition))?.iter_mut().find(|it| it.0 == tree).map(|it| &mut it.1)
    }

    pub(super) fn or_insert_with(&mut self, tree: TreeId, make: impl FnOnce() -> V) -> &mut V {
        let partition = usize::from(tree.partition);
        if self.0.len() <= partition {
            self.0.resize_with(partition + 1, SmallVec::new);
        }
        let trees = &mut self.0[partition];
        let place = trees.binary_search_by_key(&tree, |it| it.0).unwrap_or_else(|place| {
            trees.insert(place, (tree, make()));
            place
        });
        &mut trees[place].1
    }

    pub(super) fn or_default(&mut self, tree: TreeId) -> &mut V
    where
        V: Default,
    {
        self.or_insert_with(tree, V::default)
    }

    /// Returns what was there.
    pub(super) fn insert(&mut self, tree: TreeId, value: V) -> Option<V> {
        let before = self.remove(tree);
        self.or_insert_with(tree, || value);
        before
    }

    pub(super) fn remove(&mut self, tree: TreeId) -> Option<V> {
        let trees = self.0.get_mut(usize::from(tree.partition))?;
        Some(trees.remove(trees.iter().position(|it| it.0 == tree)?).1)
    }

    /// In the order of trees.
    pub(super) fn iter(&self) -> impl Iterator<Item = (TreeId, &V)> {
        self.iter_from(TreeId { partition: 0, n: 0 })
    }

    pub(super) fn iter_from(&self, first: TreeId) -> impl Iterator<Item = (TreeId, &V)> {
        let trees = self.0.iter().skip(first.partition.into()).flatten();
        trees.filter(move |it| it.0 >= first).map(|(tree, value)| (*tree, value))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (TreeId, &mut V)> {
        self.0.iter_mut().flatten().map(|(tree, value)| (*tree, value))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_is_an_ordered_map(steps in prop::collection::vec((0..6_u16, 1..4_u8, any::<Option<u8>>()), 0..40)) {
            let (mut ours, mut model) = (ByTree::new(), BTreeMap::new());
            for (partition, n, value) in steps {
                let tree = TreeId { partition, n };
                match value {
                    Some(value) => prop_assert_eq!(ours.insert(tree, value), model.insert(tree, value)),
                    None => prop_assert_eq!(ours.remove(tree), model.remove(&tree)),
                }
                prop_assert_eq!(ours.get(tree), model.get(&tree));
                prop_assert!(ours.iter_from(tree).eq(model.range(tree..).map(|(tree, it)| (*tree, it))));
            }
        }
    }
}
