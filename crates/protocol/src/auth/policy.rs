//! The access policy: a cluster's roles and credentials.
//!
//! The policy is a state-based CRDT (Shapiro et al., "Conflict-free Replicated Data Types", 2011), so that a
//! credential can be revoked on either side of a network partition. For each name, a merge keeps the greater of
//! two totally ordered records. Records are never removed, so an old copy cannot undo a revocation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use chinwag_text::shell;
use serde::{Deserialize, Serialize};

use super::{AccessLevel, Fingerprint, Grant, TokenVerifier, is_valid_name};

/// The encoded size above which a policy accepts no additions, in bytes.
const POLICY_BYTES_MAX: usize = 1 << 20;
/// The longest lifetime of a credential that expires: 100 years.
const LIFETIME_MAX: Duration = Duration::from_hours(100 * 366 * 24);

/// The roles that every cluster has. They cannot be changed.
static BUILT_IN_ROLES: [(&str, [Grant; 1]); 4] = [
    ("admin", [Grant::on_all_buckets(AccessLevel::Admin)]),
    ("read-write", [Grant::on_all_buckets(AccessLevel::Write)]),
    ("read-only", [Grant::on_all_buckets(AccessLevel::Read)]),
    ("monitor", [Grant::MONITOR]),
];

/// The names of the principals that have no credential.
pub(super) const ROOT: &str = "root";
pub(super) const ANONYMOUS: &str = "anonymous";

/// The roles and credentials of a cluster. The policy contains no secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessPolicy {
    roles: BTreeMap<String, RoleRecord>,
    credentials: BTreeMap<String, CredentialRecord>,
}

/// The order of the fields decides a merge: the last change wins.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct RoleRecord {
    changed_at_ms: u64,
    /// `None` if the role was deleted.
    grants: Option<Vec<Grant>>,
}

/// The order of the fields decides a merge: within one generation, a revocation wins, whatever the clocks say.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct CredentialRecord {
    /// The number of earlier credentials with this name, or [`Self::FINAL_GENERATION`].
    generation: u64,
    is_revoked: bool,
    created_at_ms: u64,
    lifetime: Option<Duration>,
    pub(super) roles: BTreeSet<String>,
    /// `None` if the client authenticates with a certificate.
    pub(super) verifier: Option<TokenVerifier>,
}

/// The settings of a new credential.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialSettings {
    /// The credential's name: 1 to 64 letters, digits, `.`, `_` or `-`.
    pub name: String,
    /// The names of existing roles. The credential has the grants of all of them.
    pub roles: BTreeSet<String>,
    /// The time after which the credential expires, from 1 s to 100 years. `None` means never.
    pub lifetime: Option<Duration>,
}

/// A change to an [`AccessPolicy`]. Applying a change twice has the same effect as applying it once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyChange {
    /// Creates the role with this name, or replaces its grants.
    SetRole(String, Vec<Grant>),
    /// Deletes the role with this name.
    DeleteRole(String),
    /// Creates a credential for a token or, without a verifier, for certificates with the credential's name.
    CreateCredential(Box<CredentialSettings>, Option<Box<TokenVerifier>>),
    /// Revokes the credential with this name.
    RevokeCredential(String),
    /// Merges another policy, such as that of a backup. The change fails with [`PolicyError::RoleConflict`] if it
    /// would give an active credential the grants of an unrelated role with the same name.
    Import(AccessPolicy),
}

/// A [`PolicyChange`] is not possible. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// The name has an invalid length or character.
    #[error("invalid name {0:?}")]
    InvalidName(String),
    /// The name belongs to a built-in role or principal.
    #[error("the name {0:?} is built in, and cannot be redefined or deleted")]
    BuiltIn(String),
    /// No role has this name.
    #[error("role {0:?} does not exist")]
    UnknownRole(String),
    /// The role with the first name is assigned to the active credential with the second name.
    #[error("role {0:?} is assigned to credential {1:?}")]
    RoleInUse(String, String),
    /// An imported policy defines a role differently, and an active credential depends on the definition that the
    /// merge would discard.
    #[error(
        "a restore would change the permissions of credential {credential:?}, because its role {role:?} {} \
         in the backup but {} in the cluster",
        describe_role(imported.as_deref()), describe_role(current.as_deref())
    )]
    RoleConflict {
        /// The name of the role.
        role: String,
        /// The name of the credential.
        credential: String,
        /// The role's grants in the imported policy, or `None` if that policy has deleted the role.
        imported: Option<Vec<Grant>>,
        /// The role's current grants, or `None` if the role is deleted.
        current: Option<Vec<Grant>>,
    },
    /// No credential has this name.
    #[error("credential {0:?} does not exist")]
    UnknownCredential(String),
    /// Another credential has this name.
    #[error("credential {0:?} already exists")]
    CredentialExists(String),
    /// The name belonged to a revoked certificate, which a new credential would make valid again.
    #[error("certificates with the name {0:?} were revoked, so the name cannot be used again")]
    NameRetired(String),
    /// The lifetime is out of range.
    #[error("the lifetime of a credential must be from 1 second to 100 years")]
    Lifetime,
    /// The policy would exceed 1 MiB.
    #[error("the roles and credentials would exceed the limit of {POLICY_BYTES_MAX} bytes")]
    TooLarge,
}

