//! Operations on counters, sets, hashes and expiry times, in typed and register buckets.

use bytes::Bytes;
use chinwag_protocol::typed::{Expiry, TypedError, TypedOp, TypedReply};
use chinwag_protocol::wire::{ErrorCode, ErrorResponse};

use super::{Apply, ApplyResult, Client, RequestError};

impl Client {
    /// Applies 1 to 1,024 `operations` to `key` in a bucket without siblings, in order and as one write.
    ///
    /// Returns a builder with the options and defaults of [`Client::put`]. Each operation has its own result, and a failed
    /// operation does not stop the others. A list of [reads](TypedOp::is_read) writes nothing.
    ///
    /// - In a typed bucket, the operations see the key as one coordinator has read it at the request's consistency level.
    ///   The client never resends a request that may have been applied.
    /// - In an `lww` bucket, the list can only read, set and delete. Its last write is stored.
    /// - In a register, the list is linearizable, whatever the level is. [`Client::apply_to_register`] has the details.
    ///
    /// # Errors
    /// - [`RequestError::Connect`] or [`ErrorCode::Unavailable`]: no node, or too few replicas, can be
    ///   reached. Nothing was changed.
    /// - [`ErrorCode::Invalid`]: the bucket does not exist, the key is invalid, a value is too large, or the
    ///   number of operations is out of range. Nothing was changed.
    /// - [`ErrorCode::WrongKind`]: the bucket's kind or settings do not support an
    ///   operation. Nothing was changed.
    /// - [`ErrorCode::Unknown`] or [`ErrorCode::Internal`]: the write may have been applied. A retry may
    ///   count an increment twice.
    ///
    /// # Examples
    /// ```no_run
    /// # use std::time::Duration;
    /// # use chinwag_client::typed::{Expiry, TypedOp};
    /// # async fn example(client: chinwag_client::Client) -> Result<(), chinwag_client::RequestError> {
    /// let add_tea = TypedOp::Increment { field: Some("tea".into()), by: 1 };
    /// let keep_for_an_hour = TypedOp::Expire(Expiry::After(Duration::from_secs(3600)), Vec::new());
    /// let result = client.bucket("carts").apply("alice", [add_tea, keep_for_an_hour]).await?;
    /// assert!(result.replies.iter().all(Result::is_ok));
    /// # Ok(())
    /// # }
    /// ```
    pub fn apply(&self, key: impl Into<Bytes>, operations: impl IntoIterator<Item = TypedOp>) -> Apply<'_> {
        Apply::new(self, key.into(), operations.into_iter().collect())
    }

    /// Adds `by`, which may be negative, to the counter `key` in a typed or register bucket. A new counter starts at 0.
    ///
    /// Returns the new value. Concurrent increments all count. In a typed bucket they may return the same value, so only
    /// a register's result is a unique id.
    ///
    /// # Errors
    /// The errors of [`Client::apply`]. If the operation itself fails, the value is unchanged, and the error is
    /// [`ErrorCode::WrongKind`] for a key of another type or [`ErrorCode::Invalid`] for any other
    /// [`TypedError`].
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: chinwag_client::Client) -> Result<(), chinwag_client::RequestError> {
    /// let visits = client.bucket("stats").increment("visits", 1).await?;
    /// println!("{visits} visits");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn increment(&self, key: impl Into<Bytes>, by: i64) -> Result<i64, RequestError> {
        self.apply_one(key.into(), TypedOp::Increment { field: None, by }).await
    }

    /// Adds `by` to a counter in the hash `key`, and returns its new value. A new field starts at 0.
    ///
    /// # Errors
    /// The errors of [`Client::increment`].
    pub async fn increment_field(
        &self,
        key: impl Into<Bytes>,
        field: impl Into<Bytes>,
        by: i64,
    ) -> Result<i64, RequestError> {
        self.apply_one(key.into(), TypedOp::Increment { field: Some(field.into()), by }).await
    }

    /// Adds `members` to the set `key`, and returns how many were new. An add wins over a concurrent removal.
    ///
    /// # Errors
    /// The errors of [`Client::increment`].
    pub async fn add_members(
        &self,
        key: impl Into<Bytes>,
        members: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<i64, RequestError> {
        self.apply_one(key.into(), TypedOp::AddMembers(members.into_iter().map(Into::into).collect())).await
    }

    /// Removes `members` from the set `key`, and returns how many were present.
    ///
    /// # Errors
    /// The errors of [`Client::increment`].
    pub async fn remove_members(
        &self,
        key: impl Into<Bytes>,
        members: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<i64, RequestError> {
        self.apply_one(key.into(), TypedOp::RemoveMembers(members.into_iter().map(Into::into).collect()))
            .await
    }

    /// Sets fields of the hash `key` from pairs of name and value, and returns how many fields were new.
    ///
    /// # Errors
    /// The errors of [`Client::increment`].
    pub async fn set_fields(
        &self,
        key: impl Into<Bytes>,
        fields: impl IntoIterator<Item = (impl Into<Bytes>, impl Into<Bytes>)>,
    ) -> Result<i64, RequestError> {
        let fields = fields.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        self.apply_one(key.into(), TypedOp::SetFields(fields)).await
    }

    /// Removes `fields` from the hash `key`, and returns how many were present. Concurrent increments of those
    /// fields are discarded.
    ///
    /// # Errors
    /// The errors of [`Client::increment`].
    pub async fn remove_fields(
        &self,
        key: impl Into<Bytes>,
        fields: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<i64, RequestError> {
        self.apply_one(key.into(), TypedOp::RemoveFields(fields.into_iter().map(Into::into).collect())).await
    }

    /// Returns true if the set `key` has the member `name`, or if the hash `key` has that field.
    ///
    /// # Errors
    /// The errors of [`Client::get`], and [`ErrorCode::WrongKind`] if the key holds a string or the bucket is not typed.
    pub async fn contains(
        &self,
        key: impl Into<Bytes>,
        name: impl Into<Bytes>,
    ) -> Result<bool, RequestError> {
        Ok(self.apply_one(key.into(), TypedOp::Contains(name.into())).await? == 1)
    }

    /// Returns the number of members of the set `key`, or of fields of the hash `key`. An absent key has none.
    ///
    /// # Errors
    /// The errors of [`Client::contains`].
    pub async fn count(&self, key: impl Into<Bytes>) -> Result<i64, RequestError> {
        self.apply_one(key.into(), TypedOp::Count).await
    }

    /// Changes the expiry of `key` in a typed or register bucket. Returns false if the key does not exist.
    ///
    /// # Errors
    /// The errors of [`Client::apply`].
    pub async fn expire(&self, key: impl Into<Bytes>, expiry: Expiry) -> Result<bool, RequestError> {
        Ok(self.apply_one(key.into(), TypedOp::Expire(expiry, Vec::new())).await? == 1)
    }

    async fn apply_one(&self, key: Bytes, operation: TypedOp) -> Result<i64, RequestError> {
        self.apply(key, [operation]).await?.integer()
    }
}

impl ApplyResult {
    /// Returns the reply to the first operation, which must be a count or the value of a counter.
    ///
    /// # Errors
    /// The operation's [`TypedError`] as described at [`Client::increment`], or [`RequestError::Protocol`] if
    /// the reply is not an integer.
    pub fn integer(&self) -> Result<i64, RequestError> {
        match self.replies.first().cloned().transpose()? {
            Some(TypedReply::Integer(integer)) => Ok(integer),
            _ => Err(RequestError::Protocol("the reply is not an integer".to_owned())),
        }
    }
}

impl From<TypedError> for RequestError {
    fn from(error: TypedError) -> Self {
        let code = match error {
            TypedError::WrongType { .. } | TypedError::Unsupported => ErrorCode::WrongKind,
            _ => ErrorCode::Invalid,
        };
        ErrorResponse { code, message: error.to_string(), hint: error.hint().map(str::to_owned) }.into()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::net::Ipv4Addr;
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use tokio::task::JoinSet;

    use super::*;
    use crate::client::failover::{RESEND_PAUSE, RESPONSE_GRACE};
    use crate::client::quic_config;
    use crate::{ClusterSecret, EndpointKind, TlsIdentity};

    /// Counts each request, and closes its connection without a response.
    async fn drop_requests(server: quinn::Endpoint, requests: Arc<AtomicUsize>) {
        while let Some(incoming) = server.accept().await {
            if let Ok(connection) = incoming.await
                && let Ok(_stream) = connection.accept_bi().await
            {
                requests.fetch_add(1, Relaxed);
                connection.close(0_u8.into(), b"");
            }
        }
    }

    #[tokio::test]
    async fn a_get_is_resent_after_a_lost_connection_and_an_unsent_write_changes_nothing() {
        let secret = ClusterSecret::from_bytes([1; 32]);
        let identity = |kind| TlsIdentity::mint(&secret, kind, [2; 32]).unwrap();
        let any_port = (Ipv4Addr::LOCALHOST, 0).into();
        let requests = Arc::new(AtomicUsize::new(0));
        let mut servers = JoinSet::new();
        let addresses = [(); 2].map(|()| {
            let tls = Arc::new(identity(EndpointKind::Member).quic_server().unwrap());
            let server = quinn::Endpoint::server(quinn::ServerConfig::with_crypto(tls), any_port).unwrap();
            servers.spawn(drop_requests(server.clone(), requests.clone()));
            server.local_addr().unwrap()
        });
        let config = quic_config(&identity(EndpointKind::Client)).unwrap();
        let client =
            Client::with_quic(quinn::Endpoint::client(any_port).unwrap(), config, &addresses).unwrap();

        client.get("key").await.unwrap_err();
        // A get fails over to the other node, and is then sent again after each pause.
        let pauses = (client.timeout + RESPONSE_GRACE).div_duration_f64(RESEND_PAUSE);
        let gets = requests.load(Relaxed);
        assert!((2.0..=2.0 + pauses).contains(&(gets as f64)), "{gets}");
        assert_matches!(client.increment("key", 1).await, Err(error) if error.nothing_changed());
    }
}
