//! The conformance test, which finds the mistakes of an adapter that would falsify measurements.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::FaultTable;
use chinwag_history::history::{ConsistencyLevel, DataModel};
use chinwag_observer::workload::{make_value, value_name};
use futures_util::future::try_join_all;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::AdapterProgram;
use super::connection::AdapterConnection;
use super::messages::{AdapterRequest, AdapterResponse, KeyRequest, ResponseStatus, ValuesResponse};
use crate::error::ExternalStoreError;
use crate::stores::plan::StorePlan;
use crate::stores::url::StoreUrl;

mod proxy;

use proxy::{LARGE_VALUE_BYTES, ProxyState, ReplyFault};

/// The timeout of a request that is expected to succeed.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a request whose reply is withheld.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long after a request's timeout the test still waits for the adapter's response.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);
/// How long a write may take to reach every node.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of keys or reads with which a check looks for a mistake that occurs only sometimes.
const REPETITIONS: usize = 16;

/// The result of one check of the conformance test.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ConformanceResult {
    /// The level of reads.
    pub read_level: ConsistencyLevel,
    /// The level of writes.
    pub write_level: ConsistencyLevel,
    /// The name of the check, such as `lost-reply`.
    pub check: &'static str,
    /// The verdict.
    #[serde(flatten)]
    pub verdict: ConformanceVerdict,
}

/// The verdict of a conformance check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "verdict", rename_all = "snake_case")]
pub enum ConformanceVerdict {
    /// The adapter behaved correctly.
    Passed,
    /// The check could not create the situation that it tests.
    Undecided {
        /// The reason why the situation did not occur.
        reason: String,
    },
    /// The adapter made a mistake.
    Failed {
        /// A description of the mistake.
        reason: String,
        /// A suggested correction.
        hint: Option<String>,
    },
}

use ConformanceVerdict::{Failed, Passed, Undecided};

/// A check ends early with any verdict other than `Passed`.
type CheckResult<T = ()> = Result<T, ConformanceVerdict>;

fn undecided(reason: impl Into<String>) -> ConformanceVerdict {
    Undecided { reason: reason.into() }
}

fn failed(reason: impl Into<String>) -> ConformanceVerdict {
    Failed { reason: reason.into(), hint: None }
}

fn failed_with_hint(reason: impl Into<String>, hint: &str) -> ConformanceVerdict {
    Failed { reason: reason.into(), hint: Some(hint.to_owned()) }
}

impl AdapterProgram {
    /// Opens the store behind proxies, and runs all checks at the first levels of `plan`.
    pub(in crate::stores) async fn test(
        &self,
        connection: &Arc<AdapterConnection>,
        url: Option<&StoreUrl>,
        plan: &StorePlan,
        on_result: &mut dyn FnMut(ConformanceResult),
    ) -> Result<(), ExternalStoreError> {
        let (mut nodes, _servers) =
            plan.context.interruptible(self.provide_nodes(connection, url, plan)).await?;
        let test = ConformanceTest {
            connection,
            nodes: &plan.names,
            read_level: plan.levels.reads[0],
            write_level: plan.levels.writes()[0],
            proxies: watch::Sender::default(),
            table: &plan.table,
        };
        let proxies =
            try_join_all(nodes.iter_mut().map(|node| proxy::intercept(node, test.proxies.clone()))).await;
        let _proxies = proxies
            .map_err(|source| ExternalStoreError::Setup { member: "the proxies".to_owned(), source })?;
        plan.context.interruptible(self.open_nodes(connection, url, plan, &nodes)).await?;

        let mut report = |check, result: CheckResult| {
            test.clear_faults();
            // A protocol violation has its own error, which explains more than the failed requests do.
            if connection.fault_before_close().is_none() {
                let verdict = result.err().unwrap_or(Passed);
                on_result(ConformanceResult {
                    read_level: test.read_level,
                    write_level: test.write_level,
                    check,
                    verdict,
                });
            }
        };
        let checks = async {
            let basic = test.read_write(self.capabilities.model()).await;
            let is_usable = basic.is_ok();
            report("read-write", basic);
            if is_usable {
                report("concurrent-requests", test.concurrent_requests().await);
                report("slow-read", test.slow_read().await);
                report("lost-reply", test.unanswered_write("lost", ReplyFault::Disconnect).await);
                report("late-reply", test.unanswered_write("late", ReplyFault::Delay).await);
                if self.capabilities.is_pinned(test.read_level) {
                    report("pinned-reads", test.pinned_reads().await);
                }
            }
        };
        let finished = plan.context.interrupt.run_until_cancelled(Box::pin(checks)).await;
        test.clear_faults();
        let closed = connection.close().await;
        report("close", closed.map_err(|error| Failed { reason: error.to_string(), hint: error.hint() }));
        finished.ok_or(ExternalStoreError::Interrupted)
    }
}