impl PolicyError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::InvalidName(_) => "use 1 to 64 letters, digits, `.`, `_` or `-`",
            Self::BuiltIn(_) | Self::NameRetired(_) => "choose another name",
            Self::UnknownRole(_) => "list the roles with `chinwag auth role list`",
            Self::RoleInUse(..) => "revoke the credential first",
            Self::RoleConflict { role, imported, current, .. } => &format!(
                "run `chinwag auth role set {} {}`, and repeat the restore. The command changes the \
                 grants of every credential that has this role. If a credential needs different grants, \
                 replace that credential first",
                shell::quote(role),
                shell_words(imported.as_deref().or(current.as_deref()).unwrap_or_default())
            ),
            Self::UnknownCredential(_) => "list the credentials with `chinwag auth credential list`",
            Self::CredentialExists(_) => "choose another name, or revoke the credential first",
            Self::TooLarge => {
                "reuse the name of a revoked or expired credential, which replaces its stored entry"
            }
            Self::Lifetime => return None,
        };
        Some(hint.to_owned())
    }
}

/// A role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RoleInfo {
    /// The role's name.
    pub name: String,
    /// The role's grants, such as `read:carts`.
    #[cfg_attr(feature = "schema", schemars(with = "Vec<String>"))]
    pub grants: Vec<Grant>,
    /// Whether every cluster has this role.
    pub built_in: bool,
}

/// A credential, without its token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CredentialInfo {
    /// The credential's name.
    pub name: String,
    /// The means by which a client proves the credential.
    pub kind: CredentialKind,
    /// The names of the credential's roles.
    pub roles: Vec<String>,
    /// Whether the credential is accepted.
    pub status: CredentialStatus,
    /// The time of creation, in milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// The time of expiry, in milliseconds since the Unix epoch. Not set if the credential never expires.
    pub expires_at_ms: Option<u64>,
}

/// The means by which a client proves a credential.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum CredentialKind {
    /// A token, which is generated with the credential.
    #[default]
    Token,
    /// A certificate from the operator's certificate authority, whose common name is the credential's name.
    Certificate,
}

/// Whether a credential is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum CredentialStatus {
    /// The credential is accepted.
    Active,
    /// The credential's lifetime has ended.
    Expired,
    /// An administrator has revoked the credential.
    Revoked,
}

impl CredentialRecord {
    /// The generation of a revoked certificate credential, which no other record can replace.
    const FINAL_GENERATION: u64 = u64::MAX;

    fn expires_at_ms(&self) -> Option<u64> {
        let lifetime_ms = u64::try_from(self.lifetime?.as_millis()).unwrap_or(u64::MAX);
        Some(self.created_at_ms.saturating_add(lifetime_ms))
    }

    pub(super) fn status(&self, now_ms: u64) -> CredentialStatus {
        if self.is_revoked {
            CredentialStatus::Revoked
        } else if self.expires_at_ms().is_some_and(|expiry| expiry <= now_ms) {
            CredentialStatus::Expired
        } else {
            CredentialStatus::Active
        }
    }
}

impl AccessPolicy {
    /// Returns true if no role or credential was ever created.
    pub fn is_empty(&self) -> bool {
        self.roles.is_empty() && self.credentials.is_empty()
    }

    /// Returns the built-in roles, followed by the other roles in the order of their names.
    pub fn roles(&self) -> impl Iterator<Item = RoleInfo> {
        let built_in = BUILT_IN_ROLES.iter().map(|(name, _)| (*name, true));
        let defined = self.roles.keys().map(|name| (name.as_str(), false));
        built_in.chain(defined).filter_map(|(name, built_in)| {
            Some(RoleInfo { name: name.to_owned(), grants: self.grants(name)?.to_vec(), built_in })
        })
    }

