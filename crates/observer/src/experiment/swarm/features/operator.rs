//! The cases that use an operator's commands.

use chinwag_client::admin::BucketSettings;
use chinwag_client::auth::{CredentialKind, CredentialSettings, CredentialStatus};
use chinwag_client::backup::{ClusterBackupReader, RestoreOptions};
use chinwag_client::{Client, RequestError};

use super::collections::{Collection, CollectionType};
use super::{MERGING_KINDS, PAUSE};
use crate::experiment::swarm::case::{Case, CaseResult, WriteEffect, check};

/// A bucket that was deleted and created again has none of its old keys, and all of its new ones.
pub(super) async fn recreate_bucket(case: &mut Case<'_>) -> CaseResult {
    let bucket = case.name.clone();
    let settings = BucketSettings {
        name: bucket.clone(),
        kind: Some(case.pick(&MERGING_KINDS)),
        ..BucketSettings::default()
    };
    let create = async |client: Client| client.admin().create_bucket(settings.clone()).await;
    if case.send("create the bucket", create).await.is_err() {
        return Ok(());
    }
    case.pause(PAUSE).await;
    let old =
        case.write(&bucket, "put the old key", async |client| client.put(bucket.clone(), "old").await).await;
    case.pause(PAUSE).await;
    if case
        .send("delete the bucket", async |client| client.admin().delete_bucket(&bucket).await)
        .await
        .is_err()
        || case.send("create the bucket again", create).await.is_err()
    {
        return Ok(());
    }
    let mut new_keys = Vec::new();
    for key in ["a", "b", "c", "d"] {
        let put = async |client: Client| client.bucket(&bucket).put(key, "new").await;
        new_keys.extend(case.send(&format!("strict put of {key}"), put).await.ok().map(|_| key));
    }
    check(
        !case.final_value(&bucket).await?.exists() || old == WriteEffect::Possible,
        "the old key has survived",
    )?;
    for key in new_keys {
        let found = case.finally("final get", async |client| client.bucket(&bucket).get(key).await).await?;
        check(found.exists(), &format!("the acknowledged key {key} is missing"))?;
    }
    Ok(())
}

/// A node that has confirmed a revocation never accepts the credential again, and the other nodes follow.
pub(super) async fn revoke(case: &mut Case<'_>) -> CaseResult {
    let name = case.name.clone();
    let create = async |client: Client| {
        client.admin().set_role(&name, vec!["monitor".parse().expect("the grant is valid")]).await?;
        let settings =
            CredentialSettings { name: name.clone(), roles: [name.clone()].into(), lifetime: None };
        client.admin().create_credential(settings, CredentialKind::Certificate).await
    };
    if case.send("create the credential", create).await.is_err() {
        return Ok(());
    }
    case.pause(PAUSE).await;
    let Ok(report) = case.send("revoke", async |client| client.admin().revoke_credential(&name).await).await
    else {
        return Ok(());
    };
    let is_accepted = async |client: Client| {
        let policy =
            client.admin().poll_access_policy(None).await?.map(|polled| polled.policy).unwrap_or_default();
        let credential = policy.credentials(0).find(|credential| credential.name == name);
        Ok::<_, RequestError>(
            credential.is_some_and(|credential| credential.status == CredentialStatus::Active),
        )
    };
    let plan = case.plan;
    let may_forget = |node: &String| {
        plan.optional_nodes.contains(node)
            || *node == plan.victim
                && plan.faults.iter().any(|fault| fault.loses_a_replica() || fault.changes_the_ring())
    };
    let confirmed: Vec<_> = plan
        .nodes
        .iter()
        .filter(|node| !report.unconfirmed_nodes.contains(node) && !may_forget(node))
        .collect();
    for node in &confirmed {
        let found = case.send_to(node, "read the policy", is_accepted).await;
        check(!matches!(found, Ok(true)), &format!("{node} accepts the revoked credential"))?;
        case.pause(PAUSE).await;
    }
    let await_revocation = async |client| {
        let is_accepted = is_accepted(client).await.map_err(|error| error.to_string())?;
        check(!is_accepted || confirmed.is_empty(), "the node accepts the revoked credential")
    };
    case.finally("read the policy", await_revocation).await
}

