//! A map keyed by replica group. The partition is a vector index, because one write looks up its group about
//! a dozen times.

use chinwag_merkle::ReplicaGroup;
use smallvec::SmallVec;

/// For each partition, its replica groups in order of replication class. Most partitions have one group.
#[derive(Debug)]
pub(super) struct GroupMap<V>(Vec<SmallVec<(ReplicaGroup, V), 1>>);

impl<V> GroupMap<V> {
    pub(super) const fn new() -> Self {
        Self(Vec::new())
    }

    pub(super) fn get(&self, group: ReplicaGroup) -> Option<&V> {
        self.0.get(usize::from(group.partition))?.iter().find(|it| it.0 == group).map(|it| &it.1)
    }

    pub(super) fn get_mut(&mut self, group: ReplicaGroup) -> Option<&mut V> {
        self.0.get_mut(usize::from(group.partition))?.iter_mut().find(|it| it.0 == group).map(|it| &mut it.1)
    }

    pub(super) fn or_insert_with(&mut self, group: ReplicaGroup, make: impl FnOnce() -> V) -> &mut V {
        let partition = usize::from(group.partition);
        if self.0.len() <= partition {
            self.0.resize_with(partition + 1, SmallVec::new);
        }
        let groups = &mut self.0[partition];
        let index = groups.binary_search_by_key(&group, |it| it.0).unwrap_or_else(|index| {
            groups.insert(index, (group, make()));
            index
        });
        &mut groups[index].1
    }

    pub(super) fn or_default(&mut self, group: ReplicaGroup) -> &mut V
    where
        V: Default,
    {
        self.or_insert_with(group, V::default)
    }

    /// Inserts a value, and returns the previous one.
    pub(super) fn insert(&mut self, group: ReplicaGroup, value: V) -> Option<V> {
        let before = self.remove(group);
        self.or_insert_with(group, || value);
        before
    }

    pub(super) fn remove(&mut self, group: ReplicaGroup) -> Option<V> {
        let groups = self.0.get_mut(usize::from(group.partition))?;
        Some(groups.remove(groups.iter().position(|it| it.0 == group)?).1)
    }

    /// Iterates in order of replica group.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ReplicaGroup, &V)> {
        self.iter_from(ReplicaGroup { partition: 0, class: 0 })
    }

    pub(super) fn iter_from(&self, first: ReplicaGroup) -> impl Iterator<Item = (ReplicaGroup, &V)> {
        let groups = self.0.iter().skip(first.partition.into()).flatten();
        groups.filter(move |it| it.0 >= first).map(|(group, value)| (*group, value))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (ReplicaGroup, &mut V)> {
        self.0.iter_mut().flatten().map(|(group, value)| (*group, value))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn group_map_behaves_like_an_ordered_map(steps in prop::collection::vec((0..6_u16, 1..4_u8, any::<Option<u8>>()), 0..40)) {
            let mut ours = GroupMap::new();
            let mut model = BTreeMap::new();
            for (partition, class, value) in steps {
                let group = ReplicaGroup { partition, class };
                match value {
                    Some(value) => prop_assert_eq!(ours.insert(group, value), model.insert(group, value)),
                    None => prop_assert_eq!(ours.remove(group), model.remove(&group)),
                }
                prop_assert_eq!(ours.get(group), model.get(&group));
                prop_assert!(ours.iter_from(group).eq(model.range(group..).map(|(group, it)| (*group, it))));
            }
        }
    }
}
