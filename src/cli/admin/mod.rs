//! The commands that inspect and administer a cluster, its buckets, its secret and its data directories.

pub(crate) mod anti_entropy;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod bucket;
pub(crate) mod change;
pub(crate) mod dump;
pub(crate) mod members;
pub(crate) mod metrics;
pub(crate) mod recover;
pub(crate) mod repair;
pub(crate) mod ring;
pub(crate) mod secret;
pub(crate) mod status;
pub(crate) mod store;
