//! Node selectors: the set of nodes to which a fault applies. Names are not checked against existing nodes
//! here.

use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeSet;
use std::fmt;

/// The nodes to which a fault applies. In TOML: `"all"`, one name, or a list of names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeSelector {
    /// Every node, including nodes that join later.
    All,
    /// The nodes with these names. A named node need not exist yet.
    Nodes(BTreeSet<String>),
}

/// The keyword that selects every node. No node in a scenario may have this name.
pub(crate) const ALL: &str = "all";

impl NodeSelector {
    /// Selects the nodes with the given names.
    pub fn nodes<S: Into<String>>(names: impl IntoIterator<Item = S>) -> Self {
        Self::Nodes(names.into_iter().map(Into::into).collect())
    }

    /// Returns true if `node` is selected.
    #[must_use]
    pub fn contains(&self, node: &str) -> bool {
        match self {
            Self::All => true,
            Self::Nodes(names) => names.contains(node),
        }
    }

    /// Returns the explicitly listed names; none for `All`.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let names = match self {
            Self::All => None,
            Self::Nodes(names) => Some(names),
        };
        names.into_iter().flatten().map(String::as_str)
    }
}

impl fmt::Display for NodeSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Nodes(names) => {
                let names: Vec<&str> = names.iter().map(String::as_str).collect();
                f.write_str(&names.join(" and "))
            }
        }
    }
}

impl Serialize for NodeSelector {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::All => serializer.serialize_str(ALL),
            Self::Nodes(names) => serializer.collect_seq(names),
        }
    }
}

impl<'de> Deserialize<'de> for NodeSelector {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct SelectorVisitor;
        impl<'de> Visitor<'de> for SelectorVisitor {
            type Value = NodeSelector;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("\"all\", the name of a node, or a list of names")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<NodeSelector, E> {
                Ok(if text == ALL { NodeSelector::All } else { NodeSelector::nodes([text]) })
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<NodeSelector, A::Error> {
                let mut names = BTreeSet::new();
                while let Some(name) = seq.next_element::<String>()? {
                    names.insert(name);
                }
                if names.is_empty() {
                    return Err(A::Error::custom(
                        "the list of nodes is empty: expected at least one name, or \"all\"",
                    ));
                }
                Ok(NodeSelector::Nodes(names))
            }
        }
        deserializer.deserialize_any(SelectorVisitor)
    }
}
