//! A cluster of chinwag's own that runs already: each member as clients ask it, with the experiment's keys apart from all
//! others. It refuses to know how the members were found, or who may ask them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chinwag_client::{Client, Consistency, Context, RequestError};
use futures_util::future::join_all;

use super::{Member, StoreError, member_fails};
use crate::history::{DataModel, Operation, OperationOutcome, RecordedDot, RecordedVersion};
use crate::lab::experiment::{Home, homes};
use crate::lab::target::{Guaranteed, Holdings, Target};
use crate::workload::name_of;

/// So many keys are looked at together.
const AT_ONCE: usize = 64;

/// One member. What comes before all keys is no part of their names in a history.
#[derive(Debug, Clone)]
pub(super) struct Running {
    client: Client,
    before_keys: String,
}

/// The members by name, each asked by a client of its own.
pub(super) fn attach(clients: BTreeMap<String, Client>, before_keys: &str) -> BTreeMap<String, Running> {
    let running = |client| Running { client, before_keys: before_keys.to_owned() };
    clients.into_iter().map(|(name, client)| (name, running(client))).collect()
}

impl Running {
    fn key(&self, key: &str) -> String {
        format!("{}{key}", self.before_keys)
    }

    async fn held(&self, key: &str) -> Option<BTreeSet<RecordedVersion>> {
        let value = self.client.get(self.key(key)).local(true).include_metadata(true).await.ok()?;
        let values = value.siblings.iter().map(|it| (it.dot, Some(name_of(&it.value))));
        let deleted = value.metadata.into_iter().flat_map(|it| it.tombstones).map(|dot| (dot, None));
        Some(
            values
                .chain(deleted)
                .map(|(dot, value)| RecordedVersion { value, dot: RecordedDot::from(dot) })
                .collect(),
        )
    }
}

impl Member for Running {
    const IS_CHINWAG: bool = true;

    /// Where the last writer wins a read gives no context, not even one of a key that nobody wrote.
    async fn model(members: &BTreeMap<String, Self>) -> Result<DataModel, StoreError> {
        let (name, member) = members.iter().next().expect("a store has members");
        let read = member.client.get(member.key("")).consistency(Consistency::One).await;
        let read = read.map_err(|error| member_fails(name, format!("answers no read: {error}")))?;
        Ok(if read.context.is_empty() { DataModel::Register } else { DataModel::Siblings })
    }

    async fn homes(
        members: &BTreeMap<String, Self>,
        keys: &[String],
    ) -> Result<BTreeMap<String, Home>, StoreError> {
        let (name, member) = members.iter().next().expect("a store has members");
        let placed: Vec<String> = keys.iter().map(|key| member.key(key)).collect();
        let found = homes(&member.client, &placed).await;
        let mut found = found.map_err(|error| member_fails(name, format!("places no keys: {error}")))?;
        let own = |(key, placed): (&String, &String)| {
            let mut home = found.remove(placed)?;
            // One that is down says nothing of what it holds.
            home.owners.retain(|owner| members.contains_key(owner));
            Some((key.clone(), home))
        };
        Ok(keys.iter().zip(&placed).filter_map(own).collect())
    }

    /// Nothing is there at first: no two experiments have keys that begin alike.
    async fn prepare(_: &BTreeMap<String, Self>, _: &BTreeMap<String, Home>) -> Result<(), StoreError> {
        Ok(())
    }

    async fn clear(
        members: &BTreeMap<String, Self>,
        homes: &BTreeMap<String, Home>,
    ) -> Result<(), StoreError> {
        let (name, Self { client, .. }) = members.iter().next().expect("a store has members");
        let delete = async |key: String| {
            let value = client.get(key.clone()).await?;
            if !value.siblings.is_empty() {
                client.delete(key, Some(value.context).filter(|context| !context.is_empty())).await?;
            }
            Ok::<_, RequestError>(())
        };
        for keys in homes.keys().collect::<Vec<_>>().chunks(AT_ONCE) {
            let deleted = join_all(keys.iter().map(|key| delete(members[name].key(key)))).await;
            let deleted: Result<(), _> = deleted.into_iter().collect();
            deleted.map_err(|error| member_fails(name, format!("does not let a key be deleted: {error}")))?;
        }
        Ok(())
    }
}

impl Target for Running {
    type Context = Context;

    async fn get(
        &self,
        operation: &mut Operation,
        timeout: Duration,
        session: Option<&mut Guaranteed>,
    ) -> Result<Context, OperationOutcome> {
        let key = self.key(&operation.key);
        let key = std::mem::replace(&mut operation.key, key);
        let got = Target::get(&self.client, operation, timeout, session).await;
        operation.key = key;
        got
    }

    async fn write(
        &self,
        operation: &mut Operation,
        value: Option<Vec<u8>>,
        basis: Option<(u64, Context)>,
        timeout: Duration,
        session: Option<&mut Guaranteed>,
    ) -> Result<Context, OperationOutcome> {
        let key = self.key(&operation.key);
        let key = std::mem::replace(&mut operation.key, key);
        let written = Target::write(&self.client, operation, value, basis, timeout, session).await;
        operation.key = key;
        written
    }

    async fn answers(&self) -> bool {
        self.client.answers().await
    }

    async fn holdings(&self, keys: &[String]) -> Option<Holdings> {
        let mut holdings = Holdings::new();
        for keys in keys.chunks(AT_ONCE) {
            let held = join_all(keys.iter().map(|key| self.held(key))).await;
            for (key, held) in keys.iter().zip(held) {
                holdings.insert(key.clone(), held?);
            }
        }
        Some(holdings)
    }
}
