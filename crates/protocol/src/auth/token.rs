//! Access tokens: the secrets with which clients prove their credentials.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{KeyPair, PublicKeyData};
use serde::{Deserialize, Serialize};

use super::{Fingerprint, Identity, is_valid_name};
use crate::tls::ed25519;

/// The prefix of every token, by which secret scanners can recognize one.
const PREFIX: &str = "chinwag-token-2.";

/// A credential's name and its 256-bit secret.
///
/// HTTP and RESP clients send the token itself. A QUIC client uses the secret as its private key in the TLS
/// handshake. A token is not derived from the cluster secret, so a rotation does not affect it.
#[derive(Clone)]
pub struct AccessToken {
    name: String,
    secret: [u8; 32],
}

/// The hashes by which a cluster recognizes an [`AccessToken`]. They cannot be used to authenticate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TokenVerifier {
    pub(super) secret: Fingerprint,
    pub(super) public_key: Fingerprint,
}

/// The text is not a valid [`AccessToken`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid token: expected `{PREFIX}NAME.SECRET`")]
pub struct AccessTokenError;

impl AccessTokenError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        Some("use the complete output of `chinwag auth credential create`".to_owned())
    }
}

impl AccessToken {
    /// Creates the token of the credential `name`. `secret` must be fresh randomness.
    pub const fn new(name: String, secret: [u8; 32]) -> Self {
        Self { name, secret }
    }

    /// Returns the name of the token's credential.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the text form. Anyone who reads it can use the credential.
    pub fn expose(&self) -> String {
        format!("{PREFIX}{}.{}", self.name, URL_SAFE_NO_PAD.encode(self.secret))
    }

    /// Returns the hashes that the cluster stores for this token.
    pub fn verifier(&self) -> TokenVerifier {
        TokenVerifier {
            secret: Fingerprint::of(&self.secret),
            public_key: Fingerprint::of(&self.key_pair().subject_public_key_info()),
        }
    }

    /// Returns the identity of a client that has sent this token.
    pub fn into_identity(self) -> Identity {
        Identity::TokenSecret(self.name, Fingerprint::of(&self.secret))
    }

    pub(crate) fn key_pair(&self) -> KeyPair {
        ed25519(self.secret).expect("any 32 bytes are an Ed25519 private key")
    }
}

impl FromStr for AccessToken {
    type Err = AccessTokenError;

    fn from_str(text: &str) -> Result<Self, AccessTokenError> {
        let parse = || {
            let (name, secret) = text.trim().strip_prefix(PREFIX)?.rsplit_once('.')?;
            let secret = URL_SAFE_NO_PAD.decode(secret).ok()?.try_into().ok()?;
            is_valid_name(name).then(|| Self::new(name.to_owned(), secret))
        };
        parse().ok_or(AccessTokenError)
    }
}

impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessToken").field("name", &self.name).finish_non_exhaustive()
    }
}
