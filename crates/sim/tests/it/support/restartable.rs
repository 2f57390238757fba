//! A test cluster whose nodes keep their addresses and disks across restarts.

use std::collections::BTreeMap;

use chinwag_client::Client;
use chinwag_client::wire::{DumpEntry, MemberState};
use chinwag_node::Config;
use chinwag_node::membership::Name;
use chinwag_sim::SimCluster;

use super::until;

pub(crate) struct RestartableCluster {
    pub(crate) nodes: SimCluster,
    /// The settings with which each node starts.
    pub(crate) configs: BTreeMap<String, Config>,
    clients: BTreeMap<String, Client>,
}

impl RestartableCluster {
    /// Starts nodes with the default settings as changed by `configure`. The first node is the seed.
    pub(crate) async fn start(names: &[&str], configure: impl Fn(&mut Config)) -> Self {
        let mut nodes = SimCluster::new(1);
        let mut configs = BTreeMap::new();
        for &name in names {
            let mut config = Config::new(Name::new(name).unwrap(), nodes.address(name));
            config.seeds = vec![nodes.address(names[0])];
            configure(&mut config);
            configs.insert(name.to_owned(), config);
        }
        let mut cluster = Self { clients: nodes.connect().unwrap(), nodes, configs };
        cluster.restart(names).await;
        cluster.nodes.node(names[0]).unwrap().init_cluster().await.unwrap();
        cluster.wait_until_stable().await;
        cluster
    }

    /// Starts further nodes with the settings of `a`, as changed by `configure`, and waits until `a` knows them.
    pub(crate) async fn add(&mut self, names: &[&str], configure: impl Fn(&mut Config)) {
        for &name in names {
            let mut config = Config {
                name: Name::new(name).unwrap(),
                listen: self.nodes.address(name),
                ..self.configs["a"].clone()
            };
            configure(&mut config);
            self.configs.insert(name.to_owned(), config);
        }
        self.restart(names).await;
        until("the new nodes are known", || {
            self.nodes.node("a").unwrap().alive_members().len() == self.nodes.running().count()
        })
        .await;
    }

    pub(crate) async fn restart(&mut self, names: &[&str]) {
        for &name in names {
            Box::pin(self.nodes.start(self.configs[name].clone())).await.unwrap();
        }
    }

    /// Returns a client that sends requests only to the node `name`.
    pub(crate) fn client(&self, name: &str) -> Client {
        self.clients[name].clone()
    }

    /// Returns the records and hints that one node stores.
    pub(crate) async fn dump(&self, name: &str) -> Vec<DumpEntry> {
        let mut entries = Vec::new();
        let mut after = None;
        loop {
            let page = self.client(name).admin().dump(after).await.unwrap();
            entries.extend(page.entries);
            after = page.next;
            if after.is_none() {
                return entries;
            }
        }
    }

    /// Waits until all nodes are alive members, and no partition is moving.
    pub(crate) async fn wait_until_stable(&self) {
        let size = self.configs.len();
        until("the ring is stable", || {
            self.nodes.running().all(|(_, node)| {
                node.alive_members().len() == size
                    && node.configuration().active_members().count() == size
                    && node.is_stable()
            })
        })
        .await;
    }

    pub(crate) async fn wait_until_down(&self, name: &str) {
        until("the crash is detected", || {
            self.nodes.running().all(|(_, node)| {
                node.members().iter().any(|it| it.name == name && it.state == MemberState::Down)
            })
        })
        .await;
    }
}
