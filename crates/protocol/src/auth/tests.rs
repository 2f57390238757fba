//! Tests of grants, of merging policies, and of authentication.

use std::assert_matches;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::wire::ErrorCode;

fn token(secret: u8) -> AccessToken {
    AccessToken::new("app.eu".to_owned(), [secret; 32])
}

/// Creates the credential `app.eu` with a lifetime of one minute, for a token or for a certificate.
fn create(secret: Option<u8>) -> PolicyChange {
    let settings = CredentialSettings {
        name: "app.eu".to_owned(),
        roles: ["read-only".to_owned()].into(),
        lifetime: Some(Duration::from_secs(60)),
    };
    PolicyChange::CreateCredential(settings.into(), secret.map(|secret| token(secret).verifier().into()))
}

fn revoke() -> PolicyChange {
    PolicyChange::RevokeCredential("app.eu".to_owned())
}

fn policy_after(changes: impl IntoIterator<Item = PolicyChange>) -> Result<AccessPolicy, PolicyError> {
    changes.into_iter().try_fold(AccessPolicy::default(), |policy, change| policy.with_change(change, 0))
}

fn merged(one: &AccessPolicy, other: &AccessPolicy) -> AccessPolicy {
    let mut merged = one.clone();
    merged.merge(other);
    merged
}

fn accepts(policy: &AccessPolicy, identity: Identity) -> bool {
    let authorizer = Authorizer::new(|| Duration::ZERO);
    authorizer.set_policy(Some(policy.clone().into()));
    authorizer.authenticate(identity, [127, 0, 0, 1].into()).is_ok()
}

#[test]
fn grants_and_tokens_round_trip_and_malformed_text_is_rejected() {
    for text in ["monitor", "read:*", "write:carts/eu/a:b", "admin:carts", "read:*/public"] {
        assert_eq!(text.parse::<Grant>().unwrap().to_string(), text);
    }
    for text in ["", "read", "read:", "own:carts", "read:car*", "read:/eu", "admin:*/eu", "read:carts/*"] {
        assert!(text.parse::<Grant>().is_err(), "{text}");
    }
    let text = token(1).expose();
    assert_eq!(format!("{text}\n").parse::<AccessToken>().unwrap().expose(), text);
    assert!(text[..text.len() - 1].parse::<AccessToken>().is_err());
}

#[test]
fn the_audit_log_names_a_principal_only_if_the_client_has_proven_the_name() {
    let authorizer = Authorizer::new(|| Duration::ZERO);
    authorizer.set_policy(Some(policy_after([create(Some(1))]).unwrap().into()));
    for (identity, expected) in [
        (Identity::Root, Some("root")),
        (token(1).into_identity(), Some("app.eu")),
        (token(2).into_identity(), None),
        (Identity::Certificate("root".to_owned()), None),
    ] {
        assert_eq!(authorizer.principal(identity, [127, 0, 0, 1].into()).verified_name(), expected);
    }
}

#[test]
fn a_denial_without_a_policy_states_the_claimed_name() {
    let authorizer = Authorizer::new(|| Duration::ZERO);
    let error = authorizer.authenticate(token(1).into_identity(), [127, 0, 0, 1].into()).unwrap_err();
    assert_eq!(error.code, ErrorCode::Unavailable);
    assert!(error.message.contains("\"app.eu\""), "{}", error.message);
}

#[test]
fn a_credential_accepts_only_its_own_proof() {
    let name = || "app.eu".to_owned();
    let for_token = policy_after([create(Some(1))]).unwrap();
    let for_certificate = policy_after([create(None)]).unwrap();
    for (identity, expected) in [
        (token(1).into_identity(), [true, false]),
        (token(2).into_identity(), [false, false]),
        (Identity::TokenKey(name(), token(1).verifier().public_key), [true, false]),
        (Identity::TokenKey(name(), token(2).verifier().public_key), [false, false]),
        (Identity::Certificate(name()), [false, true]),
        (Identity::Certificate("root".to_owned()), [false, false]),
    ] {
        let accepted = [&for_token, &for_certificate].map(|policy| accepts(policy, identity.clone()));
        assert_eq!(accepted, expected, "{identity:?}");
    }
}

#[test]
fn nothing_makes_a_revoked_credential_valid_again() {
    let revoked = policy_after([create(Some(1)), revoke()]).unwrap();
    let backup = policy_after([create(Some(1))]).unwrap();
    let retried_elsewhere = AccessPolicy::default().with_change(create(Some(1)), 500).unwrap();
    let replaced = revoked.with_change(create(Some(2)), 0).unwrap();
    for other in [&backup, &retried_elsewhere, &replaced] {
        assert!(!accepts(&merged(&revoked, other), token(1).into_identity()));
    }
    assert!(accepts(&merged(&revoked, &replaced), token(2).into_identity()));
    assert!(revoked.with_change(create(Some(1)), 0).is_err());
    assert_matches!(policy_after([create(None), revoke(), create(None)]), Err(PolicyError::NameRetired(_)));
}

/// Returns `policy` with the role `shop` set to `grants` at `now_ms`.
fn with_shop_role(policy: &AccessPolicy, grants: &[&str], now_ms: u64) -> AccessPolicy {
    let grants = grants.iter().map(|grant| grant.parse().unwrap()).collect();
    policy.with_change(PolicyChange::SetRole("shop".to_owned(), grants), now_ms).unwrap()
}

