//! The documents for roles and credentials.

use chinwag_client::auth::{CredentialInfo, PolicyChangeReport, RoleInfo};
use schemars::JsonSchema;
use serde::Serialize;

/// The roles of a cluster.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RoleList {
    /// The built-in roles, followed by the other roles in the order of their names.
    pub roles: Vec<RoleInfo>,
}

/// The credentials of a cluster.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CredentialList {
    /// All credentials, including the expired and revoked ones, sorted by name.
    pub credentials: Vec<CredentialInfo>,
}

/// A new credential.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CreatedCredential {
    /// The credential's token, which cannot be retrieved later; null for a certificate.
    pub token: Option<String>,
    /// The nodes that may not accept the credential yet.
    #[serde(flatten)]
    pub report: PolicyChangeReport,
}