struct ConformanceTest<'a> {
    connection: &'a AdapterConnection,
    nodes: &'a [String],
    read_level: ConsistencyLevel,
    write_level: ConsistencyLevel,
    proxies: watch::Sender<ProxyState>,
    /// The links between the nodes. Faults have no effect on a store that was already running.
    table: &'a FaultTable,
}

/// The checks.
impl ConformanceTest<'_> {
    /// Every node accepts writes, and eventually returns what the declared data model prescribes.
    async fn read_write(&self, model: DataModel) -> CheckResult {
        let key = "Key_1-a=";
        let mut context = self.wait_for(key, &[]).await?;
        for (number, node) in self.nodes.iter().enumerate() {
            let value = format!("value {number}");
            self.write(node, key, Some(&value), context.as_deref()).await?;
            context = self.wait_for(key, &[&value]).await?;
        }
        self.write(&self.nodes[0], key, None, context.as_deref()).await?;
        self.wait_for(key, &[]).await?;
        for value in ["first", "second"] {
            self.write(&self.nodes[0], "blind", Some(value), None).await?;
        }
        let kept: &[&str] = if model == DataModel::Siblings { &["first", "second"] } else { &["second"] };
        self.wait_for("blind", kept).await.map(drop)
    }

    /// Concurrent requests get their own responses.
    async fn concurrent_requests(&self) -> CheckResult {
        let keys: Vec<String> = (0..REPETITIONS).map(|number| format!("concurrent{number}")).collect();
        try_join_all(keys.iter().map(|key| self.create(key))).await?;
        let reads = keys.iter().flat_map(|key| self.nodes.iter().map(|node| self.read_own_value(node, key)));
        try_join_all(reads).await.map(drop)
    }

    /// A read that waits for the store does not block the adapter, and its late reply reaches no other read.
    async fn slow_read(&self) -> CheckResult {
        let node = &self.nodes[0];
        try_join_all(["slow", "next"].map(|key| self.create(key))).await?;
        self.hold_replies(|_| true);
        let get = self.get(node, "slow", SHORT_TIMEOUT);
        let slow = async { (self.call(&get, SHORT_TIMEOUT).await, Instant::now()) };
        let ping = async {
            sleep(SHORT_TIMEOUT / 10).await;
            let sent_at = Instant::now();
            self.call(&AdapterRequest::Ping {}, SHORT_TIMEOUT).await.map(|_| sent_at..=Instant::now())
        };
        let ((response, read_at), ping_period) = tokio::join!(biased; slow, ping);
        if response.is_some_and(|response| response.status == ResponseStatus::Ok) {
            return Err(failed_with_hint(
                "a read succeeded although no node could reply",
                "connect only to the addresses in `nodes`, cache nothing, and do not report an error as an \
                 absent key",
            ));
        }
        if ping_period.is_none_or(|period| period.contains(&read_at)) {
            return Err(failed_with_hint(
                "the adapter did not respond to a ping while a read was waiting for the store",
                "serve requests concurrently",
            ));
        }
        self.clear_faults();
        try_join_all((0..2 * REPETITIONS).map(|_| self.read_own_value(node, "next"))).await.map(drop)
    }

    /// A write whose reply does not arrive is sent once, and is reported as unknown.
    async fn unanswered_write(&self, key: &str, fault: ReplyFault) -> CheckResult {
        // The adapter may still be reconnecting after the previous check.
        self.wait_for(key, &[]).await?;
        self.proxies.send_replace(ProxyState { reply_fault: Some(fault), ..ProxyState::default() });
        let value = String::from_utf8_lossy(&make_value(key, LARGE_VALUE_BYTES)).into_owned();
        // A retry after a disconnect may follow a backoff.
        let limit = if fault == ReplyFault::Disconnect { TIMEOUT } else { SHORT_TIMEOUT };
        let response = self.call(&self.put(&self.nodes[0], key, Some(&value), None, limit), limit).await;
        self.proxies.send_modify(|state| state.reply_fault = None);
        if !self.proxies.borrow().is_injected {
            let error = response.and_then(|response| response.error).map(|error| format!(": {error}"));
            let error = error.unwrap_or_default();
            return Err(undecided(format!(
                "the proxies saw no reply to a put of {LARGE_VALUE_BYTES} bytes{error}"
            )));
        }
        let is_applied = !self.proxies.borrow().is_resent && self.wait_for(key, &[&value]).await.is_ok();
        if self.proxies.borrow().is_resent {
            return Err(failed_with_hint(
                "the adapter sent a write again after getting no reply",
                "turn off the retries of the client library",
            ));
        }
        match response.map(|response| response.status) {
            None | Some(ResponseStatus::Unknown) => Ok(()),
            Some(ResponseStatus::NotApplied) if is_applied => Err(failed_with_hint(
                "the adapter reported `not_applied` for a write that the store applied",
                "report a timeout or a closed connection as `unknown`",
            )),
            Some(ResponseStatus::NotApplied) => Err(undecided(
                "the adapter reported `not_applied` without a reply, and the write did not become visible",
            )),
            Some(ResponseStatus::Ok) => Err(undecided(
                "the adapter reported `ok` without a reply, which is correct only for unacknowledged writes",
            )),
        }
    }

    /// Each node answers while no other node is reachable, and no other node answers in its place.
    async fn pinned_reads(&self) -> CheckResult {
        let key = "pinned";
        let not_pinned = |mistake| {
            failed_with_hint(
                mistake,
                "read only from the requested node, or do not declare the level as pinned",
            )
        };
        self.create(key).await?;
        self.table.partition(self.nodes.iter().map(|node| [node.as_str()]));
        for node in self.nodes {
            self.hold_replies(|other| other != node);
            for _ in 0..REPETITIONS {
                let response = self.call(&self.get(node, key, TIMEOUT), TIMEOUT).await;
                if !response.is_some_and(|it| {
                    it.status == ResponseStatus::Ok && it.node.is_none_or(|served| served == *node)
                }) {
                    return Err(not_pinned(format!(
                        "{node} did not serve a read while the other nodes were unreachable"
                    )));
                }
            }
        }
        self.clear_faults();
        let node = &self.nodes[self.nodes.len() - 1];
        self.hold_replies(|other| other == node);
        let response = self.call(&self.get(node, key, SHORT_TIMEOUT), SHORT_TIMEOUT).await;
        if response.is_some_and(|response| response.status == ResponseStatus::Ok) {
            return Err(not_pinned(format!(
                "a read from {node} succeeded although that node could not reply"
            )));
        }
        Ok(())
    }
}

