//! This node's place in the cluster. This module does not interpret the contents of keys. It has two
//! components:
//!
//! - [`Peers`] holds the current `view`, the snapshot from which preference lists are computed, and the
//!   connections. `rpc` sends the requests that `wire` defines. `gossip` updates the view's liveness
//!   information, `changes` logs membership changes for watchers, `links` probes the connections, and
//!   `full_disks` tracks peers that reject writes. `responsiveness` finds the peers that are slow.
//! - [`Topology`] takes part in deciding the cluster configuration, and publishes each decision in the view.
//!   `replica_rpc` sends the requests that are valid under one configuration only.
//!
//! `time_sync` compares clocks with peers on behalf of [`ClusterTime`](crate::cluster_time::ClusterTime).
//! [`AccessControl`] replicates the roles and credentials.

mod access;
mod changes;
pub(crate) mod compat;
mod full_disks;
pub(crate) mod gossip;
pub(crate) mod levels;
pub(crate) mod links;
mod peers;
mod replica_rpc;
mod responsiveness;
mod rpc;
pub(crate) mod time_sync;
pub(crate) mod topology;
pub(crate) mod view;
#[doc(hidden)]
pub(crate) mod wire;

pub(crate) use access::AccessControl;
pub(crate) use peers::Peers;
pub(crate) use replica_rpc::RootComparison;
pub(crate) use rpc::{PEER_TIMEOUT, RESEND_PAUSE, ResponseHandler, RpcError};
pub(crate) use topology::{NotServingError, Topology};

pub(crate) use crate::transport::data::CallKind;
