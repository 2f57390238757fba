//! The copy of the access policy that a standalone gateway keeps.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::{Client, ErrorCode, ErrorResponse, RequestError};
use chinwag_protocol::auth::{AccessPolicy, Authorizer, Fingerprint, PolledPolicy};
use futures_util::future::try_join;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// The pause between two polls of the policy, and the timeout of one poll.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The age at which a failed poll discards the policy. With the two values above, a gateway that cannot reach the
/// cluster accepts credentials for at most 4.5 s.
const POLICY_AGE_MAX: Duration = Duration::from_secs(3);
/// The additional pause after the gateway itself was denied the policy, because each denial is logged.
const DENIED_INTERVAL: Duration = Duration::from_secs(60);

/// Copies a cluster's access policy and cluster time to the authorizer of a standalone gateway.
#[derive(Debug)]
pub struct PolicyFollower {
    client: Client,
    authorizer: Authorizer,
    /// The last polled cluster time, and the start of that poll.
    cluster_time: Arc<Mutex<(Duration, Instant)>>,
    /// The merge of all polled policies, by cluster id. The next node may lack a change that an earlier one had.
    merged: BTreeMap<u64, AccessPolicy>,
    /// The fingerprint of the last polled policy, or `None` if the authorizer has no policy.
    known: Option<Fingerprint>,
    /// The start of the last successful poll.
    confirmed_at: Instant,
    is_failing: bool,
}

impl PolicyFollower {
    /// Tries to fetch the policy once, for at most 1 s. `client` needs the permission `admin:*`. It must not share
    /// its connections, because the follower closes them when a node does not respond.
    pub async fn start(client: Client) -> Self {
        let cluster_time = Arc::new(Mutex::new((Duration::ZERO, Instant::now())));
        let mut this = Self {
            client,
            cluster_time: cluster_time.clone(),
            authorizer: Authorizer::new(move || {
                let (time, polled_at) = *cluster_time.lock();
                time + polled_at.elapsed()
            }),
            merged: BTreeMap::new(),
            known: None,
            confirmed_at: Instant::now(),
            is_failing: false,
        };
        this.poll().await.ok();
        this
    }

    /// Returns the authorizer that this follower keeps current.
    pub fn authorizer(&self) -> Authorizer {
        self.authorizer.clone()
    }

    /// Polls the policy twice a second. While the polls fail, the authorizer accepts no credentials.
    pub async fn run(mut self) -> Infallible {
        loop {
            sleep(POLL_INTERVAL).await;
            match self.poll().await {
                Ok(()) if std::mem::take(&mut self.is_failing) => {
                    tracing::info!("accepting credentials again")
                }
                Err(error) if error.code() == ErrorCode::Forbidden => {
                    self.discard_policy(&error);
                    sleep(DENIED_INTERVAL).await;
                }
                Err(error) if self.confirmed_at.elapsed() >= POLICY_AGE_MAX => self.discard_policy(&error),
                Ok(()) | Err(_) => {}
            }
        }
    }

    async fn poll(&mut self) -> Result<(), RequestError> {
        let started_at = Instant::now();
        let requests =
            try_join(self.client.admin().poll_access_policy(self.known), self.client.cluster_time());
        let Ok(responses) = timeout(POLL_TIMEOUT, requests).await else {
            // The next poll connects to the first node that responds.
            self.client.close().await;
            return Err(
                ErrorResponse::unavailable(format!("no node responded within {POLL_TIMEOUT:?}")).into()
            );
        };
        let (polled, cluster_time) = responses?;
        *self.cluster_time.lock() = (cluster_time, started_at);
        if let Some(PolledPolicy { cluster, policy }) = polled {
            self.known = Some(policy.fingerprint());
            let merged = self.merged.entry(cluster).or_default();
            merged.merge(&policy);
            self.authorizer.set_policy(Some(merged.clone().into()));
        }
        self.confirmed_at = started_at;
        Ok(())
    }

    fn discard_policy(&mut self, error: &RequestError) {
        self.known = None;
        self.authorizer.set_policy(None);
        if !std::mem::replace(&mut self.is_failing, true) {
            tracing::warn!(
                %error,
                hint = error.hint(),
                "cannot fetch the roles and credentials; rejecting all credentials"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use chinwag_client::OperationId;
    use chinwag_protocol::auth::{AccessResponse, CredentialSettings, PolicyChange};
    use chinwag_protocol::wire::{Request, RequestHandler, Response, RoutingRequest};
    use tokio::sync::oneshot;

    use super::*;

    #[derive(Debug, Default)]
    struct FakeNode {
        is_silent: AtomicBool,
        cluster_and_policy: Mutex<(u64, Arc<AccessPolicy>)>,
    }

    impl RequestHandler for FakeNode {
        fn handle_request(self: Arc<Self>, request: Request) -> oneshot::Receiver<Response> {
            let (mut sender, receiver) = oneshot::channel();
            if self.is_silent.load(Ordering::Relaxed) {
                tokio::spawn(async move { sender.closed().await });
            } else if request == RoutingRequest::FirstId.into() {
                sender.send(Response::FirstId(OperationId { created_at_us: 7_000_000, client: 1 })).unwrap();
            } else {
                let (cluster, policy) = self.cluster_and_policy.lock().clone();
                sender
                    .send(Response::Access(AccessResponse::Polled(PolledPolicy { cluster, policy })))
                    .unwrap();
            }
            receiver
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_gateway_keeps_a_revocation_that_its_next_node_lacks() {
        let settings = CredentialSettings { name: "app".to_owned(), roles: [].into(), lifetime: None };
        let empty = AccessPolicy::default();
        let active = empty.with_change(PolicyChange::CreateCredential(settings.into(), None), 0).unwrap();
        let revoked = active.with_change(PolicyChange::RevokeCredential("app".to_owned()), 0).unwrap();
        let node = Arc::new(FakeNode::default());
        let mut follower = PolicyFollower::start(Client::in_process(node.clone())).await;
        let authorizer = follower.authorizer();
        for (cluster, served, expected) in
            [(1, &revoked, &revoked), (1, &active, &revoked), (2, &empty, &empty), (1, &active, &revoked)]
        {
            *node.cluster_and_policy.lock() = (cluster, served.clone().into());
            follower.poll().await.unwrap();
            assert_eq!(*authorizer.policy().unwrap(), *expected);
            follower.discard_policy(&ErrorResponse::unavailable(String::new()).into());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_gateway_expires_credentials_by_cluster_time() {
        let follower = PolicyFollower::start(Client::in_process(Arc::new(FakeNode::default()))).await;
        sleep(Duration::from_secs(1)).await;
        assert_eq!(follower.authorizer().now(), Duration::from_secs(8));
    }

    #[tokio::test(start_paused = true)]
    async fn an_isolated_gateway_discards_its_policy_within_five_seconds() {
        let node = Arc::new(FakeNode::default());
        let follower = PolicyFollower::start(Client::in_process(node.clone())).await;
        let authorizer = follower.authorizer();
        tokio::spawn(follower.run());
        for (is_silent, seconds, has_policy) in [(true, 2, true), (true, 3, false), (false, 2, true)] {
            node.is_silent.store(is_silent, Ordering::Relaxed);
            sleep(Duration::from_secs(seconds)).await;
            assert_eq!(authorizer.policy().is_ok(), has_policy);
        }
    }
}
