//! One member of a chinwag cluster: coordinator of requests, replica of partitions, correspondent of the other members.
//!
//! A [`Node`] is started with a [`Config`], the cluster's secret, and its [`Environment`]: sockets, clock, randomness and
//! engine are handed in, so that the same code runs in production, in a live experiment and in a simulation. It refuses
//! to know who hands them in.
//!
//! Reading order: [`node`] starts and stops it all. A member has four parts, each the owner of its state: `cluster` is the
//! other members, `replica` this copy of the data, `coordinator` runs a client's request over both, `repair` brings copies
//! together again. `service` answers what `transport` receives. All of them stand on the files beside this one: `context`
//! (tasks, time, randomness), `cluster_time`, `config` with `buckets` and `key_location`, `counters`, `foreground_load`.

pub mod buckets;
mod cluster;
mod cluster_time;
pub mod config;
mod context;
mod coordinator;
mod counters;
pub mod environment;
mod foreground_load;
mod key_location;
mod metadata;
pub mod node;
mod repair;
mod replica;
mod reply;
mod service;
pub mod tracer;
mod transport;

pub use buckets::{Bucket, Buckets, BucketsError, ConflictPolicy, SIBLINGS_MAX};
pub use chinwag_membership as membership;
pub use chinwag_storage as storage;
pub use config::{Config, ConfigError, NodeLimits, PlacementConfig, RepairConfig};
pub use context::NodeFailure;
pub use counters::QueueLoad;
pub use environment::{Environment, SocketFactory, UdpSockets, WallClock};
pub use metadata::NodeMetadata;
pub use node::{CrashReport, Node, NodeActivity, StartError};
pub use repair::log::RepairLogEntry;
pub use tracer::{MergeSource, RequestTracer, TraceEvent};
pub use transport::endpoint::EndpointError;
