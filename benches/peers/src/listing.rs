//! Compares the cost of listing a page of 1,000 keys in a small and a large bucket, each in its own cluster.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::clusters::Cluster;

const SMALL: usize = 10_000;
const PAGE: usize = 1000;
/// A prime stride, which spreads the writes and the requested pages over the whole bucket.
const STRIDE: usize = 2_147_483_647;

pub async fn run(large: usize, rounds: usize, time: Duration) -> Result<()> {
    let name = |key| format!("key{key:012}");
    let mut filled = Vec::new();
    for keys in [SMALL, large.max(SMALL)] {
        println!("putting {keys} keys");
        let cluster = Cluster::chinwag().await?;
        let client = cluster.client(cluster.addresses[0])?;
        for first in (0..keys).step_by(SMALL) {
            let puts =
                (first..keys).take(SMALL).map(|index| (name(index * STRIDE % keys), vec![7; 100], None));
            client.put_many(puts).await.into_iter().try_for_each(|it| it.map(drop))?;
        }
        filled.push((keys, cluster, client));
    }
    for round in 0..rounds {
        let mut costs = Vec::new();
        for (keys, cluster, client) in &filled {
            let cpu = cluster.cpu_time()?;
            let start = Instant::now();
            let mut pages = 0_u32;
            while start.elapsed() < time {
                let after = (pages as usize * rounds + round) * STRIDE % (keys - PAGE);
                let page = client.list("key").after(name(after)).await?;
                ensure!(
                    page.incomplete.is_none()
                        && page.keys.get(PAGE - 1).is_some_and(|last| *last == name(after + PAGE))
                );
                pages += 1;
            }
            let took = start.elapsed() / pages;
            let cpu = (cluster.cpu_time()? - cpu) / pages;
            print!("{keys} keys: {took:.2?} a page, {cpu:.2?} of server CPU; ");
            costs.push(cpu);
        }
        println!("CPU ratio: {:.2} x", costs[1].div_duration_f64(costs[0]));
    }
    Ok(())
}