/// A complete backup has all earlier strict writes. Its restore can be resumed, and doubles nothing.
pub(super) async fn back_up_and_restore(case: &mut Case<'_>) -> CaseResult {
    let kind = case.pick(&[CollectionType::Siblings, CollectionType::Counter, CollectionType::Hash]);
    let mut collection = Collection::new(case, kind);
    collection.add_several(case, 3).await;
    let mut file = Vec::new();
    let backup =
        case.send("back up", async |client| client.admin().backup_cluster(&mut file, |_| ()).await).await;
    if !backup.is_ok_and(|manifest| manifest.is_complete()) {
        return Ok(());
    }
    let target = case.name.clone();
    let mut resume = None;
    let mut restore = async |client: Client| {
        let options = RestoreOptions { only: Some((collection.bucket().to_owned(), target.clone())), resume };
        let plan = client.admin().plan_restore(ClusterBackupReader::new(&file[..])?, options).await?;
        resume = Some(plan.id());
        plan.run(|_| ()).await
    };
    case.pause(PAUSE).await;
    if case.send("restore", &mut restore).await.is_err() {
        case.finally("resume the restore", restore).await?;
    }
    collection.check(&case.final_value(&target).await?, WriteEffect::Visible)
}

/// Administrative requests get a well-formed response during faults, and succeed afterwards.
pub(super) async fn administer(case: &mut Case<'_>) -> CaseResult {
    let bucket = BucketSettings {
        name: "siblings".to_owned(),
        siblings_max: Some(case.pick(&[50, 100])),
        ..BucketSettings::default()
    };
    let requests = async |client: Client| {
        let results = [
            client.admin().upgrade().await.err(),
            client.admin().status().await.err(),
            client.admin().links().await.err(),
            client.admin().sizes().await.err(),
            client.members().await.err(),
            client.ring().await.err(),
            client.locate("key").await.err(),
            client.metrics().await.err(),
            client.admin().dump(None).await.err(),
            client.admin().anti_entropy(None).await.err(),
            client.admin().buckets().await.err(),
            client.admin().set_bucket(bucket.clone()).await.err(),
            client.admin().repair().await.err(),
            client.admin().ready().await.err(),
        ];
        results.into_iter().flatten().max_by_key(is_malformed).map_or(Ok(()), Err)
    };
    let result = case.send("administer", requests).await;
    check(!result.as_ref().is_err_and(is_malformed), "a response was malformed")?;
    case.finally("administer", requests).await
}

/// After an erasure has succeeded, no member stores a replaced value, as a record or as a hint. The other cases check that the erasure
/// loses nothing.
pub(super) async fn erase(case: &mut Case<'_>) -> CaseResult {
    let (bucket, key) = (case.pick(&MERGING_KINDS).name(), case.name.clone());
    let secret = format!("secret of {key}");
    let put = async |client: Client| client.bucket(bucket).put(key.clone(), secret.clone()).await;
    let written = case.send("put the secret", put).await;
    case.pause(PAUSE).await;
    let mut timestamp = None;
    let overwrite = async |client: Client| {
        let put = client.put(key.clone(), "public");
        let result = match &written {
            Ok(written) if !written.context.is_empty() => put.context(written.context.clone()).await,
            _ => put.await,
        };
        result.map(|replacement| timestamp = replacement.timestamp)
    };
    let effect = case.write(bucket, "replace the secret", overwrite).await;
    // A node whose clock is behind can give the later put the older timestamp. The secret is then still the key's value.
    let is_replaced =
        effect >= WriteEffect::Durable && written.is_ok_and(|secret| secret.timestamp <= timestamp);
    case.pause(PAUSE).await;
    let erase = async |client: Client| {
        client.admin().upgrade().await?;
        client.admin().erase(|_| ()).await
    };
    if case.send("erase", erase).await.is_err() {
        case.finally("erase", erase).await?;
    }
    // A disk can go back to a time before the erasure.
    if !is_replaced || case.plan.can_lose_a_replica() {
        return Ok(());
    }
    for node in case.plan.lasting_members() {
        let has_secret = async |client: Client| {
            let mut after = None;
            loop {
                let page = client.admin().dump(after).await?;
                // Another case may have restored a backup of the bucket under a new name, where nobody replaces the secret.
                let entries = page.entries.iter().filter(|entry| entry.bucket == bucket);
                let mut values = entries.flat_map(|entry| &entry.versions).flat_map(|(_, value)| value);
                let is_found = values.any(|value| value.ends_with(secret.as_bytes()));
                if is_found || page.next.is_none() {
                    return Ok::<_, RequestError>(is_found);
                }
                after = page.next;
            }
        };
        check(
            !matches!(case.send_to(node, "dump", has_secret).await, Ok(true)),
            &format!("{node} still stores the secret"),
        )?;
    }
    Ok(())
}

const fn is_malformed(error: &RequestError) -> bool {
    matches!(error, RequestError::Protocol(_))
}
