//! The permissions that requests require, and the grants that confer them.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::audit::escaped;
use super::is_valid_name;

/// A degree of access to a bucket. Each level includes the lower levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessLevel {
    /// Reading, listing and watching keys.
    Read,
    /// Writing and deleting keys, and holding locks.
    Write,
    /// Managing the bucket itself.
    Admin,
}

impl AccessLevel {
    const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Admin];

    const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        }
    }
}

/// The access that an operation requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission<'a> {
    /// Any valid credential suffices. Clients need these operations to route their requests.
    Authenticated,
    /// Access to all keys of a bucket that begin with a prefix. A grant covers a single key exactly if it covers
    /// that key as a prefix.
    Keys {
        /// The required level.
        level: AccessLevel,
        /// The bucket's name.
        bucket: &'a str,
        /// The key or the prefix.
        prefix: &'a [u8],
    },
    /// Access at this level to at least one key of this bucket. A gateway requires it before it reads a request's
    /// body, which may name the keys.
    SomeKeys(AccessLevel, &'a str),
    /// Reading the cluster's status and metrics.
    Monitor,
    /// Administration of the whole cluster.
    Admin,
}

impl<'a> Permission<'a> {
    pub(crate) fn keys(level: AccessLevel, bucket: &'a Option<String>, prefix: &'a [u8]) -> Self {
        Self::Keys { level, bucket: bucket.as_deref().unwrap_or("default"), prefix }
    }

    pub(crate) const fn bucket_admin(bucket: &'a str) -> Self {
        Self::Keys { level: AccessLevel::Admin, bucket, prefix: &[] }
    }

    pub(super) const fn is_administrative(self) -> bool {
        matches!(self, Self::Admin | Self::Keys { level: AccessLevel::Admin, .. })
    }
}

impl fmt::Display for Permission<'_> {
    /// Writes the narrowest grant that confers the permission.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Authenticated => f.write_str("any"),
            Self::Keys { level, bucket, prefix: [] } | Self::SomeKeys(level, bucket) => {
                write!(f, "{}:{}", level.name(), escaped(bucket.as_bytes()))
            }
            Self::Keys { level, bucket, prefix } => {
                write!(f, "{}:{}/{}", level.name(), escaped(bucket.as_bytes()), escaped(prefix))
            }
            Self::Monitor => f.write_str("monitor"),
            Self::Admin => f.write_str("admin:*"),
        }
    }
}

/// One entry of a role. Its text form is `monitor`, `LEVEL:BUCKET` or `LEVEL:BUCKET/PREFIX`, where the bucket `*`
/// stands for all buckets.
///
/// # Examples
/// ```
/// # use chinwag_protocol::auth::{AccessLevel, Grant, Permission};
/// let grant: Grant = "write:carts/eu/".parse()?;
/// assert!(grant.allows(Permission::Keys { level: AccessLevel::Read, bucket: "carts", prefix: b"eu/alice" }));
/// # Ok::<(), chinwag_protocol::auth::GrantError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Grant(GrantScope);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum GrantScope {
    Monitor,
    /// A `bucket` of `None` stands for all buckets.
    Keys {
        level: AccessLevel,
        bucket: Option<String>,
        prefix: String,
    },
}

/// The text is not a valid [`Grant`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    /// The text has no valid level or bucket name.
    #[error(
        "invalid grant {0:?}: expected `monitor`, or read, write or admin followed by :BUCKET or \
         :BUCKET/PREFIX"
    )]
    Malformed(String),
    /// The level `admin` is combined with a prefix.
    #[error("invalid grant {0:?}: the level admin applies to a whole bucket, and takes no prefix")]
    AdminWithPrefix(String),
    /// The prefix ends in `*`, which its author probably meant as a wildcard.
    #[error("invalid grant {0:?}: a prefix must not end in `*`, because wildcards are not supported")]
    Wildcard(String),
}

impl Grant {
    /// The text form of a grant, as a regular expression in the dialect of JSON Schema (ECMA-262).
    pub const PATTERN: &str = concat!(
        r"^(monitor",
        r"|admin:(\*|[A-Za-z0-9._-]{1,64})/?",
        r"|(read|write):(\*|[A-Za-z0-9._-]{1,64})(/([\s\S]*[^*])?)?)$",
    );

    pub(super) const MONITOR: Self = Self(GrantScope::Monitor);

    /// Returns the grant of `level` on all buckets.
    pub const fn on_all_buckets(level: AccessLevel) -> Self {
        Self(GrantScope::Keys { level, bucket: None, prefix: String::new() })
    }

    /// Returns true if this grant confers `permission`. Access to all keys of all buckets includes monitoring.
    pub fn allows(&self, permission: Permission<'_>) -> bool {
        let GrantScope::Keys { level: own_level, bucket: own_bucket, prefix: own_prefix } = &self.0 else {
            return matches!(permission, Permission::Authenticated | Permission::Monitor);
        };
        let covers =
            |level, bucket: &str| level <= *own_level && own_bucket.as_ref().is_none_or(|own| own == bucket);
        let covers_all_keys = own_bucket.is_none() && own_prefix.is_empty();
        match permission {
            Permission::Authenticated => true,
            Permission::Keys { level, bucket, prefix } => {
                covers(level, bucket) && prefix.starts_with(own_prefix.as_bytes())
            }
            Permission::SomeKeys(level, bucket) => covers(level, bucket),
            Permission::Monitor => covers_all_keys,
            Permission::Admin => covers_all_keys && *own_level == AccessLevel::Admin,
        }
    }
}

impl FromStr for Grant {
    type Err = GrantError;

    fn from_str(text: &str) -> Result<Self, GrantError> {
        if text == "monitor" {
            return Ok(Self::MONITOR);
        }
        let malformed = || GrantError::Malformed(text.to_owned());
        let (level, keys) = text.split_once(':').ok_or_else(malformed)?;
        let level = AccessLevel::ALL.into_iter().find(|it| it.name() == level).ok_or_else(malformed)?;
        let (bucket, prefix) = keys.split_once('/').unwrap_or((keys, ""));
        let bucket = (bucket != "*").then(|| bucket.to_owned());
        if !bucket.as_deref().is_none_or(is_valid_name) {
            Err(malformed())
        } else if level == AccessLevel::Admin && !prefix.is_empty() {
            Err(GrantError::AdminWithPrefix(text.to_owned()))
        } else if prefix.ends_with('*') {
            Err(GrantError::Wildcard(text.to_owned()))
        } else {
            Ok(Self(GrantScope::Keys { level, bucket, prefix: prefix.to_owned() }))
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GrantScope::Keys { level, bucket, prefix } = &self.0 else { return f.write_str("monitor") };
        let separator = if prefix.is_empty() { "" } else { "/" };
        write!(f, "{}:{}{separator}{prefix}", level.name(), bucket.as_deref().unwrap_or("*"))
    }
}

impl TryFrom<String> for Grant {
    type Error = GrantError;

    fn try_from(text: String) -> Result<Self, GrantError> {
        text.parse()
    }
}

impl From<Grant> for String {
    fn from(grant: Grant) -> Self {
        grant.to_string()
    }
}
