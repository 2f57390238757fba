//! Bearer tokens: what the holder may do, signed with a key that is derived from the cluster's secret. Nothing is stored, so every
//! gateway of the cluster takes a token, and none can take it back before it expires.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chinwag_client::ClusterSecret;
use ring::hmac;
use serde::{Deserialize, Serialize};

/// What every token begins with, so that scanners for leaked secrets can know one.
const PREFIX: &str = "chinwag-token-1.";

/// What the holder of a token may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenGrant {
    /// Until when, in seconds since 1970.
    pub expires_secs: u64,
    /// Whether it may change nothing.
    pub is_read_only: bool,
    /// The only buckets that it may use. If there are none it may use all, and see how the cluster stands.
    pub buckets: Vec<String>,
}

/// Makes and checks the tokens of one cluster, with HMAC-SHA256.
#[derive(Debug, Clone)]
pub struct BearerTokenKey(Vec<hmac::Key>);

impl BearerTokenKey {
    /// Of the cluster with this secret. While that is changed, tokens of the old one and the new one are taken.
    pub fn new(secret: &ClusterSecret) -> Self {
        Self(
            secret
                .accepted()
                .map(|accepted| hmac::Key::new(hmac::HMAC_SHA256, &accepted.derive("http token")))
                .collect(),
        )
    }

    /// The token for a grant. Its holder can read what it grants, and learns nothing of the secret.
    pub fn sign(&self, grant: &TokenGrant) -> String {
        let mut bytes = postcard::to_stdvec(grant).expect("plain values always serialize");
        bytes.extend_from_slice(hmac::sign(&self.0[0], &bytes).as_ref());
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// What a token grants, or has granted; `None` unless it was signed with this key. Compares in constant time.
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
            let (token, mut altered) = (key.sign(&grant), key.sign(&grant));
            altered.replace_range(at.index(token.len())..=at.index(token.len()), &text);
            prop_assert_eq!((key.verify(&token), other.verify(&token)), (Some(grant), None));
            prop_assert_eq!(key.verify(&altered).is_some(), altered == token);
        }
    }
}
