//! Credentials for the tests of both protocols.

use std::time::Duration;

use chinwag_protocol::auth::{AccessToken, Authorizer, CredentialSettings, PolicyChange};

pub(crate) fn change_policy(authorizer: &Authorizer, change: PolicyChange) {
    let policy = authorizer.policy().unwrap_or_default().with_change(change, 0).unwrap();
    authorizer.set_policy(Some(policy.into()));
}

/// Adds a credential with `grants` that expires `expires_secs` after the Unix epoch, and returns its token.
pub(crate) fn create_token(
    authorizer: &Authorizer,
    name: &str,
    grants: &[&str],
    expires_secs: u64,
) -> String {
    let grants = grants.iter().map(|grant| grant.parse().unwrap()).collect();
    change_policy(authorizer, PolicyChange::SetRole(name.to_owned(), grants));
    let token = AccessToken::new(name.to_owned(), [1; 32]);
    let lifetime = Some(Duration::from_secs(expires_secs));
    let settings = CredentialSettings { name: name.to_owned(), roles: [name.to_owned()].into(), lifetime };
    change_policy(authorizer, PolicyChange::CreateCredential(settings.into(), Some(token.verifier().into())));
    token.expose()
}
