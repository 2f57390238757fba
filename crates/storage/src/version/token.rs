//! Owns the opaque form in which clients carry a context: versioned, bound to one key, authenticated. Refuses contexts
//! that this cluster did not hand out for this key. The textual form (base64url) is the client protocol's business.
//!
//! ```text
//! byte 0        1 .. n-16                     n-16 .. n
//! +---------+-----------------------------+----------------------------+
//! | version | postcard DotSet             | tag, u128 big-endian       |
//! +---------+-----------------------------+----------------------------+
//! tag = SipHash-2-4-128( secret, version | bucket u32 BE | key length u64 BE | key | DotSet bytes )
//! ```

use super::DotSet;
use crate::format::encode_padded;
use crate::key::StoreKey;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use siphasher::sip128::{Hasher128, SipHasher24};
use std::fmt;
use std::hash::Hasher;

const VERSION: u8 = 1;
/// Versions are counted up from 1: what begins with a number beyond this is no context of a later one, but something else.
const VERSION_MAX: u8 = 15;
const TAG_BYTES: usize = 16;

/// The secret that authenticates contexts, the same on every member of a cluster.
///
/// SipHash-2-4 with 128 bits of output is a keyed pseudorandom function; what is asked of it here is that a client who
/// sees many tags cannot make one for a context it was not given.
#[derive(Clone)]
pub struct ContextKey([u8; 16]);

/// Why a context was refused. Nothing was done; the request that carried it should be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ContextTokenError {
    /// Too short, or not a context inside. The client should send back exactly what it was given.
    #[error("this is not a context: send back exactly what a get or put returned")]
    Malformed,
    /// Made by another version of chinwag. The client should read again and use the context it gets.
    #[error("the context has format {found}, this member understands {VERSION}: read the key again")]
    Version {
        /// The format version the context claims.
        found: u8,
    },
    /// Made for another key or by another cluster, or altered. The client should read this key and use what it gets.
    #[error("the context was not made for this key by this cluster, or was altered: read the key again")]
    Foreign,
}

impl ContextKey {
    /// A key from 16 secret bytes.
    #[must_use]
    pub const fn new(secret: [u8; 16]) -> Self {
        Self(secret)
    }

    /// The token by which a client carries `context` until it next writes `key`.
    #[must_use]
    pub fn seal(&self, context: &DotSet, key: &StoreKey) -> Bytes {
        self.seal_for(context, &[&key_header(key), &key.key])
    }

    /// The context inside a token.
    ///
    /// # Errors
    /// See [`ContextTokenError`]; the token may hold any bytes.
    pub fn open(&self, token: &[u8], key: &StoreKey) -> Result<DotSet, ContextTokenError> {
        self.open_for(token, &[&key_header(key), &key.key])
    }

    /// A token that can be opened for the same `subject` alone.
    pub(super) fn seal_for(&self, body: &impl Serialize, subject: &[&[u8]]) -> Bytes {
        let mut token = encode_padded(1, body, TAG_BYTES);
        token[0] = VERSION;
        let end = token.len() - TAG_BYTES;
        let tag = self.tag(&token[1..end], subject);
        token[end..].copy_from_slice(&tag.to_be_bytes());
        token.into()
    }

    pub(super) fn open_for<T: DeserializeOwned>(
        &self,
        token: &[u8],
        subject: &[&[u8]],
    ) -> Result<T, ContextTokenError> {
        let (&version, rest) = token.split_first().ok_or(ContextTokenError::Malformed)?;
        let (body, tag) = rest.split_last_chunk::<TAG_BYTES>().ok_or(ContextTokenError::Malformed)?;
        match version {
            VERSION => {}
            2..=VERSION_MAX => return Err(ContextTokenError::Version { found: version }),
            _ => return Err(ContextTokenError::Malformed),
        }
        // One 128-bit comparison: it takes the same time wherever the first difference is.
        if u128::from_be_bytes(*tag) != self.tag(body, subject) {
            return Err(ContextTokenError::Foreign);
        }
        match postcard::take_from_bytes(body) {
            Ok((body, [])) => Ok(body),
            Ok(_) | Err(_) => Err(ContextTokenError::Malformed),
        }
    }

    fn tag(&self, body: &[u8], subject: &[&[u8]]) -> u128 {
        let mut hasher = SipHasher24::new_with_key(&self.0);
        hasher.write(&[VERSION]);
        subject.iter().for_each(|part| hasher.write(part));
        hasher.write(body);
        hasher.finish128().as_u128()
    }
}

/// A key's bucket and length.
fn key_header(key: &StoreKey) -> [u8; 12] {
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
