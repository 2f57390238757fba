//! Sessions: requests that follow one another, and the token that says so. Owns its text form; its meaning is the cluster's.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use chinwag_protocol::register::{Expectation, VersionedValue};
use chinwag_protocol::session::{Guarantees, WireSessionToken};

use super::{Client, Get, MergeError, Put, RegisterChange, RequestError, UpdateError};
use crate::context::Context;

/// Requests of which each knows of those before it, whichever members they go to.
///
/// A read meets the session's [`Guarantees`] or fails; it waits for what it depends on no longer than its timeout. Writes never
/// wait. A request that fails leaves the session as it was, so a write of unknown outcome is no part of it.
///
/// A session asks one thing at a time. Members keep nothing for it: open as many as you like.
///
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

/// All there is to a [`Session`]. Its text is safe in URLs, headers and files.
///
/// It is sealed: the cluster refuses one that was altered or is another's. It grants no access, and holds no key or value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionToken(WireSessionToken);

/// The text is not a token. Nothing was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not a session's token")]
pub struct SessionTokenError;

impl Client {
    /// A session that has seen nothing yet.
    pub fn session(&self, guarantees: Guarantees) -> Session {
        self.resume(SessionToken(WireSessionToken { guarantees, sealed: Bytes::new() }))
    }

    /// The session that `token` was taken from, as it was then. It may have been another process's, or about another
    /// [bucket](Self::bucket): guarantees hold across them.
    pub fn resume(&self, SessionToken(token): SessionToken) -> Session {
        Session { client: self.clone(), token }
    }
}

impl Session {
    /// As [`Client::get`]. Only owners count that have a complete copy.
    pub fn get(&mut self, key: impl Into<Bytes>) -> Get<'_> {
        self.client.get(key).in_session(Some(&mut self.token))
    }

    /// As [`Client::put`]: what it replaces is still up to its context.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Put<'_> {
        self.client.put(key, value).in_session(Some(&mut self.token))
    }

    /// As [`Client::delete`].
    pub fn delete(&mut self, key: impl Into<Bytes>, context: impl Into<Option<Context>>) -> Put<'_> {
        self.client.delete(key, context).in_session(Some(&mut self.token))
    }

    /// As [`Client::update`].
    ///
    /// # Errors
    /// As there.
    pub async fn update(
        &mut self,
        key: impl Into<Bytes>,
        mut merge: impl FnMut(&[Bytes]) -> Result<Bytes, MergeError> + Send,
    ) -> Result<Bytes, UpdateError> {
        self.client.update_in_session(key.into(), &mut merge, Some(&mut self.token)).await
    }

    /// As [`Client::read`]. The session inherits what the value's writer had seen.
    ///
    /// # Errors
    /// As there.
    pub async fn read(&mut self, key: impl Into<Bytes>) -> Result<Option<VersionedValue>, RequestError> {
        self.client.read_in_session(key.into(), Some(&mut self.token)).await
    }

    /// As [`Client::write`]. What the session has seen is stored with the value.
    pub fn write(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> RegisterChange<'_> {
        self.client.write(key, value).in_session(Some(&mut self.token))
    }

    /// As [`Client::cas`], and likewise.
    pub fn cas(
        &mut self,
        key: impl Into<Bytes>,
        expect: Expectation,
        value: impl Into<Bytes>,
    ) -> RegisterChange<'_> {
        self.write(key, value).expecting(expect)
    }

    /// As [`Client::delete_register`]. What the session has seen is kept only until the register is forgotten.
    pub fn delete_register(&mut self, key: impl Into<Bytes>) -> RegisterChange<'_> {
        self.client.delete_register(key).in_session(Some(&mut self.token))
    }

    /// What it is promised.
    pub fn guarantees(&self) -> Guarantees {
        self.token.guarantees
    }

    /// The session as it is now, for [`Client::resume`].
    pub fn token(&self) -> SessionToken {
        SessionToken(self.token.clone())
    }
}

impl SessionToken {
    /// How many bytes are sealed in it, at most 16 KiB. Its text is a third longer.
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
