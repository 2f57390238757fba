//! A chinwag node: it coordinates client requests, stores replicas of partitions, and takes part in cluster
//! membership. The design follows DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store"
//! (2007).
//!
//! A [`Node`] is started with a [`Config`], the cluster secret and its [`Environment`]. The caller supplies
//! the sockets, clock, random seed and storage engine, so the same code runs in production, in live
//! experiments and in deterministic simulation. The [`runtime`] module has the threads, the clock and the
//! memory limit of a node in production.
//!
//! This example starts a cluster of one node, and writes a key through a client in the same process:
//!
//! ```
//! use std::sync::Arc;
//!
//! use chinwag_client::{Client, ClusterSecret};
//! use chinwag_node::membership::ReplicationFactor;
//! use chinwag_node::runtime::NodeRuntime;
//! use chinwag_node::storage::MemoryEngine;
//! use chinwag_node::{Config, Node};
//!
//! let mut config = Config::new("a".parse()?, "127.0.0.1:0".parse()?);
//! config.parameters.initial_n = ReplicationFactor::new(1)?;
//!
//! // In production, the secret and the seed are random, and the engine is a `DiskEngine`.
//! let secret = ClusterSecret::from_bytes([1; 32]);
//! let runtime = NodeRuntime::new()?;
//! let environment = runtime.environment(Arc::new(MemoryEngine::new()), [2; 32]);
//!
//! runtime.block_on(async {
//!     let node = Node::start(config, &secret, environment).await?;
//!     node.init_cluster().await?;
//!     let client = Client::in_process(node.in_process());
//!     client.put("cart", "milk").await?;
//!     assert_eq!(client.get("cart").await?.siblings[0].value, "milk");
//!     node.shutdown().await?;
//!     Ok::<_, Box<dyn std::error::Error>>(())
//! })?;
//! # Ok::<_, Box<dyn std::error::Error>>(())
//! ```
//!
//! Start reading at [`node`], which starts and stops everything else. Five components each own their state:
//!
//! - `cluster`: `Peers` (membership, preference lists and RPCs) and `Topology` (the agreed configuration).
//! - `replica`: the node's local copy of the data.
//! - `coordinator`: runs client requests, with read and write quorums and read repair.
//! - `repair`: hinted handoff, anti-entropy, and ownership handoff during a rebalance.
//! - `registers`: linearizable registers, with CASPaxos.
//!
//! `service` dispatches the requests that `transport` receives. The other modules are shared by all
//! components: `context` (tasks, wall clock, randomness), `cluster_time`, `config`, `buckets`,
//! `key_location`, `kind_rules`, `typed` (the interpreter of operations), `counters`, `foreground_load` and `background`.
//! `previous_release` converts the messages of older clients and peers.
//!
//! This crate is internal to chinwag, and has no stable API.

mod background;
pub mod buckets;
mod cluster;
mod cluster_time;
pub mod config;
mod context;
mod coordinator;
mod counters;
pub mod environment;
mod foreground_load;
mod gate;
mod key_location;
mod kind_rules;
mod metadata;
pub mod node;
mod prefetch;
mod previous_release;
mod registers;
mod repair;
mod replica;
mod reply;
pub mod runtime;
mod service;
pub mod tracer;
mod transport;
mod typed;

pub use buckets::{
    Bucket, BucketKind, Buckets, BucketsError, ReadFanout, ReadPolicy, ReadRepair, SIBLINGS_MAX,
};
pub use chinwag_membership as membership;
pub use chinwag_storage as storage;
pub use chinwag_topology as topology;
pub use config::{Config, ConfigError, MemoryBudget, NodeLimits, PlacementConfig, RepairConfig};
pub use context::NodeFailure;
pub use counters::QueueLoad;
pub use environment::{
    CongestionControl, Environment, IdleTimer, SimulatedProcessor, SocketFactory, UdpSockets, WallClock,
};
pub use metadata::NodeMetadata;
pub use node::{CrashReport, Node, NodeActivity, StartError, check_data_directory};
pub use repair::log::RepairLogEntry;
pub use service::metrics::catalog::METRICS;
pub use tracer::{MergeSource, MessageTap, RequestTracer, TraceEvent};
pub use transport::endpoint::{DATA_IDLE_TIMEOUT, EndpointError};
pub use typed::value as typed_key_value;

/// The messages between nodes, for a [`MessageTap`] that decodes them. These types are not a stable API.
#[doc(hidden)]
pub mod peer_protocol {
    pub use crate::cluster::wire::*;
    pub use crate::previous_release::{
        PreviousPeerRequest, PreviousPeerResponse, PreviousRequest, PreviousResponse,
    };
    pub use crate::repair::page::decode_state_page;
}