    /// Returns all credentials in the order of their names, with their status at `now_ms` milliseconds since the
    /// Unix epoch.
    pub fn credentials(&self, now_ms: u64) -> impl Iterator<Item = CredentialInfo> {
        self.credentials.iter().map(move |(name, record)| CredentialInfo {
            name: name.clone(),
            kind: if record.verifier.is_some() { CredentialKind::Token } else { CredentialKind::Certificate },
            roles: record.roles.iter().cloned().collect(),
            status: record.status(now_ms),
            created_at_ms: record.created_at_ms,
            expires_at_ms: record.expires_at_ms(),
        })
    }

    /// Returns a hash that is equal for equal policies.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.encode())
    }

    /// Merges `other` into this policy. The merge is commutative, associative and idempotent.
    pub fn merge(&mut self, other: &Self) {
        keep_greater(&mut self.roles, &other.roles);
        keep_greater(&mut self.credentials, &other.credentials);
    }

    /// Returns the policy after `change`, which is made at `now_ms` milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// Returns a [`PolicyError`] if the change is invalid, or conflicts with an existing role or credential.
    pub fn with_change(&self, change: PolicyChange, now_ms: u64) -> Result<Self, PolicyError> {
        let mut next = self.clone();
        match change {
            // A revocation is exempt from the size limit.
            PolicyChange::RevokeCredential(name) => return next.revoke(name).map(|()| next),
            PolicyChange::SetRole(name, grants) => next.write_role(name, Some(grants), now_ms)?,
            PolicyChange::DeleteRole(name) => next.delete_role(name, now_ms)?,
            PolicyChange::CreateCredential(settings, verifier) => {
                next.create_credential(*settings, verifier.map(|boxed| *boxed), now_ms)?;
            }
            PolicyChange::Import(imported) => {
                next.merge(&imported);
                next.check_import(self, &imported, now_ms)?;
            }
        }
        if next.encode().len() > POLICY_BYTES_MAX.max(self.encode().len()) {
            return Err(PolicyError::TooLarge);
        }
        Ok(next)
    }

    /// Returns the names of the credentials that are active in this policy at `now_ms` milliseconds since the Unix
    /// epoch, and that a merge with `other` would revoke or replace.
    pub fn credentials_superseded_by(&self, other: &Self, now_ms: u64) -> Vec<String> {
        let superseded =
            self.active_credentials(now_ms).filter(|&(name, record)| other.credential(name) > Some(record));
        superseded.map(|(name, _)| name.clone()).collect()
    }

    fn active_credentials(&self, now_ms: u64) -> impl Iterator<Item = (&String, &CredentialRecord)> {
        self.credentials.iter().filter(move |(_, record)| record.status(now_ms) == CredentialStatus::Active)
    }

    /// Checks this policy, which is the merge of `current` and `imported`. Each role of an active credential must
    /// have the grants that it has in a policy from which the credential comes. If both policies have the
    /// credential, they share a history, and the later definition of the role is an intended change.
    fn check_import(&self, current: &Self, imported: &Self, now_ms: u64) -> Result<(), PolicyError> {
        for (name, record) in self.active_credentials(now_ms) {
            let keeps_grants = |role: &str| {
                [current, imported].iter().any(|source| {
                    source.credential(name) == Some(record) && source.grant_set(role) == self.grant_set(role)
                })
            };
            if let Some(role) = record.roles.iter().find(|role| !keeps_grants(role)) {
                return Err(PolicyError::RoleConflict {
                    role: role.clone(),
                    credential: name.clone(),
                    imported: imported.grants(role).map(Vec::from),
                    current: current.grants(role).map(Vec::from),
                });
            }
        }
        Ok(())
    }

    fn grant_set(&self, role: &str) -> BTreeSet<&Grant> {
        self.grants(role).unwrap_or_default().iter().collect()
    }

    pub(super) fn credential(&self, name: &str) -> Option<&CredentialRecord> {
        self.credentials.get(name)
    }

    pub(super) fn grants(&self, role: &str) -> Option<&[Grant]> {
        built_in_grants(role).or_else(|| self.roles.get(role)?.grants.as_deref())
    }

    fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("plain values always serialize")
    }

    fn write_role(
        &mut self,
        name: String,
        grants: Option<Vec<Grant>>,
        now_ms: u64,
    ) -> Result<(), PolicyError> {
        if !is_valid_name(&name) {
            return Err(PolicyError::InvalidName(name));
        }
        if built_in_grants(&name).is_some() {
            return Err(PolicyError::BuiltIn(name));
        }
        // The new record must win against the previous one, even if this node's clock is behind.
        let earliest_ms =
            self.roles.get(&name).map_or(0, |previous| previous.changed_at_ms.saturating_add(1));
        self.roles.insert(name, RoleRecord { changed_at_ms: now_ms.max(earliest_ms), grants });
        Ok(())
    }

    fn delete_role(&mut self, name: String, now_ms: u64) -> Result<(), PolicyError> {
        if built_in_grants(&name).is_some() {
            return Err(PolicyError::BuiltIn(name));
        }
        if !self.roles.contains_key(&name) {
            return Err(PolicyError::UnknownRole(name));
        }
        if let Some((holder, _)) =
            self.active_credentials(now_ms).find(|(_, record)| record.roles.contains(&name))
        {
            return Err(PolicyError::RoleInUse(name, holder.clone()));
        }
        self.write_role(name, None, now_ms)
    }

    fn create_credential(
        &mut self,
        CredentialSettings { name, roles, lifetime }: CredentialSettings,
        verifier: Option<TokenVerifier>,
        now_ms: u64,
    ) -> Result<(), PolicyError> {
        if !is_valid_name(&name) {
            return Err(PolicyError::InvalidName(name));
        }
        if [ROOT, ANONYMOUS].contains(&name.as_str()) {
            return Err(PolicyError::BuiltIn(name));
        }
        if let Some(unknown) = roles.iter().find(|role| self.grants(role).is_none()) {
            return Err(PolicyError::UnknownRole(unknown.clone()));
        }
        if lifetime.is_some_and(|lifetime| !(Duration::from_secs(1)..=LIFETIME_MAX).contains(&lifetime)) {
            return Err(PolicyError::Lifetime);
        }
        let generation = match self.credentials.get(&name) {
            None => 0,
            Some(previous) if previous.generation == CredentialRecord::FINAL_GENERATION => {
                return Err(PolicyError::NameRetired(name));
            }
            Some(previous) if previous.status(now_ms) == CredentialStatus::Active => {
                let is_retry =
                    previous.verifier == verifier && previous.roles == roles && previous.lifetime == lifetime;
                return if is_retry { Ok(()) } else { Err(PolicyError::CredentialExists(name)) };
            }
            // A delayed retry must not make a revoked token valid again.
            Some(previous) if verifier.is_some() && previous.verifier == verifier => {
                return Err(PolicyError::CredentialExists(name));
            }
            Some(previous) => previous.generation + 1,
        };
        let record = CredentialRecord {
            generation,
            is_revoked: false,
            created_at_ms: now_ms,
            lifetime,
            roles,
            verifier,
        };
        self.credentials.insert(name, record);
        Ok(())
    }

    fn revoke(&mut self, name: String) -> Result<(), PolicyError> {
        let record = self.credentials.get_mut(&name).ok_or(PolicyError::UnknownCredential(name))?;
        record.is_revoked = true;
        if record.verifier.is_none() {
            record.generation = CredentialRecord::FINAL_GENERATION;
        }
        Ok(())
    }
}

