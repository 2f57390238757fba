//! Signed tokens: a set of permissions, signed with a key that is derived from the cluster secret. Tokens are
//! not stored, so every gateway of the cluster accepts them, and they cannot be revoked individually before
//! they expire.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chinwag_client::ClusterSecret;
use chinwag_client::auth::{AccessLevel, Grant, Identity};
use ring::hmac;
use serde::{Deserialize, Serialize};

/// The prefix of every token, by which secret scanners can recognise one.
const PREFIX: &str = "chinwag-token-1.";

/// The permissions that a bearer token grants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenGrant {
    /// The expiry time, in seconds since the Unix epoch.
    pub expires_secs: u64,
    /// Whether the token forbids writes.
    pub is_read_only: bool,
    /// The buckets that the token is restricted to. If empty, the token gives access to all buckets and to
    /// the cluster's status.
    pub buckets: Vec<String>,
}

impl TokenGrant {
    /// Returns the identity of a client that has sent a valid token with this grant.
    pub(crate) fn into_identity(self) -> Identity {
        let level = if self.is_read_only { AccessLevel::Read } else { AccessLevel::Write };
        let grants = if self.buckets.is_empty() {
            vec![Grant::on_all_buckets(level)]
        } else {
            self.buckets.iter().filter_map(|bucket| Grant::on_bucket(level, bucket)).collect()
        };
        Identity::SignedToken { grants, expires_at_ms: self.expires_secs.saturating_mul(1000) }
    }
}

/// Signs and verifies the bearer tokens of one cluster, with HMAC-SHA256.
#[derive(Debug, Clone)]
pub struct BearerTokenKey(Vec<hmac::Key>);

impl BearerTokenKey {
    /// Derives the key from the cluster secret. During a secret rotation, tokens of both the old and the new
    /// secret are accepted.
    pub fn new(secret: &ClusterSecret) -> Self {
        Self(
            secret
                .accepted()
                .map(|accepted| hmac::Key::new(hmac::HMAC_SHA256, &accepted.derive("http token")))
                .collect(),
        )
    }

    /// Returns a token for `grant`. The token's holder can read the grant, but learns nothing about the
    /// secret.
    pub fn sign(&self, grant: &TokenGrant) -> String {
        let mut bytes = postcard::to_stdvec(grant).expect("plain values always serialize");
        bytes.extend_from_slice(hmac::sign(&self.0[0], &bytes).as_ref());
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Returns the token's grant if it was signed with this key, without checking its expiry. The comparison
    /// takes constant time.
    pub(crate) fn verify(&self, token: &str) -> Option<TokenGrant> {
        let bytes = URL_SAFE_NO_PAD.decode(token.strip_prefix(PREFIX)?).ok()?;
        let (grant, tag) = bytes.split_last_chunk::<32>()?;
        self.0.iter().find_map(|key| hmac::verify(key, grant, tag).ok())?;
        postcard::from_bytes(grant).ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn token_verifies_only_unaltered_and_with_its_key(expires: u64, bucket: String, at: prop::sample::Index, text in ".{0,2}") {
            let [key, other] = [1, 2].map(|it| BearerTokenKey::new(&ClusterSecret::from_bytes([it; 32])));
            let grant = TokenGrant { expires_secs: expires, is_read_only: true, buckets: vec![bucket] };
            let token = key.sign(&grant);
            let mut altered = key.sign(&grant);
            altered.replace_range(at.index(token.len())..=at.index(token.len()), &text);
            prop_assert_eq!((key.verify(&token), other.verify(&token)), (Some(grant), None));
            prop_assert_eq!(key.verify(&altered).is_some(), altered == token);
        }
    }
}
