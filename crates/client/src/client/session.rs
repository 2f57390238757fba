//! Sessions and their tokens. This module defines a token's text form; only the cluster interprets its
//! contents.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use chinwag_protocol::register::Expectation;
use chinwag_protocol::session::{Guarantees, WireSessionToken};
use chinwag_protocol::typed::TypedOp;

use super::{Apply, Client, Get, MergeError, Put, RegisterChange, RequestError, UpdateError, VersionedValue};
#[cfg(doc)]
use crate::ErrorCode;
use crate::context::Context;

/// A sequence of requests with session guarantees (Terry et al., "Session Guarantees for Weakly Consistent
/// Replicated Data", 1994), which hold whichever nodes serve the requests.
///
/// A read either meets the session's [`Guarantees`] or fails. It waits for its dependencies no longer than
/// its timeout. Writes wait for dependencies only in typed buckets. A failed request leaves the session
/// unchanged, so a write with an unknown outcome is not part of it.
///
/// A session runs one request at a time. Nodes keep no state for a session, so any number can be open.
///
/// # Examples
/// ```no_run
/// # use chinwag_client::{Client, Consistency, Guarantees};
/// # async fn example(here: Client, there: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut session = here.session(Guarantees::CAUSAL);
/// session.put("photo", "sunset.jpg").consistency(Consistency::One).await?;
/// let cookie = session.token().to_string();
///
/// let mut session = there.resume(cookie.parse()?);
/// let photo = session.get("photo").consistency(Consistency::One).await?;
/// assert!(!photo.siblings.is_empty());
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Session {
    client: Client,
    token: WireSessionToken,
}

/// The complete state of a [`Session`]. Its text form is safe in URLs, headers and files.
///
/// The token is sealed: the cluster rejects one that was altered or comes from another cluster. It grants no
/// access, and contains no keys or values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionToken(pub(super) WireSessionToken);

/// The error of parsing text that is not a session token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed session token")]
pub struct SessionTokenError;

impl Client {
    /// Starts a session that has no dependencies yet. Nothing is sent. The session uses this client's bucket,
    /// consistency level and timeout.
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::{Client, Consistency, Guarantees, RequestError};
    /// # async fn example(client: Client) -> Result<(), RequestError> {
    /// let mut session = client.consistency(Consistency::One).session(Guarantees::READ_YOUR_WRITES);
    /// session.put("profile", "alice").await?;
    /// assert!(!session.get("profile").await?.siblings.is_empty());
    /// # Ok(())
    /// # }
    /// ```
    pub fn session(&self, guarantees: Guarantees) -> Session {
        self.resume(SessionToken(WireSessionToken { guarantees, sealed: Bytes::new() }))
    }

    /// Resumes a session from `token`, with this client's bucket, consistency level and timeout. The token
    /// may come from another process or another [bucket](Self::bucket): the guarantees hold across both.
    /// Nothing is sent, so an invalid token is only rejected by the first request.
    pub fn resume(&self, SessionToken(token): SessionToken) -> Session {
        Session { client: self.clone(), token }
    }
}

