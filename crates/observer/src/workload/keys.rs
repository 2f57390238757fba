//! Chooses keys: evenly or skewed, over all preference lists or within some of them.

use super::distribution::{KeyDistribution, KeySampler};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Keys and how one is chosen. Built by [`uniform`](Self::uniform), [`zipfian`](Self::zipfian), [`records`](Self::records),
/// [`distributed`](Self::distributed) and [`clustered`](Self::clustered).
#[derive(Debug, Clone)]
pub struct WorkloadKeys {
    /// One group per preference list in use, or a single one. A group is drawn evenly, then a key within it.
    groups: Vec<KeyGroup>,
    /// What keys are called that are inserted: this and their number.
    prefix: Option<String>,
}

/// Shared by the plans of many sessions, until one inserts.
#[derive(Debug, Clone)]
struct KeyGroup {
    keys: Arc<Vec<String>>,
    chooser: KeySampler,
}

/// Keys that cannot be chosen from. Give other keys.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum WorkloadKeysError {
    /// No keys at all, or none on one preference list.
    #[error("there are no keys to choose from in group {group}")]
    NoKeys {
        /// Which group, from 0.
        group: usize,
    },
    /// No groups.
    #[error("there are no preference lists to choose keys from")]
    NoGroups,
    /// A preference list that was chosen and is not there.
    #[error("there is no preference list {chosen}; there are {groups}, counted from 0")]
    NoSuchGroup {
        /// The one chosen.
        chosen: usize,
        /// How many there are.
        groups: usize,
    },
    /// A preference list that was chosen twice.
    #[error("preference list {chosen} is chosen twice")]
    ChosenTwice {
        /// The one chosen.
        chosen: usize,
    },
    /// The skew is negative or no number.
    #[error("theta must be 0 or more, not {0}")]
    Theta(f64),
}

impl WorkloadKeys {
    /// All keys alike.
    ///
    /// # Errors
    /// No keys.
    pub fn uniform(keys: Vec<String>) -> Result<Self, WorkloadKeysError> {
        Self::distributed(vec![keys], KeyDistribution::Uniform)
    }

    /// Few keys popular, most not, as with [YCSB](KeyDistribution::Zipfian).
    ///
    /// # Errors
    /// No keys.
    pub fn zipfian(keys: Vec<String>) -> Result<Self, WorkloadKeysError> {
        Self::distributed(vec![keys], KeyDistribution::Zipfian)
    }

    /// The keys `prefix0`, `prefix1` and so on, `count` of them, to which more can be inserted. Those are chosen if `distribution` is
    /// [`Latest`](KeyDistribution::Latest), [`Exponential`](KeyDistribution::Exponential) or [`Zipfian`](KeyDistribution::Zipfian).
    ///
    /// # Errors
    /// No keys, or an impossible skew.
    pub fn records(
        prefix: &str,
        count: usize,
        distribution: KeyDistribution,
    ) -> Result<Self, WorkloadKeysError> {
        let keys = (0..count).map(|number| format!("{prefix}{number}")).collect();
        Ok(Self { prefix: Some(prefix.to_owned()), ..Self::distributed(vec![keys], distribution)? })
    }

    /// Keys spread over all preference lists: each list gets the same share of operations, however many keys it has. One
    /// group of keys per list.
    ///
    /// # Errors
    /// No groups, a group without keys, or an impossible skew.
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

    /// Keys confined to the chosen preference lists, named by their place among the groups.
    ///
    /// # Errors
    /// A chosen group that is not there or chosen twice, none chosen, or any error of [`distributed`](Self::distributed).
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

    /// All keys there are now, one group after the other.
    pub(super) fn all(&self) -> Vec<String> {
        self.groups.iter().flat_map(|group| group.keys.iter().cloned()).collect()
    }

    pub(super) fn can_grow(&self) -> bool {
        self.prefix.is_some()
    }

    /// How many keys there are now.
    pub(super) fn count(&self) -> usize {
        self.groups.iter().map(|group| group.keys.len()).sum()
    }

    /// What the inserted key of this number is called. Only for keys that [can grow](Self::can_grow).
    pub(super) fn name(&self, number: usize) -> String {
        format!("{}{number}", self.prefix.as_deref().expect("a plan inserts where it can"))
    }

    /// Says how many keys are likely to be inserted.
    pub(super) fn expect_inserts(&mut self, inserts: u64) {
        self.groups.iter_mut().for_each(|group| group.chooser.expect_inserts(inserts));
    }

    /// The next number is there: its key may be chosen from now on.
    pub(super) fn grow(&mut self) {
        let key = self.name(self.count());
        Arc::make_mut(&mut self.groups[0].keys).push(key);
    }

    /// Chooses one of the keys there are now.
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
