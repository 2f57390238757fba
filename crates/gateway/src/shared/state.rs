//! The state that all connections share, and the authentication of their clients.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::admin::BucketKind;
use chinwag_client::{Client, RequestError};
use chinwag_protocol::auth::{AccessToken, Identity, Principal};
use chinwag_protocol::stall::StallDetector;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::limits::ConnectionLimit;
use super::metrics::GatewayMetrics;
use super::settings::GatewaySettings;
use super::tls::Certificate;
use super::turns::ConnectionTurns;

/// How long a bucket's kind is cached. A bucket can be deleted, and its name reused for another kind.
const KIND_LIFETIME: Duration = Duration::from_secs(1);
/// How long a request waits for a refresh before it uses the cached kind. The key's replicas may be reachable
/// although the contact node is not.
const KIND_REFRESH_TIMEOUT: Duration = Duration::from_millis(100);

/// The state that all connections share.
#[derive(Debug)]
pub(crate) struct GatewayState {
    pub(crate) settings: GatewaySettings,
    pub(crate) needs_token: bool,
    pub(crate) certificate: Mutex<Option<Certificate>>,
    pub(crate) connections: Arc<ConnectionLimit>,
    pub(crate) turns: ConnectionTurns,
    pub(crate) metrics: GatewayMetrics,
    /// Writes are checked with the time from their connection's [`Backlog`](super::backlog::Backlog).
    pub(crate) stalls: Arc<StallDetector>,
    /// A cache of bucket kinds, each with the time at which it was fetched.
    kinds: Mutex<BTreeMap<String, (BucketKind, Instant)>>,
    /// Canceled when the gateway begins to shut down.
    pub(crate) stop: CancellationToken,
    /// Canceled when all connections must close at once.
    pub(crate) abort: CancellationToken,
    pub(crate) tasks: TaskTracker,
}

impl GatewayState {
    pub(crate) fn new(settings: GatewaySettings, metrics: GatewayMetrics, needs_token: bool) -> Arc<Self> {
        let started_at = Instant::now();
        let own_detector = || Arc::new(StallDetector::new(move || started_at.elapsed()));
        let gateway = Arc::new(Self {
            stalls: settings.stall_detector.clone().unwrap_or_else(own_detector),
            certificate: Mutex::default(),
            connections: ConnectionLimit::new(settings.connections_max),
            turns: ConnectionTurns::new(settings.is_embedded && settings.runtimes.is_empty()),
            settings,
            needs_token,
            metrics,
            kinds: Mutex::default(),
            stop: CancellationToken::new(),
            abort: CancellationToken::new(),
            tasks: TaskTracker::new(),
        });
        if gateway.settings.stall_detector.is_none() {
            let stalls = gateway.stalls.clone();
            gateway.spawn(async move { stalls.run(|| Duration::ZERO).await });
        }
        gateway
    }

    /// Runs `work` in a task of its own, until it ends or the gateway stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(work));
    }

    /// Returns the principal of the client at `remote`, which has sent `token`. Logs a denial.
    pub(crate) fn authenticate(&self, token: &str, remote: IpAddr) -> Result<Principal, RequestError> {
        let authorizer = &self.settings.authorizer;
        let token: AccessToken = token
            .parse()
            .map_err(|_malformed| authorizer.reject_unidentified(remote, "the token is malformed"))?;
        Ok(authorizer.authenticate(token.into_identity(), remote)?)
    }

    /// Returns the principal of a client without a token, on a port that requires none.
    pub(crate) fn anonymous(&self, remote: IpAddr) -> Principal {
        self.settings.authorizer.principal(Identity::Anonymous, remote)
    }

    pub(crate) fn forget_bucket_kind(&self, bucket: &str) {
        self.kinds.lock().remove(bucket);
    }

    /// Returns a bucket's kind, or `None` if the bucket does not exist. The first request that finds an
    /// expired cache entry refreshes it.
    pub(crate) async fn bucket_kind(
        &self,
        bucket: &str,
        client: &Client,
    ) -> Result<Option<BucketKind>, RequestError> {
        let expired = match self.kinds.lock().get_mut(bucket) {
            Some((kind, fetched_at)) if fetched_at.elapsed() < KIND_LIFETIME => return Ok(Some(*kind)),
            Some((kind, fetched_at)) => {
                *fetched_at = Instant::now();
                Some(*kind)
            }
            None => None,
        };
        let fetching = Box::pin(client.admin().buckets());
        let buckets = match expired {
            None => fetching.await?,
            Some(kind) => match timeout(KIND_REFRESH_TIMEOUT, fetching).await {
                Ok(Ok(buckets)) => buckets,
                Ok(Err(_)) | Err(_) => return Ok(Some(kind)),
            },
        };
        let now = Instant::now();
        let mut kinds = self.kinds.lock();
        *kinds =
            buckets.into_iter().filter_map(|settings| Some((settings.name, (settings.kind?, now)))).collect();
        Ok(kinds.get(bucket).map(|(kind, _)| *kind))
    }
}
