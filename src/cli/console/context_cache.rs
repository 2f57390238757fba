//! What the console knows of the keys it has worked on: the context and the siblings of the last answer. Pure.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use chinwag_client::{Context, GetResult, PutResult, Sibling};

/// Most keys remembered; beyond it the one not touched for longest is forgotten.
const KEYS_MAX: usize = 1_000;

/// The last answer about each key.
#[derive(Debug, Default)]
pub(super) struct ContextCache {
    keys: BTreeMap<Bytes, CachedResponse>,
}

/// The last answer about one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CachedResponse {
    /// Covers what was seen. A context never goes bad: what it has not seen, it does not replace.
    pub(super) context: Context,
    /// What was read, or nothing after a write.
    pub(super) siblings: Vec<Sibling>,
    pub(super) source: ResponseSource,
    pub(super) at: Instant,
}

/// What kind of request the last answer was to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseSource {
    Read,
    Write,
}

impl CachedResponse {
    /// What a write says it has seen; `None` in a bucket in which no write says that.
    pub(super) fn context(&self) -> Option<Context> {
        Some(&self.context).filter(|context| !context.is_empty()).cloned()
    }
}

impl ContextCache {
    /// Takes note of a read.
    pub(super) fn record_read(&mut self, key: Bytes, value: &GetResult, now: Instant) {
        let (context, siblings) = (value.context.clone(), value.siblings.clone());
        self.insert(key, CachedResponse { context, siblings, source: ResponseSource::Read, at: now });
    }

    /// Takes note of a write; what it has replaced is no longer there to choose from.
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

    /// What is known of `key`.
    pub(super) fn get(&self, key: &Bytes) -> Option<&CachedResponse> {
        self.keys.get(key)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn get_result(context: &str) -> GetResult {
        let siblings = vec![Sibling { dot: (1, 1), value: "tea".into() }];
        GetResult {
            siblings,
            context: context.parse().unwrap(),
            metadata: None,
            waited: None,
            staleness: None,
        }
    }

    fn put_result(context: &str) -> PutResult {
        PutResult { context: context.parse().unwrap(), dot: (1, 2), replicas: vec![] }
    }

    #[test]
    fn latest_response_replaces_cached_one() {
        let (mut cache, now) = (ContextCache::default(), Instant::now());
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
        let (mut cache, start) = (ContextCache::default(), Instant::now());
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
