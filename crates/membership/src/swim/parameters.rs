//! The cluster parameters, which all nodes must share, and their comparison.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::identity::md5_prefix;
use crate::ring::{KeySpace, N_MAX, Partitioner, Partitions, ReplicationFactor};

/// The parameters that are fixed when a cluster is bootstrapped. A node with different parameters, other
/// than `n`, is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterParameters {
    /// The number of partitions of the ring.
    pub partitions: Partitions,
    /// The function that maps keys to ring positions.
    pub partitioner: Partitioner,
    /// The set of valid keys.
    pub key_space: KeySpace,
    /// The default replication factor at bootstrap, which also identifies the default replication class for ever. The
    /// cluster configuration has the current replication factor.
    #[serde(rename = "n")]
    pub initial_n: ReplicationFactor,
}

/// A node's parameter differs from the cluster's. The node cannot join until it is restarted as `remedy`
/// says.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("this node has {field} = {ours}, but the cluster has {theirs}")]
pub struct ParameterMismatch {
    /// The name of the parameter that differs.
    pub field: &'static str,
    /// This node's value.
    pub ours: String,
    /// The cluster's value.
    pub theirs: String,
    /// Instructions for the operator.
    pub remedy: String,
}

impl ParameterMismatch {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        Some(self.remedy.clone())
    }
}

/// Appended to each remedy, because the stored data depends on the parameters that it was written with.
const ON_NEW_DIRECTORY: &str = ". If its data directory contains keys, keep that directory and check --seed-node, or join with a new directory";

impl ClusterParameters {
    /// Compares this node's parameters with those of `cluster`, except for `initial_n`.
    ///
    /// # Errors
    ///
    /// Returns the first parameter that differs, with both values.
    pub fn compare(&self, cluster: &Self) -> Result<(), ParameterMismatch> {
        if self.key_space != cluster.key_space {
            let remedy = match cluster.key_space {
                KeySpace::Integers => "start the node with --preset four-node",
                KeySpace::Bytes => "start the node without a preset",
            };
            return Err(ParameterMismatch {
                field: "key-space",
                ours: self.key_space.to_string(),
                theirs: cluster.key_space.to_string(),
                remedy: format!("{remedy}{ON_NEW_DIRECTORY}"),
            });
        }
        let flags = [
            ("partitions", "--partitions", self.partitions.to_string(), cluster.partitions.to_string()),
            ("partitioner", "--partitioner", self.partitioner.to_string(), cluster.partitioner.to_string()),
        ];
        for (field, flag, ours, theirs) in flags {
            if ours != theirs {
                let remedy = format!("start the node with {flag} {theirs}{ON_NEW_DIRECTORY}");
                return Err(ParameterMismatch { field, ours, theirs, remedy });
            }
        }

        Ok(())
    }

    /// Returns the digests of all parameters that differ from these at most in `initial_n`.
    pub(super) fn compatible_digests(&self) -> Vec<u64> {
        let factors = (1..=N_MAX).filter_map(|n| ReplicationFactor::new(n).ok());
        factors.map(|initial_n| Self { initial_n, ..self.clone() }.digest()).collect()
    }

    /// Returns a hash of the parameters. Datagrams carry it, so that those from a cluster with other
    /// parameters are dropped.
    pub(super) fn digest(&self) -> u64 {
        md5_prefix(&postcard::to_vec(self).expect("cluster parameters always serialize"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mismatch_names_the_field_and_both_values() {
        let cluster = ClusterParameters {
            partitions: Partitions::default(),
            partitioner: Partitioner::Md5,
            key_space: KeySpace::Bytes,
            initial_n: ReplicationFactor::default(),
        };
        assert_eq!(cluster.compare(&cluster), Ok(()));
        let message = |member: ClusterParameters| {
            let error = member.compare(&cluster).unwrap_err();
            format!("{error}; {}", error.hint().unwrap())
        };
        assert_eq!(
            message(ClusterParameters { partitions: Partitions::new(128).unwrap(), ..cluster.clone() }),
            "this node has partitions = 128, but the cluster has 256; \
             start the node with --partitions 256. If its data directory contains keys, keep that directory \
             and check --seed-node, or join with a new directory"
        );
        let member = ClusterParameters { partitioner: Partitioner::ByteOrdered, ..cluster.clone() };
        assert!(message(member).contains("start the node with --partitioner md5"));
        let member = ClusterParameters { key_space: KeySpace::Integers, ..cluster.clone() };
        assert!(message(member).contains("key-space = integers, but the cluster has bytes"));
        let member = ClusterParameters { initial_n: ReplicationFactor::new(5).unwrap(), ..cluster.clone() };
        assert!(member.compare(&cluster).is_ok() && cluster.compatible_digests().contains(&member.digest()));
    }
}