impl Session {
    /// Reads `key` in this session, with the options and defaults of [`Client::get`]. Only primaries that
    /// have a complete copy of the partition count toward the quorum.
    ///
    /// # Errors
    /// The errors of [`Client::get`], and:
    /// - [`ErrorCode::DependencyNotMet`]: no replica had the session's dependencies in time. A retry is
    ///   safe.
    /// - [`ErrorCode::DependencyLost`]: the session depends on writes that are lost.
    /// - [`ErrorCode::TokenTooLarge`]: the token would exceed 16 KiB.
    /// - [`ErrorCode::Invalid`]: the cluster rejects the token.
    pub fn get(&mut self, key: impl Into<Bytes>) -> Get<'_> {
        self.client.get(key).in_session(Some(&mut self.token))
    }

    /// Writes `value` to `key` in this session, with the options and defaults of [`Client::put`]. The put's
    /// causal context, not the session, determines which siblings it replaces.
    ///
    /// # Errors
    /// The errors of [`Client::put`]; also [`ErrorCode::TokenTooLarge`] if the token would exceed 16 KiB,
    /// and [`ErrorCode::Invalid`] if the cluster rejects the token.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Put<'_> {
        self.client.put(key, value).in_session(Some(&mut self.token))
    }

    /// Deletes `key` in this session, with the options and defaults of [`Client::delete`].
    ///
    /// # Errors
    /// The errors of [`Client::delete`]; also [`ErrorCode::TokenTooLarge`] if the token would exceed 16
    /// KiB, and [`ErrorCode::Invalid`] if the cluster rejects the token.
    pub fn delete(&mut self, key: impl Into<Bytes>, context: impl Into<Option<Context>>) -> Put<'_> {
        self.client.delete(key, context).in_session(Some(&mut self.token))
    }

    /// Applies `operations` to `key` in this session, with the options and defaults of
    /// [`Client::apply`]. The request counts as a read and as a write. It waits for the session's dependencies,
    /// so that a removal observes the session's earlier adds at any consistency level.
    ///
    /// # Errors
    /// The errors of [`Client::apply`], and the session errors of [`Session::get`].
    pub fn apply(
        &mut self,
        key: impl Into<Bytes>,
        operations: impl IntoIterator<Item = TypedOp>,
    ) -> Apply<'_> {
        self.client.apply(key, operations).in_session(Some(&mut self.token))
    }

    /// Applies `operations` to the register `key` in this session, with the defaults of [`Client::apply_to_register`]. The request
    /// counts as a read and as a write.
    ///
    /// # Errors
    /// The errors of [`Client::apply_to_register`]. The list is not applied if the cluster rejects the token.
    pub fn apply_to_register(
        &mut self,
        key: impl Into<Bytes>,
        operations: impl IntoIterator<Item = TypedOp>,
    ) -> RegisterChange<'_, Vec<TypedOp>> {
        self.client.apply_to_register(key, operations).in_session(Some(&mut self.token))
    }

    /// Reads, merges and writes back `key` in this session, with the retries and defaults of
    /// [`Client::update`].
    ///
    /// # Errors
    /// The errors of [`Client::update`]. [`UpdateError::NotApplied`] may also contain the session errors of
    /// [`Session::get`].
    pub async fn update(
        &mut self,
        key: impl Into<Bytes>,
        mut merge: impl FnMut(&[Bytes]) -> Result<Bytes, MergeError> + Send,
    ) -> Result<Bytes, UpdateError> {
        self.client.update_in_session(key.into(), &mut merge, None, Some(&mut self.token)).await
    }

    /// Resolves a conflict of `key` in this session, as [`Client::resolve_conflict`] does.
    ///
    /// # Errors
    /// The errors of [`Session::update`].
    pub async fn resolve_conflict(
        &mut self,
        key: impl Into<Bytes>,
        mut merge: impl FnMut(&[Bytes]) -> Result<Option<Bytes>, MergeError> + Send,
    ) -> Result<bool, UpdateError> {
        self.client.resolve_conflict_in_session(key.into(), &mut merge, Some(&mut self.token)).await
    }

    /// Reads the register `key` in this session, with the defaults of [`Client::read`]. The session inherits
    /// the dependencies of the value's writer.
    ///
    /// # Errors
    /// The errors of [`Client::read`], and [`ErrorCode::Invalid`] if the cluster rejects the token.
    pub async fn read(&mut self, key: impl Into<Bytes>) -> Result<Option<VersionedValue>, RequestError> {
        self.client.read_in_session(key.into(), Some(&mut self.token)).await
    }

    /// Writes the register `key` in this session, with the defaults of [`Client::write`]. The session's
    /// dependencies are stored with the value.
    ///
    /// # Errors
    /// The errors of [`Client::write`]. The write is not applied if the cluster rejects the token.
    pub fn write(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> RegisterChange<'_> {
        self.client.write(key, value).in_session(Some(&mut self.token))
    }

    /// Runs a compare-and-set in this session, with the defaults of [`Client::cas`]. The session's
    /// dependencies are stored with the value.
    ///
    /// # Errors
    /// The errors of [`Client::cas`]. The change is not applied if the cluster rejects the token.
    pub fn cas(
        &mut self,
        key: impl Into<Bytes>,
        expect: Expectation,
        value: impl Into<Bytes>,
    ) -> RegisterChange<'_> {
        self.write(key, value).expecting(expect)
    }

    /// Deletes the register `key` in this session, with the defaults of [`Client::delete_register`]. The
    /// session's dependencies are stored only until the deleted register is garbage-collected.
    ///
    /// # Errors
    /// The errors of [`Client::delete_register`]. The delete is not applied if the cluster rejects the token.
    pub fn delete_register(&mut self, key: impl Into<Bytes>) -> RegisterChange<'_> {
        self.client.delete_register(key).in_session(Some(&mut self.token))
    }

    /// Returns the session's guarantees.
    pub fn guarantees(&self) -> Guarantees {
        self.token.guarantees
    }

    /// Returns the session's current state, for [`Client::resume`].
    pub fn token(&self) -> SessionToken {
        SessionToken(self.token.clone())
    }
}

impl SessionToken {
    /// Returns the size of the sealed state in bytes, at most 16 KiB. The text form is a third longer.
    pub fn size(&self) -> usize {
        self.0.sealed.len()
    }
}

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode([&[self.0.guarantees.into()], &self.0.sealed[..]].concat()))
    }
}

impl FromStr for SessionToken {
    type Err = SessionTokenError;

    fn from_str(text: &str) -> Result<Self, SessionTokenError> {
        let bytes = Bytes::from(URL_SAFE_NO_PAD.decode(text.trim()).map_err(|_no_base64| SessionTokenError)?);
        let guarantees = bytes.first().and_then(|&byte| byte.try_into().ok()).ok_or(SessionTokenError)?;
        Ok(Self(WireSessionToken { guarantees, sealed: bytes.slice(1..) }))
    }
}
