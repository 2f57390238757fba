//! One member of a chinwag cluster: coordinator of requests, replica of partitions, correspondent of the other members.
//!
//! A [`Node`] is started with a [`Config`], the cluster's secret, and its [`Parts`]: sockets, clock, randomness and
//! engine are handed in, so that the same code runs in production, in a live experiment and in a simulation. It refuses
//! to know who hands them in.
//!
//! Reading order: [`node`] starts and stops it all. A member has four parts, each the owner of its state: `cluster` is the
//! other members, `replica` this copy of the data, `requests` runs a client's request over both, `repair` brings copies
//! together again. `service` answers what `transport` receives. All of them stand on the files beside this one: `ambient`
//! (tasks, time, randomness), `clocks`, `config` with `buckets` and `place`, `count`, `demand`.

mod ambient;
pub mod buckets;
mod clocks;
mod cluster;
pub mod config;
mod count;
mod demand;
pub mod node;
mod notes;
pub mod parts;
mod place;
mod repair;
mod replica;
mod reply;
mod requests;
mod service;
mod transport;
pub mod witness;

pub use ambient::Failure;
pub use buckets::{Bucket, Buckets, BucketsError, Kind, SIBLINGS_MAX};
pub use chinwag_membership as membership;
pub use chinwag_storage as storage;
pub use config::{Config, ConfigError, Limits, Repairs, Share};
pub use count::QueueLoad;
pub use node::{Activity, Node, Remains, StartError};
pub use notes::Notes;
pub use parts::{Parts, SocketFactory, UdpSockets, WallClock};
pub use repair::log::Repaired;
pub use transport::endpoint::EndpointError;
pub use witness::{Moment, Source, Witness};
