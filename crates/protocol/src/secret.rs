//! The cluster secret: the one thing an operator hands to every member. Owns its text form and what is derived from it.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hkdf;

/// What every secret file begins with, so that a wrong file is recognised as such.
const PREFIX: &str = "chinwag-secret-1:";

/// 256 bits of randomness that make a cluster: whoever holds them can mint members and clients.
///
/// Keys for single purposes are derived with HKDF-SHA256 (RFC 5869) and never written down.
///
/// It can be [changed](Self::rotated) while the cluster runs. Its text then has further lines, each with a word and a secret.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret {
    /// What its holder shows.
    current: Key,
    /// What it takes from others besides, during a change.
    other: Option<(RotationPhase, Key)>,
    /// The cluster's first secret. Once it was replaced it lets nobody in.
    origin: Key,
}

type Key = [u8; ClusterSecret::BYTES];

/// How far a change of the secret has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationPhase {
    /// The old secret is shown, and the new one is taken too.
    Announced,
    /// The new secret is shown, and the old one is still taken.
    Switched,
}

/// The text is not a cluster secret. Nothing was changed; give the file that `chinwag secret new` wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// It is something else.
    #[error(
        "this is not a cluster secret: expected one line that begins with `{PREFIX}`; make one with `chinwag secret new`"
    )]
    NotASecret,
    /// It was one: some of it is missing, was altered, or is followed by something.
    #[error("this cluster secret is not whole: copy the cluster's own again, all lines of it")]
    Malformed,
}

impl ClusterSecret {
    /// Length of a secret in bytes.
    pub const BYTES: usize = 32;

    /// A secret from bytes that the caller drew from the operating system (or from a seed, in simulation).
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        Self { current: bytes, other: None, origin: bytes }
    }

    /// A 256-bit key for one purpose, named by `label`; different labels give independent keys.
    pub fn derive(&self, label: &str) -> [u8; 32] {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, b"chinwag").extract(&self.current);
        let mut key = [0; 32];
        secret
            .expand(&[label.as_bytes()], hkdf::HKDF_SHA256)
            .and_then(|okm| okm.fill(&mut key))
            .expect("HKDF-SHA256 gives up to 8,160 bytes and is asked for 32");
        key
    }

    /// The secrets whose holders are let in, the current one first.
    pub fn accepted(&self) -> impl Iterator<Item = Self> {
        [self.current].into_iter().chain(self.other.map(|(_, key)| key)).map(Self::from_bytes)
    }

    /// The cluster's first secret, for keys that grant no access and must never change: of contexts, sessions and hash trees.
    pub fn origin(&self) -> Self {
        Self::from_bytes(self.origin)
    }

    /// How far its change has come, if one is under way.
    pub fn rotation(&self) -> Option<RotationPhase> {
        self.other.map(|(rotation, _)| rotation)
    }

    /// The next of three steps to a new secret, which the first makes of `fresh`. Holders of one step and of the next let each other in.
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

    /// The text form, as it stands in a secret file. Anyone who reads it can join the cluster.
    pub fn expose(&self) -> String {
        let other = self.other.map(|(phase, key)| {
            (if phase == RotationPhase::Announced { "\nnext " } else { "\nprevious " }, key)
        });
        let origin = (self.origin != self.current).then_some(("origin ", self.origin));
        // The origin comes first, so that a text which has lost its end does not pass for that of another cluster.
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
