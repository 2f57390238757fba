//! The cluster secret, which an operator gives to every node: its text format, its rotation, and the keys
//! derived from it.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hkdf;

use crate::auth::Fingerprint;

/// The prefix of every encoded secret, by which a wrong file is detected.
const PREFIX: &str = "chinwag-secret-1:";

/// The 256-bit random secret of a cluster. Its holder can issue node and client certificates.
///
/// Keys for specific purposes are derived with HKDF-SHA256 (RFC 5869), and are never stored.
///
/// The secret can be [rotated](Self::rotated) while the cluster runs. Its text format then has several lines,
/// each with a keyword and a secret.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret {
    /// The secret under which the holder issues its own certificates.
    current: Key,
    /// The additional secret that is accepted from peers during a rotation.
    other: Option<(RotationPhase, Key)>,
    /// The cluster's first secret. It grants no access once it has been replaced.
    origin: Key,
}

type Key = [u8; ClusterSecret::BYTES];

/// The phase of a secret rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationPhase {
    /// The old secret is presented, and the new one is also accepted.
    Announced,
    /// The new secret is presented, and the old one is still accepted.
    Switched,
}

/// The text is not a valid cluster secret. `chinwag auth secret new` writes a valid one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The text does not look like a cluster secret at all.
    #[error("invalid cluster secret: expected text that begins with `{PREFIX}`")]
    NotASecret,
    /// The text starts like a cluster secret, but is truncated, altered or followed by other text.
    #[error("the cluster secret is truncated or corrupt")]
    Malformed,
}

impl SecretError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::NotASecret => {
                "use the cluster's secret file, or create a secret for a new cluster with `chinwag auth \
                 secret new`"
            }
            Self::Malformed => "copy the complete secret file from one of the cluster's nodes",
        };
        Some(hint.to_owned())
    }
}

impl ClusterSecret {
    /// The length of a secret in bytes.
    pub const BYTES: usize = 32;

    /// Creates a secret from random bytes. They must come from the operating system, except in simulations.
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        Self { current: bytes, other: None, origin: bytes }
    }

    /// Derives a 256-bit key for the purpose named by `label`. Different labels give independent keys.
    pub fn derive(&self, label: &str) -> [u8; 32] {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, b"chinwag").extract(&self.current);
        let mut key = [0; 32];
        secret
            .expand(&[label.as_bytes()], hkdf::HKDF_SHA256)
            .and_then(|okm| okm.fill(&mut key))
            .expect("32 bytes are within the output limit of HKDF-SHA256");
        key
    }

    /// Returns the secrets whose certificates are accepted, starting with the current one.
    pub fn accepted(&self) -> impl Iterator<Item = Self> {
        [self.current].into_iter().chain(self.other.map(|(_, key)| key)).map(Self::from_bytes)
    }

    /// Returns a short hash of each [accepted](Self::accepted) secret, in the same order. The hashes are not secret.
    pub fn fingerprints(&self) -> Vec<u32> {
        self.accepted().map(|secret| Fingerprint::of(&secret.derive("fingerprint")).short()).collect()
    }

    /// Returns the cluster's first secret. It is used for keys that grant no access and must never change:
    /// those of causal contexts, session tokens and Merkle trees.
    pub fn origin(&self) -> Self {
        Self::from_bytes(self.origin)
    }

    /// Returns the phase of the rotation in progress, if any.
    pub fn rotation(&self) -> Option<RotationPhase> {
        self.other.map(|(rotation, _)| rotation)
    }

    /// Returns the secret after the next of the three rotation steps: announce, switch, and retire the old
    /// secret. Only the first step uses `fresh`, as the new secret. Nodes that are one step apart accept each
    /// other.
    #[must_use]
    pub fn rotated(&self, fresh: [u8; Self::BYTES]) -> Self {
        match self.other {
            None => Self { other: Some((RotationPhase::Announced, fresh)), ..*self },
            Some((RotationPhase::Announced, next)) => {
                Self { current: next, other: Some((RotationPhase::Switched, self.current)), ..*self }
            }
            Some((RotationPhase::Switched, _)) => Self { other: None, ..*self },
        }
    }

    /// Returns the text format, as stored in a secret file. Anyone who reads it can join the cluster.
    pub fn expose(&self) -> String {
        let other = self.other.map(|(phase, key)| {
            (if phase == RotationPhase::Announced { "\nnext " } else { "\nprevious " }, key)
        });
        let origin = (self.origin != self.current).then_some(("origin ", self.origin));
        // The origin comes first, so that a truncated text is not mistaken for the secret of another cluster.
        let current = (if origin.is_some() { "\ncurrent " } else { "" }, self.current);
        let lines = origin.into_iter().chain([current]).chain(other);
        lines.map(|(word, key)| format!("{word}{PREFIX}{}", URL_SAFE_NO_PAD.encode(key))).collect()
    }
}

