//! Merge functions for an application's own state-based CRDTs, which are stored as JSON in a bucket with
//! siblings. For counters, sets and hashes, use a typed bucket instead: see [`Client::apply`](crate::Client::apply).
//!
//! ```
//! use chinwag_client::merge::{self, Merge};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct HighScore(u64);
//!
//! impl Merge for HighScore {
//!     fn merge(&mut self, other: Self) {
//!         self.0 = self.0.max(other.0);
//!     }
//! }
//!
//! // `Client::update` calls this function with the key's siblings.
//! let mut record = merge::with(|best: &mut HighScore| best.merge(HighScore(70)));
//! assert_eq!(record(&["50".into(), "90".into()])?, "90");
//! # Ok::<_, chinwag_client::MergeError>(())
//! ```

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::MergeError;

/// A value that can be merged with its siblings.
pub trait Merge: Default + Serialize + DeserializeOwned {
    /// Merges `other` into `self`. The operation must be commutative, associative and idempotent, with the
    /// default value as its identity.
    fn merge(&mut self, other: Self);

    /// Decodes `siblings` from JSON and merges them. Returns the default value if there are none.
    ///
    /// # Errors
    /// [`MergeError`] if a sibling is not the JSON encoding of this type.
    fn of<V: AsRef<[u8]>>(siblings: &[V]) -> Result<Self, MergeError> {
        let mut merged = Self::default();
        for sibling in siblings {
            merged.merge(serde_json::from_slice(sibling.as_ref())?);
        }
        Ok(merged)
    }
}

/// Returns a merge function for [`Client::update`](crate::Client::update) that merges the siblings and
/// applies `change` to the result. An absent key starts as `T::default()`.
///
/// # Errors
/// The returned function fails if a sibling is not the JSON encoding of `T`, or if the result cannot be
/// encoded.
pub fn with<T: Merge>(mut change: impl FnMut(&mut T)) -> impl FnMut(&[Bytes]) -> Result<Bytes, MergeError> {
    move |siblings| {
        let mut value = T::of(siblings)?;
        change(&mut value);
        Ok(serde_json::to_vec(&value)?.into())
    }
}