/// Returns a policy in which the credential `app.eu` has the role `shop`, which was set to `grants` at time 10.
fn policy_with_shop_credential(grants: &[&str]) -> AccessPolicy {
    let PolicyChange::CreateCredential(mut settings, verifier) = create(Some(1)) else { unreachable!() };
    settings.roles = ["shop".to_owned()].into();
    let policy = with_shop_role(&AccessPolicy::default(), grants, 10);
    policy.with_change(PolicyChange::CreateCredential(settings, verifier), 10).unwrap()
}

fn import(cluster: &AccessPolicy, backup: &AccessPolicy, now_ms: u64) -> Result<AccessPolicy, PolicyError> {
    cluster.with_change(PolicyChange::Import(backup.clone()), now_ms)
}

#[test]
fn an_import_never_gives_a_credential_the_grants_of_an_unrelated_role() {
    let with_credential = policy_with_shop_credential(&["read:carts"]);
    let wider_role = with_shop_role(&AccessPolicy::default(), &["admin:*"], 20);
    let deleted_role = wider_role.with_change(PolicyChange::DeleteRole("shop".to_owned()), 30).unwrap();
    for (cluster, backup, difference, remedy) in [
        (&wider_role, &with_credential, "read:carts in the backup but grants 'admin:*'", "read:carts"),
        (&deleted_role, &with_credential, "read:carts in the backup but is deleted", "read:carts"),
        (&with_credential, &wider_role, "'admin:*' in the backup but grants read:carts", "admin:*"),
        (&with_credential, &deleted_role, "is deleted in the backup but grants read:carts", "read:carts"),
    ] {
        let error = import(cluster, backup, 40).unwrap_err();
        assert!(error.to_string().contains(difference), "{error}");
        assert!(
            error
                .hint()
                .unwrap()
                .contains(&format!("`chinwag auth role set shop {}`", chinwag_text::shell::quote(remedy))),
            "{error}"
        );
        import(&with_shop_role(cluster, &[remedy], 40), backup, 50).expect("the hint resolves the conflict");
        import(cluster, backup, 100_000).expect("an expired credential has no permissions");
    }
}

#[test]
fn an_import_accepts_equal_grants_and_later_changes_of_the_same_role() {
    let backup = policy_with_shop_credential(&["read:carts", "monitor"]);
    let reordered = with_shop_role(&AccessPolicy::default(), &["monitor", "read:carts"], 20);
    assert_eq!(import(&reordered, &backup, 30), Ok(merged(&reordered, &backup)));
    let changed = with_shop_role(&backup, &["write:carts"], 20);
    assert_eq!(import(&changed, &backup, 30), Ok(changed.clone()));
    assert_eq!(import(&backup, &changed, 30), Ok(changed));
}

#[test]
fn superseded_credentials_are_those_that_a_merge_invalidates() {
    let active = policy_after([create(Some(1))]).unwrap();
    let revoked = policy_after([create(Some(1)), revoke()]).unwrap();
    let unrelated = AccessPolicy::default().with_change(create(Some(2)), 5).unwrap();
    for (other, is_superseded) in
        [(&AccessPolicy::default(), false), (&active, false), (&revoked, true), (&unrelated, true)]
    {
        assert_eq!(active.credentials_superseded_by(other, 10) == ["app.eu"], is_superseded);
        assert_eq!(accepts(&merged(&active, other), token(1).into_identity()), !is_superseded);
    }
}

#[tokio::test]
async fn a_principal_is_rejected_without_a_policy_and_after_its_expiry() {
    static SECONDS: AtomicU64 = AtomicU64::new(59);
    let authorizer = Authorizer::new(|| Duration::from_secs(SECONDS.load(Ordering::Relaxed)));
    let principal = authorizer.principal(token(1).into_identity(), [127, 0, 0, 1].into());
    assert_eq!(principal.invalidated().await.code, ErrorCode::Unavailable);
    authorizer.set_policy(Some(policy_after([create(Some(1))]).unwrap().into()));
    principal.require("test", Permission::Monitor).unwrap();
    let (error, ()) =
        tokio::join!(biased; principal.invalidated(), async { SECONDS.store(60, Ordering::Relaxed) });
    assert_eq!(error.message, r#"credential "app.eu" has expired"#);
}

/// Generates a change, and the time at which a node with an arbitrary clock makes it.
fn timed_change() -> impl Strategy<Value = (PolicyChange, u64)> {
    let set_role = |grant: &str| PolicyChange::SetRole("role".to_owned(), vec![grant.parse().unwrap()]);
    let delete_role = PolicyChange::DeleteRole("role".to_owned());
    let mut changes = vec![revoke(), set_role("read:a"), set_role("write:b"), delete_role];
    changes.extend([None, Some(1), Some(2)].map(create));
    (prop::sample::select(changes), 0..100_000_u64)
}

proptest! {
    #[test]
    fn text_that_matches_the_grant_pattern_is_a_grant(text in Grant::PATTERN.trim_matches(['^', '$'])) {
        prop_assert_eq!(text.parse::<Grant>().err(), None);
    }

    #[test]
    fn every_change_survives_a_merge_and_replicas_converge(
        steps in prop::collection::vec((0..3_usize, timed_change()), 0..20)
    ) {
        let mut replicas: [AccessPolicy; 3] = Default::default();
        for (index, (change, now_ms)) in steps {
            if let Ok(next) = replicas[index].with_change(change, now_ms) {
                prop_assert_eq!(&merged(&replicas[index], &next), &next);
                replicas[index] = next;
            }
        }
        let [a, b, c] = &replicas;
        prop_assert_eq!(merged(&merged(a, b), c), merged(&merged(c, b), &merged(a, c)));
    }
}
