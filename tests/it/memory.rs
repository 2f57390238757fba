//! Tests of a node's memory use.

use crate::cluster::TestCluster;
use crate::process::{resident_mib, satisfied, wait_until};

#[tokio::test]
async fn node_stays_within_its_memory_limit_with_more_data_than_memory() {
    let cluster = TestCluster::start(&["a"], &["--n", "1", "--memory", "192MiB"]).await;
    let client = cluster.client(&["a"]);
    let value = |key: u8| vec![key; 1 << 20];
    for key in 0..250 {
        // The node rejects writes while memtable flushes are behind, so retry.
        let put =
            async || client.put(key.to_string(), value(key)).await.map(drop).map_err(|it| it.to_string());
        wait_until("it takes a value", put).await;
    }
    for key in 0..250 {
        assert!(client.get(key.to_string()).await.unwrap().siblings[0].value == value(key));
    }
    let rss_mib = || resident_mib(cluster.pid("a"), "VmRSS:").unwrap();
    wait_until("it is within its limit", async || satisfied(rss_mib() < 192, rss_mib())).await;
}
