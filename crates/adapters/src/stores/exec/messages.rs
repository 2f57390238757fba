//! The messages of the adapter protocol, which `docs/reference/adapter-protocol.md` specifies.

use std::collections::BTreeMap;

use chinwag_history::history::{ConsistencyLevel, DataModel, OperationKind};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json};

use crate::error::ExternalStoreError;
use crate::lag::BalancedEndpoint;
use crate::stores::{MemberRole, StoreTls};

pub(super) const PROTOCOL_VERSION: u32 = 1;

/// A request without its `id` and `op`. The type is not `Debug`, because a URL may contain a password.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum AdapterRequest<'a> {
    Hello {
        protocol: u32,
    },
    Configure {
        nodes: &'a [LocalNode],
        read_levels: &'a [ConsistencyLevel],
        write_levels: &'a [ConsistencyLevel],
    },
    Open {
        url: Option<String>,
        tls: Option<&'a StoreTls>,
        managed: bool,
        discovery: bool,
        nodes: &'a [NodeAddress],
        namespace: &'a str,
        read_levels: &'a [ConsistencyLevel],
        write_levels: &'a [ConsistencyLevel],
    },
    Discover {
        known: &'a [String],
        timeout_ms: u128,
    },
    Get(KeyRequest<'a>),
    /// A put, or a delete if there is no value.
    Write {
        #[serde(flatten)]
        target: KeyRequest<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        value: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        context: Option<&'a str>,
    },
    Ping {},
    Close {},
}

impl AdapterRequest<'_> {
    pub(super) fn op(&self) -> &'static str {
        match self {
            Self::Hello { .. } => "hello",
            Self::Configure { .. } => "configure",
            Self::Open { .. } => "open",
            Self::Discover { .. } => "discover",
            Self::Get(_) => "get",
            Self::Write { value: Some(_), .. } => "put",
            Self::Write { value: None, .. } => "delete",
            Self::Ping {} => "ping",
            Self::Close {} => "close",
        }
    }

    /// Returns the request as a line of JSON.
    pub(super) fn encode(&self, id: u64) -> String {
        #[derive(Serialize)]
        struct RequestLine<'a> {
            id: u64,
            op: &'static str,
            #[serde(flatten)]
            fields: &'a AdapterRequest<'a>,
        }

        serde_json::to_string(&RequestLine { id, op: self.op(), fields: self })
            .expect("every map of a request has string keys")
            + "\n"
    }
}

/// The fields that `get`, `put` and `delete` share.
#[derive(Debug, Serialize)]
pub(super) struct KeyRequest<'a> {
    pub(super) node: &'a str,
    pub(super) key: &'a str,
    pub(super) level: ConsistencyLevel,
    pub(super) timeout_ms: u128,
}

