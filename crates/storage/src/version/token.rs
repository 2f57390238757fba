//! Context tokens: the opaque form in which clients carry a causal context. A token is versioned, bound to
//! one key, and authenticated.
//!
//! A token that this cluster did not issue for this key is rejected. The client protocol defines the text
//! form (base64url).
//!
//! ```text
//! byte 0        1 .. n-16                     n-16 .. n
//! +---------+-----------------------------+----------------------------+
//! | version | body, in postcard format    | tag, u128 big-endian       |
//! +---------+-----------------------------+----------------------------+
//! tag = SipHash-2-4-128( secret, version | bucket u32 BE | key length u64 BE | key | body )
//! ```
//!
//! The body of version 1 is a `DotSet`. Version 2 adds idempotency keys, and version 3 is a whole `ClientContext`. A token
//! has the lowest version that can express its context. In versions 1 and 2, an empty context stands for no context.

use std::fmt;
use std::hash::Hasher;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use siphasher::sip128::{Hasher128, SipHasher24};

use super::{ClientContext, DotSet};
use crate::format::encode_padded;
use crate::key::StoreKey;

const VERSION: u8 = 1;
const VERSION_WITH_KEYS: u8 = 2;
const VERSION_WITH_CLOCK: u8 = 3;
/// The highest plausible format version. Versions count up from 1, so a token that starts with a higher byte
/// is malformed, and not from a newer release.
const VERSION_MAX: u8 = 15;
const TAG_BYTES: usize = 16;

/// The secret key that authenticates context tokens. All nodes of a cluster share it.
///
/// The tag is SipHash-2-4 with 128 bits of output, a keyed pseudorandom function. The required property is
/// that a client that sees many tags cannot forge one for a context that it was not given.
#[derive(Clone)]
pub struct ContextKey([u8; 16]);

/// The reason why a token was rejected. The request that carried it should be rejected too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ContextTokenError {
    /// The token is too short or cannot be decoded. The client must send back exactly the token that it
    /// received.
    #[error("malformed causal context")]
    Malformed,
    /// Another version of chinwag issued the token. The client should read the key again and use the new
    /// context.
    #[error("the causal context has format version {found}, which this node does not support")]
    Version {
        /// The format version in the token.
        found: u8,
    },
    /// The token was issued for another key or by another cluster, or was altered. The client should read
    /// this key and use the new context.
    #[error("the causal context is corrupt, or belongs to another key or cluster")]
    Foreign,
}

impl ContextTokenError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Malformed => "pass the context exactly as a get or put returned it",
            Self::Version { .. } | Self::Foreign => "get the key again to obtain a new context",
        };
        Some(hint.to_owned())
    }
}

impl ContextKey {
    /// Creates a key from 16 secret bytes.
    #[must_use]
    pub const fn new(secret: [u8; 16]) -> Self {
        Self(secret)
    }

    /// Creates the token in which a client carries `context` until its next write of `key`.
    #[must_use]
    pub fn seal(&self, context: ClientContext, key: &StoreKey) -> Bytes {
        let subject = [&key_header(key), &key.key[..]];
        if !context.replica_clock.is_empty() || context.is_empty() {
            self.seal_as(VERSION_WITH_CLOCK, &context, &subject)
        } else if context.idempotency_keys.is_empty() {
            self.seal_for(&context.dots, &subject)
        } else {
            self.seal_as(VERSION_WITH_KEYS, &(context.dots, context.idempotency_keys), &subject)
        }
    }

    /// Verifies that `token` was issued for `key`, and returns its causal context. Returns `None` for an empty context
    /// in version 1 or 2 of the format, which an application may have kept from cluster version 0.3.
    ///
    /// # Errors
    /// See [`ContextTokenError`]. `token` may be untrusted input.
    pub fn open(&self, token: &[u8], key: &StoreKey) -> Result<Option<ClientContext>, ContextTokenError> {
        let subject = [&key_header(key), &key.key[..]];
        let (dots, idempotency_keys): (DotSet, _) = match token.first() {
            Some(&VERSION_WITH_CLOCK) => return self.open_as(VERSION_WITH_CLOCK, token, &subject).map(Some),
            Some(&VERSION_WITH_KEYS) => self.open_as(VERSION_WITH_KEYS, token, &subject)?,
            _ => (self.open_for(token, &subject)?, Vec::new()),
        };
        Ok(Some(ClientContext { idempotency_keys, ..dots.into() }).filter(|context| !context.is_empty()))
    }

    /// Encodes `body` as a token that can be opened only for the same `subject`.
    pub(super) fn seal_for(&self, body: &impl Serialize, subject: &[&[u8]]) -> Bytes {
        self.seal_as(VERSION, body, subject)
    }

    fn seal_as(&self, version: u8, body: &impl Serialize, subject: &[&[u8]]) -> Bytes {
        let mut token = encode_padded(1, body, TAG_BYTES);
        token[0] = version;
        let end = token.len() - TAG_BYTES;
        let tag = self.tag(version, &token[1..end], subject);
        token[end..].copy_from_slice(&tag.to_be_bytes());
        token.into()
    }

    pub(super) fn open_for<T: DeserializeOwned>(
        &self,
        token: &[u8],
        subject: &[&[u8]],
    ) -> Result<T, ContextTokenError> {
        self.open_as(VERSION, token, subject)
    }

    fn open_as<T: DeserializeOwned>(
        &self,
        expected: u8,
        token: &[u8],
        subject: &[&[u8]],
    ) -> Result<T, ContextTokenError> {
        let (&version, rest) = token.split_first().ok_or(ContextTokenError::Malformed)?;
        let (body, tag) = rest.split_last_chunk::<TAG_BYTES>().ok_or(ContextTokenError::Malformed)?;
        match version {
            _ if version == expected => {}
            2..=VERSION_MAX => return Err(ContextTokenError::Version { found: version }),
            _ => return Err(ContextTokenError::Malformed),
        }
        // A single 128-bit comparison takes the same time wherever the first difference is.
        if u128::from_be_bytes(*tag) != self.tag(version, body, subject) {
            return Err(ContextTokenError::Foreign);
        }
        postcard::from_bytes_exact(body).map_err(|_malformed| ContextTokenError::Malformed)
    }

    fn tag(&self, version: u8, body: &[u8], subject: &[&[u8]]) -> u128 {
        let mut hasher = SipHasher24::new_with_key(&self.0);
        hasher.write(&[version]);
        subject.iter().for_each(|part| hasher.write(part));
        hasher.write(body);
        hasher.finish128().as_u128()
    }
}

/// The key's bucket and length, as they are fed into the tag.
pub(super) fn key_header(key: &StoreKey) -> [u8; 12] {
    let mut head = [0; 12];
    head[..4].copy_from_slice(&key.bucket.0.to_be_bytes());
    head[4..].copy_from_slice(&(key.key.len() as u64).to_be_bytes());
    head
}

impl fmt::Debug for ContextKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ContextKey(secret)")
    }
}
