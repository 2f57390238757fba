//! A watch and periodic listings that run alongside an experiment's workload, and the checks of their
//! invariants.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::{ChangeCursor, Client, Consistency, KeySelector, RequestError};
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{ConsistencyLevel, Operation, OperationKind, OperationOutcome};
use chinwag_history::invariants::{Invariant, InvariantViolation};
use chinwag_node::BucketKind;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::time::nanos;
use super::typed::flatten;

/// The pause between two listings, and after a failed request.
const PAUSE: Duration = Duration::from_millis(500);
/// The timeout of each request, and the longest wait of one poll of the watch.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The time that the watch and the listings have to show the final state.
const CATCH_UP: Duration = Duration::from_secs(20);

/// The values of each key that has at least one.
type BucketContents = BTreeMap<Bytes, BTreeSet<Bytes>>;

/// One watcher of all keys, and one client that lists them repeatedly. The watcher moves to the next node
/// after an error, and each listing goes to the next node.
#[derive(Debug)]
pub(super) struct Watchers {
    clients: Vec<Client>,
    kind: BucketKind,
    observed: Arc<Mutex<WatchObservations>>,
    tasks: JoinSet<()>,
}

#[derive(Debug, Default)]
struct WatchObservations {
    /// The result of applying all responses of the watch in order.
    mirror: BucketContents,
    listings: Vec<Listing>,
}

/// A listing whose pages were all complete. Times are nanoseconds since the history began.
#[derive(Debug)]
struct Listing {
    sent_ns: u64,
    done_ns: u64,
    keys: BTreeSet<Bytes>,
}

/// A node could not list or read all keys.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Request(#[from] RequestError),
    /// A page of the listing may lack keys, for the reason that the node gave.
    #[error("{0}")]
    IncompletePage(String),
}

impl Watchers {
    /// Starts the watch and the listings on a bucket of `kind`. The history began at `zero`.
    pub(super) fn start(clients: &BTreeMap<String, Client>, kind: BucketKind, zero: Instant) -> Self {
        let at_quorum = |client: &Client| client.consistency(Consistency::Quorum).with_timeout(TIMEOUT);
        let clients: Vec<Client> = clients.values().map(at_quorum).collect();
        let observed = Arc::<Mutex<WatchObservations>>::default();
        let mut tasks = JoinSet::new();
        tasks.spawn(watch(clients.clone(), observed.clone()));
        tasks.spawn(list_repeatedly(clients.clone(), observed.clone(), zero));
        Self { clients, kind, observed, tasks }
    }

    /// Stops the watch and the listings, and returns the violations. Call this after the workload has ended
    /// and the replicas have converged. `keys` are all keys of the workload. Quorum writes must be visible in
    /// listings that end by `strict_until_ns`.
    pub(super) async fn check(
        mut self,
        keys: &[String],
        compact_history: &CompactHistory,
        strict_until_ns: u64,
    ) -> Vec<InvariantViolation> {
        let deadline = Instant::now() + CATCH_UP;
        let mut violations = self.compare_final_state(keys).await;
        while !violations.is_empty() && Instant::now() < deadline {
            sleep(PAUSE).await;
            violations = self.compare_final_state(keys).await;
        }
        self.tasks.shutdown().await;
        let listings = std::mem::take(&mut self.observed.lock().listings);
        for (key, operations) in compact_history.by_key() {
            let contradiction = listings
                .iter()
                .find_map(|listing| listing.contradiction(key, &operations, self.kind, strict_until_ns));
            violations.extend(contradiction);
        }
        violations
    }

    /// Compares the watch and a listing with the values that reads return.
    async fn compare_final_state(&self, keys: &[String]) -> Vec<InvariantViolation> {
        let mut failure = String::new();
        for client in &self.clients {
            let (contents, listed) = match (self.read_all(client, keys).await, list(client).await) {
                (Ok(contents), Ok(listed)) => (contents, listed),
                (Err(error), _) | (_, Err(error)) => {
                    failure = error.to_string();
                    continue;
                }
            };
            let mirror = &self.observed.lock().mirror;
            let mut violations = Vec::new();
            for key in keys {
                let values = contents.get(key.as_bytes());
                if mirror.get(key.as_bytes()) != values {
                    let what = "the watch has not reported the key's final state".to_owned();
                    violations.push(violation(Invariant::WatchConverged, key, what));
                }
                if listed.contains(key.as_bytes()) != values.is_some() {
                    let what = if values.is_some() {
                        "omits a key that has a value"
                    } else {
                        "has a key without a value"
                    };
                    violations.push(violation(
                        Invariant::ListingComplete,
                        key,
                        format!("the final listing {what}"),
                    ));
                }
            }
            return violations;
        }
        vec![violation(
            Invariant::ListingComplete,
            "",
            format!("no node can list and read all keys: {failure}"),
        )]
    }

    async fn read_all(&self, client: &Client, keys: &[String]) -> Result<BucketContents, ReadError> {
        let mut contents = BucketContents::new();
        for key in keys {
            let values: Result<BTreeSet<Bytes>, RequestError> = match self.kind {
                BucketKind::Register => {
                    client.read(key.clone()).await.map(|found| found.map(|it| it.value).into_iter().collect())
                }
                BucketKind::Siblings | BucketKind::Lww => client
                    .strict(true)
                    .get(key.clone())
                    .await
                    .map(|found| found.siblings.into_iter().map(|sibling| sibling.value).collect()),
                BucketKind::Typed => client
                    .strict(true)
                    .get(key.clone())
                    .await
                    .map(|found| found.into_value().into_iter().flat_map(flatten).collect()),
            };
            let values = values?;
            contents.extend((!values.is_empty()).then(|| (Bytes::from(key.clone()), values)));
        }
        Ok(contents)
    }
}

