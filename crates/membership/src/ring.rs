//! The consistent-hashing ring: maps a key to its position, its partition and its preference list. The ring
//! does not depend on liveness.
//!
//! The ring is divided into equal partitions that are placed by tokens, as in DeCandia et al., "Dynamo:
//! Amazon's Highly Available Key-value Store", 2007, section 6.2.

mod key_space;
mod partition;
mod placement;
mod position;
mod preset;
mod replicas;
mod tokens;

pub use key_space::{KEY_BYTES_MAX, KeyError, KeySpace, KeySpaceError};
pub use partition::{PARTITIONS_MAX, PartitionId, Partitions, PartitionsError};
pub use placement::{FALLBACKS_MAX, N_MAX, ReplicationFactor, ReplicationFactorError, Ring};
pub use position::{Partitioner, PartitionerError, Position};
pub use preset::{Preset, PresetError};
pub use replicas::{ReplicaEntry, ReplicasError, parse_replicas};
pub use tokens::{TOKENS_MAX, Tokens, TokensError};
