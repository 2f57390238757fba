//! The placement of an experiment's keys: the partition and the primaries of each key.

use std::collections::BTreeMap;

use chinwag_client::{Client, RequestError};

/// The placement of each key, by key.
pub type Placements = BTreeMap<String, KeyPlacement>;

/// The placement of a key on the ring.
#[derive(Debug, Clone)]
pub struct KeyPlacement {
    /// The key's partition. Dots are unique only within a partition.
    pub partition: u16,
    /// The names of the key's primaries.
    pub owners: Vec<String>,
}

/// Returns the primaries of each key.
pub fn owners(placements: &Placements) -> BTreeMap<String, Vec<String>> {
    placements.iter().map(|(key, placement)| (key.clone(), placement.owners.clone())).collect()
}

/// Fetches the placement of each key from a chinwag cluster.
///
/// # Errors
/// The error of the first request that fails.
pub async fn fetch_placements(client: &Client, keys: &[String]) -> Result<Placements, RequestError> {
    let mut placements = BTreeMap::new();
    for key in keys {
        let location = client.locate(key.clone()).await?;
        placements
            .insert(key.clone(), KeyPlacement { partition: location.partition, owners: location.owners });
    }
    Ok(placements)
}