impl Listing {
    /// Returns a violation if the operations on `key` prove that this listing is wrong about the key.
    fn contradiction(
        &self,
        key: &str,
        operations: &[Operation],
        kind: BucketKind,
        strict_until_ns: u64,
    ) -> Option<InvariantViolation> {
        let may_have_applied = |kind| {
            let is_applied = move |op: &&Operation| {
                op.kind == kind && !matches!(op.outcome, OperationOutcome::Rejected { .. })
            };
            operations.iter().filter(is_applied).filter(|op| op.sent < self.done_ns)
        };
        if self.keys.contains(key.as_bytes()) {
            let what = "a listing contains a key that was never written".to_owned();
            return may_have_applied(OperationKind::Put)
                .next()
                .is_none()
                .then(|| violation(Invariant::ListingComplete, key, what));
        }
        let is_visible = |put: &&Operation| {
            let is_at_quorum = kind.has_registers()
                || matches!(
                    put.level,
                    ConsistencyLevel::Quorum | ConsistencyLevel::EachQuorum | ConsistencyLevel::All
                );
            // With last-writer-wins, a delete from a clock that is ahead can win over a later put.
            let is_earlier = |delete: &Operation| {
                !kind.uses_timestamps() && delete.is_acknowledged_write() && delete.done < Some(put.sent)
            };
            let is_done = put.is_acknowledged_write() && put.done < Some(self.sent_ns);
            is_done && is_at_quorum && may_have_applied(OperationKind::Delete).all(is_earlier)
        };
        let put = may_have_applied(OperationKind::Put)
            .find(is_visible)
            .filter(|_| self.done_ns <= strict_until_ns)?;
        let what = "a complete listing omits a key whose write a quorum had already acknowledged".to_owned();
        Some(InvariantViolation {
            operations: vec![put.id],
            ..violation(Invariant::ListingComplete, key, what)
        })
    }
}

fn violation(invariant: Invariant, key: &str, description: String) -> InvariantViolation {
    InvariantViolation { invariant, key: key.to_owned(), operations: Vec::new(), description }
}

async fn watch(clients: Vec<Client>, observed: Arc<Mutex<WatchObservations>>) {
    let mut cursor = ChangeCursor::default();
    for client in clients.iter().cycle() {
        let mut watch = client.watch(KeySelector::Prefix(Bytes::new())).after(cursor.clone());
        while let Ok(changes) = watch.poll(TIMEOUT).await {
            let mirror = &mut observed.lock().mirror;
            if changes.is_reset {
                mirror.clear();
            }
            for entry in changes.entries {
                mirror.remove(&entry.key);
                if entry.exists() {
                    let elements = entry.collection().cloned().into_iter().flat_map(flatten);
                    mirror.insert(entry.key.clone(), entry.values().into_iter().chain(elements).collect());
                }
            }
            cursor = changes.cursor;
        }
        sleep(PAUSE).await;
    }
}

async fn list_repeatedly(clients: Vec<Client>, observed: Arc<Mutex<WatchObservations>>, zero: Instant) {
    for client in clients.iter().cycle() {
        let sent_ns = nanos(zero.elapsed());
        if let Ok(keys) = list(client).await {
            observed.lock().listings.push(Listing { sent_ns, done_ns: nanos(zero.elapsed()), keys });
        }
        sleep(PAUSE).await;
    }
}

/// Lists all keys.
async fn list(client: &Client) -> Result<BTreeSet<Bytes>, ReadError> {
    let mut keys = BTreeSet::new();
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let page = client.list(Bytes::new()).after(after).await?;
        if let Some(reason) = page.incomplete {
            return Err(ReadError::IncompletePage(reason));
        }
        keys.extend(page.keys);
        next = page.next;
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(id: u64, kind: OperationKind, sent: u64) -> Operation {
        Operation {
            sent,
            done: Some(sent + 5),
            outcome: OperationOutcome::Ok,
            ..Operation::new(id, 0, "a", kind, ConsistencyLevel::Quorum, "key")
        }
    }

    fn is_contradicted(is_listed: bool, operations: &[Operation]) -> bool {
        let listing = Listing {
            sent_ns: 100,
            done_ns: 110,
            keys: is_listed.then(|| Bytes::from("key")).into_iter().collect(),
        };
        listing.contradiction("key", operations, BucketKind::Siblings, u64::MAX).is_some()
    }

    #[test]
    fn a_listing_must_have_an_acknowledged_key_unless_it_may_be_deleted() {
        assert!(is_contradicted(false, &[write(1, OperationKind::Put, 10)]));
        assert!(is_contradicted(
            false,
            &[write(1, OperationKind::Delete, 10), write(2, OperationKind::Put, 20)]
        ));
        assert!(!is_contradicted(
            false,
            &[write(1, OperationKind::Put, 10), write(2, OperationKind::Delete, 108)]
        ));
        assert!(
            !is_contradicted(false, &[write(1, OperationKind::Put, 98)]),
            "the put was not acknowledged yet"
        );
    }

    #[test]
    fn a_listing_must_not_have_a_key_before_it_is_written() {
        assert!(is_contradicted(true, &[write(1, OperationKind::Put, 120)]));
        assert!(!is_contradicted(true, &[write(1, OperationKind::Put, 108)]));
    }
}
