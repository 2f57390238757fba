//! Key selection: uniform or skewed, over all preference lists or confined to some of them.

use super::distribution::{KeyDistribution, KeySampler};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The keys of a workload and their distribution. Built by [`uniform`](Self::uniform),
/// [`zipfian`](Self::zipfian), [`records`](Self::records), [`distributed`](Self::distributed) and
/// [`clustered`](Self::clustered).
#[derive(Debug, Clone)]
pub struct WorkloadKeys {
    /// One group per preference list in use, or a single group. A group is drawn uniformly, and then a key
    /// within it.
    groups: Vec<KeyGroup>,
    /// The name prefix of inserted keys, to which their number is appended. `None` if the set cannot grow.
    prefix: Option<String>,
}

/// A group of keys. The plans of many sessions share the list until one of them inserts.
#[derive(Debug, Clone)]
struct KeyGroup {
    keys: Arc<Vec<String>>,
    chooser: KeySampler,
}

/// The keys of a workload are invalid.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum WorkloadKeysError {
    /// There are no keys at all, or none on one preference list.
    #[error("there are no keys to choose from in group {group}")]
    NoKeys {
        /// The index of the empty group.
        group: usize,
    },
    /// There are no groups.
    #[error("there are no preference lists to choose keys from")]
    NoGroups,
    /// A chosen preference list does not exist.
    #[error("preference list {chosen} does not exist; the cluster has {groups} lists, numbered from 0")]
    NoSuchGroup {
        /// The chosen index.
        chosen: usize,
        /// The number of preference lists.
        groups: usize,
    },
    /// A preference list was chosen twice.
    #[error("preference list {chosen} is chosen twice")]
    ChosenTwice {
        /// The repeated index.
        chosen: usize,
    },
    /// The skew is negative or not finite.
    #[error("the Zipf exponent theta must be 0 or more, not {0}")]
    Theta(f64),
}

impl WorkloadKeys {
    /// Chooses uniformly among `keys`.
    ///
    /// # Errors
    /// If `keys` is empty.
    pub fn uniform(keys: Vec<String>) -> Result<Self, WorkloadKeysError> {
        Self::distributed(vec![keys], KeyDistribution::Uniform)
    }

    /// Chooses among `keys` with [YCSB's Zipfian distribution](KeyDistribution::Zipfian), in which a few keys
    /// are popular.
    ///
    /// # Errors
    /// If `keys` is empty.
    pub fn zipfian(keys: Vec<String>) -> Result<Self, WorkloadKeysError> {
        Self::distributed(vec![keys], KeyDistribution::Zipfian)
    }

    /// Creates `count` keys named `prefix0`, `prefix1` and so on, and allows more to be inserted. Inserted
    /// keys are chosen only if `distribution` is [`Latest`](KeyDistribution::Latest),
    /// [`Exponential`](KeyDistribution::Exponential) or [`Zipfian`](KeyDistribution::Zipfian).
    ///
    /// # Errors
    /// If `count` is 0, or the skew is invalid.
    pub fn records(
        prefix: &str,
        count: usize,
        distribution: KeyDistribution,
    ) -> Result<Self, WorkloadKeysError> {
        let keys = (0..count).map(|number| format!("{prefix}{number}")).collect();
        Ok(Self { prefix: Some(prefix.to_owned()), ..Self::distributed(vec![keys], distribution)? })
    }

    /// Spreads operations over all preference lists, given one group of keys per list. Each list gets the
    /// same share of operations, however many keys it has.
    ///
    /// # Errors
    /// If there are no groups, a group is empty, or the skew is invalid.
    pub fn distributed(
        groups: Vec<Vec<String>>,
        distribution: KeyDistribution,
    ) -> Result<Self, WorkloadKeysError> {
        if groups.is_empty() {
            return Err(WorkloadKeysError::NoGroups);
        }
        let numbered = groups.into_iter().enumerate();
        let groups = numbered.map(|(group, keys)| KeyGroup::new(group, keys, distribution));
        Ok(Self { groups: groups.collect::<Result<_, _>>()?, prefix: None })
    }

    /// Confines operations to the preference lists whose indices in `groups` are `chosen`.
    ///
    /// # Errors
    /// If `chosen` is empty or has an invalid or repeated index, or for any error of
    /// [`distributed`](Self::distributed).
    pub fn clustered(
        mut groups: Vec<Vec<String>>,
        chosen: &[usize],
        distribution: KeyDistribution,
    ) -> Result<Self, WorkloadKeysError> {
        let count = groups.len();
        let mut taken = BTreeSet::new();
        let take = |&chosen: &usize| {
            let group =
                groups.get_mut(chosen).ok_or(WorkloadKeysError::NoSuchGroup { chosen, groups: count })?;
            if !taken.insert(chosen) {
                return Err(WorkloadKeysError::ChosenTwice { chosen });
            }
            Ok(std::mem::take(group))
        };
        Self::distributed(chosen.iter().map(take).collect::<Result<_, _>>()?, distribution)
    }

    /// Returns all current keys, group by group.
    pub(super) fn all(&self) -> Vec<String> {
        self.groups.iter().flat_map(|group| group.keys.iter().cloned()).collect()
    }

    pub(super) fn can_grow(&self) -> bool {
        self.prefix.is_some()
    }

    /// Returns the current number of keys.
    pub(super) fn count(&self) -> usize {
        self.groups.iter().map(|group| group.keys.len()).sum()
    }

    /// Returns the name of the inserted key with this number. The key set must be one that [can
    /// grow](Self::can_grow).
    pub(super) fn name(&self, number: usize) -> String {
        format!("{}{number}", self.prefix.as_deref().expect("only a growable key set receives inserts"))
    }

    /// Sets the expected number of inserts.
    pub(super) fn expect_inserts(&mut self, inserts: u64) {
        self.groups.iter_mut().for_each(|group| group.chooser.expect_inserts(inserts));
    }

    /// Adds the next inserted key, which may be chosen from now on.
    pub(super) fn grow(&mut self) {
        let key = self.name(self.count());
        Arc::make_mut(&mut self.groups[0].keys).push(key);
    }

    /// Chooses one of the current keys.
    pub(super) fn choose(&mut self, rng: &mut StdRng) -> &str {
        let group = rng.random_range(0..self.groups.len());
        let KeyGroup { keys, chooser } = &mut self.groups[group];
        &keys[chooser.choose(keys.len(), rng)]
    }
}

impl KeyGroup {
    fn new(
        group: usize,
        mut keys: Vec<String>,
        distribution: KeyDistribution,
    ) -> Result<Self, WorkloadKeysError> {
        if keys.is_empty() {
            return Err(WorkloadKeysError::NoKeys { group });
        }
        if let KeyDistribution::Zipf { theta, seed } = distribution {
            if !theta.is_finite() || theta < 0.0 {
                return Err(WorkloadKeysError::Theta(theta));
            }
            keys.shuffle(&mut StdRng::seed_from_u64(seed));
        }
        Ok(Self { chooser: KeySampler::new(distribution, keys.len()), keys: Arc::new(keys) })
    }
}

#[cfg(test)]
mod tests;
