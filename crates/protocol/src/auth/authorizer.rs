//! The check of clients and their requests against the current access policy.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::audit::{self, DenialLog};
use super::policy::{ANONYMOUS, CredentialRecord, ROOT};
use super::{AccessLevel, AccessPolicy, CredentialStatus, Fingerprint, Grant, Permission};
use crate::wire::{ErrorCode, ErrorResponse, Request};

/// The interval at which an idle principal's expiry is checked. Cluster time can jump, so one timer for the whole
/// lifetime would not do.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The fact that a client has proven about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Identity {
    /// The client holds the cluster secret or a node's certificate. It may do everything.
    Root,
    /// The client uses a loopback port that requires no token. It may read and write all keys.
    Anonymous,
    /// The client claims this credential, and has sent a secret with this fingerprint.
    TokenSecret(String, Fingerprint),
    /// The client claims this credential, and holds the private key of the public key with this fingerprint.
    TokenKey(String, Fingerprint),
    /// The client holds a trusted certificate with this common name.
    Certificate(String),
}

/// The current access policy of a node or a gateway. Clones share the policy.
#[derive(Clone)]
pub struct Authorizer(Arc<AuthorizerState>);

struct AuthorizerState {
    policy: watch::Sender<Option<Arc<AccessPolicy>>>,
    now: Box<dyn Fn() -> Duration + Send + Sync>,
    denials: DenialLog,
}

/// An authenticated client. A principal caches no permissions, so a change of the policy applies to its next
/// request.
#[derive(Debug, Clone)]
pub struct Principal(Arc<PrincipalState>);

#[derive(Debug)]
struct PrincipalState {
    authorizer: Authorizer,
    identity: Identity,
    remote: IpAddr,
}

impl Authorizer {
    /// Creates an authorizer without a policy. `now` returns the cluster time since the Unix epoch.
    pub fn new(now: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        let policy = watch::Sender::new(None);
        Self(Arc::new(AuthorizerState { policy, now: Box::new(now), denials: DenialLog::default() }))
    }

    /// Replaces the policy. `None` means that the current policy is unknown: all credentials are then rejected
    /// with [`ErrorCode::Unavailable`].
    pub fn set_policy(&self, policy: Option<Arc<AccessPolicy>>) {
        self.0.policy.send_replace(policy);
    }

    /// Returns the current policy.
    ///
    /// # Errors
    /// [`ErrorCode::Unavailable`] if the current policy is unknown.
    pub fn policy(&self) -> Result<Arc<AccessPolicy>, ErrorResponse> {
        self.0.policy.borrow().clone().ok_or_else(|| {
            ErrorResponse::unavailable("this server cannot confirm that its list of credentials is current")
                .with_hint("retry once the server can reach the cluster, or connect to another server")
        })
    }

    /// Returns the cluster time by which credentials expire, since the Unix epoch.
    pub fn now(&self) -> Duration {
        (self.0.now)()
    }

    /// Returns [`Authorizer::now`] in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.now().as_millis().try_into().unwrap_or(u64::MAX)
    }

    /// Returns the principal of the client at `remote`, without checking that the policy accepts its identity.
    pub fn principal(&self, identity: Identity, remote: IpAddr) -> Principal {
        Principal(Arc::new(PrincipalState { authorizer: self.clone(), identity, remote }))
    }

    /// Returns the principal of the client at `remote`, if the policy accepts its identity.
    ///
    /// # Errors
    /// The errors of [`Principal::require`], except [`ErrorCode::Forbidden`].
    pub fn authenticate(&self, identity: Identity, remote: IpAddr) -> Result<Principal, ErrorResponse> {
        let principal = self.principal(identity, remote);
        principal.require("authenticate", Permission::Authenticated).map(|()| principal)
    }

    /// Logs the denial of a client that has proven no identity, and returns the error for that client.
    pub fn reject_unidentified(&self, remote: IpAddr, reason: &str) -> ErrorResponse {
        let error = unauthenticated(reason);
        self.0.denials.log(self.now_ms(), None, remote, "authenticate", &error);
        error
    }
}

impl fmt::Debug for Authorizer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authorizer").finish_non_exhaustive()
    }
}

impl Principal {
    /// Returns the name of the principal's credential, or else `root` or `anonymous`.
    pub fn name(&self) -> &str {
        match &self.0.identity {
            Identity::Root => ROOT,
            Identity::Anonymous => ANONYMOUS,
            Identity::TokenSecret(name, _) | Identity::TokenKey(name, _) | Identity::Certificate(name) => {
                name
            }
        }
    }

    /// Checks that the principal may send `request`. Logs denials, administrative requests and announcements.
    ///
    /// # Errors
    /// The errors of [`Principal::require`].
    pub fn authorize(&self, request: &Request) -> Result<(), ErrorResponse> {
        let (action, permission) = request.permission();
        self.require(action, permission)?;
        audit::log_request(self.name(), self.0.remote, request, (action, permission));
        Ok(())
    }

