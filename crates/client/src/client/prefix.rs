//! Lists or deletes all keys that begin with a prefix.

use bytes::Bytes;
use chinwag_protocol::auth::AnnouncedChange;
use chinwag_protocol::wire::ErrorResponse;
use futures_util::stream::{self, Stream, StreamExt as _, TryStreamExt as _};

use super::failover::repeat_while_transient;
use super::replace::KeyReplacer;
use super::{Client, RequestError};
use crate::window::Windowed;

/// The progress or the result of [`Client::delete_prefix`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PrefixDeletion {
    /// The number of keys that were deleted.
    pub deleted: u64,
    /// The number of registers that were kept, because another client changed them between the read and the delete.
    pub changed_meanwhile: u64,
}

impl Client {
    /// Deletes the keys of this client's bucket that begin with `prefix`, and records that in the contact node's audit log. An empty
    /// prefix selects all keys. `on_progress` is called after each key.
    ///
    /// The method lists the keys at the client's consistency level, and then reads and deletes each key with strict quorums. The
    /// deletion is not atomic, so a key that another client writes meanwhile may remain. The deletes are synced at the end, whatever
    /// the nodes' durability.
    ///
    /// # Errors
    /// [`RequestError`] if a request keeps failing for the client's timeout (5 s by default), or if a listing is incomplete.
    /// Some keys may have been deleted. The call is safe to repeat.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: chinwag_client::Client) -> Result<(), chinwag_client::RequestError> {
    /// let result = client.bucket("profiles").delete_prefix("user:42/", |_progress| ()).await?;
    /// println!("deleted {} keys", result.deleted);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn delete_prefix(
        &self,
        prefix: impl Into<Bytes>,
        mut on_progress: impl FnMut(PrefixDeletion),
    ) -> Result<PrefixDeletion, RequestError> {
        let prefix = prefix.into();
        let replacer = &KeyReplacer::new(self).await?;
        replacer.announce(AnnouncedChange::DeletePrefix, &prefix).await?;
        let delete = |key: Result<Bytes, RequestError>| async move {
            let key = key?;
            let current = replacer.read(&key).await?;
            if current.exists() { replacer.write(&key, &current, None, 0).await.map(Some) } else { Ok(None) }
        };
        let mut result = PrefixDeletion::default();
        let keys = self.list_all(prefix.clone()).map_ok(|keys| stream::iter(keys).map(Ok)).try_flatten();
        let mut deletes = Windowed::new(keys.map(delete));
        while let Some(is_deleted) = deletes.try_next().await? {
            result.deleted += u64::from(is_deleted == Some(true));
            result.changed_meanwhile += u64::from(is_deleted == Some(false));
            on_progress(result);
        }
        replacer.sync(&prefix).await?;
        Ok(result)
    }

    /// Lists all keys of this client's bucket that begin with `prefix`, in ascending order and one page at a time. Unlike
    /// [`list`](Self::list), the stream never yields a page that may lack keys.
    ///
    /// # Errors
    /// The stream ends with a [`RequestError`] if a page keeps failing or stays incomplete for the client's timeout (5 s by default).
    ///
    /// # Examples
    /// ```no_run
    /// # use futures_util::TryStreamExt as _;
    /// # async fn example(client: chinwag_client::Client) -> Result<(), chinwag_client::RequestError> {
    /// let keys = client.list_all("carts/").try_concat().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn list_all(&self, prefix: impl Into<Bytes>) -> impl Stream<Item = Result<Vec<Bytes>, RequestError>> {
        stream::try_unfold((prefix.into(), Some(Bytes::new())), move |(prefix, after)| async move {
            let Some(after) = after else { return Ok(None) };
            let (keys, next) = self.complete_page(&prefix, &after).await?;
            Ok(Some((keys, (prefix, next))))
        })
    }

    /// Lists one page of keys, and returns it with the start of the next page. Fails if the page may lack keys.
    async fn complete_page(
        &self,
        prefix: &Bytes,
        after: &Bytes,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), RequestError> {
        let list = || async move {
            let page = self.list(prefix.clone()).after(after.clone()).await?;
            match page.incomplete {
                Some(reason) => Err(ErrorResponse::unavailable(format!("cannot list all keys: {reason}"))
                    .with_hint("check which nodes are down with `chinwag cluster members`")
                    .into()),
                None => Ok((page.keys, page.next)),
            }
        };
        repeat_while_transient(self.timeout, list).await
    }
}
