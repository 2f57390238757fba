//! The keys that the benchmarks preload.

use bytes::Bytes;
use chinwag_client::{Client, Consistency, RequestError};
use chinwag_load::{Arrivals, KeyChoice, Load, LoadGenerator, LoadSession, ValueContents};

/// The number of puts in flight while the keys are loaded.
const LOADERS: usize = 64;
/// The size of every value.
pub(crate) const VALUE_BYTES: usize = 100;

pub(crate) fn key(number: usize) -> String {
    format!("key-{number}")
}

/// Writes `keys` keys at consistency level `all`.
pub(crate) async fn preload(client: &Client, keys: usize) -> Result<(), RequestError> {
    let generator = LoadGenerator::new(Load {
        arrivals: Arrivals::Closed,
        keys,
        key_choice: KeyChoice::Uniform,
        reads: 0.0,
        value_bytes: VALUE_BYTES,
        value_contents: ValueContents::Independent,
        seed: 0,
    });
    let session = Session { client: client.consistency(Consistency::All) };
    generator.preload(vec![session; LOADERS]).await
}

#[derive(Debug, Clone)]
struct Session {
    client: Client,
}

impl LoadSession for Session {
    type Error = RequestError;

    async fn get(&mut self, number: usize) -> Result<(), RequestError> {
        self.client.get(key(number)).await.map(drop)
    }

    async fn put(&mut self, number: usize, value: Bytes) -> Result<(), RequestError> {
        self.client.put(key(number), value).await.map(drop)
    }
}