/// The resources that are reserved for one local server.
#[derive(Debug, Serialize)]
pub(super) struct LocalNode {
    pub(super) name: String,
    pub(super) directory: String,
    pub(super) port: u16,
    pub(super) client_port: u16,
    pub(super) peers: BTreeMap<String, u16>,
    pub(super) advertised_port: u16,
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct NodeAddress {
    pub(super) name: String,
    pub(super) address: String,
}

impl NodeAddress {
    /// Returns the nodes of a running store, each of which is named after its address.
    pub(super) fn all_of(addresses: &[String]) -> Vec<Self> {
        addresses.iter().map(|address| Self { name: address.clone(), address: address.clone() }).collect()
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct AdapterResponse {
    pub(super) id: u64,
    pub(super) status: ResponseStatus,
    pub(super) error: Option<String>,
    pub(super) hint: Option<String>,
    /// The node to which the adapter sent the request.
    pub(super) node: Option<String>,
    /// The fields that depend on the request.
    #[serde(flatten)]
    pub(super) body: Json,
}

impl AdapterResponse {
    pub(super) fn error_message(&self) -> String {
        self.error.as_deref().unwrap_or("the adapter gave no reason").to_owned()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ResponseStatus {
    Ok,
    NotApplied,
    Unknown,
}

/// The response to `configure`.
#[derive(Debug, Deserialize)]
pub(super) struct ConfigureResponse {
    pub(super) nodes: Vec<ServerCommand>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ServerCommand {
    pub(super) command: Vec<String>,
    pub(super) address: String,
}

/// The response to `open`.
#[derive(Debug, Deserialize)]
pub(super) struct OpenResponse {
    pub(super) leader: Option<String>,
    pub(super) version: Option<String>,
    pub(super) settings: Option<Map<String, Json>>,
    pub(super) convergence_timeout_s: Option<u32>,
}

/// The response to `discover`.
#[derive(Debug, Deserialize)]
pub(super) struct DiscoverResponse {
    pub(super) members: Vec<DiscoveredMember>,
    pub(super) lag_metric: Option<String>,
    #[serde(default)]
    pub(super) endpoints: Vec<BalancedEndpoint>,
}

#[derive(Debug, Deserialize)]
pub(super) struct DiscoveredMember {
    pub(super) name: String,
    pub(super) role: Option<MemberRole>,
    pub(super) error: Option<String>,
    pub(super) reported_lag_s: Option<f64>,
    #[serde(default)]
    pub(super) excluded: bool,
}

/// The response to `get`.
#[derive(Debug, Deserialize)]
pub(super) struct ValuesResponse {
    pub(super) values: Vec<String>,
    pub(super) context: Option<String>,
}

/// The response to `hello`.
#[derive(Debug, Clone, Deserialize)]
pub(in crate::stores) struct AdapterCapabilities {
    protocol: u32,
    pub(in crate::stores) name: String,
    model: Option<DataModel>,
    read_levels: Vec<ReadLevel>,
    write_levels: Vec<ConsistencyLevel>,
    #[serde(default)]
    pub(in crate::stores) managed: bool,
    #[serde(default)]
    pub(in crate::stores) lose_disk: bool,
    #[serde(default)]
    pub(in crate::stores) tls: bool,
    #[serde(default)]
    pub(in crate::stores) discovery: bool,
}

#[derive(Debug, Clone, Deserialize)]
struct ReadLevel {
    name: ConsistencyLevel,
    #[serde(default)]
    pinned: bool,
    write_level: Option<ConsistencyLevel>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidCapabilities {
    #[error(
        "the adapter speaks protocol version {0}, but this chinwag supports only version {PROTOCOL_VERSION}"
    )]
    Version(u32),
    #[error("`model` must be `register` or `siblings`")]
    Model,
    #[error("`read_levels` and `write_levels` must not be empty")]
    NoLevels,
    #[error("the read level `{0}` is listed twice")]
    DuplicateLevel(ConsistencyLevel),
    #[error("the level name `{0}` is reserved")]
    ReservedName(String),
}

impl AdapterCapabilities {
    pub(super) fn validate(&self) -> Result<(), InvalidCapabilities> {
        if self.protocol != PROTOCOL_VERSION {
            return Err(InvalidCapabilities::Version(self.protocol));
        }
        if !matches!(self.model(), DataModel::Register | DataModel::Siblings) {
            return Err(InvalidCapabilities::Model);
        }
        if self.read_levels.is_empty() || self.write_levels.is_empty() {
            return Err(InvalidCapabilities::NoLevels);
        }
        let levels = self.levels(OperationKind::Get);
        for (index, level) in levels.iter().enumerate() {
            if levels[..index].contains(level) {
                return Err(InvalidCapabilities::DuplicateLevel(*level));
            }
            // These names have another meaning in `--consistency`.
            let name = level.to_string();
            if name == "mixed" || name.starts_with("strict_") || name.contains("_within_") {
                return Err(InvalidCapabilities::ReservedName(name));
            }
        }
        Ok(())
    }

    pub(super) fn model(&self) -> DataModel {
        self.model.unwrap_or(DataModel::Register)
    }

    /// Returns the levels for this kind of operation.
    pub(in crate::stores) fn levels(&self, kind: OperationKind) -> Vec<ConsistencyLevel> {
        if kind == OperationKind::Get {
            self.read_levels.iter().map(|level| level.name).collect()
        } else {
            self.write_levels.clone()
        }
    }

    pub(super) fn is_pinned(&self, level: ConsistencyLevel) -> bool {
        self.read_levels.iter().any(|declared| declared.name == level && declared.pinned)
    }

    /// Returns the level at which the replicas are compared in a run that reads at `reads`.
    pub(super) fn comparison_level(&self, reads: &[ConsistencyLevel]) -> ConsistencyLevel {
        let mut candidates = reads.iter().copied().chain(self.levels(OperationKind::Get));
        candidates.find(|&level| self.is_pinned(level)).unwrap_or(reads[0])
    }

    /// Returns the default write level that `reads` share, or `None` if each level is its own write level.
    pub(in crate::stores) fn common_write_level(
        &self,
        reads: &[ConsistencyLevel],
    ) -> Result<Option<ConsistencyLevel>, ExternalStoreError> {
        let default_for = |read: &ConsistencyLevel| {
            let declared = self.read_levels.iter().find(|declared| declared.name == *read);
            declared.and_then(|declared| declared.write_level).unwrap_or(self.write_levels[0])
        };
        let mut writes: Vec<_> = reads.iter().map(default_for).collect();
        if writes == reads {
            return Ok(None);
        }
        writes.dedup();
        match writes[..] {
            [level] => Ok(Some(level)),
            _ => Err(ExternalStoreError::AmbiguousWriteLevel),
        }
    }

    /// Checks that the adapter has declared `level` for this kind of operation.
    pub(in crate::stores) fn check_level(
        &self,
        kind: OperationKind,
        level: ConsistencyLevel,
    ) -> Result<(), ExternalStoreError> {
        let levels = self.levels(kind);
        if levels.contains(&level) {
            return Ok(());
        }
        let flag = if kind == OperationKind::Get { "--consistency" } else { "--write-consistency" };
        let names: Vec<String> = levels.into_iter().map(String::from).collect();
        let instead = format!("set {flag} to one of: {}", names.join(", "));
        Err(ExternalStoreError::UnsupportedLevel { store: self.name.clone(), kind, level, instead })
    }
}
