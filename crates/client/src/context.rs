//! The opaque causal context that a client passes from a get to a put. This module defines its text form;
//! only the cluster interprets its contents.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::display::Base64Display;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;

/// A causal context: the versions of one key that a client has seen. Pass it unchanged to the next put of
/// that key.
///
/// The context is sealed: only the cluster can read it, and the cluster rejects one that was altered or
/// belongs to another key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Context(Bytes);

/// The error of parsing text that is not a causal context.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed causal context: expected the exact text that a get or put returned")]
pub struct ContextError;

impl Context {
    /// Returns true if the context is empty, as it is in a last-writer-wins bucket, where writes take no
    /// context.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn from_sealed(sealed: Bytes) -> Self {
        Self(sealed)
    }

    pub(crate) fn sealed(&self) -> Bytes {
        self.0.clone()
    }
}

impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Base64Display::new(&self.0, &URL_SAFE_NO_PAD).fmt(f)
    }
}

impl FromStr for Context {
    type Err = ContextError;

    fn from_str(text: &str) -> Result<Self, ContextError> {
        match URL_SAFE_NO_PAD.decode(text.trim()) {
            Ok(bytes) if !bytes.is_empty() => Ok(Self(bytes.into())),
            Ok(_) | Err(_) => Err(ContextError),
        }
    }
}
