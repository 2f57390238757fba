//! Handlers that query several nodes individually: the request counters of all nodes, and the state of a key
//! on each of its replicas. The dashboard uses both.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_client::admin::BucketKind;
use chinwag_client::metrics::{Metric, MetricSample};
use chinwag_client::wire::{MemberInfo, MemberState};
use chinwag_client::{Client, GetResult, RequestError};
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

use super::call::{ApiCall, HandlerResult};
use super::keys::client_for;
use super::problem::Problem;
use super::response::json;
use crate::documents::format_dots;

/// The timeout for the request to each node.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The request counters of the cluster's nodes.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Activity {
    /// The nodes that responded, by name.
    nodes: BTreeMap<String, NodeCounters>,
}

/// The client requests that one node has coordinated since it started.
#[derive(Debug, Serialize, JsonSchema)]
struct NodeCounters {
    /// A number that increases when the node restarts, which resets its counters.
    generation: u64,
    /// The number of requests by type, such as `get`.
    requests: BTreeMap<String, u64>,
    /// The number of requests by outcome, such as `ok` or `unavailable`.
    outcomes: BTreeMap<String, u64>,
    /// The number of gets by staleness verdict: `fresh`, `stale`, `undecided` or `unverified`.
    reads: BTreeMap<String, u64>,
    /// A cumulative histogram: for each duration in seconds, the number of requests that took at most that
    /// long. The key `+Inf` counts all requests.
    latency: BTreeMap<String, u64>,
}

/// The replicas of a key.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct KeyReplicas {
    /// The key's partition.
    partition: u16,
    /// The kind of the key's bucket.
    kind: BucketKind,
    /// The key's primary replicas, in preference order.
    replicas: Vec<KeyReplica>,
    /// Whether two of the replicas that could be read have different siblings, set members or hash fields.
    values_differ: bool,
}

/// One replica of a key.
#[derive(Debug, Serialize, JsonSchema)]
struct KeyReplica {
    /// The node's name.
    name: String,
    /// The versions that the node stores. It is null if the node could not be read, and for a register.
    state: Option<ReplicaVersions>,
}

/// The versions of a key on one replica. Each dot has the form `ACTOR:COUNTER`.
#[derive(Debug, Serialize, JsonSchema)]
struct ReplicaVersions {
    /// The dots of the values. The elements of a set or a hash are not listed.
    siblings: Vec<String>,
    /// The dots of the tombstones and expired values.
    tombstones: Vec<String>,
    /// For each actor, the dot up to which the causal context covers all dots.
    version_vector: Vec<String>,
    /// The dots that the causal context covers beyond the version vector.
    extra_dots: Vec<String>,
}

impl NodeCounters {
    fn new(generation: u64, metrics: &[Metric]) -> Self {
        Self {
            generation,
            requests: sum_by_label(metrics, "chinwag_requests_total", "request"),
            outcomes: sum_by_label(metrics, "chinwag_requests_total", "outcome"),
            reads: sum_by_label(metrics, "chinwag_reads_total", "verdict"),
            latency: sum_by_label(metrics, "chinwag_request_duration_seconds", "le"),
        }
    }
}

impl ReplicaVersions {
    fn from_get(result: GetResult) -> Option<Self> {
        let metadata = result.metadata?;
        Some(Self {
            siblings: format_dots(result.siblings.iter().map(|sibling| sibling.dot).collect()),
            tombstones: format_dots(metadata.tombstones),
            version_vector: format_dots(metadata.vv),
            extra_dots: format_dots(metadata.dots),
        })
    }
}

pub(crate) async fn activity(call: ApiCall) -> HandlerResult {
    let members = call.client().members().await.map_err(Problem::from_read_error)?;
    let call = &call;
    let requests = members.iter().map(|member| async move {
        let metrics = query_node(call, member, |node| async move { node.metrics().await }).await?;
        Some((member.name.clone(), NodeCounters::new(member.generation, &metrics)))
    });
    Ok(json(&Activity { nodes: join_all(requests).await.into_iter().flatten().collect() }))
}

pub(crate) async fn replicas(call: ApiCall) -> HandlerResult {
    let key = &call.key()?;
    let (client, kind) = client_for(&call).await?;
    let location = client.locate(key.clone()).await.map_err(Problem::from_read_error)?;
    let members = &client.members().await.map_err(Problem::from_read_error)?;
    let call = &call;
    let read_locally = |node: Client| async move {
        node.bucket(call.bucket()).get(key.clone()).local(true).include_metadata(true).await
    };
    let requests = location.owners.iter().map(|name| async move {
        match members.iter().find(|member| member.name == *name) {
            Some(member) if !kind.has_registers() => query_node(call, member, read_locally).await,
            _ => None,
        }
    });
    let results = join_all(requests).await;
    let values_differ = have_different_values(results.iter().flatten());
    let states = results.into_iter().map(|result| result.and_then(ReplicaVersions::from_get));
    let replicas =
        location.owners.into_iter().zip(states).map(|(name, state)| KeyReplica { name, state }).collect();
    Ok(json(&KeyReplicas { partition: location.partition, kind, replicas, values_differ }))
}

fn have_different_values<'a>(results: impl Iterator<Item = &'a GetResult>) -> bool {
    let mut values =
        results.map(|result| (&result.siblings, &result.conflicting_deletes, &result.collection));
    values.next().is_some_and(|first| values.any(|other| other != first))
}

/// Sends `request` to `member`. Returns `None` if the member is down or the request fails.
async fn query_node<T, F: Future<Output = Result<T, RequestError>>>(
    call: &ApiCall,
    member: &MemberInfo,
    request: impl FnOnce(Client) -> F,
) -> Option<T> {
    if !matches!(member.state, MemberState::Alive | MemberState::Suspect) {
        return None;
    }
    let client = call.gateway.settings.register_client.on_behalf_of(call.principal.clone());
    let node = client.pinned_to(member.address)?.with_timeout(NODE_TIMEOUT);
    let response = request(node.clone()).await;
    node.close().await;
    response.ok()
}

/// Sums the samples of the metric `name` for each value of `label`, like `sum by` in PromQL.
fn sum_by_label(metrics: &[Metric], name: &str, label: &str) -> BTreeMap<String, u64> {
    let mut sums = BTreeMap::<String, u64>::new();
    let samples = metrics.iter().filter(|metric| metric.name == name).flat_map(|metric| &metric.samples);
    for MetricSample { labels, value } in samples {
        if let Some((_, group)) = labels.iter().find(|(key, _)| key == label) {
            let sum = sums.entry(group.clone()).or_default();
            *sum = sum.saturating_add(*value);
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use chinwag_client::typed::TypedValue;

    use super::*;

    #[test]
    fn replicas_differ_by_the_members_of_a_set_although_none_has_a_sibling() {
        let absent = || GetResult::new(Vec::new(), "AA".parse().unwrap());
        let set = |member: &'static str| {
            let mut result = absent();
            result.collection = Some(TypedValue::Set([member.into()].into()));
            result
        };
        assert!(!have_different_values([set("tea"), set("tea")].iter()));
        assert!(have_different_values([set("tea"), set("tea"), set("milk")].iter()));
        assert!(have_different_values([absent(), set("tea")].iter()));
    }
}
