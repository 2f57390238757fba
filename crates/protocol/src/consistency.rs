//! Consistency levels, and their names in commands and URLs.

use std::fmt;
use std::num::NonZeroU8;
use std::str::FromStr;

use chinwag_membership::N_MAX;
use serde::{Deserialize, Serialize};

/// A consistency level: the number of replicas that must respond before a request completes. It is R for a
/// get and W for a put (DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store", 2007). The
/// default is `Quorum`.
///
/// In a cluster without zones, `LocalOne` equals `One`, and `LocalQuorum` and `EachQuorum` equal `Quorum`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, Default)]
pub enum Consistency {
    /// One replica. The first response decides.
    One,
    /// A majority of the N replicas. Reads and writes at this level overlap in at least one replica.
    #[default]
    Quorum,
    /// All N replicas.
    All,
    /// Exactly this many replicas. A request with a count above N is rejected.
    Count(NonZeroU8),
    /// One replica in the coordinator's zone, as Cassandra's `LOCAL_ONE`.
    LocalOne,
    /// A majority of the key's replicas in the coordinator's zone, as Cassandra's `LOCAL_QUORUM`.
    LocalQuorum,
    /// A majority of the key's replicas in every zone that has any, as Cassandra's `EACH_QUORUM`.
    EachQuorum,
}

impl Consistency {
    /// Returns true if only replicas in the coordinator's zone count towards this level.
    pub fn is_local(self) -> bool {
        matches!(self, Self::LocalOne | Self::LocalQuorum)
    }

    /// Returns the number of responses that this level requires of `n` replicas in a single zone, or `None`
    /// if that exceeds `n`.
    pub fn needed(self, n: u8) -> Option<u8> {
        match self {
            Self::One | Self::LocalOne => Some(1),
            Self::Quorum | Self::LocalQuorum | Self::EachQuorum => Some(n / 2 + 1),
            Self::All => Some(n),
            Self::Count(count) => Some(count.get()).filter(|&count| count <= n),
        }
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One => f.write_str("one"),
            Self::Quorum => f.write_str("quorum"),
            Self::All => f.write_str("all"),
            Self::LocalOne => f.write_str("local_one"),
            Self::LocalQuorum => f.write_str("local_quorum"),
            Self::EachQuorum => f.write_str("each_quorum"),
            Self::Count(count) => write!(f, "{count}"),
        }
    }
}

/// The string is not a consistency level.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid consistency level `{0}`: expected one, quorum, all, local_one, local_quorum, each_quorum or a \
     number of replicas from 1 to {N_MAX}"
)]
pub struct ConsistencyError(String);

impl FromStr for Consistency {
    type Err = ConsistencyError;

    fn from_str(text: &str) -> Result<Self, ConsistencyError> {
        match text.to_ascii_lowercase().as_str() {
            "one" => Ok(Self::One),
            "quorum" => Ok(Self::Quorum),
            "all" => Ok(Self::All),
            "local_one" => Ok(Self::LocalOne),
            "local_quorum" => Ok(Self::LocalQuorum),
            "each_quorum" => Ok(Self::EachQuorum),
            number => match number.parse::<NonZeroU8>() {
                Ok(count) if count.get() <= N_MAX => Ok(Self::Count(count)),
                Ok(_) | Err(_) => Err(ConsistencyError(text.to_owned())),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consistency_levels_round_trip_through_text() {
        for text in ["one", "quorum", "all", "local_one", "local_quorum", "each_quorum", "1", "7", "15"] {
            assert_eq!(text.parse::<Consistency>().unwrap().to_string(), text);
        }
        assert_eq!("Quorum".parse(), Ok(Consistency::Quorum));
        for text in ["", "0", "16", "-1", "two", "1.5"] {
            assert!(
                text.parse::<Consistency>().unwrap_err().to_string().contains("one, quorum, all"),
                "{text}"
            );
        }
    }

    #[test]
    fn levels_of_earlier_releases_keep_their_encoding() {
        let encoded = ["one", "quorum", "all", "2", "local_one", "local_quorum", "each_quorum"]
            .map(|text| crate::codec::encode(&text.parse::<Consistency>().unwrap())[1]);
        assert_eq!(encoded, [0, 1, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn quorums_overlap_and_count_above_n_is_rejected() {
        for n in 1..=N_MAX {
            let needed = |level: Consistency| level.needed(n);
            let quorum = needed(Consistency::Quorum).unwrap();
            assert!(2 * quorum > n && quorum <= n);
            assert_eq!((needed(Consistency::One), needed(Consistency::All)), (Some(1), Some(n)));
            let count = |count| needed(Consistency::Count(NonZeroU8::new(count).unwrap()));
            assert_eq!((count(n), count(n + 1)), (Some(n), None));
        }
    }
}
