//! Tests of the read policies of buckets: the fan-out, speculative retries and blocking read repair.

use std::time::Duration;

use chinwag_client::Consistency::{All, One, Quorum};
use chinwag_client::admin::{BucketSettings, ReadFanout, ReadRepair};
use chinwag_fuzz_net::NodeSelector;
use chinwag_safety::SafetyRule;
use tokio::time::{Instant, sleep};

use super::assert_rules_needed;
use super::test_cluster::{ALL, ScriptedCluster};

impl ScriptedCluster {
    async fn set_read_policy(&self, fanout: ReadFanout, repair: ReadRepair) {
        let settings = BucketSettings {
            name: "default".to_owned(),
            read_fanout: Some(fanout),
            read_repair: Some(repair),
            ..BucketSettings::default()
        };
        self.client('1').admin().set_bucket(settings).await.unwrap();
        self.partition_only("", "").await;
    }

    /// Writes a version that only `a` stores. All nodes run again afterwards.
    async fn put_only_on_a(&mut self) {
        self.crash("bc").await;
        assert!(self.put('a', One).await);
        self.start("bc").await;
        assert!(!self.stores_key('b').await && !self.stores_key('c').await);
    }

    async fn stores_key(&self, node: char) -> bool {
        !self.client(node).get("key").local(true).await.unwrap().siblings.is_empty()
    }

    /// Gives the link between `a` and `b` a round trip of 20 ms instead of 4 ms, and lets `a` measure it.
    async fn move_b_away(&self) {
        let [a, b] = ["a", "b"].map(|name| NodeSelector::nodes([name.to_owned()]));
        for (from, to) in [(&a, &b), (&b, &a)] {
            self.nodes.network().set_links(from, to, toml::from_str("latency = '10ms'").unwrap());
        }
        for index in 0..20 {
            self.client('a').put(format!("other{index}"), "value").consistency(All).await.unwrap();
        }
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn get_reaches_and_repairs_the_distant_replica_only_if_it_is_sent_to_all() {
    for (fanout, is_repaired) in [(ReadFanout::Nearest, false), (ReadFanout::All, true)] {
        let mut cluster = ScriptedCluster::new(false).await;
        cluster.set_read_policy(fanout, ReadRepair::Background).await;
        cluster.put_only_on_a().await;
        cluster.move_b_away().await;
        assert_eq!(cluster.finds('a', Quorum).await, Some(true));
        sleep(Duration::from_secs(1)).await;
        assert_eq!([cluster.stores_key('c').await, cluster.stores_key('b').await], [true, is_repaired]);
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn silent_replica_costs_the_retry_delay_and_the_round_trip_to_the_next_one() {
    let cluster = ScriptedCluster::new(false).await;
    cluster.set_read_policy(ReadFanout::Nearest, ReadRepair::Off).await;
    cluster.move_b_away().await;
    assert!(cluster.put('a', All).await);
    let get_ms = async || {
        let began = Instant::now();
        assert_eq!(cluster.finds('a', Quorum).await, Some(true));
        began.elapsed().as_millis()
    };
    let normal = get_ms().await;
    cluster.partition("a", "c");
    // Timers have a resolution of a millisecond.
    assert!((get_ms().await - normal).abs_diff(50 + 20 - 4) <= 2);
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn blocking_read_repair_makes_strict_quorum_reads_monotonic() {
    for fanout in ReadFanout::ALL {
        for (repair, is_monotonic) in [(ReadRepair::Off, false), (ReadRepair::Blocking, true)] {
            let mut cluster = ScriptedCluster::new(false).await;
            cluster.set_read_policy(fanout, repair).await;
            cluster.put_only_on_a().await;
            assert_eq!(cluster.finds('a', Quorum).await, Some(true));
            cluster.partition("a", ALL);
            assert_eq!(cluster.finds('c', Quorum).await, Some(is_monotonic), "{fanout}, {repair}");
        }
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn blocking_read_repair_replaces_a_replica_that_cannot_write_and_fails_if_none_can() {
    let mut cluster = ScriptedCluster::new(false).await;
    cluster.set_read_policy(ReadFanout::Nearest, ReadRepair::Blocking).await;
    cluster.put_only_on_a().await;
    cluster.move_b_away().await;
    cluster.freeze_disks("bc");
    let error = cluster.client('a').get("key").await.unwrap_err().to_string();
    assert!(error.contains("blocking read repair failed: 1 of 2 required replicas"), "{error}");
    cluster.freeze_disks("c");
    cluster.partition_only("", "").await;
    assert_eq!(cluster.finds('a', Quorum).await, Some(true));
    assert!(cluster.stores_key('b').await);
}

#[cfg(feature = "long")]
#[test]
fn blocking_read_repair_reaches_the_new_replicas_during_a_move() {
    assert_rules_needed(&[SafetyRule::RepairJointQuorum], async |cluster| {
        cluster.set_read_policy(ReadFanout::All, ReadRepair::Blocking).await;
        cluster.begin_to_leave("a").await;
        cluster.partition("ab", "cd");
        sleep(Duration::from_secs(30)).await;
        assert!(cluster.put('b', One).await);
        let was_found = cluster.finds('b', Quorum).await == Some(true);
        cluster.partition_only("ab", "cd").await;
        was_found && cluster.misses('c', Quorum).await
    });
}
