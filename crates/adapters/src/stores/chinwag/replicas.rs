//! The measurement of lag in a chinwag cluster, on the nodes that own the run's key.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use chinwag_client::wire::MemberState;
use chinwag_client::{Client, RequestError};
use chinwag_history::history::OperationOutcome;
use chinwag_observer::experiment::OperationFailure;
use futures_util::future::select_ok;
use parking_lot::Mutex;

use super::delete;
use crate::error::ExternalStoreError;
use crate::stores::adapter::node_error;
use crate::stores::discovery::{LAG_KEY, highest_sequence};
use crate::stores::{Member, MemberRole, ReplicatedStore, StoreContext, Topology};

#[derive(Debug)]
pub(in crate::stores) struct ChinwagReplicas {
    key: String,
    /// A client that resolves the cluster's host names again when its node does not respond.
    contact: Client,
    /// A client for each node, and the address of that node if the client was created by a discovery.
    clients: Mutex<BTreeMap<String, (Option<SocketAddr>, Client)>>,
}

impl ChinwagReplicas {
    pub(in crate::stores) fn new(
        clients: &BTreeMap<String, Client>,
        contact: &Client,
        context: &StoreContext,
        timeout: Duration,
    ) -> Self {
        let clients =
            clients.iter().map(|(name, client)| (name.clone(), (None, client.clone().with_timeout(timeout))));
        Self {
            key: context.key_prefix() + LAG_KEY,
            contact: contact.clone().with_timeout(timeout),
            clients: Mutex::new(clients.collect()),
        }
    }

    fn client(&self, node: &str) -> Result<Client, OperationOutcome> {
        let client = self.clients.lock().get(node).map(|(_, client)| client.clone());
        client.ok_or_else(|| OperationOutcome::Rejected { reason: format!("{node} has left the cluster") })
    }

    /// Returns the first successful result of sending `request` through every known node and the contact.
    async fn ask_any<T>(
        &self,
        request: impl AsyncFn(&Client) -> Result<T, RequestError>,
    ) -> Result<(Client, T), ExternalStoreError> {
        let clients: Vec<Client> = self.clients.lock().values().map(|(_, client)| client.clone()).collect();
        let request = &request;
        let attempts = clients
            .into_iter()
            .chain([self.contact.clone()])
            .map(|client| Box::pin(async move { request(&client).await.map(|response| (client, response)) }));
        let first = select_ok(attempts).await.map(|(first, _others)| first);
        first.map_err(|error| node_error("every node", format!("failed to respond: {error}")))
    }
}

impl ReplicatedStore for ChinwagReplicas {
    async fn discover(&self, _known: &[String]) -> Result<Topology, ExternalStoreError> {
        let describe =
            async |client: &Client| tokio::try_join!(client.members(), client.locate(self.key.clone()));
        let (template, (nodes, location)) = self.ask_any(describe).await?;
        let mut clients = self.clients.lock();
        let mut owners = BTreeMap::new();
        let mut members = Vec::new();
        for node in nodes.iter().filter(|node| location.owners.contains(&node.name)) {
            let existing =
                clients.get(&node.name).filter(|(address, _)| address.is_none_or(|it| it == node.address));
            let client =
                existing.map(|(_, client)| client.clone()).or_else(|| template.pinned_to(node.address));
            owners.extend(client.map(|client| (node.name.clone(), (Some(node.address), client))));
            let role = match node.state {
                MemberState::Alive => Ok(MemberRole::Peer),
                state => Err(format!("the node is {state}")),
            };
            members.push(Member::new(&node.name, role));
        }
        if !owners.is_empty() {
            *clients = owners;
        }
        Ok(Topology::new(members))
    }

    async fn write(&self, node: &str, _shard: &str, sequence: u64) -> Result<(), OperationOutcome> {
        let client = self.client(node)?;
        // Without a context, siblings would accumulate.
        let previous = client.get(self.key.clone()).local(true).await.map_err(to_outcome)?;
        let mut put = client.put(self.key.clone(), sequence.to_string());
        if !previous.context.is_empty() {
            put = put.context(previous.context);
        }
        put.await.map(drop).map_err(to_outcome)
    }

    async fn read(&self, node: &str, _shard: &str) -> Result<u64, OperationOutcome> {
        let value = self.client(node)?.get(self.key.clone()).local(true).await.map_err(to_outcome)?;
        highest_sequence(value.siblings.iter().map(|sibling| &sibling.value))
    }

    async fn close(&self) -> Result<(), ExternalStoreError> {
        self.ask_any(async |client| delete(client, self.key.clone()).await).await.map(drop)
    }
}

fn to_outcome(error: RequestError) -> OperationOutcome {
    OperationFailure::from(error).outcome
}
