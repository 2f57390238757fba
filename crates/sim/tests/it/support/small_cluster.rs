//! A cluster with few partitions and a manual clock, whose nodes can stop and return with their data.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::admin::{BucketKind, BucketSettings};
use chinwag_node::ReadRepair;
use chinwag_node::membership::Partitions;
use chinwag_node::storage::MemoryEngine;

use super::{ManualClock, TestNet, TestNode, client, quiet_config, until_converged};

pub(crate) struct SmallCluster {
    pub(crate) nodes: BTreeMap<char, TestNode>,
    pub(crate) engines: BTreeMap<char, Arc<MemoryEngine>>,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) net: Rc<TestNet>,
    partitions: u32,
    n: u8,
}

impl SmallCluster {
    /// Starts one node for each letter of `names`, with a clock that is `ahead_ms` ahead of the true time.
    /// There is no anti-entropy or read repair.
    pub(crate) async fn start(net: &Rc<TestNet>, names: &str, n: u8, partitions: u32, ahead_ms: i64) -> Self {
        let clock = ManualClock::off_by(ahead_ms);
        let mut cluster =
            Self { net: net.clone(), nodes: BTreeMap::new(), engines: BTreeMap::new(), clock, partitions, n };
        cluster.start_nodes(names).await;
        cluster
    }

    /// Starts or restarts nodes, and waits until the ring is stable.
    pub(crate) async fn start_nodes(&mut self, names: &str) {
        for name in names.chars() {
            let mut config = quiet_config(&name.to_string(), self.n, &Vec::from_iter(self.nodes.values()));
            config.parameters.partitions = Partitions::new(self.partitions).unwrap();
            config.repair.read_repair = ReadRepair::Off;
            let engine = Arc::new(self.engines.get(&name).map_or_else(MemoryEngine::new, |old| old.reopen()));
            self.engines.insert(name, engine.clone());
            self.nodes.insert(name, self.net.start_with_clock(config, engine, self.clock.clone()).await);
        }
        until_converged(&Vec::from_iter(self.nodes.values())).await;
    }

    pub(crate) async fn stop(&mut self, name: char) {
        self.nodes.remove(&name).unwrap().shutdown().await;
    }

    /// Returns a client of the first running node.
    pub(crate) fn client(&self) -> Client {
        client(self.nodes.values().next().unwrap()).with_timeout(Duration::from_secs(30))
    }

    /// Creates a bucket, and returns a client for it.
    pub(crate) async fn create(&self, name: &str, kind: BucketKind, n: Option<u8>) -> Client {
        let settings =
            BucketSettings { name: name.to_owned(), kind: Some(kind), n, ..BucketSettings::default() };
        self.client().admin().create_bucket(settings).await.unwrap();
        self.client().bucket(name)
    }
}

/// Returns the sorted values of a key.
pub(crate) async fn values(client: &Client, key: &str) -> Vec<String> {
    let siblings = client.get(key.to_owned()).await.unwrap().siblings;
    let mut values: Vec<_> =
        siblings.iter().map(|it| String::from_utf8_lossy(&it.value).into_owned()).collect();
    values.sort();
    values
}

/// Deletes a key of a siblings bucket.
pub(crate) async fn delete(client: &Client, key: &'static str) {
    let context = Some(client.get(key).await.unwrap().context).filter(|context| !context.is_empty());
    client.delete(key, context).await.unwrap();
}
