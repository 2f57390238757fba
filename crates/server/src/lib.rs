//! A chinwag node as a production process. This crate adds the parts that a simulation lacks: DNS names,
//! secrets and certificates that are reloaded from files, an embedded gateway, systemd and Kubernetes.
//!
//! Start at [`Server`]. The caller parses the settings and handles signals.
//!
//! This crate is internal to chinwag, and has no stable API.

mod addresses;
mod gateway;
pub mod kubernetes;
mod reachability;
mod resolver;
mod secret;
mod server;
mod tls;

pub use addresses::{AddressesError, LastResolution, PersistedAddresses};
pub use gateway::{
    GatewayOptions, GatewayThreads, NodeGateway, NodeGatewayError, reload_gateway_certificate,
};
pub use reachability::{UnreachableError, check_addresses};
pub use resolver::AddressResolver;
pub use secret::{ReloadableSecret, SecretFileError, read_secret};
pub use server::{Server, ShutdownError};
pub use tls::ReloadableTls;
