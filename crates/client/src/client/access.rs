//! Access control: clients with limited permissions, and the management of roles and credentials.

use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::auth::{
    AccessPolicy, AccessRequest, AccessResponse, AccessToken, CredentialKind, CredentialSettings,
    Fingerprint, Grant, PolicyChange, PolicyChangeReport, PolledPolicy, Principal,
};
use chinwag_protocol::wire::{ClusterRequest, Request, Response};

use super::{
    AdminClient, Client, RequestError, SetupError, Transport, bind_connections, unexpected_response,
};
#[cfg(doc)]
use crate::ErrorCode;
use crate::dns::HostNames;
use crate::system::{self, ClientIdentity, ConnectConfig};

/// Longer than the time for which a node waits for its peers' copies of the policy and for their confirmations.
const POLICY_TIMEOUT: Duration = Duration::from_secs(10);

impl Client {
    /// Creates a client as [`Client::connect`] does, but authenticates with `identity`. The client rereads the
    /// files for each connection.
    ///
    /// # Errors
    /// The errors of [`Client::connect`] and of [`ClientIdentity::tls_identity`].
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::{Client, ClientIdentity};
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let identity = ClientIdentity::Token { token: "shop.token".into(), ca: "ca.pem".into() };
    /// let client = Client::connect_as("db1:7001,db2:7001", identity)?;
    /// client.bucket("carts").put("eu/alice", "1 x tea").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn connect_as(nodes: &str, identity: ClientIdentity) -> Result<Self, SetupError> {
        let config = ConnectConfig { hosts: HostNames::resolve_blocking(nodes)?, identity };
        let mut connections = bind_connections(&config.hosts.addresses(), &config.identity.tls_identity()?)?;
        connections.connect_config = Some(config);
        Ok(Self::with_transport(Transport::Quic(connections.into())))
    }

    /// Returns a client that shares this client's connections, and sends only the requests that `principal` may
    /// send. Gateways use it to apply the same check to their clients as a node applies to its own.
    #[must_use]
    #[doc(hidden)]
    pub fn on_behalf_of(&self, principal: Principal) -> Self {
        Self { principal: Some(principal), ..self.clone() }
    }

    pub(super) fn authorize(&self, request: &Request) -> Result<(), RequestError> {
        Ok(self.principal.as_ref().map_or(Ok(()), |principal| principal.authorize(request))?)
    }
}

impl AdminClient<'_> {
    /// Returns the roles and credentials that the reachable nodes know. The timeout is 10 s.
    ///
    /// # Errors
    /// [`ErrorCode::Unavailable`] if the contact node cannot confirm that its policy is current, or another
    /// [`RequestError`] if no node serves the request.
    pub async fn access_policy(self) -> Result<AccessPolicy, RequestError> {
        match self.client.send(ClusterRequest::Access(AccessRequest::Read), POLICY_TIMEOUT).await? {
            Response::Access(AccessResponse::Policy(policy)) => Ok(Arc::unwrap_or_clone(policy)),
            other => Err(unexpected_response(other)),
        }
    }

    /// Returns the contact node's own copy of the policy, or `None` if that copy has the fingerprint `known`.
    ///
    /// # Errors
    /// The errors of [`Self::access_policy`].
    #[doc(hidden)]
    pub async fn poll_access_policy(
        self,
        known: Option<Fingerprint>,
    ) -> Result<Option<PolledPolicy>, RequestError> {
        match self
            .client
            .send(ClusterRequest::Access(AccessRequest::Poll(known)), self.client.timeout)
            .await?
        {
            Response::Access(AccessResponse::Polled(polled)) => Ok(Some(polled)),
            Response::Access(AccessResponse::Unmodified) => Ok(None),
            other => Err(unexpected_response(other)),
        }
    }

    /// Creates a role, or replaces its grants. Returns when all reachable nodes apply the change. The timeout is
    /// 10 s.
    ///
    /// # Errors
    /// - [`ErrorCode::Invalid`]: the change is not possible; see [`PolicyError`](chinwag_protocol::auth::PolicyError).
    /// - [`ErrorCode::Unavailable`]: the contact node cannot confirm that its policy is current. Nothing was
    ///   changed.
    /// - [`ErrorCode::Unknown`] or [`ErrorCode::Internal`]: the change may have been applied. A retry is
    ///   safe.
    pub async fn set_role(self, name: &str, grants: Vec<Grant>) -> Result<PolicyChangeReport, RequestError> {
        self.change_policy(PolicyChange::SetRole(name.to_owned(), grants)).await
    }

    /// Deletes a role that no active credential has.
    ///
    /// # Errors
    /// The errors of [`Self::set_role`].
    pub async fn delete_role(self, name: &str) -> Result<PolicyChangeReport, RequestError> {
        self.change_policy(PolicyChange::DeleteRole(name.to_owned())).await
    }

    /// Creates a credential. For [`CredentialKind::Token`], also returns the token, which is generated in this
    /// process and cannot be retrieved later.
    ///
    /// # Errors
    /// The errors of [`Self::set_role`]. If the outcome is unknown, revoke the credential before a retry.
    pub async fn create_credential(
        self,
        settings: CredentialSettings,
        kind: CredentialKind,
    ) -> Result<(Option<AccessToken>, PolicyChangeReport), RequestError> {
        let token = (kind == CredentialKind::Token)
            .then(|| AccessToken::new(settings.name.clone(), system::random()));
        let verifier = token.as_ref().map(|token| token.verifier().into());
        Ok((token, self.change_policy(PolicyChange::CreateCredential(settings.into(), verifier)).await?))
    }

    /// Revokes a credential, which closes its connections and ends its watches. A revocation needs no quorum.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`] if the credential does not exist, or another [`RequestError`] if no node serves
    /// the request within 10 s. A retry is safe.
    pub async fn revoke_credential(self, name: &str) -> Result<PolicyChangeReport, RequestError> {
        self.change_policy(PolicyChange::RevokeCredential(name.to_owned())).await
    }

    /// Merges `policy` into the cluster's policy. The cluster's revocations and its later changes of roles remain
    /// in effect.
    ///
    /// # Errors
    /// The errors of [`Self::set_role`].
    pub async fn import_access_policy(
        self,
        policy: AccessPolicy,
    ) -> Result<PolicyChangeReport, RequestError> {
        self.change_policy(PolicyChange::Import(policy)).await
    }

    async fn change_policy(self, change: PolicyChange) -> Result<PolicyChangeReport, RequestError> {
        match self.client.send(ClusterRequest::Access(AccessRequest::Change(change)), POLICY_TIMEOUT).await? {
            Response::Access(AccessResponse::Changed(report)) => Ok(report),
            other => Err(unexpected_response(other)),
        }
    }
}