    /// Checks that the principal has `permission`. Logs a denial, under the name `action`.
    ///
    /// # Errors
    /// - [`ErrorCode::Unauthenticated`]: the credential is unknown, has expired or was revoked.
    /// - [`ErrorCode::Forbidden`]: none of the credential's roles confers the permission.
    /// - [`ErrorCode::Unavailable`]: the current policy is unknown.
    pub fn require(&self, action: &str, permission: Permission<'_>) -> Result<(), ErrorResponse> {
        let PrincipalState { authorizer, remote, .. } = &*self.0;
        self.check(permission).inspect_err(|error| {
            authorizer.0.denials.log(authorizer.now_ms(), self.verified_name(), *remote, action, error);
        })
    }

    /// Returns true if the principal has `permission`. Unlike [`require`](Self::require), logs nothing.
    pub fn has(&self, permission: Permission<'_>) -> bool {
        self.check(permission).is_ok()
    }

    /// Waits until the principal is no longer accepted, and returns the reason. The caller then closes the client's
    /// connection or stream.
    pub async fn invalidated(&self) -> ErrorResponse {
        if matches!(self.0.identity, Identity::Root | Identity::Anonymous) {
            return std::future::pending().await;
        }
        let mut policy = self.0.authorizer.0.policy.subscribe();
        loop {
            if let Err(error) = self.require("stay-connected", Permission::Authenticated) {
                return error;
            }
            timeout(EXPIRY_CHECK_INTERVAL, policy.changed()).await.ok();
        }
    }

    fn check(&self, permission: Permission<'_>) -> Result<(), ErrorResponse> {
        match &self.0.identity {
            Identity::Root => Ok(()),
            Identity::Anonymous if Grant::on_all_buckets(AccessLevel::Write).allows(permission) => Ok(()),
            Identity::Anonymous => Err(unauthenticated("an administrative request requires a token")
                .with_hint("create a token with `chinwag auth credential create NAME --role admin`")),
            Identity::TokenSecret(..) | Identity::TokenKey(..) | Identity::Certificate(_) => {
                self.check_credential(permission)
            }
        }
    }

    /// Returns the principal's name, unless the name is only the client's claim.
    pub(super) fn verified_name(&self) -> Option<&str> {
        let is_verified = match self.0.identity {
            Identity::Root | Identity::Anonymous => true,
            Identity::TokenSecret(..) | Identity::TokenKey(..) | Identity::Certificate(_) => {
                self.0.authorizer.policy().is_ok_and(|policy| self.credential(&policy).is_some())
            }
        };
        is_verified.then(|| self.name())
    }

    /// Returns the credential that has the principal's name, if the client has proven that it holds the credential.
    fn credential<'a>(&self, policy: &'a AccessPolicy) -> Option<&'a CredentialRecord> {
        // These comparisons need not take constant time, because the stored hashes are not secret.
        policy.credential(self.name()).filter(|record| match (&self.0.identity, &record.verifier) {
            (Identity::TokenSecret(_, secret), Some(verifier)) => verifier.secret == *secret,
            (Identity::TokenKey(_, key), Some(verifier)) => verifier.public_key == *key,
            (Identity::Certificate(_), None) => true,
            _ => false,
        })
    }

    fn check_credential(&self, permission: Permission<'_>) -> Result<(), ErrorResponse> {
        let name = self.name();
        let policy = self.0.authorizer.policy().map_err(|mut error| {
            error.add_detail(&format!("the token or certificate for {name:?} was not checked"));
            error
        })?;
        let credential = self.credential(&policy).ok_or_else(|| self.unknown_credential())?;
        let problem = match credential.status(self.0.authorizer.now_ms()) {
            CredentialStatus::Active => {
                let grants = credential.roles.iter().filter_map(|role| policy.grants(role)).flatten();
                return self.check_grants(grants, permission);
            }
            CredentialStatus::Expired => "has expired",
            CredentialStatus::Revoked => "was revoked",
        };
        Err(unauthenticated(format!("credential {name:?} {problem}"))
            .with_hint("ask an administrator for a new credential"))
    }

    fn check_grants<'a>(
        &self,
        grants: impl IntoIterator<Item = &'a Grant>,
        permission: Permission<'_>,
    ) -> Result<(), ErrorResponse> {
        if permission == Permission::Authenticated || grants.into_iter().any(|it| it.allows(permission)) {
            return Ok(());
        }
        let message = format!("{:?} does not have the permission {permission}", self.name());
        Err(ErrorResponse::new(ErrorCode::Forbidden, message)
            .with_hint("use a credential with a role that grants this permission"))
    }

    fn unknown_credential(&self) -> ErrorResponse {
        let name = self.name();
        if let Identity::Certificate(_) = &self.0.identity {
            unauthenticated(format!("the certificate's name {name:?} matches no certificate credential"))
                .with_hint("register the name with `chinwag auth credential create NAME --certificate`")
        } else {
            unauthenticated(format!("the token for {name:?} matches no credential of this cluster"))
                .with_hint("ask an administrator for a new credential")
        }
    }
}

fn unauthenticated(message: impl Into<String>) -> ErrorResponse {
    ErrorResponse::new(ErrorCode::Unauthenticated, message)
}
