//! Nodes start on copies of the data directories of a running cluster. The hosts `a`, `b` and `c` run the originals,
//! and `A`, `B` and `C` run the copies.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::Consistency::{All, One, Quorum};
use chinwag_client::admin::BucketSettings;
use chinwag_fuzz_net::NodeSelector;
use chinwag_node::membership::Partitions;
use chinwag_node::{Config, NodeFailure};
use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};

use crate::support::{TestDisk, TestNet, TestNode, poll_until, quiet_config, until_converged};

const SECOND: Duration = Duration::from_secs(1);

struct Hosts {
    net: Rc<TestNet>,
    nodes: BTreeMap<char, TestNode>,
    disks: BTreeMap<char, Arc<TestDisk>>,
}

fn address(host: char) -> SocketAddr {
    ([10, 0, 0, u8::try_from(host).unwrap()], 7000).into()
}

impl Hosts {
    /// Starts the original cluster, writes the key `original`, and copies all data directories.
    async fn new() -> Self {
        let mut hosts = Self { net: TestNet::new(), nodes: BTreeMap::new(), disks: BTreeMap::new() };
        hosts.start("abc", "a").await;
        hosts.nodes[&'a'].init_cluster().await.unwrap();
        hosts.until_converged("abc").await;
        hosts.client('a').put("original", "value").consistency(All).await.unwrap();
        sleep(2 * SECOND).await;
        for host in "abc".chars() {
            hosts.disks.insert(host.to_ascii_uppercase(), hosts.disks[&host].snapshot());
        }
        hosts
    }

    async fn start(&mut self, hosts: &str, seeds: &str) {
        for host in hosts.chars() {
            self.start_with(host, seeds, |_| ()).await;
        }
    }

    async fn start_with(&mut self, host: char, seeds: &str, configure: impl FnOnce(&mut Config)) {
        let mut config = quiet_config(&host.to_ascii_lowercase().to_string(), 3, &[]);
        config.listen = address(host);
        config.seeds = seeds.chars().map(address).collect();
        config.parameters.partitions = Partitions::new(1).unwrap();
        config.repair.anti_entropy = Config::new(config.name.clone(), config.listen).repair.anti_entropy;
        configure(&mut config);
        let disk = self.disks.entry(host).or_default();
        *disk = disk.reopen();
        let node = self.net.start_on(&host.to_string(), config, disk.engine()).await;
        self.nodes.insert(host, node);
    }

    /// Kills nodes, so that they cannot close their connections.
    async fn crash(&mut self, hosts: &str) {
        for host in hosts.chars() {
            self.net.faults().unplug(&host.to_string());
            self.nodes.remove(&host).unwrap().crash().await;
            // QUIC releases the port after the closed connections have drained.
            sleep(SECOND).await;
            self.net.faults().plug(&host.to_string());
        }
    }

    fn partition(&self, sides: [&str; 2]) {
        self.net.faults().partition(sides.map(|side| side.chars().map(String::from)));
    }

    fn client(&self, host: char) -> Client {
        Client::in_process(self.nodes[&host].in_process())
    }

    async fn until_converged(&self, hosts: &str) {
        until_converged(&Vec::from_iter(hosts.chars().map(|host| &self.nodes[&host]))).await;
    }

    /// Writes the key `copy` and tries to create a bucket through each of `hosts`, for `seconds`.
    async fn write_through(&self, hosts: &str, seconds: u32) {
        for _ in 0..seconds {
            for client in hosts.chars().map(|host| self.client(host)) {
                let operator = client.clone();
                let bucket = BucketSettings { name: "copy".to_owned(), ..BucketSettings::default() };
                tokio::spawn(async move { operator.admin().create_bucket(bucket).await.ok() });
                tokio::spawn(async move { client.put("copy", "value").consistency(One).await.ok() });
            }
            sleep(SECOND).await;
        }
    }

    /// Returns the hosts whose nodes have failed since the last call, and asserts that each names the copy as the cause.
    fn refused(&self) -> String {
        let failures =
            self.nodes.iter().filter_map(|(host, node)| Some((*host, node.failure().now_or_never()?)));
        let check = |(host, failure): (char, NodeFailure)| {
            assert!(failure.to_string().contains("is a copy of the other"), "{host}: {failure}");
            assert!(failure.hint().unwrap().contains("its own cluster secret"), "{failure:?}");
            host
        };
        failures.map(check).collect()
    }

