//! Replication classes: the buckets that share their replica groups, like the tables of a Cassandra keyspace.
//!
//! A bucket cannot change its class, because one dot names different writes in different replica groups. The
//! replication factor of a whole class can change, by a rebalance to larger or smaller sets of replicas.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_membership::{N_MAX, NodeId, ReplicationFactor};

use crate::balance::balance;
use crate::{Bucket, ChangeError, ClusterConfiguration, Placement, ReplicaGroup, ReplicationClass};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Classes {
    /// The replication factor of each class that does not have its id as its replication factor.
    pub(crate) factors: BTreeMap<ReplicationClass, ReplicationFactor>,
    /// The classes of the existing buckets.
    in_use: BTreeSet<ReplicationClass>,
    /// The classes of the existing register buckets.
    with_registers: BTreeSet<ReplicationClass>,
}

impl ClusterConfiguration {
    /// Returns the class of the bucket `default`, and of all buckets without a replication factor of their own.
    pub fn default_class(&self) -> ReplicationClass {
        self.parameters.initial_n.get()
    }

    /// Returns the replication factor of `class`. During a rebalance, or if the cluster has too few members, a replica
    /// group may have another number of replicas.
    pub fn replication_factor(&self, class: ReplicationClass) -> ReplicationFactor {
        let changed = self.classes.factors.get(&class).copied();
        changed.or_else(|| ReplicationFactor::new(class).ok()).unwrap_or(self.parameters.initial_n)
    }

    /// Returns the replication factor of the [default class](Self::default_class).
    pub fn default_replication_factor(&self) -> ReplicationFactor {
        self.replication_factor(self.default_class())
    }

    /// Returns true if `class` has an existing bucket.
    ///
    /// The replica groups of a class outlive its last bucket, because sessions may depend on their replica clocks.
    /// Such groups hold no keys, so they must not restrict what an operator may do.
    pub fn uses_class(&self, class: ReplicationClass) -> bool {
        class == self.default_class() || self.classes.in_use.contains(&class)
    }

    /// Returns the classes that have an existing bucket.
    pub fn used_classes(&self) -> impl Iterator<Item = ReplicationClass> {
        self.placements.0.keys().copied().filter(|&class| self.uses_class(class))
    }

    /// Returns true if the class of this replica group has a register bucket.
    pub fn has_registers(&self, group: ReplicaGroup) -> bool {
        self.classes.with_registers.contains(&group.class)
    }

    pub(crate) fn set_replication_factor(
        &mut self,
        class: ReplicationClass,
        n: ReplicationFactor,
    ) -> Result<(), ChangeError> {
        let current = self.replication_factor(class);
        let members = self.active_members().count();
        if n.get() > current.get() && usize::from(n.get()) > members {
            return Err(ChangeError::TooFewMembers(members, n.get()));
        }
        self.record_factor(class, n);
        self.index_classes();
        Ok(())
    }

    /// Assigns a new bucket to a class that has its replication factor now, or else to a new class.
    pub(crate) fn assign_class(&mut self, bucket: &mut Bucket) -> Result<(), ChangeError> {
        let Some(n) = bucket.n else { return Ok(()) };
        let members = self.active_members().count();
        if n.get() > self.default_replication_factor().get() && usize::from(n.get()) > members {
            return Err(ChangeError::TooFewMembers(members, n.get()));
        }
        let existing = || [self.default_class()].into_iter().chain(self.placements.0.keys().copied());
        let class = existing()
            .find(|&class| self.replication_factor(class) == n)
            .or_else(|| [n.get()].into_iter().chain(1..=N_MAX).find(|id| !self.placements.0.contains_key(id)))
            .or_else(|| existing().find(|&class| !self.uses_class(class)))
            .ok_or(ChangeError::TooManyClasses)?;
        self.record_factor(class, n);
        bucket.set_class(class, n);
        Ok(())
    }

    fn record_factor(&mut self, class: ReplicationClass, n: ReplicationFactor) {
        self.classes.factors.insert(class, n);
        self.classes.factors.retain(|&class, n| class != n.get());
    }

    /// Updates all that follows from the buckets and the replication factors. Call this after a change to either.
    pub(crate) fn index_classes(&mut self) {
        let mut buckets = std::mem::take(&mut self.buckets);
        for bucket in &mut buckets {
            let class = bucket.class(&self.parameters);
            bucket.set_class(class, self.replication_factor(class));
        }
        self.buckets = buckets;
        let class_of = |bucket: &Bucket| bucket.class(&self.parameters);
        self.classes.in_use = self.buckets().iter().map(class_of).collect();
        self.classes.with_registers =
            self.buckets().iter().filter(|bucket| bucket.kind.has_registers()).map(class_of).collect();
    }

    /// Creates the placements of each class that no bucket has used before.
    pub(crate) fn place_new_classes(&mut self) {
        self.index_classes();
        for class in self.classes.in_use.clone().into_iter().chain([self.default_class()]) {
            if !self.placements.0.contains_key(&class) {
                let no_replicas: Vec<&[NodeId]> =
                    self.parameters.partitions.iter().map(|_| &[][..]).collect();
                let owners = balance(self, class, &no_replicas, &BTreeSet::new()).into_iter();
                let placements =
                    owners.map(|replicas| Placement::initial(replicas, self.id.epoch())).collect();
                self.placements.set(class, placements);
            }
        }
    }
}