fn built_in_grants(role: &str) -> Option<&'static [Grant]> {
    BUILT_IN_ROLES.iter().find(|(name, _)| *name == role).map(|(_, grants)| grants.as_slice())
}

/// Formats grants as the arguments of a shell command.
fn shell_words(grants: &[Grant]) -> String {
    Vec::from_iter(grants.iter().map(|grant| shell::quote(grant.to_string()))).join(" ")
}

fn describe_role(grants: Option<&[Grant]>) -> String {
    grants.map_or_else(|| "is deleted".to_owned(), |grants| format!("grants {}", shell_words(grants)))
}

fn keep_greater<T: Ord + Clone>(own: &mut BTreeMap<String, T>, other: &BTreeMap<String, T>) {
    for (name, record) in other {
        if own.get(name) < Some(record) {
            own.insert(name.clone(), record.clone());
        }
    }
}

impl fmt::Display for PolicyChange {
    /// Describes the change for the audit log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SetRole(name, grants) => {
                let grants: Vec<_> = grants.iter().map(Grant::to_string).collect();
                write!(f, "set role {name} to [{}]", grants.join(", "))
            }
            Self::DeleteRole(name) => write!(f, "delete role {name}"),
            Self::CreateCredential(settings, _) => {
                let roles: Vec<_> = settings.roles.iter().map(String::as_str).collect();
                write!(f, "create credential {} with roles [{}]", settings.name, roles.join(", "))
            }
            Self::RevokeCredential(name) => write!(f, "revoke credential {name}"),
            Self::Import(policy) => {
                write!(f, "import {} roles and {} credentials", policy.roles.len(), policy.credentials.len())
            }
        }
    }
}
