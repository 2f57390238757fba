//! Measures the cost of authorization: compares clients that have a credential with clients that have the cluster
//! secret, whose requests need no grant.

use anyhow::{Context as _, Result};
use chinwag_client::auth::{CredentialKind, CredentialSettings};
use chinwag_client::{Client, ClientIdentity};

use crate::clusters::Cluster;
use crate::load::{LoadCase, preload, preload_through};
use crate::stores::{Connections, KEY_PREFIX};
use crate::table::ComparisonTable;

pub async fn run(table: ComparisonTable, keys: usize) -> Result<()> {
    let cluster = Cluster::chinwag().await?;
    // A get is the cheapest request, so the check has its largest share there.
    let case = LoadCase { keys, reads: 100, ..LoadCase::DEFAULT };
    println!("{} in flight, gets, {keys} keys", case.sessions);
    let mut loads = vec![("secret", preload(&cluster, case).await?)];
    for (name, grants) in [("1 grant", 1), ("100 grants", 100)] {
        let identity = create_credential(&cluster, grants).await?;
        let connect = |address: &_| Client::connect_as(&format!("{address}"), identity.clone());
        let clients = cluster.addresses.iter().map(connect).collect::<Result<_, _>>()?;
        loads.push((name, preload_through(&cluster, case, Connections::chinwag(clients, keys)).await?));
    }
    table.compare(&loads).await
}

/// Creates a credential with `grant_count` grants, of which only the last covers the workload's keys.
async fn create_credential(cluster: &Cluster, grant_count: usize) -> Result<ClientIdentity> {
    let name = format!("grants-{grant_count}");
    let prefixes = (1..grant_count).map(|tenant| format!("a{tenant}/")).chain([KEY_PREFIX.to_owned()]);
    let grants =
        prefixes.map(|prefix| format!("write:default/{prefix}").parse()).collect::<Result<_, _>>()?;
    let administrator = cluster.client(cluster.addresses[0])?;
    administrator.admin().set_role(&name, grants).await?;
    let settings = CredentialSettings { name: name.clone(), roles: [name.clone()].into(), lifetime: None };
    let (token, _) = administrator.admin().create_credential(settings, CredentialKind::Token).await?;
    cluster.token_identity(&name, &token.context("the credential has no token")?)
}