/// The steps that the checks consist of.
impl ConformanceTest<'_> {
    fn hold_replies(&self, is_held: impl Fn(&String) -> bool) {
        let held: BTreeSet<String> = self.nodes.iter().filter(|node| is_held(node)).cloned().collect();
        self.proxies.send_replace(ProxyState { held, ..ProxyState::default() });
    }

    fn clear_faults(&self) {
        self.proxies.send_replace(ProxyState::default());
        self.table.heal();
    }

    fn get<'a>(&self, node: &'a str, key: &'a str, limit: Duration) -> AdapterRequest<'a> {
        AdapterRequest::Get(KeyRequest { node, key, level: self.read_level, timeout_ms: limit.as_millis() })
    }

    fn put<'a>(
        &self,
        node: &'a str,
        key: &'a str,
        value: Option<&'a str>,
        context: Option<&'a str>,
        limit: Duration,
    ) -> AdapterRequest<'a> {
        let target = KeyRequest { node, key, level: self.write_level, timeout_ms: limit.as_millis() };
        AdapterRequest::Write { target, value, context }
    }

    /// Returns the adapter's response, even if the response comes shortly after `limit`.
    async fn call(&self, request: &AdapterRequest<'_>, limit: Duration) -> Option<AdapterResponse> {
        timeout(limit + RESPONSE_GRACE, self.connection.call(request)).await.ok()?.ok()
    }

    async fn expect_ok(&self, node: &str, request: &AdapterRequest<'_>) -> CheckResult<AdapterResponse> {
        let error = match self.call(request, TIMEOUT).await {
            Some(AdapterResponse { node: Some(served), .. }) if !self.nodes.contains(&served) => {
                format!("`{served}` in the response is not the name of a node")
            }
            Some(response) if response.status == ResponseStatus::Ok => return Ok(response),
            Some(response) => response.error_message(),
            None => "the adapter did not respond".to_owned(),
        };
        Err(failed(format!("a {} through {node} failed: {error}", request.op())))
    }

    async fn write(&self, node: &str, key: &str, value: Option<&str>, context: Option<&str>) -> CheckResult {
        self.expect_ok(node, &self.put(node, key, value, context, TIMEOUT)).await.map(drop)
    }

    /// Returns a key's values in sorted order.
    async fn read(&self, node: &str, key: &str) -> CheckResult<ValuesResponse> {
        let response = self.expect_ok(node, &self.get(node, key, TIMEOUT)).await?;
        let mut read: ValuesResponse = serde_json::from_value(response.body)
            .map_err(|error| failed(self.connection.reject("get", error).to_string()))?;
        read.values.sort_unstable();
        Ok(read)
    }

    /// Writes a key whose value is the key itself, and waits until every node returns that value.
    async fn create(&self, key: &str) -> CheckResult {
        self.write(&self.nodes[0], key, Some(key), None).await?;
        self.wait_for(key, &[key]).await.map(drop)
    }

    /// Reads a key from [`create`](Self::create). The key may be absent, because stale reads are allowed.
    async fn read_own_value(&self, node: &str, key: &str) -> CheckResult {
        match self.read(node, key).await?.values.iter().find(|value| *value != key) {
            None => Ok(()),
            Some(value) => Err(failed_with_hint(
                format!("a read of `{key}` returned the value of `{}`", value_name(value.as_bytes())),
                "respond with each request's own `id`, and discard a connection after a timeout",
            )),
        }
    }

    /// Waits until every node has returned `expected`, and returns the last context.
    async fn wait_for(&self, key: &str, expected: &[&str]) -> CheckResult<Option<String>> {
        let deadline = Instant::now() + VISIBILITY_TIMEOUT;
        let mut context = None;
        for node in self.nodes {
            context = loop {
                match self.read(node, key).await {
                    Ok(read) if read.values == expected => break read.context,
                    _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                    read => {
                        let values = read?.values;
                        let seconds = VISIBILITY_TIMEOUT.as_secs();
                        return Err(failed(format!(
                            "after {seconds} s, {node} returns {values:?} for `{key}` instead of {expected:?}"
                        )));
                    }
                }
            };
        }
        Ok(context)
    }
}
