//! `INFO` and `CONFIG GET`. A field that has no true value in chinwag is omitted.
//!
//! `maxmemory_policy` must stay omitted too. With that field, Symfony stores tagged cache entries, which it cannot
//! invalidate without scripts.

use std::fmt::{Display, Write};
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use chinwag_protocol::auth::{AccessLevel, Permission, Principal};

use super::commands::REDIS_VERSION;
use super::databases::AUTOMATIC_DATABASES;
use super::glob::Glob;
use super::reply::Reply;
use super::state::RespState;
use crate::shared::settings::Protocol;
use crate::shared::state::GatewayState;

const SECTIONS: [&str; 9] = [
    "Server",
    "Clients",
    "Memory",
    "Persistence",
    "Stats",
    "Replication",
    "Errorstats",
    "Cluster",
    "Keyspace",
];

/// A server, as one client sees it.
pub(super) struct ServerView<'a> {
    pub(super) gateway: &'a GatewayState,
    pub(super) state: &'a RespState,
    pub(super) principal: &'a Principal,
    pub(super) port: u16,
}

/// The lines of one section of `INFO`.
#[derive(Default)]
struct Fields(String);

impl Fields {
    fn with(mut self, name: impl Display, value: impl Display) -> Self {
        write!(self.0, "{name}:{value}\r\n").expect("the string grows as needed");
        self
    }
}

impl ServerView<'_> {
    /// Returns the `requested` sections of `INFO`.
    pub(super) async fn info(&self, requested: &[Bytes]) -> Reply {
        let is_requested =
            |name: &str| requested.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        let wants_all =
            requested.is_empty() || ["all", "default", "everything"].into_iter().any(is_requested);
        let mut sections = Vec::new();
        for name in SECTIONS {
            if wants_all || is_requested(name) {
                sections.push(format!("# {name}\r\n{}", self.section(name).await.0));
            }
        }
        Reply::Text(sections.join("\r\n"))
    }

    async fn section(&self, name: &str) -> Fields {
        let Self { gateway, state, .. } = self;
        let connections = gateway.metrics.connections(Protocol::Resp);
        let uptime_secs = state.started_at.elapsed().as_secs();
        let errors = gateway.metrics.resp_errors.counts();
        let fields = Fields::default();
        match name {
            "Server" => fields
                .with("redis_version", REDIS_VERSION)
                .with("chinwag_version", env!("CARGO_PKG_VERSION"))
                .with("redis_mode", "standalone")
                .with("process_id", std::process::id())
                .with("tcp_port", self.port)
                .with("uptime_in_seconds", uptime_secs)
                .with("uptime_in_days", uptime_secs / 86_400),
            "Clients" => fields
                .with("connected_clients", connections.open.load(Relaxed))
                .with("maxclients", gateway.settings.connections_max)
                .with("blocked_clients", 0),
            "Memory" => match (gateway.settings.resident_bytes)() {
                Some(bytes) => fields.with("used_memory_rss", bytes),
                None => fields,
            },
            "Persistence" => fields.with("loading", 0),
            "Stats" => fields
                .with("total_connections_received", state.accepted.load(Relaxed))
                .with(
                    "total_commands_processed",
                    gateway.metrics.resp_commands.counts().values().sum::<u64>(),
                )
                .with("rejected_connections", connections.rejected.load(Relaxed))
                .with("evicted_keys", 0)
                .with("keyspace_hits", state.hits.load(Relaxed))
                .with("keyspace_misses", state.misses.load(Relaxed))
                .with("total_error_replies", errors.values().sum::<u64>()),
            "Replication" => fields.with("role", "master"),
            "Errorstats" => errors.iter().fold(fields, |fields, (prefix, count)| {
                fields.with(format!("errorstat_{prefix}"), format!("count={count}"))
            }),
            "Cluster" => fields.with("cluster_enabled", 0),
            _ => self.keyspace().await,
        }
    }

    /// Returns the sizes of the databases whose keys the client may list.
    async fn keyspace(&self) -> Fields {
        let Some(counts) = self.state.census.key_counts().await else {
            return Fields::default().with("chinwag_keyspace_age_ms", "unknown");
        };
        let mut fields = Fields::default();
        for (number, size) in &counts.databases {
            if self.principal.has(Permission::Keys {
                level: AccessLevel::Read,
                bucket: &size.bucket,
                prefix: &[],
            }) {
                let average_ttl_ms = size.total_ttl_ms.checked_div(size.expiring as u128).unwrap_or(0);
                let value = format!("keys={},expires={},avg_ttl={average_ttl_ms}", size.keys, size.expiring);
                fields = fields.with(format!("db{number}"), value);
            }
        }
        fields.with("chinwag_keyspace_age_ms", counts.started_at.elapsed().as_millis())
    }

    /// Returns the Redis settings that match any of `patterns`, and that have an equivalent in chinwag.
    pub(super) fn config(&self, patterns: &[Glob]) -> Reply {
        let settings = [
            ("databases", AUTOMATIC_DATABASES.to_string()),
            ("maxclients", self.gateway.settings.connections_max.to_string()),
            ("port", self.port.to_string()),
            ("timeout", "0".to_owned()),
            ("cluster-enabled", "no".to_owned()),
            ("notify-keyspace-events", String::new()),
        ];
        let matching =
            settings.into_iter().filter(|(name, _)| patterns.iter().any(|it| it.matches(name.as_bytes())));
        Reply::map(matching.map(|(name, value)| (name, Bytes::from(value))))
    }
}