    /// Asserts that the originals on `hosts` know only each other, and have neither the key nor the bucket of a copy.
    async fn assert_untouched(&self, hosts: &str) {
        for host in hosts.chars() {
            let node = &self.nodes[&host];
            assert_eq!(
                Vec::from_iter(node.members().iter().map(|it| it.address)),
                ['a', 'b', 'c'].map(address)
            );
            assert!(node.configuration().buckets().iter().all(|it| it.name != "copy"), "{host}");
            for (key, values) in [("original", 1), ("copy", 0)] {
                let level = if hosts.len() == 3 { All } else { Quorum };
                let read = self.client(host).get(key).consistency(level).await.unwrap();
                assert_eq!(read.siblings.len(), values, "{key} at {host}");
            }
        }
    }

    /// Lets the copies form a cluster with writes of its own, while they cannot reach the originals.
    async fn start_isolated_copies(&mut self, seeds: &str) {
        self.partition(["abc", "ABC"]);
        self.start("ABC", seeds).await;
        self.until_converged("ABC").await;
        self.write_through("A", 2).await;
        assert_eq!(self.client('B').get("copy").await.unwrap().siblings.len(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn copies_of_running_members_are_refused_and_none_of_their_writes_enters() {
    for (copies, seeds) in [("B", ""), ("ABC", "Ab"), ("ABC", "A")] {
        let mut hosts = Hosts::new().await;
        hosts.start(copies, seeds).await;
        hosts.write_through(copies, 4).await;
        assert_eq!(hosts.refused(), copies);
        hosts.assert_untouched("abc").await;
    }
}

#[tokio::test(start_paused = true)]
async fn copy_that_advertises_the_address_of_its_original_is_refused() {
    let mut hosts = Hosts::new().await;
    hosts.start_with('B', "a", |config| config.advertise = Some(address('b'))).await;
    hosts.write_through("B", 4).await;
    assert_eq!(hosts.refused(), "B");
    hosts.assert_untouched("abc").await;
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn copied_cluster_is_refused_when_it_meets_the_original_whichever_started_last() {
    // An older copy cannot tell that it is the copy, so it keeps running without contact to the original.
    for (restarted, stopped) in [("", "ABC"), ("abc", "")] {
        let mut hosts = Hosts::new().await;
        hosts.start_isolated_copies("Ab").await;
        hosts.crash(restarted).await;
        hosts.start(restarted, "a").await;
        hosts.until_converged("abc").await;
        hosts.net.faults().heal();
        sleep(22 * SECOND).await;
        assert_eq!(hosts.refused(), stopped);
        hosts.assert_untouched("abc").await;
    }
}

#[tokio::test(start_paused = true)]
async fn copied_cluster_is_refused_again_after_a_restart() {
    let mut hosts = Hosts::new().await;
    hosts.start_isolated_copies("Ab").await;
    for _ in 0..2 {
        hosts.net.faults().heal();
        sleep(22 * SECOND).await;
        assert_eq!(hosts.refused(), "ABC");
        hosts.crash("ABC").await;
        hosts.partition(["abc", "ABC"]);
        hosts.start("ABC", "Ab").await;
        hosts.until_converged("ABC").await;
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn original_keeps_running_if_one_of_its_seeds_leads_to_an_older_or_a_newer_copy() {
    for is_copy_older in [false, true] {
        let mut hosts = Hosts::new().await;
        if is_copy_older {
            hosts.start_isolated_copies("A").await;
        }
        hosts.crash("b").await;
        hosts.start("b", "aA").await;
        hosts.until_converged("abc").await;
        if !is_copy_older {
            hosts.start_isolated_copies("A").await;
        }
        hosts.net.faults().heal();
        sleep(30 * SECOND).await;
        assert!(!hosts.refused().contains(char::is_lowercase));
        hosts.assert_untouched("abc").await;
    }
}

/// The copies refuse the restarted node at once, whereas its peers first ping its previous address.
#[tokio::test(start_paused = true)]
async fn member_that_restarts_at_a_new_address_keeps_running_if_a_seed_leads_to_a_copied_cluster() {
    let mut hosts = Hosts::new().await;
    hosts.start_isolated_copies("A").await;
    hosts.crash("c").await;
    hosts.net.faults().heal();
    let [originals, copies] = ["ab", "ABC"].map(|side| NodeSelector::nodes(side.chars().map(String::from)));
    hosts.net.faults().block(&originals, &copies);
    hosts.net.faults().block(&copies, &originals);
    hosts.start_with('c', "Aa", |config| config.listen = address('x')).await;
    sleep(30 * SECOND).await;
    assert!(!hosts.refused().contains('c'));
    hosts.until_converged("abc").await;
}

/// The copy reaches only `d`, which hears of the original first.
#[tokio::test(start_paused = true)]
async fn new_node_with_a_copy_among_its_seeds_takes_no_data_from_it() {
    let mut hosts = Hosts::new().await;
    let isolate_copy = |hosts: &Hosts, others: &str| {
        let [others, copy] = [others, "C"].map(|side| NodeSelector::nodes(side.chars().map(String::from)));
        hosts.net.faults().heal();
        hosts.net.faults().block(&others, &copy);
        hosts.net.faults().block(&copy, &others);
    };
    isolate_copy(&hosts, "abcd");
    hosts.start("C", "").await;
    hosts.write_through("C", 2).await;
    hosts.start("d", "aC").await;
    sleep(SECOND / 10).await;
    isolate_copy(&hosts, "abc");
    hosts.write_through("C", 30).await;
    assert!(!hosts.refused().contains(char::is_lowercase));
    let copy = hosts.client('d').get("copy").consistency(All).await.unwrap();
    assert_eq!(copy.siblings, []);
}

#[tokio::test(start_paused = true)]
async fn copy_of_a_crashed_member_does_not_bring_the_other_copies_in() {
    let mut hosts = Hosts::new().await;
    hosts.start_isolated_copies("Ab").await;
    hosts.crash("c").await;
    hosts.net.faults().heal();
    sleep(15 * SECOND).await;
    assert_eq!(hosts.refused(), "AB");
    hosts.assert_untouched("ab").await;
}

#[tokio::test(start_paused = true)]
async fn copy_at_the_address_of_a_crashed_member_stops_no_original() {
    let mut hosts = Hosts::new().await;
    hosts.crash("c").await;
    sleep(12 * SECOND).await;
    hosts.partition(["ab", "ABC"]);
    hosts.start("AC", "A").await;
    hosts.start_with('B', "A", |config| config.listen = address('c')).await;
    hosts.until_converged("ABC").await;
    hosts.write_through("A", 2).await;
    hosts.net.faults().heal();
    sleep(20 * SECOND).await;
    assert_eq!(hosts.refused(), "");
    hosts.assert_untouched("ab").await;
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn exactly_one_process_stops_when_a_copy_meets_an_original_that_was_unreachable() {
    // An original that has kept a peer wins.
    for (sides, refused, rest) in [(["ab", "Ac"], "A", "abc"), (["a", "Abc"], "a", "Abc")] {
        let mut hosts = Hosts::new().await;
        hosts.partition(sides);
        hosts.start("A", "c").await;
        sleep(15 * SECOND).await;
        assert_eq!(hosts.refused(), "");
        hosts.net.faults().heal();
        sleep(22 * SECOND).await;
        assert_eq!(hosts.refused(), refused);
        hosts.until_converged(rest).await;
        hosts.client('b').put("later", "value").consistency(All).strict(true).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn restart_takes_at_most_two_seconds_longer_at_a_new_address() {
    let mut hosts = Hosts::new().await;
    // The last case swaps the addresses of two nodes.
    for (restarted, addresses, limit) in
        [("c", "c", SECOND / 10), ("c", "x", 2 * SECOND), ("bc", "xb", 2 * SECOND)]
    {
        hosts.crash(restarted).await;
        let began = Instant::now();
        for (host, listen) in restarted.chars().zip(addresses.chars().map(address)) {
            hosts.start_with(host, "a", |config| config.listen = listen).await;
        }
        let client = hosts.client('c');
        poll_until("a strict read succeeds", async || {
            client.get("original").consistency(All).strict(true).await.is_ok()
        })
        .await;
        assert!(began.elapsed() < limit, "{addresses}: {:?}", began.elapsed());
        hosts.until_converged("abc").await;
    }
    assert_eq!(hosts.refused(), "");
}
