//! Access control: roles, client credentials, and the check of a request against them.
//!
//! A [`Request`](crate::wire::Request) requires a [`Permission`]. The cluster's [`AccessPolicy`] assigns roles
//! to credentials, and [`Grant`]s to roles. An [`Authorizer`] holds the current policy, and turns a client's
//! proven [`Identity`] into a [`Principal`]. Every protocol passes every request to [`Principal::authorize`].

mod audit;
mod authorizer;
mod permission;
mod policy;
#[cfg(test)]
mod tests;
mod token;

use std::sync::Arc;

pub use audit::{AnnouncedChange, Announcement};
pub use authorizer::{Authorizer, Identity, Principal};
pub use permission::{AccessLevel, Grant, GrantError, Permission};
pub use policy::{
    AccessPolicy, CredentialInfo, CredentialKind, CredentialSettings, CredentialStatus, PolicyChange,
    PolicyError, RoleInfo,
};
use serde::{Deserialize, Serialize};
pub use token::{AccessToken, AccessTokenError, TokenVerifier};

/// A SHA-256 hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
        Self(digest.as_ref().try_into().expect("a SHA-256 hash has 32 bytes"))
    }

    /// Returns the first 32 bits, which suffice for an operator to notice a difference.
    pub(crate) fn short(self) -> u32 {
        u32::from_be_bytes(*self.0.first_chunk().expect("a SHA-256 hash has 32 bytes"))
    }
}

/// A request that concerns the access policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessRequest {
    /// Returns the policy, after the node has merged the policies of its reachable peers.
    Read,
    /// Returns the node's own copy of the policy, unless that copy has this fingerprint.
    Poll(Option<Fingerprint>),
    /// Changes the policy, and sends the result to all reachable nodes.
    Change(PolicyChange),
}

/// The response to an [`AccessRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessResponse {
    /// The policy.
    Policy(Arc<AccessPolicy>),
    /// The node's own copy of the policy.
    Polled(PolledPolicy),
    /// The policy has the fingerprint that the poll named.
    Unmodified,
    /// The change is durable on the responding node.
    Changed(PolicyChangeReport),
}

/// One node's copy of the policy. The copy lacks the changes that have not reached that node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolledPolicy {
    /// The id of the node's cluster. Only copies from the same cluster may be merged.
    pub cluster: u64,
    /// The roles and credentials.
    pub policy: Arc<AccessPolicy>,
}

/// The result of a change to roles or credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PolicyChangeReport {
    /// The nodes that have not confirmed the change. They apply it when they become reachable.
    pub unconfirmed_nodes: Vec<String>,
}

/// Returns true if `name` can name a role, a credential or a bucket.
fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=64).contains(&name.len()) && name.bytes().all(is_allowed)
}
