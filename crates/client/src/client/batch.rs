//! Batches: independent requests that run concurrently, and one error that has all their results.

use std::fmt;
use std::future::IntoFuture;

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::{Client, GetResult, Put, PutResult, RequestError};
use crate::Context;
use crate::window::Windowed;

/// At least one request of a batch has failed. The other requests have taken effect.
#[derive(Debug)]
#[non_exhaustive]
pub struct BatchError<T, E = RequestError> {
    /// The result of each request, in the order of the batch.
    pub results: Vec<Result<T, E>>,
}

impl<T, E: fmt::Display> fmt::Display for BatchError<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut errors = self.results.iter().filter_map(|result| result.as_ref().err());
        write!(f, "{} of the batch's {} requests failed", errors.clone().count(), self.results.len())?;
        errors.next().map_or(Ok(()), |first| write!(f, ", the first with this error: {first}"))
    }
}

impl<T: fmt::Debug, E: std::error::Error> std::error::Error for BatchError<T, E> {}

/// Sends `requests` concurrently, and returns their results in order. The batch is not atomic.
///
/// Up to 32 reads or large writes are in flight at a time. Up to about 1,000 small writes are, if the cluster keeps up with them.
///
/// A request can be of any type and for any kind of bucket. It has its own options, and fails over to other nodes as it would alone.
///
/// # Errors
/// [`BatchError`], with the results of all requests, if any of them fails.
///
/// # Examples
/// ```no_run
/// # use std::time::Duration;
/// # use chinwag_client::batch;
/// # async fn example(client: chinwag_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let (cache, flags) = (client.bucket("cache"), client.bucket("flags"));
/// batch(["a", "b"].map(|key| cache.put(key, "page").ttl(Duration::from_secs(60)))).await?;
/// let registers = batch(["dark", "beta"].map(|key| flags.read(key))).await?;
/// # Ok(())
/// # }
/// ```
pub async fn batch<T, E>(
    requests: impl IntoIterator<Item = impl IntoFuture<Output = Result<T, E>>>,
) -> Result<Vec<T>, BatchError<T, E>> {
    let requests = Vec::from_iter(requests.into_iter().map(IntoFuture::into_future));
    let results: Vec<_> = Windowed::new(stream::iter(requests)).collect().await;
    if results.iter().all(Result::is_ok) {
        Ok(results.into_iter().flatten().collect())
    } else {
        Err(BatchError { results })
    }
}

impl Client {
    /// Reads `keys` as a [`batch`] of [gets](Self::get), with the client's consistency level and timeout.
    ///
    /// # Errors
    /// [`BatchError`] if any get fails.
    pub async fn get_many<K: Into<Bytes>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<GetResult>, BatchError<GetResult>> {
        batch(Vec::from_iter(keys.into_iter().map(|key| self.get(key)))).await
    }

    /// Writes values as a [`batch`] of [puts](Self::put), with the client's consistency level and timeout. Each item is a key, a value
    /// and an optional causal context. For other options, such as a time to live, pass the puts to [`batch`].
    ///
    /// # Errors
    /// [`BatchError`] if any put fails.
    pub async fn put_many<K: Into<Bytes>, V: Into<Bytes>>(
        &self,
        puts: impl IntoIterator<Item = (K, V, Option<Context>)>,
    ) -> Result<Vec<PutResult>, BatchError<PutResult>> {
        let put = |(key, value, context): (K, V, _)| Put::new(self, key.into(), Some(value.into()), context);
        batch(Vec::from_iter(puts.into_iter().map(put))).await
    }
}
