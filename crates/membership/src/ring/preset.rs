//! Presets: named sets of cluster parameters and member tokens for experiments.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::key_space::KeySpace;
use super::partition::{PartitionId, Partitions};
use super::placement::ReplicationFactor;
use super::position::Partitioner;
use super::replicas::ReplicaEntry;
use super::tokens::Tokens;
use crate::identity::Name;

/// A named set of cluster parameters and members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Preset {
    /// Four members, `replica0` to `replica3`. Each is the first primary for a quarter of the keys 0 to 255.
    FourNode,
}

impl Preset {
    /// Returns the number of partitions.
    #[must_use]
    pub fn partitions(self) -> Partitions {
        match self {
            // One partition per key.
            Self::FourNode => Partitions::default(),
        }
    }

    /// Returns the partitioner.
    #[must_use]
    pub fn partitioner(self) -> Partitioner {
        match self {
            Self::FourNode => Partitioner::ByteOrdered,
        }
    }

    /// Returns the key space.
    #[must_use]
    pub fn key_space(self) -> KeySpace {
        match self {
            Self::FourNode => KeySpace::Integers,
        }
    }

    /// Returns the replication factor.
    #[must_use]
    pub fn n(self) -> ReplicationFactor {
        match self {
            Self::FourNode => ReplicationFactor::default(),
        }
    }

    /// Returns the members and their tokens, in the order in which the preset defines them.
    #[must_use]
    pub fn members(self) -> Vec<(Name, Tokens)> {
        match self {
            Self::FourNode => [63, 127, 191, 255]
                .into_iter()
                .enumerate()
                .map(|(i, key)| {
                    let name = Name::new(format!("replica{i}")).expect("the preset's node names are valid");
                    let end_of_slice = self.partitions().last(PartitionId(key));
                    (name, Tokens::Explicit(vec![end_of_slice]))
                })
                .collect(),
        }
    }

    /// Checks that `replicas` lists exactly the preset's members, in any order.
    ///
    /// # Errors
    ///
    /// Returns [`PresetError::MemberMismatch`] if a name is missing or unknown. The message lists the
    /// expected names.
    pub fn check(self, replicas: &[ReplicaEntry]) -> Result<(), PresetError> {
        let mut found: Vec<&Name> = replicas.iter().map(|it| &it.name).collect();
        found.sort_unstable();
        if found.into_iter().eq(self.members().iter().map(|(name, _)| name)) {
            return Ok(());
        }
        let listed: Vec<&str> = replicas.iter().map(|it| it.name.as_str()).collect();
        let listed = if listed.is_empty() { "none".to_owned() } else { listed.join(", ") };
        Err(PresetError::MemberMismatch { preset: self, members: self.names(), listed })
    }

    /// Returns the members' names, separated by commas.
    fn names(self) -> String {
        let names = self.members().into_iter().map(|(name, _)| name.to_string());
        names.collect::<Vec<_>>().join(", ")
    }

    /// Returns the tokens of the member called `name`.
    ///
    /// # Errors
    ///
    /// Returns [`PresetError::UnknownMember`] if the preset has no such member. The message lists the
    /// preset's members.
    pub fn tokens(self, name: &Name) -> Result<Tokens, PresetError> {
        let members = self.members();
        match members.iter().find(|(member, _)| member == name) {
            Some((_, tokens)) => Ok(tokens.clone()),
            None => {
                Err(PresetError::UnknownMember { preset: self, name: name.clone(), members: self.names() })
            }
        }
    }
}

/// An unknown preset, or a member name that does not match the preset.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PresetError {
    /// The string is not the name of a preset.
    #[error("unknown preset {0:?}: expected four-node")]
    Unknown(String),
    /// The preset has no member of this name.
    #[error("the preset {preset} has no node named {name}: expected one of {members}")]
    UnknownMember {
        /// The preset that was chosen.
        preset: Preset,
        /// The unknown name.
        name: Name,
        /// The preset's member names, separated by commas.
        members: String,
    },
    /// The replicas file does not list exactly the preset's members.
    #[error("the preset {preset} requires one line for each of {members}, but the file lists {listed}")]
    MemberMismatch {
        /// The preset that was chosen.
        preset: Preset,
        /// The preset's member names, separated by commas.
        members: String,
        /// The names in the file, separated by commas.
        listed: String,
    },
}

impl fmt::Display for Preset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::FourNode => "four-node",
        })
    }
}

impl FromStr for Preset {
    type Err = PresetError;

    fn from_str(text: &str) -> Result<Self, PresetError> {
        match text {
            "four-node" => Ok(Self::FourNode),
            _ => Err(PresetError::Unknown(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::placement::Ring;
    use crate::ring::replicas::parse_replicas;

    #[test]
    fn four_node_preset_has_expected_preference_lists() {
        let preset: Preset = "four-node".parse().unwrap();
        let members = preset.members();
        let ids: Vec<_> = members.iter().map(|(name, _)| name.id()).collect();
        let positions = members.iter().map(|(name, tokens)| (name.id(), tokens.positions(name)));
        let ring = Ring::build(preset.partitions(), preset.n(), positions);
        for key in 0..=255_u8 {
            let bytes = preset.key_space().parse(key.to_string().as_bytes()).unwrap().into_owned();
            let partition = preset.partitions().of(preset.partitioner().position(&bytes));
            // Keys 0-63 belong to 0, 1, 2; 64-127 to 1, 2, 3; 128-191 to 2, 3, 0; 192-255 to 3, 0, 1.
            let [first, second, third, fourth] = match key {
                0..=63 => [0, 1, 2, 3],
                64..=127 => [1, 2, 3, 0],
                128..=191 => [2, 3, 0, 1],
                192..=255 => [3, 0, 1, 2],
            };
            assert_eq!(ring.owners(partition), [ids[first], ids[second], ids[third]], "key {key}");
            assert_eq!(ring.fallbacks(partition), [ids[fourth]], "key {key}");
        }
    }

    #[test]
    fn replicas_file_must_list_exactly_the_preset_members() {
        let check = |numbers: &[u8]| {
            let lines: String = numbers.iter().map(|it| format!("replica{it} 127.0.0.1 700{it}\n")).collect();
            Preset::FourNode.check(&parse_replicas(&lines).unwrap()).map_err(|error| error.to_string())
        };
        assert_eq!(check(&[0, 1, 2, 3]), Ok(()));
        assert_eq!(check(&[2, 0, 3, 1]), Ok(()));
        assert_eq!(
            check(&[1, 2, 3, 4]).unwrap_err(),
            "the preset four-node requires one line for each of replica0, replica1, replica2, replica3, \
             but the file lists replica1, replica2, replica3, replica4"
        );
        for numbers in [&[0, 1, 2][..], &[0, 1, 2, 3, 4], &[]] {
            assert!(check(numbers).is_err(), "{numbers:?}");
        }
    }

    #[test]
    fn unknown_name_error_lists_valid_names() {
        let error = Preset::FourNode.tokens(&Name::new("replica4").unwrap()).unwrap_err().to_string();
        assert!(
            error.contains("replica4") && error.contains("replica0, replica1, replica2, replica3"),
            "{error}"
        );
        assert!("five-node".parse::<Preset>().unwrap_err().to_string().contains("expected four-node"));
    }
}
