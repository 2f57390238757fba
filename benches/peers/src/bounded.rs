//! Compares reads that have a maximum staleness with strict quorum reads, and with a Valkey primary's reads.

use std::time::Duration;

use anyhow::Result;
use chinwag_client::MaxStaleness;

use crate::clusters::Cluster;
use crate::load::{LoadCase, preload, preload_through};
use crate::stores::Connections;
use crate::table::ComparisonTable;

const BOUND: Duration = Duration::from_millis(500);

/// Each row's name, and the guarantee of its gets.
const GUARANTEES: [(&str, &str); 3] = [
    ("quorum_within_500ms", "a get reflects every write that was acknowledged more than 500 ms earlier"),
    ("strict_quorum", "a get reflects every acknowledged write"),
    ("Valkey primary", "a get reflects every acknowledged write, unless the primary has changed"),
];

pub async fn run(table: ComparisonTable, keys: usize) -> Result<()> {
    // Valkey does not sync its writes either.
    let [bounded, quorum] = [Cluster::chinwag_buffered().await?, Cluster::chinwag_buffered().await?];
    let valkey = Cluster::valkey().await?;
    for reads in [95, 100] {
        println!("64 in flight, {reads} % gets, {keys} keys of 100 bytes");
        let case = LoadCase { keys, reads, ..LoadCase::DEFAULT };
        let loads = [
            preload_through(&bounded, case, connect(&bounded, keys, BOUND.into())?).await?,
            preload_through(&quorum, case, connect(&quorum, keys, MaxStaleness::Off)?).await?,
            preload(&valkey, case).await?,
        ];
        table.compare(&Vec::from_iter(GUARANTEES.map(|(name, _)| name).into_iter().zip(loads))).await?;
    }
    GUARANTEES.iter().for_each(|(name, guarantee)| println!("{name}: {guarantee}"));
    Ok(())
}

/// Connects to each node, with strict quorums.
fn connect(cluster: &Cluster, keys: usize, max_staleness: MaxStaleness) -> Result<Connections> {
    let client = |&address| Ok(cluster.client(address)?.strict(true).max_staleness(max_staleness));
    Ok(Connections::chinwag(cluster.addresses.iter().map(client).collect::<Result<_>>()?, keys))
}
