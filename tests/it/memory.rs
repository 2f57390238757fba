//! Tests of a node's memory use.

use crate::cluster::TestCluster;
use crate::process::{resident_mib, satisfied, wait_until};

#[cfg(feature = "long")]
#[tokio::test]
async fn node_stays_within_its_memory_limit_with_more_data_than_memory() {
    let cluster = TestCluster::start(&["a"], &["--n", "1", "--memory", "192MiB"]).await;
    let client = cluster.client(&["a"]);
    let value = |key: u8| vec![key; 1 << 20];
    for key in 0..250 {
        // Writes are rejected or time out while memtable flushes are behind. A write that timed out may have
        // been stored, so each attempt replaces what it reads. Two siblings would exceed the key's size limit.
        let replace = async || {
            let context = client.get(key.to_string()).await?.context;
            client.put(key.to_string(), value(key)).context(context).await
        };
        wait_until("the node stores a value", async || replace().await.map_err(|it| it.to_string())).await;
    }
    for key in 0..250 {
        let get = async || client.get(key.to_string()).await.map_err(|it| it.to_string());
        assert!(wait_until("the node returns a value", get).await.siblings[0].value == value(key));
    }
    let rss_mib = || resident_mib(cluster.pid("a"), "VmRSS:").unwrap();
    wait_until("it is within its limit", async || satisfied(rss_mib() < 192, rss_mib())).await;
    // The manual allows for 25 % more than the limit if values approach 1 MiB.
    let peak_mib = resident_mib(cluster.pid("a"), "VmHWM:").unwrap();
    assert!(peak_mib <= 192 * 5 / 4, "the peak was {peak_mib} MiB");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn node_uses_huge_pages_only_once_it_has_requests() {
    let has_huge_pages = |pid: u32| {
        std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap().contains("THP_enabled:\t1")
    };
    let cluster = TestCluster::start(&["a"], &["--n", "1"]).await;
    assert!(!has_huge_pages(cluster.pid("a")));
    cluster.client(&["a"]).put("key", "value").await.unwrap();
    // The node inherits the setting of this process, and never overrides a prohibition.
    let inherited = has_huge_pages(std::process::id());
    let is_restored = async || satisfied(has_huge_pages(cluster.pid("a")) == inherited, "another setting");
    wait_until("the node restores the inherited setting", is_restored).await;
}