impl FromStr for ClusterSecret {
    type Err = SecretError;

    fn from_str(text: &str) -> Result<Self, SecretError> {
        let key = |word: &str| {
            let bytes = word.strip_prefix(PREFIX).and_then(|encoded| URL_SAFE_NO_PAD.decode(encoded).ok());
            bytes.and_then(|it| it.try_into().ok()).ok_or(SecretError::Malformed)
        };
        let words: Vec<_> = text.split_whitespace().collect();
        let (origin, current, rest) = match &words[..] {
            ["origin", origin, "current", current, rest @ ..] => (origin, current, rest),
            ["origin", ..] => return Err(SecretError::Malformed),
            [only, rest @ ..] if only.starts_with(PREFIX) => (only, only, rest),
            _ => return Err(SecretError::NotASecret),
        };
        let other = match rest {
            [] => None,
            ["next", next] => Some((RotationPhase::Announced, key(next)?)),
            ["previous", previous] => Some((RotationPhase::Switched, key(previous)?)),
            _ => return Err(SecretError::Malformed),
        };
        Ok(Self { current: key(current)?, other, origin: key(origin)? })
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_rotation_steps_accept_each_other_and_old_secret_is_retired() {
        let mut steps = vec![ClusterSecret::from_bytes([0; 32])];
        (1..=6).for_each(|byte| steps.push(steps.last().unwrap().rotated([byte; 32])));
        let accepts =
            |one: &ClusterSecret, other: &ClusterSecret| one.accepted().any(|it| it.current == other.current);
        for [one, next] in steps.array_windows() {
            assert!(accepts(one, next) && accepts(next, one));
            assert_eq!((next.expose().parse(), next.origin()), (Ok(next.clone()), steps[0].clone()));
        }
        assert!(!accepts(&steps[3], &steps[0]) && !accepts(&steps[6], &steps[3]));
    }

    #[test]
    fn text_form_round_trips_and_debug_hides_it() {
        let secret = ClusterSecret::from_bytes([7; 32]);
        let text = format!("{}\n", secret.expose());
        assert_eq!(text.parse(), Ok(secret.clone()));
        assert_eq!(text.trim().len(), 60);
        assert_eq!(format!("{secret:?}"), "ClusterSecret(..)");
    }

    #[test]
    fn unrelated_text_and_malformed_secret_give_distinct_errors() {
        for text in ["", "hello", "chinwag-secret"] {
            assert_eq!(text.parse::<ClusterSecret>(), Err(SecretError::NotASecret), "{text}");
        }
        let whole = ClusterSecret::from_bytes([7; 32]).expose();
        let altered =
            [whole[..40].to_owned(), format!("{whole}A"), format!("{whole}\n{whole}"), PREFIX.to_owned()];
        for text in altered {
            assert_eq!(text.parse::<ClusterSecret>(), Err(SecretError::Malformed), "{text}");
        }
    }

    #[test]
    fn labels_give_independent_keys() {
        let secret = ClusterSecret::from_bytes([7; 32]);
        assert_eq!(secret.derive("ca"), secret.derive("ca"));
        assert_ne!(secret.derive("ca"), secret.derive("context"));
        assert_ne!(secret.derive("ca"), ClusterSecret::from_bytes([8; 32]).derive("ca"));
    }
}
