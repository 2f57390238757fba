//! The console's cache of causal contexts: for each key used, the context and siblings of the last response.
//! Performs no I/O.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use chinwag_client::{Context, GetResult, PutResult, Sibling};

/// The maximum number of cached keys. Beyond it, the least recently updated key is evicted.
const KEYS_MAX: usize = 1_000;

/// The last response for each key.
#[derive(Debug, Default)]
pub(super) struct ContextCache {
    keys: BTreeMap<Bytes, CachedResponse>,
}

/// The last response for one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CachedResponse {
    /// The response's causal context. A context never expires: a write replaces only the versions that its
    /// context covers.
    pub(super) context: Context,
    /// The siblings that were read; empty after a write.
    pub(super) siblings: Vec<Sibling>,
    pub(super) source: ResponseSource,
    pub(super) at: Instant,
}

/// The kind of request that produced a cached response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseSource {
    Read,
    Write,
}

impl CachedResponse {
    /// Returns the context to send with a write, or `None` if the bucket does not use contexts (LWW).
    pub(super) fn context(&self) -> Option<Context> {
        Some(&self.context).filter(|context| !context.is_empty()).cloned()
    }
}

impl ContextCache {
    /// Caches the result of a read.
    pub(super) fn record_read(&mut self, key: Bytes, value: &GetResult, now: Instant) {
        let context = value.context.clone();
        let siblings = value.siblings.clone();
        self.insert(key, CachedResponse { context, siblings, source: ResponseSource::Read, at: now });
    }

    /// Caches the result of a write. The siblings that the write replaced can no longer be chosen.
    pub(super) fn record_write(&mut self, key: Bytes, result: &PutResult, now: Instant) {
        let context = result.context.clone();
        self.insert(
            key,
            CachedResponse { context, siblings: Vec::new(), source: ResponseSource::Write, at: now },
        );
    }

    fn insert(&mut self, key: Bytes, cached: CachedResponse) {
        if self.keys.len() >= KEYS_MAX && !self.keys.contains_key(&key) {
            let oldest = self.keys.iter().min_by_key(|(_, cached)| cached.at).map(|(key, _)| key.clone());
            oldest.and_then(|key| self.keys.remove(&key));
        }
        self.keys.insert(key, cached);
    }

    /// Returns the last response for `key`, if it is cached.
    pub(super) fn get(&self, key: &Bytes) -> Option<&CachedResponse> {
        self.keys.get(key)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn get_result(context: &str) -> GetResult {
        let siblings = vec![Sibling { dot: (1, 1), written_at_ms: 0, value: "tea".into() }];
        GetResult::new(siblings, context.parse().unwrap())
    }

    fn put_result(context: &str) -> PutResult {
        PutResult::new(context.parse().unwrap(), (1, 2), vec![])
    }

    #[test]
    fn latest_response_replaces_cached_one() {
        let mut cache = ContextCache::default();
        let now = Instant::now();
        let key = Bytes::from_static(b"cart");
        assert_eq!(cache.get(&key), None);
        cache.record_read(key.clone(), &get_result("YQ"), now);
        cache.record_write(key.clone(), &put_result("Yg"), now);
        let cached = cache.get(&key).unwrap();
        assert_eq!((cached.context.to_string().as_str(), cached.source), ("Yg", ResponseSource::Write));
        assert!(cached.siblings.is_empty());
        cache.record_read(key.clone(), &get_result("Yw"), now);
        assert_eq!(cache.get(&key).unwrap().siblings.len(), 1);
    }

    #[test]
    fn least_recently_used_key_is_evicted() {
        let mut cache = ContextCache::default();
        let start = Instant::now();
        let key = |i: usize| Bytes::from(i.to_string());
        for i in 0..KEYS_MAX {
            cache.record_read(key(i), &get_result("YQ"), start + Duration::from_millis(i as u64));
        }
        let later = start + Duration::from_secs(60);
        cache.record_read(key(0), &get_result("YQ"), later);
        cache.record_read(key(KEYS_MAX), &get_result("YQ"), later);
        assert_eq!(cache.keys.len(), KEYS_MAX);
        assert!(cache.get(&key(0)).is_some() && cache.get(&key(1)).is_none());
    }
}
